//! What the query crate needs from the levels beside and above it.
//!
//! Owns small traits only. `node` implements them with the head, the compute pool and the limit on concurrent
//! queries.

mod found_series;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use koios_chunk::{Chunk, InternedList, Window};
use koios_model::{Matcher, MemoryUse, TextSet};
use koios_promql::{HelperTask, HelperThreads, QueryControl};
use koios_scheduler::{LightQuery, QueryClass};
use tokio::runtime::Handle;

pub use self::found_series::FoundSeries;
use crate::request::error::QueryError;

/// Why the head cannot answer.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    /// The shard with this number has not replayed its WAL yet.
    #[error("shard {0} of the head is not open yet")]
    NotOpen(usize),
    /// Chunks cannot be read.
    #[error(transparent)]
    Read(Box<dyn std::error::Error + Send + Sync>),
}

/// Samples of this node that are not in a block yet.
pub trait HeadReader: Send + Sync + 'static {
    /// Series of any selector with chunks that overlap `[mint, maxt]`, in any order, replica slots apart. `add` is called with the
    /// chunks of each series that was read. After it has returned false, the result is incomplete.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn select(
        &self,
        selectors: &[&[Matcher]],
        mint: i64,
        maxt: i64,
        add: &mut dyn FnMut(&[Chunk]) -> bool,
    ) -> Result<InternedList, HeadError>;

    /// Approximate number of matching series, at any time.
    fn matching(&self, matchers: &[Matcher]) -> usize {
        self.select(&[matchers], i64::MIN, i64::MAX, &mut |_| true).map_or(0, |found| found.series.len())
    }

    /// The most series that can match, as far as it is known without searching. Must be quick: it is called on
    /// network threads.
    fn matching_at_most(&self, _: &[Matcher]) -> usize {
        usize::MAX
    }

    /// Matching series, of which the samples within a window are compared and read.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn find(
        &self,
        matchers: &[Matcher],
        window: &Window,
        replica_labels: &[String],
    ) -> Result<Box<dyn FoundSeries>, HeadError>;

    /// A head whose `select` and `find` see the samples that this one has now. `None` if it cannot be kept so.
    fn pin(&self) -> Option<Arc<dyn HeadReader>> {
        None
    }

    /// Start, end and token of the changes of samples in `[mint, maxt]`: while the tokens for a time stay the same, so do
    /// its samples. `None` if that is not known.
    fn changes(&self, _mint: i64, _maxt: i64) -> Option<Vec<(i64, i64, u64)>> {
        None
    }

    /// Times of the oldest sample and of the newest one that came in order.
    fn time_range(&self) -> (i64, i64) {
        (i64::MIN, i64::MAX)
    }

    /// Label names of matching series.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn label_names(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<TextSet, HeadError>;

    /// Values of one label among matching series.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn label_values(
        &self,
        name: &str,
        matchers: &[Matcher],
        mint: i64,
        maxt: i64,
    ) -> Result<TextSet, HeadError>;
}

/// The pool for CPU work.
#[async_trait]
pub trait CpuPool: Send + Sync + 'static {
    /// Runs a job on the pool and waits for its end.
    ///
    /// # Errors
    /// `Overloaded` when the queue is full, `Internal` when the job panicked.
    async fn run(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), QueryError>;

    /// Number of jobs that run at a time.
    fn threads(&self) -> usize {
        1
    }

    /// Whether a job would run at once.
    fn is_idle(&self) -> bool {
        true
    }

    /// The same processors in the share of a tenant, if they have shares.
    fn for_tenant(&self, _name: &str) -> Option<Arc<dyn CpuPool>> {
        None
    }

    /// Counts a light query, for which heavy ones pause, until the result is dropped.
    fn begin_light_query(&self) -> Option<LightQuery> {
        None
    }
}

/// Runs a job on the pool and returns its result.
///
/// # Errors
/// As `CpuPool::run`.
pub async fn run_on_pool<T: Send + 'static>(
    pool: &dyn CpuPool,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, QueryError> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    pool.run(Box::new(move || {
        let _ = tx.send(job());
    }))
    .await?;
    rx.await.map_err(|_| QueryError::Internal("internal error: the evaluation returned no result".into()))
}

/// Tells a job on the pool that its result is not needed any more.
#[derive(Clone, Debug, Default)]
pub struct CancelFlag(Arc<AtomicBool>);

impl CancelFlag {
    /// Whether the job should stop.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The control of an evaluation that stops with the job.
    pub(crate) fn control(&self, memory: Arc<MemoryUse>) -> QueryControl {
        let stop = self.clone();
        QueryControl::with_deadline(move || stop.is_set()).with_memory(memory)
    }
}

/// Sets the flag when it is dropped.
struct CancelOnDrop(CancelFlag);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.0.store(true, Ordering::Relaxed);
    }
}

/// Like `run_on_pool`, and stops the job when the caller goes away. A job that has not started by then never does.
///
/// # Errors
/// As `CpuPool::run`.
pub async fn run_cancellable<T: Send + 'static>(
    pool: &dyn CpuPool,
    job: impl FnOnce(&CancelFlag) -> T + Send + 'static,
) -> Result<T, QueryError> {
    let stop = CancelFlag::default();
    let _cancel = CancelOnDrop(stop.clone());
    let done = run_on_pool(pool, move || if stop.is_set() { None } else { Some(job(&stop)) }).await?;
    done.ok_or_else(|| QueryError::Internal("the computation was stopped".into()))
}

/// Threads of the pool that the engine uses in addition to its own.
pub(crate) struct PoolHelpers {
    pub pool: Arc<dyn CpuPool>,
    /// The runtime from which jobs are sent to the pool.
    pub net: Handle,
    /// Whether the query may use them.
    pub is_allowed: bool,
}

impl HelperThreads for PoolHelpers {
    fn max_jobs(&self) -> usize {
        if self.is_allowed { self.pool.threads().saturating_sub(1) } else { 0 }
    }

    fn spawn(&self, job: HelperTask) {
        // Other queries come first. The engine asks again at its next block.
        if !self.pool.is_idle() {
            return;
        }
        let pool = self.pool.clone();
        self.net.spawn(async move {
            // If the pool is full the job is dropped, and the engine does it itself.
            let _ = pool.run(job).await;
        });
    }
}

/// Permission to run one query, returned on drop.
pub struct QueryPermit {
    _held: Box<dyn Send + Sync>,
}

impl QueryPermit {
    /// A permit that holds a value until it is dropped.
    pub fn new(held: impl Send + Sync + 'static) -> Self {
        Self { _held: Box::new(held) }
    }
}

/// Limits how many queries run at the same time.
#[async_trait]
pub trait QueryAdmission: Send + Sync + 'static {
    /// Waits at most `timeout_ms` milliseconds for a permit.
    ///
    /// # Errors
    /// `TimeoutWaiting` when there was no permit in time, `Overloaded` when too many queries wait.
    async fn admit(&self, class: QueryClass, timeout_ms: u64) -> Result<QueryPermit, QueryError>;

    /// Records the durations of an answered query, and the number of its samples.
    fn record_answer(&self, fetch_ns: u64, eval_ns: u64, samples: u64);
}
