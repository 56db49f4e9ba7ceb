#!/usr/bin/env python3
"""Measures one node and three nodes beside two Prometheus with sidecars, a Store and a Querier of Thanos.

All run at once on the same targets, with external labels and a bucket, until there are blocks beside the heads. Time is
scaled: a scrape every 2 s, a lookback of 20 s, and a block every minute. KOIOS, PROMETHEUS and THANOS name the programs;
without THANOS, Koios is measured alone. The exit status is 1 if a query fails or the answers differ.
"""

import argparse
import contextlib
import shutil
import time
from pathlib import Path

import pod_load
from comparison import Comparison, wait_for
from servers import THANOS, System, bucket_flag, label_blocks, make_blocks, until

# Times are seconds.
INTERVAL = 2
LOOKBACK = 20
DAY = 86_400
LABELS = {"region": "eu"}
KILLED = "three nodes after a kill"
NO_BUCKET = "three nodes without a bucket"
PEERS = "two Prometheus with Thanos"


def start_peers(system: System, jobs: list[object], block: int) -> None:
    bucket, endpoints = bucket_flag(system.root / "bucket"), []
    for replica in "ab":
        config = {"global": {"external_labels": LABELS | {"prometheus_replica": replica}}, "scrape_configs": jobs}
        system.start_prometheus(replica, config, *(f"--storage.tsdb.{end}-block-duration={block}s" for end in ["min", "max"]))
        endpoints.append(system.start_thanos("sidecar", f"--prometheus.url={system.url}", f"--tsdb.path={replica}", bucket))
    endpoints.append(system.start_thanos("store", "--data-dir=store", "--sync-block-duration=15s", bucket))
    system.start_thanos("query", "--query.replica-label=prometheus_replica", *endpoints)


def add_history(systems: dict[str, System], targets: int) -> int:
    """Gives each bucket two days with a sample every minute, as one copy. Shorter blocks are not downsampled. Returns their start."""
    start = (int(time.time()) - DAY) // (2 * DAY) * 2 * DAY - 2 * DAY
    with System() as scratch:
        # Compaction leaves a range alone until it has later blocks.
        seconds = range(start + 7, start + 2 * DAY + DAY // 2, 60)
        make_blocks(scratch.root / "made", pod_load.json_lines(targets, seconds), LABELS)
        for name, system in systems.items():
            shutil.copytree(scratch.root / "made", system.root / "bucket")
            # Koios reads blocks without external labels as its own.
            label_blocks(system.root / "bucket", LABELS if name == PEERS else {})
    return start


def blocks(system: System) -> set[Path]:
    return set(system.root.glob("bucket/*/meta.json" if (system.root / "bucket").exists() else "n0/bucket/*/meta.json"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--series", type=int, help="default: 100,000, and 10,000 with --day-later")
    parser.add_argument("--block", type=int, default=60, help="seconds in a block")
    parser.add_argument("--seconds", type=int, default=120, help="how long scraping is measured")
    parser.add_argument("--six", action="store_true", help="also measure six nodes")
    parser.add_argument("--kill", action="store_true", help="also measure three nodes of which one was away within the graphs")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--no-bucket", action="store_true", help="also measure three nodes that keep their blocks on their own disks")
    choice.add_argument("--day-later", action="store_true", help="also measure graphs over two days of compacted and downsampled blocks")
    given = parser.parse_args()
    count = max(1, (given.series or (10_000 if given.day_later else 100_000)) // pod_load.TARGET_SERIES)
    series, targets = count * pod_load.TARGET_SERIES, pod_load.Targets(count)
    sizes = {"one node": 1, "three nodes": 3} | ({"six nodes": 6} if given.six else {}) | ({KILLED: 3} if given.kill else {})
    sizes |= {NO_BUCKET: 3} if given.no_bucket else {}
    with contextlib.ExitStack() as stack:
        systems = {name: stack.enter_context(System()) for name in [*sizes, *([PEERS] if THANOS else [])]}
        history = add_history(systems, count) if given.day_later else None
        old_blocks = set().union(*map(blocks, systems.values()))
        storage = {"block_range": f"{given.block}s", "out_of_order_window": f"{given.block // 4}s"}
        config = {"global": {"external_labels": LABELS}, "scrape_configs": targets.jobs(INTERVAL), "koios": {"storage": storage}}
        if THANOS:
            start_peers(systems[PEERS], targets.jobs(INTERVAL), given.block)
        for name, nodes in sizes.items():
            systems[name].start_koios(nodes, config, *([] if name == NO_BUCKET else [bucket_flag(systems[name].root / "bucket")]))
        for system in systems.values():
            wait_for(system, "count(count_over_time(up[1m]) > 4)", count)

        table, start = Comparison(systems), int(time.time()) + LOOKBACK // 2
        table.scraping("scrape, cut and upload", series, INTERVAL, given.seconds)
        until("new block in each bucket", lambda: all(blocks(system) - old_blocks for system in systems.values()), 1)
        if given.kill:
            systems[KILLED].kill_and_restart(LOOKBACK)
            time.sleep(LOOKBACK)
        end, targets.is_on = int(time.time()) - 2 * INTERVAL, False
        time.sleep(3 * INTERVAL)

        window = f"{LOOKBACK}s"
        for row, query in pod_load.instant_queries(window).items():
            table.query(f"now: {row}", "query", query=query, time=end, lookback_delta=window)
        for row, query in pod_load.range_queries(window).items():
            table.query(f"graph with blocks: {row}", "query_range", query=query, start=start, end=end, step=2 * INTERVAL, lookback_delta=window)
        table.add("the first run of that graph, ms", lambda system: table.first_run[system])
        table.query("label values of pod, with blocks", "label/pod/values", start=start, end=end)
        if history:
            times = {"start": history + 3600, "end": history + 2 * DAY - 3600, "step": 1800, "lookback_delta": "10m"}
            for kind, resolution in [("compacted", "0s"), ("downsampled", "5m")]:
                for row, query in pod_load.range_queries("30m").items():
                    table.query(f"two days, {kind}: {row}", "query_range", query=query, max_source_resolution=resolution, **times)
        table.add("memory: peak with queries, MB", lambda system: system.memory("VmHWM") / 1e6)
        ratios = {"three nodes / one": ("three nodes", ["one node"])}
        table.finish(f"{series:,} series", ratios | ({"three nodes / Thanos": ("three nodes", [PEERS])} if THANOS else {}))


if __name__ == "__main__":
    main()
