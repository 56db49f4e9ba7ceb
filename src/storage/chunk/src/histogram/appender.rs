//! Writes histogram chunks, and decides when a new one must begin.
//!
//! The histograms of a chunk share one bucket layout, and there is no counter reset between them. When new buckets
//! appear, the chunk is encoded again with empty ones added. A new chunk begins after a counter reset, a change of
//! schema, zero threshold or custom bounds, the end of staleness, or a change between counter and gauge. Its flags
//! then have the counter reset hint. The rules and the resulting bytes are those of Prometheus
//! (`tsdb/chunkenc/{histogram,float_histogram}.go`). Invariant: `to_bytes` returns a valid chunk.

use koios_model::histogram::{BucketSpan, CounterReset};

use super::coder::Coder;
use super::layout::Layout;
use super::reader::{HEADER_BYTES, HistogramIter, header_flags, stale};
use super::spans::{BucketDifference, Expansion, compare, union};
use crate::bits::BitWriter;
use crate::start_timestamps::StartCoder;
use crate::varbit::put_int;
use crate::{ChunkError, Encoding};

/// An open histogram chunk.
#[derive(Clone, Debug)]
pub struct HistogramAppender<C> {
    bits: BitWriter,
    layout: Layout,
    coder: C,
    header: CounterReset,
    t: i64,
    delta: i64,
    count: u16,
    /// Set in the encodings with start timestamps.
    starts: Option<StartCoder>,
}

/// Whether a sample can be added to the open chunk.
enum AppendFit {
    /// Yes, after the buckets of each side were made equal.
    Fits([BucketDifference; 2]),
    /// No. The next chunk gets this counter reset hint in its flags.
    New(CounterReset),
}

impl<C: Coder> HistogramAppender<C> {
    /// A chunk without samples, with this counter reset hint in its flags.
    pub fn empty(header: CounterReset, holds_starts: bool) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(&[0, 0, header_flags(header)]);
        Self {
            bits: BitWriter::from_bytes(bytes, 0),
            layout: Layout::default(),
            coder: C::default(),
            header,
            t: 0,
            delta: 0,
            count: 0,
            starts: holds_starts.then(StartCoder::default),
        }
    }

    /// Starts a chunk with its first sample. `before` is the previous chunk of the same encoding, if the new one
    /// continues it.
    pub fn start(before: Option<&Self>, t: i64, v: &C::Value) -> Self {
        Self::first(before, t, v, None)
    }

    /// Like `start`. With a start timestamp, also the unknown one 0, the chunk gets the encoding that holds them.
    pub fn first(before: Option<&Self>, t: i64, v: &C::Value, start: Option<i64>) -> Self {
        let header = match (C::hint(v), before) {
            (reset_hint @ (CounterReset::Gauge | CounterReset::Reset), _) => reset_hint,
            (_, Some(before)) => match before.fit_counter(v) {
                AppendFit::New(reset_hint) => reset_hint,
                AppendFit::Fits(_) => CounterReset::NotReset,
            },
            (_, None) => CounterReset::Unknown,
        };
        let mut new = Self::empty(header, start.is_some());
        new.put(t, v, start.unwrap_or(0));
        new
    }

    /// Opens an encoded chunk again to append to it.
    ///
    /// # Errors
    /// `ChunkError` when the bytes are not a valid chunk of this encoding.
    pub fn resume(encoding: Encoding, bytes: &[u8]) -> Result<Self, ChunkError> {
        let mut it = HistogramIter::<C>::with_encoding(encoding, bytes)?;
        while let Some(step) = it.step() {
            step?;
        }
        if let Some(starts) = &it.starts {
            starts.check_resume(it.done)?;
            it.coder.resume();
        }
        let own = bytes[..HEADER_BYTES + it.r.bytes_used()].to_vec();
        Ok(Self {
            bits: BitWriter::from_bytes(own, it.r.free_bits()),
            layout: it.layout,
            coder: it.coder,
            header: it.header,
            t: it.t,
            delta: it.delta,
            count: it.done as u16,
            starts: it.starts,
        })
    }

    /// Converts a chunk with start timestamps to the encoding without them.
    pub(crate) fn remove_starts(bytes: &[u8]) -> Result<Vec<u8>, ChunkError> {
        let mut it = HistogramIter::<C>::with_encoding(C::ENCODING_WITH_STARTS, bytes)?;
        let mut new = Self::empty(it.header, false);
        it.try_for_each(|sample| sample.map(|(t, v)| new.put(t, &v, 0)))?;
        Ok(new.to_bytes())
    }

    /// Encoding of the chunk.
    pub fn encoding(&self) -> Encoding {
        if self.starts.is_some() { C::ENCODING_WITH_STARTS } else { C::ENCODING }
    }

    /// Number of samples.
    pub fn count(&self) -> u16 {
        self.count
    }

    /// Size of the encoded chunk if it were written now, bytes.
    pub fn byte_len(&self) -> usize {
        self.bits.bytes.len()
    }

    /// Time of the last sample; 0 when there is none.
    pub fn last_time(&self) -> i64 {
        self.t
    }

    /// The last sample. Its counter reset hint is the one that a reader of the chunk gets.
    pub fn last_value(&self) -> C::Value {
        if koios_model::is_stale(self.coder.sum()) {
            return stale::<C>(self.coder.sum());
        }
        let gauge = self.header == CounterReset::Gauge;
        self.coder.value(&self.layout, if gauge { CounterReset::Gauge } else { CounterReset::Unknown })
    }

    /// The counter reset hint in the chunk's flags.
    pub fn header(&self) -> CounterReset {
        self.header
    }

    /// Size on the heap, bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bits.bytes.capacity() + self.coder.heap_bytes()
    }

    /// The encoded chunk as it is now.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.bits.bytes.clone();
        bytes[..2].copy_from_slice(&self.count.to_be_bytes());
        if let Some(starts) = &self.starts {
            bytes[0] |= header_flags(self.header);
            bytes[2] = starts.header;
        }
        bytes
    }

    /// Appends a sample that is newer than the last one. If the sample needs a new chunk, this one does not change,
    /// and the new chunk with the sample is returned.
    pub fn append(&mut self, t: i64, v: &C::Value) -> Option<Self> {
        self.append_with_start(t, v, 0)
    }

    /// Like `append`, with a start timestamp, 0 if unknown. One that this chunk cannot hold begins a new chunk.
    pub fn append_with_start(&mut self, t: i64, v: &C::Value, start: i64) -> Option<Self> {
        let holds_starts = self.starts.is_some() || start != 0;
        if holds_starts != self.starts.is_some() || self.count == self.encoding().count_max() {
            return Some(Self::first(Some(self), t, v, holds_starts.then_some(start)));
        }
        if self.count == 0 {
            self.put(t, v, start);
            return None;
        }
        let gauge = C::hint(v) == CounterReset::Gauge;
        let fit = if gauge { self.fit_gauge(v) } else { self.fit_counter(v) };
        let sides = match fit {
            AppendFit::Fits(sides) => sides,
            AppendFit::New(reset_hint) => {
                let mut next = Self::empty(reset_hint, holds_starts);
                next.put(t, v, start);
                return Some(next);
            }
        };
        if sides.iter().all(|s| !s.forward && !s.backward) {
            self.put(t, v, start);
            return None;
        }
        let theirs = C::layout(v).spans;
        let forward = sides.iter().any(|s| s.forward);
        let backward = sides.iter().any(|s| s.backward);
        if forward {
            // A gauge that lacks a bucket on one side gets the union of buckets on both sides. A counter gets it
            // only on that side.
            self.rewrite_with_spans(std::array::from_fn(|i| {
                if sides[i].backward || (gauge && backward) {
                    union(&self.layout.spans[i], theirs[i])
                } else {
                    theirs[i].to_vec()
                }
            }));
        }
        self.put_expanded(t, v, start, &self.expansions(theirs));
        None
    }

    /// From these spans to those of the chunk.
    fn expansions(&self, from: [&[BucketSpan]; 2]) -> [Expansion; 2] {
        std::array::from_fn(|i| Expansion::new(from[i], &self.layout.spans[i]))
    }

    /// Encodes all samples again with additional buckets.
    fn rewrite_with_spans(&mut self, spans: [Vec<BucketSpan>; 2]) {
        let old = std::mem::replace(self, Self::empty(self.header, self.starts.is_some()));
        self.layout = Layout { spans, ..old.layout.clone() };
        let (bytes, expansions) =
            (old.to_bytes(), self.expansions(old.layout.spans.each_ref().map(Vec::as_slice)));
        let it = HistogramIter::<C>::with_encoding(old.encoding(), &bytes)
            .expect("BUG: an open chunk has a header");
        for sample in it.with_starts() {
            let (t, v, start) = sample.expect("BUG: an open chunk does not decode");
            self.put_expanded(t, &v, start, &expansions);
        }
    }

    fn put_expanded(&mut self, t: i64, v: &C::Value, start: i64, expansions: &[Expansion; 2]) {
        if koios_model::is_stale(C::sum_of(v)) {
            return self.put(t, v, start);
        }
        let counts = std::array::from_fn(|i| expansions[i].apply(C::counts_of(v, i)));
        self.encode(t, &C::with_counts(v, counts), start);
    }

    /// The first sample gives the chunk its layout.
    fn put(&mut self, t: i64, v: &C::Value, start: i64) {
        let marker = koios_model::is_stale(C::sum_of(v)).then(|| stale::<C>(C::sum_of(v)));
        let v = marker.as_ref().unwrap_or(v);
        if self.count == 0 {
            self.layout = Layout::of(C::layout(v));
        }
        self.encode(t, v, start);
    }

    /// Encodes a sample that has the buckets of the chunk.
    fn encode(&mut self, t: i64, v: &C::Value, start: i64) {
        if self.count == 0 {
            self.layout.put(&mut self.bits);
            put_int(&mut self.bits, t);
        } else {
            let delta = t.wrapping_sub(self.t);
            put_int(&mut self.bits, delta.wrapping_sub(self.delta));
            self.delta = delta;
        }
        self.coder.put(&mut self.bits, v, self.count == 0);
        if let Some(starts) = &mut self.starts {
            starts.put(&mut self.bits, self.count, self.t, t, start);
        }
        self.t = t;
        self.count = self.count.checked_add(1).expect("BUG: more than 65,535 samples in one chunk");
    }

    fn fit_counter(&self, v: &C::Value) -> AppendFit {
        if self.count > 0 && self.header == CounterReset::Gauge {
            return AppendFit::New(CounterReset::NotReset);
        }
        if C::hint(v) == CounterReset::Reset {
            return AppendFit::New(CounterReset::Reset);
        }
        if koios_model::is_stale(C::sum_of(v)) {
            return AppendFit::Fits(Default::default());
        }
        if koios_model::is_stale(self.coder.sum()) {
            return AppendFit::New(CounterReset::NotReset);
        }
        let theirs = C::layout(v);
        if self.coder.count_shrunk(v) {
            return AppendFit::New(CounterReset::Reset);
        }
        if theirs.schema != self.layout.schema || theirs.zero_threshold != self.layout.zero_threshold {
            return AppendFit::New(CounterReset::NotReset);
        }
        if *theirs.custom_values != self.layout.custom || self.coder.zero_shrunk(v) {
            return AppendFit::New(CounterReset::Reset);
        }
        let sides = self.compare(v);
        if sides.iter().any(|s| s.shrunk) {
            AppendFit::New(CounterReset::Reset)
        } else {
            AppendFit::Fits(sides)
        }
    }

    fn fit_gauge(&self, v: &C::Value) -> AppendFit {
        let new = AppendFit::New(CounterReset::Gauge);
        if self.count > 0 && self.header != CounterReset::Gauge {
            return new;
        }
        if koios_model::is_stale(C::sum_of(v)) {
            return AppendFit::Fits(Default::default());
        }
        let theirs = C::layout(v);
        let same = theirs.schema == self.layout.schema
            && theirs.zero_threshold == self.layout.zero_threshold
            && *theirs.custom_values == self.layout.custom;
        if !same || koios_model::is_stale(self.coder.sum()) { new } else { AppendFit::Fits(self.compare(v)) }
    }

    fn compare(&self, v: &C::Value) -> [BucketDifference; 2] {
        let (own, theirs) = (&self.layout.spans, C::layout(v).spans);
        std::array::from_fn(|i| compare((&own[i], self.coder.counts(i)), (theirs[i], C::counts_of(v, i))))
    }
}
