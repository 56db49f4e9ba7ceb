//! Records with the metadata of metric families, type 7, in the WAL and in checkpoints.
//!
//! After the type byte: `uvarint n`, then per family name, unit and help, each as `uvarint length, bytes`. The
//! metric type is a byte after the name. Invariant: decoding never allocates more than a small multiple of the
//! record's length.

use koios_chunk::varint::put_uvarint;
use koios_model::metadata::{MetricKind, MetricMetadata};

use super::fields::{BadRecord, Fields, put_text};
use super::record::METADATA;

/// Writes a record.
pub(crate) fn encode<'a>(
    out: &mut Vec<u8>,
    families: impl ExactSizeIterator<Item = (&'a str, &'a MetricMetadata)>,
) {
    out.push(METADATA);
    put_uvarint(out, families.len() as u64);
    for (name, m) in families {
        put_text(out, name);
        out.push(m.kind as u8);
        put_text(out, &m.unit);
        put_text(out, &m.help);
    }
}

/// Decodes a record after its type byte. Metric types of a later version become "unknown".
pub(crate) fn decode(body: &[u8]) -> Result<Vec<(String, MetricMetadata)>, BadRecord> {
    let text = |f: &mut Fields<'_>| f.text("metadata is not UTF-8").map(str::to_owned);
    let mut fields = Fields::new(body, "metadata record is cut short");
    let families = fields.list(|f| {
        let (name, kind) = (text(f)?, MetricKind::from_u8(f.byte()?).unwrap_or_default());
        Ok((name, MetricMetadata { kind, unit: text(f)?, help: text(f)? }))
    })?;
    fields.end(families, "metadata record has bytes left over")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;

    #[test]
    fn golden_and_round_trip() {
        let a = MetricMetadata { kind: MetricKind::Counter, help: "é".into(), unit: "s".into() };
        let b = MetricMetadata::default();
        let mut out = Vec::new();
        encode(&mut out, [("ab", &a), ("c", &b)].into_iter());
        assert_eq!(out, [7, 2, 2, b'a', b'b', 1, 1, b's', 2, 0xc3, 0xa9, 1, b'c', 0, 0, 0]);
        assert_eq!(decode(&out[1..]).unwrap(), [("ab".to_owned(), a), ("c".to_owned(), b)]);
        assert_cuts_fail(&out, decode);
        assert_eq!(decode(&[1, 1, b'x', 99, 0, 0]).unwrap()[0].1.kind, MetricKind::Unknown);
    }
}
