//! The rows of a partition as bytes between sites. What a site sends is checked.

use koios_promql::{PushdownRows, WireReader, WireWriter};

use crate::coordinator::select::SelectResult;
use crate::request::missing_range::{MissingRange, Remedy};
use crate::samples::selected_series::SeriesContent;

/// Raise it when these bytes or the meaning of rows change. Sites with another format send chunks.
pub(super) const FORMAT: u32 = 1;
/// Zstandard at this level is quicker than a link between regions, and removes repeated labels and absent values.
const LEVEL: i32 = 1;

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
                [gap.from as u64, gap.until as u64, gap.is_brief.into()].into_iter().for_each(|n| w.word(n));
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
            let (from, until, is_brief) = (r.word()? as i64, r.word()? as i64, r.word()? == 1);
            let (holders, reason) = (vec![site.to_owned()], format!("warns: {}", r.text()?));
            Some(MissingRange { from, until, holders, reason, remedy: Remedy::CheckEndpoint, is_brief })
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
