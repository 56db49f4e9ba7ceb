#!/usr/bin/env python3
"""Measures a dashboard over a month of compacted and downsampled blocks in a slow object store, beside Thanos.

Thanos runs as Store, Query and Query Frontend, with caches in memory for the index, chunks and results. "Cold" is the
first request to processes that started with empty directories and have finished what they do at a start. "Warm" is the
median of further requests, for the same range or each one step later. Requests are those for indexes and chunks; round
trips are the longest sequence of them that do not overlap, which a busy machine makes longer.
The blocks are made once in DIRECTORY and used again by later runs of the same size.
KOIOS and THANOS name the programs; without THANOS, Koios is measured alone. The exit status is 1 if the answers differ.
"""

import argparse
import itertools
import json
import math
import random
import statistics
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from servers import THANOS, System, get, make_blocks, until
from slow_s3 import Request, SlowS3

# Times are seconds. The start is a multiple of the longest block.
DAY = 86_400
START = 1405 * 14 * DAY
END = START + 30 * DAY
INTERVAL = 300
STEP = 3600
POD_LIFE = 6 * DAY
METRICS = 10
WARM_RUNS = 3
ONE_POD = ['metric_9_bytes{pod="app-5-5-2"}']
DASHBOARD = [
    "sum by (namespace) (rate(metric_0_total[1h]))",
    'sum by (pod) (rate(metric_1_total{namespace="ns-7"}[1h]))',
    'sum(rate(metric_2_total{pod=~"app-5-.*"}[1h]))',
    "sum(rate(metric_3_total[1h])) / sum(rate(metric_4_total[1h]))",
    "max by (node) (max_over_time(metric_5_bytes[1h]))",
    'sum by (namespace) (avg_over_time(metric_6_bytes{node="worker-1"}[1h]))',
    "sum by (node) (avg_over_time(metric_7_bytes[1h]) / on (pod, node) avg_over_time(metric_8_bytes[1h]))",
    *ONE_POD,
]
# Name, steps by which each request moves, and headers.
WARM: list[tuple[str, int, dict[str, str]]] = [
    ("warm, same range", 0, {}),
    ("warm, a step later", 1, {}),
    ("warm, without cached results", 1, {"Cache-Control": "no-store"}),
]
COLUMNS = ["real time, ms", "CPU, ms", "requests", "round trips", "KiB"]

# Values by query, labels and time.
Points = dict[tuple[str, str, float], float]
# A figure for each column, and the answers.
Measurement = tuple[list[float], Points]


def start_thanos(system: System, bucket: str) -> None:
    cache = "{type: IN-MEMORY, config: {max_size: 512MB}}"
    store = system.start_thanos("store", bucket, "--data-dir=store", f"--index-cache.config={cache}", f"--store.caching-bucket.config={cache}")
    system.start_thanos("query", store, "--query.auto-downsampling")
    until("store in Thanos Query", lambda: b'"site"' in get(f"{system.url}/api/v1/stores"))
    flags = [f"--query-frontend.downstream-url={system.url}", f"--query-range.response-cache-config={cache}"]
    flags += ["--query-frontend.downstream-tripper-config={max_idle_conns_per_host: 100}"]
    system.start("--http-address", THANOS, "query-frontend", *flags)


def series_lines(pods: int) -> Iterator[str]:
    """All series as JSON lines of VictoriaMetrics. Half of the metrics are counters."""
    rng = random.Random(1)
    gauges = [[rng.randrange(1, 1000) for _ in range(POD_LIFE // INTERVAL)] for _ in range(97)]
    shapes = {"bytes": [json.dumps(g) for g in gauges], "total": [json.dumps(list(itertools.accumulate(g))) for g in gauges]}
    for generation, born in enumerate(range(START, END, POD_LIFE)):
        times = json.dumps([t * 1000 for t in range(born + 7, born + POD_LIFE, INTERVAL)])
        for pod, metric in itertools.product(range(pods), range(METRICS)):
            unit = "total" if metric < METRICS // 2 else "bytes"
            labels = {"__name__": f"metric_{metric}_{unit}", "job": "kubelet", "namespace": f"ns-{pod % 11}"}
            labels |= {"node": f"worker-{pod // 20}", "pod": f"app-{pod % 23}-{pod}-{generation}"}
            yield f'{{"metric":{json.dumps(labels)},"values":{rng.choice(shapes[unit])},"timestamps":{times}}}\n'


def block_reads(store: SlowS3, since: float) -> list[Request]:
    """Without the single bytes that the scrub of Koios reads all the time."""
    return [r for r in store.requests if r.arrived >= since and r.size > 1 and (r.key.endswith("/index") or "/chunks/" in r.key)]


def measure(system: System, store: SlowS3, queries: list[str], run: int, headers: dict[str, str]) -> Measurement:
    def ask(query: str) -> bytes:
        times = {"start": START + (run + 1) * STEP, "end": END + (run - WARM_RUNS - 1) * STEP, "step": STEP}
        url = f"{system.url}/api/v1/query_range?{urllib.parse.urlencode({'query': query, **times})}"
        return get(urllib.request.Request(url, headers=headers))

    with ThreadPoolExecutor(len(queries)) as panels:
        cpu, began = system.cpu(), time.monotonic()
        bodies = list(panels.map(ask, queries))
        took, cpu = time.monotonic() - began, system.cpu() - cpu
    requests = block_reads(store, began)
    trips, answered = 0, began
    for arrived in sorted(r.arrived for r in requests):
        if arrived >= answered:
            trips, answered = trips + 1, arrived + store.delay
    points: Points = {}
    for query, body in zip(queries, map(json.loads, bodies), strict=True):
        if body.get("warnings") or not body["data"]["result"]:
            sys.exit(f"{query}: the answer is empty or partial: {body.get('warnings')}")
        for series in body["data"]["result"]:
            labels = json.dumps(series["metric"], sort_keys=True)
            points |= {(query, labels, t): float(value) for t, value in series["values"]}
    return [took * 1e3, cpu * 1e3, len(requests), trips, sum(r.size for r in requests) / 1024], points


def measure_all(blocks: Path, delay: float, start: Callable[[System, str], None]) -> dict[str, Measurement]:
    rows = {}
    for name, queries in [("dashboard", DASHBOARD), ("one pod", ONE_POD)]:
        with SlowS3(blocks, delay) as store, System() as system:
            start(system, store.flag())
            ready = time.monotonic()
            until("end of the start", lambda: (since := time.monotonic() - 3) > ready and not block_reads(store, since))
            rows[f"{name}, cold"] = measure(system, store, queries, 0, {})
            for state, steps, headers in WARM:
                runs = [measure(system, store, queries, (run + 1) * steps, headers) for run in range(WARM_RUNS)]
                rows[f"{name}, {state}"] = [statistics.median(c) for c in zip(*(figures for figures, _ in runs), strict=True)], runs[-1][1]
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--series", type=int, default=2000, help="series at a time")
    parser.add_argument("--nodes", type=int, default=1, help="nodes of Koios")
    parser.add_argument("--delay", type=float, default=0.05, help="seconds that each request to the store takes")
    given = parser.parse_args()
    blocks = given.directory.resolve() / f"{given.series}-series"
    if not blocks.exists():
        blocks.parent.mkdir(parents=True, exist_ok=True)
        make_blocks(blocks, series_lines(given.series // METRICS), {"site": "eu"})
    config = {"koios": {"compact": {"enabled": False}}}
    ours = measure_all(blocks, given.delay, lambda system, bucket: system.start_koios(given.nodes, config, "--query.auto-downsampling", bucket))
    theirs = measure_all(blocks, given.delay, start_thanos) if THANOS else {}
    print(f"| {'Koios / Thanos' if theirs else 'Koios'} | {' | '.join(COLUMNS)} |\n{'|---' * (len(COLUMNS) + 1)}|")
    differences = []
    for row, (figures, points) in ours.items():
        cells = [f"{figure:,.0f}" for figure in figures]
        if theirs:
            others, expected = theirs[row]
            cells = [f"{a:,.0f} / {b:,.0f}" + (f" = {a / b:.2f}" if b else "") for a, b in zip(figures, others, strict=True)]
            wrong = [k for k in points | expected if not math.isclose(points.get(k, math.nan), expected.get(k, math.nan))]
            differences += [f"{row}: {len(wrong)} of {len(expected)} points differ, as {k}: {points.get(k)}, {expected.get(k)}" for k in wrong[:1]]
        print(f"| {row} | {' | '.join(cells)} |")
    sys.exit("\n".join(differences) or 0)


if __name__ == "__main__":
    main()
