//! What a peer has lost when it is back on another disk or an earlier copy of its own, and which part of that no other node has.

use super::{ALIVE_SAVE_STEP_MS, PeerBook, TimeSpans};
use crate::gossip::gossip_keys::limit_ranges;
use crate::ownership::replica_placement::RING_GRACE_MS;
use crate::view::removed_nodes::{RemovedNode, has_taken_over, lists};
use crate::{Member, NodeRecord, TimeRange};

/// Maximum number of lost time ranges per peer.
const LOST_MAX: usize = 16;
/// A peer may be heard this long after the last position of its disk: the interval of `disk_position`, late heartbeats, and the
/// difference of clocks. Milliseconds.
const POSITION_SLACK_MS: i64 = 15_000;

/// By this time after a loss, what had another copy has a new one, milliseconds. Peers then leave the rest to the ledger of the
/// node itself.
const REPLACED_MS: i64 = 6 * 3_600_000;

/// The end of the losses that have new copies, for a disk whose first generation is `born`. A new disk counts from its start:
/// it may replace one that failed days ago, and nobody knew of the loss until then.
pub fn replaced_before(born: u64, now_ms: i64) -> i64 {
    let is_new = now_ms.abs_diff((born / 1_000_000) as i64) < REPLACED_MS.unsigned_abs();
    if is_new { i64::MIN } else { now_ms - REPLACED_MS }
}

fn to_ranges(spans: &[(i64, i64)]) -> Vec<TimeRange> {
    spans.iter().map(|&(from, until)| TimeRange { from, until }).collect()
}

impl PeerBook {
    /// `lost` and `lost_unreplicated` of a peer with the new record `m`. If it runs on another disk, it lost all that it held.
    pub(super) fn lost_ranges(&self, m: &Member, me: &Member, now_ms: i64) -> (TimeSpans, TimeSpans) {
        let Some(peer) = self.peers.get(&m.name) else { return Default::default() };
        let is_other_disk = |old: &NodeRecord| match (old.born, m.record.born) {
            (_, 0) => false,
            // A stored record may lack `born`. A disk that is newer than the last known process is another one.
            (0, born) => born > peer.generation,
            (was, is) => was != is,
        };
        let is_new_process = m.generation != peer.generation;
        let reverted_to =
            m.record.resumed_ms.filter(|ms| is_new_process && peer.heard_ms > ms + POSITION_SLACK_MS);
        // Other nodes have taken over what a removed node had.
        let old = peer.record().filter(|old| !peer.removed && (is_other_disk(old) || reverted_to.is_some()));
        let Some((from, old)) = old.and_then(|old| Some((old.may_hold_from()?, old))) else {
            return (peer.lost.clone(), peer.lost_unreplicated.clone());
        };
        // It may have taken samples for as long as other nodes still counted it.
        let until = now_ms.min(peer.last_alive + ALIVE_SAVE_STEP_MS + RING_GRACE_MS);
        // An earlier copy may lack any time, because old blocks arrive too. But of a range that was still growing it has the
        // beginning.
        let held = TimeRange { from, until };
        let kept_until = if is_other_disk(&old) { i64::MIN } else { reverted_to.unwrap_or(i64::MIN) };
        let own = old.head.unreplicated.iter().map(|r| match r.until {
            i64::MAX => TimeRange { from: r.from.max(kept_until), ..*r },
            _ => *r,
        });
        let in_lost =
            |r: &TimeRange| Vec::from_iter(old.head.lost.iter().filter_map(|lost| lost.intersection(*r)));
        let lost_before = Vec::from_iter(old.head.lost_unreplicated.iter().flat_map(in_lost));
        let alone = self.lost_elsewhere(&m.name, &old, me).into_iter().chain(own);
        let add = |spans: &TimeSpans, more: Vec<TimeRange>| {
            let all = TimeRange::merged([to_ranges(spans), more].concat());
            limit_ranges(&all, LOST_MAX).iter().map(|r| (r.from, r.until)).collect()
        };
        // What the earlier disk knew to be lost is still lost.
        let alone = alone.filter_map(|r| r.intersection(held)).chain(lost_before.iter().copied()).collect();
        (add(&peer.lost, [&lost_before[..], &[held]].concat()), add(&peer.lost_unreplicated, alone))
    }

    /// The times for which the peer with the record `old` may have had the last copy without knowing: another node had lost
    /// them, and it had not taken that over.
    fn lost_elsewhere(&self, name: &str, old: &NodeRecord, me: &Member) -> Vec<TimeRange> {
        let peers = self.peers.iter().filter(|(other, _)| *other != name);
        let others = peers.filter_map(|(other, peer)| Some((other, peer.record()?)));
        let mut times = Vec::new();
        for (other, record) in others.chain([(&me.name, me.record.clone())]) {
            let record = self.add_lost_ranges(other, &record).unwrap_or(record);
            let removed = me.record.copies.iter().flat_map(|copies| &copies.removed);
            let unlisted = removed.filter(|r| r.is_named(other) && !lists(old, r)).map(RemovedNode::range);
            let holes =
                if has_taken_over(old, other, &record) { Vec::new() } else { record.head.lost.clone() };
            let shared =
                if record.zone == old.zone { &old.head.zone_unreplicated[..] } else { &[TimeRange::EVER] };
            times.extend(
                unlisted
                    .chain(holes)
                    .flat_map(|lost| shared.iter().filter_map(move |r| r.intersection(lost))),
            );
        }
        times
    }

    pub(super) fn prune_lost_ranges(&mut self, now_ms: i64) {
        for peer in self.peers.values_mut().filter(|peer| !peer.lost.is_empty()) {
            let oldest = replaced_before(peer.record().map_or(0, |record| record.born), now_ms);
            peer.lost.retain(|(_, until)| *until > oldest);
            peer.lost_unreplicated.retain(|(_, until)| *until > oldest);
        }
    }

    /// Forgets what a peer has lost without a second copy, because a person has accepted that.
    pub fn acknowledge_loss(&mut self, name: &str) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.lost_unreplicated.clear();
            self.dirty = true;
        }
    }

    /// The record of a peer with the ranges added that it lost before; `None` when it lost nothing.
    pub fn add_lost_ranges(&self, name: &str, record: &NodeRecord) -> Option<NodeRecord> {
        let p = self.peers.get(name).filter(|p| !p.lost.is_empty())?;
        Some(record.clone().subtract_lost(&to_ranges(&p.lost), &to_ranges(&p.lost_unreplicated)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;

    const AT: i64 = 1_800_000_000_000;

    fn me() -> Member {
        member("me", "y", 1)
    }

    /// A node whose disk was first used at `born_ms`.
    fn on_disk(name: &str, zone: &str, born_ms: i64) -> Member {
        let mut m = member(name, zone, 1);
        m.generation = born_ms as u64 * 1_000_000;
        (m.record.born, m.record.head.min_time) = (m.generation, Some(born_ms));
        m
    }

    #[test]
    fn a_peer_that_is_back_on_another_disk_has_lost_what_it_held() {
        let dir = tempfile::tempdir().unwrap();
        let mut book = PeerBook::open(dir.path());
        let at = 1_000_000_000;
        let mut m = member("a", "z", 1);
        (m.record.born, m.record.head.min_time) = (5, Some(at - 100_000));
        m.record.head.unreplicated = vec![TimeRange { from: at - 50_000, until: i64::MAX }];
        book.record_alive(&m, &me(), at);
        book.record_alive(&Member { generation: 2, ..m.clone() }, &me(), at);
        assert!(book.add_lost_ranges("a", &m.record).is_none(), "the same disk");
        let (from, until) = (at - 100_000 - 2_400_000, at + 90_000);
        m.generation = 3;
        (m.record.born, m.record.head) = (6, crate::gossip::gossip_keys::HeadSummary::default());
        book.save().unwrap().wait().unwrap();
        let mut book = PeerBook::open(dir.path());
        book.record_alive(&m, &me(), until);
        book.record_alive(&m, &me(), until + 100_000);
        let head = book.add_lost_ranges("a", &m.record).unwrap().head;
        assert_eq!(head.lost, [TimeRange { from, until }]);
        assert_eq!(head.lost_unreplicated, [TimeRange { from: at - 50_000, until }]);
        assert!(head.unreplicated.is_empty(), "it holds nothing alone on the new disk");
        let again = NodeRecord { head: head.clone(), ..m.record.clone() };
        assert_eq!(book.add_lost_ranges("a", &again).unwrap().head, head, "it says so itself by now");
        book.prune(until + REPLACED_MS, i64::MAX);
        assert!(book.add_lost_ranges("a", &m.record).is_none());
    }

    #[test]
    fn a_disk_that_is_behind_what_was_heard_of_its_node_has_lost_the_rest() {
        let holes = |resumed_ms| {
            let dir = tempfile::tempdir().unwrap();
            let mut book = PeerBook::open(dir.path());
            let mut peer = on_disk("a", "z", AT);
            book.record_alive(&peer, &me(), AT);
            book.record_heard("a", peer.generation, AT + 50_000);
            (peer.generation, peer.record.resumed_ms) = (peer.generation + 1, resumed_ms);
            book.record_alive(&peer, &me(), AT + 55_000);
            book.add_lost_ranges("a", &peer.record).map(|record| record.head.lost[0].until)
        };
        assert_eq!([None, Some(AT + 40_000), Some(AT + 30_000)].map(holes), [None, None, Some(AT + 55_000)]);
    }

    #[test]
    fn the_loss_of_a_disk_that_is_replaced_days_later_is_kept_from_then_on() {
        let (dir, later) = (tempfile::tempdir().unwrap(), AT + 3 * 86_400_000);
        let (mut book, back) = (PeerBook::open(dir.path()), on_disk("a", "z", later));
        book.record_alive(&on_disk("a", "z", AT), &me(), AT);
        book.record_alive(&back, &me(), later);
        book.prune(later + REPLACED_MS - 1, i64::MAX);
        assert!(book.add_lost_ranges("a", &back.record).is_some());
        book.prune(later + REPLACED_MS, i64::MAX);
        assert!(book.add_lost_ranges("a", &back.record).is_none());
    }

    #[test]
    fn a_second_lost_disk_had_the_last_copy_unless_it_took_the_first_over_or_other_zones_have_one() {
        let (now, first) = (AT + 60_000, on_disk("a", "z", AT));
        let lost_unreplicated = |second: &Member, me: &Member, is_first_back: bool| {
            let dir = tempfile::tempdir().unwrap();
            let (mut book, back) = (PeerBook::open(dir.path()), on_disk("b", &second.record.zone, now));
            book.record_alive(&first, me, AT);
            book.record_alive(second, me, AT);
            if is_first_back {
                book.record_alive(&on_disk("a", "z", now), me, now);
            }
            book.record_alive(&back, me, now);
            book.add_lost_ranges("b", &back.record).unwrap().head.lost_unreplicated
        };
        let removed =
            RemovedNode { generation: now as u64 * 1_000_000 - 1, ..RemovedNode::from_dead(&first, now) };
        let listing = |mut m: Member| {
            m.record.copies.get_or_insert_default().removed.push(removed);
            m
        };
        let (far, mut near) = (on_disk("b", "x", AT), on_disk("b", "z", AT));
        assert_eq!(lost_unreplicated(&far, &me(), false), [], "the first may return with its disk");
        assert_eq!(lost_unreplicated(&far, &me(), true), [removed.range()]);
        assert_eq!(lost_unreplicated(&far, &listing(me()), false), [removed.range()]);
        assert_eq!(lost_unreplicated(&listing(far), &listing(me()), true), []);
        assert_eq!(lost_unreplicated(&near, &me(), true), []);
        near.record.head.zone_unreplicated = vec![TimeRange { from: AT, until: i64::MAX }];
        assert_eq!(lost_unreplicated(&near, &me(), true), [TimeRange { from: AT, until: now }]);
    }
}
