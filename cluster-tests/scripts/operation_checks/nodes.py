"""The nodes of a run, and what an operator does to them."""

import json
import shutil
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

from probes import Json
from servers import KOIOS, free_address, get, process_memory, until


class Node:
    """A process that can be started again with its ports and its directory."""

    def __init__(self, directory: Path, command: list[str]) -> None:
        directory.mkdir()
        self.directory = directory
        address = free_address()
        self.url = f"http://{address}"
        own = [f"--node.name={directory.name}", f"--storage.path={directory}/data", f"--web.listen-address={address}"]
        self.command = [*command, *own, f"--grpc.listen-address={free_address()}"]
        self.is_serving = False

    def start(self) -> None:
        with (self.directory / "log").open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        until(f"answer from {self.directory}", lambda: self.process.poll() is not None or get(f"{self.url}/-/ready"), 0.2)
        self.is_serving = self.process.poll() is None

    def kill(self) -> None:
        self.is_serving = False
        self.process.kill()
        self.process.wait()

    def query(self, path: str, **parameters: object) -> Json:
        answer: Json = json.loads(get(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))
        return answer

    def health(self) -> str:
        try:
            return get(f"{self.url}/cluster").decode().split("\n")[0]
        except OSError as error:
            return str(error)

    def usage(self) -> tuple[float, int]:
        """CPU seconds, and bytes of anonymous memory. Raises an error if the process has ended."""
        # Linux derives the CPU clock of a process from its id.
        return time.clock_gettime(~self.process.pid << 3 | 2), process_memory(self.process.pid, "RssAnon")


class Cluster:
    """Each step returns when the operator has nothing more to do."""

    def __init__(self, root: Path, flags: list[str], memory_mib: int, patience_s: int) -> None:
        self.root = root
        self.command = ["prlimit", "--core=0", f"--data={memory_mib << 20 or 'unlimited'}", KOIOS, *flags]
        self.patience_s = patience_s
        self.seed = free_address()
        self.nodes: list[Node] = []
        self.started = 0
        # What `safe-to-stop` said when it said no.
        self.refusals: list[str] = []

    def serving(self) -> list[Node]:
        return [node for node in self.nodes if node.is_serving]

    def add(self) -> None:
        gossip = [f"--cluster.listen-address={free_address()}", f"--join={self.seed}"]
        if not self.started:
            gossip = [f"--cluster.listen-address={self.seed}"]
        node = Node(self.root / f"n{self.started}", [*self.command, *gossip])
        self.started += 1
        self.nodes.append(node)
        node.start()

    def stop(self, node: Node, *flags: str) -> None:
        command = [KOIOS, "cluster", "safe-to-stop", f"--url={node.url}", f"--wait={self.patience_s}s", *flags]
        said = subprocess.run(command, capture_output=True, text=True, check=False)
        if said.returncode:
            self.refusals.append((said.stdout + said.stderr)[-400:])
        node.is_serving = False
        node.process.terminate()
        node.process.wait()

    def roll(self) -> None:
        for node in self.nodes:
            self.stop(node, "--restart")
            node.start()

    def remove(self) -> None:
        self.stop(self.nodes[2])
        del self.nodes[2]

    def crash(self, loses_disk: bool = False) -> None:
        node = self.nodes[1]
        node.kill()
        time.sleep(30)
        if loses_disk:
            shutil.rmtree(node.directory / "data")
        node.start()

    def kill(self) -> None:
        for node in self.nodes:
            node.is_serving = False
        for node in self.nodes:
            node.kill()

    def outage(self) -> None:
        self.kill()
        starts = [threading.Thread(target=node.start) for node in self.nodes]
        for start in starts:
            start.start()
        for start in starts:
            start.join()

    def blocks(self) -> list[Path]:
        """The directories of the blocks in all buckets, also of those that are marked for deletion."""
        return [meta.parent for pattern in ("bucket", "n*/data/bucket") for meta in self.root.glob(f"{pattern}/*/meta.json")]

    def cut(self) -> None:
        before = set(self.blocks())
        deadline = time.monotonic() + 2 * self.patience_s
        while len(set(self.blocks()) - before) < len(self.nodes) and time.monotonic() < deadline:
            time.sleep(2)
