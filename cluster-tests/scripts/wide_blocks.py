#!/usr/bin/env python3
"""Measures the first use of selectors with wide matchers, as dashboards for Kubernetes have them, on blocks with many series.

Each row is the mean of five graphs of different metrics, so no cache has their series. `disk`: the blocks are in a directory, beside
Prometheus. `s3`: they are in an object store without delay, beside a Store and a Querier of Thanos.
The blocks are made once in DIRECTORY. KOIOS, PROMETHEUS and THANOS name the programs. The exit status is 1 if the answers differ.
"""

import argparse
import contextlib
import functools
import math
import shutil
import time
from pathlib import Path

import pod_load
from comparison import Comparison, ask, summary, wait_for
from old_data import END, block_reads
from servers import System, bucket_flag, make_blocks
from slow_s3 import SlowS3

SIZES = {"one node": 1, "three nodes": 3}
START = END - 6 * 3600
WIDE = 'job="kubelet",container!="",image!=""'
MATCHERS = {
    "one pod": f'{WIDE},pod="{next(pod_load.stored_labels(0))["pod"]}"',
    "one node": f'{WIDE},node="worker-1",id!~".*/system.*"',
    "one deployment": f'{WIDE},pod=~"app-1-.*"',
    "one namespace": f'{WIDE},namespace="ns-1"',
    "all pods": f'{WIDE},namespace=~".*",pod=~".+"',
}
GRAPHS = 5


def measure(table: Comparison, row: str, metrics: list[str], stores: dict[System, SlowS3]) -> None:
    totals, began = [], time.monotonic()

    def cost(system: System) -> float:
        graph, before = functools.partial(ask, system, "query_range", start=START, end=END, step=600), system.cpu()
        totals.append(sum(summary(graph(query=f"sum(max_over_time({name}{{{MATCHERS[row]}}}[1h]))"))[1] for name in metrics))
        return (system.cpu() - before) * 1e3 / GRAPHS

    table.add(f"{row}, ms", cost)
    if stores:
        table.add(f"{row}, KiB fetched", lambda system: sum(r.size for r in block_reads(stores[system], began)) / 1024 / GRAPHS)
    if 0 in totals or not math.isclose(min(totals), max(totals)):
        table.problems.append(f"{row}: the answers are empty or differ: {totals}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("place", choices=["disk", "s3"])
    parser.add_argument("--series", type=int, default=500_000)
    given = parser.parse_args()
    blocks, targets = given.directory.resolve() / f"{given.series}-wide", given.series // pod_load.TARGET_SERIES
    if not blocks.exists():
        blocks.parent.mkdir(parents=True, exist_ok=True)
        make_blocks(blocks, pod_load.json_lines(targets, range(START + 7, END, 1200)), {"site": "eu"}, is_long=False)
    with contextlib.ExitStack() as stack:
        table, stores = Comparison({name: stack.enter_context(System()) for name in [*SIZES, "peer"]}), {}
        for name, system in table.systems.items():
            if given.place == "s3":
                stores[system] = stack.enter_context(SlowS3(blocks, 0))
            bucket = stores[system].flag() if stores else bucket_flag(shutil.copytree(blocks, system.root / "bucket"))
            if name in SIZES:
                system.start_koios(SIZES[name], {"koios": {"compact": {"enabled": False}}}, bucket)
            elif stores:
                system.start_thanos("query", system.start_thanos("store", "--data-dir=store", bucket))
            else:
                system.start_prometheus("bucket", {}, "--storage.tsdb.max-block-duration=2h")
            wait_for(system, f"count(last_over_time({pod_load.METRICS[-1]}[6h]))", targets * pod_load.PODS, time=END)
        for n, row in enumerate(MATCHERS):
            measure(table, row, pod_load.METRICS[n * GRAPHS : (n + 1) * GRAPHS], stores)
        table.finish(f"{given.series:,} series, {given.place}", {f"{name} / peer": (name, ["peer"]) for name in SIZES})


if __name__ == "__main__":
    main()
