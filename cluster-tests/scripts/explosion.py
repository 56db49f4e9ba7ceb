#!/usr/bin/env python3
"""Lets a label explode on three nodes that have a memory limit. Needs root, for control groups; listens on loopback.

The new series come by `scrape` (each page has other ids), `page` (the page keeps all ids, as client libraries do), `write`,
`otlp` or `rule`. Fails if a node ends, another target has a gap, a new target lacks series, an alert is late, or /cluster
does not name the cause. `restart` starts a head of a million series with a quarter of its memory.
"""

import argparse
import contextlib
import itertools
import json
import os
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.dont_write_bytecode = True
from remote_write import HEADERS, field, varint  # noqa: E402
from tenants import memory_mib  # noqa: E402
from upgrade import DEFAULT_TENANT, Node, RequestError, free_ports, holds_within  # noqa: E402

INTERVAL_SECONDS = 5
STEADY_TARGETS, TARGET_SERIES = 6, 500
# New series in a second for each MiB of the limit. That fills the memory in three to five minutes.
RATE = 5
BATCH = 2000
ID = b"#" * 16
# Requests whose answers grow with the number of series. A full node may refuse them.
LARGE_READS = [
    "/api/v1/series?match[]=logins_total",
    "/api/v1/label/user/values",
    "/api/v1/search/label_values?label=user&search[]=1",
    "/api/v1/query?query=count_over_time(logins_total[1h])",
    "/api/v1/status/tsdb?limit=10000",
    "/api/v1/cluster/unused-metrics",
    "/federate?match[]=logins_total",
]


@contextlib.contextmanager
def limited(node: Node, binary: Path, mib: int) -> Iterator[None]:
    """Runs a node in a control group of its own."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    # In version 2, a group with processes has no groups below it.
    parent, limit = (f"memory{groups['memory']}", "memory.limit_in_bytes") if "memory" in groups else ("", "memory.max")
    group, starter = Path("/sys/fs/cgroup", parent, f"koios-{os.getpid()}-{node.name}"), node.root / f"{node.name}.sh"
    group.mkdir()
    try:
        (group / limit).write_text(str(mib << 20))
        starter.write_text(f'#!/bin/sh\necho $$ >"{group}/cgroup.procs" && exec "{binary}" "$@"\n')
        starter.chmod(0o755)
        node.start(starter)
        yield
    finally:
        if node.process:
            node.process.kill()
            node.process.wait()
        group.rmdir()


def repeated(template: bytes, ids: range) -> bytes:
    before, after = template.split(ID)
    return b"".join(b"%b%016x%b" % (before, number, after) for number in ids)


def push(node: Node, road: str, ids: range, time_ms: int) -> None:
    if road == "otlp":
        point = b"\x19" + struct.pack("<Q", time_ms * 10**6) + b"\x21" + struct.pack("<d", 1)
        points = repeated(field(1, point + field(7, field(1, b"user") + field(2, field(1, ID)))), ids)
        resource = field(1, field(1, field(1, b"service.name") + field(2, field(1, b"shop"))))
        body = field(1, resource + field(2, field(2, field(1, b"logins_total") + field(5, points))))
        node.request("/api/v1/otlp/v1/metrics", body, {"Content-Type": "application/x-protobuf"})
        return
    pairs = [(b"__name__", b"logins_total"), (b"job", b"shop"), (b"user", ID)]
    labels = b"".join(field(1, field(1, name) + field(2, text)) for name, text in pairs)
    body = repeated(field(1, labels + field(2, b"\x09" + struct.pack("<d", 1) + b"\x10" + varint(time_ms))), ids)
    node.request("/api/v1/write", varint(len(body)) + b"\xfc" + struct.pack("<I", len(body) - 1) + body, HEADERS)


class World(ThreadingHTTPServer):
    """The targets and the Alertmanager."""

    request_queue_size = 128

    def __init__(self, road: str, rate: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.road, self.step, self.begun = road, rate * INTERVAL_SECONDS, time.time()
        self.is_broken = False
        self.alerted = threading.Event()

    def page(self, name: str) -> bytes:
        if name != "shop":
            return repeated(b'orders{till="%b"} 1\n' % ID, range(TARGET_SERIES)) + b"broken %d\n" % self.is_broken
        if self.road == "rule":
            return repeated(b'tills{till="%b"} 0\n' % ID, range(self.step))
        end = int((time.time() - self.begun) / INTERVAL_SECONDS + 1) * self.step
        ids = {"scrape": range(end - self.step, end), "page": range(end)}.get(self.road, range(0))
        return repeated(b'logins_total{user="%b"} 1\n' % ID, ids)

    def handle_error(self, *_: object) -> None:
        """A node hangs up on a page that is too large."""


class Handler(BaseHTTPRequestHandler):
    server: World

    def do_GET(self) -> None:
        self.answer(self.server.page(self.path[1:]))

    def do_POST(self) -> None:
        if b"Broken" in self.rfile.read(int(self.headers["Content-Length"])):
            self.server.alerted.set()
        self.answer(b"")

    def answer(self, body: bytes) -> None:
        self.send_response_only(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def configure(root: Path, world: World, jobs: dict[str, int]) -> None:
    address, interval = [f"127.0.0.1:{world.server_port}"], f"{INTERVAL_SECONDS}s"
    groups = [{"name": "alerts", "rules": [{"alert": "Broken", "expr": "max(broken) == 1"}]}]
    if world.road == "rule":
        groups.append({"name": "shop", "rules": [{"record": "logins_total", "expr": 'count_values without () ("user", tills + time())'}]})
    (root / "rules.yml").write_text(json.dumps({"groups": groups}))
    targets = {job: [{"targets": address, "labels": {"instance": f"{job}-{n}"}} for n in range(count)] for job, count in jobs.items()}
    config = {
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": ["rules.yml"],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": address}]}]},
        "scrape_configs": [{"job_name": job, "metrics_path": f"/{job}", "static_configs": targets[job]} for job in jobs],
    }
    (root / "koios.yml").write_text(json.dumps(config))


def send(nodes: list[Node], world: World, end: float) -> None:
    for number, node in enumerate(itertools.takewhile(lambda _: time.time() < end, itertools.cycle(nodes))):
        time.sleep(max(0, world.begun + number * BATCH * INTERVAL_SECONDS / world.step - time.time()))
        with contextlib.suppress(RequestError):
            push(node, world.road, range(number * BATCH, (number + 1) * BATCH), int(time.time() * 1000))


def number(node: Node, query: str, at: float) -> float:
    return sum(float(row["value"][1]) for row in node.query(DEFAULT_TENANT, query, at))


def watch(nodes: list[Node], world: World, seconds: int, binary: Path) -> Iterator[tuple[bool, str]]:
    """Yields whether each promise has held, and what was seen."""
    end, first, is_named, peak = world.begun + seconds, nodes[0], False, 0.0

    def all_run() -> bool:
        return all(node.process and node.process.poll() is None for node in nodes)

    if world.road in ("write", "otlp"):
        threading.Thread(target=send, args=(nodes, world, end + 60), daemon=True).start()
    while time.time() < end and all_run():
        with contextlib.suppress(RequestError, IndexError):
            peak = max(peak, *map(memory_mib, nodes))
            page = str(first.request("/cluster"))
            is_named |= "logins_total" in page and "label user" in page
        time.sleep(1)
    yield all_run(), f"all ran for {time.time() - world.begun:.0f} s, with at most {peak:.0f} MiB"
    if not all_run():
        return
    yield is_named, "the metric and the label are named"
    span = (seconds - 30) // INTERVAL_SECONDS * INTERVAL_SECONDS
    found = number(first, f'sum(count_over_time(orders{{job="steady"}}[{span}s]))', end - INTERVAL_SECONDS)
    wanted = STEADY_TARGETS * TARGET_SERIES * span // INTERVAL_SECONDS
    yield found == wanted, f"other targets have {found:.0f} of {wanted} samples"
    configure(first.root, world, {"shop": 1, "steady": STEADY_TARGETS, "new": 1})
    for node in nodes:
        node.request("/-/reload", b"")
    world.is_broken, broken = True, time.time()
    yield world.alerted.wait(2 * INTERVAL_SECONDS + 2), f"the alert came after {time.time() - broken:.1f} s"
    yield holds_within(30, lambda: number(first, 'count(orders{job="new"})', time.time()) == TARGET_SERIES), "a new target has its series"
    for path in LARGE_READS:
        with contextlib.suppress(RequestError):
            first.request(path)
        yield all_run(), f"all run after {path}"
    bundle = [str(binary), "debug", "bundle", "--seconds=2", f"--url=http://127.0.0.1:{first.port}", f"--output={first.root}/bundle.tar.gz"]
    yield subprocess.run(bundle, check=False).returncode == 0 and all_run(), "all run after a debug bundle"


def restart(node: Node, binary: Path) -> Iterator[tuple[bool, str]]:
    series, rounds, begun = 1_000_000, 4, int(time.time()) - 100
    (node.root / "koios.yml").write_text("scrape_configs: []")
    with limited(node, binary, 4096):
        for second, first in itertools.product(range(begun, begun + rounds), range(0, series, BATCH)):
            push(node, "write", range(first, first + BATCH), second * 1000)
        mib = int(memory_mib(node)) // 4
    killed = time.time()
    with limited(node, binary, mib):
        took = time.time() - killed
        # The memory does not hold all series for one query either.
        parts = (f'sum(count_over_time(logins_total{{user=~"{n:013x}.*"}}[1h]))' for n in range(series // 16**3 + 1))
        found = sum(number(node, query, killed) for query in parts)
        yield found == series * rounds, f"ready after {took:.0f} s with {mib} MiB and {found:.0f} of {series * rounds} samples"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("road", choices=["scrape", "page", "write", "otlp", "rule", "restart"])
    parser.add_argument("binary", type=lambda text: Path(text).resolve())
    parser.add_argument("--mib", type=int, default=256, help="the memory of each node")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--bucket", action="store_true", help="the nodes share a directory as their bucket")
    parser.add_argument("--prometheus", action="store_true", help="the binary is Prometheus 3, and runs alone")
    parser.add_argument("--keep", type=Path, help="a directory for the data and the logs")
    args, ports, failures = parser.parse_args(), free_ports(9), 0
    with contextlib.ExitStack() as stack:
        root = (args.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))).resolve()
        root.mkdir(exist_ok=True)
        nodes = [Node(f"n{n}", root, ports[3 * n : 3 * n + 3], ports[2]) for n in range(1 if args.prometheus else 3)]
        unwanted = ("--tenants",) if args.bucket else ("--tenants", "--objstore")
        for node in nodes:
            node.flags = [flag for flag in node.flags if not flag.startswith(unwanted)] + ["--web.enable-lifecycle"]
            if args.prometheus:
                node.flags = [flag for flag in node.flags if flag.startswith(("--web", "--config"))]
                node.flags += ["--web.enable-remote-write-receiver", "--web.enable-otlp-receiver"]
        if args.road == "restart":
            results = restart(nodes[0], args.binary)
        else:
            world = World(args.road, RATE * args.mib)
            threading.Thread(target=world.serve_forever, daemon=True).start()
            configure(root, world, {"shop": 1, "steady": STEADY_TARGETS})
            for node in nodes:
                stack.enter_context(limited(node, args.binary, args.mib))
            world.begun = time.time()
            results = watch(nodes, world, args.seconds, args.binary)
        for has_held, text in results:
            failures += not has_held
            print("ok    " if has_held else "FAILED", text, flush=True)
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main())
