"""Measures several systems on the same load, compares their answers, and prints a Markdown table."""

import json
import math
import statistics
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

from servers import System, get, read, until

RUNS = 3
# A query that takes more CPU seconds runs only twice. The first run fills the caches.
LONG_QUERY = 3
# Servers scrape at different moments, and VictoriaMetrics does not extrapolate rates.
TOLERANCE = 0.05


def ask(system: System, path: str, process: int = -1, /, **params: object) -> Any:
    """The `data` of an answer that comes from no result cache. It is compressed, as for Grafana."""
    url = f"{system.urls[process]}/api/v1/{path}?{urllib.parse.urlencode(params | {'nocache': 1, 'partial_response': 'false'})}"
    return json.loads(get(urllib.request.Request(url, headers={"Cache-Control": "no-store", "Accept-Encoding": "gzip"})))["data"]


def summary(data: Any) -> tuple[int, float]:
    """The number of label values or series, and the sum of all points."""
    if isinstance(data, list):
        return len(data), 0
    points = (point for series in data["result"] for point in series.get("values") or [series["value"]])
    return len(data["result"]), sum(float(value) for _, value in points)


def wait_for(system: System, query: str, value: float, pause: float = 0.5, **params: object) -> None:
    until(f"{query} of {value}", lambda: summary(ask(system, "query", query=query, **params)) == (1, value), pause)


def print_table(title: str, rows: dict[str, dict[str, float]], ratios: dict[str, tuple[str, list[str]]]) -> None:
    """Each row has a figure for each system. A ratio divides a system by the best of some others."""
    systems = next(iter(rows.values()))
    print(f"| {' | '.join([title, *systems, *ratios])} |\n{'|---' * (1 + len(systems) + len(ratios))}|")
    for row, figures in rows.items():
        cells = ["none" if math.isinf(x) else f"{x:,.0f}" if x >= 100 else f"{x:.3g}" for x in figures.values()]
        for own, others in ratios.values():
            ratio = figures[own] / (min(figures[name] for name in others) or math.nan)
            cells.append(f"{ratio:.2f}" if 0 < ratio < math.inf else "")
        print(f"| {row} | {' | '.join(cells)} |")


class Comparison:
    def __init__(self, systems: dict[str, System]) -> None:
        self.systems = systems
        self.rows: dict[str, dict[str, float]] = {}
        self.problems: list[str] = []
        # The CPU time of the first run of the last query, ms.
        self.first_run: dict[System, float] = {}

    def add(self, row: str, figure: Callable[[System], float]) -> None:
        self.rows[row] = {name: figure(system) for name, system in self.systems.items()}

    def scraping(self, row: str, series: int, interval: int, seconds: int) -> None:
        """CPU time for each sample that the targets offer, and the mean memory during the second half of the time."""
        systems = self.systems.values()
        began, before, memory = time.monotonic(), {system: system.cpu() for system in systems}, []
        for _ in range(seconds):
            time.sleep(1)
            memory.append({system: system.memory() for system in systems})
        samples = series * (time.monotonic() - began) / interval
        self.add(f"{row}: CPU ns a sample", lambda system: (system.cpu() - before[system]) * 1e9 / samples)
        self.add("memory: bytes a series", lambda system: statistics.mean(m[system] for m in memory[seconds // 2 :]) / series)

    def query(self, row: str, path: str, without: str = "", /, **params: object) -> None:
        """The least CPU time of a request. The figure of a system that refuses it, or that `without` names, is infinite."""
        answers: dict[System, tuple[int, float]] = {}
        self.first_run = dict.fromkeys(self.systems.values(), math.inf)

        def cost(system: System) -> float:
            if system is self.systems.get(without):
                return math.inf
            costs: list[float] = []
            while len(costs) < 2 or (len(costs) < RUNS and min(costs) < LONG_QUERY):
                before = system.cpu()
                try:
                    data = ask(system, path, **params)
                except urllib.error.HTTPError as error:
                    self.problems.append(f"{row}: {read(error)[:300]!r}")
                    return math.inf
                costs.append(system.cpu() - before)
                answers[system] = summary(data)
            self.first_run[system] = costs[0] * 1e3
            return min(costs) * 1e3

        self.add(f"{row}, ms", cost)
        least, most = min(answers.values(), default=(0, 0)), max(answers.values(), default=(0, 0))
        if not 0 < least[0] == most[0] or not math.isclose(least[1], most[1], rel_tol=TOLERANCE):
            self.problems.append(f"{row}: the answers are empty or differ (series, sum): {list(answers.values())}")

    def finish(self, title: str, ratios: dict[str, tuple[str, list[str]]]) -> None:
        """Prints the table and exits."""
        print_table(title, self.rows, ratios)
        sys.exit("\n".join(self.problems) or 0)
