"""Compares answers: exactly between nodes of Koios, and within what PromQL leaves open against Prometheus."""

import math
import re
from collections.abc import Callable
from typing import Any

from answer_checks.query import Query
from probes import Json, Problem

Points = dict[tuple[str, float], Any]


def points(answer: Json) -> Points:
    """{(labels, time): the text of a float, or a histogram}"""
    data, found = answer["data"], {}
    for row in data["result"] if data["resultType"] in ("vector", "matrix") else [{"metric": {}, "value": data["result"]}]:
        labels = str(row["metric"])
        for t, value in row.get("values", []) + row.get("histograms", []) + [row[key] for key in ("value", "histogram") if key in row]:
            found[labels + " twice" * ((labels, t) in found), t] = value
    return found


def numbers_of(histogram: Json) -> Json:
    buckets = [bucket for bucket in histogram.get("buckets", []) if bucket[0] != 3 or float(bucket[3]) > 0]  # Prometheus hides the others.
    return {
        "count": histogram["count"],
        "sum": histogram["sum"],
        **{f"{float(low):.12g} {float(high):.12g}": n for _, low, high, n in buckets},
    }


def is_close(a: Any, b: Any, tolerance: float, floor: float = 0.0) -> bool:
    if type(a) is dict and type(b) is dict:
        a, b = numbers_of(a), numbers_of(b)
        floor = tolerance * max([1] + [abs(float(v)) for v in a.values() if math.isfinite(float(v))])
        return all(is_close(a.get(key, "0"), b.get(key, "0"), tolerance, floor) for key in a.keys() | b.keys())
    return a == b or (type(a) is type(b) is str and math.isclose(float(a), float(b), rel_tol=tolerance, abs_tol=floor))


def unequal_points(got: Points, wanted: Points, are_close: Callable[[Any, Any], bool] = lambda a, b: False) -> Problem:
    wrong = sorted(key for key in got.keys() | wanted.keys() if (a := got.get(key)) != (b := wanted.get(key)) and not are_close(a, b))
    return (
        wrong
        and f"{len(wrong)} of {len(wanted)} points, as {wrong[0]}: {got.get(wrong[0])!s:.300} instead of {wanted.get(wrong[0])!s:.300}"
    )


def exact_difference(got: Json, wanted: Json) -> Problem:
    """What two answers of Koios differ in, if anything."""
    if "error" in got or "error" in wanted:
        return got != wanted and f"{got.get('error', 'a result'):.400} instead of {wanted.get('error', 'a result'):.400}"
    if got is not wanted and got["data"] != wanted["data"]:
        return unequal_points(points(got), points(wanted)) or "another order"
    notes = [
        {note for note in one.get("warnings", []) + one.get("infos", []) if "conflicting counter resets" not in note}
        for one in (got, wanted)
    ]
    return notes[0] != notes[1] and f"the notes {sorted(notes[0] - notes[1])[:2]} instead of {sorted(notes[1] - notes[0])[:2]}"


FREE = "differs as it may"
# Known differences from Prometheus 3.12, which is "it" here. Each pattern is for the start of a query.
UNJUDGED = re.compile(
    "|".join(
        [
            # Equal histograms differ for it if they have other empty buckets.
            r"(changes\(|\(.*\) [=!]= ).*(rpc_seconds|queue_seconds|shifting)",
            # It is 0 in a range query with one step.
            r"step\(\)",
            # It overlooks some resets of gauges that only buckets show.
            r"(resets|i?rate|increase|histogram_(count|sum|avg))\((.*shifting|\(.*(rpc|queue)_seconds)",
            # It finds fewer info series beside an offset or a short range.
            r"info\(.*(offset|@|\[)",
            # In a range query it fills only the first step.
            r"\(.* group_left \(\) fill",
            # It gives 0 for empty buckets whose bounds descend. Prometheus 3.14 gives NaN, as Koios does.
            r"histogram_fraction\(.*request_seconds_bucket",
            # They round in another order, which shows beside 2^53.
            r"\w+\(odd_value.*(anchored|smoothed)\)",
            # The empty buckets of a chunk become NaN.
            r"(?=.*\((-?Inf|NaN)\))\(.*(rpc_seconds|queue_seconds|shifting)",
            # It sorts NaN first. Prometheus 3.14 returns NaN, as Koios does.
            r"mad_over_time\(.*odd_value",
        ]
    )
)


def difference(query: Query, got: Json, wanted: Json) -> Problem:
    """What Koios' answer differs in from that of Prometheus: nothing, FREE, or a text."""
    if "error" in got or "error" in wanted:
        if "grouping labels must ensure" in wanted.get("error", "") and re.search(r"\) [<>=!]+ (on|ignoring) ", query.text):
            return FREE  # Koios does not count the duplicates that a comparison removes.
        return ("error" in got) != ("error" in wanted) and exact_difference(got, wanted)
    if got["data"] == wanted["data"]:
        return None
    operator, both = re.match(r"\w*", query.text)[0], (points(got), points(wanted))
    if both[0] == both[1]:
        order = [
            list(one) if "label" in operator else [str(float(v) + 0) for v in one.values()] for one in both if operator.startswith("sort")
        ]
        return not query.step and order and order[0] != order[1] and "another order"
    if operator in ("topk", "bottomk", "limitk"):
        ranks = [sorted((t, operator != "limitk" and str(float(v) + 0)) for (_, t), v in one.items()) for one in both]
        if ranks[0] == ranks[1]:
            return FREE
    tolerance = (1e-4, 1e-6) if operator in ("stddev", "stdvar") else (1e-12, 1e-15)  # A variance depends on the order of its series.
    return unequal_points(*both, lambda a, b: is_close(a, b, *tolerance)) or FREE
