//! Cuts a block out of the heads of one node.
//!
//! Works on read-only views, so appends go on. It records the series of each head while it holds the index lock
//! once, sorts them by number instead of by text, and then copies chunk by chunk. Chunks that cross an end of
//! the range are encoded again. In production there are none, because chunks end with the block range.
//!
//! Invariant: the block holds every sample with `mint <= t < maxt`, provided that no shard accepts such samples
//! any more. The caller ensures this with `Shard::refuse_before(maxt)` on every shard before the cut: a sample
//! that arrives after its series was copied would be lost at the truncation.

use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras, BlockWriter, select_postings};
use koios_chunk::{Chunk, encode};
use koios_model::{BlockId, Labels, Matcher, ReplicaSlot, SampleColumns, cooperative};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::index::NO_CELL;
use crate::head::isolation::VisibleBatches;
use crate::head::series::{ChunkRule, SeriesPage, push_clipped, range_end};

/// Samples per chunk when overlapping chunks of several shards are merged.
const MERGED_SAMPLES: usize = 120;

/// The series that go into one block.
#[derive(Clone, Debug)]
pub struct CutSeries {
    /// Their replica slot.
    pub slot: ReplicaSlot,
    /// They satisfy all of these.
    pub matchers: Vec<Matcher>,
}

impl From<ReplicaSlot> for CutSeries {
    fn from(slot: ReplicaSlot) -> Self {
        Self { slot, matchers: Vec::new() }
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
    let mut columns = SampleColumns::default();
    let CutSeries { slot, matchers } = wanted.into();
    for view in views {
        let before = (samples, digest);
        loop {
            let done = view.for_each_matching(&matchers, &mut |index, ordinal| {
                let series = &index.series[ordinal as usize];
                let Some(cell) = index.cell(series.cell).filter(|_| series.slot == slot) else {
                    return Ok(());
                };
                let mut found = Vec::new();
                cell.lock().read(mint, last, VisibleBatches::ALL, view.rule(), &mut found)?;
                columns.clear();
                for chunk in found {
                    chunk.read(mint, last, &mut columns)?;
                }
                let pairs = index.pairs_of(series).iter().map(|pair| &index.pairs[*pair as usize]);
                let seed = pairs
                    .flat_map(|p| [&p.name, &p.value])
                    .fold(0, |seed, text| xxh3_64_with_seed(text.as_bytes(), seed));
                for (t, v) in columns.times.iter().zip(&columns.values) {
                    let sample = [t.to_le_bytes(), v.to_le_bytes()];
                    digest = digest.wrapping_add(xxh3_64_with_seed(sample.as_flattened(), seed));
                }
                samples += columns.len() as u64;
                Ok(())
            })?;
            match done {
                Ok(()) => break,
                Err(_renumbered) => (samples, digest) = before,
            }
        }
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
    let mut shards: Vec<SortedSeries> = views.iter().map(|v| SortedSeries::new(v, &wanted)).collect();
    let mut writer: Option<BlockWriter> = None;
    while let Some(labels) = shards.iter().filter_map(|s| s.current.as_ref()).min().cloned() {
        cooperative::yield_now();
        let mut parts: Vec<Vec<Chunk>> = Vec::new();
        for shard in &mut shards {
            if shard.current.as_ref() == Some(&labels) {
                let mut chunks = Vec::new();
                shard.take(mint, last, &mut chunks)?;
                parts.push(chunks);
            }
        }
        parts.retain(|p| !p.is_empty());
        let chunks = match parts.len() {
            0 => continue,
            1 => parts.swap_remove(0),
            _ => merge(parts)?,
        };
        let writer = match &mut writer {
            Some(writer) => writer,
            None => writer.insert(BlockWriter::create(out_dir, id)?),
        };
        writer.add_series(&labels, &chunks)?;
    }
    writer.map(|w| w.finish(mint, maxt, extras)).transpose().map_err(TsdbError::from)
}

/// Merges the chunks of a series that several shards have, which happens after the number of shards changed.
/// Where two have a sample at the same time, the first shard's value is used.
fn merge(parts: Vec<Vec<Chunk>>) -> Result<Vec<Chunk>, TsdbError> {
    let mut all = SampleColumns::default();
    for chunk in parts.iter().flatten() {
        chunk.read(i64::MIN, i64::MAX, &mut all)?;
    }
    let mut order: Vec<usize> = (0..all.len()).collect();
    order.sort_by_key(|&i| all.times[i]);
    order.dedup_by_key(|i| all.times[*i]);
    let mut merged = SampleColumns::default();
    order.into_iter().for_each(|i| merged.push_from(&all, i));
    Ok(encode(&merged, MERGED_SAMPLES))
}

/// Name and value of a label pair.
type CutLabelPair = (Arc<str>, Arc<str>);

/// The series of one shard in label order, recorded at one moment.
struct SortedSeries {
    rule: ChunkRule,
    pages: Vec<Arc<SeriesPage>>,
    pairs: Vec<CutLabelPair>,
    /// Label pair numbers of all series, one series after the other.
    pool: Vec<u32>,
    series: Vec<SeriesPosition>,
    at: usize,
    /// Labels of `series[at]`.
    current: Option<Labels>,
}

struct SeriesPosition {
    id: u64,
    cell: u32,
    /// Start and length of the series' label pairs in `pool`.
    labels: (u32, u32),
}

impl SortedSeries {
    fn new(view: &HeadView, wanted: &CutSeries) -> Self {
        let mut roster = Self {
            rule: view.rule(),
            pages: Vec::new(),
            pairs: Vec::new(),
            pool: Vec::new(),
            series: Vec::new(),
            at: 0,
            current: None,
        };
        {
            let index = view.index.read();
            roster.pages.clone_from(&index.pages);
            let Ok(found) = select_postings(&*index, &wanted.matchers);
            let found = found.iter().map(|ordinal| &index.series[*ordinal as usize]);
            for s in found.filter(|s| s.slot == wanted.slot && s.cell != NO_CELL) {
                let pairs = index.pairs_of(s);
                let labels = (roster.pool.len() as u32, pairs.len() as u32);
                roster.pool.extend_from_slice(pairs);
                roster.series.push(SeriesPosition { id: s.id, cell: s.cell, labels });
            }
            let pair = |p: u32| (index.pairs[p as usize].name.clone(), index.pairs[p as usize].value.clone());
            roster.pairs = roster.needed_pairs(index.pairs.len()).into_iter().map(pair).collect();
        }
        roster.sort();
        roster.load();
        roster
    }

    /// The label pairs that `pool` refers to from now on. Few series get their own numbers, so that a small block does not
    /// cost a sort of all `count` pairs of the head.
    fn needed_pairs(&mut self, count: usize) -> Vec<u32> {
        if self.pool.len() >= count {
            return (0..count as u32).collect();
        }
        let mut used = self.pool.clone();
        used.sort_unstable();
        used.dedup();
        self.pool.iter_mut().for_each(|p| *p = used.partition_point(|other| other < p) as u32);
        used
    }

    /// Sorts by labels: label sets compare pair by pair, so comparing the ranks of the pairs gives the same
    /// order.
    fn sort(&mut self) {
        let mut order: Vec<u32> = (0..self.pairs.len() as u32).collect();
        order.sort_unstable_by(|a, b| self.pairs[*a as usize].cmp(&self.pairs[*b as usize]));
        let mut rank = vec![0u32; order.len()];
        for (r, &p) in order.iter().enumerate() {
            rank[p as usize] = r as u32;
        }
        let pool = &self.pool;
        let ranks = |s: &SeriesPosition| {
            pool[s.labels.0 as usize..][..s.labels.1 as usize].iter().map(|&p| rank[p as usize])
        };
        self.series.sort_unstable_by(|a, b| match ranks(a).cmp(ranks(b)) {
            Ordering::Equal => a.id.cmp(&b.id),
            other => other,
        });
    }

    fn load(&mut self) {
        self.current = self.series.get(self.at).map(|s| {
            let pairs = &self.pool[s.labels.0 as usize..][..s.labels.1 as usize];
            Labels::from_sorted(pairs.iter().map(|&p| {
                let (name, value) = &self.pairs[p as usize];
                (&**name, &**value)
            }))
        });
    }

    /// Adds the current series' chunks, clipped to the range, and moves to the next series.
    fn take(&mut self, mint: i64, last: i64, out: &mut Vec<Chunk>) -> Result<(), TsdbError> {
        let noted = &self.series[self.at];
        let mut found = Vec::new();
        if let Some(page) = self.pages.get(noted.cell as usize / crate::head::series::PAGE) {
            let state = page.cell(noted.cell as usize).lock();
            // The cell may belong to another series by now. Then this one has no samples any more.
            if state.id == noted.id {
                state.read(mint, last, VisibleBatches::ALL, self.rule, &mut found)?;
            }
        }
        for chunk in found {
            push_clipped(chunk, mint, last, out)?;
        }
        self.at += 1;
        self.load();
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
