//! The open chunk of a series, for samples of any kind, and the rule when it is closed.
//!
//! The rule is Prometheus' (`head_append.go`). For floats, a chunk should get N samples. The chunks are spread
//! evenly up to the end of the block range, and a chunk has at most twice N samples or 1,005 bytes. For
//! histograms the same rule counts bytes: a chunk should get 1,024 bytes, but at least ten samples unless the
//! block range ends. A new chunk also begins where the encoding requires it, and with every change between
//! floats and histograms. Invariant: an open chunk has at least one sample.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use koios_chunk::{
    Chunk, ChunkError, Coder, Encoding, FloatCoder, HistogramAppender, IntCoder, Xor2Appender, XorAppender,
};

use super::digest;
use super::series::{ChunkRule, range_end};
use crate::types::HeadValue;

/// An XOR chunk with more bytes than this is closed, whatever the number of its samples.
const CHUNK_BYTES_MAX: usize = 1005;
/// Target size of a histogram chunk.
const HISTOGRAM_BYTES: usize = 1024;
/// A histogram chunk gets at least this many samples, whatever their size.
const HISTOGRAM_SAMPLES_MIN: u16 = 10;

/// An open histogram chunk.
pub(crate) struct OpenHistogram<C> {
    app: HistogramAppender<C>,
    /// Whether `next_at` was already moved so that the chunks get equal lengths.
    planned: bool,
}

/// The samples of an open chunk.
pub(crate) enum OpenSamples {
    Xor(XorAppender),
    Xor2(Box<Xor2Appender>),
    Int(Box<OpenHistogram<IntCoder>>),
    Float(Box<OpenHistogram<FloatCoder>>),
}

/// The chunk that takes samples.
pub(crate) struct OpenChunk {
    pub(crate) samples: OpenSamples,
    pub(crate) min_time: i64,
    /// A sample at or after this time opens a new chunk.
    pub(crate) next_at: i64,
    /// `digest::of_open_chunk`, kept up to date for the usual encoding once it was asked for. Most series never are.
    digest: Cell<Option<NonZeroU64>>,
}

impl std::fmt::Debug for OpenChunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OpenChunk({:?}, {}..={})", self.encoding(), self.min_time, self.last_time())
    }
}

impl OpenChunk {
    fn new(samples: OpenSamples, min_time: i64, next_at: i64) -> Self {
        Self { samples, min_time, next_at, digest: Cell::new(None) }
    }

    /// A chunk with one float. It keeps its digest if the one `before` did.
    pub(crate) fn of_float(before: Option<&Self>, t: i64, v: f64, start: i64, rule: ChunkRule) -> Self {
        let samples = if rule.xor2 || start != 0 {
            let mut xor2 = Box::<Xor2Appender>::default();
            xor2.append(t, v, start);
            OpenSamples::Xor2(xor2)
        } else {
            let mut xor = XorAppender::new();
            xor.append(t, v);
            OpenSamples::Xor(xor)
        };
        let is_kept =
            before.is_some_and(|c| c.digest.get().is_some()) && matches!(samples, OpenSamples::Xor(_));
        let digest = is_kept.then(|| digest::add_float(digest::EMPTY, t, v));
        Self { digest: digest.into(), ..Self::new(samples, t, range_end(t, rule.range_ms)) }
    }

    /// Appends a float. Returns false when the chunk is full, holds histograms, or cannot hold the start timestamp.
    #[inline]
    pub(crate) fn append_float(&mut self, t: i64, v: f64, start: i64, rule: ChunkRule) -> bool {
        let (count, last, bytes) = match &self.samples {
            OpenSamples::Xor(a) if start == 0 => (a.count(), a.last_time(), a.byte_len()),
            OpenSamples::Xor2(a) => (a.count(), a.last_time(), a.byte_len()),
            _ => return false,
        };
        if count == rule.samples / 4 {
            self.next_at = even_end(self.min_time, last, self.next_at);
        }
        let fits = t < self.next_at && count < rule.samples * 2 && bytes <= CHUNK_BYTES_MAX;
        match &mut self.samples {
            OpenSamples::Xor(a) if fits => {
                a.append(t, v);
                self.digest.set(self.digest.get().map(|before| digest::add_float(before, t, v)));
            }
            OpenSamples::Xor2(a) if fits => a.append(t, v, start),
            _ => {}
        }
        fits
    }

    /// Appends a histogram. When this chunk must be closed, returns the next chunk, which holds the histogram.
    pub(crate) fn append_histogram(
        before: Option<&mut Self>,
        t: i64,
        v: &HeadValue,
        rule: ChunkRule,
    ) -> Option<Self> {
        let (v, start) = v.split_start();
        match v {
            HeadValue::Histogram(h) => append_as::<IntCoder>(before, t, h, start, rule),
            HeadValue::FloatHistogram(h) => append_as::<FloatCoder>(before, t, h, start, rule),
            _ => unreachable!("BUG: a float is no histogram"),
        }
    }

    /// Opens a stored chunk again to append to it.
    ///
    /// # Errors
    /// `ChunkError` when the chunk does not decode.
    pub(crate) fn resume(chunk: &Chunk, next_at: i64, rule: ChunkRule) -> Result<Self, ChunkError> {
        let planned = next_at != range_end(chunk.min_time, rule.range_ms);
        let samples = match chunk.encoding {
            Encoding::Xor => OpenSamples::Xor(XorAppender::resume(&chunk.data)?),
            Encoding::Xor2 => OpenSamples::Xor2(Box::new(Xor2Appender::resume(&chunk.data)?)),
            Encoding::Histogram | Encoding::HistogramSt => OpenSamples::Int(Box::new(OpenHistogram {
                app: HistogramAppender::resume(chunk.encoding, &chunk.data)?,
                planned,
            })),
            Encoding::FloatHistogram | Encoding::FloatHistogramSt => {
                OpenSamples::Float(Box::new(OpenHistogram {
                    app: HistogramAppender::resume(chunk.encoding, &chunk.data)?,
                    planned,
                }))
            }
            other => return Err(ChunkError::Unsupported(other)),
        };
        let open = Self::new(samples, chunk.min_time, next_at);
        if open.count() == 0 || open.last_time() != chunk.max_time {
            return Err(ChunkError::Damaged { sample: 0, what: "open chunk does not end when it should" });
        }
        Ok(open)
    }

    /// Like `resume`, from the bytes of `put_state` instead of decoding the chunk. `None` when there are none for it.
    pub(crate) fn from_state(chunk: &Chunk, next_at: i64, state: &[u8]) -> Option<Self> {
        let state = (chunk.encoding == Encoding::Xor).then_some(state)?;
        let samples = OpenSamples::Xor(XorAppender::from_state(&chunk.data, chunk.max_time, state)?);
        Some(Self::new(samples, chunk.min_time, next_at))
    }

    /// Appends the state of the encoder, if the chunk is of the usual encoding.
    pub(crate) fn put_state(&self, out: &mut Vec<u8>) {
        if let OpenSamples::Xor(a) = &self.samples {
            a.put_state(out);
        }
    }

    fn count(&self) -> u16 {
        match &self.samples {
            OpenSamples::Xor(a) => a.count(),
            OpenSamples::Xor2(a) => a.count(),
            OpenSamples::Int(a) => a.app.count(),
            OpenSamples::Float(a) => a.app.count(),
        }
    }

    fn encoding(&self) -> Encoding {
        match &self.samples {
            OpenSamples::Xor(_) => Encoding::Xor,
            OpenSamples::Xor2(_) => Encoding::Xor2,
            OpenSamples::Int(a) => a.app.encoding(),
            OpenSamples::Float(a) => a.app.encoding(),
        }
    }

    #[inline]
    pub(crate) fn last_time(&self) -> i64 {
        match &self.samples {
            OpenSamples::Xor(a) => a.last_time(),
            OpenSamples::Xor2(a) => a.last_time(),
            OpenSamples::Int(a) => a.app.last_time(),
            OpenSamples::Float(a) => a.app.last_time(),
        }
    }

    /// The newest sample, without its start timestamp.
    pub(crate) fn last_value(&self) -> HeadValue {
        match &self.samples {
            OpenSamples::Xor(a) => HeadValue::Float(a.last_value()),
            OpenSamples::Xor2(a) => HeadValue::Float(a.last_value()),
            OpenSamples::Int(a) => HeadValue::Histogram(Arc::new(a.app.last_value())),
            OpenSamples::Float(a) => HeadValue::FloatHistogram(Arc::new(a.app.last_value())),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.samples {
            OpenSamples::Xor(a) => a.heap_bytes(),
            OpenSamples::Xor2(a) => size_of_val(&**a) + a.heap_bytes(),
            OpenSamples::Int(a) => size_of_val(&**a) + a.app.heap_bytes(),
            OpenSamples::Float(a) => size_of_val(&**a) + a.app.heap_bytes(),
        }
    }

    /// As `digest::of_open_chunk`, usually without reading the data.
    ///
    /// # Errors
    /// `ChunkError` when the chunk does not decode.
    #[inline]
    pub(crate) fn digest(&self) -> Result<NonZeroU64, ChunkError> {
        if let Some(known) = self.digest.get() {
            return Ok(known);
        }
        let digest = digest::of_open_chunk(&self.to_chunk())?;
        self.digest.set(matches!(self.samples, OpenSamples::Xor(_)).then_some(digest));
        Ok(digest)
    }

    pub(crate) fn to_chunk(&self) -> Chunk {
        let data = match &self.samples {
            OpenSamples::Xor(a) => a.to_bytes(),
            OpenSamples::Xor2(a) => a.to_bytes(),
            OpenSamples::Int(a) => a.app.to_bytes(),
            OpenSamples::Float(a) => a.app.to_bytes(),
        };
        let (min_time, max_time) = (self.min_time, self.last_time());
        Chunk { min_time, max_time, encoding: self.encoding(), data: Bytes::from(data) }
    }
}

/// Copies the open chunks of many series into one allocation, which their `Chunk`s then share.
#[derive(Default)]
pub(crate) struct OpenChunkCopies {
    bytes: Vec<u8>,
    /// For each copy: the position of its `Chunk`, and its end in `bytes`.
    ends: Vec<(usize, usize)>,
}

impl OpenChunkCopies {
    /// Adds the chunk to `out`. It may lack its data until `fill_in`.
    #[inline]
    pub(crate) fn push(&mut self, open: &OpenChunk, out: &mut Vec<Chunk>) {
        let OpenSamples::Xor(a) = &open.samples else { return out.push(open.to_chunk()) };
        a.copy_to(&mut self.bytes);
        self.ends.push((out.len(), self.bytes.len()));
        let (min_time, max_time) = (open.min_time, a.last_time());
        out.push(Chunk { min_time, max_time, encoding: Encoding::Xor, data: Bytes::new() });
    }

    /// Gives the chunks that were added to `out` their data.
    pub(crate) fn fill_in(&mut self, out: &mut [Chunk]) {
        let (all, mut from) = (Bytes::copy_from_slice(&self.bytes), 0);
        for (at, end) in self.ends.drain(..) {
            out[at].data = all.slice(from..end);
            from = end;
        }
        self.bytes.clear();
    }
}

/// Converts between `OpenSamples` and the open chunk of one histogram encoding.
trait OpenHistogramKind: Coder {
    fn find(samples: &mut OpenSamples) -> Option<&mut OpenHistogram<Self>>;
    fn wrap(open: OpenHistogram<Self>) -> OpenSamples;
}

impl OpenHistogramKind for IntCoder {
    fn find(samples: &mut OpenSamples) -> Option<&mut OpenHistogram<Self>> {
        if let OpenSamples::Int(a) = samples { Some(a) } else { None }
    }

    fn wrap(open: OpenHistogram<Self>) -> OpenSamples {
        OpenSamples::Int(Box::new(open))
    }
}

impl OpenHistogramKind for FloatCoder {
    fn find(samples: &mut OpenSamples) -> Option<&mut OpenHistogram<Self>> {
        if let OpenSamples::Float(a) = samples { Some(a) } else { None }
    }

    fn wrap(open: OpenHistogram<Self>) -> OpenSamples {
        OpenSamples::Float(Box::new(open))
    }
}

fn append_as<C: OpenHistogramKind>(
    before: Option<&mut OpenChunk>,
    t: i64,
    v: &C::Value,
    start: i64,
    rule: ChunkRule,
) -> Option<OpenChunk> {
    let stored = (rule.histograms_st || start != 0).then_some(start);
    let new = |app, planned| {
        let samples = C::wrap(OpenHistogram { app, planned });
        Some(OpenChunk::new(samples, t, range_end(t, rule.range_ms)))
    };
    let Some(open) = before else { return new(HistogramAppender::first(None, t, v, stored), false) };
    let min_time = open.min_time;
    let Some(own) = C::find(&mut open.samples) else {
        return new(HistogramAppender::first(None, t, v, stored), false);
    };
    let (bytes, count) = (own.app.byte_len(), own.app.count());
    let range_ends = if own.planned { range_end(min_time, rule.range_ms) } else { open.next_at };
    if !own.planned && bytes >= HISTOGRAM_BYTES / 4 {
        let to_full = HISTOGRAM_BYTES as f64 / bytes as f64;
        open.next_at = even_end_by(min_time, own.app.last_time(), open.next_at, to_full);
        own.planned = true;
    }
    let full = t >= open.next_at || bytes >= 2 * HISTOGRAM_BYTES;
    if full && (count >= HISTOGRAM_SAMPLES_MIN || t >= range_ends) {
        return new(HistogramAppender::first(Some(&own.app), t, v, stored), false);
    }
    let next = own.app.append_with_start(t, v, start)?;
    // Prometheus does not plan the end again after a counter reset, as its chunks show.
    let planned = own.planned;
    new(next, planned)
}

/// Where a chunk that is a quarter full should end, so that the chunks up to `max` get equal lengths.
fn even_end(start: i64, current: i64, max: i64) -> i64 {
    let span = max.saturating_sub(start);
    let n = span / current.saturating_sub(start).saturating_add(1).saturating_mul(4).max(1);
    if n <= 1 { max } else { start + span / n }
}

/// Like `even_end`, for a chunk that is full at `to_full` times its current length.
fn even_end_by(start: i64, current: i64, max: i64, to_full: f64) -> i64 {
    let span = max.saturating_sub(start) as f64;
    let n = span / (current.saturating_sub(start).saturating_add(1) as f64 * to_full);
    if n <= 1.0 { max } else { (start as f64 + span / n.floor()) as i64 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_chunk::IntHistogram;
    use koios_model::histogram::{BucketSpan, CounterReset};

    const RULE: ChunkRule =
        ChunkRule { range_ms: 7_200_000, samples: 120, xor2: false, histograms_st: false };

    fn histogram(n: i64, width: usize) -> HeadValue {
        let positive = (0..width as i64).map(|i| if i == 0 { n } else { (n * i) % 7 }).collect();
        HeadValue::Histogram(Arc::new(IntHistogram {
            count: n as u64,
            sum: n as f64 * 0.7,
            positive_spans: vec![BucketSpan { offset: 0, length: width as u32 }],
            positive,
            reset_hint: CounterReset::Gauge,
            ..IntHistogram::default()
        }))
    }

    fn fill(samples: impl IntoIterator<Item = (i64, HeadValue)>) -> Vec<Chunk> {
        let (mut out, mut open): (Vec<Chunk>, Option<OpenChunk>) = (Vec::new(), None);
        for (t, v) in samples {
            if let Some(next) = OpenChunk::append_histogram(open.as_mut(), t, &v, RULE) {
                out.extend(open.replace(next).map(|o| o.to_chunk()));
            }
        }
        out.extend(open.map(|o| o.to_chunk()));
        out
    }

    #[test]
    fn histogram_chunks_are_about_a_kilobyte_and_end_with_the_range() {
        let chunks = fill((0..1000).map(|i| (i * 15_000, histogram(i, 8))));
        assert!(chunks.iter().all(|c| c.min_time / 7_200_000 == c.max_time / 7_200_000));
        assert!(chunks.iter().all(|c| c.data.len() < 2 * HISTOGRAM_BYTES));
        let mean = chunks.iter().map(|c| c.data.len()).sum::<usize>() / chunks.len();
        assert!((500..1400).contains(&mean), "{mean} bytes in the mean of {}", chunks.len());
    }

    #[test]
    fn large_histograms_still_share_a_chunk() {
        let chunks = fill((0..100).map(|i| (i * 15_000, histogram(i, 900))));
        let counts: Vec<_> = chunks.iter().map(|c| c.sample_count().unwrap()).collect();
        assert!(counts.iter().all(|n| *n == 10), "{counts:?}");
    }
}
