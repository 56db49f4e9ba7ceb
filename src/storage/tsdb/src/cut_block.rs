//! Cuts a block out of the heads of one node.
//!
//! Works on read-only views, so appends go on. It lists the series of each head, a few hundred under one lock of the
//! index, sorts them by their interned labels, and then copies chunk by chunk without that lock. This takes about 60
//! bytes for each series. Chunks that cross an end of the range are encoded again. In production there are none,
//! because chunks end with the block range.
//!
//! Invariant: the block holds every sample with `mint <= t < maxt`, provided that no shard accepts such samples
//! any more. The caller ensures this with `Shard::refuse_before(maxt)` on every shard before the cut: a sample
//! that arrives after its series was copied would be lost at the truncation.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras, BlockWriter};
use koios_chunk::{Chunk, InternedList, LabelOrder, encode};
use koios_model::{BlockId, Matcher, ReplicaSlot, SampleColumns, cooperative};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::cell::CellId;
use crate::head::isolation::VisibleBatches;
use crate::head::series::{SeriesPage, push_clipped, range_end};
use crate::shard::EndedSeries;

/// Samples per chunk when overlapping chunks of several shards are merged.
const MERGED_SAMPLES: usize = 120;

/// The series that go into one block.
#[derive(Clone, Debug)]
pub struct CutSeries {
    /// Their replica slot.
    pub slot: ReplicaSlot,
    /// They satisfy all of these.
    pub matchers: Vec<Matcher>,
    /// If set, they are among these. It has one entry for each shard.
    pub ended: Option<Arc<[EndedSeries]>>,
    /// If set, the hashes of their labels are among these, each with the first and the last time to cut.
    pub times: Option<Arc<HashMap<u64, (i64, i64)>>>,
}

impl CutSeries {
    /// The part of `mint..=last` that is cut of a series. It may be empty.
    fn times_of(&self, hash: u64, mint: i64, last: i64) -> (i64, i64) {
        let own = self.times.as_ref().and_then(|times| times.get(&hash));
        own.map_or((mint, last), |(from, until)| (mint.max(*from), last.min(*until)))
    }
}

impl From<ReplicaSlot> for CutSeries {
    fn from(slot: ReplicaSlot) -> Self {
        Self { slot, matchers: Vec::new(), ended: None, times: None }
    }
}

/// Returns the range `[mint, maxt)` to cut next from a head with samples from `head_min` to `head_max` (both
/// inclusive): the oldest aligned range. `None` when it is too early.
///
/// The head must span more than one and a half ranges (Prometheus' rule), and the range must be older than the
/// out-of-order window `late_window_ms` (`HeadStats::out_of_order_window_ms`), so that no more samples can
/// arrive for it.
pub fn next_cut_range(
    head_min: i64,
    head_max: i64,
    block_range_ms: i64,
    late_window_ms: i64,
) -> Option<(i64, i64)> {
    let span = head_max.checked_sub(head_min)?;
    if head_min > head_max || block_range_ms <= 0 || span <= block_range_ms / 2 * 3 {
        return None;
    }
    let maxt = range_end(head_min, block_range_ms);
    (head_max.saturating_sub(late_window_ms) >= maxt).then_some((maxt - block_range_ms, maxt))
}

/// Number of samples of `wanted` in `[mint, maxt)`, counted once for each shard that has their series, and a digest of
/// their labels, times and values. It tells whether a block that was cut before has these samples. The digest does
/// not depend on the order of series or on the chunks, which a replay may change.
///
/// # Errors
/// `TsdbError::Chunk` when a chunk of the head does not decode.
pub fn sample_count_and_digest(
    views: &[Arc<HeadView>],
    wanted: impl Into<CutSeries>,
    mint: i64,
    maxt: i64,
) -> Result<(u64, u64), TsdbError> {
    let (mut samples, mut digest, last) = (0, 0u64, maxt.saturating_sub(1));
    let (listed, mut columns) = (ListedSeries::new(views, &wanted.into())?, SampleColumns::default());
    let mut chunks = Vec::new();
    for (position, series) in listed.labels.series.iter().enumerate() {
        cooperative::yield_now();
        columns.clear();
        listed.read(position, mint, last, &mut chunks)?;
        for chunk in chunks.drain(..) {
            chunk.read(mint, last, &mut columns)?;
        }
        let (table, pairs) = listed.labels.pairs_of(series);
        let texts = pairs.iter().flat_map(|&id| <[&str; 2]>::from(table.text(id)));
        let seed = texts.fold(0, |seed, text| xxh3_64_with_seed(text.as_bytes(), seed));
        for (t, v) in columns.times.iter().zip(&columns.values) {
            let sample = [t.to_le_bytes(), v.to_le_bytes()];
            digest = digest.wrapping_add(xxh3_64_with_seed(sample.as_flattened(), seed));
        }
        samples += columns.len() as u64;
    }
    Ok((samples, digest))
}

/// Merges the `wanted` series of all heads into one block `id` below `out_dir` that covers `[mint, maxt)`.
/// Returns `None` when there is no sample. Does not change the heads: truncate them once the block is served.
///
/// # Errors
/// `TsdbError::Block` when writing fails, `TsdbError::Chunk` when a chunk of the head does not decode. No files
/// are left behind.
pub fn cut_block(
    views: &[Arc<HeadView>],
    wanted: impl Into<CutSeries>,
    mint: i64,
    maxt: i64,
    out_dir: &Path,
    id: BlockId,
    extras: BlockMetaExtras,
) -> Result<Option<BlockMeta>, TsdbError> {
    let Some(last) = maxt.checked_sub(1).filter(|last| *last >= mint) else { return Ok(None) };
    let wanted = wanted.into();
    let listed = ListedSeries::new(views, &wanted)?;
    let mut writer: Option<BlockWriter> = None;
    // For each shard and label pair, its symbols in the block once a series has needed them.
    let mut symbols = vec![Vec::new(); views.len()];
    let (mut found, mut chunks, mut labels) = (Vec::new(), Vec::new(), Vec::new());
    for same in LabelOrder::new(&listed.labels, None).iter() {
        cooperative::yield_now();
        chunks.clear();
        let (from, until) = wanted.times_of(listed.labels.series[same[0] as usize].hash, mint, last);
        let mut parts = 0;
        for position in same {
            let before = chunks.len();
            if from <= until {
                listed.read(*position as usize, from, until, &mut found)?;
            }
            found.drain(..).try_for_each(|chunk| push_clipped(chunk, from, until, &mut chunks))?;
            parts += usize::from(chunks.len() > before);
        }
        match parts {
            0 => continue,
            1 => {}
            _ => chunks = merge(&chunks)?,
        }
        let writer = match &mut writer {
            Some(writer) => writer,
            None => writer.insert(BlockWriter::create(out_dir, id)?),
        };
        let (table, pairs) = listed.labels.pairs_of(&listed.labels.series[same[0] as usize]);
        let symbols = &mut symbols[listed.locations[same[0] as usize].2 as usize];
        symbols.resize(table.len(), None);
        labels.clear();
        for &pair in pairs {
            labels.push(match &mut symbols[pair as usize] {
                Some(known) => *known,
                unknown => *unknown.insert(writer.symbols(table.text(pair))?),
            });
        }
        writer.add_numbered(&labels, &chunks)?;
    }
    writer.map(|w| w.finish(mint, maxt, extras)).transpose().map_err(TsdbError::from)
}

/// Merges the chunks of a series that several shards have, which happens after the number of shards changed.
/// Where two have a sample at the same time, the first shard's value is used.
fn merge(chunks: &[Chunk]) -> Result<Vec<Chunk>, TsdbError> {
    let mut all = SampleColumns::default();
    for chunk in chunks {
        chunk.read(i64::MIN, i64::MAX, &mut all)?;
    }
    let mut order: Vec<usize> = (0..all.len()).collect();
    order.sort_by_key(|&i| all.times[i]);
    order.dedup_by_key(|i| all.times[*i]);
    let mut merged = SampleColumns::default();
    order.into_iter().for_each(|i| merged.push_from(&all, i));
    Ok(encode(&merged, MERGED_SAMPLES))
}

/// The series of a cut, in the order of their shards. Reading them needs no lock of an index.
#[derive(Default)]
struct ListedSeries {
    /// Without chunks. All series of a shard have the same table.
    labels: InternedList,
    /// Reference, cell and shard of each series.
    locations: Vec<(u64, CellId, u32)>,
    shards: Vec<(Vec<Arc<SeriesPage>>, Arc<HeadView>)>,
    slot: ReplicaSlot,
}

impl ListedSeries {
    fn new(views: &[Arc<HeadView>], wanted: &CutSeries) -> Result<Self, TsdbError> {
        let mut listed = Self { slot: wanted.slot, ..Self::default() };
        for (view, shard) in views.iter().zip(0..) {
            let (before, ended) =
                (listed.locations.len(), wanted.ended.as_ref().map(|all| &all[shard as usize]));
            loop {
                let mut table = None;
                let done = view.for_each_matching(&wanted.matchers, &mut |index, ordinal| {
                    let series = &index.series[ordinal as usize];
                    let slots = || view.reserve_times.read().of(series.id, series.slot, (i64::MIN, i64::MAX));
                    if (series.slot == wanted.slot
                        || slots().is_some_and(|slots| slots.all().contains(&wanted.slot)))
                        && ended.is_none_or(|ended| ended.contains(series.id))
                        && wanted.times.as_ref().is_none_or(|times| times.contains_key(&series.hash))
                    {
                        let table = table.get_or_insert_with(|| index.pairs.clone());
                        listed.labels.push(table, series.run, series.hash, series.slot, 0);
                        listed.locations.push((series.id, series.cell, shard));
                    }
                    Ok(())
                })?;
                if done.is_ok() {
                    break;
                }
                listed.labels.series.truncate(before);
                listed.locations.truncate(before);
            }
            listed.shards.push((view.index.read().pages.clone(), view.clone()));
        }
        Ok(listed)
    }

    /// Adds the chunks of the series at a position that overlap `mint..=last`.
    fn read(&self, position: usize, mint: i64, last: i64, out: &mut Vec<Chunk>) -> Result<(), TsdbError> {
        let (id, cell, shard) = self.locations[position];
        let (pages, view) = &self.shards[shard as usize];
        let (state, first) = (pages[cell.page()].cell(cell.offset()).lock(), out.len());
        // The cell may belong to another series by now. Then this one has no samples any more.
        if state.id == id {
            state.read(mint, last, VisibleBatches::ALL, view.rule(), out)?;
        }
        drop(state);
        // After the samples, some of which may have come since the series was listed.
        let own = self.labels.series[position].slot;
        let slots = view.reserve_times.read().of(id, own, (mint, last));
        match slots {
            Some(slots) => slots.select(self.slot, &out.split_off(first), out)?,
            None if own != self.slot => out.truncate(first),
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_aligned_and_wait_for_one_and_a_half() {
        const H2: i64 = 7_200_000;
        const HALF_HOUR: i64 = 1_800_000;
        for window in [0, HALF_HOUR] {
            assert_eq!(next_cut_range(10, 10 + H2 / 2 * 3, H2, window), None);
            assert_eq!(next_cut_range(10, 11 + H2 / 2 * 3, H2, window), Some((0, H2)));
            assert_eq!(next_cut_range(H2, 5 * H2, H2, window), Some((H2, 2 * H2)));
            assert_eq!(next_cut_range(-5, 2 * H2, H2, window), Some((-H2, 0)));
            assert_eq!(next_cut_range(i64::MAX, i64::MIN, H2, window), None);
            assert_eq!(next_cut_range(0, 1, 0, window), None);
        }
        // A longer out-of-order window delays the cut.
        assert_eq!(next_cut_range(10, 4 * H2 - 1, H2, 3 * H2), None);
        assert_eq!(next_cut_range(10, 4 * H2, H2, 3 * H2), Some((0, H2)));
    }
}
