//! Ownership of keys by weighted rendezvous hashing, distinct zones first.
//!
//! Each node gets a score for each key, and the nodes with the best scores own it. A node that joins or leaves moves
//! only the keys that it gains or loses (Thaler and Ravishankar, 1998; the weighted form is -w / ln u). Pure: nodes
//! with the same view compute the same owners.

pub mod metric_origins;
pub mod ownership_freeze;
pub mod replica_placement;
pub mod state_ring;
pub mod write_side;

use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

use crate::view::cluster_view::Member;

/// The candidates by descending score for `key`.
pub fn ranked(candidates: &[Arc<Member>], key: u64) -> Vec<Arc<Member>> {
    let mut scored: Vec<(f64, &Arc<Member>)> =
        candidates.iter().map(|m| (weighted_score(score_hash(&m.name, key), m.record.weight), m)).collect();
    scored.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| a.1.name.cmp(&b.1.name)));
    scored.into_iter().map(|(_, m)| m.clone()).collect()
}

/// The first `count` owners of `key`: the best node of each zone in rank order, then, if there are fewer zones than
/// that, the best of the other nodes.
pub fn owners(candidates: &[Arc<Member>], key: u64, count: usize) -> Vec<Arc<Member>> {
    preferred_nodes(&ranked(candidates, key), count)
}

/// Like `owners`, for nodes that are in rank order already.
fn preferred_nodes(order: &[Arc<Member>], count: usize) -> Vec<Arc<Member>> {
    let mut chosen: Vec<Arc<Member>> = Vec::with_capacity(count);
    for needs_new_zone in [true, false] {
        for m in order {
            let excludes =
                |c: &Arc<Member>| c.name == m.name || (needs_new_zone && c.record.zone == m.record.zone);
            if chosen.len() < count && !chosen.iter().any(excludes) {
                chosen.push(m.clone());
            }
        }
    }
    chosen
}

/// The number that a node draws for a key. Among nodes of equal weight the highest one wins.
#[inline]
pub fn score_hash(name: &str, key: u64) -> u64 {
    xxh64(name.as_bytes(), key)
}

/// The score of a node that has drawn `hash`.
#[inline]
pub fn weighted_score(hash: u64, weight: u16) -> f64 {
    // 53 bits give a uniform number in (0, 1).
    let u = ((hash >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    -f64::from(weight) / u.ln()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;
    use proptest::prelude::*;

    fn nodes(n: usize, zones: usize) -> Vec<Arc<Member>> {
        (0..n).map(|i| Arc::new(member(&format!("n{i}"), &format!("z{}", i % zones), 1))).collect()
    }

    #[test]
    fn owners_sit_in_distinct_zones() {
        let nodes = nodes(6, 3);
        for key in 0..500 {
            let o = owners(&nodes, key, 2);
            assert_ne!(o[0].record.zone, o[1].record.zone);
            assert_eq!(owners(&nodes, key, 9).len(), 6);
        }
        assert_eq!(owners(&nodes[..1], 1, 2).len(), 1);
        assert!(owners(&[], 1, 2).is_empty());
    }

    #[test]
    fn weight_draws_its_share() {
        let nodes = [Arc::new(member("a", "z", 1)), Arc::new(member("b", "z", 3))];
        let b = (0..20_000u64).filter(|k| ranked(&nodes, *k)[0].name == "b").count();
        assert!((14_500..15_500).contains(&b), "{b}");
    }

    proptest! {
        #[test]
        fn a_leaving_node_moves_only_its_own_keys(n in 2usize..9, gone in 0usize..9, key in any::<u64>()) {
            let all = nodes(n, n);
            let gone = gone % n;
            let mut rest = all.clone();
            let leaver = rest.remove(gone);
            let before = ranked(&all, key);
            let after = ranked(&rest, key);
            let without: Vec<_> = before.into_iter().filter(|m| m.name != leaver.name).map(|m| m.name.clone()).collect();
            prop_assert_eq!(without, after.into_iter().map(|m| m.name.clone()).collect::<Vec<_>>());
        }
    }
}
