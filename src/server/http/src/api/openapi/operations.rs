//! The routes below `/api/v1`, without old names.

pub(super) struct Operation {
    pub methods: &'static str,
    pub path: &'static str,
    /// Lists of names with spaces between them. A required one ends with `!`.
    pub parameters: &'static [&'static str],
    /// The schema of `data`, or a media type; empty for status 204.
    pub response: &'static str,
    pub summary: &'static str,
}

const fn route(
    methods: &'static str,
    path: &'static str,
    parameters: &'static [&'static str],
    response: &'static str,
    summary: &'static str,
) -> Operation {
    Operation { methods, path, parameters, response, summary }
}

const READ: &str = "get post";
const ADMIN: &str = "post put";
const QUERY: &str = "query! timeout limit lookback_delta stats";
const THANOS: &str = "dedup partial_response max_source_resolution replicaLabels[] storeMatch[]";
const SELECT: &str = "match[] start end limit";
const SEARCH: &str =
    "search[] fuzz_alg fuzz_threshold case_sensitive sort_by sort_dir include_score batch_size";
const RULES: &str =
    "type rule_name[] rule_group[] file[] match[] exclude_alerts group_limit group_next_token";
const BACKTEST: &str = "rule query labels for keep_firing_for threshold[] for[] keep_firing_for[]";
const NDJSON: &str = "application/x-ndjson";
const EVENTS: &str = "text/event-stream";

#[rustfmt::skip]
pub(super) const OPERATIONS: &[Operation] = &[
    route(READ, "/query", &[QUERY, "time", THANOS], "QueryResult", "Evaluate an expression at one time"),
    route(READ, "/query_range", &[QUERY, "start! end! step!", THANOS], "QueryResult", "Evaluate over a range"),
    route(READ, "/query_cost", &["query! time start end step"], "Object", "Estimate the cost of a query"),
    route(READ, "/query_exemplars", &["query! start end"], "Exemplars", "Exemplars of the selected series"),
    route(READ, "/format_query", &["query!"], "Text", "Format an expression"),
    route(READ, "/parse_query", &["query!"], "Object", "Syntax tree of an expression"),
    route(READ, "/series", &["match[]! start end limit", THANOS], "LabelSets", "Labels of matching series"),
    route(READ, "/labels", &[SELECT, THANOS], "Texts", "Label names"),
    route(READ, "/label/{name}/values", &["name!", SELECT, THANOS], "Texts", "Values of a label"),
    route(READ, "/search/metric_names", &[SEARCH, SELECT, "include_metadata"], NDJSON, "Search metric names"),
    route(READ, "/search/label_names", &[SEARCH, SELECT], NDJSON, "Search label names"),
    route(READ, "/search/label_values", &["label!", SEARCH, SELECT], NDJSON, "Search the values of a label"),
    route("get", "/metadata", &["metric limit limit_per_metric"], "MetadataByMetric", "Metadata of metrics"),
    route("get", "/targets", &["state scrapePool"], "Targets", "Targets of the cluster"),
    route("get", "/targets/metadata", &["match_target metric limit"], "MetadataList", "Metadata by target"),
    route(READ, "/targets/relabel_steps", &["scrapePool! labels!"], "RelabelSteps", "Labels after each rule"),
    route("get", "/scrape_pools", &[], "ScrapePools", "Names of the scrape jobs"),
    route("get", "/scrape_pools/config", &["scrapePool!"], "Yaml", "Configuration of a scrape job"),
    route("get", "/rules", &[RULES], "Rules", "Rule groups of the cluster"),
    route(READ, "/backtest", &[BACKTEST, "rule_index start end step limit", THANOS], "Object", "When an alert would have fired"),
    route("get", "/alerts", &[], "Alerts", "Pending and firing alerts"),
    route("get", "/alertmanagers", &[], "Alertmanagers", "Discovered Alertmanagers"),
    route("get", "/alertmanagers/silenced", &[], "Objects", "The alerts that are silenced"),
    route(READ, "/alertmanagers/recipients", &["labels!"], "Objects", "Who gets an alert, with which labels"),
    route("get", "/status/config", &["includes"], "Yaml", "Active configuration without secrets"),
    route("get", "/status/flags", &[], "Labels", "Command-line flags"),
    route("get", "/status/runtimeinfo", &[], "Object", "State of the process"),
    route("get", "/status/buildinfo", &[], "Labels", "Version"),
    route("get", "/status/tsdb", &["limit"], "Object", "Statistics of this node's head"),
    route("get", "/status/tsdb/blocks", &[], "Object", "The meta.json of each block in use"),
    route("get", "/status/walreplay", &[], "Object", "Progress of the WAL replay"),
    route("get", "/status/self_metrics", &["metric_name_pattern"], "Objects", "Own metrics as ProtoJSON"),
    route("get", "/features", &[], "Object", "Features by category"),
    route("get", "/notifications", &[], "Notifications", "Active notifications"),
    route("get", "/notifications/live", &[], EVENTS, "Notifications and their changes"),
    route("get", "/openapi.yaml", &["openapi_version"], "application/yaml", "This document"),
    route("get", "/stores", &[], "Object", "External StoreAPI endpoints"),
    route("get", "/blocks", &["view limit"], "Object", "Blocks of the bucket with their marks"),
    route("post", "/read", &[], "application/x-protobuf", "Remote read"),
    route("post", "/write", &[], "", "Remote write 1.0 and 2.0"),
    route("post", "/otlp/v1/metrics", &[], "application/x-protobuf", "OTLP metrics, as protobuf or JSON"),
    route(ADMIN, "/admin/tsdb/delete_series", &["match[]! start end"], "", "Delete samples on all nodes"),
    route(ADMIN, "/admin/tsdb/clean_tombstones", &[], "", "Remove deleted samples from blocks"),
    route(ADMIN, "/admin/tsdb/rewrite", &["match[]! relabel_configs! start end merge apply"], "Object", "Change the labels of stored series"),
    route("get", "/admin/tsdb/undo", &["undo"], "Object", "Changes that can be taken back"),
    route(ADMIN, "/admin/tsdb/undo", &["change!"], "Object", "Take back a deletion, a rewrite or a changed retention"),
    route("get", "/admin/tsdb/rewrite_status", &["rewrite!"], "Object", "Blocks that wait for a rewrite"),
    route(ADMIN, "/admin/tsdb/snapshot", &["skip_head"], "Labels", "Copy this node's data"),
    route("post", "/admin/rules/backfill", &["rule! start! end! dry_run"], "Object", "Fill the past of a recording rule"),
    route("post", "/admin/silences", &["labels! duration! createdBy! comment! ignore[]"], "Objects", "Silence"),
    route("get", "/cluster", &[], "Object", "Health and members of the cluster"),
    route(
        "get",
        "/cluster/overview",
        &["node range end time kind level about words limit"],
        "Object",
        "All that the cluster page shows",
    ),
    route("get", "/cluster/nodes", &[], "Object", "Members of the cluster"),
    route("get", "/cluster/scrape-assignments", &["job limit"], "Object", "Which node scrapes which target"),
    route("get", "/cluster/coverage", &["hours columns"], "Object", "Which times have how many copies"),
    route("get", "/cluster/events", &["after"], "Object", "Events that this process has seen"),
    route("get", "/cluster/events/stream", &["after"], EVENTS, "New events"),
    route("get", "/cluster/compactions", &[], "Object", "Compactions of the shared bucket"),
    route("get", "/cluster/explain", &["query time start end target"], "Object", "Which nodes work, and why"),
    route("get", "/cluster/audit", &["action result words start end limit"], "AuditTrail", "Who has changed data or settings, and who was refused"),
    route("get", "/cluster/rules", &[], "Object", "Which node evaluates which rule group"),
    route("get", "/cluster/queries", &[], "Object", "Running queries"),
    route("delete", "/cluster/queries/{id}", &["id!"], "Object", "Stop a query"),
    route("get", "/cluster/unused-metrics", &["unused_for ignore_selector[] limit"], "Object", "Metrics that nothing reads"),
    route("get", "/cluster/retention-preview", &["retention_by_series settings"], "Object", "What a retention would save, and who reads further back"),
    route("get", "/cluster/costs", &["label match[] time limit"], "Object", "What the series with each value of a label cost"),
    route("get", "/cluster/config-differences", &[], "Objects", "The parts of the configuration in which nodes differ"),
    route("get", "/cluster/query_stats", &["limit"], "Object", "Most expensive queries"),
    route(ADMIN, "/cluster/forget", &["name!"], "Object", "Give up a dead node"),
    route(ADMIN, "/cluster/forget_loss", &["name!"], "Object", "Give up the data that a running node has lost"),
];
