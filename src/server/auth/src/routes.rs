//! Who may use each HTTP route and each gRPC method. Under an access policy, what is not listed here is refused.
//!
//! Tests compare the tables with the router of the HTTP crate and with the descriptors of the gRPC services.

use crate::authenticator::Refusal;
use crate::principal::{Principal, Role, Roles};

/// Who may send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Everybody.
    Open,
    /// Clients with one of these roles.
    AnyOf(&'static [Role]),
    /// Only nodes of the cluster.
    Nodes,
}

const READ: Rule = Rule::AnyOf(&[Role::Read]);
const WRITE: Rule = Rule::AnyOf(&[Role::Write]);
const ADMIN: Rule = Rule::AnyOf(&[Role::Admin]);
const SEE_NODES: Rule = Rule::AnyOf(&[Role::Read, Role::Cluster]);
const STOP_NODES: Rule = Rule::AnyOf(&[Role::Admin, Role::Cluster]);
const NOBODY: Rule = Rule::AnyOf(&[]);

/// Pattern as the router has it, methods, rule. Of a resource with several paths, the first one. GET includes HEAD.
pub const HTTP_ROUTES: &[(&str, &str, Rule)] = &[
    // Probes.
    ("/-/healthy", "GET", Rule::Open),
    ("/-/ready", "GET", Rule::Open),
    // Queries.
    ("/api/v1/query", "GET POST", READ),
    ("/api/v1/query_range", "GET POST", READ),
    ("/api/v1/query_cost", "GET POST", READ),
    ("/api/v1/query_exemplars", "GET POST", READ),
    ("/api/v1/series", "GET POST", READ),
    ("/api/v1/labels", "GET POST", READ),
    ("/api/v1/label/{name}/values", "GET POST", READ),
    ("/api/v1/format_query", "GET POST", READ),
    ("/api/v1/parse_query", "GET POST", READ),
    ("/api/v1/search/{kind:metric_names|label_names|label_values}", "GET POST", READ),
    ("/api/v1/read", "POST", READ),
    ("/federate", "GET", READ),
    ("/api/v1/metadata", "GET", READ),
    // Targets, rules and status.
    ("/api/v1/targets/relabel_steps", "GET POST", READ),
    ("/api/v1/alertmanagers/recipients", "GET POST", READ),
    ("/api/v1/targets", "GET", READ),
    ("/api/v1/targets/metadata", "GET", READ),
    ("/api/v1/scrape_pools", "GET", READ),
    ("/api/v1/scrape_pools/config", "GET", READ),
    ("/api/v1/alertmanagers", "GET", READ),
    ("/api/v1/alerts", "GET", READ),
    ("/api/v1/rules", "GET", READ),
    ("/api/v1/backtest", "GET POST", READ),
    ("/api/v1/cluster/unused-metrics", "GET", READ),
    ("/api/v1/cluster/retention-preview", "GET", READ),
    ("/api/v1/cluster/costs", "GET", READ),
    ("/api/v1/cluster/config-differences", "GET", READ),
    ("/api/v1/alertmanagers/silenced", "GET", READ),
    ("/config/v1/rules", "GET", READ),
    ("/config/v1/rules/{namespace}", "GET", READ),
    ("/config/v1/rules/{namespace}/{group}", "GET", READ),
    ("/api/v1/blocks", "GET", READ),
    ("/api/v1/stores", "GET", READ),
    ("/api/v1/features", "GET", READ),
    ("/api/v1/notifications", "GET", READ),
    ("/api/v1/notifications/live", "GET", READ),
    ("/api/v1/openapi.yaml", "GET", READ),
    ("/api/v1/status/buildinfo", "GET", READ),
    ("/api/v1/status/config", "GET", READ),
    ("/api/v1/status/flags", "GET", READ),
    ("/api/v1/status/runtimeinfo", "GET", READ),
    ("/api/v1/status/self_metrics", "GET", READ),
    ("/api/v1/status/tsdb", "GET", READ),
    ("/api/v1/status/tsdb/blocks", "GET", READ),
    ("/api/v1/status/walreplay", "GET", READ),
    ("/api/v1/cluster/explain", "GET", READ),
    ("/api/v1/cluster/queries", "GET", READ),
    ("/api/v1/cluster/query_stats", "GET", READ),
    ("/api/v1/cluster/rules", "GET", READ),
    ("/api/v1/cluster/scrape-assignments", "GET", READ),
    // Pages.
    ("/", "GET", READ),
    ("/query", "GET", READ),
    ("/cardinality", "GET", READ),
    ("/series", "GET", READ),
    ("/alerts", "GET", READ),
    ("/rules", "GET", READ),
    ("/backtest", "GET", READ),
    ("/unused-metrics", "GET", READ),
    ("/alertmanager-discovery", "GET", READ),
    ("/service-discovery", "GET", READ),
    ("/targets", "GET", READ),
    ("/tsdb-status", "GET", READ),
    ("/blocks", "GET", READ),
    ("/stores", "GET", READ),
    ("/queries", "GET", READ),
    ("/audit", "GET", READ),
    ("/status", "GET", READ),
    ("/config", "GET", READ),
    ("/flags", "GET", READ),
    ("/graph", "GET", READ),
    ("/classic/graph", "GET", READ),
    ("/new/graph", "GET", READ),
    ("/loaded", "GET", READ),
    ("/consoles", "GET", READ),
    ("/consoles/{path:.*}", "GET", READ),
    ("/user/{path:.*}", "GET", READ),
    // The state of the cluster.
    ("/metrics", "GET", SEE_NODES),
    ("/version", "GET", SEE_NODES),
    ("/favicon.ico", "GET", SEE_NODES),
    ("/assets/{name}", "GET", SEE_NODES),
    ("/cluster", "GET", SEE_NODES),
    ("/api/v1/cluster", "GET", SEE_NODES),
    ("/api/v1/cluster/nodes", "GET", SEE_NODES),
    ("/api/v1/cluster/overview", "GET", SEE_NODES),
    ("/api/v1/cluster/coverage", "GET", SEE_NODES),
    ("/api/v1/cluster/events", "GET", SEE_NODES),
    ("/api/v1/cluster/events/stream", "GET", SEE_NODES),
    ("/api/v1/cluster/compactions", "GET", SEE_NODES),
    // Remote write.
    ("/api/v1/write", "POST", WRITE),
    ("/api/v1/push", "POST", WRITE),
    ("/api/v1/receive", "POST", WRITE),
    // OTLP.
    ("/api/v1/otlp/v1/metrics", "POST", WRITE),
    ("/api/v1/otlp", "POST", WRITE),
    ("/otlp/v1/metrics", "POST", WRITE),
    ("/v1/metrics", "POST", WRITE),
    // Stopping nodes. The question takes the permission to stop from all other nodes.
    ("/-/safe-to-stop", "GET", STOP_NODES),
    ("/-/drain", "POST PUT", STOP_NODES),
    ("/-/quit", "POST PUT", STOP_NODES),
    ("/api/v1/cluster/forget", "POST PUT", STOP_NODES),
    ("/api/v1/cluster/forget_loss", "POST PUT", STOP_NODES),
    // Profiles and logs, which have texts of all tenants.
    ("/debug/pprof", "GET", ADMIN),
    ("/debug/pprof/{name:.*}", "GET", ADMIN),
    ("/debug/node/{name}", "GET", ADMIN),
    // Administration.
    ("/api/v1/cluster/audit", "GET", ADMIN),
    ("/-/reload", "POST PUT", ADMIN),
    ("/-/log-level", "GET POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/delete_series", "POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/clean_tombstones", "POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/rewrite", "POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/rewrite_status", "GET", ADMIN),
    ("/api/v1/admin/tsdb/undo", "GET POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/backup", "GET POST DELETE", ADMIN),
    ("/api/v1/admin/tsdb/restore", "POST", ADMIN),
    ("/api/v1/admin/tsdb/snapshot", "POST PUT", ADMIN),
    ("/api/v1/admin/tsdb/import", "POST", ADMIN),
    ("/api/v1/admin/rules/backfill", "POST", ADMIN),
    ("/api/v1/admin/silences", "POST", ADMIN),
    ("/config/v1/rules/{namespace}", "POST DELETE", ADMIN),
    ("/config/v1/rules/{namespace}/{group}", "DELETE", ADMIN),
    ("/api/v1/cluster/queries/{id}", "DELETE", ADMIN),
];

/// Path of the method, rule.
pub const GRPC_METHODS: &[(&str, Rule)] = &[
    ("/grpc.health.v1.Health/Check", Rule::Open),
    ("/grpc.health.v1.Health/Watch", Rule::Open),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", READ),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", READ),
    ("/thanos.info.Info/Info", READ),
    ("/thanos.Store/Series", READ),
    ("/thanos.Store/LabelNames", READ),
    ("/thanos.Store/LabelValues", READ),
    ("/thanos.WriteableStore/RemoteWrite", WRITE),
    ("/thanos.Query/Query", READ),
    ("/thanos.Query/QueryRange", READ),
    ("/thanos.Rules/Rules", READ),
    ("/thanos.Targets/Targets", READ),
    ("/thanos.Metadata/MetricMetadata", READ),
    ("/thanos.Exemplars/Exemplars", READ),
    ("/thanos.Status/TSDBStatistics", READ),
    ("/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", WRITE),
    ("/koios.site.v1.Site/Evaluate", READ),
    ("/koios.peer.v1.Peer/Select", Rule::Nodes),
    ("/koios.peer.v1.Peer/EvaluateHeads", Rule::Nodes),
    ("/koios.peer.v1.Peer/Labels", Rule::Nodes),
    ("/koios.peer.v1.Peer/Write", Rule::Nodes),
    ("/koios.peer.v1.Peer/Call", Rule::Nodes),
    ("/koios.peer.v1.Peer/CallStream", Rule::Nodes),
    ("/koios.peer.v1.Peer/CallBatches", Rule::Nodes),
];

/// Whether an HTTP request may change data or settings, other than by adding samples. The audit trail records these.
pub fn changes(pattern: &str, method: &str) -> bool {
    let rule = Rule::of_http(pattern, method);
    !matches!(method, "GET" | "HEAD") && rule != NOBODY && !rule.only_reads() && !rule.only_writes()
}

impl Rule {
    /// The rule of an HTTP route.
    pub fn of_http(pattern: &str, method: &str) -> Self {
        let method = if method == "HEAD" { "GET" } else { method };
        let mut rows = HTTP_ROUTES.iter().filter(|row| row.0 == pattern);
        rows.find(|row| row.1.split(' ').any(|m| m == method)).map_or(NOBODY, |row| row.2)
    }

    /// The rule of a gRPC method.
    pub fn of_grpc(path: &str) -> Self {
        GRPC_METHODS.iter().find(|row| row.0 == path).map_or(NOBODY, |row| row.1)
    }

    /// Whether requests under this rule change nothing.
    pub fn only_reads(self) -> bool {
        [Self::Open, READ, SEE_NODES].contains(&self)
    }

    /// Whether requests under this rule only add samples.
    pub fn only_writes(self) -> bool {
        self == WRITE
    }

    /// Whether these roles are enough. A rule that names none is decided by `check` alone.
    pub fn is_met_by(self, roles: Roles) -> bool {
        match self {
            Self::AnyOf(any @ [_, ..]) => any.iter().any(|role| roles.has(*role)),
            _ => true,
        }
    }

    /// Applies the rule.
    ///
    /// # Errors
    /// A client without a name is asked for credentials; others are told which role they lack.
    pub fn check(self, principal: &Principal) -> Result<(), Refusal> {
        match self {
            Self::Open => Ok(()),
            Self::Nodes if principal.is_node => Ok(()),
            Self::AnyOf(roles) if roles.iter().any(|role| principal.has(*role)) => Ok(()),
            _ if principal.name.is_empty() => Err(Refusal::NO_CREDENTIALS),
            Self::AnyOf(roles) => Err(Refusal::Forbidden(roles)),
            Self::Nodes => Err(Refusal::Forbidden(&[])),
        }
    }
}
