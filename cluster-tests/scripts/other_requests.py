#!/usr/bin/env python3
"""Measures requests for exemplars, metadata, rules and alerts on one node and on three, beside Prometheus. Takes about two minutes.

KOIOS and PROMETHEUS name the programs. The exit status is 1 if an answer has the wrong number of entries.
"""

import contextlib
import struct
import time
import urllib.request
from collections.abc import Iterator

import page_server
import remote_write
from comparison import Comparison, wait_for
from remote_write import encode_labels, encode_sample, field, varint
from servers import System, get

TARGETS = 200
FAMILIES = 300
GROUPS = 500
SERIES = 300
EXEMPLARS = 240
RUNS = 5
# A request, a text that each entry of its answer has, and their number.
REQUESTS = {
    "exemplars of one service": ('query_exemplars?query=latency_bucket{service="s1"}', b"trace_id", 10 * EXEMPLARS),
    "exemplars of a metric": ("query_exemplars?query=latency_bucket", b"trace_id", SERIES * EXEMPLARS),
    "metadata": ("metadata", b'"help"', 10 * FAMILIES),
    "metadata of each target": ("targets/metadata", b'"help"', TARGETS * FAMILIES),
    "all rules": ("rules", b'"query"', 20 * GROUPS),
    "a page of 40 rule groups": ("rules?group_limit=40", b'"query"', 20 * 40),
    "one rule group": ("rules?rule_group[]=g7", b'"query"', 20),
    "alerts": ("alerts", b'"activeAt"', GROUPS),
}


def page(path: str, _second: int) -> bytes:
    names = (f"{path[1:]}_metric_{n}" for n in range(FAMILIES))
    return "".join(f"# HELP {name} What {name} counts, in one sentence.\n# TYPE {name} gauge\n{name} 1\n" for name in names).encode()


def rule_group(n: int) -> object:
    """Twelve recording rules and eight alerts, of which one fires."""
    notes = {"labels": {"severity": "warning"}, "annotations": {"summary": "{{ $labels.instance }} has the value {{ $value }}."}}
    records = [{"record": f"r{n}:{i}", "expr": f'sum by (job) (rate(requests_total{{service="s{n}",code="{i}"}}[5m]))'} for i in range(12)]
    alerts = [{"alert": f"A{n}_{i}", "expr": f'latency_bucket{{service="s1",le="1.0"}} > {i}'} | notes for i in range(8)]
    return {"name": f"g{n}", "rules": [*records, *alerts]}


def with_exemplars(time_ms: int) -> Iterator[bytes]:
    for n in range(SERIES):
        exemplar = encode_labels({"trace_id": f"{time_ms:016x}{n:016x}"}) + b"\x11" + struct.pack("<d", n / 7) + b"\x18" + varint(time_ms)
        labels = {"__name__": "latency_bucket", "service": f"s{n // 10}", "le": f"{n % 10}.0", "job": "shop", "instance": f"p{n // 10}"}
        yield encode_labels(labels) + encode_sample(time_ms, 1) + field(3, exemplar)


def measure(table: Comparison, row: str, path: str, text: bytes, count: int) -> None:
    def cost(system: System) -> float:
        before = system.cpu()
        body = get(f"{system.url}/api/v1/{path}".replace('"', "%22"))
        spent, listed = system.cpu() - before, body.count(text)
        table.problems += [f"{row}: {listed} entries instead of {count}"] * (listed != count)
        return spent * 1e3

    table.add(f"{row}, ms", lambda system: min(cost(system) for _ in range(RUNS)))


def main() -> None:
    address = page_server.serve(page)
    labels = ({"instance": f"p{n}", "__metrics_path__": f"/app{n % 10}"} for n in range(TARGETS))
    job = {"job_name": "apps", "static_configs": [{"targets": [address], "labels": own} for own in labels]}
    config = {"global": {"scrape_interval": "1m", "evaluation_interval": "1m"}, "scrape_configs": [job], "rule_files": ["rules.yml"]}
    with contextlib.ExitStack() as stack:
        table = Comparison({name: stack.enter_context(System()) for name in ["one node", "three nodes", "Prometheus"]})
        for system, nodes in zip(table.systems.values(), [1, 3, 0], strict=True):
            system.config({"groups": [rule_group(n) for n in range(GROUPS)]}, "rules")
            if nodes:
                system.start_koios(nodes, config, "--enable-feature=exemplar-storage")
            else:
                system.start_prometheus("config", config, "--enable-feature=exemplar-storage", "--web.enable-remote-write-receiver")
            start = int(time.time()) - 10 * EXEMPLARS
            for n in range(EXEMPLARS):
                body = remote_write.request_body(with_exemplars((start + 10 * n) * 1000))
                get(urllib.request.Request(f"{system.url}/api/v1/write", body, remote_write.HEADERS))
        for system in table.systems.values():
            wait_for(system, "sum(up) + count(ALERTS)", TARGETS + GROUPS)
        for row, request in REQUESTS.items():
            measure(table, row, *request)
        table.finish("request", {f"{name} / Prometheus": (name, ["Prometheus"]) for name in ["one node", "three nodes"]})


if __name__ == "__main__":
    main()
