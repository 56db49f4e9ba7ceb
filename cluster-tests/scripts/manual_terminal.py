"""A reader of the manual at a terminal: one shell for commands, and a further terminal for each server."""

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from manual_page import is_printed_as

# Only a failure takes this long, seconds.
TIMEOUT = 180
COMPONENTS = "sidecar|store|query|query-frontend|receive|rule|compact"
SERVER = re.compile(rf"(\S*/)?(koios|prometheus|thanos)(?P<component> ({COMPONENTS}))?(\s+--(?!version|config\.check)|$)")
# Commands that change nothing, so that they can be repeated until the cluster has the printed state.
READS = re.compile(
    r"curl (?!.*(-X|/admin/))|(\S*/)?koios (query|config plan|cluster (status|explain)|bucket (ls|inspect)) ?|amtool |grep |ls "
)
QUERY = re.compile(r"(\S*/)?koios query \w+(?=\s)(?!.*(\s-o | \| ))", re.S)
HTTP_PORT = re.compile(r"--(?:web\.listen-address|http-address)=\S*:(\d+)")


class Failure(Exception):
    pass


def until(is_done: Callable[[], bool], problem: Callable[[], str]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not is_done():
        if time.monotonic() > deadline:
            raise Failure(problem())
        time.sleep(0.3)


class Terminal:
    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self.directory = directory
        self.environment = environment
        self.servers: dict[int, subprocess.Popen[bytes]] = {}
        self.shell = subprocess.Popen(
            ["bash"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=directory, env=environment
        )
        # The trap sees commands that fail inside a loop or a function.
        self.execute("set -E -o pipefail; trap 'failed=1' ERR")

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def execute(self, command: str) -> tuple[bool, str]:
        """Returns whether the command succeeded, and its output."""
        assert self.shell.stdin and self.shell.stdout
        output = self.directory / ".output"
        output.unlink(missing_ok=True)
        self.shell.stdin.write(f"failed=0; {{ {command}\n}} >{output} 2>&1 </dev/null; echo $((failed + $?))\n")
        self.shell.stdin.flush()
        return self.shell.stdout.readline() == "0\n", output.read_text()

    def run(self, command: str, printed: str | None = None) -> None:
        """Without printed output a command must succeed. With it, the output decides, because it may show an error."""
        if server := SERVER.match(command):
            self.serve(command, default_port=10902 if server["component"] else 9090)
            return
        # The output goes to a file here, so the table that a terminal gets has to be asked for.
        if printed and not printed.startswith("{") and (query := QUERY.match(command)):
            command = f"{query[0]} -o table{command[query.end() :]}"
        output = ""

        def is_as_printed() -> bool:
            nonlocal output
            has_succeeded, output = self.execute(command)
            return has_succeeded if printed is None else is_printed_as(printed, output)

        def problem() -> str:
            return f"$ {command}\n{output}\nThe page has:\n{printed or 'no error'}"

        if READS.match(command):
            until(is_as_printed, problem)
        elif not is_as_printed():
            raise Failure(problem())

    def serve(self, command: str, default_port: int) -> None:
        """Starts a server in place of the one that has its HTTP port, and waits until it is ready."""
        given = HTTP_PORT.search(command)
        port = int(given[1]) if given else default_port
        self.stop(port)
        with (self.directory / f"{port}.log").open("w") as log:
            server = subprocess.Popen(
                ["bash", "-c", f"exec {command}"], stdout=log, stderr=log, cwd=self.directory, env=self.environment
            )
        self.servers[port] = server

        def is_ready() -> bool:
            if server.poll() is not None:
                raise Failure(f"$ {command}\nended with status {server.returncode}")
            probes = (f"curl -km 10 -so /dev/null -w '%{{http_code}}' {s}://localhost:{port}/-/ready" for s in ("http", "https"))
            # A server with passwords does not say more than that it listens.
            return any(self.execute(probe)[1] in ("200", "401") for probe in probes)

        until(is_ready, lambda: f"$ {command}\ndoes not become ready")

    def stop(self, port: int) -> None:
        if port in self.servers:
            server = self.servers.pop(port)
            server.terminate()
            until(lambda: server.poll() is not None, lambda: f"the server on port {port} does not stop")

    def logs(self) -> str:
        ends = {path.name: path.read_text().splitlines()[-8:] for path in sorted(self.directory.glob("*.log"))}
        return "\n".join(f"{name}: {line}" for name, lines in ends.items() for line in lines)
