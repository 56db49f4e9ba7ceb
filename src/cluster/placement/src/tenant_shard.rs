//! Keeps the pushed series of a tenant to some of the nodes (shuffle sharding). Pure.
//!
//! Nodes are ranked by rendezvous hashing over the tenant's name and taken from the zones in turn. So tenants have different
//! shards, a node that comes or goes changes at most one node of a shard, and a larger shard contains the smaller one.
//! Queries never rely on a shard, so nodes may disagree about it, and it may change at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::ownership::replica_placement::{FACTOR_MAX, series_key_of_hash};
use koios_cluster::{Member, ranked};

/// How many zones the copies of a series on these nodes are in.
fn zones_of_copies(nodes: &[Arc<Member>]) -> usize {
    BTreeSet::from_iter(nodes.iter().map(|m| &m.record.zone)).len().min(FACTOR_MAX)
}

/// The ring for the series of `tenant`: `size` usable nodes of `ring`, rounded up so that the zones of a series have equally
/// many. It is the whole ring if fewer nodes or zones are usable than a series has copies, so a shard never lowers a quorum.
pub fn tenant_shard(
    ring: &[Arc<Member>],
    tenant: &str,
    size: usize,
    usable: &dyn Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let zones = zones_of_copies(ring);
    let size = size.min(ring.len()).max(FACTOR_MAX).next_multiple_of(zones.max(1));
    if size >= ring.len() {
        return ring.to_vec();
    }
    let order = ranked(ring, series_key_of_hash(tenant, 0));
    let (mut taken, mut by_zone_rank) = (BTreeMap::<&str, usize>::new(), Vec::new());
    for m in order.iter().filter(|m| usable(m)) {
        by_zone_rank
            .push((*taken.entry(&m.record.zone).and_modify(|zone_rank| *zone_rank += 1).or_default(), m));
    }
    by_zone_rank.sort_by_key(|(zone_rank, _)| *zone_rank);
    let shard = Vec::from_iter(by_zone_rank.into_iter().take(size).map(|(_, m)| m.clone()));
    if shard.len() < FACTOR_MAX || zones_of_copies(&shard) < zones { ring.to_vec() } else { shard }
}

#[cfg(test)]
mod tests {
    use koios_cluster::ownership::replica_placement::place_series;
    use koios_test_members::member;

    use super::*;

    fn ring(nodes: usize, zones: usize) -> Vec<Arc<Member>> {
        (0..nodes).map(|n| Arc::new(member(&format!("n{n}"), &format!("z{}", n % zones), 1))).collect()
    }

    fn names(nodes: &[Arc<Member>]) -> BTreeSet<String> {
        nodes.iter().map(|m| m.name.clone()).collect()
    }

    #[test]
    fn shards_are_spread_over_zones_and_differ() {
        let (ring, mut shards) = (ring(24, 3), BTreeSet::new());
        for tenant in 0..100 {
            let shard = tenant_shard(&ring, &format!("t{tenant}"), 4, &|_| true);
            for zone in ["z0", "z1", "z2"] {
                assert_eq!(shard.iter().filter(|m| m.record.zone == zone).count(), 2);
            }
            shards.insert(names(&shard));
        }
        assert!(shards.len() > 90, "{}", shards.len());
        assert_eq!(tenant_shard(&ring, "t", 1, &|_| true).len(), 3);
        assert_eq!(tenant_shard(&ring, "t", usize::MAX, &|_| true).len(), 24);
    }

    #[test]
    fn a_shard_changes_little() {
        for (zones, tenant) in (1..=5).flat_map(|zones| (0..20).map(move |t| (zones, format!("t{t}")))) {
            let ring = ring(20, zones);
            let before = names(&tenant_shard(&ring, &tenant, 6, &|_| true));
            assert!(before.is_subset(&names(&tenant_shard(&ring, &tenant, 9, &|_| true))));
            for gone in &ring {
                let rest = Vec::from_iter(ring.iter().filter(|m| m.name != gone.name).cloned());
                let after = names(&tenant_shard(&rest, &tenant, 6, &|_| true));
                assert_eq!(after.difference(&before).count(), usize::from(before.contains(&gone.name)));
                assert_eq!(after, names(&tenant_shard(&ring, &tenant, 6, &|m| m.name != gone.name)));
            }
        }
    }

    #[test]
    fn a_shard_needs_the_same_quorum_as_the_ring() {
        for (zones, down) in (1..=4).flat_map(|zones| (0..128u32).map(move |down| (zones, down))) {
            let ring = ring(7, zones);
            let usable = |m: &Member| down >> m.name[1..].parse::<u32>().unwrap() & 1 == 0;
            let needs =
                |ring: &[Arc<Member>]| place_series(ring, 1, &usable).ok().map(|p| (p.quorum, p.zones));
            assert_eq!(needs(&tenant_shard(&ring, "t", 3, &usable)), needs(&ring), "{zones} {down:b}");
        }
    }
}
