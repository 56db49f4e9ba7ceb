"""Metrics of HTTP servers as OTLP requests, as native histograms in remote write, and as pages in the protobuf format."""

import functools
import gzip
import itertools
import random
import struct
from collections.abc import Callable

from dashboard_load import encode_histogram, signed
from remote_write import Labels, encode_labels, field, request_body, varint

BOUNDS = [0.005 * 2**n for n in range(12)]
NATIVE_BUCKETS = 40
ROUTES = 20
EXEMPLARS = 10
CUMULATIVE = b"\x10\x02"


def double(number: int, value: float) -> bytes:
    return varint(number << 3 | 1) + struct.pack("<d", value)


def fixed(number: int, value: int) -> bytes:
    return varint(number << 3 | 1) + struct.pack("<Q", value)


def counts(step: int, buckets: int) -> list[int]:
    """Each count grows from step to step, by a random amount."""
    noise = random.Random(step)
    return [int((step + noise.random()) * (n * 7 % 11)) + 1 for n in range(buckets)]


def attributes(number: int, pairs: Labels) -> bytes:
    return b"".join(field(number, field(1, key.encode()) + field(2, field(1, text.encode()))) for key, text in pairs.items())


def otlp_data(kind: str, points: int, step: int, second: int) -> bytes:
    """The field of a metric that has its data points."""
    buckets = counts(step, len(BOUNDS) + 1 if kind == "explicit" else NATIVE_BUCKETS)
    totals = fixed(4, sum(buckets)) + double(5, step * 1.37)
    explicit = field(6, struct.pack(f"<{len(buckets)}Q", *buckets)) + field(7, struct.pack(f"<{len(BOUNDS)}d", *BOUNDS))
    number, attribute_field, value, settings = {
        "sum": (7, 7, double(4, sum(buckets)), CUMULATIVE + b"\x18\x01"),
        "explicit": (9, 9, totals + explicit, CUMULATIVE),
        "exponential": (10, 1, totals + b"\x30" + signed(3) + field(8, field(2, b"".join(map(varint, buckets)))), CUMULATIVE),
    }[kind]
    shared = {"http.request.method": "GET", "http.response.status_code": "200", "url.scheme": "http", "network.protocol.version": "1.1"}
    own = (attributes(attribute_field, shared | {"http.route": f"/api/v1/items/{n}"}) for n in range(points))
    return field(number, b"".join(field(1, fixed(3, second * 10**9) + value + pairs) for pairs in own) + settings)


def otlp(kind: str, metrics: int, points: int, pods: int, at_once: int) -> Callable[[int, int], list[bytes]]:
    """The requests of a step, at a second. Each has `at_once` pods."""

    def requests(step: int, second: int) -> list[bytes]:
        rest = field(2, b"What the metric counts, in one sentence.") + field(3, b"s") + otlp_data(kind, points, step, second)
        scope = field(2, b"".join(field(2, field(1, b"http.server.part%d.duration" % n) + rest) for n in range(metrics)))
        pairs = ({"service.name": f"app-{n % 50}", "service.instance.id": f"{n:032x}", "k8s.pod.name": f"pod-{n}"} for n in range(pods))
        resources = [field(1, field(1, attributes(1, own)) + scope) for own in pairs]
        return [gzip.compress(b"".join(resources[n : n + at_once]), 1) for n in range(0, pods, at_once)]

    return requests


def native(series: int, new_buckets: int) -> Callable[[int, int], list[bytes]]:
    """As `otlp`, for remote write. Each step adds `new_buckets` to each histogram."""
    labels = [encode_labels({"__name__": f"http_{n % 10}_seconds", "pod": f"pod-{n // 10}", "job": "shop"}) for n in range(series)]

    def requests(step: int, second: int) -> list[bytes]:
        sample = encode_histogram(second * 1000, [1] * new_buckets * step + counts(step, NATIVE_BUCKETS))
        return [request_body(one + sample for one in labels[n : n + 1000]) for n in range(0, series, 1000)]

    return requests


@functools.lru_cache(maxsize=4)
def page(kind: str, families: int, step: int, second: int) -> bytes:
    """As client_golang writes it: native histograms keep their classic buckets, and their exemplars are ordered by value."""
    buckets = counts(step, NATIVE_BUCKETS)
    value = b"\x08" + varint(sum(buckets)) + double(2, step * 1.37)
    value += b"".join(field(3, b"\x08" + varint(sum(buckets[: 3 * n])) + double(2, bound)) for n, bound in enumerate(BOUNDS))
    if kind in ("native", "exemplars"):
        value += b"\x28" + signed(3) + double(6, 2**-128) + field(12, b"\x10" + varint(len(buckets)))
        value += b"".join(b"\x68" + signed(b - a) for a, b in itertools.pairwise([0, *buckets]))
    for size, at in sorted((at * 7 % 10, at) for at in range(second - EXEMPLARS, second) if kind == "exemplars"):
        value += field(16, encode_labels({"trace_id": f"{at:032x}"}) + double(2, size) + field(3, b"\x08" + varint(at)))
    number, value = (0, field(3, double(1, sum(buckets)))) if kind == "counter" else (4, field(7, value))
    labels = ({"component": "server", "method": "GET", "route": f"/api/v1/items/{n}", "status": "200"} for n in range(ROUTES))
    metrics = b"".join(field(4, encode_labels(own) + value) for own in labels)
    messages = (field(1, b"http_%d_seconds" % n) + b"\x18" + varint(number) + metrics for n in range(families))
    return b"".join(varint(len(message)) + message for message in messages)
