//! The command line, and the flags of a node. Names follow Prometheus and Thanos where they have the same option.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser};
use koios_model::Regexp;

/// Metrics server with the functions of Prometheus and Thanos in one program.
#[derive(Debug, Parser)]
#[command(
    name = "koios",
    version = crate::version::describe(),
    about = "Metrics server with the functions of Prometheus and Thanos in one program",
    after_help = "Command lines of Prometheus work, and those of Thanos with `koios` in place of `thanos`: sidecar, store, query, query-frontend, receive, rule, compact and tools.",
    args_conflicts_with_subcommands = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<koios_tools::Command>,
    #[command(flatten)]
    pub run: RunArgs,
}

/// TLS settings for endpoints that have none of their own, with the flag names of Thanos.
#[derive(Args, Clone, Debug)]
pub struct EndpointTlsArgs {
    /// Use TLS for all endpoints.
    #[arg(long = "grpc-client-tls-secure")]
    pub secure: bool,
    /// PEM file with the CA of the endpoints. Default: those of the system.
    #[arg(long = "grpc-client-tls-ca", value_name = "FILE", requires = "secure")]
    pub ca: Option<PathBuf>,
    /// PEM file with the client certificate for endpoints.
    #[arg(long = "grpc-client-tls-cert", value_name = "FILE", requires_all = ["secure", "key"])]
    pub cert: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    #[arg(long = "grpc-client-tls-key", value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Accept any certificate of an endpoint.
    #[arg(long = "grpc-client-tls-skip-verify")]
    pub skips_verification: bool,
    /// Name that the certificates of endpoints must have.
    #[arg(long = "grpc-client-server-name", value_name = "NAME")]
    pub server_name: Option<String>,
}

/// Flags of a node.
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Configuration file in the format of prometheus.yml, with an optional section `koios:`. Default:
    /// koios.yml or prometheus.yml in the working directory, if it exists. Otherwise the node uses the
    /// configuration of the cluster. If the cluster has none, only its nodes are scraped.
    #[arg(long = "config.file", env = "KOIOS_CONFIG_FILE", value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    /// A file that is merged into the configuration file: it extends lists and replaces single values. Repeatable.
    #[arg(long = "config.overlay-file", value_name = "FILE", requires = "config_file")]
    pub config_overlays: Vec<PathBuf>,
    /// Check the flags and the files that they name, and exit. It uses neither the network nor the data directory.
    #[arg(long = "config.check")]
    pub config_check: bool,
    /// Reload the configuration when its file, a rule file or a file of scrape jobs changes.
    #[arg(long = "config.auto-reload")]
    pub auto_reload: bool,
    /// Time between two checks of these files. At least 1s.
    #[arg(long = "config.auto-reload-interval", default_value = "30s", value_name = "DURATION", value_parser = koios_model::duration::parse_duration)]
    pub auto_reload_interval_ms: i64,
    #[command(flatten)]
    pub overrides: koios_flags::ConfigOverrides,
    #[command(flatten)]
    pub receive: super::receive::ReceiveArgs,
    #[command(flatten)]
    pub query_apis: koios_ruler::query_apis::QueryApiArgs,
    /// Cluster address of a node to join, default port 7946. Its URL works too. Repeatable.
    #[arg(long = "join", env = "KOIOS_JOIN", value_name = "HOST[:PORT]", value_delimiter = ',')]
    pub join: Vec<String>,
    /// gRPC address of a cluster node, for networks without UDP. List all nodes on every node. Repeatable.
    #[arg(
        long = "cluster.static-peer",
        env = "KOIOS_CLUSTER_STATIC_PEER",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub static_peers: Vec<String>,
    /// Name of this node. Default: the host name with a random suffix, which is kept in the storage directory.
    #[arg(long = "node.name", env = "KOIOS_NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// Availability zone of this node. Copies of data go to different zones.
    #[arg(long = "zone", env = "KOIOS_ZONE", value_name = "ZONE")]
    pub zone: Option<String>,
    /// In a pod: if no zone is set, use the label topology.kubernetes.io/zone of this Kubernetes node.
    #[arg(long = "zone.kubernetes-node", value_name = "NAME")]
    pub zone_kubernetes_node: Option<String>,
    /// Roles of this node: all, or a list of scrape,receive,store,query,compact,rules.
    #[arg(long = "roles", env = "KOIOS_ROLES", value_name = "ROLES")]
    pub roles: Option<String>,
    /// Address to listen on for the HTTP API and UI. Repeatable; other nodes use the first one.
    #[arg(long = "web.listen-address", default_value = "0.0.0.0:9090", value_name = "ADDR", value_parser = listen_address)]
    pub web_listen: Vec<SocketAddr>,
    /// URL by which users reach this node, e.g. through a reverse proxy. Its path is the prefix of all HTTP paths.
    #[arg(long = "web.external-url", value_name = "URL")]
    pub web_external_url: Option<String>,
    /// Prefix of all HTTP paths. Default: the path of --web.external-url.
    #[arg(long = "web.route-prefix", value_name = "PATH")]
    pub web_route_prefix: Option<String>,
    /// Regular expression for the origins whose web pages may read the API. It must match the whole origin.
    #[arg(long = "web.cors.origin", default_value = ".*", value_name = "REGEX", value_parser = origins)]
    pub web_cors_origin: Regexp,
    #[command(flatten)]
    pub pages: crate::settings::pages::PageArgs,
    /// Address to listen on for gRPC: Thanos StoreAPI and requests between nodes. Default: port 10901 of the web address.
    #[arg(long = "grpc.listen-address", value_name = "ADDR", value_parser = listen_address)]
    grpc_listen: Option<SocketAddr>,
    #[command(flatten)]
    pub security: koios_security::args::SecurityArgs,
    /// Address to listen on for cluster traffic: gossip over UDP, joining over TCP. Default: port 7946 of the web address.
    #[arg(long = "cluster.listen-address", value_name = "ADDR", value_parser = listen_address)]
    cluster_listen: Option<SocketAddr>,
    /// Address that other nodes use for the cluster port, if it is not an address of this machine (NAT, containers). HTTP
    /// and gRPC must be reachable at the same IP.
    #[arg(long = "cluster.advertise-address", env = "KOIOS_CLUSTER_ADVERTISE_ADDRESS", value_name = "ADDR", value_parser = advertise_address)]
    pub cluster_advertise: Option<SocketAddr>,
    /// Cluster name. Nodes with another cluster name cannot join.
    #[arg(long = "cluster.name", env = "KOIOS_CLUSTER_NAME", value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// File with the secret of the cluster, the same on every node. Other machines need it to join, and it encrypts their traffic.
    #[arg(long = "cluster.secret-file", env = "KOIOS_CLUSTER_SECRET_FILE", value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// Data directory of this node. With --agent, the default is ./data-agent.
    #[arg(
        long = "storage.path",
        alias = "storage.tsdb.path",
        default_value = "./data",
        default_value_if("agent", "true", "./data-agent"),
        value_name = "DIR"
    )]
    pub storage_path: PathBuf,
    /// How long to keep samples in local storage. Default: 15d, or no limit if a size is set. 0: no limit.
    #[arg(long = "storage.tsdb.retention.time", value_name = "DURATION")]
    pub retention_time: Option<String>,
    /// Maximum size of blocks and WAL in local storage, e.g. 512MB. The oldest blocks are deleted first. 0: no limit.
    #[arg(long = "storage.tsdb.retention.size", value_name = "SIZE")]
    pub retention_size: Option<String>,
    /// Object storage configuration in Thanos' format. Default: the local directory <storage.path>/bucket.
    #[arg(long = "objstore.config-file", env = "KOIOS_OBJSTORE_CONFIG_FILE", value_name = "FILE")]
    pub objstore_config_file: Option<PathBuf>,
    /// Replace a stopped cluster that has the same external labels in the bucket, without its secret.
    #[arg(long = "objstore.take-over")]
    pub objstore_take_over: bool,
    /// How long blocks are still read after they were marked for deletion. Must be shorter than the delete delay (48h in
    /// Thanos).
    #[arg(long = "ignore-deletion-marks-delay", value_name = "DURATION")]
    pub ignore_deletion_marks_delay: Option<String>,
    /// Minimum age of Thanos blocks before they are read.
    #[arg(long = "consistency-delay", value_name = "DURATION")]
    pub consistency_delay: Option<String>,
    /// The same as YAML text instead of a file.
    #[arg(long = "objstore.config", value_name = "YAML", conflicts_with = "objstore_config_file")]
    pub objstore_config: Option<String>,
    #[command(flatten)]
    pub blocks: koios_tools::SelectorArgs,
    /// Memory for postings and series of blocks. Default: koios.store.index_cache_size.
    #[arg(long = "index-cache-size", value_name = "SIZE", value_parser = koios_model::size::parse_size)]
    pub index_cache_size: Option<u64>,
    /// Maximum number of series of a query or a StoreAPI request. 0: koios.query.max_series.
    #[arg(long = "store.limits.request-series", value_name = "N", value_parser = count)]
    pub request_series: Option<u64>,
    /// Maximum number of samples that a query or a StoreAPI request reads. 0: koios.query.max_fetched_samples.
    #[arg(long = "store.limits.request-samples", value_name = "N", value_parser = count)]
    pub request_samples: Option<u64>,
    /// Step of subqueries that state none. Default: global.evaluation_interval.
    #[arg(long = "query.default-evaluation-interval", value_name = "DURATION", value_parser = koios_model::duration::parse_duration)]
    pub subquery_step_ms: Option<i64>,
    /// Maximum time a query may take before it is aborted.
    #[arg(long = "query.timeout", value_name = "DURATION")]
    pub query_timeout: Option<String>,
    /// Maximum number of queries executed concurrently.
    #[arg(long = "query.max-concurrency", value_name = "N")]
    pub query_max_concurrency: Option<u64>,
    /// Maximum number of samples a single query can load into memory.
    #[arg(long = "query.max-samples", value_name = "N", value_parser = count)]
    pub query_max_samples: Option<u64>,
    /// Maximum lookback duration for samples during query evaluation.
    #[arg(long = "query.lookback-delta", value_name = "DURATION")]
    pub query_lookback_delta: Option<String>,
    /// Comma-separated feature names, as in Prometheus. Experimental PromQL is always enabled.
    #[arg(
        long = "enable-feature",
        env = "KOIOS_ENABLE_FEATURE",
        value_name = "NAME,...",
        value_delimiter = ','
    )]
    pub enable_feature: Vec<String>,
    /// Replica label of Thanos data: series that differ only in it are deduplicated. Default: replica. Repeatable.
    #[arg(long = "query.replica-label", value_name = "LABEL", value_delimiter = ',')]
    pub query_replica_label: Vec<String>,
    /// Range queries may use downsampled data with a resolution of up to step/5, unless max_source_resolution is set.
    #[arg(long = "query.auto-downsampling")]
    pub query_auto_downsampling: bool,
    /// If data may be missing, return what there is with a warning. Sums may then be too low. Requests can set partial_response.
    #[arg(
        long = "query.partial-response",
        value_name = "BOOL",
        default_missing_value = "true",
        num_args = 0..=1,
        require_equals = true
    )]
    pub query_partial_response: Option<bool>,
    /// If data may be missing, always return an error, not the rows and steps that are right.
    #[arg(long = "no-query.partial-response", conflicts_with = "query_partial_response")]
    pub no_query_partial_response: bool,
    #[command(flatten)]
    pub frontend: crate::settings::query_frontend::FrontendArgs,
    #[command(flatten)]
    pub tenants: crate::settings::tenants::TenantArgs,
    /// gRPC address of a Thanos component or another Koios cluster to query too: HOST:PORT or dns+HOST:PORT. Repeatable.
    #[arg(long = "endpoint", alias = "store", value_name = "ADDRESS")]
    pub endpoint: Vec<String>,
    /// The same as --endpoint, for command lines of Thanos. Repeatable.
    #[arg(long = "endpoint-strict", alias = "store-strict", value_name = "HOST:PORT")]
    pub endpoint_strict: Vec<String>,
    /// DNS name of a group of endpoints. Repeatable.
    #[arg(long = "endpoint-group", value_name = "HOST:PORT")]
    pub endpoint_group: Vec<String>,
    /// The same as --endpoint-group, for command lines of Thanos. Repeatable.
    #[arg(long = "endpoint-group-strict", value_name = "HOST:PORT")]
    pub endpoint_group_strict: Vec<String>,
    #[command(flatten)]
    pub endpoint_tls: EndpointTlsArgs,
    #[command(flatten)]
    pub alerting: crate::settings::alerting::AlertingArgs,
    #[command(flatten)]
    pub operator: crate::settings::operator_objects::OperatorArgs,
    /// File with endpoints in Thanos' format, with TLS settings for each.
    #[arg(long = "endpoint.sd-config-file", value_name = "FILE")]
    pub endpoint_sd_config_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "endpoint.sd-config", value_name = "YAML", conflicts_with = "endpoint_sd_config_file")]
    pub endpoint_sd_config: Option<String>,
    /// File with endpoints in the format of file_sd_configs, read again every 30 s. Repeatable.
    #[arg(long = "store.sd-files", value_name = "FILE")]
    pub store_sd_files: Vec<PathBuf>,
    /// Enable /-/reload and /-/drain.
    #[arg(long = "web.enable-lifecycle")]
    pub web_enable_lifecycle: bool,
    /// Enable /-/reload alone.
    #[arg(long = "web.enable-reload")]
    pub web_enable_reload: bool,
    /// Enable the admin API: delete series, clean tombstones, create snapshots.
    #[arg(long = "web.enable-admin-api")]
    pub web_enable_admin_api: bool,
    /// Accept remote write on /api/v1/write, /api/v1/push and /api/v1/receive. `=false` turns it off.
    #[arg(
        long = "web.enable-remote-write-receiver",
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        require_equals = true,
        action = clap::ArgAction::Set
    )]
    pub web_enable_remote_write_receiver: bool,
    /// Accepted remote write messages: prometheus.WriteRequest (1.0), io.prometheus.write.v2.Request (2.0). Default: both.
    #[arg(
        long = "web.remote-write-receiver.accepted-protobuf-messages",
        value_name = "NAME,...",
        value_delimiter = ','
    )]
    pub web_remote_write_messages: Vec<String>,
    #[command(flatten)]
    pub otlp: koios_otlp::OtlpArgs,
    #[command(flatten)]
    pub rules: crate::settings::rules::RuleArgs,
    #[command(flatten)]
    pub sending: crate::settings::agent::SendingArgs,
    /// The sidecar role.
    #[command(flatten)]
    pub sidecar: koios_sidecar::SidecarArgs,
    /// error, warn, info, debug or trace. Default: `koios.node.log_level`, or info.
    #[arg(long = "log.level", value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// logfmt or json.
    #[arg(long = "log.format", default_value = "logfmt", value_name = "FORMAT")]
    pub log_format: String,
    #[command(flatten)]
    pub tracing: koios_traces::TracingArgs,
    /// Messages for the log about flags of Prometheus and Thanos without effect.
    #[arg(skip)]
    pub ignored_flags: Vec<String>,
    /// Names and values for `/api/v1/status/flags`.
    #[arg(skip)]
    pub listed_flags: BTreeMap<String, String>,
    /// The flags that the command line or the environment has set, without secrets.
    #[arg(skip)]
    pub changed_flags: Vec<(String, String)>,
    /// Whether the command line is that of a Thanos component.
    #[arg(skip)]
    pub replaces_thanos: bool,
    /// Set if it is that of a router.
    #[arg(skip)]
    pub router: Option<koios_flags::router::RouterFlags>,
}

impl RunArgs {
    /// The address of gRPC. A component of Thanos has the default of Thanos.
    pub fn grpc_listen(&self) -> SocketAddr {
        self.grpc_listen.unwrap_or(SocketAddr::new(self.web_ip().unwrap_or([0; 4].into()), 10901))
    }

    /// The address of the cluster port.
    pub fn cluster_listen(&self) -> SocketAddr {
        self.cluster_listen.unwrap_or(SocketAddr::new(self.web_ip().unwrap_or(self.grpc_listen().ip()), 7946))
    }

    fn web_ip(&self) -> Option<std::net::IpAddr> {
        self.web_listen
            .iter()
            .map(SocketAddr::ip)
            .min_by_key(|ip| ip.is_loopback())
            .filter(|_| !self.replaces_thanos)
    }

    /// Whether a port that peers need is on loopback only because no flag names it.
    pub fn has_unnamed_loopback_port(&self) -> bool {
        let ports = [(self.grpc_listen, self.grpc_listen()), (self.cluster_listen, self.cluster_listen())];
        ports.iter().any(|(named, used)| named.is_none() && used.ip().is_loopback())
    }

    /// Step of subqueries without one, milliseconds: that of the flag, else the evaluation interval.
    pub fn subquery_step_or(&self, evaluation_interval_ms: i64) -> i64 {
        self.subquery_step_ms.filter(|ms| *ms > 0).unwrap_or(evaluation_interval_ms)
    }
}

/// A whole number, also as `5e7`, which Prometheus accepts and Helm writes.
pub fn count(text: &str) -> Result<u64, String> {
    let number = text.parse::<f64>().ok().filter(|n| *n >= 0.0 && n.fract() == 0.0);
    number.map(|n| n as u64).ok_or_else(|| "write a whole number, e.g. 50000000 or 5e7".to_owned())
}

fn origins(text: &str) -> Result<Regexp, String> {
    Regexp::new(text).map_err(|e| e.to_string())
}

/// `host:port`, `address:port`, or `:port` for all addresses.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    use std::net::ToSocketAddrs;
    let full = if text.starts_with(':') { format!("0.0.0.0{text}") } else { text.to_owned() };
    let found =
        full.to_socket_addrs().map_err(|e| format!("{e}. Use HOST:PORT, e.g. 0.0.0.0:9090 or :9090"))?;
    found.into_iter().next().ok_or_else(|| "the host name does not resolve".to_owned())
}

/// Parses an address that other nodes can connect to: not the wildcard address, and with a port.
fn advertise_address(text: &str) -> Result<SocketAddr, String> {
    let addr = listen_address(text)?;
    if addr.ip().is_unspecified() || addr.port() == 0 {
        return Err(
            "other nodes cannot connect to this address. Give the address and port by which they reach this node".to_owned()
        );
    }
    Ok(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_prometheus_users_write_them() {
        assert_eq!(listen_address(":9090"), Ok(([0, 0, 0, 0], 9090).into()));
        assert_eq!(listen_address("127.0.0.1:1"), Ok(([127, 0, 0, 1], 1).into()));
        assert!(listen_address("9090").unwrap_err().contains("Use HOST:PORT"));
    }

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
        let cli = Cli::parse_from([
            "koios",
            "--join=a",
            "--join=b:1",
            "--storage.tsdb.path=x",
            "--web.listen-address=:1",
        ]);
        assert_eq!(cli.run.join, ["a", "b:1"]);
        assert_eq!(cli.run.storage_path, PathBuf::from("x"));
    }
}
