"""Writes and reads the requests of remote write 1.0."""

import functools
import struct
from collections.abc import Iterator
from typing import Any

from remote_write import encode_labels, encode_sample, field, request_body, varint

Series = tuple[tuple[str, str], ...]
Value = float | tuple[int, int]


@functools.cache
def encoded(labels: Series) -> bytes:
    return encode_labels(dict(labels))


def encode(samples: list[tuple[Series, int, Value]]) -> bytes:
    """`samples` are (labels, time, value); a tuple as value is the two buckets of a native histogram."""
    parts = []
    for labels, t, v in samples:
        if isinstance(v, tuple):
            sample = field(
                4,
                b"\x08"
                + varint(sum(v))
                + b"\x19"
                + struct.pack("<d", sum(v))
                + field(11, b"\x08\x00\x10\x02")
                + b"\x60"
                + varint(2 * v[0])
                + b"\x60"
                + varint(2 * (v[1] - v[0]))
                + b"\x78"
                + varint(t),
            )
        else:
            sample = encode_sample(t, v)
        parts.append(encoded(labels) + sample)
    return request_body(parts)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    n = shift = 0
    while True:
        n, shift, at = n | (data[at] & 127) << shift, shift + 7, at + 1
        if data[at - 1] < 128:
            return n, at


def unsnappy(data: bytes) -> bytes:
    out, at = bytearray(), read_varint(data, 0)[1]
    while at < len(data):
        tag, kind, at = data[at], data[at] & 3, at + 1
        width = (max(0, (tag >> 2) - 59), 1, 2, 4)[kind]
        number, at = int.from_bytes(data[at : at + width], "little"), at + width
        if kind == 0:
            size = (number if width else tag >> 2) + 1
            out += data[at : at + size]
            at += size
        else:
            size, back = ((tag >> 2 & 7) + 4, tag >> 5 << 8 | number) if kind == 1 else ((tag >> 2) + 1, number)
            out += (out[len(out) - back : len(out) - back + size] * (size // back + 1))[:size]
    return bytes(out)


def fields(data: bytes) -> Iterator[tuple[int, Any]]:
    at = 0
    while at < len(data):
        key, at = read_varint(data, at)
        value, at = (8, at) if key & 7 == 1 else read_varint(data, at)
        if key & 7:
            value, at = data[at : at + value], at + value
        yield key >> 3, value
