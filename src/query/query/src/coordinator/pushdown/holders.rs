//! Which nodes take part in a pushdown, and which blocks each of them reads. Pure.
//!
//! Every node is asked that a select would ask. Another bucket is read by one of its nodes, and its blocks are copies like
//! those in a head. Of a bucket that this node shares, each series is read by the node that evaluates it.

use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_store::{BlockRanges, CatalogueView};

use crate::coordinator::completeness::{AbsentNode, missing_ranges};
use crate::coordinator::fragment_plan::{self, NodeFragment};
use crate::coordinator::unread_bucket::{is_outdated, unread_bucket};
use crate::request::fragment::FragmentRequest;
use crate::request::pushdown::{Fallback, PushdownRequest};
use crate::request::select_params::SelectParams;

/// Nodes that read blocks although they have nothing else to read, at most. Each makes a pass over all matching series.
const BLOCK_READERS_MAX: usize = 16;

/// The nodes of one attempt.
pub(in crate::coordinator) struct Holders {
    /// Each node with what it is asked for.
    pub nodes: Vec<(Arc<Member>, Arc<PushdownRequest>)>,
    /// The nodes that are not asked although they may have data.
    pub absent: Vec<AbsentNode>,
    pub catalogue: Arc<CatalogueView>,
    /// The blocks of this node's bucket that are read.
    pub blocks: BlockRanges,
    /// Number of other nodes whose head or bucket may have data.
    pub others: usize,
}

/// What the holders are planned from.
pub(super) struct HolderInput<'a> {
    pub view: &'a ClusterView,
    pub select: &'a SelectParams,
    /// The request without its heads and blocks.
    pub request: &'a PushdownRequest,
    /// Nodes that do not answer.
    pub silent: &'a [Arc<Member>],
    pub avoid: &'a dyn Fn(&Member) -> bool,
}

impl Holders {
    /// `None` if this node would read all.
    pub(super) fn plan(
        input: &HolderInput<'_>,
        catalogue: Arc<CatalogueView>,
    ) -> Result<Option<Self>, Fallback> {
        let (view, select, range) = (input.view, input.select, (input.select.mint, input.select.maxt));
        let is_silent = |m: &Member| input.silent.iter().any(|silent| silent.name == m.name);
        let avoid = |m: &Member| is_silent(m) || (input.avoid)(m);
        let heads = view.members.values().filter(|m| m.serves_own_data() && !is_silent(m));
        let request =
            PushdownRequest { heads: heads.map(|m| m.head_id()).collect(), ..input.request.clone() };
        let (blocks, me) = (
            request.blocks(&catalogue, &select.matchers)?,
            view.local_member().ok_or(Fallback::MissingData)?,
        );
        let mut plan = fragment_plan::plan_fragments(view, &catalogue, &[], &avoid, range);
        for gone in plan.fragments.extract_if(.., |f| is_silent(&f.node)) {
            plan.absent.push(AbsentNode::from_member(view, &gone.node, "does not respond", &catalogue));
            // No other node is asked for its bucket.
            let is_unread = |m: &Member| gone.whole_bucket && m.record.bucket == gone.node.record.bucket;
            plan.absent.extend(AbsentNode::from_buckets(view, &is_unread));
        }
        plan.absent
            .extend(AbsentNode::from_other_side(view, &is_silent).filter(|_| !input.silent.is_empty()));
        if !missing_ranges(&plan.absent, range.0, range.1).is_empty()
            || is_outdated(view, &catalogue, range.0)
            || unread_bucket(view, &catalogue, range, &is_silent).is_some()
        {
            return Err(Fallback::MissingData);
        }
        let others = plan.fragments.iter().filter(|f| f.node.name != view.me).count();
        let mut stores = if blocks.is_empty() {
            Vec::new()
        } else {
            fragment_plan::nodes_on_bucket(view, &me.record.bucket)
        };
        stores.retain(|m| !m.record.warming && !avoid(m));
        let is_shared = stores.iter().any(|m| m.name != view.me);
        if others == 0 && !is_shared {
            return Ok(None);
        }
        for node in stores.iter().take(BLOCK_READERS_MAX).cloned() {
            if plan.fragments.iter().all(|f| f.node.name != node.name) {
                plan.fragments.push(NodeFragment {
                    node,
                    own: false,
                    blocks: Vec::new(),
                    whole_bucket: false,
                });
            }
        }
        let node = |f: NodeFragment| {
            let whole_bucket = f.whole_bucket || (f.node.name == view.me && !is_shared && !blocks.is_empty());
            let reads_shared = is_shared && stores.iter().any(|m| m.name == f.node.name);
            let blocks = blocks.keys().copied().filter(|_| reads_shared).collect();
            let scope = FragmentRequest { blocks, whole_bucket, ..request.scope.clone() };
            (f.node, Arc::new(PushdownRequest { scope, ..request.clone() }))
        };
        let nodes = plan.fragments.into_iter().map(node).collect();
        Ok(Some(Self { nodes, absent: plan.absent, catalogue, blocks, others }))
    }

    /// The most samples that an average series of one of the blocks has in the time of a select; at least 1.
    pub(in crate::coordinator) fn series_samples(&self, select: &SelectParams) -> u64 {
        let samples = self.blocks.keys().map(|id| &self.catalogue.blocks()[id]).map(|meta| {
            let share =
                select.maxt.abs_diff(select.mint) as f64 / meta.max_time.abs_diff(meta.min_time) as f64;
            (share.min(1.0) * meta.stats.num_samples as f64) as u64 / meta.stats.num_series.max(1)
        });
        samples.fold(1, u64::max)
    }

    /// The positions of the nodes that can read the shared bucket. Empty if it has nothing to read.
    pub(super) fn block_readers(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| !self.nodes[*at].1.scope.blocks.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{block_meta, member, pushdown_request, view};

    fn old(name: &str) -> Member {
        let mut m = member(name, "B");
        m.record.head.min_time = Some(100_000_000);
        m
    }

    /// Each node with its number of blocks.
    fn planned(members: Vec<Member>, blocks: u64, maxt: i64, silent: &[&str]) -> Option<String> {
        let (view, select) = (view("a", members), SelectParams { mint: 0, maxt, ..SelectParams::default() });
        let catalogue =
            CatalogueView::new((1..=blocks).map(|n| block_meta(n, None)).collect(), Default::default());
        let input = HolderInput {
            view: &view,
            select: &select,
            request: &PushdownRequest {
                scope: select.fragment(true, Vec::new(), false),
                ..pushdown_request()
            },
            silent: &Vec::from_iter(silent.iter().map(|name| view.members[*name].clone())),
            avoid: &|m| m.name == "ejected",
        };
        let nodes = Holders::plan(&input, Arc::new(catalogue)).ok()??.nodes.into_iter();
        Some(Vec::from_iter(nodes.map(|(m, r)| format!("{}:{}", m.name, r.scope.blocks.len()))).join(" "))
    }

    #[test]
    fn blocks_are_divided_among_those_who_have_loaded_them_and_nothing_may_be_missing() {
        let with = |more: Vec<Member>| [vec![old("a"), old("b"), old("c")], more].concat();
        let (early, late, thirds) = (1_000_000, 99_000_000, Some("a:3 b:3 c:3"));
        assert_eq!(planned(with(vec![]), 3, early, &[]).as_deref(), thirds);
        assert_eq!(planned(with(vec![]), 3, late, &[]).as_deref(), thirds, "heads beside blocks");
        assert_eq!(planned(with(vec![]), 0, late, &[]).as_deref(), Some("a:0 b:0 c:0"));
        let mut warming = old("d");
        warming.record.warming = true;
        assert_eq!(planned(with(vec![warming]), 3, early, &[]).as_deref(), thirds, "it has not loaded them");
        assert_eq!(planned(with(vec![]), 0, early, &[]), None, "nothing to read");
        assert_eq!(planned(with(vec![]), 100, early, &[]).as_deref(), Some("a:100 b:100 c:100"));
        let other_bucket = planned(with(vec![member("d", "F")]), 3, early, &[]);
        assert_eq!(other_bucket.as_deref(), Some("a:3 d:0 b:3 c:3"));
        let lost = |name| {
            let mut m = old(name);
            m.record.head.lost = vec![koios_cluster::TimeRange { from: 0, until: 9 }];
            m
        };
        assert_eq!(planned(with(vec![lost("d"), lost("e")]), 3, early, &[]), None, "not whole");
        assert_eq!(planned(vec![old("a"), old("ejected")], 3, early, &[]), None, "alone");
        assert_eq!(planned(with(vec![]), 3, 2 * late, &["c"]).as_deref(), Some("a:3 b:3"));
        assert_eq!(
            planned(with(vec![old("d")]), 3, 2 * late, &["c", "d"]),
            None,
            "they may have both copies"
        );
    }
}
