//! The request for one fragment of a query, and the response of the node that serves it.

use std::sync::Arc;
use std::time::Duration;

use koios_chunk::InternedList;
use koios_model::{BlockId, Matcher, TextSet};
use koios_scheduler::Requester;
use koios_store::ExternalLabelMode;

/// Which part of a node's data is requested, and how much of it at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FragmentRequest {
    /// Id of the query. That of a query with several selects has a `/`, and is unique in the cluster.
    pub query_id: String,
    /// For whom it is read. A peer knows the tenant from the matchers.
    pub requester: Requester,
    /// First sample time, inclusive, milliseconds.
    pub mint: i64,
    /// Last sample time, inclusive, milliseconds.
    pub maxt: i64,
    /// The node's own data: its head, and what is not in a shared bucket.
    pub own: bool,
    /// Blocks of the shared bucket.
    pub blocks: Vec<BlockId>,
    /// All blocks of the node's bucket.
    pub whole_bucket: bool,
    /// Maximum number of series in the response.
    pub series_max: u64,
    /// Maximum size of all chunks in the response, bytes.
    pub bytes_max: u64,
    /// Maximum number of samples in the response.
    pub samples_max: u64,
    /// Which of the series.
    pub shard: FragmentShard,
    /// If there are any, only the series of these selectors are needed. They all satisfy the matchers of the request.
    pub needed: Arc<[Vec<Matcher>]>,
    /// For labels: of the head and of each block, only this many matching series are read.
    pub series_limit: usize,
    /// The node may answer with a number of shards instead of data.
    pub may_split: bool,
    /// The preferred resolution with `whole_bucket`, as in `koios_store::block_ranges`.
    pub max_resolution_ms: i64,
    /// Which external labels the series get.
    pub label_mode: ExternalLabelMode,
    /// How long the caller waits for the response. Blocks that do not arrive in time are reported as missing before.
    pub timeout: Duration,
}

/// Most selectors in `FragmentRequest::needed`.
pub(crate) const NEEDED_MAX: usize = 64;

/// What is selected for a request with these matchers.
pub(crate) fn selectors<'a>(
    needed: &'a [Vec<Matcher>],
    matchers: &'a [Matcher],
) -> impl Iterator<Item = &'a [Matcher]> + Clone {
    needed.iter().map(Vec::as_slice).chain(needed.is_empty().then_some(matchers))
}

impl FragmentRequest {
    /// Whether other requests with the same id must see the same state of the head.
    pub(crate) fn has_several_selects(&self) -> bool {
        self.query_id.contains('/')
    }

    /// What is read, as the statistics of a query call it.
    pub(crate) fn source_kind(&self) -> &'static str {
        match (self.own, self.whole_bucket || !self.blocks.is_empty()) {
            (true, true) => "bucket",
            (true, false) => "head",
            (false, _) => "blocks",
        }
    }
}

/// Maximum number of shards of one fragment.
pub const SHARDS_MAX: u32 = 64;

/// Some of the series: those whose hash modulo `count` is `index`. The hash leaves out the replica slot, so all
/// replicas of a series are in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FragmentShard {
    /// Less than `count`.
    pub index: u32,
    /// At least 1.
    pub count: u32,
}

impl FragmentShard {
    /// All series.
    pub const WHOLE: Self = Self { index: 0, count: 1 };

    /// Whether the shard contains the series with this hash.
    pub fn contains(self, hash: u64) -> bool {
        self.count <= 1 || hash % u64::from(self.count) == u64::from(self.index)
    }
}

/// One part of a node's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DataPart {
    /// The head, and whatever is not in a shared bucket.
    NodeData,
    /// One block in a bucket, by its ULID.
    Block(BlockId),
}

/// Why a part was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingReason {
    /// The node does not serve it; another one may.
    NotMine,
    /// It is still being loaded.
    Loading,
    /// It is not in the bucket.
    Gone,
    /// It is damaged.
    Corrupt,
    /// The caller may not read it.
    Denied,
    /// It exceeds a limit.
    Limit,
}

impl MissingReason {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::NotMine, Self::Loading, Self::Gone, Self::Corrupt, Self::Denied, Self::Limit];

    /// Name in messages and metrics.
    pub fn as_str(self) -> &'static str {
        ["not_mine", "loading", "gone", "corrupt", "denied", "limit"][self as usize]
    }

    /// Reads a name from a message. An unknown reason from a newer node counts as `NotMine`.
    pub fn parse(text: &str) -> Self {
        Self::ALL.into_iter().find(|reason| reason.as_str() == text).unwrap_or(Self::NotMine)
    }
}

/// A part that was not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPart {
    /// The head or a block.
    pub part: DataPart,
    /// First and last millisecond of a block, if known. The coordinator does not know blocks of other buckets.
    pub range: Option<(i64, i64)>,
    /// Why.
    pub reason: MissingReason,
    /// Text for logs.
    pub detail: String,
}

impl MissingPart {
    /// A part that could not be read because of this error.
    pub(crate) fn corrupt(part: DataPart, error: impl ToString) -> Self {
        Self { part, range: None, reason: MissingReason::Corrupt, detail: error.to_string() }
    }
}

/// In which form series are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesForm {
    /// Only their labels.
    Labels,
    /// With their chunks.
    Chunks,
}

/// The response to a `FragmentRequest`. It always says what was served.
#[derive(Clone, Debug, Default)]
pub struct FragmentResponse {
    /// Series; several may have the same labels.
    pub series: InternedList,
    /// Parts that are in `series`.
    pub served: Vec<DataPart>,
    /// Parts that are not.
    pub missing: Vec<MissingPart>,
    /// The external labels by which different series have got the same labels.
    pub warnings: Vec<String>,
    /// Blocks into which the head was cut lately.
    pub moved: Vec<BlockId>,
    /// If not 0, nothing was served, and the fragment should be requested in this many shards.
    pub split: u32,
    /// Whether series were left unread because of `FragmentRequest::series_limit`.
    pub is_truncated: bool,
}

/// Label names or values, with the same information on served parts.
#[derive(Clone, Debug, Default)]
pub struct LabelValues {
    /// Names or values.
    pub values: TextSet,
    /// Parts that are in `values`.
    pub served: Vec<DataPart>,
    /// Parts that are not.
    pub missing: Vec<MissingPart>,
    /// Blocks into which the head was cut lately.
    pub moved: Vec<BlockId>,
}
