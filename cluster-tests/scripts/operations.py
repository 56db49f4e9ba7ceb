#!/usr/bin/env python3
"""What an operator does to three nodes that are full, and what those who use them notice meanwhile.

The nodes scrape pods that are replaced once in two hours, and get remote write. Each step lasts until all nodes say "healthy" and no
data waits for its second copy, and for at least three intervals.

  calm    nothing                       crash   kill -9, and a start 30 s later
  cut     until there are new blocks    wipe    the same with an empty disk
  roll    a restart of each node        outage  kill -9 and a start of all
  add     a new node                    remove  a node leaves for good

A small query and a graph are asked every 3 s, and a rule runs every 5 s. "wrong" counts answers without a warning that lack series, and
"gaps" the scrapes and evaluations that no node has. Memory is the anonymous memory of the largest node. KOIOS names the binary.
"""

import argparse
import contextlib
import json
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import pod_load
import remote_write
from operation_checks.nodes import Cluster
from operation_checks.users import SMALL_QUERY, ChangingTargets, Users
from probes import Json
from servers import bucket_flag

RULE_INTERVAL_S = 5
COLUMNS = "step | done, s | healthy, s | cores | memory, MB | small: median · worst, ms | graph: median · worst, ms"
COLUMNS += " | failed | warned | wrong | gaps: scrapes · rule"


def start(args: argparse.Namespace, cluster: Cluster, users: Users) -> None:
    """Starts the nodes, and then the load."""
    storage = {"block_range": args.block_range, "out_of_order_window": "2m"} if args.block_range else {}
    config: Json = {"global": {"external_labels": {"region": "eu"}}, "koios": {"storage": storage}}
    (cluster.root / "koios.yml").write_text(json.dumps(config))
    for _ in range(3):
        cluster.add()
    targets = args.scraped // pod_load.TARGET_SERIES
    pushed = range(targets, targets + args.pushed // pod_load.TARGET_SERIES)
    labels = [[remote_write.encode_labels(one) for one in pod_load.stored_labels(target)] for target in pushed]
    if labels:
        users.push(labels, int(time.time()) - 1)
        users.every(args.interval, lambda: users.push(labels, int(time.time())))
    rules = {"groups": [{"name": "g", "interval": f"{RULE_INTERVAL_S}s", "rules": [{"record": "pods", "expr": SMALL_QUERY}]}]}
    (cluster.root / "rules.yml").write_text(json.dumps(rules))
    # Python could not compress that many pages in time.
    jobs = [job | {"enable_compression": False} for job in ChangingTargets(targets).jobs(args.interval)]
    (cluster.root / "koios.yml").write_text(json.dumps(config | {"rule_files": ["rules.yml"], "scrape_configs": jobs}))
    for node in cluster.nodes:
        node.process.send_signal(signal.SIGHUP)
    time.sleep(3 * args.interval + 15)

    def graph() -> None:
        query = f"count by (namespace) (rate(pod_3_total[{max(240, 4 * args.interval)}s]))"
        pods = (args.scraped + args.pushed) // len(pod_load.METRICS)
        end = time.time() // 15 * 15
        users.ask("graph", pods * 0.98, "query_range", query=query, start=end - 3600, end=end, step=15)

    users.every(0.5, users.measure)
    users.every(3, lambda: users.ask("small", pod_load.PODS, "query", query=SMALL_QUERY))
    users.every(3, graph)
    time.sleep(1)


def wait_until_well(cluster: Cluster, users: Users) -> bool:
    deadline = time.monotonic() + cluster.patience_s
    while time.monotonic() < deadline:
        lines = [line for node in cluster.nodes if " healthy" not in (line := node.health()) or "second copy" in line]
        if not lines:
            return True
        users.note("health", text=lines[0])
        time.sleep(3)
    return False


def run_step(args: argparse.Namespace, name: str, step: Callable[[], None], users: Users) -> bool:
    """Prints the row of a step. Returns whether users have noticed no more than they must."""
    cluster = users.cluster
    began = time.time()
    cpu_before = sum(users.cpu.values())
    users.note("step", text=name)
    step()
    done_s = time.time() - began
    is_well = wait_until_well(cluster, users)
    healthy = f"{time.time() - began:.0f}" if is_well else "never"
    time.sleep(max(args.interval + 15, began + 3 * args.interval - time.time()))

    def durations(kind: str) -> str:
        seconds = users.since(began, kind)
        return f"{statistics.median(seconds) * 1e3:,.0f} · {max(seconds) * 1e3:,.0f}" if seconds else "none"

    scrapes = users.gaps("up", args.scraped // pod_load.TARGET_SERIES, args.interval, began)
    evaluations = users.gaps("pods", 1, RULE_INTERVAL_S, began)
    failed, warned, wrong = (len(users.since(began, kind)) for kind in ("failed", "warned", "wrong"))
    cores = (sum(users.cpu.values()) - cpu_before) / (time.time() - began)
    cells = [name, f"{done_s:.0f}", healthy, f"{cores:.2f}", f"{max(users.since(began, 'memory')) / 1e6:,.0f}"]
    cells += [durations("small"), durations("graph"), str(failed), str(warned), str(wrong), f"{scrapes} · {evaluations}"]
    print("|", " | ".join(cells), "|", flush=True)
    was_refused = bool(cluster.refusals)
    while cluster.refusals:
        users.note("refused", text=cluster.refusals.pop())
    noticed = wrong if name == "outage" else failed + warned + wrong + scrapes + evaluations
    return is_well and not was_refused and not noticed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--scraped", type=int, default=1_000_000, help="series")
    parser.add_argument("--pushed", type=int, default=0, help="series")
    parser.add_argument("--interval", type=int, default=30, help="seconds between two samples")
    parser.add_argument("--block-range", help="such as 10m, so that blocks are cut during the run")
    parser.add_argument("--no-bucket", action="store_true")
    parser.add_argument("--memory", type=int, default=0, help="MiB that each node may use")
    parser.add_argument("--patience", type=int, default=600, help="seconds that a step may wait")
    parser.add_argument("--steps", default="calm,crash,roll,add,remove,wipe,outage")
    parser.add_argument("--out", type=Path, help="a new directory that keeps data, logs and events")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        root = (args.out or Path(stack.enter_context(tempfile.TemporaryDirectory()))).resolve()
        root.mkdir(exist_ok=True)
        flags = [f"--config.file={root}/koios.yml", *([] if args.no_bucket else [bucket_flag(root / "bucket")])]
        cluster = Cluster(root, flags, args.memory, args.patience)
        users = Users(cluster, root / "events")
        stack.callback(cluster.kill)
        stack.callback(users.end.set)
        steps: dict[str, Callable[[], None]] = {"calm": lambda: None, "wipe": lambda: cluster.crash(loses_disk=True)}
        steps |= {name: getattr(cluster, name) for name in ("cut", "roll", "crash", "add", "remove", "outage")}
        names = args.steps.split(",")
        if unknown := set(names) - set(steps):
            parser.error(f"no such step: {', '.join(unknown)}")
        start(args, cluster, users)
        print(f"| {COLUMNS} |\n" + "|---" * (COLUMNS.count("|") + 1) + "|")
        results = [run_step(args, name, steps[name], users) for name in names]
        size = sum(file.stat().st_size for block in cluster.blocks() for file in block.rglob("*") if file.is_file())
        print(f"{len(cluster.blocks())} blocks with {size / 1e6:,.0f} MB")
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
