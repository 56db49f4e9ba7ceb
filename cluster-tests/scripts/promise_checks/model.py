"""The pushed samples, each with the write that carried it, and the answers that follow from them."""

import bisect
import collections
import itertools
import math
from collections.abc import Callable

from probes import now
from promise_checks.encoding import Series, Value
from promise_checks.settings import LOOKBACK


class Write:
    acked = math.inf

    def __init__(self) -> None:
        self.sent = now()


Window = dict[Series, list[tuple[int, Value]]]

# By the name of the metric. Samples are sorted by time.
model: dict[str, dict[Series, list[tuple[int, Value, Write]]]] = collections.defaultdict(dict)


def series(name: str, **labels: object) -> Series:
    return tuple(sorted({"__name__": name, **{k: str(v) for k, v in labels.items()}}.items()))


def window(name: str, start: int, end: int, is_in: Callable[[Write], bool]) -> Window:
    """The samples in (start, end] of the writes that count."""
    found = {}
    for labels, samples in model[name].items():
        part = samples[bisect.bisect_right(samples, start, key=lambda s: s[0]) : bisect.bisect_right(samples, end, key=lambda s: s[0])]
        if part := [(t, v) for t, v, one in part if is_in(one)]:
            found[labels] = part
    return found


def rate(samples: list[tuple[int, float]], start: int, end: int) -> float | None:
    if len(samples) < 2:
        return None
    (t0, v0), (t1, v1) = samples[0], samples[-1]
    rise = v1 - v0 + sum(a for (_, a), (_, b) in itertools.pairwise(samples) if b < a)
    span, usual = t1 - t0, (t1 - t0) / (len(samples) - 1)
    before, after = (gap if gap < usual * 1.1 else usual / 2 for gap in (t0 - start, end - t1))
    if rise > 0:
        before = min(before, span * v0 / rise)
    return rise * (span + before + after) / span / (end - start) * 1000


def grouped(found: Window, value: Callable[..., float | None], by: tuple[str, ...] = ("g",)) -> dict[Series, float]:
    sums = collections.defaultdict(float)
    for labels, samples in found.items():
        if (v := value(samples, dict(labels))) is not None:
            sums[tuple(pair for pair in labels if pair[0] in by)] += v
    return dict(sums)


def last(samples: list[tuple[int, Value]], _labels: object | None = None) -> Value:
    return samples[-1][1]


# Query, the metrics that it reads, its range, the answer from their samples, and whether more samples only make that larger.
QUERIES = [
    ("sum(pushed_total)", ["pushed_total"], LOOKBACK, lambda t, w: grouped(w, last, ()), False),
    ("count by (g) (pushed_total)", ["pushed_total"], LOOKBACK, lambda t, w: grouped(w, lambda *_: 1), True),
    ("sum by (g) (rate(pushed_total[30s]))", ["pushed_total"], 30_000, lambda t, w: grouped(w, lambda s, _: rate(s, t - 30_000, t)), False),
    ("sum by (g) (count_over_time(pushed_total[40s]))", ["pushed_total"], 40_000, lambda t, w: grouped(w, lambda s, _: len(s)), True),
    (
        "sum by (g) (sum_over_time(pushed_late[30s]))",
        ["pushed_late"],
        30_000,
        lambda t, w: grouped(w, lambda s, _: sum(v for _, v in s)),
        True,
    ),
    ("sum by (g) (pushed_late)", ["pushed_late"], LOOKBACK, lambda t, w: grouped(w, last), True),
    (
        "topk(3, pushed_late)",
        ["pushed_late"],
        LOOKBACK,
        lambda t, w: {k: last(w[k]) for k in sorted(w, key=lambda k: -last(w[k]))[:3]},
        False,
    ),
    ("count(pushed_pod)", ["pushed_pod"], LOOKBACK, lambda t, w: grouped(w, lambda *_: 1, ()), True),
    ("count(count_over_time(pushed_fresh[1m]))", ["pushed_fresh"], 60_000, lambda t, w: grouped(w, lambda *_: 1, ()), True),
    ("histogram_count(sum(pushed_latency))", ["pushed_latency"], LOOKBACK, lambda t, w: grouped(w, lambda s, _: sum(last(s)), ()), True),
    (
        "sum by (g) (pushed_total * on (g) group_left pushed_weight)",
        ["pushed_total", "pushed_weight"],
        LOOKBACK,
        lambda t, w, weights: grouped(w, lambda s, labels: last(s) * last(weights[series("pushed_weight", g=labels["g"])])),
        False,
    ),
]
