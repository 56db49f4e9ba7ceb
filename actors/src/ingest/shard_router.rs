//! ShardRouter: distributes a batch of samples to the shards of this node.
//!
//! Owns the routing of series (by a hash of slot and source, or of slot and labels) and the format of a
//! series id: the shard in the upper 8 bits, the reference within the shard below. Its only mutable state is
//! whether it is closed, so it is a value and not an actor. The mailboxes of the shards limit how much waits.
//! It does not know other nodes: `distributor` replicates remote write to them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use koios_heads::IngestError;
use koios_heads::append_epochs::AppendEpochs;
use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, Labels, METRIC_NAME, ReplicaSlot};
use koios_query::Leases;
use koios_tenant::names::stored_labels;
use koios_tsdb::{
    AppendBatch, AppendResult, ExemplarEntry, ExemplarRejectReason, HeadDeletion, HeadValue, RejectReason,
    SampleEntry, SeriesKey, SeriesRef,
};

use super::shard::{Append, AppendExemplars, AppendMetadata, AwaitAppends, DeleteSamples, ShardActor};
use crate::actix_ext::Mailbox;

/// Longest wait until a shard has stored and synced a batch.
const TIMEOUT: Duration = Duration::from_secs(30);
const SHARD_SHIFT: u32 = 56;
/// Samples that are routed before other tasks of the thread run: less than a millisecond.
const ROUTED_UNYIELDING: usize = 8192;

/// Identifies a series in later writes, without its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesId(pub u64);

impl SeriesId {
    fn new(shard: usize, reference: SeriesRef) -> Self {
        Self((shard as u64) << SHARD_SHIFT | reference.0)
    }

    fn split(self) -> (usize, SeriesRef) {
        ((self.0 >> SHARD_SHIFT) as usize, SeriesRef(self.0 & ((1 << SHARD_SHIFT) - 1)))
    }
}

/// How new series are assigned to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardAffinity {
    /// By series. For batches whose series are also written by other sources.
    BySeries,
    /// All series of one source (given by its hash) in one shard. Its samples of one scrape are then logged
    /// and become readable together: a query never sees a part of a scrape.
    BySource(u64),
}

/// The series of a write.
#[derive(Clone, Debug)]
pub enum WriteKey {
    /// The id from an earlier write.
    Id(SeriesId),
    /// Slot and labels, for a series whose id the writer does not have.
    Labels(ReplicaSlot, Labels),
}

/// One sample to write.
#[derive(Clone, Debug)]
pub struct SampleWrite {
    /// The series. An unknown one is created.
    pub series: WriteKey,
    /// Timestamp, milliseconds.
    pub t: i64,
    /// A float or a native histogram.
    pub v: HeadValue,
}

/// One exemplar to write.
#[derive(Clone, Debug)]
pub struct ExemplarWrite {
    /// The series. An unknown one is not created.
    pub series: WriteKey,
    /// Its own labels, value and timestamp.
    pub exemplar: Exemplar,
    /// See `ExemplarEntry::has_own_time`.
    pub has_own_time: bool,
}

/// Result of writing exemplars.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExemplarWriteResult {
    /// Number of new exemplars.
    pub stored: u64,
    /// Rejected exemplars by position. Duplicates are not included.
    pub rejected: Vec<(usize, ExemplarRejectReason)>,
}

/// Result of writing a batch.
#[derive(Clone, Debug, Default)]
pub struct WriteResult {
    /// Per sample, the id for the next write of its series; `None` when the sample was rejected and its
    /// series has no id.
    pub ids: Vec<Option<SeriesId>>,
    /// Rejected samples by position.
    pub rejected: Vec<(usize, RejectReason)>,
}

/// The samples of a batch, divided among the shards.
pub(super) struct RoutedWrites {
    /// For each shard its samples, and their positions in the batch.
    parts: Vec<(AppendBatch, Vec<usize>)>,
    affinity: ShardAffinity,
    /// Samples that a shard will probably get.
    expected: usize,
    len: usize,
    oldest: i64,
    newest: i64,
    /// Whether a sample has labels, so that it may create a series.
    has_labels: bool,
    rejected: Vec<(usize, RejectReason)>,
}

/// Routes writes to the shards of this node.
#[derive(Clone)]
pub struct ShardRouter {
    shards: Vec<Mailbox<ShardActor>>,
    closed: Arc<AtomicBool>,
    epochs: Arc<AppendEpochs>,
    series_notice: Arc<ArcSwapOption<String>>,
    storage_error: Arc<ArcSwapOption<String>>,
    leases: Arc<OnceLock<Arc<Leases>>>,
    start_timestamps: bool,
}

impl ShardRouter {
    /// A router over the shards of this node, in the order of their numbers.
    pub fn new(shards: Vec<Mailbox<ShardActor>>) -> Self {
        let (closed, epochs, series_notice, storage_error, leases) = Default::default();
        Self { shards, closed, epochs, series_notice, storage_error, leases, start_timestamps: false }
    }

    /// Has all writes keep the promises of `leases`. Call it once, before a lease is granted.
    pub fn keep_leases(&self, leases: Arc<Leases>) {
        let _ = self.leases.set(leases);
    }

    /// Has the queries of peers see a write that is readable here. Nobody is told of a scrape, so it does not wait.
    async fn show_to_peers(&self, oldest: i64, may_create_series: bool, affinity: ShardAffinity) {
        let Some(leases) = self.leases.get() else { return };
        let number = leases.record_change(may_create_series);
        if affinity == ShardAffinity::BySeries {
            leases.until_revoked(number).await;
            leases.announce(oldest).await;
        }
    }

    /// Sets whether the shards store start timestamps.
    #[must_use]
    pub fn with_start_timestamps(self, start_timestamps: bool) -> Self {
        Self { start_timestamps, ..self }
    }

    /// Whether the shards store start timestamps. If not, writers can save the work for them.
    pub fn stores_start_timestamps(&self) -> bool {
        self.start_timestamps
    }

    /// Sets the text that explains why this node takes no new series; `None` when it does.
    pub fn set_series_notice(&self, notice: Option<String>) {
        self.series_notice.store(notice.map(Arc::new));
    }

    /// Why this node takes no new series, with the metric and the target that have most of them.
    pub fn series_notice(&self) -> Option<Arc<String>> {
        self.series_notice.load_full()
    }

    /// The last error of the storage since the previous call, such as a full disk.
    pub fn take_storage_error(&self) -> Option<Arc<String>> {
        self.storage_error.swap(None)
    }

    /// Mailboxes of the shards.
    pub fn shards(&self) -> &[Mailbox<ShardActor>] {
        &self.shards
    }

    /// Rejects all writes from now on, because the node is shutting down.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    fn check_open(&self) -> Result<(), IngestError> {
        if self.closed.load(Ordering::Acquire) { Err(IngestError::Draining) } else { Ok(()) }
    }

    /// Waits until all samples of writes that have begun are in the head. `oldest_since_settled` covers all others. One
    /// caller at a time.
    ///
    /// # Errors
    /// When a write takes too long or a shard does not respond.
    pub async fn settle(&self) -> Result<(), IngestError> {
        self.epochs.settle().await?;
        // A write whose caller gave up may still be in a mailbox, or half done.
        for response in join_all(self.shards.iter().map(|s| s.ask(AwaitAppends, TIMEOUT))).await {
            response??;
        }
        Ok(())
    }

    /// Lowest timestamp of the samples that were written since `settle`, milliseconds; `i64::MAX` without any.
    pub fn oldest_since_settled(&self) -> i64 {
        self.epochs.oldest()
    }

    /// By how much samples of one scrape were older than others so far, milliseconds.
    pub fn scrape_lag(&self) -> i64 {
        self.epochs.scrape_lag()
    }

    /// Writes a batch. On success every sample that is not in `rejected` is as durable as the sync mode of
    /// the WAL promises.
    ///
    /// # Errors
    /// When a shard could not store or sync its part. Other shards may have stored theirs; it is safe to send
    /// the batch again.
    pub async fn write(
        &self,
        writes: Vec<SampleWrite>,
        affinity: ShardAffinity,
    ) -> Result<WriteResult, IngestError> {
        self.check_open()?;
        let mut routed = self.begin(writes.len(), affinity);
        for write in writes {
            if routed.len % ROUTED_UNYIELDING == ROUTED_UNYIELDING - 1 {
                tokio::task::yield_now().await;
            }
            self.add(&mut routed, write);
        }
        self.append(routed).await
    }

    /// Begins a batch of about `len` samples, for a writer that has no list of them.
    pub(super) fn begin(&self, len: usize, affinity: ShardAffinity) -> RoutedWrites {
        let parts = vec![Default::default(); self.shards.len()];
        let expected = match affinity {
            ShardAffinity::BySeries => (len + len / 8) / parts.len().max(1),
            ShardAffinity::BySource(_) => len,
        };
        RoutedWrites {
            parts,
            affinity,
            expected,
            len: 0,
            oldest: i64::MAX,
            newest: i64::MIN,
            has_labels: false,
            rejected: Vec::new(),
        }
    }

    /// Adds the next sample to a batch.
    #[inline(always)]
    pub(super) fn add(&self, routed: &mut RoutedWrites, write: SampleWrite) {
        let at = routed.len;
        routed.len += 1;
        routed.has_labels |= matches!(write.series, WriteKey::Labels(..));
        (routed.oldest, routed.newest) = (routed.oldest.min(write.t), routed.newest.max(write.t));
        let (shard, series) = self.route(write.series, routed.affinity);
        let Some((batch, positions)) = routed.parts.get_mut(shard) else {
            return routed.rejected.push((at, RejectReason::UnknownRef));
        };
        if positions.is_empty() {
            batch.entries.reserve(routed.expected);
            positions.reserve(routed.expected);
        }
        batch.entries.push(SampleEntry { series, t: write.t, v: write.v });
        positions.push(at);
    }

    /// Writes a batch, like `write`.
    pub(super) async fn append(&self, routed: RoutedWrites) -> Result<WriteResult, IngestError> {
        self.check_open()?;
        let RoutedWrites { parts, affinity, len, oldest, newest, has_labels, rejected, .. } = routed;
        if matches!(affinity, ShardAffinity::BySource(_)) {
            self.epochs.record_scrape_lag(newest.saturating_sub(oldest));
        }
        let _running = self.epochs.begin(oldest);
        let mut written = WriteResult { ids: vec![None; len], rejected };
        let requests = parts.into_iter().enumerate().filter(|(_, (b, _))| !b.entries.is_empty()).map(
            |(shard, (batch, positions))| async move {
                (shard, positions, self.shards[shard].ask(Append(batch), TIMEOUT).await)
            },
        );
        let responses = join_all(requests).await;
        self.show_to_peers(oldest, has_labels, affinity).await;
        for (shard, positions, response) in responses {
            if let Ok(Err(IngestError::Storage(why))) = &response {
                self.storage_error.store(Some(Arc::new(why.clone())));
            }
            merge_result(&mut written, shard, &positions, response??);
        }
        // The last cut may have overtaken the batch. Its samples were then refused as too old, which makes senders drop
        // them, or they are missing from the last block.
        self.check_open()?;
        Ok(written)
    }

    /// Writes exemplars of existing series. They are written to the WAL, but the call does not wait for a
    /// sync.
    ///
    /// # Errors
    /// When a shard could not store its part. It is safe to send all of them again.
    pub async fn write_exemplars(
        &self,
        writes: Vec<ExemplarWrite>,
        affinity: ShardAffinity,
    ) -> Result<ExemplarWriteResult, IngestError> {
        self.check_open()?;
        let mut written = ExemplarWriteResult::default();
        let mut parts: Vec<(Vec<ExemplarEntry>, Vec<usize>)> = vec![Default::default(); self.shards.len()];
        for (at, w) in writes.into_iter().enumerate() {
            let (shard, series) = self.route(w.series, affinity);
            let Some((entries, positions)) = parts.get_mut(shard) else {
                written.rejected.push((at, ExemplarRejectReason::UnknownSeries));
                continue;
            };
            entries.push(ExemplarEntry { series, exemplar: w.exemplar, has_own_time: w.has_own_time });
            positions.push(at);
        }
        let requests = parts.into_iter().enumerate().filter(|(_, (e, _))| !e.is_empty()).map(
            |(shard, (entries, positions))| async move {
                (positions, self.shards[shard].ask(AppendExemplars(entries), TIMEOUT).await)
            },
        );
        for (positions, response) in join_all(requests).await {
            let done = response??;
            written.stored += done.stored;
            written.rejected.extend(done.rejected.into_iter().map(|(i, why)| (positions[i], why)));
        }
        written.rejected.sort_unstable_by_key(|(at, _)| *at);
        Ok(written)
    }

    /// Stores metric metadata; each metric family belongs to one shard. Returns how many families changed.
    ///
    /// # Errors
    /// When a shard could not store its part. It is safe to send all of it again.
    pub async fn write_metadata(
        &self,
        metadata: Vec<(String, MetricMetadata)>,
    ) -> Result<usize, IngestError> {
        self.check_open()?;
        let mut parts: Vec<Vec<(String, MetricMetadata)>> = vec![Vec::new(); self.shards.len()];
        for (name, m) in metadata {
            let shard = self.shard_of(ReplicaSlot(0), &Labels::from_pairs([(METRIC_NAME, name.as_str())]));
            parts[shard].push((name, m));
        }
        let requests = parts.into_iter().enumerate().filter(|(_, part)| !part.is_empty());
        let requests = requests.map(|(shard, part)| self.shards[shard].ask(AppendMetadata(part), TIMEOUT));
        let mut changed = 0;
        for response in join_all(requests).await {
            changed += response??;
        }
        Ok(changed)
    }

    /// Deletes samples. Returns the number of series that had such samples, once the deletion is durable.
    ///
    /// # Errors
    /// When a shard could not delete its part. It is safe to repeat the call.
    pub async fn delete(&self, deletion: Arc<HeadDeletion>) -> Result<u64, IngestError> {
        let requests = self.shards.iter().map(|s| s.ask(DeleteSamples(deletion.clone()), TIMEOUT));
        let mut series = 0;
        for response in join_all(requests).await {
            series += response??;
        }
        Ok(series)
    }

    /// Shard of a series, and its key in that shard.
    #[inline(always)]
    fn route(&self, series: WriteKey, affinity: ShardAffinity) -> (usize, SeriesKey) {
        match series {
            WriteKey::Id(id) => {
                let (shard, reference) = id.split();
                (shard, SeriesKey::Ref(reference))
            }
            WriteKey::Labels(slot, labels) => self.route_labels(slot, labels, affinity),
        }
    }

    fn route_labels(&self, slot: ReplicaSlot, labels: Labels, affinity: ShardAffinity) -> (usize, SeriesKey) {
        let (shard, labels) = match affinity {
            ShardAffinity::BySeries => (self.shard_of(slot, &labels), labels),
            // A target cannot choose a tenant.
            ShardAffinity::BySource(hash) => {
                (self.shard_index(hash ^ slot_hash(slot)), stored_labels(labels, None))
            }
        };
        (shard, SeriesKey::New(slot, labels))
    }

    /// Shard of a series by its labels.
    pub fn shard_of(&self, slot: ReplicaSlot, labels: &Labels) -> usize {
        self.shard_index(labels.hash64() ^ slot_hash(slot))
    }

    fn shard_index(&self, hash: u64) -> usize {
        // Uses the upper bits, because the lower ones select the hash bucket inside the shard.
        ((u128::from(hash) * self.shards.len() as u128) >> 64) as usize
    }
}

fn slot_hash(slot: ReplicaSlot) -> u64 {
    u64::from(slot.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn merge_result(written: &mut WriteResult, shard: usize, positions: &[usize], appended: AppendResult) {
    for (at, reference) in positions.iter().zip(appended.refs) {
        written.ids[*at] = (reference != SeriesRef::NONE).then(|| SeriesId::new(shard, reference));
    }
    written.rejected.extend(appended.rejected.into_iter().map(|(i, why)| (positions[i], why)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_the_shutdown_overtakes_is_to_be_sent_again() {
        let router = ShardRouter::new(Vec::new());
        let sample = SampleWrite { series: WriteKey::Id(SeriesId(1)), t: 1, v: HeadValue::Float(1.0) };
        let mut write =
            std::pin::pin!(router.write(vec![sample; ROUTED_UNYIELDING], ShardAffinity::BySeries));
        assert!(futures::poll!(&mut write).is_pending());
        router.close();
        assert!(matches!(write.await, Err(IngestError::Draining)));
    }
}
