"""The checks that run after the last fault."""

import collections
import itertools
import json
import math
import random

from probes import Json, now, wait_for
from promise_checks.cluster import is_warned, nodes, outages
from promise_checks.faults import HARSH
from promise_checks.model import QUERIES, model, series
from promise_checks.peers import alerts, phases, received, scrapes, served
from promise_checks.readers import check_raw, check_recorded, check_scraped_raw, is_fed, rows
from promise_checks.settings import ARGS, GROUPS, SCRAPE, T0
from promise_checks.verdicts import counts, state, verdict
from promise_checks.writers import pair_writes


def check_end(ended: int) -> None:
    rng = random.Random(ARGS.seed)
    everything = {"start": T0 / 1000, "end": ended / 1000, "step": 7}
    is_whole = wait_for(
        lambda: all(n.ask("query_range", {"query": "count(pushed_total)", **everything}) and not is_warned() for n in nodes), 45
    )
    verdict(
        "answers are complete again at the end",
        not is_whole and not state.lost and nodes[0].call("/api/v1/query?query=pushed_weight[1h]")[1][-600:],
    )
    check_all_nodes(everything, rng)
    check_schedules(ended, is_whole, rng)
    check_future()
    check_pair(ended)
    check_remote_write(ended)
    check_alerts(ended)


def disagreement(answers: dict[str, list[str]]) -> str:
    """Who gave which answer, and where it first differs from the most common one. `answers` has the sources of each."""
    usual, *others = sorted(answers, key=lambda text: -len(answers[text]))

    def points(text: str) -> dict[tuple[int, str], str]:
        return {(round(t * 1000) - T0, str(row["metric"])): v for row in json.loads(text) for t, v in row.get("values", [])}

    wanted, details = points(usual), []
    for got in map(points, others):
        wrong = sorted(key for key in got.keys() | wanted.keys() if got.get(key) != wanted.get(key))
        details.append(
            f"{len(wrong)} points, as {wrong[0]}: {got.get(wrong[0])} instead of {wanted.get(wrong[0])}" if wrong else "order or form"
        )
    return " against ".join(f"[{', '.join(answers[text])}]" for text in [usual, *others]) + "; they differ in " + "; in ".join(details)


def check_all_nodes(everything: Json, rng: random.Random) -> None:
    answers: dict[str, dict[str, list[str]]] = collections.defaultdict(dict)
    for node in nodes:
        for name in list(model):
            check_raw(node, rng, name)
        check_scraped_raw(node, rng)
        for query in [q[0] for q in QUERIES] + [
            "sum(scraped_total)",
            "sum by (instance) (rate(scraped_total[20s]))",
            "pair_tick",
            "pushed:count",
        ]:
            for kind, headers in (("cached", {}), ("fresh", {"Cache-Control": "no-store"})):
                if (data := node.ask("query_range", {"query": query, **everything}, headers)) and not is_warned():
                    answers[query].setdefault(json.dumps(data["result"]), []).append(f"{node.name} {kind}")
    for query, different in answers.items():
        verdict(
            "the same answer on every node at the end",
            len(different) > 1 and f"{len(different)} answers to {query}: {disagreement(different)}",
        )


def check_schedules(ended: int, is_whole: bool, rng: random.Random) -> None:
    times = check_recorded(nodes[0], rng) or []
    gaps = [
        (a - T0, b - T0)
        for a, b in itertools.pairwise(times)
        if b - a != 2000 and b < ended and is_fed(a + 2000) and not any(a + 2000 in outage for outage in outages)
    ]
    verdict("a recorded series has no gap", is_whole and (gaps or not (times or state.lost)) and f"gaps: {gaps}")
    if not {"kill-all", "blind"} & set(ARGS.faults.split(",")):
        gaps = [
            (target, k)
            for target in phases
            for k in range((state.began - T0) // SCRAPE, (ended - T0) // SCRAPE)
            if not served.get((target, k))
        ]
        verdict("each scheduled scrape is made", "two-zones" not in ARGS.faults and gaps)


def check_future() -> None:
    """What was scraped under a fast clock gives wrong values and rates when its time comes, which is after the run."""
    if data := nodes[0].ask("query", {"query": "scraped_tick[9h]", "time": now() / 1000 + 9 * 3600 + 10}):
        ahead = [(t - now()) // 1000 for values in rows(data).values() for t in values]
        verdict("no scrape is stored with a time of the future", ahead and f"{len(ahead)} are, from {min(ahead)} s ahead")


def check_pair(ended: int) -> None:
    if data := nodes[0].ask("query", {"query": "pair_tick[1h]"}):
        stored = collections.Counter(int(v) for values in rows(data).values() for v in values.values())
        twice = sorted(k for k, n in stored.items() if n > 1)
        lost = [
            k
            for k, one in pair_writes["a"].items()
            if k in pair_writes["b"] and max(one.acked, pair_writes["b"][k].acked) < ended and k not in stored
        ]
        counts["ticks of the HA pair stored twice"], counts["ticks of the HA pair lost"] = len(twice), len(lost)
        verdict(
            "an HA pair is stored once, but for a failover", any({k + 1, k + 2, k + 3} <= set(twice) for k in twice) and f"twice: {twice}"
        )
        verdict("an HA pair has no gap", lost and f"both senders were acknowledged for the ticks {lost}")


def check_remote_write(ended: int) -> None:
    sent = [
        (labels, t, v, one)
        for name in ("pushed_pod", "pushed_odd", "pushed_fresh", "pushed_late", "pushed_total")
        for labels, samples in model[name].items()
        if len(dict(labels).get("i", "")) < 2
        for t, v, one in samples
        if t > state.began
    ]
    due = [(labels, t) for labels, t, _, one in sent if one.acked < math.inf]
    due += [
        (series("scraped_tick", instance=target, job="steady"), T0 + phase + k * SCRAPE)
        for target, phase in phases.items()
        for k in scrapes(target, state.began, ended, ended)[0]
    ]
    wait_for(lambda: all(key in received for key in due), 40)
    lost = sorted((t - T0, labels) for labels, t in due if (labels, t) not in received)
    wrong = [(labels, t - T0) for labels, t, v, _ in sent if any(x != v for x in received.get((labels, t), []))]
    counts["samples due at the receiver"], counts["samples that the receiver got again"] = (
        len(due),
        sum(len(received.get(key, [])) > 1 for key in due),
    )
    verdict("remote write sends every sample", lost and f"{len(lost)} of {len(due)} are missing: {lost[:40]}")
    verdict("remote write sends right values", wrong[:5])


def check_alerts(ended: int) -> None:
    for key in [("Always", None)] + [("Watchdog", str(group)) for group in range(GROUPS * ARGS.has_sickness)]:
        sent = [a for a in alerts[key] if state.began < a[0] < ended]
        lapses = [
            f"{ip} sent at {at - T0} the end {ends - T0:.0f}"
            for (at, ends, ip), following in itertools.pairwise([*sent, (ended,)])
            if ends < following[0] and not {"kill-all", "blind"} & set(ARGS.faults.split(","))
        ]
        verdict("a firing alert never lapses", (lapses or not sent) and f"{key} resolved or run out: {lapses}")
    verdict(
        "no false alert",
        "blind" not in ARGS.faults and [(at - T0, ip) for at, ends, ip in alerts["Never", None] if state.began < at < min(ends, ended)][:5],
    )
    for labels, [(t, _, one)] in model["pushed_fresh"].items():
        if dict(labels)["id"][-1] in "05" and state.began < t and one.acked < min(t + 5000, ended - 5000):
            fired = [at for at, ends, _ in alerts["Fresh", dict(labels)["id"]] if ends > at]
            counts["longest delay of an alert, s"] = max(
                counts["longest delay of an alert, s"], (fired[0] - one.acked) // 1000 if fired else 0
            )
            verdict(
                "a condition of 20 s raises its alert", not fired and not set(HARSH) & set(ARGS.faults.split(",")) and f"none for {t - T0}"
            )
