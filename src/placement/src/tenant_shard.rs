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
    let (mut taken, mut turns) = (BTreeMap::<&str, usize>::new(), Vec::new());
    for m in order.iter().filter(|m| usable(m)) {
        turns.push((*taken.entry(&m.record.zone).and_modify(|turn| *turn += 1).or_default(), m));
    }
    turns.sort_by_key(|(turn, _)| *turn);
    let shard = Vec::from_iter(turns.into_iter().take(size).map(|(_, m)| m.clone()));
    if shard.len() < FACTOR_MAX || zones_of_copies(&shard) < zones { ring.to_vec() } else { shard }
}
