//! Statistics of a head: counters that are always up to date, and cardinalities computed on demand.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use hashbrown::HashMap;
use koios_model::METRIC_NAME;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::index::HeadIndex;
use super::totals::HeadTotals;
use super::view::HeadView;

/// Counts that the writer keeps up to date.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) series: AtomicU64,
    pub(crate) chunks: AtomicU64,
    pub(crate) samples_appended: AtomicU64,
    pub(crate) late_appended: AtomicU64,
    pub(crate) late_repeated: AtomicU64,
    /// `i64::MAX` while there is no sample.
    pub(crate) min_time: AtomicI64,
    /// `i64::MIN` while there is no sample.
    pub(crate) max_time: AtomicI64,
    pub(crate) totals: HeadTotals,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            series: AtomicU64::new(0),
            chunks: AtomicU64::new(0),
            samples_appended: AtomicU64::new(0),
            late_appended: AtomicU64::new(0),
            late_repeated: AtomicU64::new(0),
            min_time: AtomicI64::new(i64::MAX),
            max_time: AtomicI64::new(i64::MIN),
            totals: HeadTotals::default(),
        }
    }
}

/// Counters of one head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadStats {
    /// Series in memory.
    pub series: u64,
    /// Chunks, open ones included.
    pub chunks: u64,
    /// Time of the oldest sample; `i64::MAX` when there is none.
    pub min_time: i64,
    /// Time of the newest sample; `i64::MIN` when there is none.
    pub max_time: i64,
    /// Samples accepted since the shard was opened.
    pub samples_appended: u64,
    /// Accepted samples that were older than the newest one of their series.
    pub out_of_order_appended: u64,
    /// Out-of-order samples that were ignored because their series already has a sample at their time.
    pub out_of_order_repeated: u64,
    /// How far behind the newest sample an out-of-order sample may be, milliseconds. A range is not cut before
    /// this time has passed.
    pub out_of_order_window_ms: i64,
    /// Distinct label pairs.
    pub label_pairs: u64,
}

/// The label names, values and pairs with the most series, largest first, as `/api/v1/status/tsdb` lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cardinality {
    /// Distinct label pairs.
    pub label_pairs: u64,
    /// Series per metric name.
    pub series_by_metric: Vec<(String, u64)>,
    /// Distinct values per label name.
    pub values_by_label: Vec<(String, u64)>,
    /// Bytes that each label takes in all its series, as Prometheus counts them.
    pub bytes_by_label: Vec<(String, u64)>,
    /// Series per label pair, written `name=value`.
    pub series_by_pair: Vec<(String, u64)>,
}

impl Counters {
    pub(crate) fn set_series(&self, now: u64) {
        let before = self.series.swap(now, Relaxed);
        let total = if now > before { &self.totals.series_created } else { &self.totals.series_removed };
        total.fetch_add(now.abs_diff(before), Relaxed);
    }

    pub(crate) fn snapshot(&self, label_pairs: u64, out_of_order_window_ms: i64) -> HeadStats {
        HeadStats {
            series: self.series.load(Relaxed),
            chunks: self.chunks.load(Relaxed),
            min_time: self.min_time.load(Relaxed),
            max_time: self.max_time.load(Relaxed),
            samples_appended: self.samples_appended.load(Relaxed),
            out_of_order_appended: self.late_appended.load(Relaxed),
            out_of_order_repeated: self.late_repeated.load(Relaxed),
            out_of_order_window_ms,
            label_pairs,
        }
    }
}

impl Cardinality {
    /// The `limit` largest entries of each list for the shards of a head. A pair that is in several shards counts once.
    /// One shard is locked at a time, so pairs are known by a hash in between.
    pub fn of(shards: &[Arc<HeadView>], limit: usize) -> Self {
        let key = |name: &str, value: &str| xxh3_64_with_seed(value.as_bytes(), xxh3_64(name.as_bytes()));
        let mut series_by_key = HashMap::<u64, u64>::new();
        let (mut metrics, mut labels) = (HashMap::<String, u64>::new(), HashMap::<String, (u64, u64)>::new());
        for shard in shards {
            for (name, value, series) in shard.index.read().pair_counts() {
                let (total, series) = (series_by_key.entry(key(name, value)).or_default(), series as u64);
                let (values, bytes) = labels.entry_ref(name).or_default();
                *values += u64::from(*total == 0);
                *bytes += series * (stored_bytes(name) + stored_bytes(value));
                *total += series;
                if name == METRIC_NAME {
                    *metrics.entry_ref(value).or_default() += series;
                }
            }
        }
        let label_pairs = series_by_key.len() as u64;
        let mut pairs = BTreeSet::<(Reverse<u64>, String)>::new();
        for shard in shards {
            for (name, value, _) in shard.index.read().pair_counts() {
                let Some(series) = series_by_key.remove(&key(name, value)) else { continue };
                if pairs.len() < limit || pairs.last().is_some_and(|(least, _)| series >= least.0) {
                    pairs.insert((Reverse(series), format!("{name}={value}")));
                }
                if pairs.len() > limit {
                    pairs.pop_last();
                }
            }
        }
        let largest = |mut list: Vec<(String, u64)>| {
            list.sort_unstable_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
            list.truncate(limit);
            list
        };
        Self {
            label_pairs,
            series_by_metric: largest(metrics.into_iter().collect()),
            values_by_label: largest(labels.iter().map(|(name, seen)| (name.clone(), seen.0)).collect()),
            bytes_by_label: largest(labels.into_iter().map(|(name, seen)| (name, seen.1)).collect()),
            series_by_pair: pairs.into_iter().map(|(series, pair)| (pair, series.0)).collect(),
        }
    }
}

/// The size of a name or value in Prometheus, which stores it behind its length in each series.
fn stored_bytes(text: &str) -> u64 {
    text.len() as u64 + if text.len() < 255 { 1 } else { 4 }
}

/// The values of a label with the most series, largest first, without the cost of `cardinality`.
pub(crate) fn series_by_value(index: &HeadIndex, label: &str, limit: usize) -> Vec<(String, u64)> {
    let mut counts: Vec<(&str, usize)> =
        index.values(label, Bound::Unbounded).map(|(value, id)| (value, index.postings(id).len())).collect();
    counts.sort_unstable_by(|a, b| b.1.cmp(&a.1).then(a.0.cmp(b.0)));
    counts.iter().take(limit).map(|(value, n)| ((*value).to_owned(), *n as u64)).collect()
}
