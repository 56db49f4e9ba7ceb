//! The samples of a request that are deltas. Pure.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::Labels;
use koios_remote_api::{PushSample, PushValue};
use xxhash_rust::xxh64::Xxh64;

use super::totals::{Amount, Total};
use crate::translate::{INVALID_POINT, Translated};

/// A sample that is a delta.
#[derive(Debug)]
pub(crate) struct Delta {
    /// Its number in the batch.
    pub sample: u32,
    /// The same for all deltas that can be added to each other.
    pub(super) key: u64,
    pub(super) layout: u64,
    pub(super) value: Total,
}

/// Nodes of all versions must compute the same key.
fn key(labels_hash: u64, histogram: Option<&IntHistogram>) -> u64 {
    let Some(histogram) = histogram else { return labels_hash };
    let mix =
        |key: u64, bound: &f64| (key ^ bound.to_bits()).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    histogram.custom_values.iter().fold(!labels_hash, mix) ^ u64::from(histogram.zero_threshold == 0.0)
}

/// The same for all values that can be added to each other. `None` is a float.
pub(super) fn layout(histogram: Option<&IntHistogram>) -> u64 {
    key(0, histogram)
}

impl Delta {
    /// `origin` is a hash of its resource and scope.
    pub fn new(
        number: u32,
        labels: &Labels,
        sample: &PushSample,
        t_ns: u64,
        amount: Amount,
        origin: u64,
    ) -> Self {
        let histogram =
            if let PushValue::Histogram(histogram) = &sample.v { Some(&**histogram) } else { None };
        let mut hasher = Xxh64::new(origin);
        (t_ns, &amount).hash(&mut hasher);
        let value = Total { start_ms: sample.start, t_ns, amount, digest: hasher.finish() };
        Self { sample: number, key: key(labels.hash64(), histogram), layout: layout(histogram), value }
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.value.bytes()
    }
}

impl Translated {
    /// Sorts the deltas by series and time, and makes one of those that share both, as the deltas of two scopes can.
    pub fn join_deltas(&mut self) {
        let (mut deltas, mut joined) = (std::mem::take(&mut self.deltas), HashMap::new());
        deltas.sort_by_key(|delta| (delta.key, delta.value.t_ns));
        deltas.dedup_by(|next, kept| {
            let is_same = (next.key, next.value.t_ms()) == (kept.key, kept.value.t_ms());
            if is_same {
                kept.value.digest = kept.value.digest.wrapping_add(next.value.digest);
                kept.value.amount.add(next.value.amount.clone());
                joined.insert(next.sample, kept.sample);
                self.join(next.sample, kept.sample);
                self.set_total(kept.sample, &kept.value);
            }
            is_same
        });
        deltas.retain(|delta| !self.removed.contains(&delta.sample));
        for exemplar in &mut self.batch.exemplars {
            exemplar.series = joined.get(&exemplar.series).copied().unwrap_or(exemplar.series);
        }
        self.deltas = deltas;
    }

    /// Gives a sample the value of a total, or refuses it. Returns whether it has the value.
    pub(super) fn set_total(&mut self, number: u32, total: &Total) -> bool {
        let sample = &mut self.batch.samples[number as usize];
        let value = match (&total.amount, &sample.v) {
            (Amount::Histogram(sum), PushValue::Histogram(delta)) => sum
                .to_native(delta.custom_values.clone(), delta.reset_hint)
                .map(|h| PushValue::Histogram(Arc::new(h))),
            (Amount::Float(bits), PushValue::Float(_)) => Ok(PushValue::Float(f64::from_bits(*bits))),
            _ => Err("the series has a delta of another type at this time".to_owned()),
        };
        let set = value.map(|v| (sample.start, sample.v) = (total.start_ms, v));
        set.inspect_err(|why| self.discard(number, INVALID_POINT, why)).is_ok()
    }
}
