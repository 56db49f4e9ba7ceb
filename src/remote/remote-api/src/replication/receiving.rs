//! Decodes the copy that a peer has sent, and encodes the reply.
//!
//! A node that does not ask for numbers gets the plain outcome.

use std::sync::Arc;

use koios_chunk::varint::put_uvarint;
use koios_model::protobuf::{ProtobufError, fixed64};

use super::columns::{put_integers, read_samples};
use super::{GIVES_NUMBERS, HAS_NUMBERS, REPLY_ROTATION, WANTS_NUMBERS};
use crate::batch::{PushBatch, PushSample};
use crate::limits::WriteLimits;
use crate::rejections::PushRejectReason;
use crate::replica_messages::{ReplicaMessageError, read_cached_batch, write_outcome};
use crate::series_cache::{NO_ID, SeriesCache};
use crate::write_backend::PushOutcome;

/// Snappy shortens data by at most this factor.
const SNAPPY_RATIO_MAX: usize = 22;

/// The content of a message. No series is in both parts, so they can be stored at the same time.
#[derive(Debug)]
pub struct ReceivedCopy {
    /// The series that came with their labels.
    pub labelled: Arc<PushBatch>,
    /// The other samples.
    pub samples: Vec<PushSample>,
    /// For each of `samples`, the id of its series in the head. It may be one that the head does not have.
    pub ids: Vec<u64>,
    wants_numbers: bool,
}

/// Result of storing samples by the ids of their series. Samples are named by their positions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NumberedOutcome {
    /// Samples that are permanently rejected, with the reason.
    pub rejected: Vec<(u32, PushRejectReason)>,
    /// Samples whose series the head does not have, ascending.
    pub unknown: Vec<u32>,
}

fn unpack(packed: &[u8], limits: &WriteLimits) -> Result<Vec<u8>, ProtobufError> {
    let max = limits.decoded_bytes.min(SNAPPY_RATIO_MAX * packed.len());
    match snap::raw::decompress_len(packed) {
        Ok(len) if len <= max => {
            snap::raw::Decoder::new().decompress_vec(packed).map_err(|_| "the labels do not decompress")
        }
        _ => Err("the labels are too long"),
    }
}

impl ReceivedCopy {
    /// Decodes a message of any version.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn read(
        message: &[u8],
        limits: &WriteLimits,
        cache: &SeriesCache,
    ) -> Result<Self, ReplicaMessageError> {
        use ReplicaMessageError::Numbers;
        let Some(mut rest) = message.strip_prefix(&[HAS_NUMBERS]) else {
            let labelled = Arc::new(read_cached_batch(message, limits, cache)?);
            let wants_numbers = message.starts_with(&WANTS_NUMBERS);
            return Ok(Self { labelled, samples: Vec::new(), ids: Vec::new(), wants_numbers });
        };
        let epoch = fixed64(&mut rest).map_err(Numbers)?;
        let (mut ids, samples) = read_samples(&mut rest, limits).map_err(Numbers)?;
        if epoch != cache.epoch {
            ids.fill(NO_ID);
        }
        let labelled = match rest {
            [] => PushBatch::default(),
            packed => read_cached_batch(&unpack(packed, limits).map_err(Numbers)?, limits, cache)?,
        };
        Ok(Self { labelled: Arc::new(labelled), samples, ids, wants_numbers: true })
    }

    /// Approximate memory use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.labelled.memory_bytes() + size_of_val(&self.samples[..]) + size_of_val(&self.ids[..])
    }

    /// The reply, after both parts were stored. `cache` must have been filled by the writer of `labelled`.
    pub fn reply(
        &self,
        mut outcome: PushOutcome,
        numbered: &NumberedOutcome,
        cache: &SeriesCache,
    ) -> Vec<u8> {
        if !self.wants_numbers {
            return write_outcome(&outcome);
        }
        let (ids, labelled) = (cache.ids(&self.labelled.series), self.labelled.samples.len() as u32);
        let mut reply = [&GIVES_NUMBERS[..], &cache.epoch.to_le_bytes()].concat();
        put_uvarint(&mut reply, labelled.into());
        put_uvarint(&mut reply, numbered.unknown.len() as u64);
        let number = |series: u32| ids[series as usize].unwrap_or(NO_ID).rotate_left(REPLY_ROTATION);
        put_integers(&mut reply, self.labelled.series_indexes().into_iter().map(number));
        put_integers(&mut reply, numbered.unknown.iter().map(|at| u64::from(*at)));
        outcome.rejected.extend(numbered.rejected.iter().map(|(at, why)| (labelled + at, *why)));
        reply.extend(write_outcome(&outcome));
        reply
    }
}
