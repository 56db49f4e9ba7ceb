//! Decodes chunks into samples of their stored type, and encodes them again.
//!
//! `SampleColumns` converts every histogram to a float histogram. That is right for queries, but merging chunks of
//! overlapping blocks must keep integer histograms. Invariant: decoding the chunks of a `ChunkPacker` gives the
//! same samples, except that histograms may get additional empty buckets and lose counter reset hints.

use bytes::Bytes;
use koios_model::Sample;
use koios_model::histogram::FloatHistogram;

use crate::histogram::{
    Coder, FloatCoder, HistogramAppender, HistogramIter, IntCoder, IntHistogram, flags_position,
};
use crate::{Chunk, ChunkError, Encoding, Xor2Appender, XorAppender, XorIter, xor2};

/// A value in its stored type.
#[derive(Clone, Debug, PartialEq)]
pub enum StoredValue {
    /// A float or a staleness marker.
    Float(f64),
    /// A native histogram with integer counts.
    Histogram(IntHistogram),
    /// A native histogram with float counts.
    FloatHistogram(FloatHistogram),
}

impl StoredValue {
    /// The float, or the histogram's sum. Tells whether a sample is a staleness marker.
    pub fn value(&self) -> f64 {
        match self {
            Self::Float(v) => *v,
            Self::Histogram(h) => h.sum,
            Self::FloatHistogram(h) => h.sum,
        }
    }
}

/// A sample with everything that a chunk stores of it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredSample {
    /// Milliseconds since the epoch.
    pub t: i64,
    /// The value.
    pub v: StoredValue,
    /// Start timestamp, 0 if unknown.
    pub start: i64,
}

impl StoredSample {
    /// Decodes all samples of a chunk.
    ///
    /// # Errors
    /// `ChunkError`, also `Unsupported`.
    pub fn decode(encoding: Encoding, data: &[u8]) -> Result<Vec<Self>, ChunkError> {
        let float = |s: Sample, start| Self { t: s.t, v: StoredValue::Float(s.v), start };
        match encoding {
            Encoding::Xor => XorIter::new(data)?.map(|s| s.map(|s| float(s, 0))).collect(),
            Encoding::Xor2 => {
                let mut all = Vec::new();
                xor2::for_each(data, |s, start| all.push(float(s, start)))?;
                Ok(all)
            }
            Encoding::Histogram | Encoding::HistogramSt => {
                Self::histograms::<IntCoder>(encoding, data, StoredValue::Histogram)
            }
            Encoding::FloatHistogram | Encoding::FloatHistogramSt => {
                Self::histograms::<FloatCoder>(encoding, data, StoredValue::FloatHistogram)
            }
            Encoding::Aggregate => Err(ChunkError::Unsupported(encoding)),
        }
    }

    fn histograms<C: Coder>(
        encoding: Encoding,
        data: &[u8],
        value: impl Fn(C::Value) -> StoredValue,
    ) -> Result<Vec<Self>, ChunkError> {
        let samples = HistogramIter::<C>::with_encoding(encoding, data)?.with_starts();
        samples.map(|s| s.map(|(t, h, start)| Self { t, v: value(h), start })).collect()
    }
}

impl Chunk {
    /// All samples with their types, in time order, without start timestamps.
    ///
    /// # Errors
    /// `ChunkError`, also `Unsupported`.
    pub fn stored_values(&self) -> Result<Vec<(i64, StoredValue)>, ChunkError> {
        Ok(StoredSample::decode(self.encoding, &self.data)?.into_iter().map(|s| (s.t, s.v)).collect())
    }

    /// Removes the counter reset hint about the step from the previous chunk, for when that chunk is now another
    /// one. A chunk without such a hint does not change.
    #[must_use]
    pub fn with_unknown_reset(self) -> Self {
        let at = flags_position(self.encoding);
        let counter = matches!(self.data.get(at).map(|flags| flags >> 6), Some(0b10 | 0b01));
        if !counter || !self.encoding.holds_histograms() {
            return self;
        }
        let mut data = self.data.to_vec();
        data[at] &= 0x3f;
        Self { data: Bytes::from(data), ..self }
    }
}

/// The open chunk with the time of its first sample.
#[derive(Debug, Default)]
enum OpenChunkKind {
    #[default]
    Nothing,
    Float(i64, XorAppender),
    Xor2(i64, Xor2Appender),
    Histogram(i64, HistogramAppender<IntCoder>),
    FloatHistogram(i64, HistogramAppender<FloatCoder>),
}

/// Encodes samples in time order into chunks.
#[derive(Debug)]
pub struct ChunkPacker {
    per_chunk: u16,
    /// Whether all chunks get the encodings 4 to 6, and not only those that begin with a start timestamp.
    holds_starts: bool,
    open: OpenChunkKind,
    done: Vec<Chunk>,
}

impl ChunkPacker {
    /// Begins a new chunk after `per_chunk` samples, and wherever the type changes or histograms cannot be in the
    /// same chunk.
    pub fn new(per_chunk: u16) -> Self {
        Self {
            per_chunk: per_chunk.max(1),
            holds_starts: false,
            open: OpenChunkKind::Nothing,
            done: Vec::new(),
        }
    }

    /// A packer that makes as few chunks as possible of samples from a chunk of this encoding, and keeps it.
    pub(crate) fn keeping(encoding: Encoding) -> Self {
        Self { holds_starts: encoding.holds_starts(), ..Self::new(u16::MAX) }
    }

    /// Adds a sample that is newer than the previous one.
    pub fn push(&mut self, t: i64, v: &StoredValue) {
        self.push_with_start(t, v, 0);
    }

    /// Like `push`, with a start timestamp, 0 if unknown.
    pub fn push_with_start(&mut self, t: i64, v: &StoredValue, start: i64) {
        match v {
            StoredValue::Float(v) => self.push_float(t, *v, start),
            StoredValue::Histogram(h) => {
                let (mine, rest) = match std::mem::take(&mut self.open) {
                    OpenChunkKind::Histogram(from, a) => (Some((from, a)), OpenChunkKind::Nothing),
                    rest => (None, rest),
                };
                self.close(rest);
                let (from, a) = self.grow(mine, t, h, start);
                self.open = OpenChunkKind::Histogram(from, a);
            }
            StoredValue::FloatHistogram(h) => self.push_float_histogram(t, h, start),
        }
    }

    pub(crate) fn push_float_histogram(&mut self, t: i64, h: &FloatHistogram, start: i64) {
        let (mine, rest) = match std::mem::take(&mut self.open) {
            OpenChunkKind::FloatHistogram(from, a) => (Some((from, a)), OpenChunkKind::Nothing),
            rest => (None, rest),
        };
        self.close(rest);
        let (from, a) = self.grow(mine, t, h, start);
        self.open = OpenChunkKind::FloatHistogram(from, a);
    }

    pub(crate) fn push_float(&mut self, t: i64, v: f64, start: i64) {
        match &mut self.open {
            OpenChunkKind::Float(_, a) if a.count() < self.per_chunk && start == 0 => return a.append(t, v),
            OpenChunkKind::Xor2(_, a) if a.count() < self.per_chunk => return a.append(t, v, start),
            _ => {}
        }
        let full = std::mem::take(&mut self.open);
        self.close(full);
        if self.holds_starts || start != 0 {
            let mut a = Xor2Appender::default();
            a.append(t, v, start);
            self.open = OpenChunkKind::Xor2(t, a);
            return;
        }
        let mut a = XorAppender::new();
        a.append(t, v);
        self.open = OpenChunkKind::Float(t, a);
    }

    /// Appends to the open chunk of this type, or begins the next one.
    fn grow<C: Coder>(
        &mut self,
        open: Option<(i64, HistogramAppender<C>)>,
        t: i64,
        h: &C::Value,
        start: i64,
    ) -> (i64, HistogramAppender<C>) {
        let stored = (self.holds_starts || start != 0).then_some(start);
        let Some((from, mut a)) = open else { return (t, HistogramAppender::first(None, t, h, stored)) };
        let next = if a.count() < self.per_chunk {
            a.append_with_start(t, h, start)
        } else {
            Some(HistogramAppender::first(Some(&a), t, h, stored))
        };
        match next {
            None => (from, a),
            Some(next) => {
                self.done.push(closed(from, &a));
                (t, next)
            }
        }
    }

    fn close(&mut self, open: OpenChunkKind) {
        match open {
            OpenChunkKind::Nothing => {}
            OpenChunkKind::Float(min_time, a) => {
                let max_time = a.last_time();
                let data = Bytes::from(a.to_bytes());
                self.done.push(Chunk { min_time, max_time, encoding: Encoding::Xor, data });
            }
            OpenChunkKind::Xor2(min_time, a) => {
                let (max_time, data) = (a.last_time(), Bytes::from(a.to_bytes()));
                self.done.push(Chunk { min_time, max_time, encoding: Encoding::Xor2, data });
            }
            OpenChunkKind::Histogram(from, a) => self.done.push(closed(from, &a)),
            OpenChunkKind::FloatHistogram(from, a) => self.done.push(closed(from, &a)),
        }
    }

    /// Returns the chunks in time order.
    pub fn finish(mut self) -> Vec<Chunk> {
        let open = std::mem::take(&mut self.open);
        self.close(open);
        self.done
    }
}

fn closed<C: Coder>(min_time: i64, a: &HistogramAppender<C>) -> Chunk {
    Chunk { min_time, max_time: a.last_time(), encoding: a.encoding(), data: Bytes::from(a.to_bytes()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::histogram::{BucketSpan, Buckets, CounterReset};

    fn int(count: u64) -> StoredValue {
        let spans = vec![BucketSpan { offset: 0, length: 1 }];
        StoredValue::Histogram(IntHistogram {
            count,
            sum: count as f64,
            positive_spans: spans,
            positive: vec![count as i64],
            ..IntHistogram::default()
        })
    }

    fn float(count: f64) -> StoredValue {
        let positive = Buckets { spans: vec![BucketSpan { offset: 3, length: 1 }], counts: vec![count] };
        StoredValue::FloatHistogram(FloatHistogram {
            count,
            sum: count,
            positive,
            ..FloatHistogram::default()
        })
    }

    #[test]
    fn kinds_come_back_and_chunks_end_where_they_must() {
        let stale = || StoredValue::Histogram(IntHistogram::stale());
        let samples = [
            StoredValue::Float(1.0),
            StoredValue::Float(2.0),
            StoredValue::Float(3.0),
            int(1),
            int(5),
            int(2),
            stale(),
            float(7.0),
            float(7.5),
        ];
        let mut p = ChunkPacker::new(2);
        samples.iter().enumerate().for_each(|(i, v)| p.push(i as i64 * 10, v));
        let chunks = p.finish();
        let shape: Vec<_> = chunks.iter().map(|c| (c.encoding, c.min_time, c.max_time)).collect();
        assert_eq!(
            shape,
            [
                (Encoding::Xor, 0, 10),
                (Encoding::Xor, 20, 20),
                (Encoding::Histogram, 30, 40),
                // The count became smaller.
                (Encoding::Histogram, 50, 60),
                (Encoding::FloatHistogram, 70, 80),
            ]
        );
        let back: Vec<_> = chunks.iter().flat_map(|c| c.stored_values().unwrap()).collect();
        assert_eq!(
            back.iter().map(|(t, _)| *t).collect::<Vec<_>>(),
            (0..9).map(|i| i * 10).collect::<Vec<_>>()
        );
        for ((_, got), want) in back.iter().zip(&samples) {
            assert_eq!(got.value().to_bits(), want.value().to_bits());
            assert!(got == want || koios_model::is_stale(want.value()), "{got:?} {want:?}");
        }
        assert_eq!(chunks[3].data[2] >> 6, 0b10, "the reset is in the flags");
        let claim_free = chunks[3].clone().with_unknown_reset();
        assert_eq!(claim_free.data[2], 0);
        assert_eq!(claim_free.data[3..], chunks[3].data[3..]);
        assert_eq!(chunks[0].clone().with_unknown_reset(), chunks[0]);
        let gauge = StoredValue::FloatHistogram(FloatHistogram {
            reset_hint: CounterReset::Gauge,
            ..FloatHistogram::default()
        });
        let mut p = ChunkPacker::new(9);
        p.push(1, &gauge);
        let made = p.finish().remove(0);
        assert_eq!(made.clone().with_unknown_reset(), made, "a gauge claims no step");
        let bytes = Bytes::from_static(&[0, 0, 0]);
        let coarse = Chunk { min_time: 0, max_time: 0, encoding: Encoding::Aggregate, data: bytes };
        assert_eq!(coarse.stored_values(), Err(ChunkError::Unsupported(Encoding::Aggregate)));
    }
}
