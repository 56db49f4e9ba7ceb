"""What goes on during all steps: targets, remote write, a dashboard, and the record of what they notice."""

import contextlib
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError

import pod_load
import remote_write
from operation_checks.nodes import Cluster
from probes import Json
from servers import get

POD_LIFE_S = 7200
SMALL_QUERY = 'count(pod_0_limit{node="worker-1"})'


class ChangingTargets(pod_load.Targets):
    """Each pod is replaced once in `POD_LIFE_S`, at a time of its own."""

    def __init__(self, count: int) -> None:
        self.began = int(time.time())
        self.replaced = [0] * count
        super().__init__(count)

    def page(self, target: int, second: int) -> bytes:
        due = ((second - self.began) * pod_load.PODS + target * 7919 % POD_LIFE_S) // POD_LIFE_S
        for number in range(self.replaced[target], due):
            # The name of a pod begins with that of its container.
            name = b'pod="app-%d-' % ((target * pod_load.PODS + number % pod_load.PODS) % 89)
            self.templates[target] = self.templates[target].replace(name, name + b"n")
        self.replaced[target] = due
        return super().page(target, second)


class Users:
    """Threads that use a cluster until `end` is set."""

    def __init__(self, cluster: Cluster, log: Path) -> None:
        self.cluster = cluster
        self.log = log
        self.end = threading.Event()
        # Time, kind and value.
        self.events: list[tuple[float, str, float]] = []
        # CPU seconds of each process that has run.
        self.cpu: dict[int, float] = {}

    def note(self, kind: str, value: float = 1, text: str = "") -> None:
        self.events.append((time.time(), kind, value))
        if text:
            with self.log.open("a") as log:
                print(time.strftime("%T"), kind, text[:500], file=log)

    def since(self, began: float, kind: str) -> list[float]:
        return [value for at, of, value in list(self.events) if of == kind and at >= began]

    def every(self, seconds: float, work: Callable[[], None]) -> None:
        def repeat() -> None:
            due = time.time()
            while not self.end.wait(max(0, due - time.time())):
                due = max(due + seconds, time.time())
                work()

        threading.Thread(target=repeat, daemon=True).start()

    def measure(self) -> None:
        for node in list(self.cluster.nodes):
            with contextlib.suppress(OSError, IndexError, AttributeError):  # It is not running.
                self.cpu[node.process.pid], memory = node.usage()
                self.note("memory", memory)

    def ask(self, kind: str, least: float, path: str, **parameters: object) -> None:
        """The latest values of the answer must add up to `least`."""
        for node in self.cluster.serving()[:1]:
            began = time.time()
            try:
                answer = node.query(path, **parameters)
            except OSError as error:
                if node.is_serving:
                    self.note("failed", text=f"{kind}: {error.read() if isinstance(error, HTTPError) else error!r}")
                return
            self.note(kind, time.time() - began)
            found = sum(float((row.get("value") or row["values"][-1])[1]) for row in answer["data"]["result"])
            if answer.get("warnings"):
                self.note("warned", text=str(answer["warnings"]))
            elif found < least:
                self.note("wrong", text=f"{kind}: {found} of {least}")

    def push(self, labels: list[list[bytes]], second: int) -> None:
        """Sends one sample of each series. `labels` has those of each target."""
        values = [pod_load.values(variant, second) for variant in range(pod_load.VARIANTS)]
        samples = [[remote_write.encode_sample(second * 1000, value) for value in of_variant] for of_variant in values]
        for target, of_target in enumerate(labels):
            self.send(remote_write.request_body(a + b for a, b in zip(of_target, samples[target % len(samples)], strict=True)))

    def send(self, body: bytes) -> None:
        """Tries again as Prometheus does."""
        while not self.end.is_set():
            for node in self.cluster.serving()[-1:]:
                try:
                    get(urllib.request.Request(f"{node.url}/api/v1/write", body, remote_write.HEADERS))
                    return
                except OSError as error:
                    if isinstance(error, HTTPError) and error.code < 500 and error.code != 429:
                        self.note("failed", text=f"write: {error.read()!r}")
                        return
            time.sleep(0.2)

    def gaps(self, name: str, series: int, interval_s: int, began: float) -> int:
        """The number of scrapes or evaluations that no node has."""
        # The latest ones may be under way.
        ended = time.time() - 12
        rows: list[Json] = self.cluster.nodes[0].query("query", query=f"{name}[{int(ended - began)}s]", time=ended)["data"]["result"]
        due = int((ended - began) // interval_s)
        counts = [len([value for _, value in row["values"] if value != "0"]) for row in rows]
        return sum(max(0, due - count) for count in counts) + due * (series - len(rows))
