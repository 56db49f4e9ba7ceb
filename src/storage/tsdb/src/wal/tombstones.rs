//! Deletion records, type 9: the deleted time range and the series.
//!
//! After the type byte: `varint mint`, `varint maxt`, both inclusive, `uvarint runs`, then each run of references
//! as `varint first - (end of the previous run)`, `uvarint length - 1`. Invariant: decoding gives runs, not single
//! references, so a record never needs more memory than a small multiple of its length.

use koios_chunk::varint::{put_uvarint, put_varint};

use super::fields::{BadRecord, Fields};
use super::record::TOMBSTONES;

/// A deleted time range of some series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tombstone {
    pub(crate) mint: i64,
    pub(crate) maxt: i64,
    /// First and last reference of each run, ascending.
    pub(crate) runs: Vec<(u64, u64)>,
}

impl Tombstone {
    /// Creates a tombstone from ascending references.
    pub(crate) fn new(mint: i64, maxt: i64, ids: &[u64]) -> Self {
        let runs = ids.chunk_by(|a, b| a + 1 == *b).map(|run| (run[0], run[run.len() - 1]));
        Self { mint, maxt, runs: runs.collect() }
    }
}

/// Writes a record.
pub(crate) fn encode(out: &mut Vec<u8>, stone: &Tombstone) {
    out.push(TOMBSTONES);
    put_varint(out, stone.mint);
    put_varint(out, stone.maxt);
    put_uvarint(out, stone.runs.len() as u64);
    let mut end = 0u64;
    for &(first, last) in &stone.runs {
        put_varint(out, first.wrapping_sub(end) as i64);
        put_uvarint(out, last - first);
        end = last.wrapping_add(1);
    }
}

/// Decodes a record after its type byte.
pub(crate) fn decode(body: &[u8]) -> Result<Tombstone, BadRecord> {
    let mut fields = Fields::new(body, "tombstone record is cut short");
    let (mint, maxt, mut end) = (fields.varint()?, fields.varint()?, 0u64);
    let runs = fields.list(|f| {
        let first = end.wrapping_add_signed(f.varint()?);
        let last = first.checked_add(f.uvarint()?).filter(|_| first >= end);
        let last = last.ok_or(BadRecord("tombstones do not ascend"))?;
        end = last.wrapping_add(1);
        Ok((first, last))
    })?;
    fields.end(Tombstone { mint, maxt, runs }, "tombstone record has bytes left over")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;

    #[test]
    fn golden_and_round_trip() {
        let stone = Tombstone::new(-5, 1000, &[5, 6, 7, 300]);
        assert_eq!(stone.runs, [(5, 7), (300, 300)]);
        let mut out = Vec::new();
        encode(&mut out, &stone);
        assert_eq!(out, [9, 9, 0xd0, 0x0f, 2, 10, 2, 0xc8, 0x04, 0]);
        assert_eq!(decode(&out[1..]).unwrap(), stone);
        assert_cuts_fail(&out, decode);
        assert!(decode(&[0, 0, 2, 10, 2, 1, 0]).is_err(), "runs that go back");
    }
}
