//! Decodes XOR chunks sample by sample. `xor_decode` decodes whole chunks.
//!
//! Invariants: times ascend strictly, unless they may repeat (`repeating`); a sample is returned only when all of
//! its bits exist.

use koios_model::Sample;

use crate::ChunkError;
use crate::bits::BitReader;
use crate::varbit::signed;
use crate::varint::unzigzag;
use crate::xor::{DOD_WIDTHS, XOR_HEADER_BYTES, XorState};

/// Iterator over the samples of an XOR chunk. Ends after the first error.
#[derive(Clone, Debug)]
pub struct XorIter<'a> {
    pub(crate) r: BitReader<'a>,
    pub(crate) state: XorState,
    count: u16,
    bytes: usize,
    repeats: bool,
}

impl<'a> XorIter<'a> {
    /// Starts decoding.
    ///
    /// # Errors
    /// `ChunkError::Short` when the header is incomplete.
    pub fn new(bytes: &'a [u8]) -> Result<Self, ChunkError> {
        let Some((header, body)) = bytes.split_first_chunk::<XOR_HEADER_BYTES>() else {
            return Err(ChunkError::Short { sample: 0, count: 0, bytes: bytes.len() });
        };
        let (r, count) = (BitReader::new(body), u16::from_be_bytes(*header));
        Ok(Self { r, state: XorState::default(), count, bytes: bytes.len(), repeats: false })
    }

    /// Like `new`, for counter aggregates and chunks of other servers, in which a time may occur twice.
    ///
    /// # Errors
    /// As for `new`.
    pub fn repeating(bytes: &'a [u8]) -> Result<Self, ChunkError> {
        Ok(Self { repeats: true, ..Self::new(bytes)? })
    }

    #[inline]
    fn take_sample(&mut self) -> Result<(), &'static str> {
        const TOO_LONG: &str = "timestamp does not fit 64 bits";
        let Self { r, state, .. } = self;
        if state.count == 0 {
            state.t = unzigzag(r.take_uvarint().ok_or(TOO_LONG)?);
            state.value.take_raw(r);
            return Ok(());
        }
        if state.count == 1 {
            state.delta = r.take_uvarint().ok_or(TOO_LONG)? as i64;
        } else if let Some(class) = r.take_ones(4).checked_sub(1) {
            let width = DOD_WIDTHS[class as usize];
            state.delta = state.delta.wrapping_add(signed(r.take(width), width));
        }
        state.value.take(r)?;
        let previous = state.t;
        state.t = previous.wrapping_add(state.delta);
        if state.t > previous || (self.repeats && state.t == previous) {
            Ok(())
        } else {
            Err("time does not ascend")
        }
    }
}

impl Iterator for XorIter<'_> {
    type Item = Result<Sample, ChunkError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (sample, count) = (usize::from(self.state.count), usize::from(self.count));
        if sample == count {
            return None;
        }
        let read = match self.take_sample() {
            _ if self.r.overrun() => Err(ChunkError::Short { sample, count, bytes: self.bytes }),
            Err(what) => Err(ChunkError::Damaged { sample, what }),
            Ok(()) => Ok(Sample { t: self.state.t, v: self.state.value.get() }),
        };
        self.state.count = if read.is_ok() { self.state.count + 1 } else { self.count };
        Some(read)
    }
}

#[cfg(test)]
mod tests;
