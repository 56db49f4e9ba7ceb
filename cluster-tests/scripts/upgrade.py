#!/usr/bin/env python3
"""Upgrades three nodes one at a time under load, with rules, tenants and a bucket, as docs/operate/upgrades.md says.

Fails on a failed or wrong answer, a lost sample, an alert that is resolved although its cause lasts, and if
/cluster does not report the mixed versions meanwhile, or encryption afterwards. No scrape may be missing. Everything listens on loopback.
"""

import argparse
import http.client
import itertools
import json
import random
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
import remote_write  # noqa: E402

DEFAULT_TENANT = "default-tenant"
TENANTS = [DEFAULT_TENANT, "shop", "billing"]
SERIES = 100
TARGETS = 12
INTERVAL_SECONDS = 2
MIXED = "different versions"
ENCRYPTED = "connections between nodes: encrypted with the cluster secret\n"

CONFIG = """
global: {{scrape_interval: {interval}s, evaluation_interval: {interval}s, external_labels: {{cluster: upgrade}}}}
rule_files: [rules.yml]
alerting: {{alertmanagers: [{{static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}]}}
scrape_configs: [{{job_name: target, static_configs: {targets}}}]
# Blocks are cut within two minutes.
storage: {{tsdb: {{out_of_order_time_window: 20s}}}}
koios: {{storage: {{block_range: 1m}}}}
"""

# The alert ends as soon as an evaluation misses one series.
GROUP = {
    "name": "orders",
    "rules": [
        {"record": "orders:count", "expr": "count(orders_total)"},
        {"alert": "AllTillsAreOpen", "expr": f"count(orders_total) == {SERIES}", "for": "4s"},
    ],
}


class Report:
    """Prints what happens, and counts what was checked and what failed."""

    def __init__(self) -> None:
        self.begun = time.monotonic()
        self.checked: Counter[str] = Counter()
        self.failures: Counter[str] = Counter()
        self.lock = threading.Lock()

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.begun:6.1f} s  {text}", flush=True)

    def count(self, what: str, number: int = 1) -> None:
        with self.lock:
            self.checked[what] += number

    def fail(self, kind: str, text: str) -> None:
        with self.lock:
            self.failures[kind] += 1
            if self.failures[kind] <= 10:
                self.say(f"FAILED, {kind}: {text[:400]}")


class RequestError(Exception):
    """A node gave no answer, or not a complete one."""


def holds_within(seconds: float, condition: Callable[[], bool]) -> bool:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if condition():
                return True
        except RequestError:
            pass
        time.sleep(0.25)
    return False


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    if not holds_within(300, condition):
        raise TimeoutError(f"waited in vain until {what}")


def free_ports(count: int) -> list[int]:
    """Ports below those of outgoing connections, so that a node finds them free again after its restart."""
    found: list[int] = []
    for port in random.sample(range(10_000, 32_000), 1000):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        found.append(port)
        if len(found) == count:
            return found
    raise OSError("no free ports")


class Node:
    def __init__(self, name: str, root: Path, ports: list[int], seed_port: int) -> None:
        self.name, self.root, self.port = name, root, ports[0]
        self.process: subprocess.Popen[bytes] | None = None
        self.flags = [
            f"--node.name={name}",
            f"--storage.path={name}",
            *(f"--{kind}.listen-address=127.0.0.1:{port}" for kind, port in zip(["web", "grpc", "cluster"], ports)),
            "--config.file=koios.yml",
            f"--objstore.config={{type: FILESYSTEM, config: {{directory: {root / 'bucket'}}}}}",
            "--tenants.enabled",
            "--web.enable-admin-api",
            "--rules.alert.resend-delay=5s",
        ]
        self.cluster_port = ports[2]
        if seed_port != ports[2]:
            self.flags.append(f"--join=127.0.0.1:{seed_port}")

    def start(self, binary: Path, has_secret: bool) -> None:
        flags = self.flags + ["--cluster.secret-file=secret"] * has_secret
        with open(self.root / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen([str(binary), *flags], cwd=self.root, stdout=log, stderr=log)
        wait_until(f"{self.name} is ready", self.is_ready)

    def is_ready(self) -> bool:
        if self.process is None or self.process.poll() is not None:
            raise ChildProcessError(f"{self.name} has ended")
        self.request("/-/ready")
        return True

    def stop(self) -> None:
        assert self.process is not None
        self.process.terminate()
        if status := self.process.wait(300):
            raise ChildProcessError(f"{self.name} ended with status {status}")

    def begin_anew(self, earlier: Path, seed: "Node") -> None:
        """Puts the storage directory aside, which the earlier binary must refuse, and names a running node as the seed."""
        refused = subprocess.run([earlier, *self.flags, "--cluster.secret-file=secret"], cwd=self.root, capture_output=True, timeout=60)
        if refused.returncode == 0 or b"needs-Koios" not in refused.stderr:
            raise ChildProcessError(f"{self.name} does not refuse the directory of a later version: {refused.stderr[-400:]!r}")
        (self.root / self.name).rename(self.root / f"{self.name}.later")
        self.flags.append(f"--join=127.0.0.1:{seed.cluster_port}")

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def request(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> str:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            connection.request("GET" if body is None else "POST", path, body, headers or {})
            response = connection.getresponse()
            text = response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{self.name} {path}: {error!r}") from error
        finally:
            connection.close()
        if response.status >= 300:
            raise RequestError(f"{self.name} {path}: {response.status} {text}")
        return text

    def query(self, tenant: str, query: str, seconds: float) -> list[dict[str, Any]]:
        path = "/api/v1/query?" + urllib.parse.urlencode({"query": query, "time": f"{seconds:.3f}"})
        answer = json.loads(self.request(path, headers={"X-Scope-OrgID": tenant}))
        if answer.get("warnings"):
            raise RequestError(f"{self.name} warns {tenant} at {query}: {answer['warnings']}")
        result: list[dict[str, Any]] = answer["data"]["result"]
        return result


class LoadBalancer:
    """Gives requests to the nodes in turn, except to one that is being restarted."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = itertools.cycle(nodes)
        self.removed: Node | None = None
        self.requests: Counter[Node] = Counter()
        self.changed = threading.Condition()

    @contextmanager
    def node(self) -> Iterator[Node]:
        with self.changed:
            node = next(node for node in self.nodes if node is not self.removed)
            self.requests[node] += 1
        try:
            yield node
        finally:
            with self.changed:
                self.requests[node] -= 1
                self.changed.notify_all()

    @contextmanager
    def without(self, node: Node) -> Iterator[None]:
        with self.changed:
            self.removed = node
            self.changed.wait_for(lambda: self.requests[node] == 0)
        yield
        self.removed = None


class Tenant:
    """Writes samples, and demands the acknowledged ones in every answer."""

    def __init__(self, name: str, balancer: LoadBalancer, report: Report) -> None:
        self.name, self.balancer, self.report = name, balancer, report
        # Values differ between tenants, so that the samples of another one are noticed.
        self.first_value = TENANTS.index(name) * 1_000_000
        self.acknowledged: list[tuple[int, float]] = []

    def write(self) -> None:
        series = [{"__name__": "orders_total", "till": str(till)} for till in range(SERIES)]
        sample = (int(time.time() * 1000), float(self.first_value + len(self.acknowledged)))
        body, headers = remote_write.encode(series, *sample), {**remote_write.HEADERS, "X-Scope-OrgID": self.name}
        # A failed write may be stored in part. It is repeated, so that the counts stay known.
        for _ in range(100):
            try:
                with self.balancer.node() as node:
                    node.request("/api/v1/write", body, headers)
            except RequestError as error:
                self.report.fail("failed answer", str(error))
                time.sleep(0.2)
            else:
                self.acknowledged.append(sample)
                self.report.count("writes")
                return

    def read(self) -> None:
        if not (samples := self.acknowledged[:]):
            return
        with self.balancer.node() as node:
            result = node.query(self.name, "sum(count_over_time(orders_total[1d]))", samples[-1][0] / 1000)
        found, written = sum(float(series["value"][1]) for series in result), len(samples) * SERIES
        self.report.count("queries")
        if found != written:
            self.report.fail("wrong answer", f"{node.name} counts {found:.0f} of {written} samples of {self.name}")

    def compare_all(self, node: Node) -> None:
        result = node.query(self.name, "orders_total[1d]", time.time())
        if len(result) != SERIES:
            self.report.fail("lost sample", f"{node.name} has {len(result)} of {SERIES} series of {self.name}")
        for series in result:
            found = [(round(seconds * 1000), float(value)) for seconds, value in series["values"]]
            self.report.count("compared samples", len(found))
            if found != self.acknowledged:
                differing = sorted(set(found) ^ set(self.acknowledged))
                self.report.fail("lost sample", f"{node.name}, {self.name}, {series['metric']}: {differing}")


class Alertmanager(ThreadingHTTPServer):
    """Takes alerts, and serves the scraped page too. As in Alertmanager, an alert is resolved once its end has passed."""

    def __init__(self, report: Report) -> None:
        super().__init__(("127.0.0.1", 0), AlertHandler)
        self.report = report
        self.ends: dict[str, float] = {}
        self.lock = threading.Lock()

    def receive(self, alert: dict[str, Any]) -> None:
        labels, end = json.dumps(alert["labels"], sort_keys=True), datetime.fromisoformat(alert["endsAt"]).timestamp()
        self.report.count("notifications")
        with self.lock:
            self.ends[labels] = end
        self.check()

    def check(self) -> None:
        with self.lock:
            for labels in [labels for labels, end in self.ends.items() if end <= time.time()]:
                self.report.fail('false "resolved"', f"{labels} ended at {self.ends.pop(labels):.3f}")


class AlertHandler(BaseHTTPRequestHandler):
    server: Alertmanager

    def log_message(self, format: str, *args: object) -> None:
        pass

    def do_POST(self) -> None:
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
            self.server.receive(alert)
        self.send_response(200)
        self.end_headers()

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(b"temperature 21\n")


@contextmanager
def repeated(actions: list[Callable[[], None]], report: Report) -> Iterator[None]:
    """Runs each action five times a second in a thread of its own."""
    stopped = threading.Event()

    def repeat(action: Callable[[], None]) -> None:
        while not stopped.wait(0.2):
            try:
                action()
            except Exception as error:  # The thread must not end unnoticed, whatever the answer was.
                report.fail("failed answer", repr(error))

    threads = [threading.Thread(target=repeat, args=[action]) for action in actions]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopped.set()
        for thread in threads:
            thread.join()


def check_gaps(node: Node, tenant: str, name: str, count: int, missed: int, span: tuple[float, float], report: Report) -> None:
    """There must be `count` series of this name, none of which lacks more than `missed` samples in a row."""
    result = node.query(tenant, f"{name}[{span[1] - span[0]:.0f}s]", span[1])
    if len(result) != count:
        report.fail("lost sample", f"{node.name}, {tenant}, {name}: {len(result)} series")
    for series in result:
        times = [span[0], *(seconds for seconds, _ in series["values"]), span[1]]
        gap, since = max((b - a, a) for a, b in itertools.pairwise(times))
        report.count("samples without a gap", len(series["values"]))
        if gap > (missed + 1.5) * INTERVAL_SECONDS:
            report.fail("lost sample", f"{node.name}, {tenant}, {series['metric']}: no sample for {gap:.1f} s from {since:.3f}")


def check_versions(nodes: list[Node], are_mixed: bool, report: Report) -> None:
    def differing() -> list[str]:
        return [node.name for node in nodes if (MIXED in node.request("/cluster")) != are_mixed]

    if holds_within(20, lambda: not differing()):
        lines = [line.strip() for line in nodes[0].request("/cluster").splitlines() if MIXED in line]
        report.say(f"/cluster: {lines[0] if lines else 'one version'}")
    else:
        report.fail("versions", f"/cluster of {differing()} {'lacks' if are_mixed else 'says'} '{MIXED}'")


def check_encryption(nodes: list[Node], report: Report) -> None:
    if not holds_within(30, lambda: all(ENCRYPTED in node.request("/cluster") for node in nodes)):
        report.fail("encryption", "a node has plain connections after the upgrade")


def upgrade(nodes: list[Node], alertmanager: Alertmanager, options: argparse.Namespace, report: Report) -> None:
    for node in nodes:
        node.start(options.earlier, options.secret != "first")
    wait_until("the cluster has formed", lambda: all(ready_nodes(node) == len(nodes) for node in nodes))
    nodes[0].request("/config/v1/rules/sales", json.dumps(GROUP).encode(), {"X-Scope-OrgID": "shop"})
    balancer = LoadBalancer(nodes)
    tenants = [Tenant(name, balancer, report) for name in TENANTS]
    with repeated([alertmanager.check, *(t.write for t in tenants), *(t.read for t in tenants)], report):
        wait_until("the alerts of both tenants fire", lambda: len(alertmanager.ends) == 2)
        wait_until("the bucket has blocks", lambda: any((nodes[0].root / "bucket").glob("*/meta.json")))
        report.say("alerts fire and the bucket has blocks")
        begun = time.time()
        for binary, node in itertools.product([options.later, options.earlier][: 1 + options.back], nodes):
            keeps_disk = binary is options.later
            ask = ["cluster", "safe-to-stop", *["--restart"] * keeps_disk, "--wait=5m", f"--url=http://127.0.0.1:{node.port}"]
            subprocess.run([options.earlier, *ask], check=True, stdout=subprocess.DEVNULL)
            report.say(f"{node.name} stops")
            with balancer.without(node):
                node.stop()
                if not keeps_disk:
                    node.begin_anew(binary, nodes[nodes.index(node) - 1])
                node.start(binary, has_secret=True)
            report.say(f"{node.name} is ready with {binary}")
            check_versions(nodes, node is not nodes[-1], report)
            time.sleep(options.pause)
            if node is nodes[-1] and binary is options.later:
                check_encryption(nodes, report)
    span = (begun, time.time() - 2 * INTERVAL_SECONDS)
    for node in nodes:
        for tenant in tenants:
            tenant.compare_all(node)
        check_gaps(node, DEFAULT_TENANT, "temperature", TARGETS, 0, span, report)
        # A rule may leave out one evaluation when its owner changes.
        for name in [DEFAULT_TENANT, "shop"]:
            check_gaps(node, name, "orders:count", 1, 1, span, report)
    if len(alertmanager.ends) != 2:
        report.fail('false "resolved"', f"not the two alerts fire at the end: {list(alertmanager.ends)}")


def ready_nodes(node: Node) -> int:
    members = json.loads(node.request("/api/v1/cluster/nodes"))["data"]["nodes"]
    return sum(member["state"] == "ready" for member in members)


def main() -> int:
    def binary(text: str) -> Path:
        return Path(text).resolve(strict=True)

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", type=binary, help="the binary that the nodes start with")
    parser.add_argument("later", type=binary, help="the binary that they are upgraded to")
    parser.add_argument("--back", action="store_true", help="then returns to the earlier binary, each node with an empty directory")
    parser.add_argument("--pause", type=float, default=30, help="seconds of load after each node (default: 30)")
    parser.add_argument(
        "--secret",
        choices=["same", "first", "marked"],
        default="same",
        help="the nodes keep their secret, get their first with the upgrade, or have a file with a byte order mark",
    )
    options = parser.parse_args()

    report, root = Report(), Path(tempfile.mkdtemp(prefix="koios-upgrade-"))
    alertmanager = Alertmanager(report)
    threading.Thread(target=alertmanager.serve_forever, daemon=True).start()
    (root / "bucket").mkdir()
    mark = "\ufeff" * (options.secret == "marked")
    (root / "secret").write_text(f"{mark}# The secret of the cluster\n{secrets.token_hex(32)}\n", encoding="utf-8")
    port = alertmanager.server_port
    targets = json.dumps([{"targets": [f"127.0.0.1:{port}"], "labels": {"instance": str(n)}} for n in range(TARGETS)])
    (root / "koios.yml").write_text(CONFIG.format(interval=INTERVAL_SECONDS, port=port, targets=targets))
    (root / "rules.yml").write_text(json.dumps({"groups": [GROUP]}))
    ports = free_ports(9)
    nodes = [Node(f"n{n}", root, ports[3 * n : 3 * n + 3], ports[2]) for n in range(3)]
    try:
        upgrade(nodes, alertmanager, options, report)
    except (OSError, RequestError, subprocess.SubprocessError) as error:
        report.fail("upgrade", str(error))
    finally:
        for node in nodes:
            node.kill()

    report.say(", ".join(f"{number} {what}" for what, number in report.checked.items()))
    if report.failures:
        report.say(f"FAILED: {dict(report.failures)}. Logs and data are in {root}")
        return 1
    shutil.rmtree(root)
    report.say("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
