#!/usr/bin/env python3
"""Sends many large queries at once to one node and to three: as they are, with a short timeout, and with little memory.
Also measures a light query beside them, and federation with little memory.

KOIOS names the program. Each query goes to the next node. The exit status is 1 if one fails or the answers differ.
"""

import argparse
import resource
import statistics
import sys
import time
import urllib.error
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pod_load
from comparison import ask, print_table, summary
from servers import System, get, process_memory, read

# Seconds of samples, and between two of them.
LENGTH = 3000
INTERVAL = 15
# The short timeout, as a multiple of the time that the queries took without one.
TIMEOUT_FACTOR = 1.5
# What a node keeps for itself, and what is left for its queries.
RESERVED_MIB = 100
FREE_MIB = 90


def graph(system: System, number: int, end: int, timeout: float) -> tuple[int, float] | str:
    """The summary of an answer, or the error. `number` makes the query differ from the others."""
    query = f'sum({{__name__=~"pod_.+",other!="{number}"}})'
    params = {"query": query, "start": end - LENGTH + 300, "end": end, "step": 20, "timeout": round(timeout, 3)}
    try:
        return summary(ask(system, "query_range", number % len(system.urls), **params))
    except urllib.error.HTTPError as error:
        return read(error).decode()[:300]


def federate(url: str) -> str:
    """The error, if there is one."""
    try:
        get(f"{url}/federate?" + urllib.parse.urlencode({"match[]": '{__name__=~"pod_1.+"}', "partial_response": "false"}))
    except urllib.error.HTTPError as error:
        return read(error).decode()[:300]
    return ""


def light_query_ms(system: System, end: int) -> float:
    began = time.monotonic()
    ask(system, "query", query="sum(pod_8_bytes)", time=end)
    return (time.monotonic() - began) * 1e3


def measure(nodes: int, targets: int, queries: int, problems: set[str]) -> dict[str, float]:
    figures, end = {}, int(time.time())
    with System() as system, ThreadPoolExecutor(2 * queries) as clients:
        system.start_koios(nodes, {"scrape_configs": [], "koios": {"node": {"reserved_memory": f"{RESERVED_MIB}MiB"}}})
        pod_load.push([system.url], targets, range(end - LENGTH, end, INTERVAL), 50)
        expected = graph(system, queries, end, 120)

        def run(row: str, timeout: float) -> float:
            began, before = time.monotonic(), system.cpu()
            answers = list(clients.map(lambda n: graph(system, n, end, timeout), range(queries)))
            failed = [answer for answer in answers if answer != expected or isinstance(answer, str)]
            problems.update(f"{row}: {answer}" for answer in failed)
            seconds = time.monotonic() - began
            figures.update({f"{row}: failed": len(failed), f"{row}: real time, s": seconds, f"{row}: CPU, s": system.cpu() - before})
            return seconds

        # This comes first, because the other runs leave free memory in the heap.
        usual = resource.getrlimit(resource.RLIMIT_DATA)
        for process in system.processes:
            limit = process_memory(process.pid, "VmData") + ((RESERVED_MIB + FREE_MIB) << 20)
            resource.prlimit(process.pid, resource.RLIMIT_DATA, (limit, usual[1]))
        run(f"{FREE_MIB} MiB free on each node", 30)
        errors = list(filter(None, clients.map(federate, [system.url] * queries)))
        figures["federation with that memory: failed"] = len(errors)
        problems.update(errors)
        for process in system.processes:
            resource.prlimit(process.pid, resource.RLIMIT_DATA, usual)
        run(f"a timeout of {TIMEOUT_FACTOR} times that", TIMEOUT_FACTOR * run("no limits", 120))

        heavy, light = [clients.submit(graph, system, n, end, 120) for n in range(2 * queries)], []
        while not all(one.done() for one in heavy):
            time.sleep(0.1)
            light.append(light_query_ms(system, end))
        problems.update(f"twice as many: {one.result()}" for one in heavy if one.result() != expected)
        figures["a light query beside twice as many: median, ms"] = statistics.median(light)
        figures["the longest, ms"] = max(light)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--series", type=int, default=60_000)
    parser.add_argument("--queries", type=int, default=24)
    given = parser.parse_args()
    targets, problems = max(1, given.series // pod_load.TARGET_SERIES), set[str]()
    one, three = (measure(nodes, targets, given.queries, problems) for nodes in [1, 3])
    rows = {row: {"one node": one[row], "three nodes": three[row]} for row in one}
    print_table(f"{given.queries} queries", rows, {"three nodes / one": ("three nodes", ["one node"])})
    sys.exit("\n".join(sorted(problems)) or 0)


if __name__ == "__main__":
    main()
