"""Sends every kind of metric with OpenTelemetry's SDK, and compares the series of Koios with those of Prometheus 3.

otlp.py KOIOS SERIES.json.gz compares with the recorded series of Prometheus. If PROMETHEUS names a Prometheus 3, that gets
the same requests, its series are compared with their times too, and the file is written again.
One node gets the requests over HTTP and another over gRPC. Both send traces to a gRPC collector of this script.
"""

import contextlib
import gzip
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import json_format
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter as GrpcExporter
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter as HttpExporter
from opentelemetry.metrics import Observation
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2, metrics_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.metrics import Counter, Histogram, MeterProvider, UpDownCounter
from opentelemetry.sdk.metrics.export import AggregationTemporality, InMemoryMetricReader, MetricExportResult, MetricsData
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource

Json = dict[str, Any]

PROMOTED = {"promote_resource_attributes": ["host.name", "service.name"], "keep_identifying_resource_attributes": True}
ALL_BUT_ONE = {"promote_all_resource_attributes": True, "ignore_resource_attributes": ["host.name"]}
UNDERSCORES = {"label_name_underscore_sanitization": False, "label_name_preserve_multiple_underscores": False}
# For each value of --enable-feature, the `otlp:` sections that are tried with it.
SECTIONS: dict[str, list[Json]] = {
    "otlp-deltatocumulative": [
        {},
        {"translation_strategy": "UnderscoreEscapingWithoutSuffixes", **PROMOTED, **UNDERSCORES},
        {"translation_strategy": "NoUTF8EscapingWithSuffixes", "convert_histograms_to_nhcb": True, **ALL_BUT_ONE},
        {"translation_strategy": "NoTranslation", "promote_scope_metadata": True},
    ],
    "otlp-native-delta-ingestion,type-and-unit-labels": [{"promote_scope_metadata": True, **ALL_BUT_ONE}],
}
NAMES = ["a.b", "A-b/c", "9lives", "a__b_", "_x", "total.calls.total", "ratio.x.ratio", "in_seconds", "bytes.in", "é:a b"]
UNITS = ["", "1", "s", "By/s", "{request}", "{a}/m", "%", "TiBy", "kg m/s^2", "1/d", " ms ", "Cel/", "m2.", "/."]
VALUES: list[Json] = [
    {"intValue": "-1"},
    {"doubleValue": 1e-7},
    {"doubleValue": "Infinity"},
    {"boolValue": False},
    {"bytesValue": "/w=="},
    {},
    {"arrayValue": {"values": [{"stringValue": '<é"\n\u2028'}, {"doubleValue": 2}, {}]}},
    {"kvlistValue": {"values": [{"key": "b", "value": {"intValue": 1}}, {"key": "a", "value": {"boolValue": True}}]}},
]
KEYS = ["a.b", "a_b", "a-b", "1st", "_own", "__own", "x..y", "job", "le", "__name__", "é.x"]


def sdk_exports(instance: str) -> Iterator[MetricsData]:
    """Two collections of every instrument, with cumulative and with delta temporality."""
    delta = dict.fromkeys((Counter, UpDownCounter, Histogram), AggregationTemporality.DELTA)
    service = {"service.name": "shop", "service.namespace": "eu", "service.instance.id": instance}
    resource = Resource({**service, "host.name": "h1", "process.pid": 7, "process.command_args": ("a", "b")})
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 0xDEF, True, trace.TraceFlags(1)))
    for prefix, temporality in (("sums", None), ("deltas", delta)):
        reader = InMemoryMetricReader(preferred_temporality=temporality)
        views = [View(instrument_name="*.exponential", aggregation=ExponentialBucketHistogramAggregation())]
        provider = MeterProvider([reader], resource, views=views, shutdown_on_exit=False)
        meter = provider.get_meter("library", "1.2", "https://example.org/schema", {"scope.kind": "test"})
        counter = meter.create_counter(f"{prefix}.requests", "{request}", "Requests.")
        queue = meter.create_up_down_counter(f"{prefix}.queue.size", "By")
        gauge = meter.create_gauge(f"{prefix}.cpu.utilization", "1")
        histograms = [meter.create_histogram(f"{prefix}.{kind}", "ms") for kind in ("explicit", "exponential")]
        meter.create_observable_counter(f"{prefix}.cpu.time", [lambda _: [Observation(1.5, {"mode": "user"})]], "s")
        meter.create_observable_up_down_counter(f"{prefix}.threads", [lambda _: [Observation(4)]])
        meter.create_observable_gauge(f"{prefix}.speed", [lambda _: [Observation(0.1)]], "m/s")
        context = trace.set_span_in_context(span)
        for values in ([0, 0.25, 7, 7, 300, 20000], [3, 9]):
            counter.add(len(values), {"http.route": "/", "http.status_code": 200, "cached": True}, context)
            queue.add(-len(values))
            gauge.set(1 / len(values))
            for histogram in histograms:
                histogram.record(values[0], context=context)
                for value in values[1:]:
                    histogram.record(value)
            time.sleep(0.002)
            data = reader.get_metrics_data()
            assert data is not None
            yield data
            if temporality:
                # When Prometheus adds deltas, it keeps only the exemplars of the first one. Koios keeps all.
                context = trace.set_span_in_context(trace.INVALID_SPAN)


def written_request(instance: str) -> Json:
    """What the SDK cannot make: summaries, odd names and values, negative buckets, ended series, and older points."""
    now = time.time_ns()

    def metric(name: str, kind: str, *points: Json, **more: Any) -> Json:
        data: Json = {"dataPoints": [{"timeUnixNano": str(now), **point} for point in points]}
        if kind not in ("gauge", "summary"):
            data["aggregationTemporality"] = 2
        if kind == "sum":
            data["isMonotonic"] = True
        return {"name": name, kind: data, **more}

    def pairs(attributes: Json) -> list[Json]:
        return [{"key": key, "value": value} for key, value in attributes.items()]

    def named(name: str, unit: str, kind: str) -> Json:
        attributes = pairs({"sent": {"stringValue": f"{name} {unit} {kind}"}})
        return metric(name, kind, {"asInt": "1", "attributes": attributes}, unit=unit)

    earlier = str(now - 400 * 10**9)
    buckets = {"positive": {"offset": -3, "bucketCounts": [1, 0, 0, 0, 2, 0, 3]}, "negative": {"bucketCounts": [4]}}
    metrics = [named(name, unit, kind) for name in NAMES for unit in UNITS for kind in ("gauge", "sum")]
    metrics += [
        metric("values", "gauge", {"asDouble": "NaN", "attributes": pairs({f"v{n}": v for n, v in enumerate(VALUES)})}),
        metric("keys", "gauge", {"asDouble": 0.1 + 0.2, "attributes": pairs({key: {"stringValue": key} for key in KEYS})}),
        metric("summary", "summary", {"count": 3, "sum": 4.5, "quantileValues": [{"value": 1}, {"quantile": 0.99, "value": 2}]}),
        metric("signed", "exponentialHistogram", {"count": "11", "sum": -1, "zeroCount": 1, "scale": -1, **buckets}),
        metric("no.sum", "histogram", {"count": 2, "explicitBounds": [1e-7, 1e21], "bucketCounts": [0, 1, 1]}),
        metric("ended", "gauge", {"asInt": 1, "timeUnixNano": earlier}, {"flags": 1}),
    ]
    resource = pairs({"service.instance.id": {"stringValue": instance}, "k8s.pod.name": {"stringValue": "p"}})
    return {"resourceMetrics": [{"resource": {"attributes": resource}, "scopeMetrics": [{"metrics": metrics}]}]}


def wait_for(what: str, is_met: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if is_met():
                return
        time.sleep(0.05)
    sys.exit(f"not within a minute: {what}")


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Server:
    """Koios or Prometheus."""

    def __init__(self, stack: contextlib.ExitStack, program: str, feature: str, collector: str | None) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.http, self.grpc, self.file = free_address(), free_address(), directory / "config.yml"
        self.config: Json = {"scrape_configs": [], "storage": {"tsdb": {"out_of_order_time_window": "30m"}}}
        flags = [f"--web.listen-address={self.http}", f"--config.file={self.file}", "--web.enable-lifecycle"]
        flags += ["--web.enable-otlp-receiver", f"--enable-feature=exemplar-storage,{feature}", "--log.level=error"]
        if collector:
            flags += [f"--grpc.listen-address={self.grpc}", f"--cluster.listen-address={free_address()}"]
            self.config["tracing"] = {"endpoint": collector, "insecure": True, "sampling_fraction": 1, "compression": "gzip"}
        self.file.write_text(json.dumps(self.config))
        process = stack.enter_context(subprocess.Popen([program, *flags], cwd=directory))
        stack.callback(process.kill)

    def call(self, path: str, body: bytes | None = None) -> bytes:
        request = urllib.request.Request(f"http://{self.http}{path}", body, {"Content-Type": "application/json"})
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            raise OSError(f"{path}: {error.code} {error.read().decode()}") from None

    def configure(self, section: Json) -> None:
        wait_for("a server is ready", lambda: self.call("/-/ready"))
        self.file.write_text(json.dumps({**self.config, "otlp": section}))
        self.call("/-/reload", b"")

    def stored(self, instance: str, has_times: bool) -> list[str]:
        """One line for each series with its samples, for each that has not ended, and for each exemplar."""
        selector = f'{{instance=~"{instance}.*"}}'

        def get(path: str, query: str) -> Any:
            return json.loads(self.call(f"/api/v1/{path}?{urllib.parse.urlencode({'query': query})}"))["data"]

        lines: list[Any] = [series["metric"] for series in get("query", selector)["result"]]
        for series in get("query", f"{selector}[20m]")["result"]:
            samples = series.get("values", []) + series.get("histograms", [])
            lines.append([series["metric"], samples if has_times else [value for _, value in samples]])
        for series in get("query_exemplars", selector):
            lines += [[series["seriesLabels"], e if has_times else [e["labels"], e["value"]]] for e in series["exemplars"]]
        return sorted(json.dumps(line, sort_keys=True, ensure_ascii=False) for line in lines)


class TraceCollector(trace_service_pb2_grpc.TraceServiceServicer):
    """Keeps the names of all spans."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.server = grpc.server(ThreadPoolExecutor(1))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self.server)
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def Export(self, request: Any, context: Any) -> Any:
        self.names.update(span.name for r in request.resource_spans for scope in r.scope_spans for span in scope.spans)
        return trace_service_pb2.ExportTraceServiceResponse()


def send(instance: str, by_http: list[Server], by_grpc: Server) -> None:
    exporters = [HttpExporter(f"http://{s.http}/api/v1/otlp/v1/metrics", compression=Compression.Gzip) for s in by_http]
    exporters.append(GrpcExporter(by_grpc.grpc, insecure=True, compression=grpc.Compression.Gzip))
    for data in sdk_exports(instance):
        assert all(exporter.export(data) == MetricExportResult.SUCCESS for exporter in exporters)
    request = written_request(f"{instance}-written")
    answers = [server.call("/api/v1/otlp/v1/metrics", json.dumps(request).encode()) for server in by_http]
    assert answers[0] == b"{}", answers
    message = json_format.ParseDict(request, metrics_service_pb2.ExportMetricsServiceRequest())
    with grpc.insecure_channel(by_grpc.grpc) as channel:
        export = metrics_service_pb2_grpc.MetricsServiceStub(channel).Export
        assert not export(message, compression=grpc.Compression.Deflate).HasField("partial_success")
        for metric in message.resource_metrics[0].scope_metrics[0].metrics[1:]:
            metric.name = ""
        partial = export(message).partial_success
        assert partial.rejected_data_points > 0 and "its name" in partial.error_message, partial


def count_differences(title: str, want: list[str], got: list[str]) -> int:
    lines = [f"  only Prometheus: {line}" for line in want if line not in got]
    lines += [f"  only Koios: {line}" for line in got if line not in want]
    print(f"{title}: {len(want)} lines, {len(lines)} differences", *lines[:10], sep="\n")
    return len(lines)


def main() -> None:
    koios, file = (os.path.abspath(argument) for argument in sys.argv[1:])
    prometheus, collector, differences = os.environ.get("PROMETHEUS"), TraceCollector(), 0
    recorded: dict[str, list[str]] = {} if prometheus else json.loads(gzip.decompress(Path(file).read_bytes()))
    for run, (feature, sections) in enumerate(SECTIONS.items()):
        with contextlib.ExitStack() as stack:
            by_http, by_grpc = (Server(stack, koios, feature, collector.address) for _ in range(2))
            peers = [Server(stack, prometheus, feature, None)] if prometheus else []
            for number, section in enumerate(sections):
                instance = f"i{run}{number}"
                for server in (by_http, by_grpc, *peers):
                    server.configure(section)
                send(instance, [by_http, *peers], by_grpc)
                if peers:
                    recorded[instance] = peers[0].stored(instance, False)
                want = peers[0].stored(instance, True) if peers else recorded[instance]
                for name, server in (("HTTP", by_http), ("gRPC", by_grpc)):
                    differences += count_differences(f"{name} {feature} {section}", want, server.stored(instance, bool(peers)))
            spans = {"POST /api/v1/otlp/v1/metrics", "opentelemetry.proto.collector.metrics.v1.MetricsService/Export"}
            wait_for("the collector has spans", lambda: spans <= collector.names)
            wait_for("a node knows that", lambda: b'spans_total{outcome="sent"} 0' not in by_http.call("/metrics"))
    collector.server.stop(None)
    if prometheus:
        Path(file).write_bytes(gzip.compress(json.dumps(recorded).encode(), mtime=0))
    sys.exit(differences > 0)


if __name__ == "__main__":
    main()
