#!/usr/bin/env python3
"""Imports a history from Prometheus and from VictoriaMetrics, kills each import once, and compares the answers.

`koios compare` must find no difference, and then the one sample that is planted. The data of the two servers is made
once in DIRECTORY and used again by later runs of the same size. KOIOS, PROMETHEUS and VICTORIA_METRICS name the programs.
"""

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from servers import KOIOS, PROMETHEUS, VICTORIA_METRICS, free_address, get, until

# A multiple of a day, seconds.
START = 1_767_225_600
# No sample lies at the edge of a query's range, where the servers differ. Seconds.
OFFSET = 7
METRICS = 20


@dataclass
class History:
    directory: Path
    series: int
    days: int
    interval: int

    @property
    def end(self) -> int:
        return START + self.days * 86_400

    @property
    def times(self) -> range:
        return range(START + OFFSET, self.end, self.interval)

    @property
    def samples(self) -> int:
        return self.series * len(self.times)


@contextlib.contextmanager
def server(address: str, *command: str) -> Iterator[str]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            until(f"answer from {command[0]}", lambda: get(f"http://{address}/api/v1/query?query=1"))
            yield f"http://{address}"
        finally:
            process.terminate()


def koios_node(data: Path) -> contextlib.AbstractContextManager[str]:
    shutil.rmtree(data, ignore_errors=True)
    address, config = free_address(), data.parent / "empty.yml"
    ports = [f"--{name}.listen-address={a}" for name, a in [("web", address), ("grpc", free_address()), ("cluster", free_address())]]
    flags = [f"--storage.path={data}", f"--config.file={config}", "--storage.tsdb.retention.time=100y"]
    return server(address, KOIOS, *ports, *flags, "--web.enable-admin-api")


def victoria_metrics(history: History) -> contextlib.AbstractContextManager[str]:
    address, data = free_address(), history.directory / "victoria-metrics"
    return server(address, VICTORIA_METRICS, f"-httpListenAddr={address}", f"-storageDataPath={data}", "-retentionPeriod=100y")


def prometheus(history: History) -> contextlib.AbstractContextManager[str]:
    address, config = free_address(), history.directory / "prometheus.yml"
    config.write_text("global: {external_labels: {cluster: old, replica: a}}\n")
    flags = [f"--storage.tsdb.path={history.directory / 'prometheus'}", "--storage.tsdb.retention.time=100y"]
    # It does not compact, so each run reads the same blocks.
    flags += ["--storage.tsdb.min-block-duration=2h", "--storage.tsdb.max-block-duration=2h"]
    return server(address, PROMETHEUS, f"--web.listen-address={address}", f"--config.file={config}", *flags)


def make_data(history: History) -> None:
    """Writes the samples to VictoriaMetrics. Prometheus gets the blocks that a node makes of them."""
    (history.directory / "empty.yml").write_text("global: {}\n")
    times = ",".join(str(t * 1000) for t in history.times)
    shapes = [",".join(str((n * (shape + 3)) % 1009 / 4) for n in range(len(history.times))) for shape in range(97)]

    def line(n: int) -> str:
        metric = {"__name__": f"metric_{n % METRICS}", "job": f"job-{n // METRICS % 10}", "instance": f"host-{n // METRICS}:9100"}
        return f'{{"metric":{json.dumps(metric)},"values":[{shapes[n % len(shapes)]}],"timestamps":[{times}]}}\n'

    with victoria_metrics(history) as source, koios_node(history.directory / "node") as node:
        for first in range(0, history.series, 500):
            get(f"{source}/api/v1/import", "".join(map(line, range(first, min(first + 500, history.series)))).encode())
        until("samples in VictoriaMetrics", lambda: get(f"{source}/internal/force_flush") or count(source, history) == history.samples)
        koios(history, 0, "import", source, f"--url={node}", f"--end={history.end}")
        name = json.loads(get(f"{node}/api/v1/admin/tsdb/snapshot", b""))["data"]["name"]
    (history.directory / "prometheus").mkdir()
    for meta in list((history.directory / "node/snapshots" / name).glob("**/meta.json")):
        meta.parent.rename(history.directory / "prometheus" / meta.parent.name)


def count(url: str, history: History) -> int:
    total = 0
    for metric in range(METRICS):
        query = {"query": f"sum(count_over_time(metric_{metric}[{history.days}d]))", "time": history.end, "nocache": 1}
        result = json.loads(get(f"{url}/api/v1/query?{urllib.parse.urlencode(query)}"))["data"]["result"]
        total += sum(int(float(series["value"][1])) for series in result)
    return total


def koios(history: History, status: int, *arguments: str) -> str:
    started = time.monotonic()
    done = subprocess.run([KOIOS, *arguments], cwd=history.directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    print(f"koios {arguments[0]}, {time.monotonic() - started:.1f} s:\n{done.stdout}", flush=True)
    if done.returncode != status:
        sys.exit(f"its exit status is {done.returncode}, not {status}")
    return done.stdout


def move(history: History, source: str) -> None:
    state = history.directory / "state.json"
    state.unlink(missing_ok=True)
    with koios_node(history.directory / "node") as node:
        arguments = ["import", source, f"--url={node}", f"--end={history.end}", f"--state.file={state}"]
        started = time.monotonic()
        with subprocess.Popen([KOIOS, *arguments]) as first:
            until("progress", lambda: json.loads(state.read_text())["counts"]["samples"] > history.samples // 10)
            first.kill()
        print(f"killed after {time.monotonic() - started:.1f} s")
        if "going on" not in koios(history, 0, *arguments) or count(node, history) != history.samples:
            sys.exit(f"the import did not go on, or the node has not {history.samples} samples")
        # These read every sample of every series, and mean the same in all three servers.
        queries = [f"sum by (instance) (sum_over_time(metric_{metric}[6h]))" for metric in range(METRICS)]
        rules = [{"record": f"rule_{n}", "expr": query} for n, query in enumerate(queries)]
        (history.directory / "rules.json").write_text(json.dumps({"groups": [{"name": "history", "rules": rules}]}))
        compare = ["compare", source, node, "rules.json", f"--start={START}", f"--end={history.end}", "--step=6h"]
        if "(0 of them empty)" not in koios(history, 0, *compare):
            sys.exit("some answers are empty")
        (history.directory / "planted.om").write_text(f'metric_0{{job="job-0",instance="host-0:9100"}} 1 {START + 40_000}\n# EOF\n')
        koios(history, 0, "import", "planted.om", f"--url={node}")
        if ", 1 different, 0 not compared" not in koios(history, 1, *compare):
            sys.exit("the planted sample is not the one difference")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--series", type=int, default=20_000)
    parser.add_argument("--days", type=int, default=7)
    parser.add_argument("--interval", type=int, default=600, help="seconds between two samples")
    given = parser.parse_args()
    directory = given.directory.resolve() / f"{given.series}-series-{given.days}d-{given.interval}s"
    history = History(directory, given.series, given.days, given.interval)
    if not (directory / "complete").exists():
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        make_data(history)
        (directory / "complete").touch()
    for start in [prometheus, victoria_metrics]:
        print(f"== {history.samples} samples from {start.__name__}", flush=True)
        with start(history) as source:
            move(history, source)
    print("passed")


if __name__ == "__main__":
    main()
