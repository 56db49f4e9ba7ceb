//! Which data may be only in a bucket that this node has not read since it started. Pure.
//!
//! What was stored while this node runs is in a head, or in a block that the node names which cut it. So only
//! older data may be missing. A node that remembers the list of blocks, and shares the bucket with nobody,
//! misses none: blocks that cannot be read are reported one by one.

use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_cluster::{ClusterView, Liveness, NodeState};
use koios_store::{BucketIssue, CatalogueView};

use crate::request::missing_range::{MissingRange, Remedy};

/// Heads publish their oldest time rounded down, and less the allowed clock difference, milliseconds.
const ROUNDED_MS: i64 = 300_000 + SKEW_MS;

/// The part of the inclusive range `[mint, maxt]` for which blocks may exist that this node does not know.
pub fn unread_bucket(
    view: &ClusterView,
    catalogue: &CatalogueView,
    (mint, maxt): (i64, i64),
) -> Option<MissingRange> {
    if catalogue.was_read() {
        return None;
    }
    let until = last_unknown(view, catalogue)?.min(maxt);
    let is_failing = catalogue.status().notices().contains_key(&BucketIssue::Read);
    let (reason, remedy) = if is_failing {
        ("cannot be read", Remedy::CheckBucket)
    } else {
        ("has not been read yet", Remedy::Wait)
    };
    (mint <= until).then(|| MissingRange {
        from: mint,
        until,
        holders: vec![format!("the bucket of {}", view.me)],
        reason: reason.to_owned(),
        remedy,
        is_brief: false,
    })
}

/// The last time for which an unknown block may have samples.
fn last_unknown(view: &ClusterView, catalogue: &CatalogueView) -> Option<i64> {
    let Some(me) = view.local_member() else { return Some(i64::MAX) };
    let own = match me.record.state {
        _ if catalogue.is_remembered() && !catalogue.status().is_shared() => None,
        NodeState::Ready => Some(me.record.since),
        _ => Some(i64::MAX),
    };
    let bucket = &me.record.bucket;
    let others = view.members.values().filter(|m| m.name != me.name);
    let others = others.filter(|m| bucket.is_empty() || m.record.bucket == *bucket);
    let cut = others.filter_map(|m| match m.liveness {
        Liveness::Alive => Some(m.record.head.min_time?.saturating_add(ROUNDED_MS)),
        Liveness::Dead { since } => Some(since),
    });
    cut.chain(own).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view};

    #[test]
    fn only_what_was_stored_before_can_be_missing() {
        let mut me = member("a", "B");
        me.record.since = 1_000;
        let (unread, remembered) = (CatalogueView::default(), CatalogueView::remembered(Default::default()));
        let until = |members: Vec<_>, catalogue: &CatalogueView| {
            unread_bucket(&view("a", members), catalogue, (0, 5_000_000)).map(|gap| gap.until)
        };
        assert_eq!(until(vec![me.clone()], &unread), Some(1_000));
        assert_eq!(until(vec![me.clone()], &remembered), None, "nobody else writes there");
        assert_eq!(until(vec![me.clone(), member("b", "F")], &remembered), None, "another bucket");
        let mut other = member("b", "B");
        other.record.head.min_time = Some(700_000);
        assert_eq!(until(vec![me.clone(), other.clone()], &remembered), Some(1_600_000));
        other.liveness = Liveness::Dead { since: 2_000_000 };
        assert_eq!(until(vec![me.clone(), other], &unread), Some(2_000_000));
        let shared = CatalogueView::remembered(Default::default());
        shared.status().set_shared();
        assert_eq!(
            until(vec![me.clone()], &shared),
            Some(1_000),
            "others may have written while it was down"
        );
        me.record.state = NodeState::Joining;
        assert_eq!(until(vec![me.clone()], &unread), Some(5_000_000));
        let read = CatalogueView::new(Default::default(), Default::default());
        assert_eq!(until(vec![me], &read), None);
    }
}
