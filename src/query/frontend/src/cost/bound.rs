//! Tells without a request to any peer that a query is too light for an estimate to be worth making.
//!
//! It looks only at the sizes of postings lists. It assumes that peers hold as much as this node, and that a block which is not
//! open here has no greater share of matching series than those that are.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::ClusterView;
use koios_cluster::ownership::replica_placement::FACTOR_MAX;
use koios_model::{Matcher, cooperative};
use koios_query::PreparedQuery;
use koios_query::samples::sample_reader::resolution_of;
use koios_query::traits::run_cancellable;
use koios_store::BlockPool;

use super::local::{overlap_ms, share_of};
use super::steps_of;
use crate::frontend::Frontend;

/// Few series have samples more often, milliseconds.
const INTERVAL_MIN_MS: f64 = 5_000.0;

/// What a select reads on this node at most.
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

impl Frontend {
    /// Whether a query is very likely to decode and compute fewer samples and points than `work`.
    pub(crate) async fn is_work_below(&self, work: f64, view: &ClusterView, query: &PreparedQuery) -> bool {
        let data = &self.querier.coordinator().local_querier;
        let (catalogue, head, mut bounds) = (data.catalogue.load_full(), data.head.time_range(), Vec::new());
        for select in query.plan.selects() {
            let range = (select.min_time_ms, select.max_time_ms);
            let resolution_ms = resolution_of(select, query.resolution_ms);
            for matchers in self.visible_selects(select, query).into_iter().map(|one| one.matchers) {
                let cover = catalogue.matching_block_ranges(range, resolution_ms, [&*matchers]);
                let blocks = cover.keys().map(|id| (catalogue.blocks()[id].clone(), 1.0)).collect();
                let head_series = data.head.matching_at_most(&matchers) as f64;
                let (steps, head_samples) =
                    (steps_of(select, query), head_series * overlap_ms(head, range) / INTERVAL_MIN_MS);
                bounds.push(SelectBound { matchers, range, steps, head_series, head_samples, blocks });
            }
        }
        let buckets = BTreeSet::from_iter(view.members.values().map(|m| &m.record.bucket)).len() as f64;
        // Of the copies in heads, a pushdown reads one.
        let copies = if self.querier.limits().push_down { FACTOR_MAX } else { 1 };
        let (heads, pool) = ((view.members.len() as f64 / copies as f64).max(1.0), data.block_pool.clone());
        let is_below =
            move |all: &[SelectBound]| all.iter().map(|one| one.work(heads, buckets)).sum::<f64>() < work;
        if is_below(&bounds) || bounds.iter().all(|bound| bound.blocks.is_empty()) {
            return is_below(&bounds);
        }
        let read = run_cancellable(&*data.pool, move |stop| {
            bounds.iter_mut().take_while(|_| !stop.is_set()).for_each(|bound| bound.read_shares(&pool));
            is_below(&bounds)
        });
        read.await.unwrap_or(false)
    }
}
