//! Which data may be only in a bucket that this node has not read since it started, or can no longer read. Pure.
//!
//! What was stored while this node runs is in a head, or in a block that the node names which cut it. So mostly
//! older data may be missing. A node that remembers the same list of blocks as its peers misses none of the cluster: blocks
//! that cannot be read are reported one by one. Blocks that no head names show in the times that peers publish for the bucket,
//! or are expected from the other producers that have written to it lately.

use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_cluster::{ClusterView, Liveness, Member, NodeState};
use koios_store::{BucketIssue, CatalogueView};

use crate::request::missing_range::{MissingRange, Remedy};

/// Heads publish their oldest time rounded down, and less the allowed clock difference, milliseconds.
const ROUNDED_MS: i64 = 300_000 + SKEW_MS;

/// The part of the inclusive range `[mint, maxt]` for which blocks may exist that this node does not know, and that
/// no peer reads for it if the silent ones do not.
pub fn unread_bucket(
    view: &ClusterView,
    catalogue: &CatalogueView,
    (mint, maxt): (i64, i64),
    is_silent: &dyn Fn(&Member) -> bool,
) -> Option<MissingRange> {
    let unknown = if catalogue.was_read() {
        known_only_to_absent(view, catalogue, is_silent)
    } else {
        last_unknown(view, catalogue).map(|until| (mint, until))
    };
    // A peer that lists newer blocks reads them for this node.
    let overdue = catalogue.overdue_times().filter(|_| !is_outdated(view, catalogue, i64::MIN));
    let in_query =
        [unknown, overdue].into_iter().flatten().filter(|(from, until)| *from <= maxt && mint <= *until);
    let (from, until) = in_query.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
    let (from, until) = (from.max(mint), until.min(maxt));
    let (reason, remedy) = if is_failing(catalogue) {
        ("cannot be read", Remedy::CheckBucket)
    } else {
        ("has not been read yet", Remedy::Wait)
    };
    (from <= until).then(|| MissingRange {
        from,
        until,
        holders: vec![format!("the bucket of {}", view.me)],
        reason: reason.to_owned(),
        remedy,
        ends_at_start: is_failing(catalogue) && !catalogue.was_read(),
        ..MissingRange::default()
    })
}

/// What may be missing in the inclusive range `[mint, maxt]` because it is not known what a block has.
pub fn blocks_without_meta(
    catalogue: &CatalogueView,
    (mint, maxt): (i64, i64),
) -> impl Iterator<Item = MissingRange> {
    catalogue.blocks_without_meta(mint).map(move |(id, until, why)| MissingRange {
        from: mint,
        until: until.min(maxt),
        holders: vec![format!("block {id}")],
        reason: format!("cannot be read: {why}"),
        remedy: Remedy::RestoreBlock,
        ..MissingRange::default()
    })
}

fn is_failing(catalogue: &CatalogueView) -> bool {
    catalogue.status().notices().contains_key(&BucketIssue::Read)
}

/// The end of the newest block that the chosen nodes have listed in this node's bucket.
fn newest_listed(view: &ClusterView, is_chosen: impl Fn(&Member) -> bool) -> Option<i64> {
    let bucket = &view.local_member()?.record.bucket;
    let nodes = view.members.values().filter(|m| m.record.bucket == *bucket && !m.record.has_unread_bucket());
    nodes.filter(|m| is_chosen(m)).filter_map(|m| Some(m.record.stored_blocks?.until)).max()
}

/// Whether a peer must read the bucket for this node, which has lost access and lacks newer blocks that reach `mint`.
pub(super) fn is_outdated(view: &ClusterView, catalogue: &CatalogueView, mint: i64) -> bool {
    let is_newer = |until| until >= mint && Some(until) > newest_listed(view, |m| m.name == view.me);
    catalogue.was_read()
        && is_failing(catalogue)
        && newest_listed(view, Member::serves_own_data).is_some_and(is_newer)
}

/// The times of the blocks that a node which is away has listed after all others had lost access.
fn known_only_to_absent(
    view: &ClusterView,
    catalogue: &CatalogueView,
    is_silent: &dyn Fn(&Member) -> bool,
) -> Option<(i64, i64)> {
    let until = is_failing(catalogue).then(|| newest_listed(view, |_| true))??;
    let known = newest_listed(view, |m| m.name == view.me || (m.serves_own_data() && !is_silent(m)));
    Some((known.map_or(i64::MIN, |t| t.saturating_add(1)), until))
}

/// The last time for which an unknown block may have samples.
fn last_unknown(view: &ClusterView, catalogue: &CatalogueView) -> Option<i64> {
    let Some(me) = view.local_member() else { return Some(i64::MAX) };
    let own = match me.record.state {
        _ if catalogue.is_remembered_completely() => None,
        NodeState::Ready => Some(me.record.since),
        _ => Some(i64::MAX),
    };
    let bucket = &me.record.bucket;
    let others = view.members.values().filter(|m| m.name != me.name);
    let others = others.filter(|m| bucket.is_empty() || m.record.bucket == *bucket);
    let is_listed =
        others.clone().any(|m| m.is_ready()) && !others.clone().any(|m| m.record.has_unread_bucket());
    let listed =
        others.clone().filter_map(|m| Some(m.record.stored_blocks?.until)).max().filter(|_| is_listed);
    let others = others.filter(|m| own.is_some() || m.record.catalogue != catalogue.digest());
    let cut = others.filter_map(|m| match m.liveness {
        Liveness::Alive => Some(m.record.head.min_time?.saturating_add(ROUNDED_MS)),
        Liveness::Dead { since } => Some(since),
    });
    // No block is newer than the newest one that the peers have listed.
    cut.chain(own).max().map(|until| until.min(listed.unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use koios_placement::archived_wals::ArchiveCoverage;

    use super::*;
    use crate::testing::{member, view};

    #[test]
    fn blocks_after_a_loss_of_access_are_read_by_a_peer_or_are_missing() {
        let [me, peer, mut left] = [("a", 10), ("b", 20), ("c", 30)].map(|(name, until)| {
            let mut m = member(name, "B");
            m.record.stored_blocks = Some(koios_cluster::TimeRange { from: 0, until });
            m
        });
        left.liveness = Liveness::Dead { since: 0 };
        let catalogue = CatalogueView::new(Default::default(), Default::default());
        let state = |others: &[&Member], mint| {
            let view = view("a", others.iter().copied().chain([&me]).cloned().collect::<Vec<_>>());
            let gap =
                unread_bucket(&view, &catalogue, (mint, 99), &|_| false).map(|gap| (gap.from, gap.until));
            (is_outdated(&view, &catalogue, mint), gap)
        };
        assert_eq!(state(&[&peer, &left], 0), (false, None), "it lists them itself");
        let notice = koios_store::BucketNotice { cause: String::new(), advice: String::new() };
        catalogue.status().set(BucketIssue::Read, Some(notice));
        assert_eq!(
            [state(&[], 0), state(&[&peer], 0), state(&[&peer], 21)],
            [false, true, false].map(|is| (is, None))
        );
        assert_eq!(state(&[&left], 0), (false, Some((11, 30))));
        assert_eq!(state(&[&peer, &left], 0), (true, Some((21, 30))));
    }

    #[test]
    fn only_what_was_stored_before_can_be_missing() {
        let mut me = member("a", "B");
        me.record.since = 1_000;
        let (unread, remembered) = (CatalogueView::default(), CatalogueView::remembered(Default::default()));
        let until = |members: Vec<_>, catalogue: &CatalogueView| {
            unread_bucket(&view("a", members), catalogue, (0, 5_000_000), &|_| false).map(|gap| gap.until)
        };
        assert_eq!(until(vec![me.clone()], &unread), Some(1_000));
        assert_eq!(until(vec![me.clone()], &remembered), None, "nobody else writes there");
        assert_eq!(until(vec![me.clone(), member("b", "F")], &remembered), None, "another bucket");
        let mut other = member("b", "B");
        other.record.head.min_time = Some(700_000);
        assert_eq!(until(vec![me.clone(), other.clone()], &remembered), None, "it knows the same blocks");
        other.record.catalogue = 7;
        assert_eq!(until(vec![me.clone(), other.clone()], &remembered), Some(1_600_000));
        other.record.stored_blocks = Some(koios_cluster::TimeRange { from: 0, until: 500 });
        assert_eq!(until(vec![me.clone(), other.clone()], &unread), Some(500));
        other.liveness = Liveness::Dead { since: 2_000_000 };
        assert_eq!(until(vec![me.clone(), other], &unread), Some(2_000_000));
        let shared = CatalogueView::remembered(Default::default());
        shared.status().set_shared();
        assert_eq!(
            until(vec![me.clone()], &shared),
            Some(1_000),
            "an archived WAL may wait for its recovery"
        );
        let archives = ArchiveCoverage { was_complete: true, ..ArchiveCoverage::default() };
        assert_eq!(until(vec![me.clone()], &shared.with_archives(archives.into())), None);
        me.record.state = NodeState::Joining;
        assert_eq!(until(vec![me.clone()], &unread), Some(5_000_000));
        let read = CatalogueView::new(Default::default(), Default::default());
        assert_eq!(until(vec![me], &read), None);
    }
}
