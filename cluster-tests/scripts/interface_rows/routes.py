"""The HTTP routes. Those for writes and range queries have benchmarks of their own; streams and repairs are not timed."""

import functools
import struct
import time
import urllib.parse
import urllib.request

from interface_rows.load import EXEMPLARS, FAMILIES, Size
from remote_write import HEADERS, field, varint

QUERY = "sum by (namespace) (rate(pod_3_total[2m]))"
# Paths are below /api/v1 unless they begin with a slash. Prometheus has these too.
COMMON = {
    "query": f"query?query={QUERY}",
    "format_query": f"format_query?query={QUERY}",
    "parse_query": f"parse_query?query={QUERY}",
    "series": "series?match[]=pod_3_total",
    "labels": "labels",
    "labels of a selector": 'labels?match[]={job="kubelet"}',
    "label values": "label/pod/values",
    "metric names of a selector": 'label/__name__/values?match[]={job="kubelet"}',
    "search/metric_names": "search/metric_names?search[]=total",
    "search/label_names": "search/label_names?search[]=name",
    "search/label_values": "search/label_values?label=pod&search[]=app-7",
    "exemplars of one service": 'query_exemplars?query=latency_bucket{service="s1"}',
    "exemplars of a metric": "query_exemplars?query=latency_bucket",
    "a page of rules": "rules?group_limit=40",
    "one rule group": "rules?rule_group[]=g7",
    "targets/relabel_steps": 'targets/relabel_steps?scrapePool=apps&labels={"__address__":"a:1"}',
    "scrape_pools/config": "scrape_pools/config?scrapePool=apps",
    "/federate": "/federate?match[]=pod_3_total",
}
COMMON |= {path: path for path in ["read", "metadata", "targets", "targets/metadata", "scrape_pools", "rules", "alerts", "alertmanagers"]}
COMMON |= {f"status/{path}": f"status/{path}" for path in ["config", "flags", "runtimeinfo", "buildinfo", "tsdb", "tsdb/blocks"]}
COMMON |= {path: path for path in ["status/walreplay", "status/self_metrics", "features", "notifications", "openapi.yaml", "/metrics"]}
OWN = {
    "query_cost": f"query_cost?query={QUERY}",
    "backtest": "backtest?rule=A1_0",
    "cluster/explain": f"cluster/explain?query={QUERY}",
    "cluster/retention-preview": "cluster/retention-preview?retention_by_series=[{selector: pod_3_total, retention: 1d}]",
    "alertmanagers/recipients": 'alertmanagers/recipients?labels={"alertname":"A1_0"}',
}
OWN |= {path: path for path in ["stores", "blocks", "cluster", "admin/tsdb/undo"]}
OWN |= {f"cluster/{path}": f"cluster/{path}" for path in ["overview", "nodes", "scrape-assignments", "coverage", "events", "compactions"]}
OWN |= {f"cluster/{path}": f"cluster/{path}" for path in ["audit", "rules", "queries", "unused-metrics", "query_stats"]}
# Sent by POST, once and last.
CHANGES = {
    "admin/tsdb/snapshot": "",
    "admin/tsdb/delete_series": "?match[]=pod_4_total",
    "admin/tsdb/clean_tombstones": "",
    "/-/reload": "",
}
# For each gRPC service a request by which a Querier of Thanos calls it.
SERVICES = {
    "Store.Series": "query?query=count(pod_3_total)",
    "Store.LabelNames": "labels",
    "Store.LabelValues": "label/pod/values",
    "Rules": "rules",
    "Targets": "targets",
    "Metadata": "metadata",
    "Exemplars": "query_exemplars?query=latency_bucket",
    "Status": "status/tsdb",
}


def entries(size: Size) -> dict[str, tuple[bytes, int]]:
    """For some rows a text that each entry of the answer has, and their number."""
    return {
        "series": (b'"pod"', 20 * size.pushed_targets),
        "/federate": (b"pod=", 20 * size.pushed_targets),
        "exemplars of one service": (b"trace_id", 10 * EXEMPLARS),
        "exemplars of a metric": (b"trace_id", 10 * size.services * EXEMPLARS),
        "metadata": (b'"help"', min(size.targets, 10) * FAMILIES),
        "targets": (b'"scrapeUrl"', size.targets),
        "targets/metadata": (b'"help"', size.targets * FAMILIES),
        "rules": (b'"query"', 20 * size.groups),
        "a page of rules": (b'"query"', 20 * min(size.groups, 40)),
        "one rule group": (b'"query"', 20),
        "alerts": (b'"activeAt"', size.groups),
    }


@functools.cache
def read_request() -> bytes:
    """Remote read of one metric, as streamed chunks."""
    matcher = field(2, b"__name__") + field(3, b"pod_3_total")
    body = field(1, b"\x10" + varint(int(time.time()) * 1000) + field(3, matcher)) + b"\x10\x01"
    return varint(len(body)) + b"\xfc" + struct.pack("<I", len(body) - 1) + body


def request(url: str, path: str, method: str = "GET") -> urllib.request.Request:
    url += urllib.parse.quote(path if path.startswith("/") else f"/api/v1/{path}", safe="/?&=")
    return urllib.request.Request(url, read_request(), HEADERS) if path == "read" else urllib.request.Request(url, method=method)
