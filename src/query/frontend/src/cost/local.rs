//! What one selector would read on one node.
//!
//! Series are counted in the postings: of the head, and of a few blocks, which stand for their neighbours in time. The
//! query needs these postings too, so they are fetched once. Samples and bytes of a series are the average of its block,
//! or of a few series of the head. No chunk of a block is read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_block::BlockMeta;
use koios_chunk::Chunk;
use koios_model::Matcher;
use koios_query::traits::run_cancellable;
use koios_query::{HeadReader, LocalQuerier};
use koios_store::served_block::match_external_labels;
use koios_store::{ExternalLabelMode, FetchTurn, PrefetchDepth, PrefetchRequest};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ReadSize;

/// Blocks whose postings are read.
const BLOCKS_READ: usize = 8;
/// Series of the head whose chunks are measured.
const SERIES_READ: usize = 32;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CostRequest {
    pub selector: String,
    pub range: (i64, i64),
    pub resolution_ms: i64,
    pub head: bool,
    /// `None` for all blocks of the node's bucket.
    pub blocks: Option<BTreeSet<u128>>,
    pub timeout_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeCost {
    /// For the head and each block, its inclusive time range and what is read.
    parts: Vec<((i64, i64), ReadSize)>,
    pub is_complete: bool,
}

impl NodeCost {
    /// All samples and bytes, and the most series at one time.
    pub(super) fn total(nodes: impl Iterator<Item = Self>) -> ReadSize {
        let (mut total, mut changes) = (ReadSize::default(), Vec::new());
        for ((from, until), size) in nodes.flat_map(|node| node.parts) {
            total.add(ReadSize { series: 0, ..size });
            changes.extend([(from, size.series as i64), (until.saturating_add(1), -(size.series as i64))]);
        }
        changes.sort_unstable();
        let mut series = 0;
        for (_, change) in changes {
            series += change;
            total.series = total.series.max(series.max(0) as u64);
        }
        total
    }
}

/// Milliseconds that two inclusive ranges have in common.
pub(super) fn overlap_ms(a: (i64, i64), b: (i64, i64)) -> f64 {
    (a.1.min(b.1) as f64 - a.0.max(b.0) as f64 + 1.0).max(0.0)
}

/// The share of `whole` that lies in `range`.
pub(super) fn share_of(whole: (i64, i64), range: (i64, i64)) -> f64 {
    overlap_ms(whole, range) / overlap_ms(whole, whole).max(1.0)
}

fn head_size(head: &dyn HeadReader, matchers: &[Matcher], range: (i64, i64)) -> Result<ReadSize, String> {
    let mut read = 0;
    let mut add = |_: &[Chunk]| {
        read += 1;
        read <= SERIES_READ
    };
    let some = head.select(&[matchers], range.0, range.1, &mut add).map_err(|e| e.to_string())?;
    let read = some.series.len();
    let series = if read <= SERIES_READ { read } else { head.matching(matchers) };
    let (mut samples, mut bytes) = (0.0, 0.0);
    for chunk in &some.chunks {
        samples +=
            chunk.sample_count().unwrap_or(0) as f64 * share_of((chunk.min_time, chunk.max_time), range);
        bytes += chunk.data.len() as f64;
    }
    let factor = series as f64 / read.max(1) as f64;
    Ok(ReadSize { series: series as u64, samples: (samples * factor) as u64, bytes: (bytes * factor) as u64 })
}

/// The share of the series of a block that match, and its bytes for each sample.
async fn read_postings(
    data: &LocalQuerier,
    meta: &BlockMeta,
    matchers: Arc<[Matcher]>,
    until: Instant,
) -> Option<(f64, f64)> {
    let postings_only = PrefetchRequest {
        matchers: matchers.clone(),
        label_mode: ExternalLabelMode::WithoutClusterLabels,
        depth: PrefetchDepth::Series,
        only: None,
        series_limit: usize::MAX,
        picked_max: 0,
        series_max: u64::MAX,
        bytes_max: u64::MAX,
    };
    let block = data.block_pool.get_until(meta.ulid, until).await.ok()?;
    let (block, _) = data
        .block_pool
        .prefetch_until(&block, &postings_only, (meta.min_time, meta.max_time), until)
        .await
        .ok()?;
    let bytes = block.block().bytes() as f64 / meta.stats.num_samples.max(1) as f64;
    let count = run_cancellable(&*data.pool, move |_| {
        Some(block.block().index().select(&block.split_matchers(&matchers)?).ok()?.len())
    });
    Some((count.await.ok()?? as f64 / meta.stats.num_series.max(1) as f64, bytes))
}

impl CostRequest {
    /// The blocks to read, in the order of time.
    fn metas(&self, data: &LocalQuerier, matchers: &[Matcher]) -> Vec<Arc<BlockMeta>> {
        let catalogue = data.catalogue.load();
        let cover = catalogue.matching_block_ranges(self.range, self.resolution_ms, [matchers]).into_keys();
        let asked =
            cover.filter(|id| self.blocks.as_ref().is_none_or(|blocks| blocks.contains(&id.to_u128())));
        let mut metas: Vec<_> = asked.filter_map(|id| catalogue.blocks().get(&id).cloned()).collect();
        metas.retain(|meta| {
            match_external_labels(&data.block_pool.own_blocks().visible_labels(meta), matchers).is_some()
        });
        metas.sort_by_key(|meta| meta.min_time);
        metas
    }

    pub async fn answer(&self, data: &LocalQuerier) -> Result<NodeCost, String> {
        let matchers: Arc<[Matcher]> =
            koios_promql::parse_selector(&self.selector).map_err(|e| e.to_string())?.into();
        let until = tokio::time::sleep(Duration::from_millis(self.timeout_ms)).deadline();
        let mut cost = NodeCost { parts: Vec::new(), is_complete: true };
        let (head, range, held) = (data.head.clone(), self.range, data.head.time_range());
        if self.head && overlap_ms(held, range) > 0.0 {
            let matchers = matchers.clone();
            let size = run_cancellable(&*data.pool, move |_| head_size(&*head, &matchers, range));
            cost.parts.push((held, size.await.map_err(|e| e.to_string())??));
        }
        let metas = self.metas(data, &matchers);
        let groups = metas.chunks(metas.len().div_ceil(BLOCKS_READ).max(1));
        let largest =
            groups.clone().filter_map(|group| group.iter().max_by_key(|meta| meta.stats.num_samples));
        let reads: Vec<_> = largest.map(|meta| read_postings(data, meta, matchers.clone(), until)).collect();
        for (found, group) in FetchTurn::default().scope(join_all(reads)).await.into_iter().zip(groups) {
            cost.is_complete &= found.is_some();
            let (share, bytes) = found.unwrap_or_default();
            for meta in group {
                let (held, series) = (
                    (meta.min_time, meta.max_time - 1),
                    (share * meta.stats.num_series as f64).round() as u64,
                );
                let samples = (share * meta.stats.num_samples as f64 * share_of(held, range)).round();
                cost.parts.push((
                    held,
                    ReadSize { series, samples: samples as u64, bytes: (samples * bytes) as u64 },
                ));
            }
        }
        Ok(cost)
    }
}
