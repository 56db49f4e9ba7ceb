"""Draws the pushed series: resets, gaps, late samples, odd floats and changing types."""

import collections
import itertools
import math
import random
from collections.abc import Iterator, Sequence

from answer_checks.encoding import Sample, Value, double, packed_buckets, zigzag
from answer_checks.shapes import HOUR, MINUTE, PODS, WIDE
from remote_write import Labels, encode_labels, field, varint


def counter(rng: random.Random, step: float) -> Iterator[float]:
    total, busy = rng.choice([0, 0, 10**9]), rng.choice([0, 0.05, 1, 1, 1])
    while True:
        total = 0 if rng.random() < 0.004 else total + (rng.random() < busy) * int(rng.random() * 200) * step
        yield total


def gauge(rng: random.Random, choices: Sequence[int], changes: float) -> Iterator[float]:
    value = rng.choice(choices)
    while True:
        value = rng.choice(choices) if rng.random() < changes else value
        yield value


def odd(rng: random.Random) -> Iterator[float]:
    share = rng.choice([0, 0, 0, 0.01, 0.3])
    while True:
        yield rng.choice([math.nan, math.inf, -math.inf, 0.0, -0.0, 2.0**53, 1e-9]) if rng.random() < share else rng.gauss(0, 50)


def classic_bucket(seed: float, position: int) -> Iterator[float]:
    rng, total = random.Random(seed), 0
    while True:
        draw = rng.random()
        total = 0 if draw < 0.004 else total + int(9 * draw * (position + 1) ** draw)
        yield total


def histogram(rng: random.Random, is_custom: bool = False, is_gauge: bool = False) -> Iterator[bytes]:
    # How the zero bucket is interpolated depends on whether a chunk has negative buckets, even empty ones. So all have some, or none.
    signs = [1] * 30 + [0] + [-1] * (rng.random() < 0.3)
    while True:  # Each round is a reset.
        bounds = rng.choice([[0.1, 0.5, 1, 5]] * 9 + [[0.1, 0.25, 1, 5, 10]]) if is_custom else []
        schema, threshold = (-53, 0) if is_custom else (rng.choice([0, 1, 1, 2]), rng.choice([2.0**-128] * 5 + [0.125]))
        sides, zero, total, most = (
            [collections.Counter(), collections.Counter([0] * (-1 in signs and not is_custom))],
            0,
            0.0,
            rng.choice([1, 3, 6, 6]),
        )
        for _ in range(1 if is_gauge else rng.randrange(1, 400)):
            for _ in range(rng.randrange(most)):
                value = rng.lognormvariate(-0.5, 1) * rng.choice(signs)
                total += value
                if is_custom:
                    sides[0][sum(bound < value for bound in bounds)] += 1
                elif abs(value) <= threshold:
                    zero += 1
                else:
                    sides[value < 0][math.ceil(math.log2(abs(value)) * 2**schema)] += 1
            if schema > 0 and rng.random() < 0.01:
                schema, sides = schema - 1, [collections.Counter((index + 1) // 2 for index in side.elements()) for side in sides]
            yield (
                b"\x08"
                + varint(zero + sides[0].total() + sides[1].total())
                + b"\x19"
                + double(total)
                + b"\x20"
                + zigzag(schema)
                + b"\x29"
                + double(threshold)
                + b"\x30"
                + varint(zero)
                + packed_buckets(8, sides[1])
                + packed_buckets(11, sides[0])
                + b"\x70\x03" * is_gauge
                + (field(16, b"".join(map(double, bounds))) if bounds else b"")
            )


def shifting(rng: random.Random) -> Iterator[Value]:
    while True:
        kinds = [counter(rng, 1), counter(rng, 1), histogram(rng), histogram(rng, is_custom=True), histogram(rng, is_gauge=True)]
        yield from itertools.islice(rng.choice(kinds), rng.randrange(1, 60))


def pod_labels(number: int, life: int) -> Labels:
    return {"namespace": f"ns{number % 5}", "pod": f"pod-{number}-{life}", "job": f"job{number % 3}", "instance": f"host{number}:{life}"}


def pod_metrics(rng: random.Random, number: int) -> Iterator[tuple[str, Labels, int, Iterator[Value]]]:
    """Name, further labels, seconds between samples (0: the exporter gives irregular times) and values."""
    for code, method in itertools.product(["200", "404", "500"], ["get", "put"]):
        yield "http_requests_total", {"code": code, "method": method}, 30, counter(rng, 1)
    for container in ["app", "proxy", ""]:
        yield "container_cpu_seconds_total", {"container": container}, 0, counter(rng, 0.013)
        yield "container_memory_bytes", {"container": container}, 0, gauge(rng, range(0, 2**32, 4096), 0.5)
        yield "container_info", {"container": container, "image": f"v{rng.randrange(12)}"}, 120, itertools.repeat(1)
    seed = rng.random()
    for position, le in enumerate(["0.1", "0.5", "1.0", "5.0", "+Inf"]):
        yield "request_seconds_bucket", {"le": le}, 60, classic_bucket(seed, position)
    for method in ["get", "put", "löschen"]:
        yield "rpc_seconds", {"method": method}, 60, histogram(rng)
        yield "queue_seconds", {"method": method}, 120, histogram(rng, is_custom=True)
        yield "shifting", {"method": method}, 120, shifting(rng)
        yield "odd_value", {"method": method, "Zone": rng.choice(["", "a", "b\nc"])}, 60, odd(rng)
        yield "process.state", {"k8s.phase": method}, 60, gauge(rng, [0, 0, 1, 2], 0.05)
    yield "up", {}, 30, gauge(rng, [0, 1, 1, 1, 1], 0.1)
    yield "pod_info", {"node": f"node{number % 7}"}, 60, itertools.repeat(1)
    yield "target_info", {"version": f"1.{rng.randrange(12)}"}, 120, itertools.repeat(1)


def timed(
    rng: random.Random, values: Iterator[Value], first: int, last: int, seconds: int, gaps: list[range], has_markers: bool
) -> Iterator[Sample]:
    t, is_live = first, False
    while t < last:
        value, was_live, is_live = next(values), is_live, not gaps or not any(t in gap for gap in gaps)
        if is_live or (was_live and has_markers):
            yield t, value if is_live else None
        t += seconds * 1000 or 20_000 + int(rng.random() * 50_000)
    if is_live and has_markers:
        yield t, None


class Series:
    def __init__(self, labels: Labels, samples: Iterator[Sample], late_share: float = 0) -> None:
        self.labels, self.packed, self.samples, self.late_share = labels, encode_labels(labels), samples, late_share
        self.next, self.late = next(samples, None), []

    def take(self, rng: random.Random, end: int) -> list[Sample]:
        """The samples up to `end`. Some are kept for the next call."""
        due, self.late = self.late, []
        while self.next and self.next[0] <= end:
            (self.late if self.late_share and rng.random() < self.late_share else due).append(self.next)
            self.next = next(self.samples, None)
        return due


def all_series(rng: random.Random, start: int, end: int) -> Iterator[Series]:
    for number in range(PODS):
        first = start + rng.choice([0, rng.randrange(30_000)])  # Some samples lie exactly on the edges of windows.
        for life in itertools.count():
            if first >= end:
                break
            last = first + (9 * HOUR if number % 3 else rng.choice([1, 4, 20, 45, 150]) * MINUTE)
            gaps = [range(t, t + rng.choice([1, 3, 12]) * MINUTE) for t in rng.sample(range(start, end), rng.choice([0, 0, 1, 4]))]
            has_markers, late_share = rng.random() < 0.8, rng.choice([0] * 10 + [0.05, 0.5])
            for name, labels, seconds, values in pod_metrics(rng, number):
                samples = timed(rng, values, first, last, seconds, gaps, has_markers and seconds)
                yield Series({"__name__": name, **pod_labels(number, life), **labels}, samples, late_share)
            first = last + rng.choice([-1, 0, 1, 14]) * 30_000
    for number in range(WIDE):
        labels = {"__name__": "wide_total", **pod_labels(number % PODS, 0), "id": str(number), "code": str(200 + number % 4 * 100)}
        yield Series(labels, timed(rng, counter(rng, 0.1), end - 40 * MINUTE + number * 20, end - number % 9 * MINUTE, 240, [], True))
