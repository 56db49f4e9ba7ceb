//! Divides series into the groups that holders compare by a digest. Pure.
//!
//! Any division by the keys of series gives the right result, if all holders use the same one. It saves work where all
//! nodes that have a part of a group have all of it. So in a ring with more nodes than copies, only series that the ring
//! gives to the same three nodes are in one group.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use koios_cluster::Member;
use koios_cluster::ownership::replica_placement::{FACTOR_MAX, series_key_of_hash};
use koios_cluster::ownership::{score_hash, weighted_score};
use koios_model::cooperative;

use crate::request::copies::{GROUP_BITS_MAX, group_of};

/// A larger ring has more sets of three nodes than there can be groups.
const RING_MAX: usize = 74;
/// Series whose groups are computed before other work may run.
const UNYIELDING: usize = 4096;

/// What the placement of series knows of a node.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct RingNode {
    pub name: String,
    /// Equal for the nodes of one zone.
    pub zone: u16,
    pub weight: u16,
}

/// A division into two to the power of `bits` groups.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Grouping {
    bits: u8,
    /// Empty if the first bits of the hash decide.
    ring: Vec<RingNode>,
}

/// The number of ways to choose two and three of `n`.
fn pairs(n: usize) -> usize {
    n * n.saturating_sub(1) / 2
}

fn triples(n: usize) -> usize {
    pairs(n) * n.saturating_sub(2) / 3
}

impl Grouping {
    /// `None` for too many bits, or too few for this ring.
    pub(crate) fn new(bits: u8, ring: Vec<RingNode>) -> Option<Self> {
        let fits = || (FACTOR_MAX..=RING_MAX).contains(&ring.len()) && triples(ring.len()) <= 1 << bits;
        (bits <= GROUP_BITS_MAX && (ring.is_empty() || fits())).then_some(Self { bits, ring })
    }

    /// For series that were pushed to `ring`, with more bits if that needs them.
    pub(crate) fn for_ring(bits: u8, ring: &[Arc<Member>]) -> Self {
        let node = |m: &Arc<Member>| {
            let zone = ring.iter().position(|other| other.record.zone == m.record.zone).unwrap_or(0) as u16;
            RingNode { name: m.name.clone(), zone, weight: m.record.weight }
        };
        let needed = triples(ring.len()).next_power_of_two().ilog2() as u8;
        let by_nodes = Self::new(bits.max(needed), ring.iter().map(node).collect());
        by_nodes.filter(|_| ring.len() > FACTOR_MAX).unwrap_or(Self { bits, ring: Vec::new() })
    }

    pub(crate) fn bits(&self) -> u8 {
        self.bits
    }

    pub(crate) fn ring(&self) -> &[RingNode] {
        &self.ring
    }

    /// The group of each of `hashes`. `classes` gets a function of a hash and a number that stands for it, and returns its
    /// result for each of them.
    pub(crate) fn groups(
        &self,
        hashes: &[u64],
        classes: impl FnOnce(u64, &dyn Fn(u64) -> u16) -> Vec<u16>,
    ) -> Vec<u16> {
        if self.ring.is_empty() {
            return hashes.iter().map(|hash| group_of(*hash, self.bits) as u16).collect();
        }
        let has_weights = self.ring.iter().any(|node| node.weight != self.ring[0].weight);
        let mut nodes = Vec::from_iter((0..).zip(&self.ring));
        nodes.sort_by_key(|(_, node)| node.zone);
        let zones = Vec::from_iter(nodes.chunk_by(|a, b| a.1.zone == b.1.zone));
        let set_of_nodes = |hash: u64| {
            let key = series_key_of_hash("", hash);
            let score = |node: &RingNode| {
                // Positive floats are ordered as their bits are. With equal weights the logarithm changes no order.
                let drawn = score_hash(&node.name, key);
                if has_weights { weighted_score(drawn, node.weight).to_bits() } else { drawn }
            };
            let [a, b, c] = owners(&zones, score);
            (a + pairs(b) + triples(c)) as u16
        };
        let per_set = (1 << self.bits) / triples(self.ring.len());
        let mut groups =
            classes(BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.ring), &set_of_nodes);
        for (group, hash) in groups.iter_mut().zip(hashes) {
            *group = (usize::from(*group) * per_set + ((group_of(*hash, 16) * per_set) >> 16)) as u16;
        }
        groups
    }

    /// The same where no classes are remembered.
    pub(crate) fn compute_groups(&self, hashes: &[u64]) -> Vec<u16> {
        self.groups(hashes, |_, class_of| {
            let parts = hashes.chunks(UNYIELDING).inspect(|_| cooperative::yield_now());
            parts.flatten().copied().map(class_of).collect()
        })
    }
}

/// The positions of the best nodes, ascending. The best of each zone is preferred, as by `koios_cluster::owners`.
///
/// Nodes are compared without branches, which could not be predicted. A rank is one bit for the best of a zone, the
/// score, and a byte for the position.
#[inline]
fn owners(zones: &[&[(u8, &RingNode)]], score: impl Fn(&RingNode) -> u64) -> [usize; FACTOR_MAX] {
    let mut best = [0u64; FACTOR_MAX];
    let mut offer = |mut rank: u64| {
        for kept in &mut best {
            (*kept, rank) = (rank.max(*kept), rank.min(*kept));
        }
    };
    for zone in zones {
        let mut first = 0;
        for (at, node) in *zone {
            let rank = (score(node) >> 9 << 8) | u64::from(*at);
            offer(rank.min(first));
            first = rank.max(first);
        }
        offer(1 << 63 | first);
    }
    let [a, b, c] = best.map(|rank| usize::from(rank as u8));
    [a.min(b).min(c), a.max(b).min(a.min(b).max(c)), a.max(b).max(c)]
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use koios_cluster::ownership::replica_placement::place_series;
    use koios_test_members::member;

    use super::*;

    #[test]
    fn the_series_of_a_group_have_the_same_nodes() {
        for (nodes, zones, weights) in [(4, 1, 1), (6, 2, 3), (12, 3, 1), (12, 12, 2), (30, 4, 1)] {
            let node = |n: u16| member(&format!("n{n}"), &format!("z{}", n % zones), 1 + n % weights);
            let ring = Vec::from_iter((0..nodes).map(node).map(Arc::new));
            let hashes = || (0..3000u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let mut nodes_of_group = BTreeMap::new();
            for (hash, group) in
                hashes().zip(Grouping::for_ring(12, &ring).compute_groups(&Vec::from_iter(hashes())))
            {
                let placed = place_series(&ring, series_key_of_hash("", hash), &|_| true).unwrap().nodes;
                let names = BTreeSet::from_iter(placed.iter().map(|m| m.name.clone()));
                assert!(group < 1 << 12);
                assert_eq!(
                    nodes_of_group.entry(group).or_insert_with(|| names.clone()),
                    &names,
                    "{nodes} nodes"
                );
            }
            assert!(nodes_of_group.len() > 1000, "{}", nodes_of_group.len());
            assert!(1 << Grouping::for_ring(1, &ring).bits >= triples(ring.len()));
        }
    }
}
