//! Writes and reads the bytes in which nodes exchange the parts of a query.
//!
//! Counts and lengths are LEB128, all other numbers are little-endian. The bytes of a peer are not trusted: a reader
//! returns `None` for what is cut short or invalid, and no count is greater than the number of bytes that follow it.

use koios_model::histogram::Buckets;
use koios_model::{CounterReset, FloatHistogram, Labels};

/// Bytes that are being written.
#[derive(Debug, Default)]
pub struct WireWriter(pub Vec<u8>);

impl WireWriter {
    /// A number that is usually small.
    #[inline]
    pub fn number(&mut self, mut n: u64) {
        while n >= 0x80 {
            self.0.push(n as u8 | 0x80);
            n >>= 7;
        }
        self.0.push(n as u8);
    }

    /// A number in eight bytes.
    #[inline]
    pub fn word(&mut self, word: u64) {
        self.0.extend_from_slice(&word.to_le_bytes());
    }

    /// Bytes with their length.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    /// Floats with their number. All bits are kept.
    pub fn floats(&mut self, values: &[f64]) {
        self.number(values.len() as u64);
        self.0.extend(values.iter().flat_map(|v| v.to_le_bytes()));
    }

    /// Items with their number.
    pub fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.number(items.len() as u64);
        items.iter().for_each(|item| write(self, item));
    }

    /// A label set.
    pub fn labels(&mut self, labels: &Labels) {
        self.bytes(labels.packed().as_bytes());
    }

    /// A histogram with its hint.
    pub fn histogram(&mut self, h: &FloatHistogram) {
        self.number(h.reset_hint as u64);
        self.number(u64::from(h.schema as u32));
        self.floats(&[h.zero_threshold, h.zero_count, h.count, h.sum]);
        self.floats(&h.custom_values);
        for side in [&h.positive, &h.negative] {
            self.list(&side.spans, |w, span| {
                w.number(u64::from(span.offset as u32));
                w.number(span.length.into());
            });
            self.floats(&side.counts);
        }
    }
}

/// Reads what a `WireWriter` has written, with the methods of the same names.
#[derive(Debug)]
pub struct WireReader<'a> {
    rest: &'a [u8],
}

impl<'a> WireReader<'a> {
    /// A reader at the first of these bytes.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Whether all bytes were read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// A number that must fit into `T`.
    #[inline]
    pub fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        let (mut n, mut shift) = (0, 0);
        loop {
            let byte = *self.rest.split_off_first()?;
            n |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return T::try_from(n).ok();
            }
            shift += 7;
        }
    }

    /// A number in eight bytes.
    #[inline]
    pub fn word(&mut self) -> Option<u64> {
        let (word, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(u64::from_le_bytes(*word))
    }

    /// Bytes with their length.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len: usize = self.number()?;
        self.rest.split_off(..len)
    }

    /// Bytes that must be UTF-8.
    pub fn text(&mut self) -> Option<String> {
        std::str::from_utf8(self.bytes()?).ok().map(str::to_owned)
    }

    /// Floats with their number.
    pub fn floats(&mut self) -> Option<Vec<f64>> {
        let len = self.number::<usize>()?.checked_mul(8)?;
        Some(self.rest.split_off(..len)?.as_chunks().0.iter().map(|b| f64::from_le_bytes(*b)).collect())
    }

    /// Items with their number. Each must take at least one byte.
    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let len = self.number::<usize>().filter(|len| *len <= self.rest.len())?;
        let mut items = Vec::with_capacity(len.min(self.rest.len() / size_of::<T>().max(1) + 1));
        for _ in 0..len {
            items.push(read(self)?);
        }
        Some(items)
    }

    /// A label set.
    pub fn labels(&mut self) -> Option<Labels> {
        Labels::from_packed(self.bytes()?)
    }

    pub(crate) fn histogram(&mut self) -> Option<FloatHistogram> {
        let (reset_hint, schema) = (CounterReset::from_number(self.number()?), self.number::<u32>()? as i32);
        let [zero_threshold, zero_count, count, sum]: [f64; 4] = self.floats()?.try_into().ok()?;
        let custom_values = self.floats()?.into();
        let (positive, negative) = (self.buckets()?, self.buckets()?);
        let h = FloatHistogram {
            reset_hint,
            schema,
            zero_threshold,
            zero_count,
            count,
            sum,
            positive,
            negative,
            custom_values,
        };
        h.validate().is_ok().then_some(h)
    }

    fn buckets(&mut self) -> Option<Buckets> {
        let spans = self.list(|r| {
            Some(koios_model::histogram::BucketSpan {
                offset: r.number::<u32>()? as i32,
                length: r.number()?,
            })
        })?;
        Some(Buckets { spans, counts: self.floats()? })
    }
}
