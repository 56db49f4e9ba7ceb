#!/usr/bin/env python3
"""Measures one node and three nodes beside the cheapest other ways to survive the loss of a machine.

The rivals are two Prometheus, two single VictoriaMetrics, and a cluster of VictoriaMetrics with two copies, if its programs lie
beside the single one. KOIOS, PROMETHEUS and VICTORIA_METRICS name the programs. With `scrape`, all run at once on the page of a real
node exporter. With `push`, one after the other gets the same series. The exit status is 1 if samples are missing or answers differ.
"""

import argparse
import contextlib
import functools
import gzip
import http.client
import json
import math
import os
import statistics
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import page_server
import pod_load
from comparison import Comparison, print_table, wait_for
from servers import VICTORIA_METRICS, System, free_address, get, until

# Times are seconds.
INTERVAL = 15
# Scrapes of this age have arrived everywhere.
SETTLED = 45
RUNS = 5
NODES = {"one node": 1, "three nodes": 3}
VICTORIA_FLAGS = ["-search.latencyOffset=1s"]
FLEET = [
    '100 * (1 - avg by (instance) (rate(node_cpu_seconds_total{mode="idle"}[1m])))',
    "topk(5, node_memory_MemTotal_bytes - node_memory_MemAvailable_bytes)",
    "sum by (device) (rate(node_network_receive_bytes_total[1m]))",
    "count by (job) (up == 1)",
]
VARIABLES = {"$__rate_interval": "1m", "$job": "node", "$node": "host-7:9100", "$diskdevices": ".+"}

Rows = dict[str, dict[str, float]]


def start_victoria_cluster(system: System, config: dict[str, object]) -> list[str]:
    """Returns the URL that takes writes."""

    def start(name: str, *flags: str) -> None:
        system.start("-httpListenAddr", str(Path(VICTORIA_METRICS).with_name(name)), *flags)

    stores, once = [(free_address(), free_address()) for _ in range(3)], f"-dedup.minScrapeInterval={INTERVAL}s"
    for n, (insert, select) in enumerate(stores):
        start("vmstorage", f"-storageDataPath=s{n}", f"-vminsertAddr={insert}", f"-vmselectAddr={select}", once)
    start("vminsert", "-storageNode=" + ",".join(insert for insert, _ in stores), "-replicationFactor=2")
    writes = f"{system.url}/insert/0/prometheus"
    for n in range(2 if config["scrape_configs"] else 0):
        both = [f"-promscrape.cluster.{flag}" for flag in ["membersCount=2", "replicationFactor=2", f"memberNum={n}"]]
        output = [f"-remoteWrite.url={writes}/api/v1/write", f"-remoteWrite.tmpDataPath=a{n}"]
        start("vmagent", f"-promscrape.config={system.config(config)}", *both, *output)
    start("vmselect", "-storageNode=" + ",".join(select for _, select in stores), "-replicationFactor=2", once, *VICTORIA_FLAGS)
    system.urls[-1] += "/select/0/prometheus"
    return [writes]


def start(system: System, name: str, config: dict[str, object]) -> list[str]:
    """Returns the URLs to each of which a sender writes."""
    if name in NODES:
        system.start_koios(NODES[name], config)
        return system.urls[:1]
    if name == "VictoriaMetrics cluster":
        return start_victoria_cluster(system, config)
    for copy in "ab":
        if name == "two Prometheus":
            system.start_prometheus(copy, config, "--web.enable-remote-write-receiver")
        else:
            own = [f"-promscrape.config={system.config(config)}", f"-storageDataPath={copy}"]
            system.start("-httpListenAddr", VICTORIA_METRICS, *own, *VICTORIA_FLAGS)
    return system.urls


def serve_exporter(stack: contextlib.ExitStack, lines: int) -> tuple[str, int]:
    """Returns the address of the targets, and the number of samples on their page."""
    address = free_address()
    exporter = subprocess.Popen(["prometheus-node-exporter", f"--web.listen-address={address}"], stderr=subprocess.DEVNULL)
    stack.callback(stack.enter_context(exporter).kill)
    until("node exporter", lambda: get(f"http://{address}/metrics"))

    @functools.lru_cache(1)
    def page(_second: int) -> bytes:
        whole = get(f"http://{address}/metrics")
        return b"".join([line for line in whole.splitlines(True) if line.startswith(b"node_")][:lines]) if lines else whole

    return page_server.serve(lambda _path, second: page(second)), sum(not line.startswith(b"#") for line in page(0).splitlines())


def expressions(panels: object) -> Iterator[str]:
    if isinstance(panels, dict) and panels.get("expr"):
        yield functools.reduce(lambda text, pair: text.replace(*pair), VARIABLES.items(), panels["expr"])
    elif isinstance(panels, dict | list):
        for part in panels.values() if isinstance(panels, dict) else panels:
            yield from expressions(part)


def graphs(system: System, base: str, queries: list[str], times: dict[str, int], is_cached: bool) -> tuple[float, float, int]:
    """The CPU time and the real time of a query in ms, and the series of all answers. One connection asks, as in Grafana."""
    url, bodies = urllib.parse.urlsplit(base), []
    headers = {"Accept-Encoding": "gzip"} | ({} if is_cached else {"Cache-Control": "no-store"})
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=120)) as connection:
        cpu, began = system.cpu(), time.monotonic()
        for query in queries:
            params = urllib.parse.urlencode({"query": query, "nocache": int(not is_cached), **times})
            connection.request("GET", f"{url.path}/api/v1/query_range?{params}", headers=headers)
            response = connection.getresponse()
            bodies.append((response.getheader("Content-Encoding"), response.read()))
        cpu, real = system.cpu() - cpu, time.monotonic() - began
    answers = (json.loads(gzip.decompress(body) if encoding else body) for encoding, body in bodies)
    return cpu * 1e3 / len(queries), real * 1e3 / len(queries), sum(len(answer["data"]["result"]) for answer in answers)


def add_graphs(rows: Rows, row: str, name: str, system: System, queries: list[str], start: int, end: int) -> int:
    """The mean of the best runs of the nodes, of which one lacks a given target. Returns the series of the answers."""
    is_cluster = name.startswith("three nodes")

    def run(node: int, n: int, is_cached: bool) -> tuple[float, float, int]:
        # Each run has other times, so a cache is asked and has nothing. The leases of the last one have ended.
        time.sleep(is_cluster and len(queries) > len(FLEET))
        return graphs(system, system.urls[-1 - node], queries, {"start": start + node, "end": end, "step": INTERVAL + n}, is_cached)

    for cache in ["off", "on"]:
        runs = [[run(node, n, cache == "on") for n in range(RUNS)] for node in range(3 if is_cluster else 1)]
        for column, measure in enumerate(["CPU", "real"]):
            best = statistics.mean(min(one[column] for one in of_node) for of_node in runs)
            rows.setdefault(f"{row}, cache {cache}: {measure} ms", {})[name] = best
    return runs[0][0][2]


def written_bytes(system: System) -> int:
    counters = (dict(line.split(": ") for line in Path(f"/proc/{process.pid}/io").read_text().splitlines()) for process in system.processes)
    return sum(int(io["write_bytes"]) - int(io["cancelled_write_bytes"]) for io in counters)


def scrape(names: list[str], given: argparse.Namespace) -> tuple[Rows, list[str]]:
    with contextlib.ExitStack() as stack:
        address, samples = serve_exporter(stack, given.lines)
        labels = ({"__metrics_path__": f"/{n}", "instance": f"host-{n}:9100"} for n in range(given.targets))
        job = {"job_name": "node", "static_configs": [{"targets": [address], "labels": own} for own in labels]}
        table = Comparison({name: stack.enter_context(System()) for name in names})
        for name, system in table.systems.items():
            start(system, name, {"global": {"scrape_interval": f"{INTERVAL}s"}, "scrape_configs": [job]})
        for system in table.systems.values():
            wait_for(system, "count(count_over_time(up[2m]) > 3)", given.targets, 5)
        began, written = int(time.time()), {system: written_bytes(system) for system in table.systems.values()}
        table.scraping("scrape", given.targets * samples, INTERVAL, given.seconds)
        scraped, end = given.targets * samples * (time.time() - began) / INTERVAL, int(time.time()) - SETTLED
        table.add("disk: bytes written a sample", lambda system: (written_bytes(system) - written[system]) / scraped)
        for system in table.systems.values():
            wait_for(system, "count(count_over_time(up[1m]) >= 3 and min_over_time(up[1m]) == 1)", given.targets, time=end)
        work = {} if given.lines else {"graphs over the fleet": FLEET}
        if given.dashboard:
            work["dashboard of one host"] = [query for query in expressions(json.loads(given.dashboard.read_text())) if "$" not in query]
        for row, queries in work.items():
            series = {name: add_graphs(table.rows, row, name, system, queries, began, end) for name, system in table.systems.items()}
            print(f"{row}: {len(queries)} queries, {samples} samples a target, series in the answers: {series}", file=sys.stderr)
            table.problems += [f"{row}: the answers are empty or differ"] * (not is_alike(list(series.values())))
        return table.rows, table.problems


def is_alike(series: list[int]) -> bool:
    """The exporter's own series come and go between the scrapes of two systems."""
    return min(series) > 0 and math.isclose(min(series), max(series), rel_tol=0.05)


def push(names: list[str], given: argparse.Namespace) -> tuple[Rows, list[str]]:
    targets, rows = max(1, given.series // pod_load.TARGET_SERIES), Rows()
    series, answers = targets * pod_load.TARGET_SERIES, dict[str, list[int]]()
    for name in names:
        with System() as system:
            urls = start(system, name, {"scrape_configs": []})
            first = int(time.time()) - (given.rounds + 1) * INTERVAL - SETTLED
            seconds, cpu = range(first, first + (given.rounds + 1) * INTERVAL, INTERVAL), [system.cpu()]
            for part in [seconds[:1], seconds[1:]]:
                pod_load.push(urls, targets, part, at_once=1)
                # Copies are written, and indexes built, after the response.
                time.sleep(8)
                cpu.append(system.cpu())
            rows.setdefault("new series: CPU µs each", {})[name] = (cpu[1] - cpu[0]) * 1e6 / series
            rows.setdefault("remote write: CPU ns a sample", {})[name] = (cpu[2] - cpu[1]) * 1e9 / series / given.rounds
            rows.setdefault("memory: bytes a series", {})[name] = system.memory() / series
            wait_for(system, "sum(count_over_time(pod_0_limit[1d]))", targets * pod_load.PODS * len(seconds), time=seconds[-1])
            for row, query in list(pod_load.range_queries("1m").items())[:2]:
                answers.setdefault(row, []).append(add_graphs(rows, row, name, system, [query], first + 60, seconds[-1]))
    return rows, [f"{row}: the answers are empty or differ" for row, counts in answers.items() if not is_alike(counts)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--alone", action="store_true", help="start no rival")
    loads = parser.add_subparsers(required=True)
    scraped, pushed = loads.add_parser("scrape"), loads.add_parser("push")
    scraped.set_defaults(measure=scrape)
    scraped.add_argument("--targets", type=int, default=400)
    scraped.add_argument("--seconds", type=int, default=240, help="how long scraping is measured")
    scraped.add_argument("--lines", type=int, default=0, help="cut the page to this many samples")
    scraped.add_argument("--dashboard", type=Path, help='the JSON of "Node Exporter Full", whose queries are asked for one host')
    pushed.set_defaults(measure=push)
    pushed.add_argument("--series", type=int, default=200_000)
    pushed.add_argument("--rounds", type=int, default=40, help="samples of each series")
    given = parser.parse_args()
    has_cluster = os.path.exists(Path(VICTORIA_METRICS).with_name("vmstorage"))
    rivals = [] if given.alone else ["two VictoriaMetrics", *["VictoriaMetrics cluster"] * has_cluster, "two Prometheus"]
    rows, problems = given.measure([*NODES, *rivals], given)
    print_table("", rows, {"three nodes / best rival" if rivals else "three nodes / one": ("three nodes", rivals or ["one node"])})
    sys.exit("\n".join(problems) or 0)


if __name__ == "__main__":
    main()
