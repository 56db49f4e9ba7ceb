//! Series records in a checkpoint: label pairs (type 21), and series as lists of pair numbers (type 22).
//!
//! With these, a restart looks up each distinct pair once instead of each label of each series. Pairs are written
//! twice in a row, because one damaged byte would cost every series that has one of them.
//!
//! - Type 21 after its type byte: `uvarint number of the first`, `uvarint n`, then name and value of each as
//!   `uvarint length, bytes`.
//! - Type 22: `uvarint reference`, slot byte, hash of slot and labels as 8 bytes, `uvarint n`, then the pair
//!   numbers as `uvarint`, in label order.
//!
//! Invariant: decoding never allocates more than a small multiple of the record's length.

use koios_chunk::varint::put_uvarint;
use koios_model::ReplicaSlot;

use super::fields::{BadRecord, Fields, put_text};
use super::record::{OWNER, PAIRS};

/// Writes a record of type 21.
pub(crate) fn encode_pairs<'a>(
    out: &mut Vec<u8>,
    first: u64,
    pairs: impl ExactSizeIterator<Item = (&'a str, &'a str)>,
) {
    out.push(PAIRS);
    put_uvarint(out, first);
    put_uvarint(out, pairs.len() as u64);
    pairs.flat_map(|(n, v)| [n, v]).for_each(|text| put_text(out, text));
}

/// Number of the first pair, and the pairs.
pub(crate) type NumberedPairs<'a> = (u64, Vec<(&'a str, &'a str)>);

/// Decodes a record of type 21 after its type byte. Returns the first number and the pairs in order.
pub(crate) fn decode_pairs(body: &[u8]) -> Result<NumberedPairs<'_>, BadRecord> {
    let mut fields = Fields::new(body, "label pairs are cut short");
    let pairs = (fields.uvarint()?, fields.list(|f| Ok((f.label_text()?, f.label_text()?)))?);
    fields.end(pairs, "label pairs have bytes left over")
}

/// A series with its label pair numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointSeriesRecord {
    pub(crate) id: u64,
    pub(crate) slot: ReplicaSlot,
    pub(crate) hash: u64,
    pub(crate) pairs: Vec<u64>,
}

/// Writes a record of type 22.
pub(crate) fn encode_checkpoint_series(
    out: &mut Vec<u8>,
    id: u64,
    slot: ReplicaSlot,
    hash: u64,
    pairs: impl ExactSizeIterator<Item = u64>,
) {
    out.push(OWNER);
    put_uvarint(out, id);
    out.push(slot.0);
    out.extend_from_slice(&hash.to_le_bytes());
    put_uvarint(out, pairs.len() as u64);
    pairs.for_each(|p| put_uvarint(out, p));
}

/// Decodes a record of type 22 after its type byte.
pub(crate) fn decode_series(body: &[u8]) -> Result<CheckpointSeriesRecord, BadRecord> {
    let mut fields = Fields::new(body, "series of a checkpoint is cut short");
    let (id, slot, hash) = (fields.uvarint()?, ReplicaSlot(fields.byte()?), fields.fixed()?);
    let series = CheckpointSeriesRecord { id, slot, hash, pairs: fields.list(Fields::uvarint)? };
    fields.end(series, "series of a checkpoint has bytes left over")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;

    #[test]
    fn golden_and_round_trip() {
        let pairs = [("a", "x"), ("bc", "é")];
        let mut out = Vec::new();
        encode_pairs(&mut out, 300, pairs.into_iter());
        assert_eq!(out, [21, 0xac, 2, 2, 1, b'a', 1, b'x', 2, b'b', b'c', 2, 0xc3, 0xa9]);
        assert_eq!(decode_pairs(&out[1..]).unwrap(), (300, pairs.to_vec()));
        assert_cuts_fail(&out, decode_pairs);
        out.clear();
        encode_checkpoint_series(&mut out, 7, ReplicaSlot(1), 0x0102, [300, 1].into_iter());
        assert_eq!(out, [22, 7, 1, 2, 1, 0, 0, 0, 0, 0, 0, 2, 0xac, 2, 1]);
        let series =
            CheckpointSeriesRecord { id: 7, slot: ReplicaSlot(1), hash: 0x0102, pairs: vec![300, 1] };
        assert_eq!(decode_series(&out[1..]), Ok(series));
        assert_cuts_fail(&out, decode_series);
    }
}
