"""Series of a Kubernetes cluster in which half of the pods are replaced, and queries like those of its dashboards and alerts."""

import itertools
import random
import struct
from collections.abc import Iterator

from remote_write import Labels, encode_labels, encode_sample, field, varint

INTERVAL = 30
SAMPLES = 180
# Pods are scraped at this many different moments. Those of one moment share their values, so that Python keeps up.
MOMENTS = 29
BOUNDS = ["0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1.0", "2.5", "5.0", "10.0", "+Inf"]
NATIVE_BUCKETS = 40
# cAdvisor exposes when it has last looked at a container. That is up to this long before the scrape.
LAG_MS = 15_000

CPU = 'rate(cpu_seconds_total{image!=""}[5m])'
QUERIES = {
    "sum by (rate)": f"sum by (namespace) ({CPU})",
    "the containers of a namespace": 'sum by (container) (rate(cpu_seconds_total{namespace=~"ns-3",pod=~".*"}[5m]))',
    "join with topk by": f"sum by (node) (sum by (pod) ({CPU}) * on (pod) group_left (node) topk by (pod) (1, max by (pod, node) (pod_info)))",
    "join of a namespace with all pods": 'sum by (node) (memory_bytes{namespace="ns-3"} * on (namespace, pod) group_left (node) pod_info)',
    "quantile": "quantile(0.9, memory_bytes)",
    "stddev_over_time[30m]": "avg(stddev_over_time(memory_bytes[30m]))",
    "predict_linear[30m]": "avg(predict_linear(memory_bytes[30m], 600))",
    "quantile of classic histograms": "histogram_quantile(0.9, sum by (le, namespace) (rate(classic_seconds_bucket[5m])))",
}
NATIVE_QUERIES = {
    "quantile of native histograms": "histogram_quantile(0.9, sum by (namespace) (rate(native_seconds[5m])))",
    "quantile of rarely used ones": "histogram_quantile(0.9, sum by (namespace) (rate(rare_seconds[5m])))",
    "count of native histograms": "sum(histogram_count(rate(native_seconds[5m])))",
}


def signed(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def encode_histogram(time_ms: int, counts: list[int]) -> bytes:
    """With schema 3, and one span that ends at 1."""
    totals = b"\x08" + varint(sum(counts)) + b"\x19" + struct.pack("<d", sum(counts) / 5) + b"\x20" + signed(3)
    span = field(11, b"\x08" + signed(1 - len(counts)) + b"\x10" + varint(len(counts)))
    deltas = field(12, b"".join(signed(b - a) for a, b in itertools.pairwise([0, *counts])))
    return field(4, totals + span + deltas + b"\x78" + varint(time_ms))


def columns(first_second: int) -> dict[str, list[bytes]]:
    """Encoded samples for each metric, and for each bound of the classic histogram."""
    noise, found = random.Random(first_second % INTERVAL), dict[str, list[bytes]]()
    cpu_ms, counts, rare = 1_000_000, [100] * NATIVE_BUCKETS, [1] * 2 * NATIVE_BUCKETS
    for n in range(SAMPLES):
        time_ms = (first_second + n * INTERVAL) * 1000
        cpu_ms += noise.randrange(3000)
        for _ in range(60):
            counts[int(noise.triangular(0, NATIVE_BUCKETS))] += 1
        for _ in range(3):
            rare[int(noise.triangular(0, len(rare)))] += 1
        values = {"pod_info": 1, "cpu_seconds_total": cpu_ms / 1000, "memory_bytes": (5000 + noise.randrange(64)) << 12}
        values |= {bound: sum(counts[: 4 * at + 4]) for at, bound in enumerate(BOUNDS)}
        for name, value in values.items():
            found.setdefault(name, []).append(encode_sample(time_ms, value))
        found.setdefault("native_seconds", []).append(encode_histogram(time_ms, counts))
        found.setdefault("rare_seconds", []).append(encode_histogram(time_ms, rare))
    return found


def series_of(pod: int, name: str) -> Iterator[Labels]:
    labels = {"namespace": f"ns-{pod % 19}", "pod": name}
    yield labels | {"__name__": "pod_info", "node": f"worker-{pod % 53}"}
    for metric, container in itertools.product(["cpu_seconds_total", "memory_bytes"], [f"app-{pod % 200}", "proxy"]):
        yield labels | {"__name__": metric, "container": container, "image": f"example.org/{container}:1", "id": f"/kubepods/{name}"}
    if pod % 3 == 0:
        yield labels | {"__name__": "native_seconds"}
        yield labels | {"__name__": "rare_seconds"}
        yield from (labels | {"__name__": "classic_seconds_bucket", "le": bound} for bound in BOUNDS)


def with_own_times(samples: list[bytes], first_second: int, container: str) -> list[bytes]:
    """The same values at the times at which cAdvisor has looked at a container."""
    noise, values = random.Random(container), (struct.unpack_from("<d", sample, 3)[0] for sample in samples)
    return [encode_sample((first_second + n * INTERVAL) * 1000 - noise.randrange(LAG_MS), value) for n, value in enumerate(values)]


def rounds(pods: int, start: int, ends: list[int], has_own_times: bool = False) -> Iterator[list[bytes]]:
    """All encoded series again and again, each time with their further samples before one of the positions in `ends`."""
    noise, moments, series = random.Random(1), [columns(start + n) for n in range(MOMENTS)], []
    for pod in range(pods):
        replaced = [noise.randrange(10, SAMPLES - 10)] * (pod % 2)
        for first, end in itertools.pairwise([0, *replaced, SAMPLES]):
            for labels in series_of(pod, f"app-{pod % 200}-{noise.getrandbits(32):08x}"):
                column = moments[pod % MOMENTS][labels.get("le", labels["__name__"])]
                if has_own_times and "container" in labels:
                    column = with_own_times(column, start + pod % MOMENTS, labels["pod"] + labels["container"])
                series.append((encode_labels(labels), column, first, end))
    for at, until in itertools.pairwise([0, *ends]):
        parts = ((labels, column[max(first, at) : min(end, until)]) for labels, column, first, end in series)
        yield [labels + b"".join(samples) for labels, samples in parts if samples]


def batches(pods: int, start: int, at_once: int = 10, has_own_times: bool = False) -> Iterator[list[bytes]]:
    """The series of `rounds`, for one request at a time, each with up to `at_once` samples."""
    for encoded in rounds(pods, start, [*range(at_once, SAMPLES, at_once), SAMPLES], has_own_times):
        yield from (encoded[n : n + 1000] for n in range(0, len(encoded), 1000))
