//! Decodes histogram chunks sample by sample.
//!
//! Invariants: times ascend strictly; a sample is returned only when all of its bits exist; a staleness marker is
//! returned as a histogram that has only a sum.

use std::sync::Arc;

use koios_model::SampleColumns;
use koios_model::histogram::{CounterReset, SCHEMA_MAX};

use super::coder::{Coder, FloatCoder, overwrite};
use super::layout::Layout;
use crate::bits::BitReader;
use crate::start_timestamps::StartCoder;
use crate::varbit::take_int;
use crate::{ChunkError, Encoding, REDUCIBLE_SCHEMAS};

/// Size of sample count and flags.
pub(crate) const HEADER_BYTES: usize = 3;

/// Position of the flags in the header. With start timestamps they share a byte with the sample count.
pub(crate) fn flags_position(encoding: Encoding) -> usize {
    if encoding.holds_starts() { 0 } else { 2 }
}

/// The counter reset hint in a chunk's flags. It is about the step from the previous chunk to this one.
pub(crate) fn header_hint(flags: u8) -> CounterReset {
    match flags >> 6 {
        0b10 => CounterReset::Reset,
        0b01 => CounterReset::NotReset,
        0b11 => CounterReset::Gauge,
        _ => CounterReset::Unknown,
    }
}

/// The flags for a counter reset hint.
pub(crate) fn header_flags(reset_hint: CounterReset) -> u8 {
    match reset_hint {
        CounterReset::Reset => 0b10 << 6,
        CounterReset::NotReset => 0b01 << 6,
        CounterReset::Gauge => 0b11 << 6,
        CounterReset::Unknown => 0,
    }
}

/// Iterator over the samples of a histogram chunk. Ends after the first error.
#[derive(Clone, Debug)]
pub struct HistogramIter<'a, C> {
    pub(crate) r: BitReader<'a>,
    pub(crate) coder: C,
    pub(crate) layout: Layout,
    pub(crate) header: CounterReset,
    pub(crate) t: i64,
    pub(crate) delta: i64,
    pub(crate) count: usize,
    pub(crate) done: usize,
    pub(crate) starts: Option<StartCoder>,
    bytes: usize,
    buckets: [usize; 2],
    /// Whether a time may occur twice, as in counter aggregates.
    repeats: bool,
}

impl<'a, C: Coder> HistogramIter<'a, C> {
    /// Starts decoding a chunk without start timestamps.
    ///
    /// # Errors
    /// `ChunkError::Short` when the header is incomplete.
    pub fn new(bytes: &'a [u8]) -> Result<Self, ChunkError> {
        Self::with_encoding(C::ENCODING, bytes)
    }

    /// Starts decoding a chunk in either encoding of the coder.
    ///
    /// # Errors
    /// Like `new`.
    pub fn with_encoding(encoding: Encoding, bytes: &'a [u8]) -> Result<Self, ChunkError> {
        let Some((header, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(ChunkError::Short { sample: 0, count: 0, bytes: bytes.len() });
        };
        Ok(Self {
            r: BitReader::new(body),
            coder: C::default(),
            layout: Layout::default(),
            header: header_hint(header[flags_position(encoding)]),
            starts: encoding.holds_starts().then(|| StartCoder::new(header[2])),
            t: 0,
            delta: 0,
            count: usize::from(u16::from_be_bytes([header[0], header[1]]) & encoding.count_max()),
            done: 0,
            bytes: bytes.len(),
            buckets: [0, 0],
            repeats: false,
        })
    }

    /// Decodes a sample without creating the histogram.
    pub(crate) fn step(&mut self) -> Option<Result<(), ChunkError>> {
        if self.done == self.count {
            return None;
        }
        let previous = self.t;
        let read = self.take().and_then(|()| match &mut self.starts {
            Some(starts) => starts.take(&mut self.r, self.done, previous, self.t),
            None => Ok(()),
        });
        let (sample, count) = (self.done, self.count);
        let read = match read {
            _ if self.r.overrun() => Err(ChunkError::Short { sample, count, bytes: self.bytes }),
            read => read.map_err(|what| ChunkError::Damaged { sample, what }),
        };
        self.done = if read.is_ok() { sample + 1 } else { count };
        Some(read)
    }

    fn take(&mut self) -> Result<(), &'static str> {
        let first = self.done == 0;
        if first {
            self.layout = Layout::take(&mut self.r)?;
            self.buckets = self.layout.buckets();
            self.t = take_int(&mut self.r);
            return self.coder.take(&mut self.r, self.buckets, true);
        }
        self.delta = self.delta.wrapping_add(take_int(&mut self.r));
        let t = self.t.checked_add(self.delta).filter(|t| *t > self.t || (self.repeats && *t == self.t));
        self.coder.take(&mut self.r, self.buckets, false)?;
        self.t = t.ok_or("time does not ascend")?;
        Ok(())
    }

    /// The remaining samples as time, histogram and start timestamp.
    pub fn with_starts(mut self) -> impl Iterator<Item = Result<(i64, C::Value, i64), ChunkError>> {
        std::iter::from_fn(move || Some(self.next()?.map(|(t, h)| (t, h, self.start()))))
    }

    /// Start timestamp of the last decoded sample, 0 if unknown.
    fn start(&self) -> i64 {
        self.starts.map_or(0, |s| s.start)
    }

    /// That of the last decoded sample. Only the first sample of a chunk has an unknown one.
    fn reset_hint(&self) -> CounterReset {
        match self.header {
            CounterReset::Gauge => CounterReset::Gauge,
            _ if self.done > 1 => CounterReset::NotReset,
            _ => CounterReset::Unknown,
        }
    }

    /// The last decoded sample.
    pub(crate) fn value(&self) -> C::Value {
        if koios_model::is_stale(self.coder.sum()) {
            return stale::<C>(self.coder.sum());
        }
        self.coder.value(&self.layout, self.reset_hint())
    }
}

impl<C: Coder> Iterator for HistogramIter<'_, C> {
    type Item = Result<(i64, C::Value), ChunkError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.step()?.map(|()| (self.t, self.value())))
    }
}

/// A staleness marker: a histogram that has only a sum.
pub(crate) fn stale<C: Coder>(sum: f64) -> C::Value {
    let mut coder = C::default();
    coder.set_sum(sum);
    coder.value(&Layout::default(), CounterReset::Unknown)
}

/// Appends all samples of a float histogram chunk to `out`. A time may occur twice.
///
/// # Errors
/// Like `read`.
pub(crate) fn read_repeating(bytes: &[u8], out: &mut SampleColumns) -> Result<(), ChunkError> {
    let it = HistogramIter::<FloatCoder> { repeats: true, ..HistogramIter::new(bytes)? };
    it.into_iter().try_for_each(|sample| sample.map(|(t, h)| out.push_histogram(t, Arc::new(h))))
}

/// Appends the samples of a histogram chunk with `mint <= t <= maxt` to `out`.
///
/// # Errors
/// `ChunkError`. The samples before the damage may already be in `out`.
pub(crate) fn read<C: Coder>(
    encoding: Encoding,
    bytes: &[u8],
    mint: i64,
    maxt: i64,
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let mut it = HistogramIter::<C>::with_encoding(encoding, bytes)?;
    while let Some(step) = it.step() {
        step?;
        if it.t > maxt {
            break;
        }
        if it.t >= mint {
            let mut sample = out.spare_histograms.pop().unwrap_or_default();
            let h = Arc::make_mut(&mut sample);
            overwrite(&it.coder, &it.layout, it.reset_hint(), h);
            if h.is_stale() {
                *h = stale::<FloatCoder>(h.sum);
            }
            if REDUCIBLE_SCHEMAS.contains(&h.schema) {
                h.reduce_to(SCHEMA_MAX);
            }
            out.push_histogram(it.t, sample);
            out.set_start(it.start());
        }
    }
    Ok(())
}
