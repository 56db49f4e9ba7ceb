//! The sender of one queue: reads the samples of all nodes, and decides which of them to send.
//!
//! A `Session` takes steps. Each reads the logs (`logs`) or a part of the backlog (`backlog`), removes what was sent
//! before (`series_table`, `selection`, `sent_times`), waits until the receiver has answered for the rest, and gives all
//! nodes the new progress. So the samples of a series leave in order, and memory holds one step.

mod backlog;
mod logs;
mod metadata;
mod references;
pub(crate) mod selection;
mod sent_times;
pub(crate) mod series_table;
mod session;

use std::sync::Arc;

use async_trait::async_trait;
use koios_chunk::SeriesChunks;
use koios_config::{RemoteWriteConfig, RemoteWriteProtocol};
use koios_model::{Clock, Labels};

use crate::messages::{LogContent, LogReply, LogRequest};
use crate::request::Receiver;
use crate::{Progress, QueueIdentity, QueueStatus, TimeRange};
use metadata::FamilyMetadata;
pub use session::Session;

/// One entry of `remote_write:`, ready to be sent.
pub struct Queue {
    /// From `ArrivalLog::set_queues`. It outlasts a reload, and may be another one on other nodes.
    pub id: u64,
    /// From `QueueIdentity::with_siblings`.
    pub identities: Vec<QueueIdentity>,
    /// The entry.
    pub config: RemoteWriteConfig,
    /// Whose samples are sent; `None` is the default tenant.
    pub tenant: Option<String>,
    /// Added to series that lack them.
    pub external_labels: Labels,
    /// Takes the requests.
    pub receiver: Box<dyn Receiver>,
    /// Counters and failures.
    pub status: Arc<QueueStatus>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl Queue {
    fn request(&self, progress: Option<Progress>, wanted: LogContent) -> LogRequest {
        // Targets belong to the default tenant.
        let (identities, by_target) = (self.identities.clone(), self.is_v2() && self.tenant.is_none());
        LogRequest { queue: identities[0].position, identities, by_target, progress, wanted }
    }

    pub(crate) fn is_v2(&self) -> bool {
        self.config.protocol == RemoteWriteProtocol::V2
    }

    /// About how many samples one step holds in memory.
    fn step_samples(&self) -> usize {
        let queue = &self.config.queue;
        queue.capacity.saturating_mul(queue.max_shards).clamp(10_000, 200_000) as usize
    }
}

/// A node is down or cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoReply;

/// Which stored samples are read.
#[derive(Clone, Copy, Debug)]
pub struct StoredSelect<'a> {
    /// `None` is the default tenant.
    pub tenant: Option<&'a str>,
    /// The times of the samples.
    pub times: TimeRange,
    /// The series whose hash leaves this remainder.
    pub shard: u32,
    /// The divisor of the hash, at most 64.
    pub shards: u32,
    /// More series are `SelectError::TooLarge`.
    pub series_max: u64,
}

/// The cluster's own samples.
#[derive(Debug, Default)]
pub struct StoredSeries {
    /// With their stored labels, and sorted by them.
    pub series: Vec<SeriesChunks>,
    /// Why some may be missing, and what helps.
    pub missing: Option<(String, String)>,
    /// Whether only a restore brings back what is missing, so that the queue would wait in vain.
    pub is_lost: bool,
}

/// Why the storage gave no samples.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// A smaller select may succeed.
    #[error("{0}")]
    TooLarge(String),
    /// The same select may succeed later.
    #[error("{0}")]
    Failed(String),
}

/// What a sender needs of its cluster.
#[async_trait]
pub trait Cluster: Send + Sync {
    /// The names of all nodes, this one included, each with whether it seems able to answer.
    fn nodes(&self) -> Vec<(String, bool)>;

    /// `ArrivalLog::answer` of a node, within a few seconds.
    async fn ask(&self, node: &str, request: &LogRequest) -> Result<(LogReply, Vec<u8>), NoReply>;

    /// Whether the retention of a tenant, or that of raw blocks, allows deleting samples of this age.
    fn is_past_retention(&self, tenant: Option<&str>, age_ms: i64) -> bool;

    /// The shortest retention of a tenant in milliseconds, if its series have different ones.
    fn shortest_series_retention_ms(&self, _tenant: Option<&str>) -> Option<i64> {
        None
    }

    /// Reads heads and blocks.
    async fn select(&self, select: StoredSelect<'_>) -> Result<StoredSeries, SelectError>;
}

/// Runs work on about `items` samples. While it takes long, other tasks move to another thread.
fn compute<T>(items: usize, work: impl FnOnce() -> T) -> T {
    if items > 2_000 { tokio::task::block_in_place(work) } else { work() }
}
