//! Start timestamps in the encodings 4 to 6: the third byte of the header, and the last field of a sample.
//!
//! The layout is in `docs/internals/formats/chunk.md`. A start timestamp of 0 is unknown. Invariant: after the same samples,
//! the state of a coder that wrote them equals that of one that read them.

use crate::bits::{BitReader, BitSink, BitWriter};
use crate::histogram::{FloatCoder, HistogramAppender, IntCoder};
use crate::varbit::{put_int, take_int};
use crate::varint::{unzigzag, zigzag};
use crate::{Chunk, ChunkError, Encoding, XorAppender, xor2};

/// Bit of the header: the first sample has a field.
const FIRST_KNOWN: u8 = 0x80;
/// The other bits: the index from which every sample has a field. Fields begin at this index at the latest.
const INDEX_MAX: u8 = 0x7f;

/// Writes or reads the start timestamps of one chunk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StartCoder {
    pub(crate) header: u8,
    /// Start timestamp of the last sample.
    pub(crate) start: i64,
    /// Its distance to the time of the sample before; 0 until the fields begin.
    distance: i64,
}

impl StartCoder {
    /// A coder for reading a chunk with this header byte.
    pub(crate) fn new(header: u8) -> Self {
        Self { header, ..Self::default() }
    }

    /// Writes the field of sample `index`, if it needs one. `previous` and `t` are the times of the last two samples.
    pub(crate) fn put(&mut self, w: &mut BitWriter, index: u16, previous: i64, t: i64, start: i64) {
        let changed = std::mem::replace(&mut self.start, start) != start;
        if index == 0 {
            if changed {
                self.header |= FIRST_KNOWN;
                w.put_uvarint(zigzag(t.wrapping_sub(start)));
            }
            return;
        }
        if self.header & INDEX_MAX == 0 {
            if !changed && index < u16::from(INDEX_MAX) {
                return;
            }
            self.header |= index as u8;
        }
        let distance = previous.wrapping_sub(start);
        put_int(w, distance.wrapping_sub(self.distance));
        self.distance = distance;
    }

    /// Reads what `put` wrote.
    #[inline]
    pub(crate) fn take(
        &mut self,
        r: &mut BitReader<'_>,
        index: usize,
        previous: i64,
        t: i64,
    ) -> Result<(), &'static str> {
        if index == 0 && self.header & FIRST_KNOWN != 0 {
            let distance = r.take_uvarint().ok_or("start timestamp does not fit 64 bits")?;
            self.start = t.wrapping_sub(unzigzag(distance));
        } else if (1..=index).contains(&usize::from(self.header & INDEX_MAX)) {
            self.distance = self.distance.wrapping_add(take_int(r));
            self.start = previous.wrapping_sub(self.distance);
        }
        Ok(())
    }

    /// Checks that `put` can go on after `count` samples were read.
    pub(crate) fn check_resume(&self, count: usize) -> Result<(), ChunkError> {
        let fits = match self.header & INDEX_MAX {
            0 => count <= usize::from(INDEX_MAX) && (count > 0 || self.header == 0),
            from => usize::from(from) < count,
        };
        let what = "header of the start timestamps does not fit the number of samples";
        if fits { Ok(()) } else { Err(ChunkError::Damaged { sample: count, what }) }
    }
}

impl Chunk {
    /// Whether some sample has a field for its start timestamp.
    pub fn has_start_fields(&self) -> bool {
        self.encoding.holds_starts() && self.data.get(2).is_some_and(|header| *header != 0)
    }

    /// The same samples without start timestamps, for readers that do not know the encodings 4 to 6.
    ///
    /// # Errors
    /// `ChunkError` when a chunk of such an encoding does not decode.
    pub fn without_starts(&self) -> Result<Self, ChunkError> {
        let (encoding, data) = match self.encoding {
            Encoding::Xor2 => {
                let mut xor = XorAppender::new();
                xor2::for_each(&self.data, |s, _| xor.append(s.t, s.v))?;
                (Encoding::Xor, xor.to_bytes())
            }
            Encoding::HistogramSt => {
                (Encoding::Histogram, HistogramAppender::<IntCoder>::remove_starts(&self.data)?)
            }
            Encoding::FloatHistogramSt => {
                (Encoding::FloatHistogram, HistogramAppender::<FloatCoder>::remove_starts(&self.data)?)
            }
            _ => return Ok(self.clone()),
        };
        Ok(Self { encoding, data: data.into(), ..*self })
    }
}
