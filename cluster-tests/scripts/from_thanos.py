#!/usr/bin/env python3
"""Follows docs/migrate/from-thanos.md with a real Thanos, there and back. Needs root, and `thanos` on the PATH.

After each step it adds queries over the last seconds to those of the earlier steps. All of them must go on giving
the answer that they gave first, whichever program answers.
"""

import argparse
import json
import math
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
from manual import in_namespaces, isolate  # noqa: E402
from manual_page import Command, File, NotRun, steps  # noqa: E402
from manual_setup import thanos_installation  # noqa: E402
from manual_terminal import Failure, Terminal, until  # noqa: E402

PAGE = "docs/migrate/from-thanos.md"
# HTTP ports of the page.
CLUSTER, STORE, RECEIVE, RULER, QUERIER, COMPACTOR = 9091, 10912, 10922, 10932, 10942, 10952
RECEIVE_URL = "http://localhost:19291/api/v1/receive"
# Samples that are this old have arrived by every way, seconds.
SETTLED = 7
# The time that each step adds to the comparison, seconds.
WINDOW = 8
# One series each from the sidecar, from remote write and from a rule. A short range shows gaps that the lookback would hide.
LIVE = [
    'last_over_time(scrape_duration_seconds{job="prometheus"}[3s])',
    'last_over_time(scrape_duration_seconds{job="pushed"}[3s])',
    'last_over_time(job:up:sum{job="prometheus"}[7s])',
]
HISTORY = [
    {"query": query, "start": start, "end": end, "step": step, "max_source_resolution": resolution}
    for query in ['count by (__name__, cluster) ({cluster="eu1", __name__=~".+"})', '{cluster="eu1", __name__=~".+"}']
    for start, end, step, resolution in [
        ("2026-10-16T09:00:00Z", "2026-10-16T23:00:00Z", "10m", "0s"),
        ("2026-09-25T00:00:00Z", "2026-10-07T00:00:00Z", "12h", "1h"),
    ]
]

Request = dict[str, str]
Answer = dict[str, list[tuple[float, float]]]


def query(port: int, request: Request) -> Answer:
    """The samples by series. A failure gives none."""
    url = f"http://localhost:{port}/api/v1/query_range?{urllib.parse.urlencode(request)}"
    try:
        with urllib.request.urlopen(url, timeout=60) as response:
            result = json.load(response)["data"]["result"]
    except OSError:
        return {}
    return {json.dumps(s["metric"], sort_keys=True): [(t, float(v)) for t, v in s.get("values", [])] for s in result}


def is_equal(a: Answer, b: Answer) -> bool:
    def numbers(answer: Answer) -> list[float]:
        return [number for series in sorted(answer) for sample in answer[series] for number in sample]

    x, y = numbers(a), numbers(b)
    is_close = (math.isclose(p, q, rel_tol=1e-12) or (math.isnan(p) and math.isnan(q)) for p, q in zip(x, y))
    return a.keys() == b.keys() and len(x) == len(y) and all(is_close)


class Migration:
    def __init__(self, terminal: Terminal) -> None:
        self.terminal = terminal
        self.steps = steps(PAGE)
        self.answers: list[tuple[Request, Answer]] = []

    def follow(self, number: int, blocks: slice = slice(None)) -> None:
        """Carries out the code blocks of a numbered step."""
        for step in [s for s in self.steps if s.section.startswith(f"{number}. ")][blocks]:
            if isinstance(step, File):
                self.terminal.write(step.name, step.text)
            elif isinstance(step, Command):
                self.terminal.run(step.text, step.output)

    def thanos(self, component: str, more_flags: str = "") -> None:
        """Starts a component as the page prints it."""
        [command] = [s.text for s in self.steps if isinstance(s, NotRun) and s.text.startswith(f"thanos {component} ")]
        # With short blocks, Ruler uploads within a minute instead of three hours.
        short_blocks = "--tsdb.block-duration=20s" if component == "rule" else ""
        self.terminal.run(f"{command} {short_blocks} {more_flags}")

    def send_to(self, url: str) -> None:
        job = "{job_name: pushed, static_configs: [{targets: ['localhost:9090']}]}"
        remote = f"{{url: '{url}', queue_config: {{batch_send_deadline: 1s}}}}"
        self.terminal.write("sender.yml", f"{{global: {{scrape_interval: 2s}}, scrape_configs: [{job}], remote_write: [{remote}]}}")
        self.terminal.run("prometheus --config.file=sender.yml --storage.tsdb.path=sender-data --web.listen-address=:9095")

    def remember(self, port: int, request: Request) -> None:
        until(lambda: bool(query(port, request)), lambda: f"no result: {request}")
        self.answers.append((request, query(port, request)))

    def compare(self, title: str, port: int) -> None:
        time.sleep(SETTLED + WINDOW)
        end = int(time.time()) - SETTLED
        for request, expected in self.answers:
            until(
                lambda: is_equal(query(port, request), expected),
                lambda: f"{title}: {request}\nwas {str(expected)[:2000]}\nis  {str(query(port, request))[:2000]}",
            )
        print(f"{title}: {len(self.answers)} equal answers", flush=True)
        for selector in LIVE:
            self.remember(port, {"query": selector, "start": str(end - WINDOW), "end": str(end), "step": "2"})
            if len(self.answers[-1][1]) != 1:
                raise Failure(f"{title}: {selector} is not one series: {self.answers[-1][1]}")

    def there(self) -> None:
        for component in ["sidecar", "store", "receive", "rule", "query", "compact"]:
            self.thanos(component)
        self.send_to(RECEIVE_URL)
        for request in HISTORY:
            self.remember(QUERIER, request)
        time.sleep(5)
        self.compare("Thanos", QUERIER)
        for number, port in [(1, QUERIER), (2, QUERIER), (3, QUERIER), (4, CLUSTER)]:
            self.follow(number)
            self.compare(f"step {number}", port)
        self.follow(5, slice(0, 1))
        self.send_to(f"http://localhost:{CLUSTER}/api/v1/receive")
        self.terminal.stop(RECEIVE)
        self.follow(5, slice(1, 3))
        # Receive does not upload its last millisecond, and serves it again on the way back. No comparison includes it.
        time.sleep(3)
        self.compare("step 5", CLUSTER)
        self.follow(6, slice(0, 1))
        self.compare("step 6, beside Ruler", CLUSTER)
        self.wait_for_upload_of_ruler()
        self.follow(6, slice(1, 2))
        for port in [RULER, QUERIER, STORE]:
            self.terminal.stop(port)
        # A single node records nothing while it restarts. Ruler does, and serves that on the way back.
        time.sleep(SETTLED)
        self.compare("step 6", CLUSTER)
        self.terminal.stop(COMPACTOR)
        self.follow(7)
        self.compare("step 7", CLUSTER)

    def wait_for_upload_of_ruler(self) -> None:
        def uploaded_until() -> float:
            metas = [json.loads(path.read_text()) for path in self.terminal.directory.glob("bucket/*/meta.json")]
            return max((meta["maxTime"] / 1000 for meta in metas if meta["thanos"]["source"] == "ruler"), default=0)

        now = time.time()
        until(lambda: uploaded_until() > now, lambda: "Ruler does not upload")

    def without_rules(self) -> str:
        [text, _] = [s.text for s in self.steps if s.section.startswith("6. ") and isinstance(s, Command)]
        return text.replace("--rule-file=rules.yml", "")

    def back(self) -> None:
        with_cluster = "--endpoint=localhost:10961"
        self.terminal.write("cluster.yml", "koios: {compact: {enabled: false}}")
        self.follow(7, slice(1, 2))
        self.thanos("compact")
        self.compare("back from 7", CLUSTER)
        self.follow(2, slice(0, 1))
        self.follow(5, slice(2, 3))
        self.thanos("rule")
        self.terminal.run(self.without_rules())
        self.compare("back from 6", CLUSTER)
        self.thanos("receive")
        self.follow(5, slice(0, 1))
        self.follow(4)
        self.send_to(RECEIVE_URL)
        self.compare("back from 5", CLUSTER)
        self.compare("back from 4", QUERIER)
        self.thanos("sidecar")
        self.compare("back from 3", QUERIER)
        self.thanos("store")
        self.compare("back from 2", QUERIER)
        self.thanos("query", with_cluster)
        self.compare("back from 1", QUERIER)
        self.terminal.stop(CLUSTER)
        self.thanos("store")
        self.thanos("query")
        self.compare("Thanos alone", QUERIER)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("koios", type=Path, help="the binary")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    koios = args.koios.resolve(strict=True)
    if not args.inside:
        with tempfile.TemporaryDirectory(prefix="koios-from-thanos-") as directory:
            return subprocess.run(in_namespaces(__file__, koios, "--inside", directory), check=False).returncode
    terminal = isolate(koios, args.inside)
    try:
        thanos_installation(terminal)
        migration = Migration(terminal)
        migration.there()
        migration.back()
    except Failure as failure:
        print(failure)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
