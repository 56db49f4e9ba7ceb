#!/usr/bin/env python3
"""Times the HTTP routes, gRPC services and commands on a small and a large load, beside Prometheus, promtool and Thanos.

KOIOS, PROMETHEUS and THANOS name the programs; promtool lies beside Prometheus. A figure is the least CPU time of the servers, and
of the command if there is one. The exit status is 1 if a request fails, or an answer has the wrong number of entries.
"""

import argparse
import contextlib
import functools
import math
import resource
import shutil
import subprocess
import sys
import urllib.error
from collections.abc import Callable
from pathlib import Path

from comparison import print_table, wait_for
from interface_rows import commands, load, routes
from servers import KOIOS, PROMETHEUS, THANOS, System, get, until

NODES = {"one node": 1, "three nodes": 3}
PEER = "peer"
RUNS = 5
# What takes more ms than this is not repeated.
LONG = 500
FLAGS = ["--enable-feature=exemplar-storage,search-api", "--web.enable-admin-api", "--web.enable-lifecycle"]


def least(cost: Callable[[], float], runs: int = RUNS) -> float:
    costs = [cost()]
    while len(costs) < runs and min(costs) < LONG:
        costs.append(cost())
    return min(costs)


class Timing(contextlib.ExitStack):
    """The systems with one load, and their figures by table, row and system."""

    def __init__(self, size: load.Size) -> None:
        super().__init__()
        self.size, self.problems = size, list[str]()
        self.systems = {name: self.enter_context(System()) for name in [*NODES, PEER]}
        self.figures: dict[tuple[str, str, str], float] = {}

    def start(self) -> None:
        config = load.config(self.size)
        for name, system in self.systems.items():
            system.config({"groups": [load.rule_group(n) for n in range(self.size.groups)]}, "rules")
            if name in NODES:
                system.start_koios(NODES[name], config, *FLAGS)
            else:
                system.start_prometheus("config", config, *FLAGS, "--web.enable-remote-write-receiver")
        load.push(list(self.systems.values()), self.size)
        for system in self.systems.values():
            wait_for(system, "sum(up) + count(ALERTS)", self.size.targets + self.size.groups)

    def request(self, row: str, system: System, url: str, path: str, method: str = "GET") -> float:
        before = system.cpu()
        try:
            body = get(routes.request(url, path, method))
        except urllib.error.HTTPError as error:
            self.problems.append(f"{row}: {error.code} {error.read()[:200]!r}")
            return math.inf
        spent, (text, count) = system.cpu() - before, routes.entries(self.size).get(row, (b"", 0))
        if text and body.count(text) != count:
            self.problems.append(f"{row}: {body.count(text)} entries instead of {count}")
        return spent * 1e3

    def time_routes(self) -> None:
        for name, system in self.systems.items():
            for row, path in (routes.COMMON | (routes.OWN if name in NODES else {})).items():
                self.figures["route", row, name] = least(functools.partial(self.request, row, system, system.url, path))

    def time_changes(self) -> None:
        for name, system in self.systems.items():
            for row, query in routes.CHANGES.items():
                self.figures["route", row, name] = self.request(row, system, system.urls[0], row + query, "POST")

    def time_services(self) -> None:
        """The time of the Querier does not count. The peer is a sidecar with its Prometheus."""
        for name, system in self.systems.items():
            if name in NODES:
                endpoint = next(flag for flag in system.last_command if flag.startswith("--grpc.")).replace(
                    "grpc.listen-address", "endpoint"
                )
            else:
                endpoint = system.start_thanos("sidecar", f"--prometheus.url={system.url}", "--tsdb.path=config")
            with System() as querier:
                querier.start_thanos("query", endpoint, "--no-query.partial-response")
                until("endpoint", functools.partial(has_series, querier))
                for row, path in routes.SERVICES.items():
                    self.figures["gRPC service", row, name] = least(functools.partial(self.request, row, system, querier.url, path))

    def command(self, system: System, command: list[str]) -> float:
        """Servers count only for a command that asks them."""
        root, asks = self.systems[PEER].root, any(commands.URL in argument for argument in command)
        shutil.rmtree(root / "copy", ignore_errors=True)
        (root / "copy").mkdir()

        def cpu() -> float:
            return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) + asks * system.cpu()

        before, command = cpu(), [argument.replace(commands.URL, system.urls[0]) for argument in command]
        with (root / "metrics.txt").open() as text:
            ended = subprocess.run(
                command, cwd=root, stdin=text, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False, timeout=600
            )
        if ended.returncode:
            self.problems.append(f"{command[:3]}: {ended.stderr[-200:]!r}")
        return math.inf if ended.returncode else (cpu() - before) * 1e3

    def time_commands(self) -> None:
        peer = self.systems[PEER]
        get(routes.request(peer.urls[0], "admin/tsdb/snapshot", "POST"))
        commands.write_files(peer.root, next(peer.root.glob("config/snapshots/*")), self.size)
        for row, (arguments, other) in commands.rows(str(Path(PROMETHEUS).with_name("promtool")), THANOS).items():
            asks = any(commands.URL in argument for argument in arguments)
            for name, command in {"one node": [KOIOS, *arguments], "three nodes": [KOIOS, *arguments] * asks, PEER: other}.items():
                if command:
                    self.figures["command", row, name] = least(functools.partial(self.command, self.systems[name], command), 3)


def has_series(querier: System) -> bool:
    return b"pod_3_total" in get(f"{querier.url}/api/v1/label/__name__/values")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", nargs="*", default=list(load.SIZES), help="small or large; both by default")
    tables: dict[str, dict[str, dict[str, float]]] = {}
    problems, sizes = set[str](), parser.parse_args().sizes
    columns = [f"{size}: {name}" for size in sizes for name in [*NODES, PEER]]
    for size in sizes:
        with Timing(load.SIZES[size]) as timing:
            for step in [timing.start, timing.time_routes, timing.time_services, timing.time_commands, timing.time_changes]:
                step()
        problems |= {f"{size}: {problem}" for problem in timing.problems}
        for (table, row, name), figure in timing.figures.items():
            tables.setdefault(table, {}).setdefault(row, dict.fromkeys(columns, math.inf))[f"{size}: {name}"] = figure
    for table, rows in tables.items():
        print_table(f"{table}, ms", rows, {f"{size}: one node / peer": (f"{size}: one node", [f"{size}: {PEER}"]) for size in sizes})
    sys.exit("\n".join(sorted(problems)) or 0)


if __name__ == "__main__":
    main()
