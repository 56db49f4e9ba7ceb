#!/usr/bin/env python3
"""Measures queries of Kubernetes dashboards on one node and on three, beside Prometheus, and beside VictoriaMetrics if VICTORIA_METRICS names it.

Each gets 90 minutes of samples by remote write. KOIOS and PROMETHEUS name the other programs. The exit status is 1 if a
query fails or the answers differ.
"""

import argparse
import contextlib
import os
import time
import urllib.request

import dashboard_load
import remote_write
from comparison import Comparison, wait_for
from servers import VICTORIA_METRICS, System, bucket_flag, get


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pods", type=int, default=1500)
    parser.add_argument("--own-times", action="store_true", help="each container has irregular timestamps, as from cAdvisor")
    args = parser.parse_args()
    pods = args.pods
    with contextlib.ExitStack() as stack:
        systems = {name: stack.enter_context(System()) for name in ["one node", "three nodes", "Prometheus"]}
        for name, nodes in [("one node", 1), ("three nodes", 3)]:
            systems[name].start_koios(nodes, {}, bucket_flag(systems[name].root / "bucket"))
        systems["Prometheus"].start_prometheus("config", {}, "--web.enable-remote-write-receiver")
        if os.environ.get("VICTORIA_METRICS"):
            systems["VictoriaMetrics"] = stack.enter_context(System())
            # Otherwise its series end earlier than those of the others.
            systems["VictoriaMetrics"].start("-httpListenAddr", VICTORIA_METRICS, "-search.minStalenessInterval=5m")

        end = int(time.time()) - 60
        for batch in dashboard_load.batches(pods, end - dashboard_load.SAMPLES * dashboard_load.INTERVAL, has_own_times=args.own_times):
            for system in systems.values():
                get(urllib.request.Request(f"{system.url}/api/v1/write", remote_write.request_body(batch), remote_write.HEADERS))
        for system in systems.values():
            wait_for(system, "count(count_over_time(pod_info[1m]))", pods, time=end)
        # Servers merge and flush what they have got.
        time.sleep(15)

        table = Comparison(systems)
        for row, query in (dashboard_load.QUERIES | dashboard_load.NATIVE_QUERIES).items():
            without = "VictoriaMetrics" if row in dashboard_load.NATIVE_QUERIES else ""
            table.query(f"now: {row}", "query", without, query=query, time=end)
            table.query(f"graph: {row}", "query_range", without, query=query, start=end - 3600, end=end, step=15)
        ratios = {"one node / better peer": ("one node", list(systems)[2:]), "three nodes / one": ("three nodes", ["one node"])}
        table.finish(f"{pods:,} pods", ratios)


if __name__ == "__main__":
    main()
