#!/usr/bin/env python3
"""Measures a retention by series on a month of blocks: bytes, the error of the preview, and the CPU time of compaction.

A tenth of the series is kept for years, the others for --keep. One node compacts the same bucket directory without
and with selectors; then the selectors are applied to the bucket that was compacted without them.
KOIOS names the program. The exit status is 1 if the preview is off by 10 %, selectors take more than 1.5 times the CPU
time, or the answers before and after the removal differ.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

from history import KOIOS, free_address, get
from old_data import DAY, System

END = int(time.time()) // DAY * DAY - DAY
# Compaction has ended when the node has used little CPU time and changed no block for this many seconds.
QUIET = 6


def start(node: System, config: object, *flags: str) -> None:
    (node.root / "koios.yml").write_text(json.dumps({"koios": {"compact": config}}))
    own = [f"--storage.path={node.root}/data", f"--config.file={node.root}/koios.yml", "--web.enable-admin-api"]
    own += [f"--cluster.listen-address={free_address()}", f"--grpc.listen-address={free_address()}"]
    node.start("--web.listen-address", KOIOS, *own, *flags)


def bucket_flag(bucket: Path) -> str:
    return f"--objstore.config={{type: FILESYSTEM, config: {{directory: '{bucket}'}}}}"


def series_lines(series: int, times: range) -> Iterator[str]:
    """JSON lines of VictoriaMetrics. Constants, gauges and counters have chunks of different sizes."""
    rng, stamps = random.Random(1), json.dumps([t * 1000 for t in times])
    gauges = [[rng.randrange(most) for _ in times] for most in (1, 10, 1000) for _ in range(7)]
    shapes = [json.dumps(values) for gauge in gauges for values in (gauge, list(itertools.accumulate(gauge)))]
    for n in range(series):
        labels = {"__name__": f"slo:ratio_{n % 50}" if n % 10 == 0 else f"metric_{n % 50}", "job": "app", "pod": f"pod-{n // 50}"}
        yield f'{{"metric":{json.dumps(labels)},"values":{shapes[n % 50 % len(shapes)]},"timestamps":{stamps}}}\n'


def make_blocks(bucket: Path, series: int, days: int, interval: int) -> None:
    bucket.mkdir()
    with System() as node:
        start(node, {"enabled": False}, bucket_flag(bucket))
        # A day at a time, so that compaction has blocks to merge.
        for first in range(END - days * DAY, END, DAY):
            with (node.root / f"{first}.jsonl").open("w") as file:
                file.writelines(series_lines(series, range(first + 7, first + DAY, interval)))
            subprocess.run([KOIOS, "import", file.name, f"--url={node.url}"], cwd=node.root, check=True, capture_output=True)
            os.remove(file.name)
    for path in bucket.glob("*/meta.json"):
        # Without the identity of the importing node, the blocks belong to each later one.
        meta = json.loads(path.read_text())
        meta["thanos"] |= {"labels": {"replica": "0"}, "extensions": None}
        path.write_text(json.dumps(meta))


def size(bucket: Path) -> int:
    return sum(file.stat().st_size for pattern in ("*/index", "*/chunks/*") for file in bucket.glob(pattern))


def compact(source: Path, bucket: Path, rules: list[dict[str, str]]) -> float:
    """Compacts a copy of a bucket. Returns the CPU seconds from the start of the node to its last change."""
    shutil.copytree(source, bucket, copy_function=os.link, ignore=shutil.ignore_patterns("_koios"))
    with System() as node:
        config = {"lease": "3s", "delete_delay": "0s", "retention_grace_period": "0s", "retention_by_series": rules}
        start(node, config, bucket_flag(bucket))
        blocks, used, quiet = set(bucket.iterdir()), node.cpu(), -QUIET
        while quiet < QUIET:
            before = node.cpu()
            time.sleep(1)
            quiet += 1
            if node.cpu() - before > 0.15 or blocks != set(bucket.iterdir()):
                blocks, used, quiet = set(bucket.iterdir()), node.cpu(), 0
        return used


def ask(bucket: Path, rules: list[dict[str, str]]) -> tuple[int, object]:
    """The saved bytes by the preview and the samples of some series, from a node that removes nothing."""
    shutil.rmtree(bucket / "_koios")
    with System() as node:
        start(node, {"enabled": False, "retention_by_series": rules}, bucket_flag(bucket))
        query = urllib.parse.urlencode({"query": '{pod="pod-1"}[1y]', "time": END})
        answer = json.loads(get(f"{node.url}/api/v1/query?{query}"))["data"]["result"]
        return json.loads(get(f"{node.url}/api/v1/cluster/retention-preview"))["data"]["savedBytes"], answer


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--series", type=int, default=50_000)
    parser.add_argument("--days", type=int, default=30)
    parser.add_argument("--interval", type=int, default=900, help="seconds between samples")
    parser.add_argument("--keep", type=int, default=15, help="days for nine tenths of the series")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        imported, plain, merged, later = (Path(root, name) for name in ("imported", "plain", "merged", "later"))
        make_blocks(imported, args.series, args.days, args.interval)
        # Samples expire by whole hours. This keeps the next hour from expiring during the run.
        keep = int(time.time()) - (END - args.keep * DAY) - 1
        rules = [{"selector": '{__name__=~"slo:.+"}', "retention": "5y"}, {"selector": "{}", "retention": f"{keep}s"}]
        base = compact(imported, plain, [])
        times = [base, compact(imported, merged, rules), compact(plain, later, rules)]
        (estimate, hidden), (_, removed) = ask(plain, rules), ask(later, rules)
        print(f"{args.series} series, {args.days} days, a sample every {args.interval} s; {size(imported):,} bytes imported")
        print("| compaction | bytes | CPU, s | ratio |\n|---|---|---|---|")
        names = ["without selectors", "with selectors", "selectors on compacted blocks"]
        for name, bucket, used in zip(names, (plain, merged, later), times, strict=True):
            print(f"| {name} | {size(bucket):,} | {used:.2f} | {used / base:.2f} |")
        saved = size(plain) - size(later)
        error, is_same = estimate / saved - 1, bool(hidden) and hidden == removed
        print(f"preview: {estimate:,} bytes; removed: {saved:,}; error {error:+.1%}; same answer before and after: {is_same}")
        sys.exit(abs(error) >= 0.1 or max(times) > 1.5 * base or not is_same)


if __name__ == "__main__":
    main()
