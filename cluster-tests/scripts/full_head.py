#!/usr/bin/env python3
"""Measures one node with a full head beside Prometheus, and beside VictoriaMetrics if VICTORIA_METRICS names it.

Each server gets two hours of samples by remote write, and then scrapes the same series every 15 s. KOIOS and PROMETHEUS
name the other programs. The exit status is 1 if a query fails or the answers differ.
"""

import argparse
import contextlib
import os
import signal
import time

import pod_load
from comparison import Comparison, wait_for
from servers import VICTORIA_METRICS, System

INTERVAL = 15
EMPTY: dict[str, object] = {"scrape_configs": []}


def start_all(stack: contextlib.ExitStack) -> dict[str, System]:
    systems = {name: stack.enter_context(System()) for name in ["Koios", "Prometheus"]}
    systems["Koios"].start_koios(1, EMPTY)
    systems["Prometheus"].start_prometheus("config", EMPTY, "--web.enable-remote-write-receiver", "--query.max-samples=1000000000")
    if os.environ.get("VICTORIA_METRICS"):
        system = systems["VictoriaMetrics"] = stack.enter_context(System())
        flags = ["-search.latencyOffset=1s", "-search.maxUniqueTimeseries=100000000", "-search.maxQueryDuration=5m"]
        system.start("-httpListenAddr", VICTORIA_METRICS, f"-promscrape.config={system.config(EMPTY)}", *flags)
    return systems


def restart_seconds(system: System, at: int, pods: int) -> float:
    began = time.monotonic()
    system.kill_and_restart()
    wait_for(system, "count(pod_0_limit)", pods, 0.02, time=at)
    return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--series", type=int, default=100_000)
    parser.add_argument("--samples", type=int, default=480, help="samples of each series before scraping begins")
    parser.add_argument("--seconds", type=int, default=45, help="how long scraping is measured")
    given = parser.parse_args()
    count = max(1, given.series // pod_load.TARGET_SERIES)
    series, targets = count * pod_load.TARGET_SERIES, pod_load.Targets(count)
    with contextlib.ExitStack() as stack:
        systems, filled = start_all(stack), int(time.time())
        start = filled - given.samples * INTERVAL
        pod_load.push([system.url for system in systems.values()], count, range(start, filled, INTERVAL))
        for system in systems.values():
            system.config({"scrape_configs": targets.jobs(INTERVAL)})
            system.processes[0].send_signal(signal.SIGHUP)
        for system in systems.values():
            wait_for(system, "count(count_over_time(up[5m]) > 1)", count)

        table = Comparison(systems)
        table.scraping("scrape", series, INTERVAL, given.seconds)
        # Rates are over a minute of scrapes.
        time.sleep(max(0, 3 * INTERVAL - given.seconds))
        end, targets.is_on = int(time.time()) - 2, False
        time.sleep(INTERVAL + 2)

        for row, query in pod_load.instant_queries("1m").items():
            table.query(f"now: {row}", "query", query=query, time=end)
        more = {"raw, 1 series in 50": "pod_8_bytes", "avg_over_time[1h]": "avg(avg_over_time(pod_9_ratio[1h]))"}
        for row, query in (pod_load.range_queries("5m") | more).items():
            table.query(f"graph: {row}", "query_range", query=query, start=start + 307, end=filled, step=2 * INTERVAL)
        table.query("label values of pod", "label/pod/values", start=start, end=end)
        table.add("memory: peak with queries, MB", lambda system: system.memory("VmHWM") / 1e6)
        table.problems += [f"{name} has cut its head" for name, system in systems.items() if any(system.root.rglob("meta.json"))]
        table.add("kill -9 to the first whole answer, s", lambda system: restart_seconds(system, filled, count * pod_load.PODS))
        table.finish(f"{series:,} series with {given.samples} samples", {"Koios / better peer": ("Koios", list(systems)[1:])})


if __name__ == "__main__":
    main()
