"""Series like those of kubelets, to be scraped, pushed or imported. A target has 20 pods with 50 metrics each.

A value depends only on its series and its second, so all servers get the same data.
"""

import functools
import json
import random
import time
import urllib.request
import zlib
from collections.abc import Iterator

import page_server
import remote_write
from servers import get

PODS = 20
# Of ten metrics three are constant, five are counters and two are gauges.
KINDS = ["limit"] * 3 + ["total"] * 4 + ["seconds_total", "bytes", "ratio"]
METRICS = [f"pod_{n}_{kind}" for n, kind in enumerate(KINDS * 5)]
TARGET_SERIES = PODS * len(METRICS)
# Targets share their values, so that Python keeps up. No server compresses across series.
VARIANTS = 3
# All counters began at this second.
ORIGIN = int(time.time()) - 10 * 86_400

ALL = '{__name__=~"pod_.+"}'
ONE_POD = '{node="worker-0",container="app-7"}'
JOIN = "sum by (namespace) (pod_8_bytes / on (pod) group_left () pod_0_limit)"


def instant_queries(window: str) -> dict[str, str]:
    return {
        "one pod": ONE_POD,
        "sum by (rate), 1 series in 50": f"sum by (namespace) (rate(pod_3_total[{window}]))",
        "join": JOIN,
        "count by name, all": f"count by (__name__) ({ALL})",
    }


def range_queries(window: str) -> dict[str, str]:
    return {
        "rates of one node": f'rate(pod_3_total{{node="worker-0"}}[{window}])',
        "sum by (rate), 1 series in 50": f"sum by (namespace) (rate(pod_3_total[{window}]))",
        "the same as a share of the total": f"sum by (namespace) (rate(pod_3_total[{window}])) / scalar(sum(rate(pod_3_total[{window}])))",
        "join": JOIN,
        "sum, all": f"sum({ALL})",
    }


def target_labels(target: int) -> dict[str, str]:
    return {"job": "kubelet", "instance": f"worker-{target}:10250"}


def series(target: int) -> Iterator[tuple[str, dict[str, str]]]:
    """Names, and labels without those of the target."""
    pods = []
    for pod in range(target * PODS, (target + 1) * PODS):
        app, digest = f"app-{pod % 89}", f"{zlib.crc32(str(pod).encode()):08x}"
        labels = {"container": app, "id": f"/kubepods/burstable/pod{digest * 2}", "image": f"example.org/shop/{app}:2.{pod % 7}"}
        pods.append(labels | {"namespace": f"ns-{pod % 19}", "node": f"worker-{target}", "pod": f"{app}-{digest}"})
    return ((name, labels) for name in METRICS for labels in pods)


def stored_labels(target: int) -> Iterator[dict[str, str]]:
    return ({"__name__": name} | labels | target_labels(target) for name, labels in series(target))


@functools.lru_cache(maxsize=4 * VARIANTS)
def values(variant: int, second: int) -> tuple[float, ...]:
    """In the order of `series`."""
    noise = random.Random(second * VARIANTS + variant).random

    def value(n: int) -> float:
        size = (n * 37 + variant * 11) % 199 + 1
        match KINDS[n // PODS % len(KINDS)]:
            case "limit":
                return size << 22
            case "total":
                return int((second - ORIGIN + noise()) * size)
            case "seconds_total":
                return int((second - ORIGIN + noise()) * size) / 100
            case "bytes":
                return int(size * 500 + noise() * 64) << 12
        return round(noise(), 7)

    return tuple(map(value, range(TARGET_SERIES)))


def columns(variant: int, seconds: range) -> Iterator[tuple[float, ...]]:
    """The values of each series of a target."""
    return zip(*(values(variant, second) for second in seconds), strict=True)


def json_lines(targets: int, seconds: range) -> Iterator[str]:
    times = json.dumps([second * 1000 for second in seconds])
    texts = [[json.dumps(column) for column in columns(variant, seconds)] for variant in range(VARIANTS)]
    for target in range(targets):
        for labels, text in zip(stored_labels(target), texts[target % VARIANTS], strict=True):
            yield f'{{"metric":{json.dumps(labels)},"values":{text},"timestamps":{times}}}\n'


def push(urls: list[str], targets: int, seconds: range, at_once: int = 20) -> None:
    """Sends all samples to each server. A request has one target, and `at_once` samples of each series."""
    labels = [[remote_write.encode_labels(one) for one in stored_labels(target)] for target in range(targets)]
    for first in range(0, len(seconds), at_once):
        part = seconds[first : first + at_once]
        times = [second * 1000 for second in part]
        samples = [[b"".join(map(remote_write.encode_sample, times, column)) for column in columns(v, part)] for v in range(VARIANTS)]
        for target in range(targets):
            body = remote_write.request_body(a + b for a, b in zip(labels[target], samples[target % VARIANTS], strict=True))
            for url in urls:
                get(urllib.request.Request(f"{url}/api/v1/write", body, remote_write.HEADERS))


class Targets:
    """Serves target N at /N, until `is_on` is false. Then the responses are empty."""

    def __init__(self, count: int) -> None:
        def line(name: str, labels: dict[str, str]) -> str:
            return name + "{" + ",".join(f'{key}="{text}"' for key, text in labels.items()) + "} %a\n"

        self.templates = ["".join(line(*one) for one in series(target)).encode() for target in range(count)]
        self.is_on = True
        self.address = page_server.serve(lambda path, second: self.page(int(path[1:]), second))

    def page(self, target: int, second: int) -> bytes:
        return self.templates[target] % values(target % VARIANTS, second) if self.is_on else b""

    def jobs(self, interval: int) -> list[dict[str, object]]:
        groups = [{"targets": [self.address], "labels": target_labels(n) | {"__metrics_path__": f"/{n}"}} for n in range(len(self.templates))]
        return [{"job_name": "kubelet", "scrape_interval": f"{interval}s", "static_configs": groups}]
