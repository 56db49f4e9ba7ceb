#!/usr/bin/env python3
"""Measures common forms of rules on one node, on three nodes and on two Prometheus. Takes about ten minutes.

Each server has blocks of the last days and a head of 90 minutes, and goes on scraping. Koios has its blocks in a bucket. One
form runs at a time, and the CPU time without rules is subtracted. KOIOS and PROMETHEUS name the programs. The exit status is 1
if an evaluation is missed or fails, or if the recorded values differ.
"""

import contextlib
import json
import math
import shutil
import signal
import time
from pathlib import Path

import pod_load
from comparison import TOLERANCE, Comparison, ask, summary, wait_for
from servers import System, bucket_flag, get, label_blocks, make_blocks

# Times are seconds.
INTERVAL = 10
SCRAPE_INTERVAL = 15
HEAD = 5400
HISTORY = 4 * 86_400
TARGETS = 10
APPS = [f'{{container="app-{n}",namespace!="ns-{m}"}}' for n in range(89) for m in range(3)]
COUNTERS = [name for name in pod_load.METRICS if name.endswith("_total")]
PEERS = "two Prometheus"


def error_ratios(*windows: str) -> list[list[str]]:
    return [[f"sum(rate(pod_3_total{app}[{w}])) / sum(rate(pod_4_total{app}[{w}]))" for w in windows] for app in APPS]


# The expressions of each group.
FORMS = {
    "groups of one rule": [[f"sum(rate({name}{app}[5m]))"] for name in COUNTERS[:5] for app in APPS],
    "error ratios over 2 to 60 minutes": error_ratios("2m", "5m", "15m", "30m", "1h"),
    "error ratios over 2 to 72 hours": error_ratios("2h", "6h", "1d", "3d"),
    "comparisons with the day before": [[f"sum(rate({n}{app}[10m])) / sum(rate({n}{app}[10m] offset 1d))" for n in COUNTERS[:5]] for app in APPS],
    "label_replace": [[f'max(label_replace({n}{app}, "app", "$1", "pod", "(.*)-.*")) by (app)' for n in COUNTERS[:5]] for app in APPS],
    "sums of 200 series": [[f"{f} by (namespace) (rate({name}[5m]))" for name in COUNTERS] for f in ["sum", "max", "avg", "min"] * 2],
    "joins that record 200 series": [[f"rate({n}[5m]) * on (pod) group_left () pod_{m}_limit" for n in COUNTERS] for m in range(3)],
}


def make_history(directory: Path, end: int) -> None:
    """Raw blocks with a sample every minute, of the metrics that rules read there."""
    lines = pod_load.json_lines(TARGETS, range(end - HISTORY, end, 60))
    make_blocks(directory, (line for line in lines if any(name in line[:60] for name in COUNTERS[:5])), {"made": "here"})
    label_blocks(directory, {})
    for meta in directory.glob("*/meta.json"):
        if json.loads(meta.read_text())["thanos"]["downsample"]["resolution"]:
            shutil.rmtree(meta.parent)


def start_all(stack: contextlib.ExitStack, history: Path, sizes: dict[str, int]) -> dict[str, System]:
    systems = {name: stack.enter_context(System()) for name in [*sizes, PEERS]}
    for name, nodes in sizes.items():
        bucket = shutil.copytree(history, systems[name].root / "bucket")
        systems[name].start_koios(nodes, {"scrape_configs": []}, bucket_flag(bucket))
    for replica in "ab":
        shutil.copytree(history, systems[PEERS].root / replica)
        systems[PEERS].start_prometheus(replica, {}, "--web.enable-remote-write-receiver")
    return systems


def configure(system: System, jobs: list[object], prefix: str, groups: list[list[str]]) -> None:
    rules = [[{"record": f"{prefix}:g{g}:r{r}", "expr": expr} for r, expr in enumerate(group)] for g, group in enumerate(groups)]
    file = system.config({"groups": [{"name": f"{prefix}{g}", "interval": f"{INTERVAL}s", "rules": r} for g, r in enumerate(rules)]}, "rules")
    for name in ["config", "a", "b"]:
        system.config({"scrape_configs": jobs, "rule_files": [str(file)]}, name)
    for process in system.processes:
        process.send_signal(signal.SIGHUP)


def interval_costs(systems: dict[str, System]) -> dict[str, float]:
    """CPU seconds for an interval, once the series of former rules have ended."""
    time.sleep(3 * INTERVAL)
    before = {name: system.cpu() for name, system in systems.items()}
    time.sleep(3 * INTERVAL)
    return {name: (system.cpu() - before[name]) / 3 for name, system in systems.items()}


def lost_evaluations(system: System) -> float:
    names = ("prometheus_rule_group_iterations_missed_total", "prometheus_rule_evaluation_failures_total")
    lines = (line for url in system.urls for line in get(f"{url}/metrics").decode().splitlines())
    return sum(float(line.split()[-1]) for line in lines if line.startswith(names))


def main() -> None:
    with contextlib.ExitStack() as stack:
        history, head_start = stack.enter_context(System()).root / "blocks", int(time.time()) - HEAD
        make_history(history, head_start)
        systems = start_all(stack, history, {"one node": 1, "three nodes": 3})
        urls = [*(system.url for system in systems.values()), systems[PEERS].urls[0]]
        pod_load.push(urls, TARGETS, range(head_start, int(time.time()), SCRAPE_INTERVAL))
        jobs = pod_load.Targets(TARGETS).jobs(SCRAPE_INTERVAL)
        for system in systems.values():
            configure(system, jobs, "", [])
        for system in systems.values():
            wait_for(system, "count(up)", TARGETS)
        table, idle = Comparison(systems), interval_costs(systems)
        for number, (form, groups) in enumerate(FORMS.items()):
            for system in systems.values():
                configure(system, jobs, f"f{number}", groups)
            table.rows[form] = {name: (cost - idle[name]) * 1e6 / sum(map(len, groups)) for name, cost in interval_costs(systems).items()}
            least, *_, most = sorted(summary(ask(system, "query", query=f'{{__name__=~"f{number}:.+"}}')) for system in systems.values())
            if not 0 < least[0] == most[0] or not math.isclose(least[1], most[1], rel_tol=TOLERANCE):
                table.problems.append(f"{form}: the results are empty or differ (series, sum): {least}, {most}")
            table.problems += [f"{form}: {name} missed or failed evaluations" for name, system in systems.items() if lost_evaluations(system)]
        table.finish("µs of CPU for a rule", {"three nodes / Prometheus": ("three nodes", [PEERS])})


if __name__ == "__main__":
    main()
