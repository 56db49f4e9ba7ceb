//! Messages between nodes that carry a batch with its labels, and its outcome. All versions know them; those of
//! `replication` contain them.
//!
//! Owns the two messages. A batch is sent as remote write version 2 without compression; the outcome is a list of
//! numbers. The sending node has checked everything before. So a batch that is refused here means that the two nodes
//! run different versions; another replica may still accept it.

use crate::batch::PushBatch;
use crate::batch_builder::{DecodeError, DecodedWrite, InvalidSeriesPolicy};
use crate::decode_v2;
use crate::limits::WriteLimits;
use crate::rejections::{PushRejectReason, Rejections};
use crate::series_cache::SeriesCache;
use crate::write_backend::PushOutcome;
use koios_chunk::varint::put_uvarint;
use koios_model::protobuf::{ProtobufError, varint};

/// Why a message from another node is refused.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaMessageError {
    /// The batch does not decode.
    #[error(transparent)]
    Batch(#[from] DecodeError),
    /// Samples of the batch are invalid here.
    #[error(
        "this node rejects samples that another node accepted: {}. Use the same version and limits on all nodes",
        .0.text(0)
    )]
    Rejected(Box<Rejections>),
    /// The outcome does not decode.
    #[error("{0}")]
    Outcome(ProtobufError),
    /// A message with numbers of series does not decode.
    #[error("damaged message with numbers of series: {0}. Check the network between the nodes")]
    Numbers(ProtobufError),
}

/// Decodes the batch of a request.
///
/// # Errors
/// Why it is refused.
pub fn read_batch(bytes: &[u8], limits: &WriteLimits) -> Result<PushBatch, ReplicaMessageError> {
    whole_batch(decode_v2::decode_with(bytes, limits, InvalidSeriesPolicy::Relay)?)
}

/// Like `read_batch`. The labels of series that the cache knows are not decoded.
pub(crate) fn read_cached_batch(
    bytes: &[u8],
    limits: &WriteLimits,
    cache: &SeriesCache,
) -> Result<PushBatch, ReplicaMessageError> {
    whole_batch(decode_v2::decode_cached(bytes, limits, InvalidSeriesPolicy::Relay, cache, "peer", None)?)
}

fn whole_batch(decoded: DecodedWrite) -> Result<PushBatch, ReplicaMessageError> {
    if decoded.faults.is_empty() {
        Ok(decoded.batch)
    } else {
        Err(ReplicaMessageError::Rejected(decoded.faults.into()))
    }
}

/// Encodes an outcome.
pub fn write_outcome(outcome: &PushOutcome) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 + 4 * outcome.rejected.len());
    put_uvarint(&mut out, u64::from(outcome.exemplars_rejected));
    for (sample, reason) in &outcome.rejected {
        put_uvarint(&mut out, u64::from(*sample));
        out.push(*reason as u8);
    }
    out
}

/// Decodes the outcome for a batch with `samples` samples.
///
/// # Errors
/// What is wrong with it.
pub fn read_outcome(mut bytes: &[u8], samples: usize) -> Result<PushOutcome, ReplicaMessageError> {
    use ReplicaMessageError::Outcome;
    let exemplars = varint(&mut bytes).map_err(Outcome)?;
    let exemplars_rejected = u32::try_from(exemplars).map_err(|_| Outcome("too many exemplars"))?;
    let mut rejected = Vec::new();
    while !bytes.is_empty() {
        let sample = varint(&mut bytes).map_err(Outcome)?;
        let reason = bytes.split_off_first().ok_or(Outcome("response is truncated"))?;
        // A newer node may send a reason that this version does not know.
        let reason = PushRejectReason::from_u8(*reason).unwrap_or(PushRejectReason::OutOfBounds);
        if sample >= samples as u64 || rejected.len() >= samples {
            return Err(Outcome("an answer about samples that were not sent"));
        }
        rejected.push((sample as u32, reason));
    }
    Ok(PushOutcome { rejected, exemplars_rejected, ..PushOutcome::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use koios_chunk::IntHistogram;
    use koios_model::histogram::{BucketSpan, Buckets, CUSTOM_SCHEMA, CounterReset, FloatHistogram};
    use koios_model::{Exemplar, Labels};
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{PushExemplar, PushSample, PushSeries, PushValue};
    use crate::encode_v2::encode;

    fn whole(n: u8) -> PushValue {
        let n = i64::from(n);
        PushValue::Histogram(Arc::new(IntHistogram {
            reset_hint: [CounterReset::Unknown, CounterReset::Gauge][n as usize % 2],
            schema: 3,
            zero_threshold: 0.001,
            zero_count: 2,
            count: (2 + 3 * n) as u64,
            sum: 4.5,
            positive_spans: vec![BucketSpan { offset: -3, length: 2 }],
            positive: vec![n, n],
            ..IntHistogram::default()
        }))
    }

    fn float(n: u8) -> PushValue {
        let n = f64::from(n);
        PushValue::FloatHistogram(Arc::new(FloatHistogram {
            schema: CUSTOM_SCHEMA,
            count: n,
            sum: -1.5,
            positive: Buckets { spans: vec![BucketSpan { offset: 0, length: 1 }], counts: vec![n] },
            custom_values: [0.5, 2.0].into(),
            ..FloatHistogram::default()
        }))
    }

    prop_compose! {
        fn batch()(kinds in proptest::collection::vec(
            (proptest::collection::vec((0u8..3, any::<u8>(), any::<i64>()), 0..4), 0u8..3), 0..8,
        )) -> PushBatch {
            let mut b = PushBatch::default();
            for (at, (samples, exemplars)) in kinds.into_iter().enumerate() {
                let start = b.samples.len() as u32;
                for (kind, n, t) in samples {
                    let v = match kind {
                        0 => PushValue::Float(f64::from(n) / 3.0),
                        1 => whole(n),
                        _ => float(n),
                    };
                    b.samples.push(PushSample { t, v, start: t / 2 });
                }
                let labels = Labels::from_pairs([("__name__", "m"), ("n", at.to_string().as_str())]);
                b.series.push(PushSeries::new(labels, start..b.samples.len() as u32));
                for i in 0..exemplars {
                    let labels = Labels::from_pairs([("id", "7")]);
                    let exemplar = Exemplar { labels, t: i64::from(i), v: 1.5 };
                    b.exemplars.push(PushExemplar { series: at as u32, exemplar });
                }
            }
            b
        }
    }

    proptest! {
        #[test]
        fn what_is_relayed_is_what_was_chosen(b in batch(), mask in any::<u32>()) {
            let wanted: Vec<u32> = (0..b.samples.len() as u32).filter(|n| mask >> (n % 32) & 1 == 1).collect();
            let empty = |s: &PushSeries| s.samples.is_empty();
            let bare: Vec<u32> =
                (0..b.series.len() as u32).filter(|i| empty(&b.series[*i as usize])).collect();
            let (bytes, numbers) = encode(&b, &wanted, &bare);
            let back = read_batch(&bytes, &WriteLimits::default()).unwrap();
            let mut sorted = numbers.clone();
            sorted.sort_unstable();
            prop_assert_eq!(sorted, wanted.clone());
            prop_assert_eq!(back.samples.len(), numbers.len());
            for (i, n) in numbers.iter().enumerate() {
                prop_assert_eq!(&back.samples[i], &b.samples[*n as usize]);
                let labels = |b: &PushBatch, n| b.series_index(n).map(|at| b.series[at].labels().clone());
                prop_assert_eq!(labels(&back, i as u32), labels(&b, *n));
            }
            let sent = |at: u32| bare.contains(&at) || wanted.iter().any(|n| b.series_index(*n) == Some(at as usize));
            prop_assert_eq!(back.exemplars.len(), b.exemplars.iter().filter(|e| sent(e.series)).count());
        }

        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = read_outcome(&bytes, 10);
            let _ = read_batch(&bytes, &WriteLimits::default());
        }
    }

    #[test]
    fn outcomes_come_back() {
        let outcome = PushOutcome {
            rejected: vec![(0, PushRejectReason::TooOld), (299, PushRejectReason::Duplicate)],
            exemplars_rejected: 300,
            ..PushOutcome::default()
        };
        let bytes = write_outcome(&outcome);
        assert_eq!(bytes, [0xac, 2, 0, 2, 0xab, 2, 1]);
        assert_eq!(read_outcome(&bytes, 300).unwrap(), outcome);
        assert!(read_outcome(&bytes, 299).is_err() && read_outcome(&bytes[..3], 300).is_err());
        assert_eq!(read_outcome(&[0, 0, 99], 1).unwrap().rejected, [(0, PushRejectReason::OutOfBounds)]);
    }
}
