//! Turns what a target answers into a `Scrape` (`parsing`), and stores that of this node or of a peer (`storing`).
//!
//! Only the node that asks the target has a parser. Each holder knows the series of its last scrape (`live_series`), and which of them
//! its peers have (`peer_series`). Small scrapes are processed where they arrive, large ones on the compute pool, because a page of
//! 50 MB takes a second and other targets share the thread.

pub(crate) mod live_series;
mod parsing;
mod peer_series;
mod storing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use koios_heads::{HeadViews, ShardWriter, WriteKey};
use koios_model::Labels;
use koios_scheduler::ComputePool;
use koios_scheduler::compute_pool::ComputeError;
use koios_scrape::{PageFamilies, SharedFamilies, Target};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use crate::scrape::Scrape;
use live_series::LiveSeries;
use parsing::Parser;
use peer_series::PeerSeries;
pub use storing::ScrapeOutcome;

/// Most series that are processed on the thread of the scrapers. That takes about a millisecond, or ten when all are new.
pub(crate) const INLINE_SERIES: usize = 5000;

/// What the writers of all targets share.
pub struct WriterSetup {
    /// Writes the samples to the shards of this node.
    pub router: Box<dyn ShardWriter>,
    /// Has the series that they were given.
    pub heads: Arc<HeadViews>,
    /// Counts what becomes of the samples.
    pub account: koios_remote_api::SampleAccount,
    /// Which new series the shards take.
    pub series_limit: Arc<koios_tsdb::SeriesLimit>,
    /// For large scrapes.
    pub pool: ComputePool,
    /// Has a receiver for as long as scrapes or staleness markers are still to be stored or confirmed, so that a stopping node can wait for them.
    pub unfinished: Arc<watch::Sender<()>>,
}

/// Parses and stores the scrapes of one target. Clones take turns, in the order of their calls. After an error, use a new one.
#[derive(Clone)]
pub struct ScrapeWriter(Arc<Mutex<WriterState>>);

pub(crate) struct WriterState {
    setup: Arc<WriterSetup>,
    target: Arc<Target>,
    families: SharedFamilies,
    /// `None` while another node asks the target.
    parser: Option<Box<Parser>>,
    /// `None` before the first use.
    live: Option<LiveSeries>,
    /// The nodes that have the last scrape or the one before.
    peers: Vec<PeerSeries>,
    /// The families that have last come from a peer, with its hash of them.
    peer_families: Option<(u64, Arc<PageFamilies>)>,
    /// Whether the last scrape has met the limit on the series of the node.
    is_full: bool,
}

/// Runs a step that processes about this many series. The state is lost if it panics.
async fn compute<S: Send + 'static, T: Send + 'static>(
    pool: &ComputePool,
    series: usize,
    mut state: S,
    step: impl FnOnce(&mut S) -> T + Send + 'static,
) -> Result<(S, T), ComputeError> {
    let run = move || {
        let done = step(&mut state);
        (state, done)
    };
    if series <= INLINE_SERIES { Ok(run()) } else { pool.run(run).await }
}

impl ScrapeWriter {
    /// A writer that knows no scrape. `families` gets the metadata of the target.
    pub fn new(setup: Arc<WriterSetup>, target: Arc<Target>, families: SharedFamilies) -> Self {
        let (parser, live, peers, peer_families) = Default::default();
        let state =
            WriterState { setup, target, families, parser, live, peers, peer_families, is_full: false };
        Self(Arc::new(Mutex::new(state)))
    }

    async fn lock(self) -> OwnedMutexGuard<WriterState> {
        self.0.lock_owned().await
    }

    /// Runs a step for a scrape with as many samples as `samples` returns.
    pub(crate) async fn with_state<T: Send + 'static>(
        self,
        samples: impl FnOnce(&WriterState) -> usize,
        step: impl FnOnce(&mut WriterState) -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let state = self.lock().await;
        let (setup, series) = (state.setup.clone(), samples(&state).max(state.series_count()));
        Ok(compute(&setup.pool, series, state, |state| step(state)).await?.1)
    }
}

impl WriterState {
    fn series_count(&self) -> usize {
        self.live.as_ref().map_or(0, LiveSeries::len)
    }

    pub fn heads(&self) -> &Arc<HeadViews> {
        &self.setup.heads
    }

    pub fn live(&mut self) -> &mut LiveSeries {
        self.live.get_or_insert_with(|| LiveSeries::of_earlier_process(&self.setup.heads, &self.target))
    }

    /// What this process of a node has.
    pub fn peer(&self, node: &str, generation: u64) -> Option<&PeerSeries> {
        self.peers.iter().find(|peer| peer.generation == generation && peer.node == node)
    }

    /// The labels of a sample. `None` if it came with an id, and the series is gone.
    pub fn labels_at(&self, scrape: &Scrape, at: usize) -> Option<Labels> {
        match &scrape.series[at] {
            WriteKey::Labels(_, labels) => Some(labels.clone()),
            WriteKey::Id(id) => self.setup.heads.labels(*id).or_else(|| {
                self.parser.as_ref()?.state.labels_with_reference(scrape.own()?.indexes[at], id.0)
            }),
        }
    }
}
