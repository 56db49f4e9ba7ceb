//! Writes remote-write data to this node's own shards.
//!
//! Implements the backend of the remote-write receiver with a `ShardWriter` only; `Distributor` adds the
//! copies on other nodes. Pushed series have replica slot 0, because the replicas of a sender differ in their
//! labels. A batch is written in parts, so that one request does not occupy a shard for long. Exemplars and
//! metadata are written after the samples, and their errors do not fail the request.
//!
//! Series that the `SeriesCache` knows are written by their ids, and the others enter it. When the head has removed a
//! series, its samples are written again with its labels. Peers that know the id of a series send only that.

use std::sync::Arc;
use std::time::Duration;

use koios_model::ReplicaSlot;
use koios_remote_api::fingerprint::Fingerprint;
use koios_remote_api::replication::NumberedOutcome;
use koios_remote_api::series_cache::CachedSeries;
use koios_remote_api::{
    PushBatch, PushError, PushOutcome, PushRejectReason, PushSample, PushValue, SeriesCache, WriteBackend,
};
use koios_runtime::AskError;
use koios_tsdb::{HeadValue, RejectReason, SeriesLimit};

use crate::IngestError;
use crate::push_activity::PushActivity;
use crate::shard_routing::{ExemplarWrite, RoutedWrites, SampleWrite, SeriesId, ShardAffinity, WriteKey};
use crate::shard_writer::ShardWriter;

/// Most samples per write to the shards.
const PIECE: usize = 1 << 14;
/// `Retry-After` when a shard is overloaded.
const BUSY: Duration = Duration::from_secs(1);
/// `Retry-After` when recovery takes longer: a shard restarts, the disk is full, or a block is written.
const DOWN: Duration = Duration::from_secs(5);

/// Writes to the shards of one node.
#[derive(Clone)]
pub struct LocalPush {
    router: Arc<dyn ShardWriter>,
    /// A copy of `ShardWriter::stores_start_timestamps`, because it is needed for each sample.
    start_timestamps: bool,
    /// The series that this node has seen.
    pub cache: Arc<SeriesCache>,
    head_series: Arc<SeriesLimit>,
    activity: Arc<PushActivity>,
}

/// A value as the head takes it.
#[inline(always)]
pub fn head_value(value: &PushValue) -> HeadValue {
    match value {
        PushValue::Float(v) => HeadValue::Float(*v),
        PushValue::Histogram(h) => HeadValue::Histogram(h.clone()),
        PushValue::FloatHistogram(h) => HeadValue::FloatHistogram(h.clone()),
    }
}

/// A batch that is being written.
struct BatchWrite<'a> {
    batch: &'a PushBatch,
    /// For each sample, the position of its series.
    owners: Vec<u32>,
    /// For each series, its fingerprint, and its id if that is known.
    identities: Vec<(Fingerprint, Option<u64>)>,
    rejected: Vec<(u32, PushRejectReason)>,
}

impl LocalPush {
    /// Writes through this node's router, and fills `cache`. The number of series in the head bounds it.
    pub fn new(
        router: impl ShardWriter + 'static,
        cache: Arc<SeriesCache>,
        head_series: Arc<SeriesLimit>,
    ) -> Self {
        Self {
            start_timestamps: router.stores_start_timestamps(),
            router: Arc::new(router),
            cache,
            head_series,
            activity: Arc::default(),
        }
    }

    /// The same writer, which records its pushes in `activity`.
    #[must_use]
    pub fn with_activity(self, activity: Arc<PushActivity>) -> Self {
        Self { activity, ..self }
    }

    /// Writes the samples with these ascending numbers. Returns those whose series' id is no longer valid.
    async fn write_part(&self, write: &mut BatchWrite<'_>, numbers: &[u32]) -> Result<Vec<u32>, PushError> {
        let BatchWrite { batch, owners, identities, rejected } = write;
        let mut routed = RoutedWrites::new(self.router.shard_count(), numbers.len(), ShardAffinity::BySeries);
        for &number in numbers {
            let owner = owners[number as usize] as usize;
            let series = match identities[owner].1 {
                Some(id) => WriteKey::Id(SeriesId(id)),
                None => WriteKey::Labels(ReplicaSlot::PUSHED, batch.series[owner].labels().clone()),
            };
            routed.add(self.sample_write(series, &batch.samples[number as usize]));
        }
        let mut written = self.router.append(routed).await.map_err(to_push_error)?;
        let (mut changes, mut again) = (Vec::new(), Vec::new());
        for (&number, id) in numbers.iter().zip(&written.ids) {
            let owner = owners[number as usize] as usize;
            if let ((fingerprint, unknown @ None), &Some(SeriesId(id))) = (&mut identities[owner], id) {
                *unknown = Some(id);
                changes.push((*fingerprint, Some(CachedSeries { id, hash: batch.series[owner].hash64() })));
            }
        }
        written.rejected.sort_unstable_by_key(|(at, _)| *at);
        for (at, why) in written.rejected {
            let number = numbers[at];
            if why == RejectReason::UnknownRef {
                let (fingerprint, id) = &mut identities[owners[number as usize] as usize];
                changes.extend(id.take().map(|_| (*fingerprint, None)));
                again.push(number);
            } else {
                rejected.push((number, to_push_reason(why)));
            }
        }
        self.cache.set_head_series(self.head_series.taken() as usize);
        self.cache.update(&changes);
        Ok(again)
    }

    #[inline(always)]
    fn sample_write(&self, series: WriteKey, sample: &PushSample) -> SampleWrite {
        let v = head_value(&sample.v);
        let has_start = sample.start != 0 && self.start_timestamps;
        SampleWrite { series, t: sample.t, v: if has_start { v.with_start(sample.start) } else { v } }
    }

    /// Writes samples to the series with these ids. No limit on series applies, because none is created.
    pub async fn push_numbered(
        &self,
        ids: &[u64],
        samples: &[PushSample],
    ) -> Result<NumberedOutcome, PushError> {
        let mut outcome = NumberedOutcome::default();
        for first in (0..samples.len()).step_by(PIECE) {
            let part = first..samples.len().min(first + PIECE);
            let mut routed =
                RoutedWrites::new(self.router.shard_count(), part.len(), ShardAffinity::BySeries);
            for at in part {
                routed.add(self.sample_write(WriteKey::Id(SeriesId(ids[at])), &samples[at]));
            }
            for (at, why) in self.router.append(routed).await.map_err(to_push_error)?.rejected {
                match why {
                    RejectReason::UnknownRef => outcome.unknown.push((first + at) as u32),
                    why => outcome.rejected.push(((first + at) as u32, to_push_reason(why))),
                }
            }
        }
        self.activity.record_push().await;
        outcome.unknown.sort_unstable();
        Ok(outcome)
    }

    async fn exemplars(&self, batch: &PushBatch) -> u32 {
        let writes = batch.exemplars.iter().filter_map(|e| {
            let series = batch.series.get(e.series as usize)?;
            Some(ExemplarWrite {
                series: WriteKey::Labels(ReplicaSlot::PUSHED, series.labels().clone()),
                exemplar: e.exemplar.clone(),
                has_own_time: true,
            })
        });
        let writes: Vec<_> = writes.collect();
        let all = writes.len();
        match self.router.write_exemplars(writes, ShardAffinity::BySeries).await {
            Ok(written) => written.rejected.len() as u32,
            Err(e) => {
                tracing::debug!(err = %e, "pushed exemplars not stored");
                all as u32
            }
        }
    }
}

#[async_trait::async_trait]
impl WriteBackend for LocalPush {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let owners = batch.series_indexes();
        let (numbers, identities) =
            (Vec::from_iter(0..owners.len() as u32), self.cache.identify(&batch.series));
        let mut write = BatchWrite { batch: &batch, owners, identities, rejected: Vec::new() };
        for part in numbers.chunks(PIECE) {
            let again = self.write_part(&mut write, part).await?;
            if !again.is_empty() {
                // These go with their labels, so none is left.
                self.write_part(&mut write, &again).await?;
            }
        }
        if !numbers.is_empty() {
            self.activity.record_push().await;
        }
        write.rejected.sort_unstable();
        let mut outcome = PushOutcome { rejected: write.rejected, ..PushOutcome::default() };
        if !batch.exemplars.is_empty() {
            outcome.exemplars_rejected = self.exemplars(&batch).await;
        }
        if !batch.metadata.is_empty()
            && let Err(e) = self.router.write_metadata(batch.metadata.clone()).await
        {
            tracing::debug!(err = %e, "pushed metadata not stored");
        }
        Ok(outcome)
    }
}

/// Converts a rejection by the head to a reason of remote write.
pub fn to_push_reason(reject: RejectReason) -> PushRejectReason {
    match reject {
        RejectReason::OutOfOrder => PushRejectReason::OutOfOrder,
        RejectReason::Duplicate => PushRejectReason::Duplicate,
        RejectReason::TooOld => PushRejectReason::TooOld,
        RejectReason::TooFarInFuture => PushRejectReason::TooFarInFuture,
        RejectReason::BadHistogram => PushRejectReason::BadHistogram,
        RejectReason::SeriesLimit => PushRejectReason::SeriesLimit,
        RejectReason::NoMemory => PushRejectReason::NoMemory,
        RejectReason::MetricLimit => PushRejectReason::MetricSeriesLimit,
        // Never reported: such samples are written again with their labels.
        RejectReason::UnknownRef => PushRejectReason::OutOfBounds,
    }
}

/// Converts an error of the write path. All of them are problems of the node, so the sender should retry.
pub fn to_push_error(e: IngestError) -> PushError {
    let retry_after = match &e {
        IngestError::Ask(AskError::Overloaded { .. } | AskError::TimedOut { .. })
        | IngestError::SlowAppend(_)
        | IngestError::Draining => BUSY,
        IngestError::Ask(AskError::Down { .. }) | IngestError::Storage(_) | IngestError::Cutting => DOWN,
    };
    PushError::Unavailable { why: e.to_string(), retry_after }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_of_the_node_is_always_worth_another_try() {
        for e in [
            IngestError::Draining,
            IngestError::Storage("disk full".to_owned()),
            IngestError::Ask(AskError::Overloaded { actor: "shard", bound: 128 }),
            IngestError::Ask(AskError::Down { actor: "shard" }),
        ] {
            let words = e.to_string();
            let PushError::Unavailable { why, retry_after } = to_push_error(e) else { panic!("{words}") };
            assert!(why == words && retry_after >= BUSY);
        }
    }
}
