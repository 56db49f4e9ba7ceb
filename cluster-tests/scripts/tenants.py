#!/usr/bin/env python3
"""Measures what tenants cost each other. Everything listens on loopback.

greedy: on a node with 1 GB, one tenant sends the largest allowed input, and ten times that, by every route at once.
Fails if a write, query or rule of another tenant does. many: memory, blocks and requests to S3 for each of many small
tenants; needs minio.
"""

import argparse
import contextlib
import json
import multiprocessing
import os
import re
import resource
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from collections import Counter
from pathlib import Path

sys.dont_write_bytecode = True
import remote_write  # noqa: E402
from upgrade import Node, RequestError, free_ports, wait_until  # noqa: E402

Request = tuple[str, bytes, dict[str, str]]
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
MIB = 1 << 20


def start(binary: Path, root: Path, count: int, config: str, store: str | None = None) -> list[Node]:
    (root / "koios.yml").write_text(config)
    ports = free_ports(3 * count)
    nodes = [Node(f"n{n}", root, ports[3 * n : 3 * n + 3], ports[2]) for n in range(count)]
    for node in nodes:
        node.flags = [store if store and flag.startswith("--objstore.config=") else flag for flag in node.flags]
        node.start(binary)
    return nodes


def memory_mib(node: Node, field: str = "RssAnon") -> float:
    assert node.process is not None
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(status.split(f"{field}:")[1].split()[0]) / 1024


def write(node: Node, tenant: str, count: int) -> None:
    series = [{"__name__": "orders", "n": str(n)} for n in range(count)]
    body = remote_write.encode(series, int(time.time() * 1000), 1.0)
    node.request("/api/v1/write", body, {**remote_write.HEADERS, "X-Scope-OrgID": tenant})


def large_requests(factor: int) -> list[Request]:
    """With a factor of 1, each is about as large as its route allows."""

    def form(path: str, *pairs: tuple[str, str]) -> Request:
        return f"/api/v1/{path}", urllib.parse.urlencode(pairs).encode(), FORM

    patterns = [f"n=~`\\pL{{80}}{n}`" for n in range(4 * factor)]
    selector, long = "orders{" + ",".join(patterns) + "}", 'orders{n="' + "x" * (9 * MIB * factor) + '"}'
    pattern = remote_write.field(3, b"\x08\x02" + remote_write.field(2, b"n") + remote_write.field(3, b"\\pL{80}"))
    read = remote_write.field(1, b"\x10" + remote_write.varint(1 << 42) + pattern * 4 * factor)
    rules = [{"record": f"r{n}", "expr": "count(orders)", "labels": {"a": "x" * 900}} for n in range(1000 * factor)]
    series = [{"__name__": "wide", "n": str(n), "text": "x" * 16_000} for n in range(1900)]
    samples = remote_write.encode(series, int(time.time() * 1000), 1.0)
    return [
        *(form(path, ("query", text)) for path in ["query", "query_exemplars", "format_query"] for text in [selector, long]),
        form("query", ("query", "orders{" + ",".join(f'n!="{n}"' for n in range(45_000 * factor)) + "}")),
        form("query_range", ("query", "max_over_time(orders[1h:1s])"), ("start", "0"), ("end", str(11_000 * factor)), ("step", "1")),
        form("query", ("query", f"sum(quantile_over_time(0.5, orders[{4 * factor}m:20ms]))")),
        *(form(path, *(("match[]", f"{{{p}}}") for p in patterns)) for path in ["series", "labels", "admin/tsdb/delete_series"]),
        ("/api/v1/read", remote_write.varint(len(read)) + b"\xf4" + (len(read) - 1).to_bytes(2, "little") + read, remote_write.HEADERS),
        ("/api/v1/write", samples * factor, remote_write.HEADERS),
        ("/config/v1/rules/large", json.dumps({"name": "large", "rules": rules}).encode(), {}),
    ]


def flood(node: Node, ready: "multiprocessing.synchronize.Event", seconds: float) -> None:
    # The clients of a real tenant would have machines of their own.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    requests, answers = large_requests(1) + large_requests(10), Counter[str]()
    write(node, "greedy", 1000)
    ready.set()
    end = time.monotonic() + seconds

    def repeat(path: str, body: bytes, headers: dict[str, str]) -> None:
        while time.monotonic() < end:
            try:
                node.request(path, body, {**headers, "X-Scope-OrgID": "greedy"})
                answers["served"] += 1
            except RequestError:
                answers["refused"] += 1
                time.sleep(0.1)

    threads = [threading.Thread(target=repeat, args=request) for request in requests]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(f"requests of the greedy tenant: {dict(answers)}")


def observe(node: Node, seconds: float) -> int:
    """Writes and asks as a small tenant. Returns the number of failures."""
    times: dict[str, list[float]] = {"write": [], "query": []}
    failures, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        for kind, durations in times.items():
            begun = time.monotonic()
            try:
                write(node, "modest", 100) if kind == "write" else node.query("modest", "sum(rate(orders[1m]))", time.time())
            except RequestError as error:
                failures += 1
                print(str(error)[:300])
            durations.append(time.monotonic() - begun)
        time.sleep(0.05)
    for kind, durations in times.items():
        median, high = (1000 * sorted(durations)[int(len(durations) * share)] for share in [0.5, 0.99])
        print(f"  {len(durations)} of {kind}: median {median:.1f} ms, 99th percentile {high:.1f} ms")
    recorded = node.query("modest", f"count_over_time(orders:count[{int(seconds)}s])", time.time() - 2)
    missed = max(0, int(seconds) // 2 - 1 - int(recorded[0]["value"][1]))
    print(f"  {failures} requests failed, {missed} evaluations of its rule are missing")
    return failures + missed


def greedy(node: Node, seconds: float) -> int:
    assert node.process is not None
    resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (10**9, 10**9))
    write(node, "modest", 100)
    group = {"name": "g", "interval": "2s", "rules": [{"record": "orders:count", "expr": "count(orders)"}]}
    node.request("/config/v1/rules/team", json.dumps(group).encode(), {"X-Scope-OrgID": "modest"})
    wait_until("the rule runs", lambda: bool(node.query("modest", "orders:count", time.time() - 4)))
    print("alone:")
    failures = observe(node, max(seconds / 3, 10))
    ready = multiprocessing.Event()
    other = multiprocessing.Process(target=flood, args=(node, ready, seconds), daemon=True)
    other.start()
    ready.wait(120)
    print("beside the greedy tenant:")
    failures += observe(node, seconds)
    other.join()
    print(f"most memory of the node: {memory_mib(node, 'VmHWM'):.0f} MiB")
    return failures


def start_s3(root: Path, stack: contextlib.ExitStack) -> str:
    """Starts a server with one bucket. Returns its address."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (root / "s3/bucket").mkdir(parents=True)
    settings = {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_PROMETHEUS_AUTH_TYPE": "public"}
    with open(root / "s3.log", "ab") as log:
        command = ["minio", "server", "--address", address, "--certs-dir", str(root / "certs"), str(root / "s3")]
        server = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **settings})
    stack.callback(server.kill)
    wait_until("S3 listens", lambda: "API:" in (root / "s3.log").read_text())
    return address


def s3_flag(address: str) -> str:
    keys = "region: us-east-1, insecure: true, access_key: minioadmin, secret_key: minioadmin"
    return f"--objstore.config={{type: S3, config: {{bucket: bucket, endpoint: '{address}', {keys}}}}}"


def s3_requests(address: str) -> dict[str, float]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    text = opener.open(f"http://{address}/minio/metrics/v3/api/requests", timeout=30).read().decode()
    return {name: float(count) for name, count in re.findall(r'minio_api_requests_total{name="(\w+)".*} (\S+)', text)}


def many(nodes: list[Node], count: int, s3: str) -> int:
    def write_all() -> None:
        begun = time.monotonic()
        for n in range(count):
            write(nodes[n % len(nodes)], f"team-{n}", 10)
        time.sleep(max(0, begun + 15 - time.monotonic()))

    def blocks() -> int:
        return len(list(nodes[0].root.glob("s3/bucket/0*/meta.json")))

    before = sum(map(memory_mib, nodes))
    write_all()
    print(f"in the head: {1024 * (sum(map(memory_mib, nodes)) - before) / count:.1f} KiB for each tenant, on all nodes together")

    def has_blocks() -> bool:
        # The head is cut when it spans one and a half block ranges.
        write(nodes[0], "late", 100)
        return blocks() >= count

    wait_until("each tenant has a block", has_blocks)
    time.sleep(60)
    print(f"a minute after the cut: {1024 * (sum(map(memory_mib, nodes)) - before) / count:.1f} KiB for each tenant")
    print(f"blocks for each tenant: {blocks() / count:.1f}")
    print("requests to the bucket for each tenant:", {method: round(n / count, 1) for method, n in s3_requests(s3).items()})
    return int(len(nodes[0].query(f"team-{count - 1}", "last_over_time(orders[1h])", time.time())) != 10)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["greedy", "many"])
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--tenants", type=int, default=2000)
    args = parser.parse_args()
    is_greedy = args.kind == "greedy"
    short_blocks = "storage: {tsdb: {out_of_order_time_window: 10s}}\nkoios: {storage: {block_range: 1m}}"
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as stack:
        config = "scrape_configs: []\n" + ("" if is_greedy else short_blocks)
        s3 = "" if is_greedy else start_s3(Path(root), stack)
        nodes = start(args.binary.resolve(), Path(root), 1 if is_greedy else 3, config, None if is_greedy else s3_flag(s3))
        try:
            return min(1, greedy(nodes[0], args.seconds) if is_greedy else many(nodes, args.tenants, s3))
        finally:
            for node in nodes:
                if node.process is not None and node.process.poll() is not None:
                    print(f"{node.name} has ended:", (node.root / f"{node.name}.log").read_text()[-1000:])
                node.kill()


if __name__ == "__main__":
    sys.exit(main())
