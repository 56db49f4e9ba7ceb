#!/usr/bin/env python3
"""Looks for wrong answers of Koios, with enough series to reach pushdown, the result cache and the shared selects of rules.

Prometheus 3.12 and Koios get the same five hours of awkward samples, some minutes at a time, so heads are cut meanwhile. After
each part both are asked random PromQL, the moving panels of a dashboard, and for series and labels. At the end the same kinds of
queries run as recording rules. There are two judges:

  Prometheus   Values may differ by 1e-12. Ties of topk, the choice of limitk and the order of unsorted results are free, and so
               is whatever is computed from such an operand. Either both fail, or neither does.
  Koios        A node with `push_down: false` and `Cache-Control: no-store`. Bits, order, errors and warnings must be equal.

    KOIOS=target/release/koios PROMETHEUS=prometheus same_answers.py [--seed 1] [--shapes one,three] [--queries 600] [--plant]

`--help` describes the flags and the shapes.

`UNJUDGED` in answer_checks/differences.py lists the known differences from Prometheus. Recorded results are held against the
same query on the second judge. In the scraped shapes, old steps must also keep their values between requests and after a restart.
Answers that warn of missing data are only counted while nodes fail.

A failing query is shrunk before it is printed. The seed fixes samples and queries, not the moments at which blocks are cut. All
ports are on 127.0.0.1, from --port on. A shape takes about two minutes. The last line is `N passed, N failed`.
"""

import argparse
import gc
import os
import shutil
import signal
import sys
import tempfile

from answer_checks.lab import Lab, counts
from answer_checks.run import Run
from answer_checks.shapes import SCRAPED_TURNS_MIN, SHAPES, TURNS
from servers import KOIOS, PROMETHEUS


def arguments() -> argparse.Namespace:
    shapes = "shapes:\n" + "\n".join(f"  {name:16}{shape.about}" for name, shape in SHAPES.items())
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0], epilog=shapes, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--shapes", help="the installations to try, one after the other; by default all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--queries", type=int, default=600, help="random queries for each shape; refreshes, lists and rules come on top")
    parser.add_argument("--port", type=int, default=21000, help="the first port")
    parser.add_argument("--koios-only", action="store_true", help="runs without Prometheus, so Koios is the only judge")
    parser.add_argument("--scraped-turns", type=int, default=TURNS, help="the length of scraped shapes, in turns of three seconds")
    parser.add_argument("--out", help="keeps the logs and the data in this directory")
    parser.add_argument("--plant", action="store_true", help="withholds samples and changes a lookback, to show that the checks can fail")
    parser.add_argument("--hold", action="store_true", help="leaves the servers running until Ctrl-C, to look at a failure")
    args = parser.parse_args()
    if args.scraped_turns < SCRAPED_TURNS_MIN:
        parser.error(f"--scraped-turns must be at least {SCRAPED_TURNS_MIN}, to check answers after a stop and after a kill")
    if not shutil.which(KOIOS):
        parser.error("set KOIOS to the binary")
    if not args.koios_only and not shutil.which(PROMETHEUS):
        parser.error("set PROMETHEUS to the binary, or give --koios-only")
    return args


def chosen_shapes(args: argparse.Namespace) -> list[str]:
    names = args.shapes.split(",") if args.shapes else list(SHAPES)
    if unknown := [name for name in names if name not in SHAPES]:
        sys.exit(f"there is no shape {unknown[0]}; --help lists them")
    if args.koios_only:
        print("Koios is the only judge: nothing is compared with Prometheus.", flush=True)
        if "moved-in" in names:
            if args.shapes:
                sys.exit("moved-in starts on the directory of a Prometheus, so it cannot run with --koios-only")
            print("NOT RUN: moved-in, which starts on the directory of a Prometheus.", flush=True)
            names.remove("moved-in")
        if "one" in names:
            print("In the shape `one` the node is its own judge, so its instant queries are not compared.", flush=True)
    return names


def main() -> bool:
    args = arguments()
    gc.set_threshold(500_000)  # Otherwise most of the time goes into looking for cycles in answers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    for name in chosen_shapes(args):
        with tempfile.TemporaryDirectory(prefix="koios-answers-") as scratch:
            lab = Lab(name, args, os.path.abspath(f"{args.out}/{name}-{args.seed}") if args.out else scratch)
            try:
                lab.start_servers()
                Run(lab).run()
                lab.print_coverage()
                if args.hold:
                    print({server.name: server.port for server in lab.servers()}, dict(counts), flush=True)
                    signal.pause()
            finally:
                for server in lab.servers():
                    server.stop()
    for kind in sorted(counts.keys() - {"passed", "failed"}):
        print(f"{counts[kind]:7} {kind}")
    print(f"{counts['passed']} passed, {counts['failed']} failed")
    return bool(counts["failed"])


if __name__ == "__main__":
    sys.exit(main())
