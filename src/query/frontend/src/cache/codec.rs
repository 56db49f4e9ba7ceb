//! An extent as bytes, for peers, the disk, Memcached and Redis. Pure.
//!
//! A checksum that also covers the key, then a `StoredExtent` in bincode, compressed with Snappy. Floats keep their
//! bits. The stored types have a parameter `F` for lists of floats, which are borrowed to encode and owned when decoded.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bincode::{BorrowDecode, Encode};
use koios_model::histogram::{BucketSpan, Buckets};
use koios_model::{CounterReset, FloatHistogram, Labels};
use koios_promql::{FloatPoints, MatrixSeries, QueryStats};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::CacheKey;
use super::extent::{Annotations, Extent};
use crate::steps::Steps;

/// Limits what a false length can make the decoder allocate, bytes.
const DECODED_MAX: usize = 1 << 30;
const BINCODE: Configuration<LittleEndian, Fixint, Limit<DECODED_MAX>> =
    bincode::config::legacy().with_limit();
const HINTS: [CounterReset; 4] =
    [CounterReset::Unknown, CounterReset::Reset, CounterReset::NotReset, CounterReset::Gauge];

#[derive(Encode, BorrowDecode)]
struct StoredExtent<'a, F> {
    steps: [i64; 3],
    whole_version: u64,
    text: u64,
    versions: Vec<u64>,
    stats: Option<[u64; 4]>,
    notes: [BTreeMap<String, (i64, i64)>; 2],
    series: Vec<StoredSeries<'a, F>>,
}

#[derive(Encode, BorrowDecode)]
struct StoredSeries<'a, F> {
    labels: Vec<(&'a str, &'a str)>,
    /// A value for each step. If it is empty, `points` has times and values.
    dense: F,
    points: Vec<(i64, f64)>,
    histograms: Vec<(i64, StoredHistogram<F>)>,
}

#[derive(Encode, BorrowDecode)]
struct StoredHistogram<F> {
    /// Index in `HINTS`.
    reset_hint: usize,
    schema: i32,
    totals: [f64; 4],
    /// Spans and counts of the positive and the negative side.
    sides: [(Vec<(i32, u32)>, F); 2],
    custom_values: F,
}

pub(crate) fn encode(key: CacheKey, extent: &Extent) -> Vec<u8> {
    let stored = StoredExtent {
        steps: [extent.steps.start, extent.steps.end, extent.steps.step],
        whole_version: extent.whole_version,
        text: extent.text,
        versions: extent.versions.clone(),
        stats: extent.stats.map(|s| [s.samples_read, s.samples_queryable, s.samples_peak, s.series]),
        notes: [extent.notes.warnings.clone(), extent.notes.infos.clone()],
        series: extent.series.iter().map(store_series).collect(),
    };
    let plain = bincode::encode_to_vec(&stored, BINCODE).unwrap_or_default();
    // Fails only above 4 GiB. Nothing is then decoded from it.
    let body = snap::raw::Encoder::new().compress_vec(&plain).unwrap_or_default();
    [&xxh3_64_with_seed(&body, key.0 as u64).to_le_bytes()[..], &body].concat()
}

fn store_series(series: &MatrixSeries) -> StoredSeries<'_, &[f64]> {
    let dense = series.floats.steps().map(|(.., values)| values);
    StoredSeries {
        labels: series.labels.iter().collect(),
        dense: dense.unwrap_or_default(),
        points: if dense.is_none() { series.floats.iter().collect() } else { Vec::new() },
        histograms: series.histograms.iter().map(|(time, h)| (*time, store_histogram(h))).collect(),
    }
}

fn store_histogram(h: &FloatHistogram) -> StoredHistogram<&[f64]> {
    StoredHistogram {
        reset_hint: HINTS.iter().position(|hint| *hint == h.reset_hint).unwrap_or(0),
        schema: h.schema,
        totals: [h.zero_threshold, h.zero_count, h.count, h.sum],
        sides: [&h.positive, &h.negative]
            .map(|side| (side.spans.iter().map(|s| (s.offset, s.length)).collect(), &side.counts[..])),
        custom_values: &h.custom_values[..],
    }
}

/// `None` if the bytes are damaged, belong to another key, or would be more than `bytes_max` without compression.
pub(crate) fn decode(key: CacheKey, bytes: &[u8], bytes_max: u64) -> Option<Extent> {
    let (checksum, body) = bytes.split_first_chunk()?;
    if u64::from_le_bytes(*checksum) != xxh3_64_with_seed(body, key.0 as u64)
        || snap::raw::decompress_len(body).ok()? as u64 > bytes_max
    {
        return None;
    }
    let plain = snap::raw::Decoder::new().decompress_vec(body).ok()?;
    let stored: StoredExtent<'_, Vec<f64>> = bincode::borrow_decode_from_slice(&plain, BINCODE).ok()?.0;
    let [start, end, step] = stored.steps;
    let steps = Some(Steps { start, end, step }).filter(|steps| steps.is_valid())?;
    let [warnings, infos] = stored.notes;
    let mut series = Vec::with_capacity(stored.series.len());
    series.extend(stored.series.into_iter().map(|series| load_series(series, steps)));
    Some(Extent {
        steps,
        versions: stored.versions,
        whole_version: stored.whole_version,
        text: stored.text,
        series,
        notes: Annotations { warnings, infos },
        stats: stored.stats.map(|[samples_read, samples_queryable, samples_peak, series]| QueryStats {
            samples_read,
            samples_queryable,
            samples_peak,
            series,
        }),
        unsaved_steps: 0,
    })
}

fn load_series(stored: StoredSeries<'_, Vec<f64>>, steps: Steps) -> MatrixSeries {
    let floats = if stored.dense.is_empty() {
        stored.points.into_iter().collect()
    } else {
        FloatPoints::at_steps(steps.start, steps.step, stored.dense)
    };
    // Not `collect`, which would keep the larger allocation of the stored form.
    let mut histograms = Vec::with_capacity(stored.histograms.len());
    histograms.extend(stored.histograms.into_iter().map(|(time, h)| (time, Arc::new(load_histogram(h)))));
    MatrixSeries { labels: Labels::from_pairs(stored.labels), floats, histograms }
}

fn load_histogram(stored: StoredHistogram<Vec<f64>>) -> FloatHistogram {
    let [zero_threshold, zero_count, count, sum] = stored.totals;
    let [positive, negative] = stored.sides.map(|(spans, counts)| Buckets {
        spans: spans.into_iter().map(|(offset, length)| BucketSpan { offset, length }).collect(),
        counts,
    });
    FloatHistogram {
        reset_hint: HINTS.get(stored.reset_hint).copied().unwrap_or(CounterReset::Unknown),
        schema: stored.schema,
        zero_threshold,
        zero_count,
        count,
        sum,
        positive,
        negative,
        custom_values: stored.custom_values.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extent_comes_back_as_it_was_or_not_at_all() {
        let positive = Buckets { spans: vec![BucketSpan { offset: -2, length: 1 }], counts: vec![3.0] };
        let h = FloatHistogram {
            schema: -1,
            reset_hint: CounterReset::Gauge,
            count: 3.0,
            positive,
            ..Default::default()
        };
        let floats = FloatPoints::at_steps(-10, 10, vec![-0.0, FloatPoints::ABSENT, f64::NAN]);
        let dense =
            MatrixSeries { labels: Labels::from_pairs([("a", "ü")]), floats, histograms: Vec::new() };
        let mixed = MatrixSeries {
            floats: [(0, 1.5)].into_iter().collect(),
            histograms: vec![(10, Arc::new(h))],
            ..Default::default()
        };
        let mut extent = Extent::empty(Steps { start: -10, end: 12, step: 10 });
        (extent.series, extent.versions, extent.whole_version) =
            (vec![mixed, dense], vec![1, 0, u64::MAX], 9);
        extent.notes.infos.insert("info".to_owned(), (-10, 0));
        extent.stats = Some(QueryStats { samples_read: 1, samples_queryable: 2, samples_peak: 3, series: 4 });
        let (key, bytes) = (CacheKey(1), encode(CacheKey(1), &extent));
        let decoded = decode(key, &bytes, 1000).unwrap();
        assert_eq!((format!("{decoded:?}"), &encode(key, &decoded)), (format!("{extent:?}"), &bytes));
        assert!(decode(CacheKey(2), &bytes, 1000).is_none() && decode(key, &bytes, 10).is_none());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode(key, &damaged, 1000).is_none() && decode(key, &bytes[..at], 1000).is_none());
        }
    }

    #[test]
    fn a_false_length_is_refused() {
        // The length of `versions` follows the steps and two hashes.
        let plain = [0, 0, 1, 0, 0, 1u64 << 40].map(u64::to_le_bytes).concat();
        let body = snap::raw::Encoder::new().compress_vec(&plain).unwrap();
        let bytes = [&xxh3_64_with_seed(&body, 1).to_le_bytes()[..], &body].concat();
        assert!(decode(CacheKey(1), &bytes, 1000).is_none());
    }
}
