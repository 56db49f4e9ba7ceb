"""Starts Koios and its peers on loopback for benchmarks. KOIOS, PROMETHEUS, THANOS and VICTORIA_METRICS name the programs."""

import contextlib
import gzip
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable
from http.client import HTTPResponse
from pathlib import Path
from urllib.error import HTTPError


def program(variable: str, default: str) -> str:
    name = os.environ.get(variable, default)
    return os.path.abspath(name) if os.sep in name else name


KOIOS = program("KOIOS", "target/release/koios")
PROMETHEUS = program("PROMETHEUS", "prometheus")
THANOS = program("THANOS", "")
VICTORIA_METRICS = program("VICTORIA_METRICS", "victoria-metrics")
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


def read(response: HTTPResponse | HTTPError) -> bytes:
    return gzip.decompress(response.read()) if response.headers["Content-Encoding"] == "gzip" else response.read()


def get(url: str | urllib.request.Request, body: bytes | None = None) -> bytes:
    with OPENER.open(url, body, timeout=300) as response:
        return read(response)


def until(what: str, condition: Callable[[], object], pause: float = 0.02) -> None:
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(pause)
    sys.exit(f"no {what} in time")


def bucket_flag(directory: Path) -> str:
    directory.mkdir(exist_ok=True)
    return "--objstore.config=" + json.dumps({"type": "FILESYSTEM", "config": {"directory": str(directory)}})


def process_memory(pid: int, field: str) -> int:
    """A field of /proc/PID/status, bytes."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) << 10


class System(contextlib.ExitStack):
    """Processes with a temporary directory. The last one answers queries."""

    def __init__(self) -> None:
        super().__init__()
        self.root = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes: list[subprocess.Popen[bytes]] = []
        self.urls: list[str] = []

    @property
    def url(self) -> str:
        return self.urls[-1]

    def config(self, content: object, name: str = "config") -> Path:
        file = self.root / f"{name}.yml"
        file.write_text(json.dumps(content, indent=1))
        return file

    def start(self, address_flag: str, *command: str) -> None:
        address = free_address()
        self.urls.append(f"http://{address}")
        self.launch([*command, f"{address_flag}={address}"])

    def launch(self, command: list[str]) -> None:
        log = self.root / f"{len(self.processes)}.log"
        with log.open("w") as out:
            # Real targets and stores have machines of their own, so those of the scripts must not wait for a processor.
            process = self.enter_context(subprocess.Popen(["nice", *command], cwd=self.root, stdout=out, stderr=out))
        self.callback(process.kill)
        self.processes.append(process)
        self.last_command = command
        until(f"answer from {command[0]}", lambda: process.poll() is not None or get(f"{self.url}/-/ready"))
        if process.poll() is not None:
            sys.exit(log.read_text())

    def kill_and_restart(self, seconds: float = 0) -> None:
        with self.processes.pop() as process:
            process.kill()
        time.sleep(seconds)
        self.launch(self.last_command)

    def start_koios(self, nodes: int, config: object, *flags: str) -> None:
        file, seed = self.config(config), free_address()
        for n in range(nodes):
            own = [f"--node.name=n{n}", f"--storage.path={self.root}/n{n}", f"--config.file={file}", *[f"--join={seed}"][:n]]
            own += [f"--cluster.listen-address={free_address() if n else seed}", f"--grpc.listen-address={free_address()}"]
            self.start("--web.listen-address", KOIOS, *own, *flags)
        cluster = f"{self.url}/api/v1/cluster"
        until("cluster", lambda: [node["state"] for node in json.loads(get(cluster))["data"]["nodes"]] == ["ready"] * nodes)

    def start_prometheus(self, name: str, config: object, *flags: str) -> None:
        """`name` is that of its configuration file and of its data directory."""
        self.start("--web.listen-address", PROMETHEUS, f"--config.file={self.config(config, name)}", f"--storage.tsdb.path={name}", *flags)

    def start_thanos(self, component: str, *flags: str) -> str:
        """Returns the flag by which a Querier finds the component."""
        grpc = free_address()
        self.start("--http-address", THANOS, component, f"--grpc-address={grpc}", *flags)
        return f"--endpoint={grpc}"

    def cpu(self) -> float:
        # Linux derives the CPU clock of a process from its id.
        return sum(time.clock_gettime(~process.pid << 3 | 2) for process in self.processes)

    def memory(self, field: str = "RssAnon") -> int:
        return sum(process_memory(process.pid, field) for process in self.processes)


def label_blocks(directory: Path, labels: dict[str, str]) -> None:
    """Makes blocks look as if a sidecar had uploaded them, so that they belong to no cluster of Koios."""
    for path in directory.glob("*/meta.json"):
        meta = json.loads(path.read_text())
        downsample = meta.get("thanos", {}).get("downsample", {"resolution": 0})
        path.write_text(json.dumps(meta | {"thanos": {"labels": labels, "downsample": downsample, "source": "sidecar"}}))


def make_blocks(directory: Path, series: Iterable[str], labels: dict[str, str], is_long: bool = True) -> None:
    """Creates a bucket of compacted blocks from JSON lines of VictoriaMetrics. Long data must also get downsampled ones."""
    with System() as node:

        def koios(*arguments: str) -> None:
            subprocess.run([KOIOS, *arguments], cwd=node.root, check=True, stdout=subprocess.DEVNULL)

        node.start_koios(1, {"koios": {"compact": {"enabled": False}}}, "--web.enable-admin-api", "--storage.tsdb.retention.time=100y")
        with (node.root / "series.jsonl").open("w") as file:
            file.writelines(series)
        koios("import", "series.jsonl", f"--url={node.url}")
        made = node.root / "bucket"
        for path in node.root.glob("n0/bucket/*/meta.json"):
            shutil.copytree(path.parent, made / path.parent.name)
        label_blocks(made, labels)
        koios("bucket", "compact", "--once", "--consistency-delay=0s", "--delete-delay=0s", bucket_flag(made))
        if is_long and not any(json.loads(path.read_text())["thanos"]["downsample"]["resolution"] for path in made.glob("*/meta.json")):
            sys.exit("no block was downsampled")
        shutil.rmtree(made / "_koios", ignore_errors=True)
        shutil.move(made, directory)
