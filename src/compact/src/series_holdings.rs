//! Finds out which series of a block other blocks have too, and writes a block with some of its series.
//!
//! Nodes with buckets of their own have different series in their blocks, so they compare copies by series. A series
//! is held if one replica slot has samples at exactly the same times. Values are not compared, because those of two
//! slots may differ; a staleness marker counts as another sample than a value. Deleted samples do not count.
//! Memory: the samples of one series, and some bytes for each series that is asked for.

use std::collections::HashMap;
use std::path::Path;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockError, BlockMetaExtras, BlockWriter};
use koios_chunk::Chunk;
use koios_model::{BlockId, Labels, cooperative, is_stale};
use serde::{Deserialize, Serialize};

/// A series of a block: hash of its labels, first and last timestamp, digest of its labels and timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesSummary(pub u64, i64, i64, u64);

/// Consecutive series of a block.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SeriesBatch {
    /// Labels of the first series.
    first: Vec<(String, String)>,
    /// Labels of the last series.
    last: Vec<(String, String)>,
    /// The series that have samples.
    pub series: Vec<SeriesSummary>,
    /// Their numbers in the block.
    #[serde(skip)]
    pub numbers: Vec<u32>,
}

/// A timestamp, and whether its sample is a staleness marker.
type SampleTime = (i64, bool);

fn add_times(chunks: &[Chunk], times: &mut Vec<SampleTime>) -> Result<(), BlockError> {
    for chunk in chunks {
        let samples = chunk.stored_values().map_err(|source| BlockError::Chunk { reference: 0, source })?;
        times.extend(samples.into_iter().map(|(t, v)| (t, is_stale(v.value()))));
    }
    Ok(())
}

/// The labels are part of it, because the series of a target have equal times and two may have equal hashes.
fn digest(labels: &Labels, times: &[SampleTime]) -> u64 {
    let mix = |digest: u64, n: u64| (digest ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    let text =
        labels.iter().flat_map(|(name, value)| name.bytes().chain([0]).chain(value.bytes()).chain([0]));
    let samples = times.iter().map(|(t, is_marker)| (*t as u64) << 1 | u64::from(*is_marker));
    text.map(u64::from).chain(samples).fold(1, mix)
}

impl SeriesBatch {
    /// Summarizes the series of `block` with these ascending `numbers`.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn of(block: &Block, numbers: &[u32]) -> Result<Self, BlockError> {
        let pairs = |number: Option<&u32>| -> Result<_, BlockError> {
            let labels = number.map(|n| block.index().series(*n)).transpose()?.map(|entry| entry.labels);
            Ok(labels.unwrap_or_default().iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect())
        };
        let mut batch =
            Self { first: pairs(numbers.first())?, last: pairs(numbers.last())?, ..Self::default() };
        let mut times = Vec::new();
        for &number in numbers {
            cooperative::yield_now();
            let (labels, chunks) = block.series_chunks(number)?;
            times.clear();
            add_times(&chunks, &mut times)?;
            if let Some((first, last)) = times.first().zip(times.last()) {
                batch.series.push(SeriesSummary(labels.hash64(), first.0, last.0, digest(&labels, &times)));
                batch.numbers.push(number);
            }
        }
        Ok(batch)
    }

    /// Whether a block with the time range `[min_time, max_time)` may have samples of these series.
    pub fn overlaps(&self, min_time: i64, max_time: i64) -> bool {
        self.series.iter().any(|SeriesSummary(_, first, last, _)| *first < max_time && min_time <= *last)
    }

    /// For each series, the lowest replica slot in which `blocks` together hold it.
    ///
    /// # Errors
    /// When a block is damaged.
    pub fn holding_slots(&self, blocks: &[Block]) -> Result<Vec<Option<u8>>, BlockError> {
        let mut found = self.find(blocks)?;
        found.sort_unstable();
        let (mut slots, mut times) = (vec![None; self.series.len()], Vec::new());
        for parts in found.chunk_by(|a, b| (a.series, a.slot) == (b.series, b.slot)) {
            cooperative::yield_now();
            let (at, mut labels) = (parts[0].series, Labels::empty());
            let SeriesSummary(_, first, last, wanted) = self.series[at];
            times.clear();
            for part in parts {
                let (own, mut chunks) = blocks[part.block].series_chunks(part.number)?;
                chunks.retain(|c| c.overlaps(first, last));
                add_times(&chunks, &mut times)?;
                labels = own;
            }
            times.retain(|(t, _)| (first..=last).contains(t));
            times.sort_unstable();
            times.dedup();
            if digest(&labels, &times) == wanted {
                slots[at].get_or_insert(parts[0].slot);
            }
        }
        Ok(slots)
    }

    fn find(&self, blocks: &[Block]) -> Result<Vec<FoundSeries>, BlockError> {
        let wanted: HashMap<u64, usize> = self.series.iter().enumerate().map(|(at, s)| (s.0, at)).collect();
        let [first, last] = [&self.first, &self.last]
            .map(|pairs| Labels::from_pairs(pairs.iter().map(|(n, v)| (&**n, &**v))));
        let mut found = Vec::new();
        for (at, block) in blocks.iter().enumerate() {
            let numbers: Vec<u32> = block.index().all_series()?.collect();
            let start = numbers.partition_point(|n| block.index().series(*n).is_ok_and(|s| s.labels < first));
            for &number in &numbers[start..] {
                cooperative::yield_now();
                let labels = block.index().series(number)?.labels;
                if labels > last {
                    break;
                }
                if let Some(&series) = wanted.get(&labels.hash64()) {
                    found.push(FoundSeries { series, slot: block.meta().slot().0, block: at, number });
                }
            }
        }
        Ok(found)
    }
}

/// Where a block has a series that is asked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FoundSeries {
    series: usize,
    slot: u8,
    block: usize,
    number: u32,
}

/// Writes the series of `block` with these ascending `numbers` as block `id` below `parent`. The new block names no
/// sources: a block that names another as its source replaces it, and counts as having all of it.
///
/// # Errors
/// When the block is damaged, or the new one cannot be written.
pub fn write_series(block: &Block, numbers: &[u32], parent: &Path, id: BlockId) -> Result<(), BlockError> {
    let mut writer = BlockWriter::create(parent, id)?;
    for &number in numbers {
        cooperative::yield_now();
        let (labels, chunks) = block.series_chunks(number)?;
        if !chunks.is_empty() {
            writer.add_series(&labels, &chunks)?;
        }
    }
    let meta = block.meta();
    let copy = |t: &ThanosMeta| ThanosMeta {
        extensions: t.extensions.clone(),
        ..ThanosMeta::new(&t.source, t.labels.clone())
    };
    let thanos = meta.thanos.as_ref().map(copy);
    writer.finish(meta.min_time, meta.max_time, BlockMetaExtras { thanos, ..Default::default() }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(dir: &Path, n: u64, slot: u8, series: &[(&str, &[i64])]) -> Block {
        let id = BlockId::from_parts(n, 0);
        let mut writer = BlockWriter::create(dir, id).unwrap();
        for (name, times) in series {
            let samples = times.iter().map(|t| (*t, n as f64));
            let labels = Labels::from_pairs([("__name__", *name)]);
            writer.add_series(&labels, &koios_chunk::encode_floats(samples, 120)).unwrap();
        }
        let thanos = Some(ThanosMeta::new("koios", [("replica", &*slot.to_string())]));
        writer.finish(0, 10, BlockMetaExtras { thanos, ..Default::default() }).unwrap();
        Block::open(&dir.join(id.to_string())).unwrap()
    }

    #[test]
    fn a_series_is_held_if_one_slot_has_all_its_times() {
        let dir = tempfile::tempdir().unwrap();
        let all: &[i64] = &[2, 3, 4];
        let own = block(dir.path(), 1, 0, &["a", "b", "c", "d", "e"].map(|name| (name, all)));
        let others = [
            block(
                dir.path(),
                2,
                1,
                &[("0", all), ("a", &[1, 2, 3, 4, 5]), ("b", &[2, 4]), ("c", &[2, 3]), ("e", all)],
            ),
            block(dir.path(), 3, 1, &[("c", &[3, 4])]),
            block(dir.path(), 4, 0, &[("b", &[3]), ("e", all), ("f", all)]),
        ];
        let numbers: Vec<u32> = own.index().all_series().unwrap().collect();
        let batch = SeriesBatch::of(&own, &numbers).unwrap();
        assert_eq!(batch.holding_slots(&others).unwrap(), [Some(1), None, Some(1), None, Some(0)]);
        let id = BlockId::from_parts(9, 0);
        write_series(&own, &numbers[1..3], dir.path(), id).unwrap();
        let part = Block::open(&dir.path().join(id.to_string())).unwrap();
        assert_eq!(part.meta().compaction.sources, [id]);
        assert_eq!(batch.holding_slots(&[part]).unwrap(), [None, Some(0), Some(0), None, None]);
    }
}
