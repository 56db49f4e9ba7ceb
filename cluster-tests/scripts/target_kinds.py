#!/usr/bin/env python3
"""Measures queries over three kinds of targets on one node and on three, beside Prometheus. Takes about three minutes.

Each kind has 10,000 series. Time is scaled: a scrape every second stands for one in 30 s. KOIOS and PROMETHEUS name the
programs. The exit status is 1 if a query fails or the answers differ.
"""

import contextlib
import functools
import random
import threading
import time

import page_server
from comparison import Comparison, wait_for
from servers import System, bucket_flag

CONTAINERS = 2000
SERIES_OF_CONTAINER = 5
SCRAPES = 130
# The number of targets by job: applications, kube-state-metrics, and cAdvisor.
JOBS = {"many_targets": 20, "one_target": 1, "own_times": 20}
# How often cAdvisor looks at a container again between the requests of two servers.
CHANGE_RATE = 0.001
IS_EMPTY = threading.Event()


@functools.cache
def template(container: int) -> str:
    return "".join(f'cpu_total{{namespace="ns-{container % 19}",pod="p-{container}",cpu="{n}"}} @\n' for n in range(SERIES_OF_CONTAINER))


def page(path: str, second: int) -> bytes:
    _, job, target = path.split("/")

    def sample(container: int) -> str:
        if job != "own_times":
            return str(int(time.monotonic() * 1000))
        ms = second * 1000 - hash((container, second)) % 499 - (random.random() < CHANGE_RATE)
        return f"{ms} {ms}"

    containers = range(int(target), 0 if IS_EMPTY.is_set() else CONTAINERS, JOBS[job])
    return "".join(template(container).replace("@", sample(container)) for container in containers).encode()


def scrape_config(address: str, job: str) -> object:
    groups = [{"targets": [address], "labels": {"__metrics_path__": f"/{job}/{n}", "instance": str(n)}} for n in range(JOBS[job])]
    return {"job_name": job, "scrape_interval": "1s", "static_configs": groups}


def main() -> None:
    address = page_server.serve(page, cached_pages=0)
    config = {"scrape_configs": [scrape_config(address, job) for job in JOBS]}
    with contextlib.ExitStack() as stack:
        systems = {name: stack.enter_context(System()) for name in ["one node", "three nodes", "Prometheus"]}
        # Pages are empty until the targets have their owners.
        IS_EMPTY.set()
        for name, nodes in [("one node", 1), ("three nodes", 3)]:
            systems[name].start_koios(nodes, config, bucket_flag(systems[name].root / "bucket"))
        systems["Prometheus"].start_prometheus("config", config)
        wait_for(systems["Prometheus"], "count(count_over_time(up[1m]) > 15)", sum(JOBS.values()))
        IS_EMPTY.clear()
        time.sleep(SCRAPES)
        IS_EMPTY.set()
        table, end = Comparison(systems), int(time.time()) - 2
        time.sleep(3)
        for job in JOBS:
            kind, query = job.replace("_", " "), f'sum by (namespace) (rate(cpu_total{{job="{job}"}}[10s]))'
            table.query(f"{kind}: now", "query", query=query, time=end)
            table.query(f"{kind}: graph", "query_range", query=query, start=end - SCRAPES + 20, end=end, step=1)
        table.finish("sum by (rate)", {"three nodes / one": ("three nodes", ["one node"]), "three nodes / Prometheus": ("three nodes", ["Prometheus"])})


if __name__ == "__main__":
    main()
