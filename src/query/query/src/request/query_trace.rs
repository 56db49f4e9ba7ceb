//! Where the data of one query came from, and what each source cost. Bound: one entry for each node and kind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_model::BlockId;
use koios_promql::PushdownRows;
use parking_lot::Mutex;

use crate::request::fragment::{DataPart, FragmentResponse};

/// Most blocks that are named for one source.
const BLOCKS_MAX: usize = 64;

/// What a query got from one source.
#[derive(Clone, Debug, Default)]
pub struct SourceCost {
    /// Some of the blocks that were read.
    pub blocks: BTreeSet<BlockId>,
    /// Number of requests.
    pub requests: u64,
    /// Series, or rows of a pushdown, in all responses.
    pub series: u64,
    /// Size of their chunks or rows.
    pub bytes: u64,
    /// Duration of all requests together, microseconds.
    pub micros: u64,
    /// Why the last failed request failed.
    pub error: Option<String>,
}

impl SourceCost {
    pub(crate) fn of_response(response: &FragmentResponse, micros: u64) -> Self {
        let block = |part: &DataPart| if let DataPart::Block(id) = part { Some(*id) } else { None };
        Self {
            blocks: response.served.iter().filter_map(block).take(BLOCKS_MAX).collect(),
            requests: 1,
            series: response.series.series.len() as u64,
            bytes: response.series.chunk_bytes(),
            micros,
            error: None,
        }
    }

    pub(crate) fn of_rows(parts: &[PushdownRows], micros: u64) -> Self {
        let rows = || parts.iter().flat_map(|part| &part.rows);
        let bytes = rows().map(|row| (8 * row.values.len() + row.encoded.len()) as u64).sum();
        Self { requests: 1, series: rows().count() as u64, bytes, micros, ..Self::default() }
    }
}

/// Costs by node and kind of source.
pub type QuerySources = BTreeMap<(String, &'static str), SourceCost>;

/// The sources of one query. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct QueryTrace {
    shared: Arc<SharedTrace>,
    /// What the series that were read need for their steps to be joined with cached ones.
    pub overlap: crate::samples::selected_series::NeededOverlap,
}

#[derive(Debug, Default)]
struct SharedTrace {
    sources: Mutex<QuerySources>,
    depends_on_range: AtomicBool,
    fallbacks: Mutex<BTreeSet<String>>,
    site_versions: Mutex<BTreeMap<String, Vec<u64>>>,
}

impl QueryTrace {
    /// Adds to the cost of a source.
    pub fn add(&self, node: &str, kind: &'static str, cost: SourceCost) {
        let mut sources = self.shared.sources.lock();
        let sum = sources.entry((node.to_owned(), kind)).or_default();
        let room = BLOCKS_MAX - sum.blocks.len();
        sum.blocks.extend(cost.blocks.into_iter().take(room));
        sum.requests += cost.requests;
        sum.series += cost.series;
        sum.bytes += cost.bytes;
        sum.micros += cost.micros;
        sum.error = cost.error.or(sum.error.take());
    }

    /// Adds all that another trace has recorded.
    pub(crate) fn add_all(&self, other: &Self) {
        other.sources().into_iter().for_each(|((node, kind), cost)| self.add(&node, kind, cost));
        self.shared.depends_on_range.fetch_or(other.depends_on_range(), Ordering::Relaxed);
    }

    /// Records that one of several replicas was followed, or `QueryOutput::has_unordered_ties`.
    pub(crate) fn record_range_dependence(&self) {
        self.shared.depends_on_range.store(true, Ordering::Relaxed);
    }

    /// Whether the value of a step may depend on where the query begins and ends.
    pub fn depends_on_range(&self) -> bool {
        self.shared.depends_on_range.load(Ordering::Relaxed)
    }

    /// Records why all copies of a select were fetched.
    pub(crate) fn record_fallback(&self, why: String) {
        self.shared.fallbacks.lock().insert(why);
    }

    /// Why all copies were fetched instead of a pushdown.
    pub fn fallbacks(&self) -> Vec<String> {
        self.shared.fallbacks.lock().iter().cloned().collect()
    }

    /// Records `SiteReply::versions` of a cluster. Those that differ from an earlier reply become 0.
    pub(crate) fn record_site_versions(&self, cluster: &str, versions: &[u64]) {
        let mut all = self.shared.site_versions.lock();
        let known = all.entry(cluster.to_owned()).or_insert_with(|| versions.to_vec());
        if known.len() != versions.len() {
            known.clear();
        }
        known
            .iter_mut()
            .zip(versions)
            .filter(|(known, new)| **known != **new)
            .for_each(|(known, _)| *known = 0);
    }

    /// The versions that a cluster has sent with all its replies.
    pub(crate) fn site_versions(&self, cluster: &str) -> Option<Vec<u64>> {
        self.shared.site_versions.lock().get(cluster).cloned()
    }

    /// Whether an endpoint has sent chunks. They come without a version.
    pub fn has_endpoints(&self) -> bool {
        self.shared.sources.lock().keys().any(|(_, kind)| *kind == "endpoints")
    }

    /// All sources so far.
    pub fn sources(&self) -> QuerySources {
        self.shared.sources.lock().clone()
    }

    /// Bytes that were read from heads, blocks and endpoints so far.
    pub fn fetched_bytes(&self) -> u64 {
        self.shared
            .sources
            .lock()
            .iter()
            .filter(|((_, kind), _)| *kind != "cache")
            .map(|(_, cost)| cost.bytes)
            .sum()
    }

    /// Whether a source failed. The answer may be complete nevertheless, with the samples of another replica.
    pub fn has_failures(&self) -> bool {
        self.shared.sources.lock().values().any(|cost| cost.error.is_some())
    }
}
