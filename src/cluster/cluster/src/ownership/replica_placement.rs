//! Decides which nodes store a pushed series: replicas, quorum and spares. Pure logic without I/O.
//!
//! The key of a series is a hash of its tenant and labels. Its replicas are the best nodes by rendezvous hashing,
//! distinct zones first. The replication factor is three, or the number of nodes in a smaller ring. The ring contains
//! every node that should be there, including dead ones until they are forgotten. So a lost node lowers what is
//! available, never what is required. A replica that cannot take writes now is replaced by the next node in rank,
//! preferably of the same zone.
//!
//! Invariant: a placement that this module returns can reach its quorum in the required number of distinct zones.

use std::sync::Arc;

use koios_model::format::counted;
use xxhash_rust::xxh64::xxh64;

use crate::NodeRole;
use crate::ownership::preferred_nodes;
use crate::ownership::ranked;
use crate::view::cluster_view::{ClusterView, Liveness, Member};

/// Highest replication factor of a pushed series.
pub const FACTOR_MAX: usize = 3;
/// How long a dead node stays in the ring, milliseconds: as long as gossip remembers it.
pub const RING_GRACE_MS: i64 = 600_000;

/// Key of a series for placement, from its tenant and the hash of its labels.
pub fn series_key_of_hash(tenant: &str, hash: u64) -> u64 {
    xxh64(tenant.as_bytes(), hash)
}

/// Replication factor on a ring of `nodes` nodes.
pub fn replication_factor(nodes: usize) -> usize {
    nodes.min(FACTOR_MAX)
}

/// Replicas that must store a sample: a majority. For two replicas it is one, because otherwise writes would stop when
/// either node is down.
pub fn quorum(factor: usize) -> usize {
    if factor == 2 { 1 } else { factor / 2 + 1 }
}

/// Number of distinct zones that a quorum of `copies` replicas must span when the ring has `zones`: a majority, but one
/// of two, for the same reason as in `quorum`. Placement still puts a replica into each zone.
pub fn zone_quorum(copies: usize, zones: usize) -> usize {
    quorum(replication_factor(zones)).min(copies).max(1)
}

/// Number of zones in a ring from which on a quorum always spans two of them.
pub const ZONES_SAFE: usize = 3;

/// Whether acknowledged samples survive the loss of any one zone of this ring.
pub fn survives_zone_loss(ring: &[Arc<Member>]) -> bool {
    zone_quorum(quorum(replication_factor(ring.len())), zones_of(ring)) > 1
}

/// Whether a member should be there: it is in any state but left, and dead for at most `RING_GRACE_MS`. A wrong clock, or its
/// correction, must not end that time: this node would then acknowledge writes alone.
pub fn is_expected(view: &ClusterView, m: &Member, now_ms: i64) -> bool {
    match m.liveness {
        Liveness::Alive => true,
        Liveness::Dead { since } => {
            !m.has_left() && (now_ms - since < RING_GRACE_MS || view.has_wrong_clock())
        }
    }
}

/// The expected nodes with role `receive`. Only a majority leaves out the dead ones: a minority would begin to confirm writes.
pub fn write_ring(view: &ClusterView, now_ms: i64) -> Vec<Arc<Member>> {
    let receivers = view.members.values().filter(|m| m.record.roles.has(NodeRole::Receive) && !m.has_left());
    let is_majority = 2 * receivers.clone().filter(|m| m.is_alive()).count() > receivers.clone().count();
    receivers.filter(|m| !is_majority || is_expected(view, m, now_ms)).cloned().collect()
}

/// Whether a node that is new to `ring` (which includes it) may become ready: more than half of the ring must know it.
/// Otherwise, behind a partition, a new node and a minority could form a quorum. The majority, which never heard of the
/// new node, would miss only one known node and treat its query results as complete. `knows` says which members have
/// published that they see the new node.
pub fn is_known_by_majority(ring: &[Arc<Member>], me: &str, knows: &dyn Fn(&Member) -> bool) -> bool {
    let count = ring.iter().filter(|m| m.name == me || knows(m)).count();
    // A node outside the ring stores no replicas.
    2 * count > ring.len() || ring.iter().all(|m| m.name != me)
}

/// Where one series is written.
#[derive(Clone, Debug)]
pub struct ReplicaPlacement {
    /// Replicas to write to first, best first.
    pub nodes: Vec<Arc<Member>>,
    /// Replacements if one of `nodes` fails, best first.
    pub spares: Vec<Arc<Member>>,
    /// Number of nodes that must have stored a sample before it is acknowledged.
    pub quorum: usize,
    /// Number of distinct zones that these nodes must span.
    pub zones: usize,
}

impl ReplicaPlacement {
    /// Whether replicas on `nodes` are enough to acknowledge a sample.
    pub fn is_quorum<'a>(&self, nodes: impl Iterator<Item = &'a Arc<Member>>) -> bool {
        let mut count = 0;
        let mut zones: Vec<&str> = Vec::with_capacity(FACTOR_MAX);
        for m in nodes {
            count += 1;
            if !zones.contains(&m.record.zone.as_str()) {
                zones.push(&m.record.zone);
            }
        }
        count >= self.quorum && zones.len() >= self.zones
    }
}

/// Too few nodes or zones accept writes. A retry may succeed later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "writes are accepted by {usable} of {} in {}, but a write needs {} in {}. Retry later; /cluster shows which nodes are \
     missing",
    counted(.ring, "receiver"), counted(.zones, "zone"), counted(.quorum, "receiver"), counted(.zones_needed, "zone")
)]
pub struct QuorumUnavailable {
    /// Number of nodes in the ring.
    pub ring: usize,
    /// Number of nodes that accept writes.
    pub usable: usize,
    /// Number of their zones.
    pub zones: usize,
    /// Number of nodes required.
    pub quorum: usize,
    /// Number of zones required.
    pub zones_needed: usize,
}

/// Places the series with hash `key` on `ring`. `usable` says which nodes accept writes now (ready, reachable, disk not
/// full).
///
/// # Errors
/// When fewer usable nodes or zones are left than a quorum needs.
pub fn place_series(
    ring: &[Arc<Member>],
    key: u64,
    usable: &dyn Fn(&Member) -> bool,
) -> Result<ReplicaPlacement, QuorumUnavailable> {
    let order = ranked(ring, key);
    let wanted = replication_factor(ring.len());
    let quorum = quorum(wanted).max(1);
    let zones_needed = zone_quorum(quorum, zones_of(&order));
    let ideal = preferred_nodes(&order, wanted);
    let (mut rest, mut nodes): (Vec<Arc<Member>>, Vec<Option<Arc<Member>>>) = (Vec::new(), Vec::new());
    for m in &order {
        if usable(m) && !ideal.iter().any(|i| i.name == m.name) {
            rest.push(m.clone());
        }
    }
    for m in &ideal {
        nodes.push(usable(m).then(|| m.clone()));
    }
    for at in 0..ideal.len() {
        if nodes[at].is_none() {
            let held: Vec<Arc<Member>> = nodes.iter().flatten().cloned().collect();
            nodes[at] = next_spare(&mut rest, &ideal[at].record.zone, &held);
        }
    }
    let set = ReplicaPlacement {
        nodes: nodes.into_iter().flatten().collect(),
        spares: rest,
        quorum,
        zones: zones_needed,
    };
    if set.is_quorum(set.nodes.iter().chain(&set.spares)) {
        return Ok(set);
    }
    let usable: Vec<Arc<Member>> = set.nodes.iter().chain(&set.spares).cloned().collect();
    Err(QuorumUnavailable {
        ring: ring.len(),
        usable: usable.len(),
        zones: zones_of(&usable),
        quorum,
        zones_needed,
    })
}

/// Takes the best spare to replace a node of `zone`, in addition to the replicas in `held`: one of the same zone, else
/// of a zone without a replica, else any; each in rank order.
pub fn next_spare(spares: &mut Vec<Arc<Member>>, zone: &str, held: &[Arc<Member>]) -> Option<Arc<Member>> {
    let same = || spares.iter().position(|m| m.record.zone == zone);
    let fresh = || spares.iter().position(|m| held.iter().all(|h| h.record.zone != m.record.zone));
    let at = same().or_else(fresh).or(if spares.is_empty() { None } else { Some(0) })?;
    Some(spares.remove(at))
}

fn zones_of(nodes: &[Arc<Member>]) -> usize {
    let mut zones: Vec<&str> = nodes.iter().map(|m| m.record.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    zones.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::owners;
    use crate::testing::member;
    use proptest::prelude::*;

    fn nodes(zones: &[&str]) -> Vec<Arc<Member>> {
        zones.iter().enumerate().map(|(i, z)| Arc::new(member(&format!("n{i}"), z, 1))).collect()
    }

    fn names(list: &[Arc<Member>]) -> Vec<&str> {
        list.iter().map(|m| m.name.as_str()).collect()
    }

    #[test]
    fn factor_and_quorum_follow_the_size_of_the_ring() {
        let table: Vec<(usize, usize)> =
            (1..6).map(|n| (replication_factor(n), quorum(replication_factor(n)))).collect();
        assert_eq!(table, [(1, 1), (2, 1), (3, 2), (3, 2), (3, 2)]);
        assert!(place_series(&[], 1, &|_| true).is_err());
    }

    #[test]
    fn a_healthy_ring_gives_its_owners() {
        let ring = nodes(&["a", "a", "b", "b", "c"]);
        for key in 0..200 {
            let set = place_series(&ring, key, &|_| true).unwrap();
            assert_eq!(names(&set.nodes), names(&owners(&ring, key, 3)));
            assert_eq!((set.quorum, set.zones, set.spares.len()), (2, 2, 2));
        }
    }

    #[test]
    fn the_next_of_the_same_zone_stands_in_and_a_lost_zone_is_not_demanded_less() {
        let ring = nodes(&["a", "a", "b", "b", "c", "c"]);
        for key in 0..200 {
            let best = place_series(&ring, key, &|_| true).unwrap().nodes[0].clone();
            let set = place_series(&ring, key, &|m| m.name != best.name).unwrap();
            assert_eq!(set.nodes[0].record.zone, best.record.zone);
            assert_ne!(set.nodes[0].name, best.name);
        }
        assert!(place_series(&ring, 1, &|m| m.record.zone != "a").is_ok());
        let why = place_series(&ring, 1, &|m| m.record.zone == "c").unwrap_err();
        assert_eq!((why.usable, why.zones, why.quorum, why.zones_needed), (2, 1, 2, 2));
        let two_zones = nodes(&["a", "a", "b"]);
        assert!(place_series(&two_zones, 1, &|m| m.record.zone == "a").is_ok(), "one of two zones goes on");
        let one_zone = nodes(&["a", "a", "a"]);
        let set = place_series(&one_zone, 1, &|m| m.name != "n0").unwrap();
        assert_eq!((set.nodes.len(), set.zones), (2, 1));
        assert!(place_series(&one_zone, 1, &|m| m.name == "n0").is_err(), "one copy of three is not enough");
        assert!(place_series(&nodes(&["a", "b"]), 1, &|m| m.name == "n0").is_ok(), "one of a pair is");
    }

    #[test]
    fn three_zones_outlive_one_of_them() {
        let outlives = |zones: &[&str]| survives_zone_loss(&nodes(zones));
        assert!(outlives(&["a", "b", "c"]) && outlives(&["a", "a", "b", "b", "c"]));
        assert!(!outlives(&["a", "a", "b", "b"]) && !outlives(&["a", "b"]) && !outlives(&["", "", ""]));
        assert!(!outlives(&[]));
        let fewest = (1..6).find(|n| outlives(&["a", "b", "c", "d", "e"][..*n]));
        assert_eq!(fewest, Some(ZONES_SAFE));
    }

    #[test]
    fn the_dead_count_until_they_are_forgotten() {
        let mut members = nodes(&["a", "b", "c", "d"]).iter().map(|m| (**m).clone()).collect::<Vec<_>>();
        members[0].liveness = Liveness::Dead { since: 1_000 };
        members[1].liveness = Liveness::Dead { since: 1_000 };
        members[1].record.state = crate::gossip::gossip_keys::NodeState::Leaving;
        let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
        let view = ClusterView { members, ..ClusterView::default() };
        assert_eq!(names(&write_ring(&view, 2_000)), ["n0", "n2", "n3"]);
        assert_eq!(names(&write_ring(&view, 1_000 + RING_GRACE_MS)), ["n2", "n3"]);
        let mut minority = view.clone();
        Arc::make_mut(minority.members.get_mut("n3").unwrap()).liveness = Liveness::Dead { since: 1_000 };
        assert_eq!(names(&write_ring(&minority, 1_000 + RING_GRACE_MS)), ["n0", "n2", "n3"]);
        let mut view = ClusterView { me: "n2".into(), ..view };
        Arc::make_mut(view.members.get_mut("n2").unwrap()).record.trouble =
            Some(crate::view::trouble::Trouble::Clock);
        assert_eq!(names(&write_ring(&view, 1_000 + RING_GRACE_MS)), ["n0", "n2", "n3"]);
    }

    #[test]
    fn a_new_node_is_known_by_more_than_half() {
        let all = nodes(&["a", "a", "a", "a"]);
        assert!(is_known_by_majority(&all[..1], "n0", &|_| false), "the first of a cluster");
        assert!(
            is_known_by_majority(&[], "n0", &|_| false) && is_known_by_majority(&all[1..], "n0", &|_| false),
            "not in the ring"
        );
        assert!(is_known_by_majority(&all[..2], "n0", &|m| m.name == "n1"));
        assert!(!is_known_by_majority(&all[..2], "n0", &|_| false));
        assert!(!is_known_by_majority(&all, "n0", &|m| m.name == "n1"), "two of four");
        assert!(is_known_by_majority(&all, "n0", &|m| m.name != "n3"));
    }

    proptest! {
        #[test]
        fn placed_means_reachable_and_distinct(
            zones in proptest::collection::vec(0u8..4, 1..8), down in any::<u8>(), key in any::<u64>(),
        ) {
            let text: Vec<String> = zones.iter().map(|z| format!("z{z}")).collect();
            let ring = nodes(&text.iter().map(String::as_str).collect::<Vec<_>>());
            let up = |m: &Member| down >> m.name[1..].parse::<u8>().unwrap() & 1 == 0;
            let alive: Vec<_> = ring.iter().filter(|m| up(m)).cloned().collect();
            let (w, all_zones) = (quorum(replication_factor(ring.len())), zones_of(&ring));
            let possible = alive.len() >= w && zones_of(&alive) >= zone_quorum(w, all_zones);
            match place_series(&ring, key, &up) {
                Ok(set) => {
                    prop_assert!(possible);
                    let mut all = names(&set.nodes);
                    all.extend(names(&set.spares));
                    all.sort_unstable();
                    let count = all.len();
                    all.dedup();
                    prop_assert_eq!(all.len(), count);
                    prop_assert_eq!(count, alive.len());
                    prop_assert_eq!(set.nodes.len(), replication_factor(ring.len()).min(alive.len()));
                    prop_assert!(set.is_quorum(set.nodes.iter()) || !set.spares.is_empty());
                }
                Err(_) => prop_assert!(!possible),
            }
        }
    }
}
