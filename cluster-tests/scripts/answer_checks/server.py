"""A process of Koios or Prometheus that keeps its ports and its data across restarts."""

import functools
import itertools
import json
import re
import signal
import subprocess
import sys
import urllib.parse
from pathlib import Path

from probes import Json, call, wait_for
from remote_write import HEADERS, request_body

NO_STORE = {"Cache-Control": "no-store"}

parsed = functools.lru_cache(2)(json.loads)  # Most answers of the judges have the same bytes.


class Incomplete(Exception):
    """Koios has said that data may be missing."""


class NoJudge(Exception):
    """Prometheus has panicked, as it may with `smoothed` and beside deleted samples."""


class Server:
    def __init__(
        self, name: str, port: int, directory: str, command: list[str], config: Json, headers: dict[str, str] | None = None
    ) -> None:
        self.name, self.port, self.path, self.config, self.headers = name, port, f"{directory}/{name}", config, headers or {}
        self.command = command + [
            f"--config.file={self.path}.yml",
            f"--storage.tsdb.path={self.path}",
            f"--web.listen-address=127.0.0.1:{port}",
            "--web.enable-admin-api",
            "--web.enable-lifecycle",
            "--web.enable-remote-write-receiver",
        ]
        self.process = None

    def start(self) -> None:
        with open(self.path + ".yml", "w") as config, open(self.path + ".log", "a") as log:
            print(json.dumps(self.config), file=config, flush=True)
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        if not wait_for(lambda: self.process.poll() is not None or self.call("/-/ready")[0] == 200, 120) or self.process.poll() is not None:
            sys.exit(f"{self.name} does not start: {Path(self.path + '.log').read_text()[-600:]}")

    def stop(self, how: int = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait()
            self.process = None

    def call(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        own = self.headers if path.startswith("/api") else {}
        return call(f"127.0.0.1:{self.port}", path, body, own | (headers or {}), timeout=150)

    def ask(self, path: str, params: Json, headers: dict[str, str] | None = None) -> Json:
        status, body = self.call(f"/api/v1/{path}?{urllib.parse.urlencode(params, doseq=True)}", None, headers)
        answer = parsed(body) if body.startswith(b"{") else {"error": f"status {status}: {body[:200]}"}
        if self.name == "prometheus" and re.match("status 0: .*closed|unexpected error", answer.get("error", "")):
            raise NoJudge
        if any(not re.match(r"PromQL|results truncated|\d+ more", warning) for warning in answer.get("warnings", [])):
            raise Incomplete(answer["warnings"])
        if "may be missing" in answer.get("error", ""):
            raise Incomplete([answer["error"]])
        return answer

    def write(self, entries: list[list[bytes]], headers: dict[str, str] | None = None) -> None:
        def send(body: bytes) -> tuple[int, bytes] | None:
            reply = self.call("/api/v1/write", body, HEADERS | (headers or {}))
            return None if reply[0] in (0, 503) else reply

        for first in range(0, len(entries), 2000):
            body = request_body(itertools.chain.from_iterable(entries[first : first + 2000]))
            reply = wait_for(functools.partial(send, body), 90)
            if not reply or reply[0] != 204:
                sys.exit(f"{self.name} refuses samples: {reply}")
