//! Records of scrapes in a reserve slot, type 12, in the WAL and in checkpoints.
//!
//! After the type byte: the key of the target as 8 bytes, the slot byte, `varint from`, `varint until`, `uvarint n`, and n
//! references, each as a varint of its difference from the one before.

use koios_chunk::varint::{put_uvarint, put_varint};
use koios_model::ReplicaSlot;

use super::fields::{BadRecord, Fields};
use super::record::RESERVE_TIMES;
use crate::reserve_times::{ReserveRecord, ReserveRun};

/// Writes a record.
pub(crate) fn encode(out: &mut Vec<u8>, record: &ReserveRecord) {
    out.push(RESERVE_TIMES);
    out.extend_from_slice(&record.target.to_le_bytes());
    out.push(record.run.slot.0);
    put_varint(out, record.run.from);
    put_varint(out, record.run.until);
    put_uvarint(out, record.series.len() as u64);
    let mut last = 0u64;
    for id in &record.series {
        put_varint(out, id.wrapping_sub(std::mem::replace(&mut last, *id)) as i64);
    }
}

/// Decodes a record after its type byte.
pub(crate) fn decode(body: &[u8]) -> Result<ReserveRecord, BadRecord> {
    let mut fields = Fields::new(body, "record of a reserve slot is cut short");
    let target = fields.fixed()?;
    let run =
        ReserveRun { slot: ReplicaSlot(fields.byte()?), from: fields.varint()?, until: fields.varint()? };
    let mut id = 0u64;
    let series = fields.list(|f| {
        id = id.wrapping_add_signed(f.varint()?);
        Ok(id)
    })?;
    fields.end(ReserveRecord { target, run, series }, "record of a reserve slot has bytes left over")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_stays() {
        let run = ReserveRun { slot: ReplicaSlot(2), from: 5, until: 7 };
        let (record, mut out) = (ReserveRecord { target: 258, run, series: vec![9, 10, 8] }, Vec::new());
        encode(&mut out, &record);
        assert_eq!(out, [12, 2, 1, 0, 0, 0, 0, 0, 0, 2, 10, 14, 3, 18, 2, 3]);
        assert_eq!(decode(&out[1..]), Ok(record));
        assert!((1..out.len()).all(|end| decode(&out[1..end]).is_err()));
    }
}
