#!/usr/bin/env python3
"""Measures graphs of a day in which each pod lives for an hour, on one node and on three, beside Prometheus.

Samples are in blocks, one each minute. Those of containers have irregular times, as from cAdvisor. KOIOS and PROMETHEUS name
the programs. The exit status is 1 if a query fails or the answers differ.
"""

import argparse
import contextlib
import itertools
import json
import random
import shutil
import time
from collections.abc import Iterator

import dashboard_load
from comparison import Comparison, wait_for
from servers import System, bucket_flag, make_blocks

DAY = 86_400
LIFE = 3600
INTERVAL = 60
QUERIES = {row: dashboard_load.QUERIES[row] for row in ["sum by (rate)", "join with topk by", "quantile"]} | {
    "sum of a gauge": "sum(memory_bytes)",
    "topk of a ratio": f"topk(5, {dashboard_load.CPU} / memory_bytes)",
}


def json_lines(pods: int, start: int) -> Iterator[str]:
    noise = random.Random(1)
    for pod in range(pods):
        first = start + pod * (DAY - LIFE) // pods
        scrapes = list(range(first * 1000, (first + LIFE) * 1000, INTERVAL * 1000))
        own_times = [t + noise.randrange(dashboard_load.LAG_MS) for t in scrapes]
        labels = {"namespace": f"ns-{pod % 19}", "pod": f"job-{noise.getrandbits(48):012x}"}
        for name, more, times, values in [
            ("pod_info", {"node": f"worker-{pod % 53}"}, scrapes, [1] * len(scrapes)),
            ("cpu_seconds_total", {"image": "job:1"}, own_times, list(itertools.accumulate(noise.randrange(60) for _ in scrapes))),
            ("memory_bytes", {"image": "job:1"}, own_times, [(5000 + noise.randrange(64)) << 12 for _ in scrapes]),
        ]:
            yield json.dumps({"metric": labels | more | {"__name__": name}, "timestamps": times, "values": values}) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pods", type=int, default=12_000)
    pods, start = parser.parse_args().pods, (int(time.time()) // DAY - 3) * DAY
    with contextlib.ExitStack() as stack:
        made = stack.enter_context(System()).root / "made"
        make_blocks(made, json_lines(pods, start), {}, is_long=False)
        systems = {name: stack.enter_context(System()) for name in ["one node", "three nodes", "Prometheus"]}
        for system, nodes in zip(systems.values(), [1, 3, 0], strict=True):
            bucket = bucket_flag(shutil.copytree(made, system.root / "data"))
            if nodes:
                system.start_koios(nodes, {"koios": {"compact": {"enabled": False}}}, bucket)
            else:
                system.start_prometheus("data", {}, "--storage.tsdb.max-block-duration=2h")
            wait_for(system, "count(count_over_time(pod_info[2d]))", pods, time=start + DAY)
        table = Comparison(systems)
        for row, query in QUERIES.items():
            table.query(row, "query_range", query=query, start=start, end=start + DAY, step=INTERVAL)
        table.add("memory: peak with queries, MB", lambda system: system.memory("VmHWM") / 1e6)
        table.finish(f"{pods:,} pods", {f"{name} / Prometheus": (name, ["Prometheus"]) for name in list(systems)[:2]})


if __name__ == "__main__":
    main()
