//! An extent as bytes, for peers, the disk, Memcached and Redis. Pure.
//!
//! A checksum that also covers the key, then the fields compressed with Snappy. Each number takes eight bytes, little
//! endian; texts and lists begin with their length. Floats keep their bits.

use std::sync::Arc;

use koios_model::histogram::{BucketSpan, Buckets};
use koios_model::protobuf::{fixed64, take};
use koios_model::{CounterReset, FloatHistogram, Labels};
use koios_promql::{FloatPoints, MatrixSeries, QueryStats};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::CacheKey;
use super::extent::{Annotations, Extent};
use crate::steps::Steps;

const HINTS: [CounterReset; 4] =
    [CounterReset::Unknown, CounterReset::Reset, CounterReset::NotReset, CounterReset::Gauge];

struct ExtentWriter(Vec<u8>);

impl ExtentWriter {
    fn numbers(&mut self, numbers: &[u64]) {
        numbers.iter().for_each(|n| self.0.extend_from_slice(&n.to_le_bytes()));
    }

    fn text(&mut self, text: &str) {
        self.numbers(&[text.len() as u64]);
        self.0.extend_from_slice(text.as_bytes());
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        let (at, mut count) = (self.0.len(), 0u64);
        self.numbers(&[0]);
        for item in items {
            write(self, item);
            count += 1;
        }
        self.0[at..at + 8].copy_from_slice(&count.to_le_bytes());
    }

    fn floats(&mut self, values: &[f64]) {
        self.list(values, |w, v| w.numbers(&[v.to_bits()]));
    }

    fn series(&mut self, series: &MatrixSeries) {
        self.list(series.labels.iter(), |w, (name, value)| {
            [name, value].into_iter().for_each(|text| w.text(text))
        });
        // A value for each step, or times and values.
        let dense = series.floats.steps().map(|(.., values)| values);
        self.floats(dense.unwrap_or_default());
        self.list(series.floats.iter().take_while(|_| dense.is_none()), |w, (t, v)| {
            w.numbers(&[t as u64, v.to_bits()])
        });
        self.list(&series.histograms, |w, (t, h)| {
            let hint = HINTS.iter().position(|hint| *hint == h.reset_hint).unwrap_or(0);
            w.numbers(&[*t as u64, hint as u64, h.schema as u64]);
            w.numbers(&[h.zero_threshold, h.zero_count, h.count, h.sum].map(f64::to_bits));
            for buckets in [&h.positive, &h.negative] {
                w.list(&buckets.spans, |w, span| w.numbers(&[span.offset as u64, span.length.into()]));
                w.floats(&buckets.counts);
            }
            w.floats(&h.custom_values);
        });
    }
}

pub(crate) fn encode(key: CacheKey, extent: &Extent) -> Vec<u8> {
    let (mut w, Steps { start, end, step }) = (ExtentWriter(Vec::new()), extent.steps);
    w.numbers(&[start as u64, end as u64, step as u64, extent.whole_version, extent.text]);
    w.list(&extent.versions, |w, version| w.numbers(&[*version]));
    w.list(extent.stats, |w, s| w.numbers(&[s.samples_read, s.samples_queryable, s.samples_peak, s.series]));
    for notes in [&extent.notes.warnings, &extent.notes.infos] {
        w.list(notes, |w, (note, (from, until))| {
            w.text(note);
            w.numbers(&[*from as u64, *until as u64]);
        });
    }
    w.list(&extent.series, ExtentWriter::series);
    // Fails only above 4 GiB. Nothing is then decoded from it.
    let body = snap::raw::Encoder::new().compress_vec(&w.0).unwrap_or_default();
    [&xxh3_64_with_seed(&body, key.0 as u64).to_le_bytes()[..], &body].concat()
}

struct ExtentReader<'a>(&'a [u8]);

impl<'a> ExtentReader<'a> {
    fn number(&mut self) -> Option<u64> {
        fixed64(&mut self.0).ok()
    }

    fn time(&mut self) -> Option<i64> {
        self.number().map(|n| n as i64)
    }

    fn float(&mut self) -> Option<f64> {
        self.number().map(f64::from_bits)
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = self.number()?;
        std::str::from_utf8(take(&mut self.0, length).ok()?).ok()
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = (0..self.number()?).map(|_| read(self)).collect::<Option<Vec<T>>>()?;
        items.shrink_to_fit();
        Some(items)
    }

    fn buckets(&mut self) -> Option<Buckets> {
        let spans =
            self.list(|r| Some(BucketSpan { offset: r.number()? as i32, length: r.number()? as u32 }))?;
        Some(Buckets { spans, counts: self.list(Self::float)? })
    }

    fn histogram(&mut self) -> Option<FloatHistogram> {
        Some(FloatHistogram {
            reset_hint: *HINTS.get(self.number()? as usize)?,
            schema: self.number()? as i32,
            zero_threshold: self.float()?,
            zero_count: self.float()?,
            count: self.float()?,
            sum: self.float()?,
            positive: self.buckets()?,
            negative: self.buckets()?,
            custom_values: self.list(Self::float)?.into(),
        })
    }

    fn series(&mut self, steps: Steps) -> Option<MatrixSeries> {
        let labels = Labels::from_pairs(self.list(|r| Some((r.text()?, r.text()?)))?);
        let (dense, points) = (self.list(Self::float)?, self.list(|r| Some((r.time()?, r.float()?)))?);
        let floats = match dense.is_empty() {
            true => points.into_iter().collect(),
            false => FloatPoints::at_steps(steps.start, steps.step, dense),
        };
        Some(MatrixSeries {
            labels,
            floats,
            histograms: self.list(|r| Some((r.time()?, Arc::new(r.histogram()?))))?,
        })
    }
}

/// `None` if the bytes are damaged, belong to another key, or would be more than `bytes_max` without compression.
pub(crate) fn decode(key: CacheKey, mut bytes: &[u8], bytes_max: u64) -> Option<Extent> {
    let checksum = fixed64(&mut bytes).ok()?;
    if checksum != xxh3_64_with_seed(bytes, key.0 as u64)
        || snap::raw::decompress_len(bytes).ok()? as u64 > bytes_max
    {
        return None;
    }
    let body = snap::raw::Decoder::new().decompress_vec(bytes).ok()?;
    let r = &mut ExtentReader(&body);
    let steps =
        Some(Steps { start: r.time()?, end: r.time()?, step: r.time()? }).filter(|steps| steps.is_valid())?;
    let (whole_version, text, versions) = (r.number()?, r.number()?, r.list(ExtentReader::number)?);
    let mut stats = r.list(|r| {
        Some(QueryStats {
            samples_read: r.number()?,
            samples_queryable: r.number()?,
            samples_peak: r.number()?,
            series: r.number()?,
        })
    })?;
    let mut notes =
        || Some(r.list(|r| Some((r.text()?.to_owned(), (r.time()?, r.time()?))))?.into_iter().collect());
    let notes = Annotations { warnings: notes()?, infos: notes()? };
    let series = r.list(|r| r.series(steps))?;
    Some(Extent { steps, versions, whole_version, text, series, notes, stats: stats.pop(), unsaved_steps: 0 })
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
}
