//! Merges the series of several blocks by their symbols, and makes only the labels that the engine asks for.
//!
//! The distinct labels of all blocks are ranked by their texts. A series is then a list of ranks, which sorts as its
//! labels do. Replica labels are left out of it. Series that have labels already, such as those of the head, join at
//! the end. Invariant: the engine reads the same series in the same order as from `merge`.

use std::ops::Range;

use koios_chunk::replicas::{Replica, Replicas};
use koios_model::{Labels, METRIC_NAME, SampleColumns, cooperative};
use koios_promql::{EvalError, SeriesReader, SeriesSet};

use crate::samples::merge::{ListContent, MergedList, MergedSeries};
use crate::samples::replica_labels::remove_labels;
use crate::samples::sample_reader::SampleReader;
use crate::samples::symbol_list::{PairTexts, SymbolList};

/// A series without labels: its part of `SymbolSeries::ranks`, and its chunks.
type RankedSeries = (Range<usize>, Replicas);

/// Series in label order, each with all its replicas.
#[derive(Debug, Default)]
pub struct SymbolSeries {
    /// The series. Those that have ranks lack their labels.
    list: MergedList,
    /// For each series, its part of `ranks`.
    parts: Vec<Range<usize>>,
    /// Positions in `pairs`.
    ranks: Vec<u32>,
    /// All distinct labels, sorted.
    pairs: PairTexts,
}

/// What becomes of a label of a block.
#[derive(Clone, Copy)]
enum PairUse {
    /// The result shows it, with this rank.
    Shown(u32),
    /// It tells replicas apart, and has this rank.
    Replica(u32),
    /// An external label takes its place.
    Replaced,
}

impl SymbolSeries {
    /// Whether `reader` changes no labels of these series but replica labels. Tenants other than the default one are
    /// for the caller to rule out.
    pub(crate) fn can_merge(blocks: &[SymbolList], reader: &SampleReader) -> bool {
        let may_name_tenant = |block: &SymbolList| block.slot.is_foreign() || !block.external.is_empty();
        let hides_tenants = reader.tenants.is_some() && blocks.iter().any(may_name_tenant);
        !(hides_tenants || reader.keep_replicas || reader.plain || reader.shard.is_some())
    }

    /// Merges the series of blocks with each other, and with those of `listed`, whose reader applies to all.
    pub(crate) fn new(blocks: Vec<SymbolList>, listed: MergedList) -> Self {
        let (pairs, ranks_of_pairs) = rank_pairs(&blocks);
        let list = MergedList { reader: listed.reader, ..MergedList::default() };
        let (mut merged, mut series) = (Self { list, pairs, ..Self::default() }, Vec::new());
        let mut ranks_of_pairs = ranks_of_pairs.into_iter();
        for block in blocks {
            merged.add_ranks(block, &mut ranks_of_pairs, &mut series);
        }
        let ranks = &merged.ranks;
        series.sort_by(|a, b| ranks[a.0.clone()].cmp(&ranks[b.0.clone()]));
        series.dedup_by(|later, first| {
            cooperative::yield_now();
            let is_same = ranks[later.0.clone()] == ranks[first.0.clone()];
            if is_same {
                first.1.append(std::mem::take(&mut later.1));
            }
            is_same
        });
        merged.join(series, listed.series);
        merged
    }

    /// Adds the series of a block to `out`. `ranks` begins with those of its pairs and its external labels.
    fn add_ranks(
        &mut self,
        block: SymbolList,
        ranks: &mut impl Iterator<Item = u32>,
        out: &mut Vec<RankedSeries>,
    ) {
        let names = self.list.reader.replica_labels.of_slot(block.slot);
        let replicas: Vec<_> = names.iter().map(|name| self.pairs.with_name(name)).collect();
        let replaced: Vec<_> = block.external.iter().map(|(name, _)| self.pairs.with_name(name)).collect();
        let kept = |rank| if has(&replicas, rank) { PairUse::Replica(rank) } else { PairUse::Shown(rank) };
        let stored = ranks.by_ref().take(block.pairs.spans.len());
        let stored = Vec::from_iter(
            stored.map(|rank| if has(&replaced, rank) { PairUse::Replaced } else { kept(rank) }),
        );
        let external = Vec::from_iter(ranks.take(replaced.len()).map(kept));
        let (mut removed, mut removed_before, mut replica) =
            (Vec::new(), Vec::new(), Replica::from(block.slot));
        for (at, chunks) in block.series {
            cooperative::yield_now();
            let from = self.ranks.len();
            removed.clear();
            for pair in block.ids[at].iter().map(|id| &stored[*id as usize]).chain(&external) {
                match *pair {
                    PairUse::Shown(rank) => self.ranks.push(rank),
                    PairUse::Replica(rank) => removed.push(rank),
                    PairUse::Replaced => {}
                }
            }
            if !external.is_empty() {
                self.ranks[from..].sort_unstable();
                removed.sort_unstable();
            }
            if removed.iter().ne(&removed_before) {
                replica.labels_hash = remove_labels(&mut self.pairs.labels(&removed), names);
                removed_before.clone_from(&removed);
            }
            out.push((from..self.ranks.len(), Replicas::new(replica, chunks)));
        }
    }

    /// Merges two sorted lists.
    fn join(&mut self, ranked: Vec<RankedSeries>, listed: Vec<MergedSeries>) {
        let (mut listed, out) = (listed.into_iter().peekable(), &mut self.list.series);
        out.reserve(ranked.len().max(listed.len()));
        // `up` is merged in a way of its own, for which it needs its name.
        let up = self.pairs.with_name(METRIC_NAME).find(|rank| self.pairs.get(*rank).1 == "up");
        for (mut at, replicas) in ranked {
            cooperative::yield_now();
            let ranks = &self.ranks[at.clone()];
            while let Some(earlier) =
                listed.next_if(|series| self.pairs.compare(&series.labels, ranks).is_lt())
            {
                out.push(earlier);
                self.parts.push(0..0);
            }
            let mut series = MergedSeries { labels: Labels::empty(), replicas };
            if let Some(same) = listed.next_if(|series| self.pairs.compare(&series.labels, ranks).is_eq()) {
                series.replicas.append(same.replicas);
                (series.labels, at) = (same.labels, 0..0);
            } else if up.is_some_and(|up| ranks.contains(&up)) {
                (series.labels, at) = (self.pairs.labels(ranks), 0..0);
            }
            series.sort_chunks();
            out.push(series);
            self.parts.push(at);
        }
        out.extend(listed);
        self.parts.resize(out.len(), 0..0);
    }

    /// What the series are made of.
    pub(crate) fn content(&self) -> ListContent {
        self.list.content()
    }

    /// The series with all their labels.
    pub(crate) fn into_list(mut self) -> MergedList {
        for (series, at) in self.list.series.iter_mut().zip(self.parts).filter(|(_, at)| !at.is_empty()) {
            cooperative::yield_now();
            series.labels = self.pairs.labels(&self.ranks[at]);
        }
        self.list
    }
}

fn has(ranges: &[Range<u32>], rank: u32) -> bool {
    ranges.iter().any(|range| range.contains(&rank))
}

/// The distinct labels of all blocks in order, and for each block the ranks of its pairs and then of its external labels.
fn rank_pairs(blocks: &[SymbolList]) -> (PairTexts, Vec<u32>) {
    let all = blocks.iter().flat_map(|block| block.pairs.iter().chain(&block.external));
    let mut all: Vec<((&str, &str), usize)> = all.zip(0..).collect();
    // The pairs of each block are a sorted run, which this sort only merges.
    all.sort_by_key(|(pair, _)| *pair);
    let (mut pairs, mut ranks) = (PairTexts::default(), vec![0; all.len()]);
    for (same, rank) in all.chunk_by(|a, b| a.0 == b.0).zip(0..) {
        cooperative::yield_now();
        pairs.push(same[0].0);
        same.iter().for_each(|(_, pair_index)| ranks[*pair_index] = rank);
    }
    (pairs, ranks)
}

impl SeriesSet for SymbolSeries {
    fn len(&self) -> usize {
        self.parts.len()
    }

    fn is_sorted(&self) -> bool {
        true
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        let wanted = labels.map(|names| names.iter().map(|name| self.pairs.with_name(name)).collect());
        Box::new(RankReader { set: self, wanted, key: Vec::new(), previous: Default::default() })
    }
}

struct RankReader<'a> {
    set: &'a SymbolSeries,
    /// The ranks of the labels that are needed; `None` means all.
    wanted: Option<Vec<Range<u32>>>,
    /// The needed labels of the current series.
    key: Vec<u32>,
    /// Those of the series before, and their label set.
    previous: (Vec<u32>, Labels),
}

impl SeriesReader for RankReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        let set = self.set;
        Ok(match (&set.ranks[set.parts[at].clone()], &self.wanted) {
            ([], _) => set.list.series[at].labels.clone(),
            (ranks, None) => set.pairs.labels(ranks),
            (ranks, Some(wanted)) => {
                self.key.clear();
                self.key.extend(ranks.iter().filter(|rank| has(wanted, **rank)));
                if self.key.iter().ne(&self.previous.0) {
                    self.previous.1 = set.pairs.labels(&self.key);
                    std::mem::swap(&mut self.previous.0, &mut self.key);
                }
                self.previous.1.clone()
            }
        })
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        let list = &self.set.list;
        match list.series[at].read_samples(&list.reader, mint, maxt, out) {
            Ok(()) => self.labels(at),
            Err(e) => Err(EvalError::Source(format!("{}: {e}", self.set.reader(None).labels(at)?))),
        }
    }
}
