//! Joins the writes of the rule groups of one tenant that are evaluated at the same tick.
//!
//! Even a small write goes to three nodes, and each syncs its WAL. So it waits while other groups still have queries
//! running, as long as the `WaitBudget` of its group allows. A write fails as a whole, so after a failure each group writes
//! alone for a while.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_remote_api::{PushBatch, PushError, PushOutcome, WriteBackend};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

/// A group may wait for this fraction of the time between two of its queries, and at most this long.
const WAIT_SHARE: u32 = 20;
const WAIT_MAX: Duration = Duration::from_millis(500);
/// Most samples of a joined write.
const SAMPLES_MAX: usize = 2_000;
/// Time after a failure in which nothing is joined, nanoseconds.
const ALONE_NS: u64 = 60_000_000_000;
/// The parts of a write that fails within this time are repeated alone. After a longer time that would delay alerts.
const QUICK_FAILURE: Duration = Duration::from_secs(1);

/// The writes of a tenant's groups.
pub(crate) struct JoinedWrites {
    backend: Arc<dyn WriteBackend>,
    clock: Arc<dyn Clock>,
    /// The number of running queries, and when the last one began, monotonic nanoseconds.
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

/// The backend of one group, for batches that have only samples.
pub(crate) struct GroupWriter {
    pub joined: Arc<JoinedWrites>,
    budget: Mutex<WaitBudget>,
}

/// How long a group may wait for others. It is never saved up, so a group that has a short interval or is behind hardly waits.
struct WaitBudget {
    left: Duration,
    /// When the last query of the group began, monotonic nanoseconds.
    asked_ns: u64,
}

impl WaitBudget {
    fn renew(&mut self, now_ns: u64) {
        let pause =
            Duration::from_nanos(now_ns.saturating_sub(std::mem::replace(&mut self.asked_ns, now_ns)));
        self.left = self.left.max(pause / WAIT_SHARE).min(WAIT_MAX);
    }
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

    async fn finish(&self, write: &JoinedWrite) -> Result<PushOutcome, PushError> {
        *self.open.lock() = Weak::new();
        let batch = write.batch.lock().clone();
        self.send(batch).await
    }

    async fn send(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let result = self.backend.push(batch).await;
        result.inspect_err(|_| self.alone_until_ns.store(self.clock.mono_ns() + ALONE_NS, Relaxed))
    }
}

impl GroupWriter {
    pub fn new(joined: Arc<JoinedWrites>) -> Self {
        Self { budget: WaitBudget { left: Duration::ZERO, asked_ns: joined.clock.mono_ns() }.into(), joined }
    }

    /// Announces a query, whose results will probably be written.
    pub fn begin_query(&self) -> QueryGuard<'_> {
        let now_ns = self.joined.clock.mono_ns();
        self.budget.lock().renew(now_ns);
        self.joined.queries.send_if_modified(|queries| {
            *queries = (queries.0 + 1, now_ns);
            false
        });
        QueryGuard(&self.joined)
    }

    /// Half of the budget is kept for later writes. The wait counts from the start of the last query of any group.
    async fn wait_for_others(&self) {
        let (mut queries, begun_ns) = (self.joined.queries.subscribe(), self.joined.clock.mono_ns());
        let wait = (self.budget.lock().left / 2).saturating_sub(self.joined.time_since(queries.borrow().1));
        if !wait.is_zero() {
            let _ = tokio::time::timeout(wait, queries.wait_for(|(count, _)| *count == 0)).await;
            let left = &mut self.budget.lock().left;
            *left = left.saturating_sub(self.joined.time_since(begun_ns));
        }
    }
}

#[async_trait]
impl WriteBackend for GroupWriter {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let (joined, begun_ns) = (&*self.joined, self.joined.clock.mono_ns());
        if batch.samples.len() > SAMPLES_MAX || begun_ns < joined.alone_until_ns.load(Relaxed) {
            return joined.send(batch).await;
        }
        let (write, numbers) = joined.join(&batch);
        self.wait_for_others().await;
        match write.result.get_or_init(|| joined.finish(&write)).await {
            Ok(outcome) => {
                let own = outcome.rejected.iter().filter(|(number, _)| numbers.contains(number));
                let rejected = own.map(|(number, why)| (number - numbers.start, *why)).collect();
                Ok(PushOutcome { rejected, ..PushOutcome::default() })
            }
            Err(_) if joined.time_since(begun_ns) < QUICK_FAILURE => joined.send(batch).await,
            Err(e) => Err(e.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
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
    async fn evaluate(writes: &GroupWriter, names: &str) -> Option<Vec<u32>> {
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
        let (recorder, clock) = (Arc::new(Recorder::default()), ManualClock::at(0));
        let joined = Arc::new(JoinedWrites::new(recorder.clone(), clock.clone()));
        let writers = [(); 3].map(|()| GroupWriter::new(joined.clone()));
        let together = async |groups: &[&str]| {
            clock.advance_ms(15_000);
            let evaluations = writers.iter().zip(groups).map(|(writer, names)| evaluate(writer, names));
            let results = futures::future::join_all(evaluations).await;
            let mut sent = std::mem::take(&mut *recorder.0.lock());
            sent.sort();
            format!("{results:?} {sent:?}")
        };
        assert_eq!(
            together(&["a b", "c old", "d"]).await,
            r#"[Some([]), Some([1]), Some([])] ["a b c old d"]"#
        );
        let endless = writers[2].begin_query();
        assert_eq!(together(&["a", "b"]).await, r#"[Some([]), Some([])] ["a b"]"#);
        assert_eq!(together(&["a"]).await, r#"[Some([])] ["a"]"#);
        drop(endless);
        assert_eq!(together(&["a", "lost"]).await, r#"[Some([]), None] ["a", "a lost", "lost"]"#);
        assert_eq!(together(&["a", "lost"]).await, r#"[Some([]), None] ["a", "lost"]"#);
    }

    #[tokio::test]
    async fn a_group_waits_for_a_twentieth_of_its_interval_at_most() {
        let clock = ManualClock::at(0);
        let joined = Arc::new(JoinedWrites::new(Arc::new(Recorder::default()), clock.clone()));
        let [group, other] = [(); 2].map(|()| GroupWriter::new(joined.clone()));
        let left_after = |pause_ms| {
            clock.advance_ms(pause_ms);
            drop(group.begin_query());
            group.budget.lock().left.as_millis()
        };
        assert_eq!([0, 100, 100, 100, 2_000, 60_000].map(left_after), [0, 5, 5, 5, 100, 500]);

        let (query, mut wait) = (other.begin_query(), Box::pin(group.wait_for_others()));
        assert!((&mut wait).now_or_never().is_none());
        clock.advance_ms(200);
        drop(query);
        wait.await;
        assert_eq!(left_after(0), 300);

        let _slow = other.begin_query();
        clock.advance_ms(150);
        assert!(group.wait_for_others().now_or_never().is_some());
    }
}
