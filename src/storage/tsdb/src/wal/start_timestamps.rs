//! Records of type 10: the start timestamps of the samples in the next record.
//!
//! They are a record of their own, so a version that does not know it still reads all samples. Layout after the type
//! byte: for each sample `varint start - previous start`, beginning at 0, up to the last sample that has one.

use koios_chunk::varint::put_varint;

use super::fields::{BadRecord, Fields};
use super::record::START_TIMESTAMPS;
use super::segment::put_frame;

/// Start timestamps by the position of their samples; 0 is unknown. Takes no memory as long as all are unknown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StartColumn(Vec<i64>);

impl StartColumn {
    /// Sets the start timestamp at a position after all that were set before.
    #[inline]
    pub(crate) fn set(&mut self, at: usize, start: i64) {
        if start != 0 {
            self.0.resize(at, 0);
            self.0.push(start);
        }
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> i64 {
        self.0.get(at).copied().unwrap_or(0)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Appends the frame of the record, unless all are unknown.
    pub(crate) fn put_frame(&self, out: &mut Vec<u8>) {
        if self.0.is_empty() {
            return;
        }
        put_frame(out, |out| {
            out.push(START_TIMESTAMPS);
            let mut previous = 0;
            for &start in &self.0 {
                put_varint(out, start.wrapping_sub(std::mem::replace(&mut previous, start)));
            }
        });
    }

    /// Decodes a record after its type byte.
    pub(crate) fn decode(body: &[u8]) -> Result<Self, BadRecord> {
        let mut fields = Fields::new(body, "start timestamps are cut short");
        let (mut starts, mut start) = (Vec::new(), 0i64);
        while !fields.rest.is_empty() {
            start = start.wrapping_add(fields.varint()?);
            starts.push(start);
        }
        Ok(Self(starts))
    }
}

impl FromIterator<i64> for StartColumn {
    fn from_iter<I: IntoIterator<Item = i64>>(starts: I) -> Self {
        let mut column = Self::default();
        starts.into_iter().enumerate().for_each(|(at, start)| column.set(at, start));
        column
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::segment::FRAME_BYTES;

    #[test]
    fn the_bytes_are_those_of_the_format_page() {
        let (column, mut out) = (StartColumn::from_iter([0, 900, 900, 0]), Vec::new());
        StartColumn::from_iter([0, 0]).put_frame(&mut out);
        column.put_frame(&mut out);
        assert_eq!(out[FRAME_BYTES..], [0x0a, 0x00, 0x88, 0x0e, 0x00]);
        assert_eq!(StartColumn::decode(&out[FRAME_BYTES + 1..]), Ok(column));
        assert!(StartColumn::decode(&[0x88]).is_err());
    }
}
