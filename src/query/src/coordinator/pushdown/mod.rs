//! Pushdown: nodes evaluate parts of a query where the samples are, if that does not change the result.
//!
//! Owns the conditions. No series may have a replica label. For recent samples, which are in no block, see `heads`. Otherwise all relevant samples must
//! be in blocks of the shared bucket: no head and no other bucket may have any, and no node may be absent. Then every
//! node on the bucket that has loaded its blocks evaluates a shard of the series over all of these blocks, so all
//! replicas of a series are merged on one node. `koios_promql` says which parts of a query can be pushed down. After
//! any failure (a node declines, is late, or does not know the call; a block appeared meanwhile) the coordinator
//! fetches chunks as usual.

mod copy_choice;
mod head_client;
mod heads;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use koios_promql::{PushdownPart, PushdownRows, QueryParams};
use koios_store::CatalogueView;

use crate::coordinator::completeness::missing_ranges;
use crate::coordinator::fragment_plan;
use crate::coordinator::select::Coordinator;
use crate::request::fragment::{FragmentRequest, FragmentShard, SeriesForm};
use crate::request::pushdown::{PushdownRequest, steps};
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;
use crate::stats::count;

/// Maximum number of blocks that every node opens for one request.
const BLOCKS_MAX: usize = 64;
/// Maximum number of nodes for one request.
const HOLDERS_MAX: usize = 16;
/// Approximate size of a sample in a chunk, and of the smallest chunk that is fetched for a series, bytes.
const SAMPLE_BYTES: i64 = 2;
const CHUNK_BYTES: i64 = 200;
/// Typical scrape interval, milliseconds.
const INTERVAL_MS: i64 = 15_000;

/// Whether the rows are probably smaller than the chunks they are computed from.
fn may_be_smaller(params: &QueryParams, range: (i64, i64)) -> bool {
    let samples = range.1.saturating_sub(range.0) / INTERVAL_MS;
    steps(params).saturating_mul(8) < samples.saturating_mul(SAMPLE_BYTES).max(CHUNK_BYTES)
}

fn covering_blocks(catalogue: &CatalogueView, select: &SelectParams) -> Vec<BlockId> {
    let mut cover = catalogue.covering_blocks(select.mint, select.maxt);
    cover.retain(|id| !catalogue.is_of_other_tenant(*id, &select.matchers));
    cover
}

/// The nodes that evaluate a part; none if anything but blocks of the shared bucket may be relevant.
fn pushdown_nodes(
    view: &ClusterView,
    catalogue: &CatalogueView,
    cover: &[BlockId],
    range: (i64, i64),
    avoid: &dyn Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let Some(me) = view.local_member() else { return Vec::new() };
    let first = fragment_plan::plan_fragments(view, catalogue, cover, avoid, range);
    let only_blocks = |f: &fragment_plan::NodeFragment| f.node.name == view.me || !(f.own || f.whole_bucket);
    let blocks_only = first.fragments.iter().all(only_blocks) && (1..=BLOCKS_MAX).contains(&cover.len());
    if !blocks_only || !missing_ranges(&first.absent, range.0, range.1).is_empty() {
        return Vec::new();
    }
    let stores = fragment_plan::nodes_on_bucket(view, &me.record.bucket).into_iter();
    let mut nodes: Vec<Arc<Member>> =
        stores.filter(|m| !m.record.warming && !avoid(m)).take(HOLDERS_MAX).collect();
    if nodes.len() < 2 {
        nodes.clear();
    }
    nodes
}

impl Coordinator {
    /// Has other nodes evaluate a part of a query; `None` means that its chunks have to be fetched. Also returns the
    /// part that the rows stand for: if groups cannot be joined, it is the same part with a row for each series.
    pub async fn push_down(
        &self,
        view: &Arc<ClusterView>,
        query: &str,
        params: &QueryParams,
        what: &PushdownPart,
        select: &SelectParams,
    ) -> Option<(PushdownPart, Vec<PushdownRows>)> {
        let mut rows = self.rows(view, query, params, what, select).await?;
        let mut what = what.clone();
        if rows.as_ref().is_some_and(|rows| !what.joins(rows)) {
            what = what.whole();
            rows = self.rows(view, query, params, &what, select).await?;
        }
        count(if rows.is_some() { &self.stats.pushed } else { &self.stats.push_declined });
        rows.map(|rows| (what, rows))
    }

    /// Rows of a part from all nodes that have its samples. The outer `None` means that it was not tried.
    async fn rows(
        &self,
        view: &Arc<ClusterView>,
        query: &str,
        params: &QueryParams,
        what: &PushdownPart,
        select: &SelectParams,
    ) -> Option<Option<Vec<PushdownRows>>> {
        let catalogue = self.local_querier.catalogue.load_full();
        let cover = covering_blocks(&catalogue, select);
        let fits = what.partial || may_be_smaller(params, (select.mint, select.maxt));
        if select.exclude_local
            || !catalogue.was_read()
            || !fits
            || self.has_replica_labels(view, select).await
        {
            return None;
        }
        let request = PushdownRequest {
            scope: select.fragment(false, Vec::new(), false),
            query: query.to_owned(),
            params: params.clone(),
            what: what.clone(),
            only_if_smaller: !what.partial,
            tenant: select.reader.tenants.clone(),
            heads: view.members.values().filter(|m| m.serves_own_data()).map(|m| m.head_id()).collect(),
        };
        if request.blocks_beside_heads(&catalogue, (select.mint, select.maxt)).is_empty() {
            self.push_heads(view, &request, select).await
        } else {
            self.push_blocks(view, &catalogue, cover, &request, select).await
        }
    }

    /// Whether matching series may have replica labels. Their replicas are then on different nodes and in different
    /// shards, and have to be merged here.
    async fn has_replica_labels(&self, view: &Arc<ClusterView>, select: &SelectParams) -> bool {
        let names = select.reader.replica_labels.of_own_series();
        let found = join_all(names.iter().map(|name| self.fetch_label_values(view, select, name))).await;
        !found.iter().all(|one| one.as_ref().is_ok_and(|(values, gaps)| values.is_empty() && gaps.is_empty()))
    }

    /// Rows from blocks of the shared bucket. The outer `None` means that it was not tried.
    async fn push_blocks(
        &self,
        view: &Arc<ClusterView>,
        catalogue: &CatalogueView,
        cover: Vec<BlockId>,
        request: &PushdownRequest,
        select: &SelectParams,
    ) -> Option<Option<Vec<PushdownRows>>> {
        // How replicas of other producers and downsampled chunks are read depends on the whole query.
        if cover
            .iter()
            .any(|id| catalogue.blocks().get(id).is_none_or(|m| m.is_foreign() || m.resolution() > 0))
        {
            return None;
        }
        let avoid = |m: &Member| self.should_avoid(m);
        let nodes = pushdown_nodes(view, catalogue, &cover, (select.mint, select.maxt), &avoid);
        if nodes.is_empty() {
            return None;
        }
        let head = select.fragment(true, Vec::new(), false);
        let own = self.local_querier.select(&head, select.matchers.clone(), SeriesForm::Labels).await.ok()?;
        if !own.series.is_empty() || !own.missing.is_empty() {
            return None;
        }
        let count = nodes.len() as u32;
        let calls = nodes.into_iter().zip(0..).map(|(node, index)| {
            let scope = FragmentRequest {
                shard: FragmentShard { index, count },
                timeout: select.timeout / 2,
                ..select.fragment(false, cover.clone(), false)
            };
            let request = PushdownRequest { scope, ..request.clone() };
            async move {
                let begun = self.hedger.now_us();
                let rows = self.push_down_to(view, &node, &request, select.timeout).await?;
                let cost = SourceCost::of_rows(&rows, &request.scope.blocks, self.micros_since(begun));
                select.trace.add(&node.name, "pushdown", cost);
                Some(rows)
            }
        });
        let rows: Option<Vec<PushdownRows>> = join_all(calls).await.into_iter().collect();
        // A new block may have samples that a head dropped meanwhile.
        let same = covering_blocks(&self.local_querier.catalogue.load(), select) == cover;
        Some(rows.filter(|_| same))
    }

    async fn push_down_to(
        &self,
        view: &ClusterView,
        node: &Member,
        request: &PushdownRequest,
        timeout: Duration,
    ) -> Option<PushdownRows> {
        // If this fails there must be time left to fetch chunks.
        let timeout = timeout / 2;
        let result = if node.name == view.me {
            tokio::time::timeout(timeout, self.local_querier.evaluate(request))
                .await
                .ok()?
                .map_err(|e| e.to_string())
        } else {
            let response = self.evaluate_at(node, view.ring_hash(), request, timeout).await;
            response.map_err(|e| e.message().to_owned())
        };
        result
            .and_then(|evaluated| evaluated)
            .map_err(|why| {
                tracing::debug!(node = node.name, err = why, "pushdown not possible; fetching chunks instead")
            })
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view};

    fn old(name: &str) -> Member {
        let mut m = member(name, "B");
        m.record.head.min_time = Some(100_000_000);
        m
    }

    #[test]
    fn only_blocks_that_all_holders_see_and_nothing_else_matters() {
        let cover: Vec<BlockId> = (0..3).map(|i| BlockId::from_parts(i, 1)).collect();
        let count = |members: Vec<Member>, cover: &[BlockId], maxt| {
            let (view, catalogue) = (view("a", members), CatalogueView::default());
            pushdown_nodes(&view, &catalogue, cover, (0, maxt), &|m| m.name == "ejected").len()
        };
        let all = || vec![old("a"), old("b"), old("c")];
        assert_eq!(count(all(), &cover, 1_000_000), 3);
        let mut warming = old("d");
        warming.record.warming = true;
        assert_eq!(count([all(), vec![warming]].concat(), &cover, 1_000_000), 3, "it has not loaded them");
        assert_eq!(count(all(), &cover, 99_000_000), 0, "heads may hold some of it");
        assert_eq!(count(all(), &[], 1_000_000), 0, "nothing to read");
        let many: Vec<BlockId> = (0..100).map(|i| BlockId::from_parts(i, 1)).collect();
        assert_eq!(count(all(), &many, 1_000_000), 0, "too many to open everywhere");
        let foreign = Member { name: "d".into(), ..member("d", "F") };
        assert_eq!(count([all(), vec![foreign]].concat(), &cover, 1_000_000), 0, "another bucket");
        let mut lost = old("d");
        lost.record.head.holes = vec![koios_cluster::TimeRange { from: 0, until: 9 }];
        let mut lost_too = lost.clone();
        lost_too.name = "e".into();
        assert_eq!(count([all(), vec![lost, lost_too]].concat(), &cover, 1_000_000), 0, "not whole");
        assert_eq!(count(vec![old("a"), old("ejected")], &cover, 1_000_000), 0, "alone");
    }

    #[test]
    fn rows_are_wanted_where_they_are_few() {
        let hour = (0, 3_600_000);
        assert!(may_be_smaller(&QueryParams::instant(3_600_000), hour));
        assert!(may_be_smaller(&QueryParams::range(0, 3_600_000, 120_000), hour));
        assert!(!may_be_smaller(&QueryParams::range(0, 3_600_000, 15_000), hour));
    }
}
