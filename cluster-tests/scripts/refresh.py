#!/usr/bin/env python3
"""Measures the graphs of an open dashboard on three nodes: samples keep arriving, and each refresh may use the result cache.

KOIOS names the program. The exit status is 1 if an answer is empty or differs from the one without the cache.
"""

import argparse
import statistics
import sys
import time
import urllib.parse
import urllib.request

import dashboard_load
import remote_write
from comparison import print_table
from servers import System, bucket_flag, get

REFRESHES = 6
QUERIES = dashboard_load.QUERIES | {"topk of sums": f"topk(5, sum by (namespace) ({dashboard_load.CPU}))"}
# The flags of the nodes, and the labels that each sender adds.
SETUPS: dict[str, tuple[list[str], list[remote_write.Labels]]] = {
    "plain": ([], [{}]),
    "a tenant": (["--tenants.enabled"], [{}]),
    "an HA pair": (["--query.replica-label=sender"], [{"sender": "a"}, {"sender": "b"}]),
}
HEADERS = {"X-Scope-OrgID": "shop"}


def graph(system: System, query: str, end: int, headers: dict[str, str]) -> tuple[float, bytes]:
    """The CPU time in ms, and the answer."""
    params = urllib.parse.urlencode({"query": query, "start": end - 3600, "end": end, "step": 15})
    before = system.cpu()
    answer = get(urllib.request.Request(f"{system.url}/api/v1/query_range?{params}", headers=HEADERS | headers))
    return (system.cpu() - before) * 1e3, answer


def refreshes(system: System, pods: int, senders: list[remote_write.Labels]) -> dict[str, list[tuple[float, float]]]:
    """For each query, the CPU time of each refresh with the cache and without it."""
    start = int(time.time()) // 60 * 60 - (dashboard_load.SAMPLES + 2) * dashboard_load.INTERVAL
    costs: dict[str, list[tuple[float, float]]] = {row: [] for row in QUERIES}
    opened = dashboard_load.SAMPLES - REFRESHES
    ends = [*range(10, opened, 10), *range(opened, dashboard_load.SAMPLES + 1)]
    for n, *scrapes in zip(ends, *(dashboard_load.rounds(pods, start + shift, ends) for shift in range(len(senders)))):
        for labels, series in zip(map(remote_write.encode_labels, senders), scrapes):
            body = remote_write.request_body(one + labels for one in series)
            get(urllib.request.Request(f"{system.url}/api/v1/write", body, HEADERS | remote_write.HEADERS))
        if n < opened:
            continue
        # The third copy is written after the response.
        time.sleep(2)
        for row, query in QUERIES.items():
            end = start + n * dashboard_load.INTERVAL
            cached, whole = graph(system, query, end, {}), graph(system, query, end, {"Cache-Control": "no-store"})
            if cached[1] != whole[1] or b'"values"' not in whole[1]:
                sys.exit(f"{row}: the answers are empty or differ")
            costs[row].append((cached[0], whole[0]))
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pods", type=int, default=1500)
    pods = parser.parse_args().pods
    rows: dict[str, dict[str, float]] = {row: {} for row in QUERIES}
    for name, (flags, senders) in SETUPS.items():
        with System() as system:
            system.start_koios(3, {}, bucket_flag(system.root / "bucket"), *flags)
            for row, costs in refreshes(system, pods, senders).items():
                rows[row].setdefault("plain, without the cache", statistics.median(whole for _, whole in costs[1:]))
                rows[row][name] = statistics.median(cached for cached, _ in costs[1:])
    print_table(f"{pods:,} pods, ms", rows, {"pair / plain": ("an HA pair", ["plain"])})


if __name__ == "__main__":
    main()
