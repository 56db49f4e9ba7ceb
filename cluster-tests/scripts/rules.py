#!/usr/bin/env python3
"""Measures the CPU time of many rules on three nodes, on one node and on two Prometheus. Takes about two minutes.

KOIOS and PROMETHEUS name the programs. Each group has 20 rules and runs every 15 s over one target with 10,000 series.
Twelve rules of a group read ten series and record, and eight are alerts on what they recorded, of which one fires.
The twelve differ in one label. With --mixed they have unrelated selectors, patterns and `label_replace`, and some find nothing.
All servers run at the same time, and their CPU time includes scraping. The exit status is 1 if an evaluation is missed
or fails, or if three nodes need more than --goal times the CPU time of two Prometheus.
"""

import argparse
import contextlib
import http.server
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import defaultdict
from pathlib import Path

INTERVAL_SECONDS = 15
RULES_IN_GROUP = 20
RECORDING_RULES = 12
SERIES = 10_000
METRICS = 20
SERVICES = 50
CODES = (200, 302, 404, 500, 503)
MIXED_RULES = (
    "sum by (job) (rate({series}}}[1m]))",
    'sum(rate({series},code=~"5.."}}[5m])) / sum(rate({series}}}[5m]))',
    'count by (app) (label_replace({series}}}, "app", "$1", "pod", "(.*)-.*"))',
    'absent_{series},job="t"}} > 0',
)


def mixed_series(n: int) -> str:
    metric, service = divmod(n // 10, SERVICES)
    return f'm{metric}_total{{service="s{service}",code="{CODES[n % 5]}",pod="s{service}-{n % 2}"}}'


class Target(http.server.BaseHTTPRequestHandler):
    """Counters that grow by one each second."""

    def do_GET(self) -> None:
        now = int(time.monotonic())
        names = (mixed_series(n) if self.path == "/mixed" else f'probe_total{{n="{n}"}}' for n in range(SERIES))
        page = "".join(f"{name} {now + n}\n" for n, name in enumerate(names)).encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def log_message(self, format: str, *args: object) -> None:
        pass


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Server:
    """A process that ends with `stack`."""

    def __init__(self, stack: contextlib.ExitStack, config: Path, command: list[str]) -> None:
        self.address = free_address()
        log = Path(tempfile.mkdtemp(dir=config.parent)) / "log"
        command = [*command, f"--config.file={config}", f"--web.listen-address={self.address}"]
        with log.open("w") as file:
            self.process = stack.enter_context(subprocess.Popen(command, cwd=log.parent, stdout=file, stderr=file))
        stack.callback(self.process.kill)
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(OSError):
                self.get("/-/ready")
                return
            time.sleep(0.1)
        sys.exit(f"{command[0]} is not ready: {log.read_text()[-1000:]}")

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.address}{path}", timeout=30) as response:
            return str(response.read(), "utf-8")


def program(variable: str, default: str) -> str:
    name = os.environ.get(variable, default)
    return os.path.abspath(name) if os.sep in name else name


def start_nodes(stack: contextlib.ExitStack, config: Path, count: int, *more: str) -> list[Server]:
    seed = free_address()
    nodes = []
    for n in range(count):
        flags = [f"--node.name=n{n}", f"--grpc.listen-address={free_address()}", *more]
        flags += [f"--cluster.listen-address={free_address() if n else seed}", *([f"--join={seed}"] if n else [])]
        nodes.append(Server(stack, config, [program("KOIOS", "target/release/koios"), *flags]))
    return nodes


def rule(group: int, number: int, is_mixed: bool) -> dict[str, object]:
    if number < RECORDING_RULES and is_mixed:
        series = f'm{(group + number) % METRICS}_total{{service="s{(group + 3 * number) % SERVICES}"'
        return {"record": f"g{group}:r{number}", "expr": MIXED_RULES[number % len(MIXED_RULES)].format(series=series)}
    if number < RECORDING_RULES:
        prefix = (group * RECORDING_RULES + number) % 999 + 1
        return {"record": f"g{group}:r{number}", "expr": f'sum by (job) (rate(probe_total{{n=~"{prefix}[0-9]"}}[1m]))'}
    read = number - RECORDING_RULES
    annotations = {"text": "{{ $value | humanize }}"}
    return {"alert": f"G{group}A{number}", "expr": f"g{group}:r{read} > {read * 1000}", "annotations": annotations}


def write_config(root: Path, groups: int, is_mixed: bool = False) -> Path:
    """Starts the target, and writes the files for all servers."""
    target = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Target)
    threading.Thread(target=target.serve_forever, daemon=True).start()
    rules = [{"name": f"g{g}", "rules": [rule(g, r, is_mixed) for r in range(RULES_IN_GROUP)]} for g in range(groups)]
    (root / "rules.yml").write_text(json.dumps({"groups": rules}, indent=1))
    targets = [{"targets": [f"127.0.0.1:{target.server_port}"]}]
    config = {
        "global": {"scrape_interval": "5s", "evaluation_interval": f"{INTERVAL_SECONDS}s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "t", "metrics_path": "/mixed" if is_mixed else "/", "static_configs": targets}],
    }
    (root / "config.yml").write_text(json.dumps(config))
    return root / "config.yml"


def totals(servers: list[Server]) -> dict[str, float]:
    """The sum of each metric over all labels and servers."""
    sums: dict[str, float] = defaultdict(float)
    for server in servers:
        for line in server.get("/metrics").splitlines():
            if line.startswith(("prometheus_rule_", "process_cpu_")):
                series, value = line.rsplit(" ", 1)
                sums[series.split("{")[0].removeprefix("prometheus_rule_")] += float(value)
    return sums


def measure(subjects: dict[str, list[Server]], groups: int, goal: float) -> bool:
    """Prints the table. Returns whether all rules were evaluated and the goal is met."""
    time.sleep(3 * INTERVAL_SECONDS)
    before = {name: totals(servers) for name, servers in subjects.items()}
    intervals = 4
    time.sleep(intervals * INTERVAL_SECONDS)
    print("| servers | evaluations | ms for a group | µs of CPU for a rule | missed or failed | firing |")
    print("|---" * 6 + "|")
    cpu_us = {}
    is_whole = True
    for name, servers in subjects.items():
        added = {metric: value - before[name][metric] for metric, value in totals(servers).items()}
        cpu_us[name] = added["process_cpu_seconds_total"] * 1e6 / (intervals * groups * RULES_IN_GROUP)
        group_ms = added["group_duration_seconds_sum"] * 1e3 / added["group_duration_seconds_count"]
        lost = added["group_iterations_missed_total"] + added["evaluation_failures_total"]
        firing = len(json.loads(servers[0].get("/api/v1/query?query=ALERTS"))["data"]["result"])
        is_whole &= lost == 0 and firing == groups
        evaluations = added["evaluations_total"]
        print(f"| {name} | {evaluations:.0f} | {group_ms:.1f} | {cpu_us[name]:.0f} | {lost:.0f} | {firing} |")
    ratio = cpu_us["three nodes"] / cpu_us["two Prometheus"]
    print(f"three nodes / two Prometheus: {ratio:.2f}")
    return is_whole and ratio <= goal


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--groups", type=int, default=500)
    parser.add_argument("--goal", type=float, default=0.5)
    parser.add_argument("--mixed", action="store_true")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as stack:
        config = write_config(Path(root), args.groups, args.mixed)
        subjects = {
            "three nodes": start_nodes(stack, config, 3),
            "one node": start_nodes(stack, config, 1),
            "two Prometheus": [Server(stack, config, [program("PROMETHEUS", "prometheus")]) for _ in range(2)],
        }
        sys.exit(not measure(subjects, args.groups, args.goal))


if __name__ == "__main__":
    main()
