//! Settings of the recovery of archived WALs. `recovery_scan` decides when one is due, and `make_blocks` carries it out.

use std::sync::Arc;

use koios_cluster::{ClusterId, ClusterView};
use koios_node_storage::BlockStorage;
use koios_placement::wal_recovery::SILENCE_NS;
use koios_tsdb::ShardOptions;

use crate::metrics::{WalArchiveStats, WalRecoveryStats};

/// The WAL recovery, with its dependencies.
pub struct WalRecovery {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// Generation of this process: the number of the node's start.
    pub generation: u64,
    /// Options for opening a restored shard; the directory is replaced.
    pub shard: ShardOptions,
    /// Time without a sign of life after which a WAL is recovered, nanoseconds.
    pub silence_ns: u64,
    /// The same for a WAL that is needed soon.
    pub urgent_silence_ns: u64,
    /// Whether this node is ready, so that its member list can be trusted.
    pub ready: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The nodes of the cluster.
    pub view: Arc<dyn Fn() -> Arc<ClusterView> + Send + Sync>,
    /// Identity of this node's cluster, once it has one.
    pub cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// The number of this node's current WAL.
    pub archiver: Arc<WalArchiveStats>,
    /// Counters.
    pub stats: Arc<WalRecoveryStats>,
}

/// The WAL of a node is recovered after this time without uploads. The variable exists for tests, which
/// cannot wait ten minutes.
pub fn silence_ns() -> u64 {
    #[cfg(debug_assertions)]
    if let Some(ms) = std::env::var("KOIOS_ADOPT_AFTER_MS").ok().and_then(|ms| ms.parse::<u64>().ok()) {
        return ms * 1_000_000;
    }
    SILENCE_NS
}
