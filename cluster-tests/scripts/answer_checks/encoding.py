"""Native histograms and staleness markers in remote write 1.0."""

import itertools
import struct

from remote_write import encode_sample, field, varint

# A float, a histogram without its time, or None for a staleness marker.
Value = float | bytes | None
Sample = tuple[int, Value]

STALE = struct.pack("<Q", 0x7FF0000000000002)
double = struct.Struct("<d").pack


def zigzag(n: int) -> bytes:
    return varint(n << 1 if n >= 0 else ~n << 1 | 1)


def packed_sample(t: int, value: Value) -> bytes:
    if isinstance(value, bytes):
        return field(4, value + b"\x78" + varint(t))
    return field(2, b"\x09" + STALE + b"\x10" + varint(t)) if value is None else encode_sample(t, value)


def packed_series(labels: bytes, samples: list[Sample]) -> list[bytes]:
    """One series of a request for each run of floats or of histograms."""
    runs = itertools.groupby(samples, lambda sample: type(sample[1]) is bytes)
    return [labels + b"".join(packed_sample(*sample) for sample in run) for _, run in runs]


def packed_buckets(number: int, buckets: dict[int, int]) -> bytes:
    spans, deltas, after, before = [], b"", 0, 0
    for index, count in sorted(buckets.items()):
        if not spans or index != after:
            spans.append([index - after, 0])
        spans[-1][1] += 1
        deltas, after, before = deltas + zigzag(count - before), index + 1, count
    return b"".join(field(number, b"\x08" + zigzag(gap) + b"\x10" + varint(n)) for gap, n in spans) + field(number + 1, deltas)
