//! Merges blocks into one, series by series.
//!
//! Reads all sources in label order and writes as it goes, in bounded memory (docs/internals/life-of-a-block.md). Deleted ranges
//! are left out, so the output has no tombstones. The output is verified, and appears in `parent` complete or not at
//! all. Of a `streamed` output, only the files that are not uploaded yet appear there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_block::meta::{BlockDesc, Downsample, KOIOS_SOURCE, ThanosMeta};
use koios_block::revisions::revision_id;
use koios_block::{
    Block, BlockError, BlockMeta, BlockMetaExtras, MergeBlockWriter, StreamedOutput, UnpublishedBlock,
};
use koios_chunk::Chunk;
use koios_model::{BlockId, Labels, Matcher, cooperative};

use crate::dedup::dedup_series;
use crate::downsample::{Downsampler, source_resolution};
use crate::error::CompactError;
use crate::float_merge::FloatMerger;
use crate::series_changes::AppliedChanges;
use crate::series_iterator::{BlockCursor, SeriesIterator};
use crate::series_merge::{PartError, merge_series};
use crate::symbol_merge::SymbolMerger;

/// `thanos.source` of a compacted block of another producer, as Thanos writes it.
pub(crate) const COMPACTOR: &str = "compactor";
/// The hint of blocks that hold nothing but out-of-order samples.
const FROM_OUT_OF_ORDER: &str = "from-out-of-order";

/// Options of a merge.
pub struct MergeOptions<'a> {
    /// Where the output goes.
    pub parent: &'a Path,
    /// ULID of the first output.
    pub id: BlockId,
    /// Asked once per series; true ends the merge, leaving nothing behind.
    pub stop: &'a (dyn Fn() -> bool + Sync),
    /// How replicas are deduplicated.
    pub how: DedupMode,
    /// External labels of the output; without them those of the sources, which then must agree.
    pub labels: Option<BTreeMap<String, String>>,
    /// Largest index of an output, bytes. A larger output is split into several blocks by series. `u64::MAX` asks for one block.
    pub index_bytes_max: u64,
    /// Uploads the output while it is written. With `None` all of it is written to `parent`.
    pub streamed: Option<&'a StreamedOutput>,
    /// What the output records beside the changes of its sources.
    pub applied: Option<&'a AppliedChanges>,
}

/// How the samples of several blocks become one series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DedupMode {
    /// Keep every timestamp once: for one producer, and for replicas with equal timestamps.
    #[default]
    Exact,
    /// Follow one replica until it has a gap: for replicas with different timestamps. See `koios_chunk::replicas::penalty`.
    Penalty,
}

impl<'a> MergeOptions<'a> {
    /// A merge of blocks with the same external labels.
    pub fn new(parent: &'a Path, id: BlockId, stop: &'a (dyn Fn() -> bool + Sync)) -> Self {
        Self {
            parent,
            id,
            stop,
            how: DedupMode::Exact,
            labels: None,
            index_bytes_max: u64::MAX,
            streamed: None,
            applied: None,
        }
    }
}

/// Merges `sources` (one is allowed: it is written again without what is deleted) into block `merge.id`, or into several
/// that share no series and have the ids that follow. Empty when nothing is left, and then nothing was written.
///
/// # Errors
/// `CompactError`: `Source` names the block at fault, `Unlike` when external labels or resolutions differ.
pub fn merge_blocks(sources: &[Block], merge: &MergeOptions<'_>) -> Result<Vec<BlockMeta>, CompactError> {
    merge_with(sources, &[], merge)
}

/// As `merge_blocks`, with the series of the `added` blocks, which are not named in the lineage.
pub(crate) fn merge_with(
    sources: &[Block],
    added: &[Block],
    merge: &MergeOptions<'_>,
) -> Result<Vec<BlockMeta>, CompactError> {
    let mut ordered: Vec<&Block> = sources.iter().collect();
    ordered.sort_by_key(|b| (b.meta().min_time, b.meta().ulid));
    check_same_labels(&ordered, merge.labels.is_some())?;
    let metas: Vec<&BlockMeta> = ordered.iter().map(|b| b.meta()).collect();
    let resolution = metas[0].resolution();
    ordered.extend(added);
    let (mut writer, mut series) = begin(&ordered, merge)?;
    let (mut done, mut floats) = (Vec::<UnpublishedBlock>::new(), FloatMerger::default());
    while advance(&mut series, merge)? {
        let merged = if resolution > 0 && !added.is_empty() && series.blocks_with_series().count() > 1 {
            let parts = series.blocks_with_series().map(BlockCursor::chunks).collect::<Result<_, _>>()?;
            Some(unite_series(parts, metas[0], series.is_up())?)
        } else if is_disjoint(&series) {
            None
        } else {
            Some(merged_chunks(&series, merge.how, &mut floats)?)
        };
        if merged.as_ref().is_some_and(Vec::is_empty) {
            continue;
        }
        if !writer.is_empty() && writer.is_full(merge.index_bytes_max) {
            let next = writer.new_with_same_symbols(merge.parent, output_id(merge.id, done.len() + 1))?;
            done.push(std::mem::replace(&mut writer, next).close()?);
        }
        match merged {
            Some(chunks) => chunks.iter().try_for_each(|c| writer.add(c))?,
            None => copy_chunks(&series, merge.how, &mut writer)?,
        }
        writer.end_series(series.labels())?;
    }
    if writer.is_empty() {
        return Ok(Vec::new());
    }
    done.push(writer.close()?);

    let ((min, max), count) = (time_range(&metas), done.len());
    let mut made = Vec::with_capacity(count);
    for (n, block) in done.into_iter().enumerate() {
        let part = (count > 1).then_some((n as u64, count as u64));
        let mut extras = lineage(&metas, merge.labels.as_ref(), part);
        let applied = merge.applied.cloned().unwrap_or_default();
        metas
            .iter()
            .map(|meta| AppliedChanges::of(meta))
            .fold(applied, AppliedChanges::inherit)
            .record(&mut extras);
        made.push(block.publish(min, max, extras)?);
    }
    Ok(made)
}

/// Unites series of the block `of` that have got the same labels.
pub(crate) fn unite_series(
    parts: Vec<Vec<Chunk>>,
    of: &BlockMeta,
    is_up: bool,
) -> Result<Vec<Chunk>, CompactError> {
    let united = if of.resolution() > 0 && parts.len() > 1 {
        Chunk::unite_windows(parts.concat(), of.resolution())
    } else {
        merge_series(parts, &[], is_up, &mut FloatMerger::default()).map_err(|(_, error)| error)
    };
    united.map_err(|source| CompactError::source_error(of.ulid)(BlockError::Chunk { reference: 0, source }))
}

/// Opens the first output, with all symbols, and an iterator before the first series.
fn begin<'a>(
    blocks: &[&'a Block],
    merge: &MergeOptions<'_>,
) -> Result<(MergeBlockWriter, SeriesIterator<'a>), CompactError> {
    let mut symbols = SymbolMerger::new(blocks)?;
    let mut failed = None;
    let announced = std::iter::from_fn(|| symbols.next().map_err(|e| failed = Some(e)).ok()?.map(Ok));
    let writer = MergeBlockWriter::create(merge.parent, merge.id, announced, merge.streamed);
    if let Some(e) = failed {
        return Err(e);
    }
    Ok((writer?, SeriesIterator::new(blocks, symbols.into_maps()?, &[])?))
}

/// Goes to the next series, unless the merge is stopped.
pub(crate) fn advance(
    series: &mut SeriesIterator<'_>,
    merge: &MergeOptions<'_>,
) -> Result<bool, CompactError> {
    if !series.advance()? {
        return Ok(false);
    }
    cooperative::yield_now();
    if (merge.stop)() {
        return Err(CompactError::Stopped);
    }
    Ok(true)
}

/// Whether the chunks of all blocks, one block after the other, ascend without overlap and nothing of them is deleted.
fn is_disjoint(series: &SeriesIterator<'_>) -> bool {
    let mut end = None;
    series.blocks_with_series().all(|head| {
        let mut chunks = head.chunk_refs().iter();
        !head.has_tombstones() && chunks.all(|c| end.replace(c.max_time).is_none_or(|end| end < c.min_time))
    })
}

/// Copies the chunks of all blocks, one block after the other.
fn copy_chunks(
    series: &SeriesIterator<'_>,
    how: DedupMode,
    writer: &mut MergeBlockWriter,
) -> Result<(), CompactError> {
    for (n, head) in series.blocks_with_series().enumerate() {
        for (i, at) in head.chunk_refs().iter().enumerate() {
            let frame = head.raw_chunk(at)?;
            let of_another = how == DedupMode::Penalty && n > 0 && i == 0;
            if of_another && frame.encoding.holds_histograms() {
                let (encoding, data) = (frame.encoding, frame.data.to_vec().into());
                let chunk = Chunk { min_time: at.min_time, max_time: at.max_time, encoding, data };
                writer.add(&chunk.with_unknown_reset())?;
            } else {
                writer.copy(at, &frame)?;
            }
        }
    }
    Ok(())
}

/// The id of an output: those of parts follow the first.
pub(crate) fn output_id(first: BlockId, number: usize) -> BlockId {
    let bits = first.to_u128();
    BlockId::from_parts(first.timestamp_ms(), (bits & ((1 << 80) - 1)).wrapping_add(number as u128))
}

/// The time that blocks cover together.
fn time_range(metas: &[&BlockMeta]) -> (i64, i64) {
    let min = metas.iter().map(|m| m.min_time).min().unwrap_or_default();
    (min, metas.iter().map(|m| m.max_time).max().unwrap_or_default())
}

/// The metadata of a merged block, without its statistics.
pub(crate) fn merged_meta(
    metas: &[&BlockMeta],
    id: BlockId,
    labels: Option<&BTreeMap<String, String>>,
) -> BlockMeta {
    let (min_time, max_time) = time_range(metas);
    BlockMeta::new(id, min_time, max_time, lineage(metas, labels, None))
}

/// Calls `each` with every series of the blocks that satisfies all matchers, in label order. Its chunks have each
/// timestamp once, as after a merge. The id is that of the first block with the series.
///
/// # Errors
/// `CompactError::Source`, and those of `each`.
pub fn for_each_series<E: From<CompactError>>(
    blocks: &[&Block],
    matchers: &[Matcher],
    mut each: impl FnMut(BlockId, Labels, Vec<Chunk>) -> Result<(), E>,
) -> Result<(), E> {
    let mut series = SeriesIterator::new(blocks, SymbolMerger::new(blocks)?.into_maps()?, matchers)?;
    let mut floats = FloatMerger::default();
    while series.advance()?
        && let Some(first) = series.blocks_with_series().next()
    {
        let labels = first.label_set().map_err(first.source_error())?;
        each(first.block().meta().ulid, labels, merged_chunks(&series, DedupMode::Exact, &mut floats)?)?;
    }
    Ok(())
}

/// Merges the chunks of the iterator's current series.
fn merged_chunks(
    series: &SeriesIterator<'_>,
    how: DedupMode,
    floats: &mut FloatMerger,
) -> Result<Vec<Chunk>, CompactError> {
    let parts = series.blocks_with_series().map(BlockCursor::chunks).collect::<Result<Vec<_>, _>>()?;
    let merged = match how {
        DedupMode::Exact => {
            let slots = Vec::from_iter(series.blocks_with_series().map(BlockCursor::slot));
            merge_series(parts, &slots, series.is_up(), floats)
        }
        DedupMode::Penalty => {
            unite_copies(series, parts, floats).and_then(|parts| dedup_series(parts, floats))
        }
    };
    merged.map_err(|(part, source)| {
        let Some(head) = series.blocks_with_series().nth(part) else {
            unreachable!("BUG: a part is a block's")
        };
        // The reference is lost in the merge; the block is what matters.
        head.source_error()(BlockError::Chunk { reference: 0, source })
    })
}

/// Moves the chunks of all blocks with equal external labels into the first of them, each timestamp once. They are
/// copies of one replica, so a hole in one is filled by another before a replica is chosen.
fn unite_copies(
    series: &SeriesIterator<'_>,
    mut parts: Vec<Vec<Chunk>>,
    floats: &mut FloatMerger,
) -> Result<Vec<Vec<Chunk>>, PartError> {
    let labels = Vec::from_iter(
        series.blocks_with_series().map(|b| b.block().meta().thanos.as_ref().map(|t| &t.labels)),
    );
    for first in (0..parts.len()).filter(|at| !labels[..*at].contains(&labels[*at])) {
        let same = Vec::from_iter((first..parts.len()).filter(|at| labels[*at] == labels[first]));
        if same.len() > 1 {
            let copies = same.iter().map(|at| std::mem::take(&mut parts[*at])).collect();
            parts[first] =
                merge_series(copies, &[], series.is_up(), floats).map_err(|(at, e)| (same[at], e))?;
        }
    }
    Ok(parts)
}

fn check_same_labels(blocks: &[&Block], relabelled: bool) -> Result<(), CompactError> {
    let Some((first, rest)) = blocks.split_first() else {
        return Err(CompactError::Unlike("there is none".to_owned()));
    };
    for other in rest {
        let (a, b) = (first.meta(), other.meta());
        if (!relabelled && a.external_labels() != b.external_labels()) || a.resolution() != b.resolution() {
            let what = format!("{} and {} have different external labels or resolutions", a.ulid, b.ulid);
            return Err(CompactError::Unlike(what));
        }
    }
    Ok(())
}

/// Writes block `source` again as block `merge.id` at resolution `to` (`downsample::FIVE_MINUTES`, `HOUR`), which is made of
/// the resolution below it. Lineage is the source's. `None` when it has no samples that count.
///
/// # Errors
/// `CompactError`: `Source` when it is damaged, `Unlike` when it has another resolution than `to` is made of.
pub fn downsample_block(
    source: &Block,
    to: i64,
    merge: &MergeOptions<'_>,
) -> Result<Option<BlockMeta>, CompactError> {
    let meta = source.meta();
    if meta.resolution() != source_resolution(to) {
        return Err(CompactError::Unlike(format!(
            "{} has resolution {} already",
            meta.ulid,
            meta.resolution()
        )));
    }
    let (mut writer, mut series) = begin(&[source], merge)?;
    let (mut floats, mut downsampler) = (FloatMerger::default(), Downsampler::default());
    while advance(&mut series, merge)? {
        let chunks = match series.blocks_with_series().next() {
            Some(only) if is_disjoint(&series) => only.chunks()?,
            _ => merged_chunks(&series, merge.how, &mut floats)?,
        };
        let chunks = downsampler.downsample(&chunks, to).map_err(|source| {
            CompactError::source_error(meta.ulid)(BlockError::Chunk { reference: 0, source })
        })?;
        if !chunks.is_empty() {
            chunks.iter().try_for_each(|c| writer.add(c))?;
            writer.end_series(series.labels())?;
        }
    }
    if writer.is_empty() {
        return Ok(None);
    }
    let thanos = ThanosMeta {
        version: 1,
        downsample: Downsample { resolution: to },
        extensions: extensions(meta).cloned(),
        ..ThanosMeta::new(source_of(&[meta]), meta.external_labels())
    };
    let mut extras = BlockMetaExtras {
        level: meta.compaction.level,
        sources: meta.compaction.stored_sources(),
        parents: meta.compaction.parents.clone(),
        hints: meta.compaction.hints.clone(),
        thanos: Some(thanos),
        part: None,
    };
    merge
        .applied
        .cloned()
        .unwrap_or_default()
        .inherit(AppliedChanges::of(meta).only_rewrites())
        .record(&mut extras);
    Ok(Some(writer.close()?.publish(meta.min_time, meta.max_time, extras)?))
}

/// In a block whose source is Koios, readers may expect the tenant on the series, which copied history lacks.
fn source_of(metas: &[&BlockMeta]) -> &'static str {
    if metas.iter().any(|m| m.is_foreign() || m.copied_tenant().is_some()) { COMPACTOR } else { KOIOS_SOURCE }
}

fn extensions(meta: &BlockMeta) -> Option<&serde_json::Value> {
    meta.thanos.as_ref()?.extensions.as_ref()
}

/// Level, sources, parents, hints and Thanos section of a block made from these.
fn lineage(
    metas: &[&BlockMeta],
    labels: Option<&BTreeMap<String, String>>,
    part: Option<(u64, u64)>,
) -> BlockMetaExtras {
    let sources: BTreeSet<BlockId> = metas
        .iter()
        .flat_map(
            |m| if m.compaction.sources.is_empty() { vec![m.ulid] } else { m.compaction.stored_sources() },
        )
        .collect();
    let mut sources = Vec::from_iter(sources);
    if part.is_some() || metas.iter().any(|m| m.compaction.stored_sources().len() == sources.len()) {
        sources.push(revision_id(&sources, part));
        sources.sort();
    }
    let parents = metas
        .iter()
        .map(|m| BlockDesc { ulid: m.ulid, min_time: m.min_time, max_time: m.max_time })
        .collect();
    let mut hints: BTreeSet<String> = metas.iter().flat_map(|m| m.compaction.hints.clone()).collect();
    // One block in order is enough to make the output one.
    if !metas.iter().all(|m| m.compaction.hints.iter().any(|h| h == FROM_OUT_OF_ORDER)) {
        hints.remove(FROM_OUT_OF_ORDER);
    }
    let mut thanos = metas.first().and_then(|m| m.thanos.as_ref()).map(|t| ThanosMeta {
        version: 1,
        labels: labels.unwrap_or(&t.labels).clone(),
        downsample: t.downsample,
        source: source_of(metas).to_owned(),
        extensions: t
            .extensions
            .clone()
            .filter(|_| metas.iter().all(|m| extensions(m) == t.extensions.as_ref())),
        ..ThanosMeta::default()
    });
    if let Some(thanos) = &mut thanos {
        thanos.inherit_slots(metas);
    }
    // A block need not name its cluster.
    let clusters: BTreeSet<&str> = metas.iter().filter_map(|m| m.cluster()).collect();
    if let (Some(thanos), Some(only), 1) = (&mut thanos, clusters.first(), clusters.len()) {
        thanos.set_cluster(only);
    }
    BlockMetaExtras {
        level: metas.iter().map(|m| m.compaction.level).max().unwrap_or(0).max(1) + 1,
        sources,
        parents,
        hints: hints.into_iter().collect(),
        thanos,
        part,
    }
}
