//! Joins the writes of the rule groups of one tenant that are evaluated at the same tick.
//!
//! Even a small write goes to three nodes, and each syncs its WAL. So it waits while other groups still
//! have queries running, at most `WAIT` from the start of the first. A write fails as a whole, so after a failure each group
//! writes alone for a while.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_remote_api::{PushBatch, PushError, PushOutcome, WriteBackend};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

const WAIT: Duration = Duration::from_millis(30);
/// Most samples of a joined write.
const SAMPLES_MAX: usize = 2_000;
/// Time after a failure in which nothing is joined, nanoseconds.
const ALONE_NS: u64 = 60_000_000_000;
/// The parts of a write that fails within this time are repeated alone. After a longer time that would delay alerts.
const QUICK_FAILURE: Duration = Duration::from_secs(1);

/// A backend for batches that have only samples.
pub(crate) struct JoinedWrites {
    backend: Arc<dyn WriteBackend>,
    clock: Arc<dyn Clock>,
    /// The number of running queries, and since when there is any, monotonic nanoseconds.
    queries: watch::Sender<(usize, u64)>,
    /// The write that takes further batches.
    open: Mutex<Weak<JoinedWrite>>,
    alone_until_ns: AtomicU64,
}

#[derive(Default)]
struct JoinedWrite {
    batch: Mutex<Arc<PushBatch>>,
    result: OnceCell<Result<PushOutcome, PushError>>,
}

/// Counts a query until it is dropped.
pub(crate) struct QueryGuard<'a>(&'a JoinedWrites);

impl Drop for QueryGuard<'_> {
    fn drop(&mut self) {
        self.0.queries.send_if_modified(|(count, _)| {
            *count -= 1;
            *count == 0
        });
    }
}

impl JoinedWrites {
    pub fn new(backend: Arc<dyn WriteBackend>, clock: Arc<dyn Clock>) -> Self {
        let (queries, open, alone_until_ns) = Default::default();
        Self { backend, clock, queries, open, alone_until_ns }
    }

    /// Further ones with the same backend.
    pub fn separate(&self) -> Self {
        Self::new(self.backend.clone(), self.clock.clone())
    }

    /// Announces a query, whose results will probably be written.
    pub fn begin_query(&self) -> QueryGuard<'_> {
        self.queries.send_if_modified(|(count, since_ns)| {
            if *count == 0 {
                *since_ns = self.clock.mono_ns();
            }
            *count += 1;
            false
        });
        QueryGuard(self)
    }

    fn time_since(&self, ns: u64) -> Duration {
        Duration::from_nanos(self.clock.mono_ns().saturating_sub(ns))
    }

    /// Adds a batch to the open write. Returns that, and the numbers that the samples have there.
    fn join(&self, batch: &PushBatch) -> (Arc<JoinedWrite>, Range<u32>) {
        let mut open = self.open.lock();
        let has_room =
            |write: &Arc<JoinedWrite>| write.batch.lock().samples.len() + batch.samples.len() <= SAMPLES_MAX;
        let write = open.upgrade().filter(has_room).unwrap_or_default();
        *open = Arc::downgrade(&write);
        let mut all = write.batch.lock();
        let (first, all) = (all.samples.len() as u32, Arc::make_mut(&mut all));
        all.samples.extend_from_slice(&batch.samples);
        all.series.extend(batch.series.iter().cloned().map(|mut series| {
            series.samples = first + series.samples.start..first + series.samples.end;
            series
        }));
        (write.clone(), first..all.samples.len() as u32)
    }

    /// Waits for the other groups, and sends the write.
    async fn finish(&self, write: &JoinedWrite) -> Result<PushOutcome, PushError> {
        let mut queries = self.queries.subscribe();
        let wait = WAIT.saturating_sub(self.time_since(queries.borrow().1));
        if !wait.is_zero() {
            let _ = tokio::time::timeout(wait, queries.wait_for(|(count, _)| *count == 0)).await;
        }
        *self.open.lock() = Weak::new();
        let batch = write.batch.lock().clone();
        self.send(batch).await
    }

    async fn send(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let result = self.backend.push(batch).await;
        result.inspect_err(|_| self.alone_until_ns.store(self.clock.mono_ns() + ALONE_NS, Relaxed))
    }
}

#[async_trait]
impl WriteBackend for JoinedWrites {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let begun_ns = self.clock.mono_ns();
        if batch.samples.len() > SAMPLES_MAX || begun_ns < self.alone_until_ns.load(Relaxed) {
            return self.send(batch).await;
        }
        let (write, numbers) = self.join(&batch);
        match write.result.get_or_init(|| self.finish(&write)).await {
            Ok(outcome) => {
                let own = outcome.rejected.iter().filter(|(number, _)| numbers.contains(number));
                let rejected = own.map(|(number, why)| (number - numbers.start, *why)).collect();
                Ok(PushOutcome { rejected, ..PushOutcome::default() })
            }
            Err(_) if self.time_since(begun_ns) < QUICK_FAILURE => self.send(batch).await,
            Err(e) => Err(e.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_model::Labels;
    use koios_model::clock::ManualClock;
    use koios_remote_api::{PushRejectReason, PushSample, PushSeries, PushValue};

    use super::*;

    /// Records the names in each batch. It rejects the series `old`, and fails for a batch with `lost`.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    #[async_trait]
    impl WriteBackend for Recorder {
        async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
            let names = Vec::from_iter(batch.series.iter().map(|series| series.labels().metric_name()));
            self.0.lock().push(names.join(" "));
            if names.contains(&"lost") {
                return Err(PushError::Internal("no quorum".to_owned()));
            }
            let old = batch.series.iter().filter(|series| series.labels().metric_name() == "old");
            let rejected = old.map(|series| (series.samples.start, PushRejectReason::OutOfOrder)).collect();
            Ok(PushOutcome { rejected, ..PushOutcome::default() })
        }
    }

    /// A group that asks, and then writes these series. Returns the positions of the rejected ones.
    async fn evaluate(writes: &JoinedWrites, names: &str) -> Option<Vec<u32>> {
        let (query, mut batch) = (writes.begin_query(), PushBatch::default());
        tokio::task::yield_now().await;
        drop(query);
        for (name, at) in names.split(' ').zip(0..) {
            batch.series.push(PushSeries::new(Labels::from_pairs([("__name__", name)]), at..at + 1));
            batch.samples.push(PushSample { t: 1, v: PushValue::Float(1.0), start: 0 });
        }
        Some(writes.push(Arc::new(batch)).await.ok()?.rejected.iter().map(|(at, _)| *at).collect())
    }

    #[tokio::test]
    async fn groups_share_a_write_but_not_its_rejections_or_its_failure() {
        let recorder = Arc::new(Recorder::default());
        let writes = JoinedWrites::new(recorder.clone(), Arc::new(ManualClock::default()));
        let together = async |groups: &[&str]| {
            let results =
                futures::future::join_all(groups.iter().map(|names| evaluate(&writes, names))).await;
            let mut sent = std::mem::take(&mut *recorder.0.lock());
            sent.sort();
            format!("{results:?} {sent:?}")
        };
        assert_eq!(
            together(&["a b", "c old", "d"]).await,
            r#"[Some([]), Some([1]), Some([])] ["a b c old d"]"#
        );
        let endless = writes.begin_query();
        assert_eq!(together(&["a"]).await, r#"[Some([])] ["a"]"#);
        drop(endless);
        assert_eq!(together(&["a", "lost"]).await, r#"[Some([]), None] ["a", "a lost", "lost"]"#);
        assert_eq!(together(&["a", "lost"]).await, r#"[Some([]), None] ["a", "lost"]"#);
    }
}
