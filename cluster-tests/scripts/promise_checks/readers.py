"""The checks that run while nodes fail."""

import random

from probes import Json, now
from promise_checks.cluster import Node, any_node, is_warned, outages
from promise_checks.encoding import Series
from promise_checks.model import QUERIES, model, window
from promise_checks.peers import extra, phases, scrapes
from promise_checks.settings import ARGS, LOOKBACK, SCRAPE, SLOPE, T0, WIDTH
from promise_checks.verdicts import lock, readers_stop, state, verdict


def rows(data: Json) -> dict[Series, dict[int, float]]:
    """The values by series and time. Neither may be there twice."""
    found = {}
    for row in data["result"]:
        points = row.get("values") or row.get("histograms") or [row.get("value") or row["histogram"]]
        values = {round(t * 1000): float(v["count"] if isinstance(v, dict) else v) for t, v in points}
        labels = tuple(sorted(row["metric"].items()))
        verdict("no series or time twice in an answer", (labels in found or len(values) < len(points)) and row)
        found[labels] = values
    return found


def evaluate(node: Node, rng: random.Random, query: str, step: int) -> tuple[str, dict[int, dict[Series, float]], int]:
    """Asks at one or several times. Returns a description, the answer for each time, and when the query began."""
    began, end = now(), now() - rng.choice([0, 0, 3000, 8000, 25_000, rng.randrange(now() - T0)])
    if rng.random() < 0.5:
        times, data = [end], node.ask("query", {"query": query, "time": end / 1000})
    else:
        end, headers = end // step * step, rng.choice([{}, {}, {"Cache-Control": "no-store"}])
        times = list(range(end - rng.choice([3, 8]) * step, end + 1, step))
        data = node.ask("query_range", {"query": query, "start": times[0] / 1000, "end": end / 1000, "step": step / 1000}, headers)
    found = rows(data) if data else {}
    answers = {t: {labels: values[t] for labels, values in found.items() if t in values} for t in times} if data else {}
    if len(times) > 1 and is_warned():
        answers = {t: values for t, values in answers.items() if values}
    return f"{node.name} {query} over {times[0] - T0}..{end - T0}", answers, began


def check_aggregate(node: Node, rng: random.Random) -> None:
    query, names, width, expect, grows = rng.choice(QUERIES)
    what, answers, began = evaluate(node, rng, query, 10_000)
    ended = now()
    for t, got in answers.items():
        with lock:
            must = [window(name, t - width, t, lambda one: one.acked < began) for name in names]
            may = [window(name, t - width, t, lambda one: one.sent <= ended) for name in names]
        if must == may or grows:
            low = expect(t, *must)
            high = low if must == may else expect(t, *may)
            wrong = [k for k in {*got, *low} if k not in high or not low.get(k, 0) * (1 - 1e-9) <= got.get(k, 0) <= high[k] * (1 + 1e-9)]
            problems = [f"{what} at {t - T0}: {k} is {got.get(k)}, not {low.get(k)}..{high.get(k)}" for k in wrong]
            verdict("aggregations of pushed series", problems and problems[0])


def check_raw(node: Node, rng: random.Random, name: str | None = None) -> None:
    """One series or a small metric; with `name`, all that this metric ever had."""
    i = str(rng.randrange(240)) if not name and rng.random() < 0.5 else None
    seconds = 3600 if name else rng.choice([20, 60, 600])
    name = name or rng.choice(["pushed_total", "pushed_late"] if i else ["pushed_odd", "pushed_latency", "pushed_pod", "pushed_fresh"])
    query, began = name + (f'{{i="{i}"}}' if i else "") + f"[{seconds}s]", now()
    if not (data := node.ask("query", {"query": query, "time": began / 1000})):
        return
    ended, got = now(), {(labels, t, repr(v)) for labels, values in rows(data).items() for t, v in values.items()}
    with lock:
        known = [
            ((labels, t, repr(float(sum(v)) if isinstance(v, tuple) else v)), one)
            for labels, samples in model[name].items()
            if not i or ("i", i) in labels
            for t, v, one in samples
            if began - seconds * 1000 < t <= began
        ]
    lost = [sample for sample, one in known if one.acked < began and sample not in got]
    invented = got - {sample for sample, one in known if one.sent <= ended}
    verdict("acknowledged samples are in the answer", lost and f"{node.name} {query} lacks {len(lost)}, as {lost[0]}")
    verdict("nothing that was never written", invented and f"{node.name} {query} has {len(invented)}, as {min(invented)}")


def check_labels(node: Node, rng: random.Random) -> None:
    name, label = rng.choice([("pushed_pod", "pod"), ("pushed_fresh", "id")])
    began, start, is_series = now(), rng.randrange(T0, now()), rng.random() < 0.5
    data = node.ask("series" if is_series else f"label/{label}/values", {"match[]": name, "start": start / 1000, "end": began / 1000})
    if data is not None:
        got = [row[label] for row in data] if is_series else data
        with lock:
            lost = {dict(labels)[label] for labels in window(name, start, began, lambda one: one.acked < began and not is_warned())} - set(
                got
            )
            invented = set(got) - {dict(labels)[label] for labels in model[name]}
        verdict(
            "series and label values",
            (lost or invented or len(set(got)) < len(got)) and f"{node.name} {name}: lacks {lost}, invents {invented}",
        )


def check_scraped(node: Node, rng: random.Random) -> None:
    kind = rng.choice(["count", "sum", "samples"])
    query = {
        "count": "count by (instance) (scraped_total)",
        "sum": "sum by (instance) (scraped_total)",
        "samples": "sum by (instance) (count_over_time(scraped_total[20s]))",
    }[kind]
    what, answers, began = evaluate(node, rng, query, 5000)
    for t, got in answers.items():
        wrong = []
        for target in phases if t > state.began and not any(t in outage for outage in outages) else []:
            (must, may), value = scrapes(target, t - 20_000, t, began), got.get((("instance", target),), 0)
            if kind == "samples":
                allowed = [n * WIDTH for n in range(len(must), len(may) + 1)]
            elif must and must[-1] == (t - T0 - phases[target]) // SCRAPE - (t > began - 2500 - SCRAPE and must[-1] != may[-1]):
                allowed = [WIDTH if kind == "count" else sum(range(WIDTH)) + 1000 * WIDTH * k for k in may if k >= must[-1]]
            else:
                continue
            if not any(0 <= value - x - ARGS.plant < 0.9 for x in allowed):
                wrong.append(f"{target} is {value}, not one of {allowed}")
        verdict("aggregations of scraped series", wrong and f"{what} at {t - T0}: {wrong}")


def check_rate(node: Node, rng: random.Random) -> None:
    """Missing scrapes at the ends of the range can make the rate smaller. Nothing can make it larger."""
    what, answers, began = evaluate(node, rng, "rate(scraped_requests_total[30s])", 5000)
    for t, got in answers.items():
        wrong = []
        for target in phases:
            value = got.get((("instance", target), ("job", "steady")), 0) + ARGS.plant
            is_whole = len(scrapes(target, t - 30_000, t, began)[0]) == 30_000 // SCRAPE
            if not SLOPE * 0.999 * is_whole <= value <= SLOPE * 1.001:
                wrong.append(f"{target} has {value:.1f}")
        verdict("the rate of a counter is its slope", wrong and f"{what} at {t - T0}: not {SLOPE}, but {wrong}")


def check_scraped_raw(node: Node, _rng: random.Random, only: str = "") -> None:
    began, query = now(), f'scraped_tick{{instance="{only}"}}[20m]' if only else "scraped_tick[1h]"
    if data := node.ask("query", {"query": query, "time": began / 1000}):
        found = {dict(labels)["instance"]: values for labels, values in rows(data).items()}
        for target, phase in [(only, phases[only])] if only else phases.items():
            got = found.get(target, {})
            lost = [k for k in scrapes(target, state.began, began, began)[0] if T0 + phase + k * SCRAPE not in got]
            wrong = [(t - T0, k) for t, k in got.items() if t != T0 + phase + k * SCRAPE]
            verdict(
                "scraped samples are in the answer, at their times", (lost or wrong) and f"{node.name} {target} lacks {lost}, wrong {wrong}"
            )


def check_extra(node: Node, _rng: random.Random) -> None:
    began, (since, is_there) = now(), extra[-1]
    query = {"query": "count(scraped_extra)", "time": began / 1000}
    if began > since + 2 * SCRAPE + 3000 and (data := node.ask("query", query)) and extra[-1][0] == since:
        got = [row["value"][1] for row in data["result"]]
        verdict(
            "targets come and go with a reload",
            got != ["30"] * is_there and f"{node.name} counts {got}, {began - since} ms after the reload",
        )


def check_recorded(node: Node, _rng: random.Random) -> list[int] | None:
    if data := node.ask("query", {"query": "pushed:count[1h]", "time": now() / 1000}):
        got = {t: v for values in rows(data).values() for t, v in values.items() if t > state.began}
        wrong = [(t - T0, v) for t, v in got.items() if v != 320 and is_fed(t)]
        verdict("a rule records right values", wrong and f"{node.name}: {wrong[:5]}")
        return sorted(got)


def is_fed(t: int) -> bool:
    """Whether the steady series had an acknowledged sample within the lookback at this time."""
    with lock:
        return bool(window("pushed_weight", t - LOOKBACK, t, lambda one: one.acked < t))


def read(seed: int) -> None:
    rng = random.Random(seed)
    checks = [check_aggregate] * 6 + [check_scraped] * 4 + [check_raw] * 3 + [check_rate] * 2
    checks += [check_labels, check_scraped_raw, check_extra, check_recorded]
    while not readers_stop.wait(0.2):
        rng.choice(checks)(any_node(rng), rng)
