//! Tells without a request to any peer that a query is too light for an estimate or the cache to be worth asking.
//!
//! It looks only at postings lists. It assumes that peers hold as much as this node, and that a block which is not
//! open here has no greater share of matching series than those that are.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::ClusterView;
use koios_cluster::ownership::replica_placement::FACTOR_MAX;
use koios_model::{Matcher, cooperative};
use koios_query::samples::sample_reader::resolution_of;
use koios_query::traits::run_cancellable;
use koios_query::{PreparedQuery, SelectParams};
use koios_store::BlockPool;

use super::local::{overlap_ms, share_of};
use super::steps_of;
use crate::frontend::Frontend;

/// Few series have samples more often, milliseconds.
const INTERVAL_MIN_MS: f64 = 5_000.0;
/// Finding a series in a block takes about as long as decoding this many samples.
const BLOCK_WORK: f64 = 2_000.0;

/// What a select reads on this node at most.
#[derive(Clone)]
struct SelectBound {
    matchers: Vec<Matcher>,
    range: (i64, i64),
    steps: f64,
    head_series: f64,
    head_samples: f64,
    /// Each with the share of its series that may match.
    blocks: Vec<(Arc<BlockMeta>, f64)>,
}

impl SelectBound {
    /// More than the work is likely to be, if so many heads and buckets are read.
    fn work(&self, heads: f64, buckets: f64) -> f64 {
        let (mut series, mut samples) = (self.head_series, 0.0);
        for (meta, share) in &self.blocks {
            series = series.max(share * meta.stats.num_series as f64);
            samples += share
                * meta.stats.num_samples as f64
                * share_of((meta.min_time, meta.max_time - 1), self.range);
        }
        heads * (self.head_samples + series * self.steps) + buckets * samples
    }

    /// Lowers the shares by the indexes of the open blocks. It may wait for a disk.
    fn read_shares(&mut self, pool: &BlockPool) {
        let share_in = |meta: &BlockMeta| {
            cooperative::yield_now();
            let block = pool.get_if_open(meta.ulid)?;
            let series = block.block().index().matching_at_most(&block.split_matchers(&self.matchers)?)?;
            Some((series as f64 / meta.stats.num_series.max(1) as f64).min(1.0))
        };
        let known = Vec::from_iter(self.blocks.iter().map(|(meta, _)| share_in(meta)));
        // If no open block has the series, they may be all of another one.
        let largest = known.iter().flatten().copied().filter(|share| *share > 0.0).reduce(f64::max);
        for ((_, share), known) in self.blocks.iter_mut().zip(known) {
            *share = known.or(largest).unwrap_or(1.0);
        }
    }
}

/// What a query reads in the cluster at most, judged by this node.
#[derive(Clone, Default)]
pub(crate) struct WorkBound {
    selects: Vec<SelectBound>,
    /// How many times as much as on this node is read in heads, and in buckets.
    heads: f64,
    buckets: f64,
    has_endpoints: bool,
    /// Whether the shares of the blocks were read.
    has_shares: bool,
}

impl WorkBound {
    /// Samples that are decoded and points that are computed.
    fn work(&self) -> f64 {
        self.selects.iter().map(|select| select.work(self.heads, self.buckets)).sum()
    }

    fn reads_blocks(&self) -> bool {
        self.selects.iter().any(|select| !select.blocks.is_empty())
    }

    /// The work in heads, and that of finding the series in each block.
    fn least_work(&self) -> f64 {
        let of_heads = |select: &SelectBound| select.head_samples + select.head_series * select.steps;
        self.selects.iter().map(|s| self.heads * of_heads(s) + s.blocks.len() as f64 * BLOCK_WORK).sum()
    }
}

impl Frontend {
    pub(crate) fn work_bound(&self, view: &ClusterView, query: &PreparedQuery) -> WorkBound {
        let (coordinator, all) = (self.querier.coordinator(), query.plan.selects());
        let data = &coordinator.local_querier;
        let (catalogue, head) = (data.catalogue.load_full(), data.head.time_range());
        // Of the copies in heads, a pushdown reads one.
        let copies = if self.querier.limits().push_down { FACTOR_MAX } else { 1 };
        let mut bound = WorkBound {
            heads: (view.members.len() as f64 / copies as f64).max(1.0),
            buckets: BTreeSet::from_iter(view.members.values().map(|m| &m.record.bucket)).len() as f64,
            ..WorkBound::default()
        };
        let small_work = self.settings.cache_samples_min as f64 / bound.heads / all.len() as f64;
        for select in all {
            let range @ (mint, maxt) = (select.min_time_ms, select.max_time_ms);
            let resolution_ms = resolution_of(select, query.resolution_ms);
            let (steps, samples) = (steps_of(select, query), overlap_ms(head, range) / INTERVAL_MIN_MS);
            for stored in self.visible_selects(select, query) {
                let asked = SelectParams { mint, maxt, ..stored };
                bound.has_endpoints |= coordinator.needs_endpoints(view, &asked);
                let matchers = asked.matchers;
                let cover = catalogue.matching_block_ranges(range, resolution_ms, [&*matchers]);
                let blocks = cover.keys().map(|id| (catalogue.blocks()[id].clone(), 1.0)).collect();
                // One metric of one target has far fewer series than the metric or the target.
                let few = (small_work / (steps + samples)) as usize;
                let head_series = data.series_at_most(Cow::Borrowed(&matchers), few..) as f64;
                let head_samples = head_series * samples;
                bound.selects.push(SelectBound { matchers, range, steps, head_series, head_samples, blocks });
            }
        }
        bound
    }

    /// Whether a query costs less than asking the cache.
    pub(crate) async fn is_small(&self, bound: &mut WorkBound) -> bool {
        let work = self.settings.cache_samples_min as f64;
        !bound.has_endpoints && bound.least_work() < work && self.is_work_below(work, bound).await
    }

    /// Whether a query is very likely to decode and compute fewer samples and points than `work`. Lowers the bound if needed.
    pub(crate) async fn is_work_below(&self, work: f64, bound: &mut WorkBound) -> bool {
        if bound.work() >= work && bound.reads_blocks() && !bound.has_shares {
            let data = &self.querier.coordinator().local_querier;
            let (mut lower, pool) =
                (WorkBound { has_shares: true, ..bound.clone() }, data.block_pool.clone());
            let read = run_cancellable(&*data.pool, move |stop| {
                lower
                    .selects
                    .iter_mut()
                    .take_while(|_| !stop.is_set())
                    .for_each(|one| one.read_shares(&pool));
                lower
            });
            let Ok(lower) = read.await else { return false };
            *bound = lower;
        }
        bound.work() < work
    }
}
