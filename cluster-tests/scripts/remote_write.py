"""Remote write 1.0 with the standard library. remote_write.py URL NAME writes one sample and prints the status."""

import struct
import sys
import time
import urllib.request
from collections.abc import Iterable

Labels = dict[str, str]

HEADERS = {
    "Content-Encoding": "snappy",
    "Content-Type": "application/x-protobuf",
    "X-Prometheus-Remote-Write-Version": "0.1.0",
}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, body: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(body)) + body


def encode_labels(labels: Labels) -> bytes:
    return b"".join(field(1, field(1, name.encode()) + field(2, text.encode())) for name, text in sorted(labels.items()))


def encode_sample(time_ms: int, value: float) -> bytes:
    return field(2, b"\x09" + struct.pack("<d", value) + b"\x10" + varint(time_ms))


def encode(series: list[Labels], time_ms: int, value: float) -> bytes:
    """The body of a request that gives each series this sample."""
    sample = encode_sample(time_ms, value)
    return request_body(encode_labels(labels) + sample for labels in series)


def request_body(series: Iterable[bytes]) -> bytes:
    """Each series is its encoded labels, followed by its encoded samples."""
    body = b"".join(field(1, one) for one in series)
    # Snappy allows one literal for everything.
    return varint(len(body)) + b"\xfc" + struct.pack("<I", len(body) - 1) + body


def main() -> None:
    url, name = sys.argv[1:]
    body = encode([{"__name__": name}], int(time.time() * 1000), 1.0)
    with urllib.request.urlopen(urllib.request.Request(f"{url}/api/v1/write", body, HEADERS), timeout=30) as answer:
        print(answer.status)


if __name__ == "__main__":
    main()
