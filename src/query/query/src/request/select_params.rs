//! What one select reads from the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use koios_model::{Matcher, SystemClock};
use koios_promql::SelectHints;
use koios_scheduler::{Deadline, Purpose, Requester};
use koios_store::ExternalLabelMode;
use koios_tenant::Selectors;

use crate::request::fragment::FragmentShard;
use crate::request::pending_requests::PendingRequests;
use crate::request::query_options::EndpointOptions;
use crate::request::query_trace::QueryTrace;
use crate::request::spared_nodes::SparedNodes;
use crate::samples::sample_reader::SampleReader;

/// For a select or a request that names none.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// The data that one select reads from all nodes together.
#[derive(Clone, Debug)]
pub struct SelectParams {
    /// Id of the query, for logs.
    pub query_id: String,
    /// As in `FragmentRequest`.
    pub requester: Requester,
    /// First sample time, inclusive, milliseconds.
    pub mint: i64,
    /// Last sample time, inclusive, milliseconds.
    pub maxt: i64,
    /// Label matchers.
    pub matchers: Vec<Matcher>,
    /// For a client with access by label: series must also match one of these. If there is exactly one, `matchers` has it too.
    pub selectors: Option<Selectors>,
    /// Which of the matching series the nodes read. It does not apply to endpoints.
    pub shard: FragmentShard,
    /// As in `FragmentRequest`.
    pub needed: Arc<[Vec<Matcher>]>,
    /// As in `FragmentRequest`.
    pub series_limit: usize,
    /// Maximum number of series.
    pub series_max: u64,
    /// Maximum size of all chunks, bytes.
    pub bytes_max: u64,
    /// Maximum number of samples.
    pub samples_max: u64,
    /// Time limit for all requests together.
    pub deadline: Deadline,
    /// The preferred resolution, as in `koios_store::block_ranges`; 0 for raw data only.
    pub max_resolution_ms: i64,
    /// Which external labels the series get.
    pub label_mode: ExternalLabelMode,
    /// How chunks become samples.
    pub reader: SampleReader,
    /// Whether the whole query is likely to read few samples.
    pub is_small: bool,
    /// Nodes that are asked only if another one fails.
    pub spared: Option<Arc<SparedNodes>>,
    /// Leaves out this node's own data; it still reads blocks.
    pub exclude_local: bool,
    /// Options for endpoints beside the cluster.
    pub outside: EndpointOptions,
    /// What the query does with the samples.
    pub hints: SelectHints,
    /// The requests that are running, for the error when the time is over.
    pub pending: PendingRequests,
    /// Receives where the data came from.
    pub trace: QueryTrace,
}

impl Default for SelectParams {
    /// All data of all times, raw, without limits.
    fn default() -> Self {
        Self {
            query_id: String::new(),
            requester: Requester::new(Purpose::Other, 0),
            hints: SelectHints::default(),
            mint: i64::MIN,
            maxt: i64::MAX,
            matchers: Vec::new(),
            selectors: None,
            shard: FragmentShard::WHOLE,
            needed: Arc::default(),
            series_limit: usize::MAX,
            series_max: u64::MAX,
            bytes_max: u64::MAX,
            samples_max: u64::MAX,
            deadline: Deadline::after(SystemClock::shared(), DEFAULT_TIMEOUT),
            max_resolution_ms: 0,
            label_mode: ExternalLabelMode::WithoutClusterLabels,
            reader: SampleReader::default(),
            is_small: false,
            spared: None,
            exclude_local: false,
            outside: EndpointOptions::default(),
            pending: PendingRequests::default(),
            trace: QueryTrace::default(),
        }
    }
}
