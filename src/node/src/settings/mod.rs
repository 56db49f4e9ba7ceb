//! The settings of a node. Priority: flag, environment variable, configuration file, default.
//!
//! `cli` defines the flags, with those of single subjects in files of their own. `koios_flags` translates command
//! lines of Prometheus and Thanos, and `status_flags` lists the flags for the API. This module has the checks that need
//! both flags and file.

pub mod agent;
pub mod alerting;
pub mod cli;
mod cluster_settings;
pub mod features;
#[cfg(test)]
mod flags_tests;
pub mod operator_objects;
pub mod pages;
pub mod query_frontend;
pub mod receive;
pub mod rules;
pub mod status_flags;
pub mod storage;
pub mod tenants;
mod variables;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cli::RunArgs;
use features::Features;
use koios_actors::cluster::configuration::AutoReload;
use koios_cluster::join::identity::check_name;
use koios_cluster::{KeyRing, NodeRole, NodeRoles};
use koios_cluster_config::{NodeConfiguration, SelectedConfiguration};
use koios_compact::retention::Retention;
use koios_config::{Config, ConfigErrors, WalSync};
use koios_http::route_prefix::RoutePrefix;
use koios_model::SystemClock;
use koios_model::duration::parse_duration;
use koios_objstore::BucketConfig;
use koios_objstore::config::flags::{bucket_yaml, read_bucket};
use koios_query::ReplicaLabels;
use koios_store::endpoints::spec::EndpointSpec;
use koios_store::served_block::REPLICA_LABEL;
use koios_store::{BlockSelector, VisibilityDelays};
use koios_tsdb::SyncMode;

/// All settings that a node needs at its start.
pub struct Settings {
    pub args: RunArgs,
    pub config: Config,
    /// The configuration and its origin.
    pub configuration: Arc<NodeConfiguration>,
    pub node_name: Option<String>,
    pub zone: String,
    pub roles: NodeRoles,
    pub ring: Arc<KeyRing>,
    /// The file with the cluster secrets.
    pub secret_file: Option<PathBuf>,
    pub join: Vec<String>,
    /// gRPC addresses of the static peers.
    pub peers: Vec<String>,
    pub bucket: BucketConfig,
    /// Its configuration as text, and the start of relative paths in it; `None` for the node's own directory.
    pub bucket_yaml: Option<(String, PathBuf)>,
    /// Whether the bucket is the node's own directory, which no other process compacts or cleans up.
    pub own_bucket: bool,
    pub retention: Retention,
    pub wal_sync: SyncMode,
    pub query_timeout_ms: u64,
    pub query_concurrency: usize,
    pub query_samples_max: u64,
    pub lookback_ms: i64,
    /// Which blocks of the bucket are visible.
    pub visibility: VisibilityDelays,
    pub selector: BlockSelector,
    pub notifier: koios_notifier::NotifierConfig,
    pub features: Features,
    /// `None` without tenants.
    pub tenancy: Option<Arc<koios_tenant::Tenancy>>,
    pub push_messages: Vec<koios_remote_api::WriteProtocol>,
    /// Endpoints outside the cluster that queries include.
    pub endpoints: Vec<EndpointSpec>,
    /// For pushed series.
    pub write_relabel: Vec<koios_config::RelabelRule>,
    /// The servers that evaluate rules instead of this node.
    pub query_apis: Option<Arc<koios_ruler::query_apis::QueryApis>>,
    /// `None` if the files are not watched.
    pub auto_reload: Option<AutoReload>,
}

/// Seeds are logged and shown, so they must not have a password.
fn seeds(given: &[String]) -> Result<Vec<String>, &'static str> {
    let why = "--join takes no login. Write HOST, or HOST:PORT with the cluster port";
    if given.iter().any(|seed| seed.contains('@')) { Err(why) } else { Ok(given.to_vec()) }
}

impl Settings {
    /// Reads the configuration file and combines it with the flags.
    ///
    /// # Errors
    /// An error message for the terminal: what failed, where, why, and how to fix it.
    pub fn read(args: RunArgs) -> Result<Self, String> {
        koios_migration::check_version(&args.storage_path).map_err(|e| e.to_string())?;
        let (mut config, found) = select_config(&args)?;
        let shared = cluster_settings::open(&args, &mut config)?;
        let k = &config.koios;
        // Kubernetes sets a variable for a label that the pod lacks to the empty text.
        let zone = args.zone.clone().filter(|zone| !zone.is_empty());
        let zone = zone.or_else(|| k.cluster.zone.clone()).unwrap_or_else(|| "default".to_owned());
        check_name("zone", &zone).map_err(|e| e.to_string())?;
        let node_name = args.node_name.clone().or_else(|| k.node.name.clone());
        if let Some(name) = &node_name {
            check_name("node name", name).map_err(|e| e.to_string())?;
        }
        let roles = args.roles.clone().unwrap_or_else(|| k.node.roles.join(","));
        let roles = NodeRoles::parse(if roles.is_empty() { "all" } else { &roles }).map_err(|unknown| {
            format!("--roles: {unknown}. Use all, or some of scrape,receive,store,query,compact,rules")
        })?;
        let join = seeds(if args.join.is_empty() { &k.cluster.join } else { &args.join })?;
        let peers = static_peers(&args, &config)?;
        let bucket_file =
            args.objstore_config_file.clone().or_else(|| k.storage.objstore_config_file.clone());
        let inline = args.objstore_config.as_deref();
        let own_bucket = bucket_file.is_none() && inline.is_none();
        let bucket =
            read_bucket(bucket_file.as_deref(), inline, &args.storage_path).map_err(|e| e.to_string())?;
        let bucket_yaml = bucket_yaml(bucket_file.as_deref(), inline).map_err(|e| e.to_string())?;
        let joins = !join.is_empty() || !peers.is_empty();
        let (ring, secret) = key_ring(&args, &config, joins)?;
        let ring = Arc::new(ring);
        let configuration = NodeConfiguration::new(found, shared, &args.storage_path, ring.clone(), joins);
        let timeout = duration("query.timeout", &args.query_timeout, k.query.timeout_ms)?;
        let lookback_ms =
            duration("query.lookback-delta", &args.query_lookback_delta, k.query.lookback_delta_ms)?;
        let query_apis =
            args.query_apis.open(Duration::from_millis(timeout.max(1) as u64), &SystemClock::shared());
        Ok(Self {
            visibility: visibility(&args)?,
            tenancy: args.tenants.read(&config, &args.frontend.tenant_headers())?,
            selector: args.blocks.read().map_err(|e| e.to_string())?,
            notifier: crate::settings::alerting::notifier_config(&args, &config)?,
            query_timeout_ms: timeout.max(1) as u64,
            query_concurrency: args.query_max_concurrency.unwrap_or(k.query.max_concurrency).clamp(1, 10_000)
                as usize,
            query_samples_max: args.query_max_samples.unwrap_or(k.query.max_samples).max(1),
            lookback_ms: if lookback_ms > 0 { lookback_ms } else { k.query.lookback_delta_ms.max(1) },
            features: Features::read(&args.enable_feature)?,
            push_messages: crate::components::remote_write::messages(&args.web_remote_write_messages)?,
            node_name,
            zone,
            roles,
            ring,
            secret_file: secret,
            join,
            peers,
            bucket,
            bucket_yaml,
            own_bucket,
            retention: storage::retention(&args, &config)?,
            endpoints: storage::endpoint_specs(&args)?,
            wal_sync: wal_sync(&k.storage),
            write_relabel: args.receive.relabel_rules()?,
            query_apis: query_apis.map_err(|e| e.to_string())?,
            auto_reload: auto_reload(&args, &config),
            config,
            configuration: Arc::new(configuration),
            args,
        })
    }

    /// Like `read`, but an error shows the wrong lines. Only for who starts the program, and so can read the files.
    pub fn read_at_start(args: &RunArgs) -> Result<Self, String> {
        Self::read(args.clone()).map_err(|why| read_config(args).err().map_or(why, |e| format!("{e:#}")))
    }

    /// The level of the log at the start and after a reload.
    pub fn log_level(&self) -> &str {
        self.args.log_level.as_deref().or(self.config.koios.node.log_level).unwrap_or("info")
    }

    /// Whether the flags allow OTLP. Who has turned remote write off does not want other pushed samples either.
    pub fn accepts_otlp(&self) -> bool {
        self.args.otlp.otlp_receiver.unwrap_or(self.args.web_enable_remote_write_receiver)
    }

    /// Whether range queries use downsampled blocks by default.
    pub fn auto_downsampling(&self) -> bool {
        self.args.query_auto_downsampling || self.config.koios.query.auto_downsampling
    }

    /// `partial_response` of requests that do not set it.
    pub fn partial_response(&self) -> Option<bool> {
        let asked = self.args.query_partial_response.or(self.config.koios.query.partial_response);
        if self.args.no_query_partial_response { Some(false) } else { asked }
    }

    /// Whether the node has the built-in job when it has no other.
    pub fn scrapes_nodes(&self) -> bool {
        self.roles.has(NodeRole::Scrape) && !self.args.replaces_thanos
    }

    /// Whether the node stores samples that it scrapes, receives or records.
    pub fn stores_samples(&self) -> bool {
        [NodeRole::Scrape, NodeRole::Receive, NodeRole::Rules].into_iter().any(|role| self.roles.has(role))
    }

    /// The retention of each tenant, which follows the files of limits.
    pub fn tenant_retention(&self) -> koios_tenant::TenantRetention {
        self.tenancy.as_ref().map(|tenancy| tenancy.retention()).unwrap_or_default()
    }

    /// What `koios doctor` checks.
    pub fn doctor_setup(&self) -> koios_tools::doctor::NodeSetup {
        let args = &self.args;
        koios_tools::doctor::NodeSetup {
            web: args.web_listen.clone(),
            remote_write: args.receive.write_listen,
            grpc: args.grpc_listen(),
            cluster: args.cluster_listen(),
            url: self.url(koios_tools::doctor::local_address(args.web_listen[0])),
            storage: args.storage_path.clone(),
            bucket: (!self.own_bucket).then(|| self.bucket.clone()),
            ring: self.ring.clone(),
            seeds: self.join.clone(),
            static_peers: self.peers.clone(),
            alertmanagers: self.notifier.sets.clone(),
            has_rules: !self.config.rule_files.is_empty(),
        }
    }

    /// Prefix of all HTTP paths.
    pub fn route_prefix(&self) -> RoutePrefix {
        RoutePrefix::new(self.args.web_route_prefix.as_deref(), self.args.web_external_url.as_deref())
            .with_probes_at_root(self.args.replaces_thanos)
    }

    /// The URL by which users reach the node that has this HTTP address, without a slash at the end.
    pub fn url(&self, http: SocketAddr) -> String {
        // One with a login is not shown.
        let external = self.args.web_external_url.clone().filter(|u| u.contains("://") && !u.contains('@'));
        let web = koios_auth::web_file::WebFile::open(self.args.security.web_config_file());
        let scheme = if web.is_ok_and(|web| web.server_tls().is_some()) { "https" } else { "http" };
        let url = external.unwrap_or_else(|| format!("{scheme}://{http}{}", self.route_prefix()));
        url.trim_end_matches('/').to_owned()
    }

    /// The labels that distinguish replicas. A slot label that was set is one of them: the blocks that a Thanos
    /// compactor makes from those of Koios have it.
    pub fn replica_labels(&self) -> ReplicaLabels {
        let (flags, query) = (&self.args.query_replica_label, &self.config.koios.query);
        let mut names = if flags.is_empty() { query.replica_labels.clone() } else { flags.clone() };
        // Many files repeat the default, because the example has it.
        let is_named = !flags.is_empty() || names != [REPLICA_LABEL];
        if query.slot_label != REPLICA_LABEL && !names.contains(&query.slot_label) {
            names.push(query.slot_label.clone());
        }
        ReplicaLabels { names: names.into(), is_named, slot_label: query.slot_label.as_str().into() }
    }
}

/// Reads the given configuration file, or koios.yml or prometheus.yml in the working directory, or uses the
/// defaults.
fn read_config(args: &RunArgs) -> Result<Config, ConfigErrors> {
    let found = || ["koios.yml", "prometheus.yml"].iter().map(Path::new).find(|p| p.exists());
    let load = |file| koios_config::load_with_overlays(file, &args.config_overlays);
    args.config_file.as_deref().or_else(found).map_or_else(|| Ok(Config::default()), load)
}

/// The configuration of the file or of the cluster, with what flags override.
fn select_config(args: &RunArgs) -> Result<(Config, SelectedConfiguration), String> {
    let mut config = read_config(args).map_err(|e| e.to_string())?;
    let found = NodeConfiguration::select(&mut config, &args.storage_path);
    args.overrides.apply(&mut config).map_err(|e| e.to_string())?;
    args.sending.agent.then(|| agent::apply(&mut config)).transpose()?;
    // Other nodes go on without compaction, but this one has no other work.
    if args.overrides.compacts_all_blocks {
        koios_bucket_compaction::policy::compaction_policy(&config).map_err(|e| e.to_string())?;
    }
    Ok((config, found))
}

fn auto_reload(args: &RunArgs, config: &Config) -> Option<AutoReload> {
    let is_on =
        args.auto_reload || args.enable_feature.iter().any(|name| name.trim() == features::AUTO_RELOAD);
    let interval = Duration::from_millis(args.auto_reload_interval_ms.max(1000).unsigned_abs());
    is_on.then(|| AutoReload::new(config, &args.config_overlays, &args.rules.rule_files, interval))
}

fn wal_sync(storage: &koios_config::StorageSection) -> SyncMode {
    match storage.wal_sync {
        WalSync::Batch => SyncMode::Batch,
        WalSync::Interval => {
            SyncMode::Interval(Duration::from_millis(storage.wal_sync_interval_ms.max(1) as u64))
        }
        WalSync::Os => SyncMode::Os,
    }
}

fn duration(flag: &str, text: &Option<String>, otherwise: i64) -> Result<i64, String> {
    match text {
        Some(t) => parse_duration(t).map_err(|e| format!("--{flag}: {e}. Write a duration like 2m")),
        None => Ok(otherwise),
    }
}

fn visibility(args: &RunArgs) -> Result<VisibilityDelays, String> {
    let seen = VisibilityDelays::default();
    let (marks, delay) = (&args.ignore_deletion_marks_delay, &args.consistency_delay);
    let ignore_deletion_marks_ms =
        duration("ignore-deletion-marks-delay", marks, seen.ignore_deletion_marks_ms)?;
    let consistency_delay_ms = duration("consistency-delay", delay, seen.consistency_delay_ms)?;
    Ok(VisibilityDelays { ignore_deletion_marks_ms, consistency_delay_ms })
}

/// The cluster name with its secrets, and the file of the secrets.
fn key_ring(args: &RunArgs, config: &Config, joins: bool) -> Result<(KeyRing, Option<PathBuf>), String> {
    let k = &config.koios.cluster;
    let cluster = args.cluster_name.clone().unwrap_or_else(|| k.name.clone());
    check_name("cluster name", &cluster).map_err(|e| e.to_string())?;
    let secret = args.cluster_secret_file.clone().or_else(|| k.secret_file.clone());
    let ring = match &secret {
        Some(path) => KeyRing::from_file(&cluster, path).map_err(|e| e.to_string())?,
        None => koios_security::ring_without_secret_file(&args.security, &cluster, joins)?,
    };
    Ok((ring.with_insecure(args.security.is_insecure), secret))
}

fn static_peers(args: &RunArgs, config: &Config) -> Result<Vec<String>, String> {
    variables::check()?;
    let peers =
        if args.static_peers.is_empty() { &config.koios.cluster.static_peers } else { &args.static_peers };
    match peers.iter().find(|p| !koios_config::is_host_and_port(p)) {
        Some(bad) => Err(format!(
            "--cluster.static-peer: {bad:?} is not HOST:PORT. Write the gRPC address, e.g. node-2:10901"
        )),
        None => Ok(peers.clone()),
    }
}
