//! The batch of a request: its series, with all samples in one flat list.
//!
//! Owns the structure in which pushed data is handed to the write backend. The samples of all series are in one list,
//! so a request needs only a few allocations, and each sample has a number by which an outcome refers to it.
//! Invariants: the ranges of `series` are consecutive and cover `samples`; labels are sorted and contain a metric name;
//! histograms are consistent.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use koios_chunk::IntHistogram;
use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, FloatHistogram, Labels};
use koios_tenant::names::stored_labels;

use crate::decode_v1;
use crate::fingerprint::Fingerprint;
use crate::request_body::RequestBody;
use crate::series_cache::CachedSeries;

/// Value of a sample.
#[derive(Clone, Debug)]
pub enum PushValue {
    /// A float. Staleness markers and the payloads of other NaNs are kept as sent.
    Float(f64),
    /// A native histogram with integer counts.
    Histogram(Arc<IntHistogram>),
    /// A native histogram with float counts.
    FloatHistogram(Arc<FloatHistogram>),
}

impl PushValue {
    /// Bytes on the heap.
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Float(_) => 0,
            Self::Histogram(h) => size_of::<IntHistogram>() + h.heap_bytes(),
            Self::FloatHistogram(h) => h.memory_bytes(),
        }
    }

    /// Whether this is a float.
    pub fn is_float(&self) -> bool {
        matches!(self, Self::Float(_))
    }
}

/// Compares floats by their bits, and histograms by content.
impl PartialEq for PushValue {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => a.to_bits() == b.to_bits(),
            (Self::Histogram(a), Self::Histogram(b)) => a == b,
            (Self::FloatHistogram(a), Self::FloatHistogram(b)) => {
                a == b && a.sum.to_bits() == b.sum.to_bits()
            }
            _ => false,
        }
    }
}

/// A sample of a remote write request.
#[derive(Clone, Debug, PartialEq)]
pub struct PushSample {
    /// Timestamp, milliseconds since the epoch.
    pub t: i64,
    /// A float or a native histogram.
    pub v: PushValue,
    /// Start timestamp, 0 if unknown.
    pub start: i64,
}

/// One series of a batch. A series can occur more than once.
#[derive(Clone, Debug)]
pub struct PushSeries {
    /// Range of its samples in the batch; append them in this order. Empty when the series has only exemplars.
    pub samples: Range<u32>,
    /// Set, unless there is `encoded`.
    labels: OnceLock<Labels>,
    encoded: Option<EncodedLabels>,
    /// The fingerprint of its labels in the request, and what the cache had for it.
    pub(crate) identity: Option<(Fingerprint, Option<CachedSeries>)>,
}

/// The labels of a series that the cache knows. They are decoded only if somebody needs them.
#[derive(Clone, Debug)]
struct EncodedLabels {
    body: Arc<RequestBody>,
    range: Range<u32>,
    /// Whether they get the mark of the request's tenant.
    is_marked: bool,
    /// Position of a label that is left out.
    without: Option<u16>,
}

impl EncodedLabels {
    fn bytes(&self) -> &[u8] {
        &self.body.bytes[self.range.start as usize..self.range.end as usize]
    }

    fn decode(&self) -> Labels {
        let labels = decode_v1::valid_labels(self.bytes());
        let labels = if self.is_marked { stored_labels(labels, self.body.mark.as_deref()) } else { labels };
        match self.without.and_then(|at| decode_v1::label_pairs(self.bytes()).nth(at.into())) {
            Some((left_out, _)) => labels.filtered(|name| name.as_bytes() != left_out),
            None => labels,
        }
    }
}

impl PushSeries {
    /// A series with sorted labels that include a metric name.
    pub fn new(labels: Labels, samples: Range<u32>) -> Self {
        Self { samples, labels: labels.into(), encoded: None, identity: None }
    }

    /// A series without samples whose labels are the `Label` fields in a range of the body, which were valid before.
    #[inline]
    pub(crate) fn encoded(body: Arc<RequestBody>, range: Range<u32>) -> Self {
        let encoded = Some(EncodedLabels { body, range, is_marked: false, without: None });
        Self { samples: 0..0, labels: OnceLock::new(), encoded, identity: None }
    }

    /// Its labels. The first call may have to decode them.
    pub fn labels(&self) -> &Labels {
        self.labels.get_or_init(|| self.encoded.as_ref().expect("BUG: a series has no labels").decode())
    }

    /// The `Label` fields of its request, if the cache knew them.
    pub(crate) fn encoded_labels(&self) -> Option<&[u8]> {
        self.encoded.as_ref().filter(|encoded| encoded.without.is_none()).map(EncodedLabels::bytes)
    }

    /// Another series, without samples and identity, that lacks the label `name`. `position` is that of the label in
    /// `encoded_labels`; with it nothing is decoded now.
    pub(crate) fn without(&self, name: &str, position: Option<u16>) -> Self {
        match self.encoded.as_ref().filter(|_| position.is_some()) {
            Some(encoded) => {
                let encoded = Some(EncodedLabels { without: position, ..encoded.clone() });
                Self { samples: 0..0, labels: OnceLock::new(), encoded, identity: None }
            }
            None => Self::new(self.labels().without(&[name]), 0..0),
        }
    }

    /// `Labels::hash64` of the labels with which it is stored.
    #[inline]
    pub fn hash64(&self) -> u64 {
        self.cached().map_or_else(|| self.labels().hash64(), |cached| cached.hash)
    }

    #[inline]
    pub(crate) fn cached(&self) -> Option<CachedSeries> {
        self.identity?.1
    }

    /// Gives it the labels with which the tenant of its request stores it.
    pub(crate) fn mark(&mut self, mark: Option<&str>) {
        self.encoded.iter_mut().for_each(|encoded| encoded.is_marked = true);
        if let Some(labels) = self.labels.take() {
            self.labels = stored_labels(labels, mark).into();
        }
    }

    fn heap_bytes(&self) -> usize {
        self.encoded.as_ref().map_or_else(|| self.labels().heap_bytes(), |encoded| encoded.range.len())
    }
}

/// Compares labels and samples, however the labels are kept.
impl PartialEq for PushSeries {
    fn eq(&self, other: &Self) -> bool {
        self.samples == other.samples && self.labels() == other.labels()
    }
}

/// An exemplar of a remote write request.
#[derive(Clone, Debug, PartialEq)]
pub struct PushExemplar {
    /// Position of its series in the batch.
    pub series: u32,
    /// Its own labels, value and timestamp.
    pub exemplar: Exemplar,
}

/// All data of one request that can be stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PushBatch {
    /// Samples and exemplars refer to these by position.
    pub series: Vec<PushSeries>,
    /// The samples of all series. The position of a sample here is its number in a `PushOutcome`.
    pub samples: Vec<PushSample>,
    /// The exemplars; store them after the samples.
    pub exemplars: Vec<PushExemplar>,
    /// Metadata of metric families, each family once.
    pub metadata: Vec<(String, MetricMetadata)>,
}

impl PushBatch {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.samples.is_empty() && self.exemplars.is_empty() && self.metadata.is_empty()
    }

    /// Approximate memory use of the batch, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let labels: usize = self.series.iter().map(PushSeries::heap_bytes).sum();
        // One series is enough to keep the whole body of its request.
        let body = self.series.iter().find_map(|s| s.encoded.as_ref()).map_or(0, |e| e.body.bytes.len());
        let sample = |s: &PushSample| size_of::<PushSample>() + s.v.heap_bytes();
        let exemplar = |e: &PushExemplar| size_of::<PushExemplar>() + e.exemplar.labels.heap_bytes();
        let family = |(name, m): &(String, MetricMetadata)| {
            size_of::<(String, MetricMetadata)>() + name.len() + m.help.len() + m.unit.len()
        };
        size_of_val(&self.series[..])
            + labels.max(body)
            + self.samples.iter().map(sample).sum::<usize>()
            + self.exemplars.iter().map(exemplar).sum::<usize>()
            + self.metadata.iter().map(family).sum::<usize>()
    }

    /// Position of the series that a sample belongs to.
    pub fn series_index(&self, sample: u32) -> Option<usize> {
        let at = self.series.partition_point(|s| s.samples.end <= sample);
        self.series.get(at).is_some_and(|s| s.samples.contains(&sample)).then_some(at)
    }

    /// Positions of the series that have only exemplars.
    pub fn bare_series(&self) -> Vec<u32> {
        (0..).zip(&self.series).filter(|(_, series)| series.samples.is_empty()).map(|(at, _)| at).collect()
    }

    /// For each sample, the position of its series.
    pub fn series_indexes(&self) -> Vec<u32> {
        let mut indexes = Vec::with_capacity(self.samples.len());
        (0..).zip(&self.series).for_each(|(at, series)| indexes.resize(series.samples.end as usize, at));
        indexes
    }

    /// A batch with only the samples whose numbers are in `wanted`, with their series, and the series at the positions
    /// in `bare`, which have only exemplars. Both lists are ascending. Exemplars are included, metadata is not, because
    /// it belongs to no series.
    pub fn subset(&self, wanted: &[u32], bare: &[u32]) -> Self {
        let series = Vec::with_capacity(self.series.len().min(wanted.len() + bare.len()));
        let mut part = Self { series, samples: Vec::with_capacity(wanted.len()), ..Self::default() };
        let (mut rest, mut bare) = (wanted, bare.iter().peekable());
        let mut exemplars = self.exemplars.iter().peekable();
        for (at, series) in self.series.iter().enumerate() {
            let (own, others) = rest.split_at(rest.iter().take_while(|n| **n < series.samples.end).count());
            rest = others;
            let chosen = bare.next_if(|b| **b as usize == at).is_some() || !own.is_empty();
            while let Some(e) = exemplars.next_if(|e| e.series as usize <= at) {
                if chosen && e.series as usize == at {
                    let series = part.series.len() as u32;
                    part.exemplars.push(PushExemplar { series, exemplar: e.exemplar.clone() });
                }
            }
            if chosen {
                let start = part.samples.len() as u32;
                part.samples.extend(own.iter().map(|n| self.samples[*n as usize].clone()));
                let samples = start..part.samples.len() as u32;
                part.series.push(PushSeries { samples, ..series.clone() });
            }
        }
        part
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch() -> PushBatch {
        let mut b = PushBatch::default();
        for (n, count) in [("a", 2u32), ("b", 0), ("c", 1)] {
            let start = b.samples.len() as u32;
            for i in 0..count {
                b.samples.push(PushSample { t: i64::from(start + i), v: PushValue::Float(1.0), start: 0 });
            }
            let series = b.series.len() as u32;
            b.series.push(PushSeries::new(Labels::from_pairs([("__name__", n)]), start..start + count));
            let exemplar = Exemplar { labels: Labels::empty(), t: i64::from(series), v: 1.0 };
            b.exemplars.push(PushExemplar { series, exemplar });
        }
        b
    }

    #[test]
    fn a_sample_finds_its_series() {
        let b = batch();
        let found: Vec<_> = (0..4).map(|i| b.series_index(i)).collect();
        assert_eq!(found, [Some(0), Some(0), Some(2), None]);
    }

    #[test]
    fn a_part_is_what_was_chosen() {
        let b = batch();
        let part = b.subset(&[2], &[1]);
        assert_eq!(part.series[1].samples, 0..1);
        assert_eq!(part.samples[0], b.samples[2]);
        let of: Vec<_> = part.exemplars.iter().map(|e| (e.series, e.exemplar.t)).collect();
        assert_eq!(of, [(0, 1), (1, 2)]);
        assert_eq!(b.subset(&[0, 1, 2], &[1]), b);
        let half = b.subset(&[1], &[]);
        assert_eq!((half.series.len(), half.samples[0].t, half.exemplars.len()), (1, 1, 1));
    }
}
