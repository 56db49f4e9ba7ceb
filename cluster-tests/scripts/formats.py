#!/usr/bin/env python3
"""Measures storing OTLP, native histograms and scraped protobuf on one node and on three, beside one Prometheus. Takes about seven minutes.

KOIOS and PROMETHEUS name the programs. VictoriaMetrics gets the pushed floats too, if VICTORIA_METRICS names it. The exit status is
not 0 if a server refuses samples or lacks series.
"""

import contextlib
import http.client
import math
import os
import time
from collections.abc import Callable

import format_load
import page_server
import remote_write
from comparison import Comparison, print_table, wait_for
from format_load import native, otlp
from servers import VICTORIA_METRICS, System

NODES = {"one node": 1, "three nodes": 3}
VICTORIA = "VictoriaMetrics"
STEPS = 24
# These create the series, and are not measured.
FIRST_STEPS = 4
TARGETS = 60
SECONDS = 8
ALL = '{__name__=~"http.+"}'
# The requests of a step, and their number of series.
PUSHED = {
    "OTLP: sums, 4,000 in a request": (otlp("sum", 40, 5, 200, 20), 40_000),
    "OTLP: sums with one data point each": (otlp("sum", 100, 1, 200, 20), 20_000),
    "OTLP: sums, 100 in a request": (otlp("sum", 20, 5, 60, 1), 6000),
    "OTLP: classic histograms": (otlp("explicit", 2, 6, 200, 20), 36_000),
    "OTLP: native histograms": (otlp("exponential", 2, 10, 400, 50), 8000),
    "remote write: native histograms": (native(10_000, 0), 10_000),
    "remote write: native histograms that get new buckets": (native(4000, 1), 4000),
}
# The kind of a page, its families, and the series of each metric.
SCRAPED = {
    "protobuf: counters": ("counter", 50, 1),
    "protobuf: classic histograms": ("classic", 4, 15),
    "protobuf: the same, converted to native ones": ("converted", 10, 1),
    "protobuf: native histograms": ("native", 10, 1),
    "protobuf: the same with 10 exemplars, of which one is new": ("exemplars", 5, 1),
}
BEGAN = int(time.time())


def protobuf_page(path: str, second: int) -> bytes:
    _, kind, families = path.split("/")
    return format_load.page(kind, int(families), second - BEGAN, second)


def start(system: System, name: str, jobs: list[object]) -> None:
    if name in NODES:
        system.start_koios(NODES[name], {"scrape_configs": jobs})
    elif name == VICTORIA:
        system.start("-httpListenAddr", VICTORIA_METRICS, "-opentelemetry.usePrometheusNaming")
    else:
        flags = ["--enable-feature=exemplar-storage", "--web.enable-remote-write-receiver", "--web.enable-otlp-receiver"]
        system.start_prometheus("config", {"scrape_configs": jobs}, *flags)


def push(name: str, is_otlp: bool, requests: Callable[[int, int], list[bytes]], series: int) -> float:
    """CPU nanoseconds for a sample."""
    path, headers = "/api/v1/write", remote_write.HEADERS
    if is_otlp:
        path = "/opentelemetry/v1/metrics" if name == VICTORIA else "/api/v1/otlp/v1/metrics"
        headers = {"Content-Type": "application/x-protobuf", "Content-Encoding": "gzip"}
    end = int(time.time()) - 60
    steps = [requests(step, end - (STEPS - step) * 15) for step in range(STEPS)]
    with System() as system:
        start(system, name, [])
        connection, cpu = http.client.HTTPConnection(system.url.removeprefix("http://")), []
        for part in (steps[:FIRST_STEPS], steps[FIRST_STEPS:]):
            for body in (body for step in part for body in step):
                connection.request("POST", path, body, headers)
                response = connection.getresponse()
                if (text := response.read()) or response.status > 204:
                    raise SystemExit(f"{name}: {response.status} {text!r}")
            # VictoriaMetrics stores samples after its response, and a third node may.
            time.sleep(3 if name == VICTORIA else 0.2)
            cpu.append(system.cpu())
        wait_for(system, f"count({ALL})", series, time=end)
    return (cpu[1] - cpu[0]) * 1e9 / series / (STEPS - FIRST_STEPS)


def scrape(address: str, kind: str, families: int, lines: int) -> dict[str, float]:
    """CPU nanoseconds for a sample, of systems that run at once."""
    groups = [{"targets": [address], "labels": {"instance": f"pod-{n}"}} for n in range(TARGETS)]
    job = {"job_name": "apps", "scrape_interval": "1s", "metrics_path": f"/{kind}/{families}", "static_configs": groups}
    options = {"scrape_native_histograms": True, "convert_classic_histograms_to_nhcb": kind == "converted"}
    series = TARGETS * families * format_load.ROUTES * lines
    with contextlib.ExitStack() as stack:
        table = Comparison({name: stack.enter_context(System()) for name in [*NODES, "Prometheus"]})
        for name, system in table.systems.items():
            start(system, name, [job | options])
        # A new cluster first hands over targets.
        for system in table.systems.values():
            wait_for(system, "count(sum_over_time(up[1m]) > 30)", TARGETS)
        table.scraping(kind, series, 1, SECONDS)
        for system in table.systems.values():
            wait_for(system, f"count({ALL})", series)
    return next(iter(table.rows.values()))


def main() -> None:
    peers = ["Prometheus", *[VICTORIA] * bool(os.environ.get("VICTORIA_METRICS"))]
    content_type = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
    address, rows = page_server.serve(protobuf_page, content_type), {}
    missing = dict.fromkeys([*NODES, *peers], math.inf)
    for row, load in PUSHED.items():
        rows[row] = missing | {name: push(name, "OTLP" in row, *load) for name in missing if name != VICTORIA or "native" not in row}
    for row, page in SCRAPED.items():
        rows[row] = missing | scrape(address, *page)
    print_table("CPU ns a sample", rows, {f"{name} / better peer": (name, peers) for name in NODES})


if __name__ == "__main__":
    main()
