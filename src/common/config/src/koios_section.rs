//! The section `koios:`, which Prometheus does not have. All fields are optional. Command-line flags and
//! environment variables take precedence over them.

pub(crate) mod backup;
pub(crate) mod budgets;

use std::path::PathBuf;

use koios_model::ReplicaSlot;

use self::backup::BackupSection;
use crate::compaction::CompactSection;
use crate::name_schemes::NameScheme;
use crate::reader::document::default_by_reading;
use crate::reader::section_reader::Section;
use crate::security::SecuritySection;

/// `koios.node`
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeSection {
    /// Name of the node. If it is not set, the node generates one at the first start.
    pub name: Option<String>,
    /// Roles of the node. An empty list means all roles.
    pub roles: Vec<String>,
    /// Memory that queries and other requests leave for the node itself, bytes; 0 means a sixteenth of the
    /// memory.
    pub reserved_memory: u64,
    /// Level of the log, unless `--log.level` is given.
    pub log_level: Option<&'static str>,
}

/// `koios.cluster`
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterSection {
    /// Name of the cluster, the same on all its nodes.
    pub name: String,
    /// Availability zone of this node. Copies of data go to different zones.
    pub zone: Option<String>,
    /// Nodes to join, `host` or `host:port` (gossip port, default 7946).
    pub join: Vec<String>,
    /// gRPC addresses of all nodes, `host:port`. Used instead of `join` where the network blocks UDP.
    pub static_peers: Vec<String>,
    /// File with the secret that all nodes of the cluster share.
    pub secret_file: Option<PathBuf>,
    /// Time between gossip rounds, milliseconds.
    pub gossip_interval_ms: i64,
    /// How long gossip keeps a dead node, milliseconds.
    pub dead_node_retention_ms: i64,
}

default_by_reading!(ClusterSection, cluster);

/// `koios.scrape`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrapeSection {
    /// Number of nodes that store each target. If the cluster has fewer nodes, all of them do.
    pub replicas: u8,
}

default_by_reading!(ScrapeSection, scrape);

/// When the WAL is synced to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WalSync {
    /// Before each write is acknowledged. Concurrent writes share one sync.
    #[default]
    Batch,
    /// At most once per `wal_sync_interval`.
    Interval,
    /// The operating system decides. After a power failure, recent samples exist only on other nodes.
    Os,
}

/// Whether the WAL is uploaded to the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WalArchiveMode {
    /// If the bucket is not a directory of this node.
    #[default]
    Auto,
    /// Always, unless the bucket is a directory of this node.
    Always,
    /// No WAL is archived.
    Never,
}

/// `koios.storage`. Times are milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct StorageSection {
    /// Duration of the blocks that are written from the head.
    pub block_range_ms: i64,
    /// When the WAL is synced to disk.
    pub wal_sync: WalSync,
    /// Time between two syncs with `WalSync::Interval`.
    pub wal_sync_interval_ms: i64,
    /// Out-of-order time window: how much older than the newest sample a sample may be.
    pub out_of_order_window_ms: i64,
    /// Age at which local data is deleted; 0 keeps it for ever.
    pub retention_ms: i64,
    /// Thanos' object storage configuration file.
    pub objstore_config_file: Option<PathBuf>,
    /// Whether the WAL is uploaded to the bucket.
    pub wal_archive: WalArchiveMode,
    /// Time between two uploads of the WAL. Large amounts of data are uploaded earlier.
    pub wal_archive_interval_ms: i64,
    /// Maximum number of series in the head of this node; 0 means 10,000,000 per shard of the head.
    pub max_head_series: u64,
    /// Maximum number of series of one metric in the head of this node; 0 means no limit.
    pub max_series_per_metric: u64,
    /// Maximum numbers of series for selectors.
    pub series_budgets: Vec<budgets::SeriesBudgetConfig>,
    /// The labels by whose values the costs are metrics.
    pub cost_labels: Vec<String>,
}

default_by_reading!(StorageSection, storage);

/// `koios.store`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSection {
    /// Disk space for data of blocks that was fetched from the bucket, bytes.
    pub disk_cache_size: u64,
    /// Memory for the index cache (postings and series that queries selected), bytes.
    pub index_cache_size: u64,
    /// How long membership must be unchanged before blocks move to other nodes, milliseconds.
    pub rebalance_delay_ms: i64,
}

default_by_reading!(StoreSection, store);

/// `koios.query`
#[derive(Clone, Debug, PartialEq)]
pub struct QuerySection {
    /// Timeout of a query, milliseconds.
    pub timeout_ms: i64,
    /// Maximum number of queries that are evaluated at the same time.
    pub max_concurrency: u64,
    /// Maximum number of samples that one query may hold in memory.
    pub max_samples: u64,
    /// Maximum number of chunk bytes that one query may fetch, and of bytes that it may hold in memory.
    pub max_bytes: u64,
    /// Maximum number of series that one query may select.
    pub max_series: u64,
    /// Maximum number of samples that one node may send for one selector.
    pub max_fetched_samples: u64,
    /// Maximum number of series of one query fragment that this node answers.
    pub fragment_max_series: u64,
    /// Maximum number of chunk bytes of one query fragment that this node answers.
    pub fragment_max_bytes: u64,
    /// Maximum number of samples of one query fragment that this node answers.
    pub fragment_max_samples: u64,
    /// Number of series above which a query fragment is split into smaller ones.
    pub fragment_split_series: u64,
    /// Number of chunk bytes above which a query fragment is split into smaller ones.
    pub fragment_split_bytes: u64,
    /// Whether a request for blocks is also sent to a second node if the first one is slow.
    pub hedging: bool,
    /// Whether the nodes that have the samples evaluate parts of a query.
    pub push_down: bool,
    /// Lookback delta of instant selectors, milliseconds.
    pub lookback_delta_ms: i64,
    /// Labels that distinguish replicas. The default applies only to data from Prometheus and Thanos.
    pub replica_labels: Vec<String>,
    /// Name of the label that shows the replica slot to Thanos, and where replicas are not merged.
    pub slot_label: String,
    /// Whether range queries may read downsampled blocks with a resolution of up to a fifth of their step.
    pub auto_downsampling: bool,
    /// Whether a query that may lack some data returns what there is, or an error. `None` returns only what is right.
    pub partial_response: Option<bool>,
    /// Time between the small queries by which a node checks itself, milliseconds; 0 for none.
    pub self_check_interval_ms: i64,
}

default_by_reading!(QuerySection, query);

/// `koios.receive`: limits for remote write; 0 means no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiveSection {
    /// Maximum number of labels of a series.
    pub label_limit: u64,
    /// Maximum length of a label name, bytes.
    pub label_name_length_limit: u64,
    /// Maximum length of a label value, bytes.
    pub label_value_length_limit: u64,
    /// Maximum size of a request body after decompression, bytes. At most 32 MiB.
    pub body_size_limit: u64,
    /// Whether only the samples of one sender of each HA pair are stored.
    pub accept_ha_samples: bool,
    /// The label that names the pair.
    pub ha_cluster_label: String,
    /// The label that names the sender within its pair.
    pub ha_replica_label: String,
    /// After this time without samples of the elected sender, another one is elected, milliseconds.
    pub ha_failover_timeout_ms: i64,
}

/// Largest value of `body_size_limit`, bytes.
const BODY_SIZE_MAX: u64 = 32 << 20;

default_by_reading!(ReceiveSection, receive);

/// The `koios:` section.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KoiosSection {
    /// Name, roles and reserved memory.
    pub node: NodeSection,
    /// Seeds, zone, secret and gossip.
    pub cluster: ClusterSection,
    /// Roles of clients, and encryption between nodes.
    pub security: SecuritySection,
    /// Scraping.
    pub scrape: ScrapeSection,
    /// Head, WAL, retention and bucket.
    pub storage: StorageSection,
    /// Loading and caching of blocks from the bucket.
    pub store: StoreSection,
    /// Compaction of the shared bucket.
    pub compact: CompactSection,
    /// Queries.
    pub query: QuerySection,
    /// Remote write.
    pub receive: ReceiveSection,
    /// Scheduled backups.
    pub backup: Option<BackupSection>,
}

impl KoiosSection {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        Self {
            node: s.nested("node", node).unwrap_or_default(),
            cluster: s.nested("cluster", cluster).unwrap_or_default(),
            security: s.nested("security", SecuritySection::read).unwrap_or_default(),
            scrape: s.nested("scrape", scrape).unwrap_or_default(),
            storage: s.nested("storage", storage).unwrap_or_default(),
            store: s.nested("store", store).unwrap_or_default(),
            compact: s.nested("compact", crate::compaction::read).unwrap_or_default(),
            query: s.nested("query", query).unwrap_or_default(),
            receive: s.nested("receive", receive).unwrap_or_default(),
            backup: s.nested("backup", backup::read).flatten(),
        }
    }
}

/// Reads a duration in milliseconds. Reports one that is not greater than 0.
pub(crate) fn positive(s: &mut Section<'_>, name: &'static str, default: i64) -> i64 {
    let value = s.duration(name).unwrap_or(default);
    if value <= 0 {
        let cause = format!("`{name}` must be greater than 0");
        s.invalid(1201, name, cause, "write e.g. `1s`, or remove it");
    }
    value
}

fn node(s: &mut Section<'_>) -> NodeSection {
    NodeSection {
        name: s.non_empty("name"),
        roles: s.strings("roles"),
        reserved_memory: s.size("reserved_memory").unwrap_or(0),
        log_level: s
            .one_of("log_level", &["error", "warn", "info", "debug", "trace"].map(|level| (level, level))),
    }
}

/// Whether a text has the form `host:port`, with a port from 1 to 65535.
pub fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_bare_v6 = host.contains(':') && !host.starts_with('[');
    !host.is_empty() && !is_bare_v6 && !text.contains(['/', ' ']) && port.parse::<u16>().is_ok_and(|p| p > 0)
}

/// Whether a text has the form `host` or `host:port`.
fn is_seed(text: &str) -> bool {
    let port = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
    let is_port = |(_, port): (_, &str)| port.parse::<u16>().is_ok_and(|p| p > 0);
    !text.is_empty() && !text.contains(['/', ' ']) && port.is_none_or(is_port)
}

fn cluster(s: &mut Section<'_>) -> ClusterSection {
    let mut addresses = |name, is_valid: fn(&str) -> bool, whose: &str, fix: &str| {
        let all = s.texts(name);
        for bad in all.iter().filter(|address| !is_valid(&address.text)) {
            s.ctx.error(1209, bad.span, format!("{:?} is not a valid address of {whose}", bad.text), fix);
        }
        Vec::from_iter(all.into_iter().map(|address| address.text))
    };
    let fix = "write a host name or address; add `:port` if the port is not 7946";
    let join = addresses("join", is_seed, "a node to join", fix);
    let fix = "write `host:port` with the gRPC port, e.g. `node-2:10901`";
    let static_peers = addresses("static_peers", is_host_and_port, "a static peer", fix);
    ClusterSection {
        name: s.non_empty("name").unwrap_or("default".into()),
        zone: s.non_empty("zone"),
        join,
        static_peers,
        secret_file: s.path("secret_file"),
        gossip_interval_ms: positive(s, "gossip_interval", 1000),
        dead_node_retention_ms: positive(s, "dead_node_retention", 600_000),
    }
}

fn scrape(s: &mut Section<'_>) -> ScrapeSection {
    let replicas = s.integer_in("replicas", 1..=u64::from(ReplicaSlot::MAX)).unwrap_or(2);
    ScrapeSection { replicas: replicas as u8 }
}

fn storage(s: &mut Section<'_>) -> StorageSection {
    const SYNCS: &[(&str, WalSync)] =
        &[("batch", WalSync::Batch), ("interval", WalSync::Interval), ("os", WalSync::Os)];
    use WalArchiveMode::{Always, Auto, Never};
    const ARCHIVE_MODES: &[(&str, WalArchiveMode)] = &[("auto", Auto), ("always", Always), ("never", Never)];
    let out = StorageSection {
        block_range_ms: positive(s, "block_range", 7_200_000),
        wal_sync: s.one_of("wal_sync", SYNCS).unwrap_or_default(),
        wal_sync_interval_ms: positive(s, "wal_sync_interval", 1000),
        out_of_order_window_ms: s.duration("out_of_order_window").unwrap_or(1_800_000),
        retention_ms: s.duration("retention").unwrap_or(15 * 86_400_000),
        objstore_config_file: s.path("objstore_config_file"),
        wal_archive: s.one_of("wal_archive", ARCHIVE_MODES).unwrap_or_default(),
        wal_archive_interval_ms: positive(s, "wal_archive_interval", 15_000),
        max_head_series: s.integer("max_head_series").unwrap_or(0),
        max_series_per_metric: s.integer("max_series_per_metric").unwrap_or(0),
        series_budgets: budgets::read(s),
        cost_labels: s.strings("cost_labels"),
    };
    // Thanos compacts blocks of 2 hours into aligned time ranges. Blocks of other durations would not fit
    // into them.
    if out.block_range_ms > 0 && 7_200_000 % out.block_range_ms != 0 {
        let cause = "`block_range` must divide 2h evenly".to_owned();
        s.invalid(1315, "block_range", cause, "use `2h`, `1h`, `30m` or `15m`");
    }
    out
}

fn store(s: &mut Section<'_>) -> StoreSection {
    StoreSection {
        disk_cache_size: s.size("disk_cache_size").unwrap_or(20 << 30),
        index_cache_size: s.size("index_cache_size").unwrap_or(128 << 20),
        rebalance_delay_ms: s.duration("rebalance_delay").unwrap_or(120_000),
    }
}

pub(crate) fn at_least_one(s: &mut Section<'_>, name: &'static str, default: u64) -> u64 {
    s.integer_in(name, 1..=u64::MAX).unwrap_or(default)
}

fn label_name(s: &mut Section<'_>, key: &'static str) -> Option<String> {
    s.parsed(key, 1207, |name| {
        if name != koios_model::METRIC_NAME && NameScheme::Legacy.label_ok(name) {
            return Ok(name.to_owned());
        }
        let fix = "use letters, digits and `_`, such as `ha_replica`";
        Err((format!("{name:?} cannot be the name of this label"), fix.into()))
    })
}

fn query(s: &mut Section<'_>) -> QuerySection {
    let replica_labels =
        if s.has("replica_labels") { s.strings("replica_labels") } else { vec!["replica".into()] };
    s.allow("replica_labels");
    QuerySection {
        timeout_ms: positive(s, "timeout", 120_000),
        max_concurrency: s.integer_in("max_concurrency", 1..=100_000).unwrap_or(20),
        max_samples: s.integer("max_samples").unwrap_or(50_000_000),
        max_bytes: s.size("max_bytes").unwrap_or(2 << 30),
        max_series: at_least_one(s, "max_series", 10_000_000),
        max_fetched_samples: at_least_one(s, "max_fetched_samples", 2_000_000_000),
        fragment_max_series: at_least_one(s, "fragment_max_series", 5_000_000),
        fragment_max_bytes: s.size("fragment_max_bytes").unwrap_or(1 << 30).max(1),
        fragment_max_samples: at_least_one(s, "fragment_max_samples", 1_000_000_000),
        fragment_split_series: at_least_one(s, "fragment_split_series", 20_000),
        fragment_split_bytes: s.size("fragment_split_bytes").unwrap_or(32 << 20).max(1),
        hedging: s.boolean("hedging").unwrap_or(true),
        push_down: s.boolean("push_down").unwrap_or(true),
        lookback_delta_ms: positive(s, "lookback_delta", 300_000),
        replica_labels,
        slot_label: label_name(s, "slot_label").unwrap_or("replica".into()),
        auto_downsampling: s.flag("auto_downsampling"),
        partial_response: s.boolean("partial_response"),
        self_check_interval_ms: s.duration("self_check_interval").unwrap_or(5000),
    }
}

fn receive(s: &mut Section<'_>) -> ReceiveSection {
    ReceiveSection {
        label_limit: s.integer("label_limit").unwrap_or(128),
        label_name_length_limit: s.integer("label_name_length_limit").unwrap_or(1024),
        label_value_length_limit: s.integer("label_value_length_limit").unwrap_or(64 << 10),
        body_size_limit: s.size("body_size_limit").unwrap_or(BODY_SIZE_MAX),
        accept_ha_samples: s.boolean_or("accept_ha_samples", false),
        ha_cluster_label: label_name(s, "ha_cluster_label").unwrap_or("cluster".into()),
        ha_replica_label: label_name(s, "ha_replica_label").unwrap_or("__replica__".into()),
        ha_failover_timeout_ms: positive(s, "ha_failover_timeout", 30_000),
    }
}
