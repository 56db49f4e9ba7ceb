//! The fields that WAL records are made of: varints, bytes and texts.

use koios_chunk::varint::{get_uvarint, get_varint, put_uvarint};

/// A record with a valid checksum and invalid contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRecord(pub &'static str);

/// A record ends within a field.
pub(crate) const CUT_SHORT: BadRecord = BadRecord("record is cut short");

/// Most items of a list for which memory is reserved before they are read.
const RESERVED_MAX: u64 = 16;

/// Writes `uvarint length, bytes`.
pub(crate) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_uvarint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

/// Reads the fields of a record in their order.
pub(crate) struct Fields<'a> {
    pub(crate) rest: &'a [u8],
    /// The error for a record that ends within a varint.
    short: BadRecord,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(rest: &'a [u8], short: &'static str) -> Self {
        Self { rest, short: BadRecord(short) }
    }

    #[inline]
    pub(crate) fn uvarint(&mut self) -> Result<u64, BadRecord> {
        get_uvarint(&mut self.rest).ok_or(self.short)
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<i64, BadRecord> {
        get_varint(&mut self.rest).ok_or(self.short)
    }

    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> Result<&'a [u8], BadRecord> {
        self.rest.split_off(..bytes).ok_or(CUT_SHORT)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, BadRecord> {
        self.rest.split_off_first().copied().ok_or(CUT_SHORT)
    }

    /// Eight bytes, little-endian.
    #[inline]
    pub(crate) fn fixed(&mut self) -> Result<u64, BadRecord> {
        self.take(8)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)).ok_or(CUT_SHORT)
    }

    pub(crate) fn float(&mut self) -> Result<f64, BadRecord> {
        self.fixed().map(f64::from_bits)
    }

    /// `uvarint length, bytes`.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], BadRecord> {
        let length = self.uvarint()?;
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }

    /// Like `bytes`, with the error for bytes that are not UTF-8.
    pub(crate) fn text(&mut self, invalid: &'static str) -> Result<&'a str, BadRecord> {
        std::str::from_utf8(self.bytes()?).map_err(|_| BadRecord(invalid))
    }

    pub(crate) fn label_text(&mut self) -> Result<&'a str, BadRecord> {
        self.text("label text is not UTF-8")
    }

    /// `uvarint n`, then n items.
    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, BadRecord>,
    ) -> Result<Vec<T>, BadRecord> {
        let count = self.uvarint()?;
        let mut items = Vec::with_capacity(count.min(RESERVED_MAX) as usize);
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Returns `decoded` if the record ends here.
    pub(crate) fn end<T>(&self, decoded: T, left_over: &'static str) -> Result<T, BadRecord> {
        if self.rest.is_empty() { Ok(decoded) } else { Err(BadRecord(left_over)) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::BadRecord;
    use crate::wal::{checkpoint_series, exemplars, histograms, metadata, record, tombstones};

    /// Asserts that a record does not decode when any part of its end is missing.
    pub(crate) fn assert_cuts_fail<'a, T>(
        record: &'a [u8],
        decode: impl Fn(&'a [u8]) -> Result<T, BadRecord>,
    ) {
        (1..record.len()).for_each(|cut| assert!(decode(&record[1..cut]).is_err(), "cut at {cut}"));
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            let bytes = bytes::Bytes::from(bytes);
            let _ = (checkpoint_series::decode_pairs(&bytes), checkpoint_series::decode_series(&bytes));
            let _ = (exemplars::decode(&bytes), exemplars::decode_owned(&bytes));
            let _ = [record::HISTOGRAMS, record::FLOAT_HISTOGRAMS].map(|kind| histograms::decode(kind, &bytes));
            let _ = (metadata::decode(&bytes), tombstones::decode(&bytes), record::decode_head(&bytes));
            let _ = (record::decode_series(&bytes), record::decode_chunks(&bytes, &bytes));
        }
    }
}
