"""Holds queries, panels, lists and recorded results against the judges."""

import itertools
import json
import re
import time
from collections.abc import Callable

from answer_checks.differences import FREE, UNJUDGED, difference, exact_difference, points, unequal_points
from answer_checks.grammar import GRAMMAR, SCRAPED_GRAMMAR, expand
from answer_checks.lab import Lab, counts
from answer_checks.query import Query, duration
from answer_checks.server import NO_STORE, Server
from answer_checks.shapes import MINUTE, PODS
from probes import Json, Problem, now


class Checks:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.panels: list[Query] = []
        self.past: list[tuple[Query, Json]] = []

    def random_text(self, name: str) -> str:
        grammar = (GRAMMAR if self.lab.speed == 1 else SCRAPED_GRAMMAR) | {
            "time": [str(self.lab.present // 1000 - self.lab.rng.randrange(3600))]
        }
        text = expand(self.lab.rng, grammar, name, self.lab.rng.choice([0, 1, 1, 2, 2, 3])).replace("{}", "")
        return text if self.lab.speed == 1 else re.sub(r"\b\d+[sm]\b", lambda match: f"{duration(match[0]) // self.lab.speed}ms", text)

    def random_query(self, is_range: bool) -> Query:
        rng = self.lab.rng
        step = is_range * rng.choice([15_000, 30_000, MINUTE, MINUTE, 2 * MINUTE, 5 * MINUTE, 20 * MINUTE, 77_700]) // self.lab.speed
        end = self.lab.present - int(rng.choice([0, 0.05, 1]) * rng.random() * (self.lab.present - self.lab.start))
        end -= end % rng.choice([250, step or 30_000 // self.lab.speed])
        lookback = rng.choice([5] * 8 + [1, 20]) * MINUTE // self.lab.speed
        dedup = self.lab.is_comparable or rng.random() < 0.9
        if is_range and rng.random() < 0.03:  # As many steps as a wide panel has, but few rows.
            return Query(
                f"sum by (job) ({self.random_text('vector')})",
                end - 1100 * 15_000 // self.lab.speed,
                end,
                15_000 // self.lab.speed,
                lookback,
                dedup,
            )
        return Query(
            self.random_text("query" if is_range else "instant"),
            end - step * rng.choice([0, 2, 7, 7, 20, 20, 70]),
            end,
            step,
            lookback,
            dedup,
        )

    def against_koios(self, node: Server, query: Query, got: Json | None = None) -> Problem:
        asked = query._replace(lookback=query.lookback // 2) if self.lab.args.plant else query
        return exact_difference(got or node.ask(*query.request()), self.lab.nodes[0].ask(*asked.request(), NO_STORE))

    def against_prometheus(self, node: Server, query: Query, got: Json | None = None) -> Problem:
        found = difference(query, got or node.ask(*query.request()), self.lab.prometheus.ask(*query.request()))
        operands = (self.against_prometheus(node, operand) for operand in query.operands())
        if found and found != FREE and (UNJUDGED.match(query.text) or FREE in operands):
            return FREE
        return found

    def judge(self, kind: str, judge: Callable[..., Problem], node: Server, query: Query, got: Json) -> None:
        problem = judge(node, query, got)
        if problem == FREE:
            counts["answers that differ as they may"] += 1
        if not problem or problem == FREE:
            return self.lab.verdict(kind, None, None)
        if not judge(node, query):
            return self.lab.verdict(kind, f"{problem}; right when asked again", f"{node.name}: {query}")
        shrunk, end = query, time.time() + 10
        while time.time() < end and (smaller := next(((q, p) for q in shrunk.simpler() if (p := judge(node, q)) and p != FREE), None)):
            shrunk, problem = smaller
        self.lab.verdict(kind, problem, f"{node.name}: {shrunk}" + f"\n  shrunk from {query}" * (shrunk != query))

    def check_query(self, kind: str, query: Query) -> None:
        node = self.lab.any_node()
        got = node.ask(*query.request())
        counts["answers with an error" if "error" in got else "answers with data" if got["data"]["result"] else "empty answers"] += 1
        if node is not self.lab.nodes[0] or query.step:
            self.judge(f"{kind} against Koios", self.against_koios, node, query, got)
        if self.lab.prometheus:
            self.judge(f"{kind} against Prometheus", self.against_prometheus, node, query, got)

    def check_random_query(self) -> None:
        self.check_query("query", self.random_query(self.lab.rng.random() < 0.5))

    def check_panel(self) -> None:
        if len(self.panels) < 6 or self.lab.rng.random() < 0.15:
            self.panels = self.panels[-5:] + [self.random_query(True)]
        panel = self.lab.rng.choice(self.panels)
        end = (self.lab.present // panel.step - self.lab.rng.choice([0, 0, 0, 1, 9])) * panel.step
        query = panel._replace(start=end - self.lab.rng.choice([25, 25, 25, 40]) * panel.step, end=end)
        self.check_query("refresh", query)
        self.lab.any_node().ask(
            *query._replace(end=end + 9 * panel.step).request()
        )  # The cache gets steps whose samples are still to come.

    def check_dashboard(self) -> None:
        """So many queries for one instance that the second node, which caches no small query, leaves other nodes out."""
        node, rng, end = self.lab.nodes[1], self.lab.rng, self.lab.present
        host, start = (
            f"{{instance='host{rng.randrange(PODS // 4)}:0'}}",
            max(self.lab.start, end - rng.choice([10_000, MINUTE, 9 * MINUTE])),
        )
        texts = [
            f"up{host}",
            f"odd_value{host}",
            f"rate(container_cpu_seconds_total{host}[10s])",
            f"pod_info{host} / on () group_left up{host}",
        ]
        queries = [Query(text, start, end, step, 20_000) for text in texts for step in (2000, 3000, 5000, 7000)]
        answers = [node.ask(*query.request()) for query in queries if node.process]
        for query, got in list(zip(queries, answers, strict=False))[-6:]:
            self.judge("dashboard against Koios", self.against_koios, node, query, got)

    def check_past(self) -> None:
        """While all nodes run, old steps keep their values. The copies of a scrape are equal, so it does not matter which one is read."""
        for query, before in self.past:
            changes = [exact_difference(self.lab.any_node().ask(*query.request(), NO_STORE), before) for _ in range(2)]
            self.lab.verdict("settled answer", changes[0] or changes[1], f"the same query as before a node was restarted: {query}")
        query = Query("sum(container_memory_bytes)", self.lab.start, self.lab.present, 2000, 20_000)
        answers = [self.lab.any_node().ask(*query.request(), NO_STORE) for _ in range(2)]
        self.lab.verdict("repeated answer", exact_difference(*answers), f"the same query twice: {query}")
        self.past = [(query, answers[0])]

    def check_list(self) -> None:
        """A list has all that has a sample in the range. Chunks and heads may add what has one at another time."""
        rng, query = self.lab.rng, self.random_query(True)
        label, limit = rng.choice(GRAMMAR["label"] + ["__name__"]), rng.choice([0, 0, 1, 5, 300])
        path, selectors = (
            rng.choice(["series", "labels", f"label/{label}/values"]),
            [self.random_text("selector") for _ in range(rng.choice([1, 1, 2]))],
        )
        params = {"match[]": selectors, "start": query.start / 1000, "end": query.end / 1000}

        def entries(series: list[Json]) -> set[str]:
            return (
                {json.dumps(one, sort_keys=True) for one in series}
                if path == "series"
                else {name for one in series for name in one}
                if path == "labels"
                else {one[label] for one in series if label in one}
            )

        lasts = [query._replace(text=f"last_over_time({selector}[{query.end - query.start + 1}ms])", step=0) for selector in selectors]
        judge = self.lab.prometheus or self.lab.nodes[0]
        least = entries([row["metric"] for last in lasts for row in judge.ask(*last.request(), NO_STORE)["data"]["result"]])
        most = entries(judge.ask("series", {"match[]": selectors}, NO_STORE)["data"])
        answer = self.lab.any_node().ask(path, params | {"limit": limit})
        listed = answer.get("data", [])
        got = entries(listed) if path == "series" else set(listed)
        problems = {
            answer.get("error"): "error" in answer,
            "an entry twice": len(got) < len(listed),
            "over the limit": 0 < limit < len(got),
            "not sorted": path != "series" and listed != sorted(listed),
            f"has {sorted(got - most)[:3]}": got - most and "deletions" not in self.lab.traits,
            f"lacks {sorted(least - got)[:3]}": least - got and not (len(got) == limit and answer.get("warnings")),
        }
        self.lab.verdict("list", ", ".join(text for text, holds in problems.items() if holds), f"{path} {params} limit={limit}")

    def check_rules(self) -> None:
        """The rules run ten minutes before the last samples. Most read few series, so that they share their selects."""
        groups = [
            [self.random_text(self.lab.rng.choice(["panel", "vector"])) for _ in range(8)]
            for _ in range(min(16, 1 + self.lab.args.queries // 80))
        ]

        def narrow(match: re.Match[str]) -> str:
            return f"{match[1]}{{pod=~'pod-{self.lab.rng.choice('1113')}[0-4]-.*'" + ("," if match[2] else "}")

        names = "|".join(set(GRAMMAR["floats"] + GRAMMAR["native"] + ["wide_total"]))
        groups = [
            [
                re.sub(rf"(?<![|'\w])({names})\b(\{{)?", narrow, text) if at else text
                for at, text in enumerate(group)
                if not re.search(r"\{job='job1'\}\)|'\.\+', ", text)
            ]
            + ["vector(1)"]
            for group in groups
        ]
        offset = now() - self.lab.present + 10 * MINUTE
        self.lab.load_rules(
            [
                {
                    "name": f"g{g}",
                    "interval": "4s",
                    "query_offset": f"{offset}ms",
                    "rules": [{"record": f"rule:{g}:{r}", "expr": text} for r, text in enumerate(group)],
                }
                for g, group in enumerate(groups)
            ]
        )
        time.sleep(25)
        node, times = self.lab.any_node(), []
        for g, group in enumerate(groups):
            times.append(
                [
                    round(t * 1000)
                    for _, t in points(node.ask("query", {"query": f"rule:{g}:{len(group) - 1}[1h]", "time": self.lab.present / 1000}))
                ]
            )
            self.lab.verdict("rule group", not times[g] and "has recorded nothing", f"g{g}")
        self.lab.load_rules([])
        for g, group in enumerate(groups):
            for (r, text), t in itertools.product(enumerate(group[:-1]), times[g][-4:-1]):
                query = Query(text, t, t, 0)
                wanted = self.lab.nodes[0].ask(*query._replace(text=f"label_replace({text}, '__name__', 'rule:{g}:{r}', '', '')").request())
                if "error" not in wanted:
                    got = node.ask(*query._replace(text=f"rule:{g}:{r}").request())
                    self.lab.verdict("recorded result", unequal_points(points(got), points(wanted)), f"rule:{g}:{r} {query}")
