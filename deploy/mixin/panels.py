"""The source of the Grafana dashboards. `deploy/generate` writes their JSON."""

# The format of Grafana 7.5, which names a data source by a string. Later versions convert it when they load a dashboard.
SCHEMA_VERSION = 27
DATASOURCE = "${datasource}"
VARIABLES = ["cluster", "namespace", "job", "instance"]


def matchers(labels):
    return [f'{label}=~"${label}"' for label in labels]


def value(metric, *more):
    return metric + "{" + ", ".join(matchers(VARIABLES) + list(more)) + "}"


def rate(metric, *more):
    return f"rate({value(metric, *more)}[$__rate_interval])"


def by(label, expr, operator="sum"):
    """One line for each value of a label, as {legend: query}."""
    return {"{{" + label + "}}": f"{operator} by ({label}) ({expr})"}


def per_node(expr):
    return by("instance", expr)


def rates(**metrics):
    """One line for each counter, summed over the nodes."""
    return {legend.replace("_", " "): f"sum({rate(metric)})" for legend, metric in metrics.items()}


def latency(handler):
    buckets = rate("prometheus_http_request_duration_seconds_bucket", f'handler=~"{handler}"')
    return {f"p{p}": f"histogram_quantile(0.{p}, sum by (le) ({buckets}))" for p in (50, 90, 99)}


def graph(title, unit, queries, description=""):
    return {
        "type": "timeseries",
        "title": title,
        "description": description,
        "datasource": DATASOURCE,
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": [
            {"refId": chr(ord("A") + i), "expr": expr, "legendFormat": legend}
            for i, (legend, expr) in enumerate(queries.items())
        ],
    }


def stat(title, unit, expr, should_be_zero=True):
    panel = graph(title, unit, {"": expr}) | {"type": "stat"}
    panel["targets"][0]["instant"] = True
    steps = [{"color": "green", "value": None}] + ([{"color": "red", "value": 1}] if should_be_zero else [])
    panel["fieldConfig"]["defaults"]["thresholds"] = {"mode": "absolute", "steps": steps}
    return panel


def highest(metric, *more):
    return f"max({value(metric, *more)})"


COPIES = "Each node counts its own copy."
PANELS = {
    "overview": [
        stat("Ready nodes", "short", highest("koios_cluster_nodes", 'state="ready"'), should_be_zero=False),
        stat("Dead nodes", "short", highest("koios_cluster_nodes", 'state="dead"')),
        stat("Incomplete time of the last 6 h", "m", highest("koios_cluster_coverage_minutes", 'cover="missing"')),
        stat("Damaged blocks", "short", highest("koios_bucket_blocks_damaged")),
        graph("Health", "short", by("state", value("koios_cluster_health")), "Nodes that report each state. See /cluster."),
        graph("Versions", "short", by("version", value("koios_build_info"))),
        graph("Safe to stop", "short", per_node(value("koios_safe_to_stop")), "1 means yes."),
        graph("Samples stored", "cps", per_node(value("instance:koios_samples_appended:rate5m")), COPIES),
        graph("Queries", "reqps", by("code", value("instance_code:koios_queries:rate5m"))),
        graph("Traffic between nodes", "Bps", by("direction", rate("koios_peer_bytes_total"))),
        graph("CPU cores in use", "short", per_node(rate("process_cpu_seconds_total"))),
        graph("Resident memory", "bytes", per_node(value("process_resident_memory_bytes"))),
        graph("Open files", "percentunit", per_node(value("process_open_fds") + " / " + value("process_max_fds"))),
    ],
    "ingestion": [
        graph("Scraped targets", "short", per_node(value("koios_scrape_target_replicas")), COPIES),
        graph("Scraped samples", "cps", per_node(value("koios_scrape_samples_per_second")), COPIES),
        graph("Scrapes over a limit", "cps", rates(
            samples="prometheus_target_scrapes_exceeded_sample_limit_total",
            body_size="prometheus_target_scrapes_exceeded_body_size_limit_total",
            labels="prometheus_target_scrape_pool_exceeded_label_limits_total")),
        graph("Remote write requests", "reqps", by("outcome", rate("koios_remote_write_requests_total"))),
        graph("Received samples", "cps", per_node(rate("koios_remote_write_samples_total"))),
        graph("Rejected samples", "cps", by("reason", rate("koios_remote_write_samples_rejected_total"))),
        graph("Series in the head", "short", per_node(value("prometheus_tsdb_head_series")), COPIES),
        graph("New series", "cps", per_node(rate("prometheus_tsdb_head_series_created_total"))),
        graph("WAL sync, p99", "s", per_node(value("prometheus_tsdb_wal_fsync_duration_seconds", 'quantile="0.99"'))),
    ],
    "queries": [
        graph("Queries", "reqps", per_node(value("instance_code:koios_queries:rate5m"))),
        graph("Server errors", "percentunit", per_node(value("instance:koios_query_errors:ratio_rate5m"))),
        graph("Duration", "s", latency("/api/v1/query(_range)?")),
        graph("Incomplete results", "reqps", rates(
            with_a_warning="koios_query_partial_total", refused="koios_query_incomplete_rejected_total")),
        graph("Requests between nodes", "reqps", rates(
            served="koios_fragment_requests_total", failed="koios_query_peer_request_failures_total",
            hedged="koios_query_hedges_total")),
        graph("Memory left for requests", "bytes", per_node(value("koios_request_memory_available_bytes"))),
        graph("Rule evaluations", "cps", rates(
            all="prometheus_rule_evaluations_total", failed="prometheus_rule_evaluation_failures_total",
            missed_groups="prometheus_rule_group_iterations_missed_total")),
        graph("Duration of rule groups", "s", by("rule_group", value("prometheus_rule_group_last_duration_seconds"), "max")),
        graph("Alerts to Alertmanagers", "cps", rates(
            sent="prometheus_notifications_sent_total", failed="prometheus_notifications_errors_total",
            dropped="prometheus_notifications_dropped_total")),
    ],
    "storage": [
        graph("Blocks in the bucket", "short", per_node(value("koios_bucket_blocks"))),
        graph("WAL size", "bytes", per_node(value("prometheus_tsdb_wal_storage_size_bytes"))),
        graph("Blocks that wait for a second copy", "bytes", per_node(value("koios_single_copy_bytes"))),
        graph("Failures", "cps", rates(
            uploads="koios_uploads_failed_total", copies="koios_block_copies_failed_total",
            listings="prometheus_tsdb_reloads_failures_total", loads="thanos_bucket_store_block_load_failures_total")),
        graph("Compactions", "cps", rates(
            done="prometheus_tsdb_compactions_total", failed="prometheus_tsdb_compactions_failed_total")),
        graph("Groups to compact", "short", per_node(value("koios_compact_groups_todo")), "Only with an object store."),
        graph("Downloads", "Bps", by("data_type", rate("koios_store_series_data_size_fetched_bytes_total"))),
        graph("Disk cache", "bytes", per_node(value("koios_store_disk_cache_bytes"))),
        graph("Index cache", "reqps", rates(
            requests="koios_store_index_cache_requests_total", hits="koios_store_index_cache_hits_total")),
    ],
}


def variable(label):
    earlier = ", ".join(matchers(VARIABLES[: VARIABLES.index(label)]))
    return {
        "type": "query",
        "name": label,
        "datasource": DATASOURCE,
        "query": f"label_values(koios_build_info{{{earlier}}}, {label})",
        "refresh": 2,
        "sort": 1,
        "multi": True,
        "includeAll": True,
        # Series may lack the first two labels. For the others, All must mean only Koios nodes.
        "allValue": ".*" if label in ("cluster", "namespace") else None,
        "current": {"text": "All", "value": "$__all"},
    }


def dashboard(name):
    panels, x, y = [], 0, 0
    for number, panel in enumerate(PANELS[name], 1):
        width, height = (6, 4) if panel["type"] == "stat" else (8, 8)
        panels.append(panel | {"id": number, "gridPos": {"x": x, "y": y, "w": width, "h": height}})
        x, y = (x + width, y) if x + width < 24 else (0, y + height)
    datasource = {"type": "datasource", "name": "datasource", "query": "prometheus", "refresh": 1}
    return {
        "uid": f"koios-{name}",
        "title": f"Koios / {name.capitalize()}",
        "tags": ["koios"],
        "schemaVersion": SCHEMA_VERSION,
        "time": {"from": "now-3h", "to": "now"},
        "refresh": "1m",
        "graphTooltip": 1,
        "links": [{"type": "dashboards", "tags": ["koios"], "includeVars": True, "keepTime": True}],
        "templating": {"list": [datasource] + [variable(label) for label in VARIABLES]},
        "panels": panels,
    }
