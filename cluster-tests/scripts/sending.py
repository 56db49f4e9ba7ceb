#!/usr/bin/env python3
"""Sending remote write, with real receivers. Everything listens on loopback.

faults: three nodes scrape, record and take pushes, and are killed in turn. They send to Prometheus and to
VictoriaMetrics, which are killed, paused, and answer 429 and 400. Fails if a sample does not arrive, and prints the share
that arrives twice.

cpu: Koios and Prometheus scrape the same targets, each once with and once without `remote_write`. The difference is the
CPU time of the sender. Fails if that of Koios is more than half of that of Prometheus.

PROMETHEUS and VICTORIA_METRICS name the programs.
"""

import argparse
import http.client
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
import remote_write  # noqa: E402

PROMETHEUS = os.environ.get("PROMETHEUS", "prometheus")
VICTORIA_METRICS = os.environ.get("VICTORIA_METRICS", "victoria-metrics")
MESSAGES = {1: "prometheus.WriteRequest", 2: "io.prometheus.write.v2.Request"}
# VictoriaMetrics confirms samples that are only in its memory for up to this time.
UNSAVED_SECONDS = 15
TIMEOUT_SECONDS = 10
FAILURES = (OSError, http.client.HTTPException)

# Metric name, the label `n`, and the time in milliseconds.
Sample = tuple[str, str, int]
Answer = tuple[int, dict[str, str], bytes]

used_ports: set[int] = set()


def free_port() -> int:
    """A port below those that outgoing connections get, so that it stays free while its process is down."""
    while True:
        port = random.SystemRandom().randrange(20_000, 30_000)
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            if port not in used_ports:
                used_ports.add(port)
                return port


def request(port: int, path: str, body: bytes | None = None, timeout: float = 30) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)
    try:
        connection.request("GET" if body is None else "POST", path, body, remote_write.HEADERS if body else {})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def wait_for(what: str, is_done: Callable[[], bool], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(*FAILURES):
            if is_done():
                return
        time.sleep(0.5)
    sys.exit(f"no {what} within {seconds} s")


def serve(stack: ExitStack, answer: Callable[[bytes], Answer]) -> int:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            status, headers, body = answer(self.rfile.read(int(self.headers.get("Content-Length", 0))))
            with suppress(OSError):
                self.send_response(status)
                for name, value in {**headers, "Content-Length": str(len(body))}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

        do_POST = do_GET

        def handle(self) -> None:
            with suppress(OSError):
                super().handle()

        def log_message(self, *_: Any) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return server.server_port


class Process:
    def __init__(self, stack: ExitStack, log: Path, port: int, command: list[str]) -> None:
        self.log, self.port, self.command = log, port, command
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        with self.log.open("a") as log:
            self.child = subprocess.Popen(self.command, stdout=log, stderr=log, cwd=self.log.parent)

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def wait_until_ready(self) -> None:
        wait_for(f"ready {self.log.stem}", lambda: request(self.port, "/-/ready")[0] == 200)

    def cpu_seconds(self) -> float:
        values = Path(f"/proc/{self.child.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(values[11]) + int(values[12])) / os.sysconf("SC_CLK_TCK")

    def memory_megabytes(self) -> int:
        return int(Path(f"/proc/{self.child.pid}/status").read_text().split("RssAnon:")[1].split()[0]) // 1024

    def metric(self, name: str) -> float:
        lines = request(self.port, "/metrics")[1].decode().splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(name + "{"))


def koios(stack: ExitStack, binary: str, path: Path, config: dict[str, Any], flags: list[str]) -> tuple[Process, int]:
    """A node, and its cluster port."""
    path.with_suffix(".yml").write_text(json.dumps(config))
    ports = {kind: free_port() for kind in ["web", "grpc", "cluster"]}
    command = [binary, f"--node.name={path.name}", f"--storage.path={path}", f"--config.file={path}.yml", *flags]
    command += [f"--{kind}.listen-address=127.0.0.1:{port}" for kind, port in ports.items()]
    return Process(stack, path.with_suffix(".log"), ports["web"], command), ports["cluster"]


def prometheus(stack: ExitStack, path: Path, config: dict[str, Any]) -> Process:
    path.with_suffix(".yml").write_text(json.dumps(config))
    port = free_port()
    command = [PROMETHEUS, f"--config.file={path}.yml", f"--storage.tsdb.path={path}"]
    command += [f"--web.listen-address=127.0.0.1:{port}", "--web.enable-remote-write-receiver"]
    return Process(stack, path.with_suffix(".log"), port, command)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while data[at] >= 128:
        number, shift, at = number | (data[at] & 127) << shift, shift + 7, at + 1
    return number | data[at] << shift, at + 1


def decompress(data: bytes) -> bytes:
    """Snappy's block format."""
    out, (_, at) = bytearray(), read_varint(data, 0)
    while at < len(data):
        kind, length, at = data[at] & 3, data[at] >> 2, at + 1
        size = max(length - 59, 0) if kind == 0 else [0, 1, 2, 4][kind]
        number, at = int.from_bytes(data[at : at + size], "little"), at + size
        if kind == 0:
            length = (number if size else length) + 1
            out += data[at : at + length]
            at += length
        else:
            offset, length = (length >> 3 << 8 | number, (length & 7) + 4) if kind == 1 else (number, length + 1)
            out += (out[-offset:][:length] * (length // offset + 1))[:length]
    return bytes(out)


def fields(message: bytes, wanted: int) -> Iterator[Any]:
    at = 0
    while at < len(message):
        key, at = read_varint(message, at)
        number, at = (8, at) if key & 7 == 1 else read_varint(message, at)
        value, at = (number, at) if key & 7 == 0 else (message[at : at + number], at + number)
        if key >> 3 == wanted:
            yield value


def samples_of(body: bytes) -> Iterator[Sample]:
    for series in fields(decompress(body), 1):
        labels = {next(fields(label, 1)).decode(): next(fields(label, 2)).decode() for label in fields(series, 1)}
        for sample in fields(series, 2):
            yield labels["__name__"], labels.get("n", ""), next(fields(sample, 2))


def stored(port: int, until: int, seconds: int) -> set[Sample]:
    query = {"query": f'{{job="a"}}[{seconds}s]', "time": until, "partial_response": "false", "nocache": 1}
    status, body = request(port, "/api/v1/query?" + urllib.parse.urlencode(query))
    if status != 200:
        raise OSError(body)
    return {
        (series["metric"]["__name__"], series["metric"].get("n", ""), round(at * 1000))
        for series in json.loads(body)["data"]["result"]
        for at, _ in series["values"]
    }


class Receiver:
    """A real receiver, behind a proxy that counts its samples and can answer in its place."""

    def __init__(self, stack: ExitStack, process: Process, saves_at_once: bool) -> None:
        self.process, self.saves_at_once = process, saves_at_once
        self.status: int | None = None
        self.lock = threading.Lock()
        self.arrivals: Counter[Sample] = Counter()
        self.confirmed: dict[Sample, float] = {}
        self.refused: set[Sample] = set()
        self.unsaved: set[Sample] = set()
        # Samples of requests that took so long that the sender had to repeat them.
        self.timed_out: set[Sample] = set()
        self.port = serve(stack, self.answer)

    def answer(self, body: bytes) -> Answer:
        samples, status = list(samples_of(body)), self.status
        if status is not None:
            with self.lock:
                self.refused.update(samples if status == 400 else [])
            return status, {"Retry-After": "2"}, b"refused by the test"
        begun = time.monotonic()
        try:
            status, text = request(self.process.port, "/api/v1/write", body, timeout=120)
        except FAILURES:
            return 502, {}, b""
        with self.lock:
            self.timed_out.update(samples if time.monotonic() - begun > TIMEOUT_SECONDS else [])
            if status < 300:
                self.arrivals.update(samples)
                self.confirmed.update(dict.fromkeys(samples, time.monotonic()))
            elif status == 400:
                # Prometheus refuses a repeated sample once it has a later one.
                self.arrivals.update([sample for sample in samples if sample in self.arrivals])
        return status, {}, text

    def suffer(self, fault: str, seconds: float) -> None:
        if fault == "kill":
            self.process.kill()
            with self.lock:
                recent = (s for s, at in self.confirmed.items() if at > time.monotonic() - UNSAVED_SECONDS)
                self.unsaved.update([] if self.saves_at_once else recent)
            time.sleep(seconds)
            self.process.start()
        elif fault == "pause":
            self.process.child.send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            self.process.child.send_signal(signal.SIGCONT)
        else:
            self.status = int(fault)
            time.sleep(seconds)
            self.status = None

    def report(self, wanted: set[Sample], has: set[Sample]) -> bool:
        missing = wanted - has - self.refused - self.unsaved
        twice = {sample for sample in wanted if self.arrivals[sample] > 1}
        print(
            f"{self.process.log.stem}: of {len(wanted)} samples {len(missing)} are missing, "
            f"{len(twice)} ({len(twice) / len(wanted):.2%}) arrived twice, {len(twice & self.timed_out)} of them "
            f"after a timeout, {len(wanted & self.refused - has)} got status 400, "
            f"{len(wanted & self.unsaved - has)} were confirmed and lost by a kill of the receiver",
            *sorted(missing, key=lambda sample: sample[2])[:10],
        )
        return not missing


def push(nodes: list[Process], end: float) -> None:
    """Ten series at uneven times, three seconds late, to any node that takes them."""
    series = [{"__name__": "pushed", "job": "a", "n": str(n)} for n in range(10)]
    while time.monotonic() < end:
        body = remote_write.encode(series, int(time.time() * 1000) - 3000, 1.0)
        while time.monotonic() < end:
            with suppress(*FAILURES):
                if request(random.choice(nodes).port, "/api/v1/write", body, timeout=10)[0] == 204:
                    break
            time.sleep(0.2)
        time.sleep(random.uniform(1, 3))


def trouble(receiver: Receiver, end: float, seed: int) -> None:
    # The second kill outlasts the logs of the nodes.
    plan = [("429", 10), ("kill", 15), ("pause", 20), ("400", 2), ("kill", 80), ("pause", 8)]
    rng = random.Random(seed)
    for fault, seconds in itertools.cycle(plan):
        time.sleep(min(rng.uniform(5, 25), max(end - time.monotonic(), 0)))
        if time.monotonic() >= end:
            return
        receiver.suffer(fault, min(seconds, max(end - time.monotonic(), 0)))


def start_receivers(stack: ExitStack, root: Path) -> list[Receiver]:
    port = free_port()
    flags = [f"-storageDataPath={root}/victoria", f"-httpListenAddr=127.0.0.1:{port}", "-search.latencyOffset=1ms"]
    victoria = Process(stack, root / "victoria-metrics.log", port, [VICTORIA_METRICS, *flags])
    return [Receiver(stack, prometheus(stack, root / "prometheus", {}), True), Receiver(stack, victoria, False)]


def faults(stack: ExitStack, root: Path, args: argparse.Namespace) -> bool:
    page = "".join(f'scraped{{n="{n}"}} {n}\n' for n in range(20)).encode()
    target = serve(stack, lambda _: (200, {"Content-Type": "text/plain"}, page))
    receivers = start_receivers(stack, root)
    rules = {"groups": [{"name": "a", "rules": [{"record": "recorded", "expr": "sum by (job) (scraped)"}]}]}
    (root / "rules.yml").write_text(json.dumps(rules))
    queue = {"remote_timeout": f"{TIMEOUT_SECONDS}s", "queue_config": {"retry_on_http_429": True}}
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "a", "static_configs": [{"targets": [f"127.0.0.1:{target}"]}]}],
        "remote_write": [{"name": r.process.log.stem, "url": f"http://127.0.0.1:{r.port}/", **queue} for r in receivers],
    }
    begun = time.time()
    first, seed_port = koios(stack, args.binary, root / "a", config, [])
    nodes = [first] + [koios(stack, args.binary, root / n, config, [f"--join=127.0.0.1:{seed_port}"])[0] for n in "bc"]
    for node in nodes:
        node.wait_until_ready()
    end = time.monotonic() + args.seconds
    threads = [threading.Thread(target=push, args=(nodes, end), daemon=True)]
    threads += [threading.Thread(target=trouble, args=(r, end, n), daemon=True) for n, r in enumerate(receivers)]
    for thread in threads:
        thread.start()
    kills = 0
    while time.monotonic() < end - 30:
        time.sleep(25)
        node = nodes[kills % 3]
        node.kill()
        time.sleep([20, 3, 12, 30][kills % 4])
        node.start()
        node.wait_until_ready()
        kills += 1
    for thread in threads:
        thread.join()
    until = int(time.time())
    seconds = int(until - begun) + 60
    has_passed = lambda r: any(at > (until + 15) * 1000 for _, _, at in list(r.arrivals))  # noqa: E731
    wait_for("end of the backlog", lambda: all(map(has_passed, receivers)), 300)
    request(receivers[1].process.port, "/internal/force_flush")
    wanted = stored(first.port, until, seconds)
    print(f"{args.seconds} s, {kills} kills of nodes")
    return all([r.report(wanted, stored(r.process.port, until, seconds)) for r in receivers])


def cpu(stack: ExitStack, root: Path, args: argparse.Namespace) -> bool:
    line = 'app_{0}_requests_total{{namespace="team-{1}",pod="api-7d9c6b5f8-{2:05}",container="api",code="{3}"}} {4}\n'
    series = [(n // 100, n % 7, n % 25, 200 + n // 25 % 4) for n in range(2000)]
    pages = ["".join(line.format(*s, step * (n % 97)) for n, s in enumerate(series)).encode() for step in range(50)]
    target = serve(stack, lambda _: (200, {"Content-Type": "text/plain"}, pages[int(time.time()) % len(pages)]))
    sink = serve(stack, lambda _: (204, {"X-Prometheus-Remote-Write-Samples-Written": "1"}, b""))
    groups = [{"targets": [f"127.0.0.1:{target}"], "labels": {"node": f"n{n}"}} for n in range(args.series // 2000)]
    quiet = {
        "global": {"scrape_interval": "1s", "external_labels": {"site": "eu"}},
        "scrape_configs": [{"job_name": "a", "static_configs": groups}],
    }
    queue = {"url": f"http://127.0.0.1:{sink}/", "protobuf_message": MESSAGES[args.protocol]}
    configs = {"quiet": quiet, "sending": {**quiet, "remote_write": [queue]}}
    pairs = {
        "Koios": [koios(stack, args.binary, root / f"koios-{n}", c, ["--agent"])[0] for n, c in configs.items()],
        "Prometheus": [prometheus(stack, root / f"prometheus-{n}", c) for n, c in configs.items()],
    }

    def reading(pair: list[Process]) -> tuple[float, float]:
        return pair[1].metric("prometheus_remote_storage_samples_total"), pair[1].cpu_seconds() - pair[0].cpu_seconds()

    wait_for("samples at the receiver", lambda: all(reading(pair)[0] > 5 * args.series for pair in pairs.values()))
    before = {name: reading(pair) for name, pair in pairs.items()}
    time.sleep(args.seconds)
    costs = {}
    for name, pair in pairs.items():
        samples, seconds = (now - then for now, then in zip(reading(pair), before[name], strict=True))
        costs[name] = seconds / samples
        memory = " and ".join(str(process.memory_megabytes()) for process in pair)
        print(f"{name}: {samples:.0f} samples, {costs[name] * 1e6:.2f} µs each; {memory} MB without and with sending")
    print(f"protocol {args.protocol}.0: Koios takes {costs['Koios'] / costs['Prometheus']:.2f} times the CPU time")
    return costs["Koios"] <= costs["Prometheus"] / 2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", choices=["faults", "cpu"])
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--seconds", type=int, help="default: 600 for faults, 40 for cpu")
    parser.add_argument("--series", type=int, default=40_000, help="for cpu: series that are scraped every second")
    parser.add_argument("--protocol", type=int, choices=MESSAGES, default=1, help="for cpu")
    parser.add_argument("--keep", type=os.path.abspath, help="a new directory for data and logs, which stays")
    args = parser.parse_args()
    run, seconds = (faults, 600) if args.run == "faults" else (cpu, 40)
    args.seconds = args.seconds or seconds
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        root = Path(args.keep or stack.enter_context(tempfile.TemporaryDirectory()))
        root.mkdir(exist_ok=True)
        is_passed = run(stack, root, args)
    sys.exit(0 if is_passed else 1)


if __name__ == "__main__":
    main()
