"""Pushed series and exemplars, scraped targets and rules, in two sizes."""

import struct
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass

import page_server
import pod_load
import remote_write
from remote_write import encode_labels, encode_sample, field, varint
from servers import System, get

# The metric families of a target, and the pushed samples and exemplars of a series.
FAMILIES = 300
SAMPLES = 20
EXEMPLARS = 240


@dataclass(frozen=True)
class Size:
    """A pushed target has 1,000 series, a service ten with exemplars, and a group 20 rules."""

    pushed_targets: int
    targets: int
    groups: int
    services: int
    blocks: int


SIZES = {"small": Size(1, 2, 10, 2, 1), "large": Size(100, 200, 500, 30, 1000)}


def page(path: str, _second: int = 0, families: int = FAMILIES) -> bytes:
    names = (f"{path[1:]}_metric_{n}" for n in range(families))
    return "".join(f"# HELP {name} What {name} counts, in one sentence.\n# TYPE {name} gauge\n{name} 1\n" for name in names).encode()


def rule_group(n: int) -> object:
    """Twelve recording rules and eight alerts, of which one fires."""
    notes = {"labels": {"severity": "warning"}, "annotations": {"summary": "{{ $labels.instance }} has the value {{ $value }}."}}
    records = [{"record": f"r{n}:{i}", "expr": f'sum by (job) (rate(requests_total{{service="s{n}",code="{i}"}}[5m]))'} for i in range(12)]
    alerts = [{"alert": f"A{n}_{i}", "expr": f'up{{instance="p0"}} > {i}'} | notes for i in range(8)]
    return {"name": f"g{n}", "rules": [*records, *alerts]}


def config(size: Size) -> dict[str, object]:
    """Starts the targets. The rules are in `rules.yml`."""
    address = page_server.serve(page)
    labels = ({"instance": f"p{n}", "__metrics_path__": f"/app{n % 10}"} for n in range(size.targets))
    job = {"job_name": "apps", "static_configs": [{"targets": [address], "labels": own} for own in labels]}
    common = {"scrape_interval": "30s", "evaluation_interval": "30s", "external_labels": {"site": "a"}}
    return {"global": common, "scrape_configs": [job], "rule_files": ["rules.yml"]}


def with_exemplars(services: int, time_ms: int) -> Iterator[bytes]:
    for n in range(10 * services):
        exemplar = encode_labels({"trace_id": f"{time_ms:016x}{n:016x}"}) + b"\x11" + struct.pack("<d", n / 7) + b"\x18" + varint(time_ms)
        labels = {"__name__": "latency_bucket", "service": f"s{n // 10}", "le": f"{n % 10}.0", "job": "shop", "instance": f"s{n // 10}"}
        yield encode_labels(labels) + encode_sample(time_ms, 1) + field(3, exemplar)


def push(systems: list[System], size: Size) -> None:
    now, urls = int(time.time()), [system.url for system in systems]
    for second in range(now - 10 * EXEMPLARS, now, 10):
        body = remote_write.request_body(with_exemplars(size.services, second * 1000))
        for url in urls:
            get(urllib.request.Request(f"{url}/api/v1/write", body, remote_write.HEADERS))
    pod_load.push(urls, size.pushed_targets, range(now - 15 * SAMPLES, now, 15))
