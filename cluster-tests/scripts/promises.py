#!/usr/bin/env python3
"""Checks the central promises of Koios from the outside, while nodes fail.

Five nodes in three zones run in network namespaces. They get pushed series, an HA pair and scrape targets whose values are
known, evaluate rules, and send alerts and remote write to this script. Meanwhile nodes are killed, paused, cut off, wiped,
added and removed; clocks go wrong, disks fill up and the bucket is away. Each value that comes with status 200, with or without a
warning, is held against a model: it must have everything that was acknowledged before the query began, nothing twice, and nothing that
was never written. So must each recorded sample. At the end all nodes must give the same answers.

    KOIOS=target/release/koios promises.py [--seed 1] [--seconds 150] [--bucket] [--blocks] [--faults kill,cut] [--plant]

`--help` describes the flags and lists the faults. `--nodes 3` runs three nodes in one zone. `--faults sick` draws the faults of
promise_checks/sickness.py, such as wrong clocks and hanging disks, and also times writes, queries and alerts.

The seed fixes the order of the faults, not the timing. Needs root, `cc`, `ip` and `nft`; nothing is in the machine's own network.
Refusals and warnings are failures after a fault that began in a cluster with two copies of everything. A disk that is wiped at
another time may leave a lasting gap. A run takes about 80 s more than --seconds. The last line is `N passed, N failed`.
"""

import argparse
import ctypes
import json
import math
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from probes import now, wait_for
from promise_checks.cluster import Node, clean_up, nodes, run
from promise_checks.dashboards import watch_dashboards
from promise_checks.ending import check_end
from promise_checks.faults import FAULTS, HARSH, disturb
from promise_checks.machine import build_library
from promise_checks.peers import Handler, Server, phases
from promise_checks.readers import read, rows
from promise_checks.settings import ARGS, LAB, SCRAPE, T0, TARGETS, configure
from promise_checks.sickness import SICKNESSES
from promise_checks.verdicts import checked, counts, readers_stop, state, stopping, thread, violations
from promise_checks.writers import push_fresh, push_late, push_pair, push_steady
from servers import KOIOS

ZONES = {2: "aa", 3: "aaa", 5: "aabbc"}  # By the number of nodes.
COUNTED = (*(f"koios_query_{name}" for name in ["pushdown_f", "fragments_skipped", "frontend_cached", "leased"]), "koios_ha_failovers")


def parse_arguments() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seconds", type=int, default=150, help="for how long new faults begin")
    parser.add_argument("--nodes", type=int, choices=ZONES, default=5, help="five are in three zones, fewer in one")
    parser.add_argument("--faults", help=f"`none`, or some of: {' '.join(FAULTS + HARSH)}; `sick` for all of: {' '.join(SICKNESSES)}")
    parser.add_argument("--out", help="keeps the logs, the data and the list of violations in this directory")
    parser.add_argument("--bucket", action="store_true", help="the nodes share a directory as their bucket")
    parser.add_argument("--blocks", action="store_true", help="blocks of 20 s, so that heads are cut and blocks are compacted")
    parser.add_argument("--plant", action="store_true", help="puts errors into the model, to show that the checks can fail")
    parser.parse_args(namespace=ARGS)
    needs = {} if ARGS.bucket else {"bucket-hangs": "--bucket", "bucket-away": "--bucket"}
    needs |= {fault: "--nodes 5" for fault in FAULTS + HARSH if "zone" in fault and ARGS.nodes < 5}
    usual, sick = (",".join(fault for fault in group if fault not in needs) for group in (FAULTS, SICKNESSES))
    ARGS.faults = (ARGS.faults or usual).replace("sick", sick)
    for fault in ARGS.faults.split(",") if ARGS.faults != "none" else []:
        if fault not in (*FAULTS, *HARSH, *SICKNESSES):
            parser.error(f"there is no fault {fault}; --help lists them")
        if fault in needs:
            parser.error(f"the fault {fault} needs {needs[fault]}")
    ARGS.has_sickness = any(fault in SICKNESSES for fault in ARGS.faults.split(","))
    if not shutil.which(KOIOS):
        parser.error("set KOIOS to the binary")


def learn_phases() -> bool:
    data = nodes[0].ask("query", {"query": 'up{job="steady"}[10s]'})
    for labels, values in rows(data).items() if data else []:
        phases[dict(labels)["instance"]] = (max(values) - T0) % SCRAPE
    return len(phases) == TARGETS


def start_cluster() -> None:
    if ctypes.CDLL(None).unshare(0x40000000):  # CLONE_NEWNET
        sys.exit("needs root, to make network namespaces")
    run("ip -batch -", f"link set lo up\nlink add br0 address 02:00:00:00:00:01 type bridge\naddr add {LAB}/24 dev br0\nlink set br0 up\n")
    os.makedirs(f"{ARGS.out}/bucket")
    Path(ARGS.out, "bucket.yml").write_text(json.dumps({"type": "FILESYSTEM", "config": {"directory": f"{ARGS.out}/bucket"}}))
    configure(False)
    build_library()
    for port in (8000, 8001):
        thread(Server((LAB, port), Handler).serve_forever)
    nodes.extend(Node(i + 1, zone) for i, zone in enumerate(ZONES[ARGS.nodes]))
    for step in (Node.start, Node.wait):
        for node in nodes:
            step(node)


def load_and_disturb() -> int:
    """Returns the time at which the load ended."""
    state.began = math.inf
    writers = [thread(push_steady), thread(push_late), thread(push_fresh), thread(push_pair, "a", 300), thread(push_pair, "b", 1300)]
    if not wait_for(learn_phases, 40):
        sys.exit(f"the targets are not scraped; see {ARGS.out}")
    time.sleep(2 * SCRAPE / 1000)
    state.began = now()
    readers = [thread(read, ARGS.seed * 10 + i) for i in range(4)] + [thread(watch_dashboards, ARGS.seed)]
    disturb()
    time.sleep(12)
    state.fault, state.strict = "at the end", False
    ended = now()
    stopping.set()
    readers_stop.set()
    for one in writers + readers:
        one.join(60)
    time.sleep(3)
    return ended


def report() -> bool:
    """Prints all counts and verdicts. Returns whether a check has failed."""
    for node in nodes:
        for line in node.call("/metrics")[1].decode().splitlines():
            if line.startswith(COUNTED):
                counts[line.split()[0]] += int(float(line.split()[1]))
    for name, count in sorted(counts.items()):
        print(f"{count:8} {name}")
    for name, count in sorted(checked.items()):
        print(
            f"FAILED {name}: {len(violations[name])} of {count}; {violations[name][0][:500]}"
            if violations[name]
            else f"ok     {name}: {count}"
        )
    failed = sum(bool(found) for found in violations.values())
    print(f"{len(checked) - failed} passed, {failed} failed")
    return failed > 0


def main() -> None:
    parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="koios-promises-", ignore_cleanup_errors=True) as scratch:
        ARGS.out = os.path.realpath(ARGS.out or scratch)
        try:
            start_cluster()
            check_end(load_and_disturb())
            sys.exit(report())
        finally:
            clean_up()


if __name__ == "__main__":
    main()
