#!/usr/bin/env python3
"""Compares the CPU time of restricted queries with that of the same queries with their matchers written out.

KOIOS names the program. One node and then three get the series of ten teams. Three users read them: of one team, of
two teams, and with two selectors on different labels, which are written out with `or`. The two forms of a query take
turns, without the result cache. It takes about a minute. The exit status is 1 if results differ, or if a restricted
query needs more than --goal times the CPU time of all nodes.
"""

import argparse
import contextlib
import ctypes
import http.client
import json
import secrets
import statistics
import sys
import tempfile
import time
import urllib.parse
from pathlib import Path

import remote_write
from rules import Server, start_nodes

SAMPLES = 10
INTERVAL_SECONDS = 30
BATCH = 5000
# The selectors of each user, and the fewest in which they can be written out.
USERS = {
    "one team": (['team="t0"'], ['team="t0"']),
    "two teams": (['team="t0"', 'team="t1"'], ['team=~"t0|t1"']),
    "two labels": (['team="t0"', 'zone="z0"'], ['team="t0"', 'zone="z0"']),
}
# The route, the aggregation, and its argument with @ for the matchers.
QUERIES = {
    "few series": ("query", "", 'requests_total{pod="p0",@}'),
    "instant sum": ("query", "sum by (zone)", "requests_total{@}"),
    "range of rates": ("query_range", "sum by (zone)", "rate(requests_total{@}[2m])"),
}
TOKENS = {user: secrets.token_hex(16) for user in [*USERS, "admin"]}


class Cluster:
    """Nodes with the access policy, and a connection to the first one."""

    def __init__(self, stack: contextlib.ExitStack, count: int) -> None:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        principals = [{"name": "admin", "token": TOKENS["admin"], "roles": ["admin"]}]
        for user, (selectors, _) in USERS.items():
            braced = ["{" + selector + "}" for selector in selectors]
            principals.append({"name": user, "token": TOKENS[user], "roles": ["read"], "selectors": braced})
        (root / "koios.yml").write_text(json.dumps({"koios": {"security": {"access": {"principals": principals}}}}))
        (root / "secret").write_text(secrets.token_hex(32))
        self.nodes = start_nodes(stack, root / "koios.yml", count, f"--cluster.secret-file={root / 'secret'}")
        self.connection = http.client.HTTPConnection(self.nodes[0].address, timeout=120)
        self.end = int(time.time())
        self.start = self.end - (SAMPLES - 1) * INTERVAL_SECONDS
        while self.send("admin", "cluster/nodes").count(b'"state":"ready"') < count:
            if time.time() > self.end + 60:
                sys.exit("the nodes have not formed a cluster")
            time.sleep(0.2)

    def send(self, user: str, path: str, body: bytes | None = None) -> bytes:
        headers = {"Authorization": f"Bearer {TOKENS[user]}", "Cache-Control": "no-store"}
        headers |= remote_write.HEADERS if body else {}
        self.connection.request("POST" if body else "GET", f"/api/v1/{path}", body, headers)
        response = self.connection.getresponse()
        answer = response.read()
        if response.status >= 300:
            sys.exit(f"{path}: status {response.status}: {answer[:500]!r}")
        return answer

    def fill(self, count: int) -> None:
        labels = ({"team": f"t{n % 10}", "zone": f"z{n // 10 % 10}", "pod": f"p{n // 100}"} for n in range(count))
        series = [{"__name__": "requests_total", **own} for own in labels]
        for second in range(self.start, self.end + 1, INTERVAL_SECONDS):
            for at in range(0, count, BATCH):
                self.send("admin", "write", remote_write.encode(series[at : at + BATCH], second * 1000, second))

    def path(self, route: str, query: str) -> str:
        times = {"time": self.end, "start": self.start, "end": self.end, "step": 15}
        return f"{route}?{urllib.parse.urlencode({'query': query, **times})}"

    def result(self, user: str, path: str) -> list[str]:
        return sorted(json.dumps(series) for series in json.loads(self.send(user, path))["data"]["result"])

    def cpu_ms(self, user: str, path: str, seconds: float) -> float:
        """The CPU time of one request, of those that can be sent in this time."""
        before, deadline, count = sum(map(cpu_seconds, self.nodes)), time.monotonic() + seconds, 0
        while count == 0 or time.monotonic() < deadline:
            self.send(user, path)
            count += 1
        return (sum(map(cpu_seconds, self.nodes)) - before) * 1000 / count


def cpu_seconds(node: Server) -> float:
    """From the clock of the process, because /proc counts in steps of 10 ms."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(node.process.pid, ctypes.byref(clock)):
        sys.exit("a node has ended")
    return time.clock_gettime(clock.value)


def measure(cluster: Cluster, user: str, name: str, rounds: int) -> float:
    """Prints a row with the medians of all rounds, and returns that of the ratio."""
    route, outer, inner = QUERIES[name]
    written = " or ".join(inner.replace("@", selector) for selector in USERS[user][1])
    arguments = [(user, inner.replace("@", "")), ("admin", written)]
    forms = [(who, cluster.path(route, f"{outer}({argument})")) for who, argument in arguments]
    results = [cluster.result(*form) for form in forms]
    if not results[0] or results[0] != results[1]:
        sys.exit(f"{user}, {name}: the results are empty or differ")
    times = [[cluster.cpu_ms(*form, 0.03) for form in forms] for _ in range(rounds)]
    restricted, plain = (statistics.median(column) for column in zip(*times, strict=True))
    ratio = statistics.median(a / b for a, b in times)
    print(f"| {len(cluster.nodes)} | {user} | {name} | {restricted:.3f} | {plain:.3f} | {ratio:.2f} |")
    return ratio


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--series", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=35)
    parser.add_argument("--goal", type=float, default=1.2)
    args = parser.parse_args()
    print("| nodes | user | query | restricted, ms of CPU | written out, ms of CPU | ratio |")
    print("|---" * 6 + "|")
    ratios = []
    for count in (1, 3):
        with contextlib.ExitStack() as stack:
            cluster = Cluster(stack, count)
            cluster.fill(args.series)
            ratios += [measure(cluster, user, name, args.rounds) for user in USERS for name in QUERIES]
    print(f"highest ratio: {max(ratios):.2f}")
    sys.exit(max(ratios) > args.goal)


if __name__ == "__main__":
    main()
