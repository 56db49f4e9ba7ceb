//! The rows of a partition, and the versions of its data, as bytes between sites. What a site sends is checked.

use koios_promql::{PushdownRows, WireReader, WireWriter};

use crate::coordinator::select::SelectResult;
use crate::request::missing_range::{MissingRange, Remedy};
use crate::samples::selected_series::SeriesContent;

/// Raise it when these bytes or the meaning of rows change. Sites with another format send chunks.
pub(super) const FORMAT: u32 = 2;
/// Zstandard at this level is quicker than a link between regions, and removes repeated labels and absent values.
const LEVEL: i32 = 1;
/// A change goes unnoticed with a probability of 2^-39. With all eight bytes, versions would be as large as a row.
const VERSION_BYTES: usize = 5;
/// More than a query with versions has steps.
const VERSIONS_MAX: usize = 1 << 17;

/// As `SiteReply::versions`: the lowest bytes of each. Steps over the same blocks have the same version, which is sent once.
pub fn encode_versions(versions: &[u64]) -> Vec<u8> {
    let bytes = Vec::from_iter(versions.iter().flat_map(|v| v.to_le_bytes().into_iter().take(VERSION_BYTES)));
    zstd::bulk::compress(&bytes, LEVEL).unwrap_or_default()
}

/// Empty if the bytes are malformed.
pub(super) fn decode_versions(bytes: &[u8]) -> Vec<u64> {
    let size = PartitionRows::size(bytes).unwrap_or(0).min((VERSIONS_MAX * VERSION_BYTES) as u64);
    let bytes = zstd::bulk::decompress(bytes, size as usize).unwrap_or_default();
    let version =
        |bytes: &[u8; VERSION_BYTES]| bytes.iter().rfold(0, |version, byte| version << 8 | u64::from(*byte));
    bytes.as_chunks().0.iter().map(version).collect()
}

/// What the parts of a query give for some of its series.
#[derive(Debug, Default)]
pub(super) struct PartitionRows {
    pub parts: Vec<PushdownRows>,
    /// For each select, without series.
    pub selects: Vec<SelectResult>,
}

impl PartitionRows {
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        let mut w = WireWriter::default();
        w.list(&self.parts, |w, rows| rows.write(w));
        w.list(&self.selects, |w, SelectResult { content, evaluated, gaps, .. }| {
            w.0.extend([content.has_other_producers, content.needs_choice].map(u8::from));
            [content.resolution_ms as u64, evaluated.0, evaluated.1].into_iter().for_each(|n| w.number(n));
            w.list(gaps, |w, gap| {
                // The third word is not used.
                [gap.from as u64, gap.until as u64, 0].into_iter().for_each(|n| w.word(n));
                w.bytes(gap.to_warning().as_bytes());
            });
        });
        zstd::bulk::compress(&w.0, LEVEL)
    }

    /// The size of encoded rows without compression, bytes.
    pub fn size(bytes: &[u8]) -> Option<u64> {
        zstd::zstd_safe::get_frame_content_size(bytes).ok()?
    }

    /// `None` if the bytes are malformed. The caller has checked their `size`. Missing ranges get the name `site`.
    pub fn decode(bytes: &[u8], site: &str) -> Option<Self> {
        let bytes = zstd::bulk::decompress(bytes, Self::size(bytes)?.try_into().ok()?).ok()?;
        let r = &mut WireReader::new(&bytes);
        let gap = |r: &mut WireReader<'_>| {
            let (from, until, _) = (r.word()? as i64, r.word()? as i64, r.word()?);
            let (holders, reason) = (vec![site.to_owned()], format!("warns: {}", r.text()?));
            Some(MissingRange {
                from,
                until,
                holders,
                reason,
                remedy: Remedy::FollowWarning,
                ..MissingRange::default()
            })
        };
        let select = |r: &mut WireReader<'_>| {
            let (has_other_producers, needs_choice) = (r.number::<u8>()? == 1, r.number::<u8>()? == 1);
            let content = SeriesContent { has_other_producers, needs_choice, resolution_ms: r.number()? };
            Some(SelectResult {
                content,
                evaluated: (r.number()?, r.number()?),
                gaps: r.list(gap)?,
                ..SelectResult::default()
            })
        };
        Some(Self { parts: r.list(PushdownRows::read)?, selects: r.list(select)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_keep_their_low_bits_and_equal_ones_take_no_room() {
        let sent = encode_versions(&[0, 1, 0x1122_3344_5566_7789]);
        assert_eq!(decode_versions(&sent), [0, 1, 0x44_5566_7789]);
        assert!((0..sent.len()).all(|end| decode_versions(&sent[..end]).is_empty()));
        assert!(encode_versions(&vec![0x1122_3344_5566_7789; 11_000]).len() < 50);
    }
}
