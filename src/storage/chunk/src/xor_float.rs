//! A float that is encoded as XOR with the previous one, in chunks of all encodings.
//!
//! Only the bits inside a window are stored. A prefix says whether the previous window is used or a new one follows.

use crate::bits::{BitReader, BitSink};

/// Maximum number of leading zeros: it is stored in five bits.
const LEADING_MAX: u8 = 31;

/// The bits of a prefix and their number.
pub(crate) type Prefix = (u64, u32);

/// The previous value and window. Packed, so that an open chunk stays within one cache line.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[repr(Rust, packed(2))]
pub(crate) struct XorFloat {
    pub(crate) bits: u64,
    leading: u8,
    trailing: u8,
    /// Whether a value difference has set the window of significant bits.
    has_window: bool,
}

impl XorFloat {
    pub(crate) fn get(self) -> f64 {
        f64::from_bits(self.bits)
    }

    /// The value, little-endian, and its window.
    pub(crate) fn to_bytes(self) -> impl Iterator<Item = u8> {
        self.bits.to_le_bytes().into_iter().chain([self.leading, self.trailing, self.has_window.into()])
    }

    /// Reverses `to_bytes`. `None` when the window is not possible.
    pub(crate) fn from_bytes([bits @ .., leading, trailing, has_window]: [u8; 11]) -> Option<Self> {
        let bits = u64::from_le_bytes(bits);
        let is_valid = leading <= LEADING_MAX && trailing < 64 - leading;
        is_valid.then_some(Self { bits, leading, trailing, has_window: has_window != 0 })
    }

    /// Goes on writing with a reader's window, which has 64 bits if none was set. Prometheus does so in the
    /// encodings 4 to 6.
    pub(crate) fn resume(&mut self) {
        self.has_window = true;
    }

    pub(crate) fn put_raw(&mut self, w: &mut impl BitSink, v: f64) {
        self.bits = v.to_bits();
        w.put(self.bits, 64);
    }

    pub(crate) fn take_raw(&mut self, r: &mut BitReader<'_>) {
        self.bits = r.take(64);
    }

    /// Writes a value with the prefixes of XOR chunks.
    pub(crate) fn put(&mut self, w: &mut impl BitSink, v: f64) {
        self.put_after(w, (0, 0), v);
    }

    /// Like `put`, after up to 24 other bits. One write for both is faster than two.
    #[inline(always)]
    pub(crate) fn put_after(&mut self, w: &mut impl BitSink, before: Prefix, v: f64) {
        let (bits, len) = before;
        if v.to_bits() == self.bits {
            w.put(bits << 1, len + 1);
        } else {
            self.put_changed(w, v, (bits << 2 | 0b10, len + 2), (bits << 2 | 0b11, len + 2));
        }
    }

    /// Writes a value that differs from the previous one, after the prefix for a reused or for a new window.
    #[inline(always)]
    pub(crate) fn put_changed(&mut self, w: &mut impl BitSink, v: f64, reused: Prefix, new: Prefix) {
        let diff = v.to_bits() ^ self.bits;
        self.bits = v.to_bits();
        let leading = (diff.leading_zeros() as u8).min(LEADING_MAX);
        let trailing = diff.trailing_zeros() as u8;
        let (head, len) = if self.has_window & (leading >= self.leading) & (trailing >= self.trailing) {
            reused
        } else {
            (self.leading, self.trailing, self.has_window) = (leading, trailing, true);
            // 64 does not fit in six bits and is written as 0, which is free because a difference has at least one bit.
            (new.0 << 11 | u64::from(leading) << 6 | u64::from(self.width() & 0x3f), new.1 + 11)
        };
        let (significant, width) = (diff >> self.trailing, self.width());
        if len + width <= 64 {
            w.put(head << width | significant, len + width);
        } else {
            w.put(head, len);
            w.put(significant, width);
        }
    }

    /// Reads what `put` wrote.
    #[inline]
    pub(crate) fn take(&mut self, r: &mut BitReader<'_>) -> Result<(), &'static str> {
        match r.take_ones(2) {
            0 => Ok(()),
            ones => self.take_changed(r, ones == 2),
        }
    }

    /// Reads what `put_changed` wrote after the prefix.
    #[inline]
    pub(crate) fn take_changed(&mut self, r: &mut BitReader<'_>, is_new: bool) -> Result<(), &'static str> {
        if is_new {
            let (leading, trailing) = window(r.take(11)).ok_or("value window is wider than 64 bits")?;
            (self.leading, self.trailing, self.has_window) = (leading as u8, trailing as u8, true);
        }
        self.bits ^= r.take(self.width()) << self.trailing;
        Ok(())
    }

    #[inline]
    fn width(self) -> u32 {
        64 - u32::from(self.leading) - u32::from(self.trailing)
    }
}

/// The leading and trailing zeros of a new window, from its eleven bits. `None` when it is wider than a value.
#[inline(always)]
pub(crate) fn window(bits: u64) -> Option<(u32, u32)> {
    let (leading, outside) = ((bits >> 6) as u32, bits.wrapping_neg() as u32 & 0x3f);
    Some((leading, outside.checked_sub(leading)?))
}
