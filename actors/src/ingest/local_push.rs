//! Writes remote-write data to this node's own shards.
//!
//! Implements the backend of the remote-write receiver with the `ShardRouter` only; `Distributor` adds the
//! copies on other nodes. Pushed series have replica slot 0, because the replicas of a sender differ in their
//! labels. A batch is written in parts, so that one request does not occupy a shard for long. Exemplars and
//! metadata are written after the samples, and their errors do not fail the request.

use std::sync::Arc;
use std::time::Duration;

use koios_model::ReplicaSlot;
use koios_remote::{PushBatch, PushError, PushOutcome, PushRejectReason, PushValue, WriteBackend};
use koios_tsdb::{HeadValue, RejectReason};

use super::error::IngestError;
use super::shard_router::{ExemplarWrite, SampleWrite, ShardAffinity, ShardRouter, WriteKey};
use crate::actix_ext::AskError;

/// Most samples per write to the shards.
const PIECE: usize = 1 << 14;
/// `Retry-After` when a shard is overloaded.
const BUSY: Duration = Duration::from_secs(1);
/// `Retry-After` when recovery takes longer: a shard restarts, or the disk is full.
const DOWN: Duration = Duration::from_secs(5);

/// Writes to the shards of one node.
#[derive(Clone)]
pub struct LocalPush {
    router: ShardRouter,
}

impl LocalPush {
    /// Writes through this node's router.
    pub fn new(router: ShardRouter) -> Self {
        Self { router }
    }

    async fn exemplars(&self, batch: &PushBatch) -> u32 {
        let writes = batch.exemplars.iter().filter_map(|e| {
            let series = batch.series.get(e.series as usize)?;
            Some(ExemplarWrite {
                series: WriteKey::Labels(ReplicaSlot::PUSHED, series.labels.clone()),
                exemplar: e.exemplar.clone(),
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
        let mut outcome = PushOutcome::default();
        let mut writes = Vec::with_capacity(batch.samples.len().min(PIECE));
        let mut first = 0;
        for series in &batch.series {
            for number in series.samples.clone() {
                let sample = &batch.samples[number as usize];
                let key = WriteKey::Labels(ReplicaSlot::PUSHED, series.labels.clone());
                let start = if self.router.stores_start_timestamps() { sample.start } else { 0 };
                writes.push(SampleWrite { series: key, t: sample.t, v: value(&sample.v).with_start(start) });
                if writes.len() == PIECE {
                    self.write_part(std::mem::take(&mut writes), first, &mut outcome).await?;
                    first = number + 1;
                }
            }
        }
        self.write_part(writes, first, &mut outcome).await?;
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

impl LocalPush {
    /// Writes a part of the batch; `first` is the number of its first sample.
    async fn write_part(
        &self,
        writes: Vec<SampleWrite>,
        first: u32,
        outcome: &mut PushOutcome,
    ) -> Result<(), PushError> {
        if writes.is_empty() {
            return Ok(());
        }
        let mut written = self.router.write(writes, ShardAffinity::BySeries).await.map_err(to_push_error)?;
        written.rejected.sort_unstable_by_key(|(at, _)| *at);
        outcome
            .rejected
            .extend(written.rejected.into_iter().map(|(at, why)| (first + at as u32, to_push_reason(why))));
        Ok(())
    }
}

fn value(v: &PushValue) -> HeadValue {
    match v {
        PushValue::Float(v) => HeadValue::Float(*v),
        PushValue::Histogram(h) => HeadValue::Histogram(h.clone()),
        PushValue::FloatHistogram(h) => HeadValue::FloatHistogram(h.clone()),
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
        // Cannot happen here, because pushed series are identified by their labels.
        RejectReason::UnknownRef => PushRejectReason::OutOfBounds,
    }
}

/// Converts an error of the write path. All of them are problems of the node, so the sender should retry.
pub fn to_push_error(e: IngestError) -> PushError {
    let retry_after = match &e {
        IngestError::Ask(AskError::Overloaded { .. } | AskError::TimedOut { .. })
        | IngestError::SlowAppend(_)
        | IngestError::Draining => BUSY,
        IngestError::Ask(AskError::Down { .. }) | IngestError::Storage(_) => DOWN,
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
