//! Compares a block with a whole cluster, batch by batch, and leaves the samples that the cluster lacks.
//!
//! The caller asks the cluster. Memory: one batch, and a tombstone for each series of which the cluster has samples.

use koios_block::{Block, BlockError, Interval, Tombstones};

use super::{Lacking, SampleRank, SeriesBatch, Times};

/// Narrows `all` to what another node lacks too.
pub fn intersect(all: &mut [Lacking], other: Vec<Lacking>) {
    for (own, other) in all.iter_mut().zip(other) {
        let Some(other) = other else { continue };
        let common = |a: &Times| {
            let both = other.iter().map(|b| (a.0.max(b.0), a.1.min(b.1)));
            Vec::from_iter(both.filter(|(first, last)| first <= last))
        };
        *own = Some(own.as_ref().map_or_else(|| other.clone(), |own| own.iter().flat_map(common).collect()));
    }
}

/// The comparison of one block.
pub struct BlockComparison {
    block: Block,
    /// The series that are not asked for yet, and those of the last batch.
    waiting: std::vec::IntoIter<u32>,
    asked: Vec<u32>,
    held: Tombstones,
    /// The hashes of the series of which values are lacking so far.
    pub series: Vec<u64>,
    /// The number of these values.
    pub samples: u64,
    /// Whether anything is lacking so far, if only a staleness marker.
    pub lacks_any: bool,
}

impl BlockComparison {
    /// Deleted and expired samples of the block do not count.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn new(block: Block) -> Result<Self, BlockError> {
        let waiting = Vec::from_iter(block.index().all_series()?).into_iter();
        let held = block.tombstones().clone();
        Ok(Self { block, waiting, asked: Vec::new(), held, series: Vec::new(), samples: 0, lacks_any: false })
    }

    /// The next series to ask for. `take` must follow.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn next_batch(&mut self) -> Result<Option<SeriesBatch>, BlockError> {
        while self.waiting.len() > 0 {
            let made = SeriesBatch::of_block(&self.block, self.waiting.as_slice(), false)?;
            self.waiting.nth(made.read - 1);
            if !made.batch.is_empty() {
                self.asked = made.numbers;
                return Ok(Some(made.batch));
            }
        }
        Ok(None)
    }

    /// Takes what the cluster lacks of a batch. Of a series without an answer it lacks everything.
    pub fn take(&mut self, batch: &SeriesBatch, lacking: &[Lacking]) {
        for (at, number) in self.asked.iter().enumerate() {
            let whole = [batch.times_of(at)];
            let ranges = lacking.get(at).and_then(Option::as_deref).unwrap_or(&whole);
            let mut from = whole[0].0;
            for (first, last) in ranges.iter().copied().chain([(whole[0].1.saturating_add(1), 0)]) {
                if from < first {
                    self.held.add(u64::from(*number), Interval { mint: from, maxt: first - 1 });
                }
                from = last.saturating_add(1);
            }
            if ranges.is_empty() {
                continue;
            }
            let is_lacking = |t: i64| ranges.iter().any(|(first, last)| (*first..=*last).contains(&t));
            let values = batch.samples(at).filter(|(t, rank)| *rank > SampleRank::MARKER && is_lacking(*t));
            let count = values.count() as u64;
            self.series.extend((count > 0).then_some(batch.series[at].0));
            self.samples += count;
            self.lacks_any = true;
        }
    }

    /// The block without the samples that the cluster has.
    pub fn finish(mut self) -> Block {
        self.block.set_tombstones(self.held);
        self.block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_lacks_what_all_its_nodes_lack() {
        let mut all = vec![None, None, Some(vec![(1, 5), (8, 9)]), Some(vec![(1, 5)])];
        intersect(&mut all, vec![None, Some(vec![(2, 3)]), Some(vec![(0, 1), (4, 8)]), None]);
        assert_eq!(all, [None, Some(vec![(2, 3)]), Some(vec![(1, 1), (4, 5), (8, 8)]), Some(vec![(1, 5)])]);
    }
}
