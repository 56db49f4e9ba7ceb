//! Which nodes take part in a pushdown, and which blocks each of them reads. Pure.
//!
//! Every node is asked that a select would ask. Another bucket is read by one of its nodes. For rows, the nodes on this
//! node's bucket each read a shard of the series from all its blocks, so that all blocks of a series meet on one node. For
//! chunks, each block is read by its owner.

use std::sync::Arc;

use koios_cluster::ownership::replica_placement::{FACTOR_MAX, write_ring};
use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use koios_store::CatalogueView;

use crate::coordinator::completeness::{AbsentNode, missing_ranges};
use crate::coordinator::fragment_plan::{self, NodeFragment};
use crate::request::copy_groups::Grouping;
use crate::request::fragment::{FragmentRequest, FragmentShard};
use crate::request::pushdown::PushdownRequest;
use crate::request::select_params::SelectParams;

/// Maximum number of shards of the blocks. Each costs a pass over the labels of all matching series.
const SHARDS_MAX: usize = 16;

/// The nodes of one attempt.
pub(super) struct Holders {
    /// Each node with what it is asked for.
    pub nodes: Vec<(Arc<Member>, Arc<PushdownRequest>)>,
    /// The nodes that are not asked although they may have data.
    pub absent: Vec<AbsentNode>,
    pub catalogue: Arc<CatalogueView>,
    /// The blocks of this node's bucket that are read.
    pub blocks: Vec<BlockId>,
    /// Whether several nodes each read a shard of these.
    pub has_shards: bool,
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
    pub wants_rows: bool,
}

impl Holders {
    /// `None` if data may be missing, if the blocks do not allow a pushdown, or if nothing is to be gained.
    pub(super) fn plan(input: &HolderInput<'_>, catalogue: Arc<CatalogueView>) -> Option<Self> {
        let (view, select, range) = (input.view, input.select, (input.select.mint, input.select.maxt));
        let is_silent = |m: &Member| input.silent.iter().any(|silent| silent.name == m.name);
        let avoid = |m: &Member| is_silent(m) || (input.avoid)(m);
        let heads = view.members.values().filter(|m| m.serves_own_data() && !is_silent(m));
        let request =
            PushdownRequest { heads: heads.map(|m| m.head_id()).collect(), ..input.request.clone() };
        let blocks = request.raw_blocks(&catalogue, &select.matchers)?;
        let by_owner = if input.wants_rows { &[][..] } else { &blocks };
        let mut plan = fragment_plan::plan_fragments(view, &catalogue, by_owner, &avoid, range);
        for gone in plan.fragments.extract_if(.., |f| is_silent(&f.node)) {
            plan.absent.push(AbsentNode::from_member(view, &gone.node, "does not respond", &catalogue));
            if !gone.blocks.is_empty() {
                return None;
            }
        }
        let others =
            plan.fragments.iter().filter(|f| f.node.name != view.me && (f.own || f.whole_bucket)).count();
        let shards =
            if input.wants_rows && !blocks.is_empty() { shard_nodes(view, &avoid)? } else { Vec::new() };
        let has_shards = shards.len() > 1;
        if (others == 0 && !has_shards) || !missing_ranges(&plan.absent, range.0, range.1).is_empty() {
            return None;
        }
        for node in &shards {
            if plan.fragments.iter().all(|f| f.node.name != node.name) {
                plan.fragments.push(NodeFragment {
                    node: node.clone(),
                    own: false,
                    blocks: Vec::new(),
                    whole_bucket: false,
                });
            }
        }
        let node = |f: NodeFragment| {
            let mut scope =
                FragmentRequest { blocks: f.blocks, whole_bucket: f.whole_bucket, ..request.scope.clone() };
            if let Some(index) = shards.iter().position(|m| m.name == f.node.name) {
                scope.shard = FragmentShard { index: index as u32, count: shards.len() as u32 };
                scope.blocks.clone_from(&blocks);
            }
            (f.node, Arc::new(PushdownRequest { scope, ..request.clone() }))
        };
        let nodes = plan.fragments.into_iter().map(node).collect();
        Some(Self { nodes, absent: plan.absent, catalogue, blocks, has_shards, others })
    }

    /// Groups of series that can be equal on all nodes that have some of them. With shards of blocks beside heads there
    /// are none.
    pub(super) fn grouping(&self, view: &ClusterView, bits: u8) -> Option<Grouping> {
        match self.others {
            0 => Grouping::new(bits, Vec::new()),
            _ if self.has_shards => None,
            1..FACTOR_MAX => Grouping::new(bits, Vec::new()),
            // At time 0 all dead nodes count. What they were given has not moved.
            _ => Grouping::for_ring(bits, &write_ring(view, 0)),
        }
    }
}

/// The nodes that read the shards of this node's bucket. Without any other, this node reads all.
fn shard_nodes(view: &ClusterView, avoid: &dyn Fn(&Member) -> bool) -> Option<Vec<Arc<Member>>> {
    let me = view.local_member()?;
    let stores = fragment_plan::nodes_on_bucket(view, &me.record.bucket).into_iter();
    let nodes: Vec<_> = stores.filter(|m| !m.record.warming && !avoid(m)).take(SHARDS_MAX).collect();
    Some(if nodes.is_empty() { vec![me.clone()] } else { nodes })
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

    /// Each node with its number of blocks and of shards.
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
            wants_rows: true,
        };
        let nodes = Holders::plan(&input, Arc::new(catalogue))?.nodes.into_iter();
        Some(
            Vec::from_iter(
                nodes.map(|(m, r)| format!("{}:{}/{}", m.name, r.scope.blocks.len(), r.scope.shard.count)),
            )
            .join(" "),
        )
    }

    #[test]
    fn blocks_are_divided_among_those_who_have_loaded_them_and_nothing_may_be_missing() {
        let with = |more: Vec<Member>| [vec![old("a"), old("b"), old("c")], more].concat();
        let (early, late, thirds) = (1_000_000, 99_000_000, Some("a:3/3 b:3/3 c:3/3"));
        assert_eq!(planned(with(vec![]), 3, early, &[]).as_deref(), thirds);
        assert_eq!(planned(with(vec![]), 3, late, &[]).as_deref(), thirds, "heads beside blocks");
        assert_eq!(planned(with(vec![]), 0, late, &[]).as_deref(), Some("a:0/1 b:0/1 c:0/1"));
        let mut warming = old("d");
        warming.record.warming = true;
        assert_eq!(planned(with(vec![warming]), 3, early, &[]).as_deref(), thirds, "it has not loaded them");
        assert_eq!(planned(with(vec![]), 0, early, &[]), None, "nothing to read");
        assert_eq!(planned(with(vec![]), 100, early, &[]), None, "too many to open everywhere");
        let other_bucket = planned(with(vec![member("d", "F")]), 3, early, &[]);
        assert_eq!(other_bucket.as_deref(), Some("a:3/3 d:0/1 b:3/3 c:3/3"));
        let lost = |name| {
            let mut m = old(name);
            m.record.head.holes = vec![koios_cluster::TimeRange { from: 0, until: 9 }];
            m
        };
        assert_eq!(planned(with(vec![lost("d"), lost("e")]), 3, early, &[]), None, "not whole");
        assert_eq!(planned(vec![old("a"), old("ejected")], 3, early, &[]), None, "alone");
        assert_eq!(planned(with(vec![]), 3, 2 * late, &["c"]).as_deref(), Some("a:3/2 b:3/2"));
        assert_eq!(
            planned(with(vec![old("d")]), 3, 2 * late, &["c", "d"]),
            None,
            "they may have both copies"
        );
    }
}
