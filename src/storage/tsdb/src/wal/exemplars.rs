//! Exemplar records: type 6 in the WAL, with series references; type 20 in a checkpoint, with the labels of the
//! series, because a series may be removed from the head while its exemplars are still there.
//!
//! - Type 6 after its type byte: `uvarint n`, then per exemplar `varint reference - previous reference`,
//!   `varint t - previous t`, value as 8 bytes, `uvarint labels`, and name and value of each label as
//!   `uvarint length, bytes`.
//! - Type 20: `uvarint length` and a whole series record, then a whole record of type 6.
//!
//! Invariant: decoding never allocates more than a small multiple of the record's length.

use koios_chunk::varint::{put_uvarint, put_varint};
use koios_model::{Exemplar, Labels, ReplicaSlot};

use super::fields::{BadRecord, Fields, put_text};
use super::record::{EXEMPLARS, OWNED_EXEMPLARS, SERIES, SeriesRecord, decode_series, encode_series};

const SHORT: &str = "exemplar record is cut short";

/// Writes a record of type 6.
pub(crate) fn encode<'a>(out: &mut Vec<u8>, exemplars: impl ExactSizeIterator<Item = (u64, &'a Exemplar)>) {
    out.push(EXEMPLARS);
    put_uvarint(out, exemplars.len() as u64);
    let (mut id, mut t) = (0u64, 0i64);
    for (own, e) in exemplars {
        put_varint(out, own.wrapping_sub(id) as i64);
        put_varint(out, e.t.wrapping_sub(t));
        (id, t) = (own, e.t);
        out.extend_from_slice(&e.v.to_bits().to_le_bytes());
        put_uvarint(out, e.labels.len() as u64);
        e.labels.iter().flat_map(|(n, v)| [n, v]).for_each(|text| put_text(out, text));
    }
}

/// Decodes a record of type 6 after its type byte.
pub(crate) fn decode(body: &[u8]) -> Result<Vec<(u64, Exemplar)>, BadRecord> {
    let (mut fields, mut id, mut t) = (Fields::new(body, SHORT), 0u64, 0i64);
    let exemplars = fields.list(|f| {
        (id, t) = (id.wrapping_add_signed(f.varint()?), t.wrapping_add(f.varint()?));
        let (v, pairs) = (f.float()?, f.list(|f| Ok((f.label_text()?, f.label_text()?)))?);
        if pairs.iter().any(|(_, value)| value.is_empty()) || !pairs.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(BadRecord("labels of an exemplar are not sorted or have an empty value"));
        }
        Ok((id, Exemplar { labels: Labels::from_sorted(pairs), t, v }))
    })?;
    fields.end(exemplars, "exemplar record has bytes left over")
}

/// Writes a record of type 20. `series` must be sorted by reference.
pub(crate) fn encode_owned(
    out: &mut Vec<u8>,
    series: &[(u64, ReplicaSlot, &Labels)],
    exemplars: &[(u64, &Exemplar)],
) {
    let mut names = Vec::new();
    encode_series(&mut names, series.iter().copied());
    out.push(OWNED_EXEMPLARS);
    put_uvarint(out, names.len() as u64);
    out.extend_from_slice(&names);
    encode(out, exemplars.iter().copied());
}

/// Series and exemplars of a record of type 20.
pub(crate) type OwnedExemplars = (Vec<SeriesRecord>, Vec<(u64, Exemplar)>);

/// Decodes a record of type 20 after its type byte.
pub(crate) fn decode_owned(body: &[u8]) -> Result<OwnedExemplars, BadRecord> {
    let mut fields = Fields::new(body, SHORT);
    let series = fields.bytes()?.strip_prefix(&[SERIES]);
    let series = decode_series(series.ok_or(BadRecord("exemplars without the names of their series"))?)?;
    Ok((series, decode(fields.rest.strip_prefix(&[EXEMPLARS]).ok_or(BadRecord(SHORT))?)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;

    fn exemplar(t: i64, v: f64) -> Exemplar {
        Exemplar { labels: Labels::from_pairs([("id", "é")]), t, v }
    }

    #[test]
    fn golden_and_round_trip() {
        let (a, b) = (exemplar(1000, 1.5), Exemplar { labels: Labels::empty(), ..exemplar(990, -1.0) });
        let mut out = Vec::new();
        encode(&mut out, [(300, &a), (7, &b)].into_iter());
        let mut want = vec![6, 2, 0xd8, 0x04, 0xd0, 0x0f];
        want.extend(1.5f64.to_le_bytes());
        want.extend([1, 2, b'i', b'd', 2, 0xc3, 0xa9, 0xc9, 0x04, 0x13]);
        want.extend((-1.0f64).to_le_bytes());
        want.push(0);
        assert_eq!(out, want);
        assert_eq!(decode(&out[1..]).unwrap(), [(300, a.clone()), (7, b.clone())]);
        assert_cuts_fail(&out, decode);

        let labels = Labels::from_pairs([("a", "x")]);
        let mut owned = Vec::new();
        encode_owned(&mut owned, &[(300, ReplicaSlot(1), &labels)], &[(300, &a)]);
        let head = [20, 12, 1, 1, 0xac, 0x02, 1, 1, 0, 1, b'a', 0, 1, b'x', 6, 1, 0xd8, 0x04];
        assert_eq!(owned[..head.len()], head);
        let (series, exemplars) = decode_owned(&owned[1..]).unwrap();
        assert_eq!(series, [SeriesRecord { id: 300, slot: ReplicaSlot(1), labels }]);
        assert_eq!(exemplars, [(300, a)]);
        assert_cuts_fail(&owned, decode_owned);
    }
}
