//! Plans which node is asked for what, from one pinned view.
//!
//! Pure. A fragment is (time range × part of the data × node). Each node that is open is asked for its own data (its
//! head, and what it has not uploaded yet), even while it still joins. Blocks of the coordinator's own bucket are
//! assigned to the nodes on that bucket by rendezvous hashing over the block's id: each has two owners in distinct
//! zones, which keep it loaded. The first one is asked, the second if the first does not answer, then the others.
//! Blocks of other buckets are requested from one node on that bucket. Ejected nodes are asked last: a block goes to
//! the next node in rank at once; a head has no second node and is tried all the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::{ClusterView, Member, NodeRole, owners, ranked};
use koios_model::BlockId;
use koios_store::CatalogueView;
use xxhash_rust::xxh64::xxh64;

use crate::coordinator::completeness::AbsentNode;
use crate::request::fragment::FragmentRequest;

/// A request to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFragment {
    /// The member to which the fragment is sent.
    pub node: Arc<Member>,
    /// The node's own data.
    pub own: bool,
    /// Blocks of the shared bucket.
    pub blocks: Vec<BlockId>,
    /// All blocks of the node's bucket.
    pub whole_bucket: bool,
}

/// The requests of the first round.
#[derive(Clone, Debug, Default)]
pub struct FragmentPlan {
    /// Requests, by node name.
    pub fragments: Vec<NodeFragment>,
    /// Nodes that cannot be asked.
    pub absent: Vec<AbsentNode>,
}

/// Plans the first round. `catalogue` is that of the coordinator's own bucket, from which the blocks in `cover` are
/// read; `ejected` says which nodes should be avoided.
pub fn plan_fragments(
    view: &ClusterView,
    catalogue: &CatalogueView,
    cover: &[BlockId],
    ejected: &dyn Fn(&Member) -> bool,
    range: (i64, i64),
) -> FragmentPlan {
    let mut by_node: BTreeMap<String, NodeFragment> = BTreeMap::new();
    let mut absent = Vec::from_iter(AbsentNode::from_archives(view, catalogue));
    absent.extend(AbsentNode::from_buckets(view, &|_| false));
    absent.extend(AbsentNode::from_other_side(view, &|_| false));
    let my_bucket = view.local_member().map(|m| m.record.bucket.clone()).unwrap_or_default();
    for m in view.members.values() {
        absent.extend(m.record.head.lost.iter().map(|lost| AbsentNode::from_lost_range(m, *lost, catalogue)));
        absent.extend(AbsentNode::from_unstored(view, m));
        if m.serves_own_data() || m.name == view.me {
            if m.name == view.me || may_have_head_data(m, range.1) {
                part(&mut by_node, m).own = true;
            }
        } else if !is_starting(m) || m.record.head.min_time.is_some() {
            absent.push(AbsentNode::from_member(view, m, &format!("is {}", m.shown_state()), catalogue));
        }
    }
    for (m, id) in assign_blocks(view, cover, &my_bucket, ejected) {
        part(&mut by_node, &m).blocks.push(id);
    }
    let is_outdated = super::unread_bucket::is_outdated(view, catalogue, range.0);
    let foreign: BTreeSet<String> = view
        .members
        .values()
        .map(|m| m.record.bucket.clone())
        .filter(|b| !b.is_empty() && (*b != my_bucket || is_outdated))
        .collect();
    for bucket in foreign {
        if let Some(m) = bucket_representatives(view, &bucket, ejected).into_iter().next() {
            part(&mut by_node, &m).whole_bucket = true;
        }
    }
    FragmentPlan { fragments: by_node.into_values().collect(), absent }
}

/// Nodes that can serve a whole bucket, best first. One that still joins is among them: it does not count as absent, and
/// may be the only one on its bucket.
pub fn bucket_representatives(
    view: &ClusterView,
    bucket: &str,
    ejected: &dyn Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let on_it: Vec<Arc<Member>> =
        view.members.values().filter(|m| m.serves_own_data() && m.record.bucket == bucket).cloned().collect();
    let mut representatives = ranked(&on_it, xxh64(bucket.as_bytes(), 0));
    // A node that cannot list the bucket lacks the newest blocks, whose samples leave the heads.
    let newest = |m: &Member| std::cmp::Reverse(m.record.stored_blocks.map(|range| range.until));
    // This node lets a peer read its own bucket only to get these.
    let is_own = view.local_member().is_some_and(|me| me.record.bucket == bucket);
    representatives.sort_by_key(|m| {
        (m.record.has_unread_bucket(), is_own.then(|| newest(m)), !m.can_answer(), ejected(m), newest(m))
    });
    representatives
}

/// Whether a node was asked to read a whole bucket that it shares. It then has more to do than the others.
pub(crate) fn reads_for_others(view: &ClusterView, node: &Member, scope: &FragmentRequest) -> bool {
    scope.whole_bucket
        && view.members.values().any(|m| m.name != node.name && m.record.bucket == node.record.bucket)
}

/// Number of nodes that keep a block loaded, in distinct zones if possible.
pub const BLOCK_OWNERS: usize = 2;

/// Nodes that serve a bucket.
pub fn nodes_on_bucket(view: &ClusterView, bucket: &str) -> Vec<Arc<Member>> {
    view.ready_members(NodeRole::Store).into_iter().filter(|m| m.record.bucket == bucket).collect()
}

/// Those of `stores` that keep a block loaded, best first.
pub fn block_owners(stores: &[Arc<Member>], id: BlockId) -> Vec<Arc<Member>> {
    owners(stores, block_key(id), BLOCK_OWNERS)
}

/// Nodes that can serve a block of the coordinator's bucket, best first: its owners, then the others. A node that is
/// still loading blocks comes after those that have them; ejected ones are last.
pub fn block_candidates(
    view: &ClusterView,
    id: BlockId,
    my_bucket: &str,
    ejected: &dyn Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    candidates(&nodes_on_bucket(view, my_bucket), id, ejected)
}

fn candidates(stores: &[Arc<Member>], id: BlockId, ejected: &dyn Fn(&Member) -> bool) -> Vec<Arc<Member>> {
    let mut candidates = owners(stores, block_key(id), stores.len());
    candidates.sort_by_key(|m| (ejected(m), m.record.warming));
    candidates
}

/// Maximum number of time slices for the blocks of one node.
const SLICES_MAX: i64 = 8;
const DAY_MS: i64 = 86_400_000;

/// Groups blocks by time: by whole days, or several days together if there are many. `start` returns the start time
/// of a block. A block is in one group, even if it reaches into the next, so nothing is requested twice.
pub fn group_by_time(blocks: &[BlockId], start: &dyn Fn(BlockId) -> i64) -> Vec<Vec<BlockId>> {
    let day = |id: BlockId| start(id).div_euclid(DAY_MS);
    let first = blocks.iter().map(|id| day(*id)).min().unwrap_or(0);
    let last = blocks.iter().map(|id| day(*id)).max().unwrap_or(0);
    let days = (last.saturating_sub(first) / SLICES_MAX).saturating_add(1);
    let mut slices: BTreeMap<i64, Vec<BlockId>> = BTreeMap::new();
    for id in blocks {
        slices.entry(day(*id).saturating_sub(first) / days).or_default().push(*id);
    }
    slices.into_values().collect()
}

/// Hash for assigning a block to nodes.
pub fn block_key(id: BlockId) -> u64 {
    xxh64(&id.to_u128().to_be_bytes(), 0)
}

fn assign_blocks(
    view: &ClusterView,
    cover: &[BlockId],
    my_bucket: &str,
    ejected: &dyn Fn(&Member) -> bool,
) -> Vec<(Arc<Member>, BlockId)> {
    let (stores, mut dealt) = (nodes_on_bucket(view, my_bucket), Vec::with_capacity(cover.len()));
    for id in cover {
        let best = candidates(&stores, *id, ejected).into_iter().next();
        // No node is ready: the coordinator reads the block itself.
        if let Some(m) = best.or_else(|| view.local_member().cloned()) {
            dealt.push((m, *id));
        }
    }
    dealt
}

fn part<'a>(by_node: &'a mut BTreeMap<String, NodeFragment>, m: &Arc<Member>) -> &'a mut NodeFragment {
    by_node.entry(m.name.clone()).or_insert_with(|| NodeFragment {
        node: m.clone(),
        own: false,
        blocks: Vec::new(),
        whole_bucket: false,
    })
}

/// The published range of a head is a hint; a node that publishes none is asked.
fn may_have_head_data(m: &Member, maxt: i64) -> bool {
    m.record.may_hold_from().is_none_or(|t| t <= maxt)
}

fn is_starting(m: &Member) -> bool {
    m.is_alive() && !m.record.state.serves_own_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view};
    use koios_cluster::{Liveness, NodeState};

    fn plan(
        view: &ClusterView,
        cover: &[BlockId],
        ejected: &dyn Fn(&Member) -> bool,
        range: (i64, i64),
    ) -> FragmentPlan {
        super::plan_fragments(view, &CatalogueView::default(), cover, ejected, range)
    }

    fn ids(n: u64) -> Vec<BlockId> {
        (0..n).map(|i| BlockId::from_parts(i, u128::from(i))).collect()
    }

    #[test]
    fn another_bucket_is_read_by_a_node_that_knows_its_newest_block() {
        let nodes = [("a", i64::MIN, 30), ("b", 0, 10), ("c", 0, 20)].map(|(name, from, until)| {
            let mut m = member(name, "B");
            m.record.stored_blocks = Some(koios_cluster::TimeRange { from, until });
            m
        });
        let best_first = bucket_representatives(&view("q", nodes.to_vec()), "B", &|_| false);
        assert_eq!(String::from_iter(best_first.iter().map(|m| &*m.name)), "cba");
    }

    #[test]
    fn every_answering_node_gives_its_own_part_and_blocks_are_dealt_once() {
        let v = view("a", vec![member("a", "B"), member("b", "B"), member("c", "B")]);
        let cover = ids(60);
        let f = plan(&v, &cover, &|_| false, (0, 10));
        assert!(f.fragments.iter().all(|p| p.own && !p.whole_bucket) && f.fragments.len() == 3);
        let mut dealt: Vec<BlockId> = f.fragments.iter().flat_map(|p| p.blocks.clone()).collect();
        dealt.sort();
        assert_eq!(dealt, cover);
        assert!(f.fragments.iter().all(|p| p.blocks.len() > 5), "rendezvous spreads them");
        let without_c = plan(&v, &cover, &|m| m.name == "c", (0, 10));
        let c = without_c.fragments.iter().find(|p| p.node.name == "c").unwrap();
        assert!(c.own && c.blocks.is_empty(), "an ejected node still is the only holder of its head");
    }

    #[test]
    fn who_warms_up_is_asked_after_those_who_had_the_blocks() {
        let [a, b, mut c] = ["a", "b", "c"].map(|n| member(n, "B"));
        let dealt = |members: Vec<Member>, ejected: &dyn Fn(&Member) -> bool| -> BTreeMap<BlockId, String> {
            let f = plan(&view("a", members), &ids(60), ejected, (0, 10));
            f.fragments.iter().flat_map(|p| p.blocks.iter().map(|id| (*id, p.node.name.clone()))).collect()
        };
        let before = dealt(vec![a.clone(), b.clone()], &|_| false);
        let after = dealt(vec![a.clone(), b.clone(), c.clone()], &|_| false);
        assert!(after.values().any(|n| n == "c"));
        c.record.warming = true;
        assert_eq!(dealt(vec![a.clone(), b.clone(), c.clone()], &|_| false), before);
        let alone = dealt(vec![a, b, c], &|m| m.name != "c");
        assert!(alone.values().all(|n| n == "c"), "better than one that does not answer");
    }

    #[test]
    fn a_block_has_two_owners_in_distinct_zones_and_the_second_is_next() {
        let zoned = |n: &str, zone: &str| {
            let mut m = member(n, "B");
            m.record.zone = zone.into();
            m
        };
        let all = [("a", "1"), ("b", "1"), ("c", "1"), ("d", "2")].map(|(n, z)| zoned(n, z));
        let v = view("a", all.into());
        let stores = nodes_on_bucket(&v, "B");
        for id in ids(60) {
            let owners: Vec<String> = block_owners(&stores, id).iter().map(|m| m.name.clone()).collect();
            assert!(owners.len() == 2 && owners.contains(&"d".to_owned()), "{owners:?}");
            let asked = |gone: &str| {
                let ranked = block_candidates(&v, id, "B", &|m| m.name == gone);
                assert_eq!(ranked.len(), 4, "any node can serve any block");
                ranked[0].name.clone()
            };
            assert_eq!((asked("nobody"), asked(&owners[0])), (owners[0].clone(), owners[1].clone()));
        }
    }

    #[test]
    fn slices_are_days_and_few() {
        let blocks = ids(100);
        let start = |hours: i64| move |id: BlockId| id.timestamp_ms() as i64 * hours * 3_600_000;
        assert_eq!(group_by_time(&blocks, &start(0)).len(), 1);
        assert_eq!(group_by_time(&blocks[..24], &start(2)).len(), 2, "two days of two-hour blocks");
        for hours in [1, 2, 24, 480, 10_000] {
            let cut = group_by_time(&blocks, &start(hours));
            assert!(cut.len() as i64 <= SLICES_MAX + 1, "{} slices", cut.len());
            assert_eq!(cut.concat(), blocks, "each block once, in the order of time");
        }
        assert!(group_by_time(&[], &start(1)).is_empty());
    }

    #[test]
    fn foreign_buckets_have_one_representative() {
        let v = view("a", vec![member("a", "B"), member("b", "F"), member("c", "F")]);
        let f = plan(&v, &[], &|_| false, (0, 10));
        assert_eq!(f.fragments.iter().filter(|p| p.whole_bucket).count(), 1);
        assert!(!f.fragments.iter().any(|p| p.whole_bucket && p.node.name == "a"));
    }

    #[test]
    fn a_node_that_joins_is_asked_for_a_bucket_that_only_it_has() {
        let joining = |name, bucket| {
            let mut m = member(name, bucket);
            m.record.state = NodeState::Joining;
            m
        };
        let v = view("a", vec![member("a", "B"), joining("b", "F"), joining("c", "G"), member("d", "G")]);
        let asked = plan(&v, &[], &|_| false, (0, 10)).fragments.into_iter().filter(|p| p.whole_bucket);
        assert_eq!(Vec::from_iter(asked.map(|p| p.node.name.clone())), ["b", "d"]);
    }

    #[test]
    fn dead_nodes_are_absent_and_starting_ones_too_when_they_hold_data() {
        let mut dead = member("b", "B");
        dead.liveness = Liveness::Dead { since: 77 };
        let mut starting = member("c", "B");
        starting.record.state = NodeState::Starting;
        let fresh = {
            let mut m = starting.clone();
            m.name = "d".into();
            m
        };
        starting.record.head.min_time = Some(3);
        let mut joining = starting.clone();
        (joining.name, joining.record.state) = ("e".into(), NodeState::Joining);
        let v = view("a", vec![member("a", "B"), dead, starting, fresh, joining]);
        let f = plan(&v, &[], &|_| false, (0, 10));
        assert_eq!(f.absent.iter().map(|a| a.name.as_str()).collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!(
            f.absent[0].until,
            77 + koios_cluster::ownership::replica_placement::RING_GRACE_MS,
            "it may be cut off only"
        );
        let asked: Vec<_> = f.fragments.iter().map(|p| (p.node.name.as_str(), p.own)).collect();
        assert_eq!(asked, [("a", true), ("e", true)], "one that joins has read its log");
    }

    #[test]
    fn a_node_that_lost_its_disk_answers_and_is_absent_for_what_it_lost() {
        let mut b = member("b", "B");
        b.record.head.lost = vec![koios_cluster::TimeRange { from: 5, until: 9 }];
        let mut c = member("c", "B");
        c.record.head.min_time = Some(0);
        c.liveness = Liveness::Dead { since: 77 };
        let f = plan(&view("a", vec![member("a", "B"), b, c]), &[], &|_| false, (0, 10));
        assert_eq!(f.fragments.len(), 2);
        let mut alone = f.absent[..1].to_vec();
        alone[0].unreplicated = vec![(0, 6), (8, i64::MAX)];
        let lost: Vec<_> = crate::coordinator::completeness::missing_ranges(&alone, 0, 100)
            .iter()
            .map(|g| (g.from, g.until))
            .collect();
        assert_eq!(lost, [(5, 6), (8, 9)], "what it alone held is nowhere");
        let gaps = crate::coordinator::completeness::missing_ranges(&f.absent, 0, 100);
        assert_eq!(gaps.iter().map(|g| (g.from, g.until)).collect::<Vec<_>>(), [(5, 9)]);
        assert_eq!(
            crate::coordinator::completeness::missing_ranges(&f.absent[..1], 0, 100),
            [],
            "alone its replicas make up for it"
        );
    }

    #[test]
    fn young_heads_are_not_asked_for_old_times() {
        let mut young = member("b", "B");
        young.record.head.min_time = Some(10_000_000);
        let v = view("a", vec![member("a", "B"), young]);
        assert_eq!(plan(&v, &[], &|_| false, (0, 7_000_000)).fragments.len(), 1);
        assert_eq!(plan(&v, &[], &|_| false, (0, 7_600_000)).fragments.len(), 2);
    }
}
