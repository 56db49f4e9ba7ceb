#!/usr/bin/env python3
"""Measures Koios as a querier over the sidecars of six pairs of Prometheus, beside a Querier of Thanos. Takes about two minutes.

Only the CPU time of the queriers counts. KOIOS, PROMETHEUS and THANOS name the programs. The exit status is 1 if the answers differ.
"""

import time

import pod_load
from comparison import Comparison, wait_for
from servers import System

PAIRS = 6
TARGETS = 5


def main() -> None:
    with System() as sources, System() as koios, System() as thanos:
        flags, end = ["--query.replica-label=prometheus_replica"], int(time.time())
        for replica, delay in [("a", 0), ("b", 7)]:
            for pair in range(PAIRS):
                config = {"global": {"external_labels": {"cluster": f"c{pair}", "prometheus_replica": replica}}}
                sources.start_prometheus(f"{replica}{pair}", config, "--web.enable-remote-write-receiver")
                pod_load.push([sources.url], TARGETS, range(end - 3000 + delay, end, 30))
                flags.append(sources.start_thanos("sidecar", f"--prometheus.url={sources.url}", f"--tsdb.path={replica}{pair}"))
        koios.start_koios(1, {"scrape_configs": []}, *flags)
        thanos.start_thanos("query", *flags)
        table = Comparison({"Koios": koios, "Thanos": thanos})
        for system in table.systems.values():
            wait_for(system, "count(pod_3_total)", 2 * PAIRS * TARGETS * pod_load.PODS, time=end, dedup="false")
        for row, query in pod_load.instant_queries("2m").items():
            table.query(f"now: {row}", "query", query=query.replace("(pod)", "(cluster, pod)"), time=end)
        for row, query in pod_load.range_queries("2m").items():
            table.query(f"graph: {row}", "query_range", query=query.replace("(pod)", "(cluster, pod)"), start=end - 2800, end=end, step=30)
        for row, path in [("label values of pod", "label/pod/values"), ("series of a metric", "series")]:
            table.query(row, path, start=end - 3000, end=end, **{"match[]": "pod_3_total"})
        table.finish(f"{PAIRS} pairs of {TARGETS * pod_load.TARGET_SERIES:,} series", {"ratio": ("Koios", ["Thanos"])})


if __name__ == "__main__":
    main()
