//! Replaces deltas with the totals of their series, for `--enable-feature=otlp-deltatocumulative`.
//!
//! The total of a series is its last stored sample, so a delta counts exactly if its sample is stored. A request locks its
//! series at their holders (`majority_locks`), adds (`history`), stores, and leaves the totals with the holders (`totals`). The
//! storage is read only for series on whose total the holders do not agree.

mod delta;
mod history;
mod majority_locks;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_cluster::ownership::state_ring::StateRing;
use koios_model::Clock;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_remote_api::read::series_reader::{SeriesLookup, SeriesReader, StoredChunks};
use koios_remote_api::{DropReason, PushError, PushRejectReason};
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::delta::Delta;
use self::history::{History, Step};
use self::majority_locks::{CachedTotals, LockTotals, Locks, UnlockTotals};
pub(crate) use self::totals::Amount;
use self::totals::{Total, TotalTable, Unlock};
use crate::budget::Budget;
use crate::receiver::Destination;
use crate::response::OtlpError;
use crate::translate::{AHEAD_MAX_MS, Translated};

/// How far before a delta the stored total is looked for, milliseconds.
const TOTAL_AGE_MAX_MS: i64 = 600_000;
/// Most time of which samples are read, milliseconds.
const READ_MAX_MS: i64 = 86_400_000;
/// A series without samples in this time is new, and needs no reset. It covers a monthly job. Milliseconds.
const SERIES_AGE_MAX_MS: i64 = 32 * 86_400_000;
/// Most series in one read of the storage.
const READ_SERIES_MAX: usize = 10_000;
const LATE: DropReason = DropReason::rejected(
    "late_delta",
    "a later delta of the series has been added already",
    "send deltas in their order: give a Collector sending_queue: {num_consumers: 1}",
);
const CONFLICT: DropReason = DropReason::rejected(
    "conflicting_delta",
    "an earlier request had another delta of the series at this time",
    "give each process its own service.instance.id, or set otlp.promote_scope_metadata",
);

/// The deltas of one series in a request.
struct Series<'a> {
    deltas: &'a [Delta],
    history: History,
    /// Whether no other part of the cluster can add to it.
    is_exclusive: bool,
}

impl<'a> Series<'a> {
    fn new(deltas: &'a [Delta], copies: CachedTotals, ring: &StateRing) -> Self {
        let is_certain = ring.is_majority(copies.agreeing);
        Self {
            deltas,
            history: History { newest: copies.newest, is_certain, times: Vec::new() },
            is_exclusive: ring.is_majority(copies.locked),
        }
    }

    fn needs_storage(&self) -> bool {
        let (first, history) = (&self.deltas[0].value, &self.history);
        let goes_on = history.is_certain || (!self.is_exclusive && history.is_followed_by(first));
        !goes_on || history.newest.as_ref().is_some_and(|newest| first.t_ms() < newest.t_ms())
    }

    fn add(&mut self, request: &mut Translated, budget: &mut Budget) -> Result<(), OtlpError> {
        for delta in self.deltas {
            let (before, step) =
                ((self.history.newest.clone(), self.history.is_certain), self.history.add(&delta.value));
            match &step {
                Step::Store(total) | Step::Reset(total) => {
                    budget.take(total.bytes())?;
                    if !request.set_total(delta.sample, total) {
                        (self.history.newest, self.history.is_certain) = before;
                    } else if matches!(step, Step::Reset(_)) {
                        request.push_zero_before(delta.sample);
                    }
                }
                Step::Repeat => request.skip_repeat(delta.sample),
                Step::Late => request.discard(delta.sample, LATE, LATE.text),
                Step::Conflict => request.discard(delta.sample, CONFLICT, CONFLICT.text),
            }
        }
        Ok(())
    }
}

/// The totals of this node, and the way to those of the others.
pub struct DeltaTotals {
    table: Mutex<TotalTable>,
    peers: Arc<PeerClients>,
    views: watch::Receiver<Arc<ClusterView>>,
    storage: Arc<dyn SeriesReader>,
    clock: Arc<dyn Clock>,
}

impl DeltaTotals {
    /// Answers the calls of other nodes from now on. Every node does, whatever its own flags.
    pub fn start(
        calls: &PeerCalls,
        peers: Arc<PeerClients>,
        views: watch::Receiver<Arc<ClusterView>>,
        storage: Arc<dyn SeriesReader>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let totals = Arc::new(Self { table: Mutex::default(), peers, views, storage, clock });
        let (locking, unlocking) = (totals.clone(), totals.clone());
        calls.register_blocking::<LockTotals>(move |request| Ok(locking.lock(request)));
        calls.register_blocking::<UnlockTotals>(move |request| {
            unlocking.unlock(request);
            Ok(())
        });
        totals
    }

    fn lock(&self, (tenant, token, keys): (String, u64, Vec<u64>)) -> Option<Vec<Option<Total>>> {
        self.table.lock().lock(&tenant, token, &keys, self.clock.mono_ns())
    }

    fn unlock(&self, request: Unlock) {
        self.table.lock().unlock(request, self.clock.mono_ns());
    }

    /// Number of totals on this node.
    pub(crate) fn count(&self) -> usize {
        self.table.lock().count(self.clock.mono_ns())
    }

    /// Stores a request with totals in place of its deltas. Returns the samples whose data points do not count.
    pub(crate) async fn store(
        &self,
        request: &mut Translated,
        to: &Destination<'_>,
        budget: &mut Budget,
    ) -> Result<Vec<(u32, PushRejectReason)>, OtlpError> {
        let deltas = std::mem::take(&mut request.deltas);
        let by_series = Vec::from_iter(deltas.chunk_by(|a, b| a.key == b.key));
        let keys = Vec::from_iter(by_series.iter().map(|deltas| deltas[0].key));
        let (locks, copies) = Locks::acquire(self, to.mark().unwrap_or_default(), &keys).await?;
        let mut all = Vec::from_iter(
            by_series
                .into_iter()
                .zip(copies)
                .map(|(deltas, copies)| Series::new(deltas, copies, &locks.ring)),
        );
        let work = async {
            self.read_storage(to, request, &mut all).await?;
            all.iter_mut().try_for_each(|series| series.add(request, budget))?;
            let numbers = request.finish();
            Ok::<_, OtlpError>((to.store(request).await?, numbers))
        };
        let (totals, result) = match locks.renewing(work).await {
            Ok((mut rejected, numbers)) => (stored_totals(all, &numbers, &mut rejected), Ok(rejected)),
            // Some samples may be stored.
            Err(error @ OtlpError::Unavailable { .. }) => (vec![None; keys.len()], Err(error)),
            Err(error) if to.splitting().is_some() => (vec![None; keys.len()], Err(error)),
            Err(error) => (Vec::new(), Err(error)),
        };
        locks.release(&totals).await;
        result
    }

    /// Reads each series from the tenant that gets it.
    async fn read_series(
        &self,
        to: &Destination<'_>,
        lookup: SeriesLookup<'_>,
    ) -> Result<StoredChunks, PushError> {
        let Some(sender) = to.splitting() else { return self.storage.read(lookup).await };
        let mut all = StoredChunks { series: vec![None; lookup.series.len()], is_complete: true };
        let mut by_mark = BTreeMap::<_, Vec<_>>::new();
        for (at, labels) in lookup.series.into_iter().enumerate() {
            if let Some((mark, labels)) = sender.destination(labels) {
                by_mark.entry(mark).or_default().push((at, labels));
            }
        }
        for (mark, own) in by_mark {
            let (positions, series): (Vec<_>, _) = own.into_iter().unzip();
            let found = self.storage.read(SeriesLookup { mark: mark.as_deref(), series, ..lookup }).await?;
            all.is_complete &= found.is_complete;
            positions.into_iter().zip(found.series).for_each(|(at, chunks)| all.series[at] = chunks);
        }
        Ok(all)
    }

    async fn read_storage(
        &self,
        to: &Destination<'_>,
        request: &Translated,
        all: &mut [Series<'_>],
    ) -> Result<(), OtlpError> {
        let (mut unknown, now_ms) =
            (Vec::from_iter(all.iter_mut().filter(|series| series.needs_storage())), self.clock.now_ms());
        // Neighbours in a request share labels, which narrows the selects.
        unknown.sort_by_key(|series| series.deltas[0].sample);
        for part in unknown.chunks_mut(READ_SERIES_MAX) {
            let oldest = part.iter().map(|series| series.deltas[0].value.t_ms()).min().unwrap_or(now_ms);
            let from = (oldest - TOTAL_AGE_MAX_MS).max(now_ms - READ_MAX_MS);
            let (series, times) = (
                part.iter().map(|series| request.labels(series.deltas[0].sample)).collect(),
                (from, now_ms + AHEAD_MAX_MS),
            );
            let stored = self
                .read_series(to, SeriesLookup { mark: to.mark(), series, times, has_chunks: true })
                .await?;
            let mut new = Vec::new();
            for (series, chunks) in part.iter_mut().zip(stored.series) {
                let (first, is_complete) = (&series.deltas[0], stored.is_complete && series.is_exclusive);
                series.history.read(
                    &chunks.unwrap_or_default(),
                    is_complete,
                    first.layout,
                    first.value.t_ms(),
                );
                if series.history.newest.is_none() && series.history.is_certain {
                    new.push(series);
                }
            }
            let (series, times) = (
                new.iter().map(|series| request.labels(series.deltas[0].sample)).collect(),
                (from - SERIES_AGE_MAX_MS, from),
            );
            // Old data that cannot be read must not hold up new samples.
            let earlier = self
                .read_series(to, SeriesLookup { mark: to.mark(), series, times, has_chunks: false })
                .await;
            for (at, series) in new.into_iter().enumerate() {
                series.history.is_certain =
                    earlier.as_ref().is_ok_and(|found| found.is_complete && found.series[at].is_none());
            }
        }
        Ok(())
    }
}

/// The total of each series, if it is certain and stored. A delta that is part of a later stored total counts, so its sample
/// is taken out of `rejected`. `numbers` is the result of `Translated::finish`.
fn stored_totals(
    all: Vec<Series<'_>>,
    numbers: &[Option<u32>],
    rejected: &mut Vec<(u32, PushRejectReason)>,
) -> Vec<Option<Total>> {
    let mut refused = BTreeSet::from_iter(rejected.iter().map(|(number, _)| *number));
    let total = |series: Series<'_>| {
        let samples = Vec::from_iter(series.deltas.iter().filter_map(|delta| numbers[delta.sample as usize]));
        let counted = samples.iter().rposition(|number| !refused.contains(number)).map_or(0, |at| at + 1);
        for number in &samples[..counted] {
            refused.remove(number);
        }
        series.history.newest.filter(|_| series.history.is_certain && counted == samples.len())
    };
    let totals = all.into_iter().map(total).collect();
    rejected.retain(|(number, _)| refused.contains(number));
    totals
}
