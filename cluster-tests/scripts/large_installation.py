#!/usr/bin/env python3
"""Measures what many jobs or many blocks cost one node and three nodes, beside their peers. Takes about four minutes.

`jobs`: 40 jobs discover the same 2,000 pods in a file, and each keeps a fortieth of them. The peer is two Prometheus.
`blocks`: a bucket has three years of 40 clusters in three resolutions, with one series each. The peer is a Store and a Querier
of Thanos. KOIOS, PROMETHEUS and THANOS name the programs. The exit status is 1 if the answers differ.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import time
from collections.abc import Callable
from pathlib import Path

import page_server
from comparison import Comparison, wait_for
from servers import System, bucket_flag, get, make_blocks

SIZES = {"one node": 1, "three nodes": 3}
JOBS = 40
PODS = 2000
CLUSTERS = 40
DAY = 86_400
# A block of two weeks is made of this many blocks of two hours.
SOURCES = 168


def pod_page(_path: str, second: int) -> bytes:
    return "".join(f"# TYPE m{n}_total counter\nm{n}_total {second}\n" for n in range(30)).encode()


def measure_minute(table: Comparison, row: str, every_five_seconds: Callable[[int], object] = int) -> None:
    began, before = time.monotonic(), {system: system.cpu() for system in table.systems.values()}
    for turn in range(1, 13):
        every_five_seconds(turn)
        time.sleep(5)
    table.add(f"{row}: CPU ms a second", lambda system: (system.cpu() - before[system]) * 1e3 / (time.monotonic() - began))
    table.add(f"{row}: memory, MB", lambda system: system.memory() / 1e6)


def list_targets(table: Comparison, query: str, count: int) -> None:
    def cost(system: System) -> float:
        before = system.cpu()
        body = get(f"{system.url}/api/v1/targets?{query}")
        spent, listed = system.cpu() - before, body.count(b'"discoveredLabels"')
        table.problems += [f"{query}: {listed} targets instead of {count}"] * (listed != count)
        return spent * 1e3

    table.add(f"/api/v1/targets?{query}, ms", lambda system: min(cost(system), cost(system)))


def jobs(table: Comparison, root: Path) -> None:
    address = page_server.serve(pod_page)

    def write_pods(first: int) -> None:
        pods = ({f"__meta_{i}": f"value-{n}-{i}" for i in range(25)} | {"instance": f"p{n}", "app": f"a{n % JOBS}"} for n in range(first, first + PODS))
        (root / "new").write_text(json.dumps([{"targets": [address], "labels": labels} for labels in pods]))
        (root / "new").rename(root / "pods.json")

    write_pods(0)
    common = {"scrape_interval": "15s", "file_sd_configs": [{"files": [str(root / "pods.json")]}]}
    keeps = ([{"source_labels": ["app"], "regex": f"a{n}", "action": "keep"}] for n in range(JOBS))
    config = {"scrape_configs": [common | {"job_name": f"j{n}", "relabel_configs": keep} for n, keep in enumerate(keeps)]}
    for name, nodes in SIZES.items():
        table.systems[name].start_koios(nodes, config, bucket_flag(table.systems[name].root / "bucket"))
    for replica in "ab":
        table.systems["peer"].start_prometheus(replica, config)
    for system in table.systems.values():
        wait_for(system, "count(sum_over_time(up[5m]) > 1)", PODS)
    measure_minute(table, "scraping")
    measure_minute(table, "a pod is replaced every 5 s", write_pods)
    time.sleep(30)
    list_targets(table, "state=active", PODS)
    list_targets(table, "scrapePool=j0", PODS)
    list_targets(table, "state=any", PODS * JOBS)


def ulid(ms: int, seed: str) -> str:
    number = ms << 80 | random.Random(seed).getrandbits(80)
    return "".join("0123456789ABCDEFGHJKMNPQRSTVWXYZ"[number >> shift & 31] for shift in range(125, -1, -5))


def blocks(table: Comparison, root: Path) -> None:
    end = int(time.time()) // DAY * DAY
    times = list(range((end - 3 * 365 * DAY) * 1000, end * 1000, 2000 * DAY))
    make_blocks(root / "made", [json.dumps({"metric": {"__name__": "m"}, "values": [1] * len(times), "timestamps": times})], {"a": "b"})
    for path in root.glob("made/*/meta.json"):
        meta = json.loads(path.read_text())
        for cluster in (f"c{n}" for n in range(CLUSTERS)):
            copy = root / "bucket" / ulid(meta["minTime"], f"{cluster} {meta['ulid']}")
            shutil.copytree(path.parent, copy, copy_function=os.link, ignore=shutil.ignore_patterns("meta.json"))
            first = ulid(meta["minTime"], cluster)
            compaction = {"level": 4, "sources": [f"{first[:-3]}{n:03}" for n in range(SOURCES)]}
            thanos = meta["thanos"] | {"labels": {"cluster": cluster}, "source": "compactor"}
            (copy / "meta.json").write_text(json.dumps(meta | {"ulid": copy.name, "compaction": compaction, "thanos": thanos}))
    for name, system in table.systems.items():
        bucket = bucket_flag(shutil.copytree(root / "bucket", system.root / "bucket", copy_function=os.link))
        if name in SIZES:
            system.start_koios(SIZES[name], {"scrape_configs": []}, bucket)
        else:
            system.start_thanos("query", system.start_thanos("store", "--data-dir=store", bucket))
        wait_for(system, "count(last_over_time(m[7d]))", CLUSTERS)
        table.rows.setdefault("start to the first whole answer, CPU s", {})[name] = system.cpu()
    time.sleep(60)
    measure_minute(table, "no queries")
    for row, selector, days in [("a month of one cluster", 'm{cluster="c1"}', 30), ("a year of one cluster", 'm{cluster="c1"}', 365), ("a year of all", "m", 365)]:
        query = f"sum(max_over_time({selector}[7d]))"
        table.query(row, "query_range", query=query, start=end - days * DAY, end=end, step=DAY, max_source_resolution="1h")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("load", choices=["jobs", "blocks"])
    load = parser.parse_args().load
    with contextlib.ExitStack() as stack:
        root = stack.enter_context(System()).root
        table = Comparison({name: stack.enter_context(System()) for name in [*SIZES, "peer"]})
        (jobs if load == "jobs" else blocks)(table, root)
        table.finish(f"many {load}", {f"{name} / peer": (name, ["peer"]) for name in SIZES})


if __name__ == "__main__":
    main()
