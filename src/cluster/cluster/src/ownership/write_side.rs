//! Of nodes that cannot hear each other, which side confirms pushed samples. At most one does, and both sides know which.
//!
//! It is the side with more than half of the receivers; those that have announced their stop do not count. A single zone loses
//! against two others. Of two halves it is the one with the lease in their bucket, or without a common bucket the one with the
//! first name. Any side confirms if it has proof that the others are down. A node that was away does not know what the others did
//! meanwhile, so it gains no such right until it has heard them.
//!
//! `koios_membership::write_side` keeps the state current. Bounds: one entry for each peer, with `AWAY_MAX` ranges.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use super::metric_origins::MetricOrigins;
use crate::gossip::gossip_keys::limit_ranges;
use crate::{ClusterView, Liveness, Member, NodeRole, NodeState, TimeRange};

const AWAY_MAX: usize = 4;
/// A peer needs longer than this to start and scrape, or to have the only copy of a scrape, milliseconds.
const BRIEF_MS: i64 = 20_000;
/// A node notes its position only every few seconds, so a peer that began this much later has seen all. Milliseconds.
const WITNESS_SLACK_MS: i64 = 10_000;
/// A peer that was silent for this long may have confirmed samples, so its end proves nothing any more. Milliseconds.
const PROOF_MS: i64 = 1_000;

/// What this node knows of a peer that it does not hear.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    /// Since when, Unix milliseconds.
    since_ms: i64,
    /// Whether this side has the right to confirm without it.
    has_won: bool,
    /// Whether it has been silent without proof that it is down.
    may_run: bool,
    /// The first and last time of each absence of this node since.
    away: Vec<(i64, i64)>,
}

/// What outlives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SideState {
    /// By the name of the peer.
    silences: BTreeMap<String, Silence>,
    /// The path of the lease that this node may have created.
    pub lease: Option<String>,
    /// The node that has the lease of the present split.
    #[serde(skip)]
    pub lease_holder: Option<String>,
    /// Whether the bucket of this node can hold a lease.
    #[serde(skip)]
    pub has_leases: bool,
    /// The peers that gossip calls alive, and that do not answer.
    #[serde(skip)]
    unreached: Vec<String>,
}

/// Shared by all views of a node. Until `origins` is set, as in tests of other things, every side confirms.
#[derive(Debug, Default)]
pub struct WriteSide {
    /// What is known of silent peers.
    pub state: RwLock<SideState>,
    /// Tells which selects the other side can change.
    pub origins: OnceLock<Arc<MetricOrigins>>,
}

/// The receivers that may confirm samples which this node lacks.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} may run elsewhere and confirm writes, so this node does not. Start it or restore the network to it. If it is gone for \
     good: koios cluster forget {}", .names.join(" and "), .names[0]
)]
pub struct OtherSide {
    /// Their names; at least one.
    pub names: Vec<String>,
    /// Since when, Unix milliseconds.
    pub since_ms: i64,
}

/// The receivers, as this node hears them.
pub struct Split<'a> {
    present: Vec<&'a Member>,
    silent: Vec<&'a Member>,
}

/// Whether a process of this machine has ended: its port is free. A refused connection would be no proof, because a firewall that
/// rejects packets gives it to both sides.
fn is_down(view: &ClusterView, peer: &Member) -> bool {
    view.local_member().is_some_and(|me| me.shares_machine_with(peer)) && UdpSocket::bind(peer.gossip).is_ok()
}

impl Split<'_> {
    /// Whether all are heard.
    pub fn is_whole(&self) -> bool {
        self.silent.is_empty()
    }

    fn is_majority(&self) -> bool {
        self.is_whole() || self.compare().is_gt()
    }

    /// Whether this side is larger than the rest. Two zones count for more than a third, however many nodes that has.
    fn compare(&self) -> Ordering {
        fn zones<'a>(side: &[&'a Member]) -> BTreeSet<&'a String> {
            side.iter().map(|m| &m.record.zone).collect()
        }
        let (present, silent) = (zones(&self.present), zones(&self.silent));
        let outweighs =
            |side: &BTreeSet<_>, rest: &BTreeSet<_>| rest.len() == 1 && side.difference(rest).count() >= 2;
        let by_zones = outweighs(&present, &silent).cmp(&outweighs(&silent, &present));
        by_zones.then(self.present.len().cmp(&self.silent.len()))
    }

    fn all(&self) -> impl Iterator<Item = &Member> {
        self.present.iter().chain(&self.silent).copied()
    }

    fn is_tie(&self) -> bool {
        self.compare().is_eq()
    }

    fn shares_bucket(&self, view: &ClusterView) -> bool {
        let own = view.local_member().map_or("", |me| &me.record.bucket);
        !own.is_empty() && self.all().all(|m| m.record.bucket == own)
    }

    /// The path of the lease, if one decides this split. Both sides find the same, and no other cluster in the bucket does.
    pub fn lease_path(&self, view: &ClusterView, state: &SideState) -> Option<String> {
        let hash = |m: &Member| xxhash_rust::xxh64::xxh64(m.name.as_bytes(), m.record.born);
        (state.has_leases && !self.is_whole() && self.is_tie() && self.shares_bucket(view))
            .then(|| format!("_koios/write-side/{:016x}", self.all().map(hash).fold(0, u64::wrapping_add)))
    }
}

impl SideState {
    /// The receivers, of which those are silent that are dead or unreached, or for which `is_silent` holds. One that starts is not.
    pub fn split<'a>(&self, view: &'a ClusterView, is_silent: &dyn Fn(&Member) -> bool) -> Split<'a> {
        let is_silent = |m: &&Member| {
            let is_unreached =
                || m.record.state.can_answer() && (is_silent(m) || self.unreached.contains(&m.name));
            m.name != view.me && (!m.is_alive() || is_unreached())
        };
        let receivers = view.members.values().map(|m| &**m).filter(|m| {
            m.record.roles.has(NodeRole::Receive)
                && (m.record.state != NodeState::Leaving || m.name == view.me)
        });
        let (silent, present) = receivers.partition(is_silent);
        Split { present, silent }
    }

    /// Whether this node has been there whenever one of the silent nodes may have run without it.
    pub fn was_present(&self, view: &ClusterView, split: &Split<'_>) -> bool {
        split.silent.iter().all(|m| self.unwitnessed(view, m).next().is_none())
    }

    /// The absences of this node since it has heard `peer`, in which no living node was there either.
    fn unwitnessed<'a>(
        &'a self,
        view: &'a ClusterView,
        peer: &'a Member,
    ) -> impl Iterator<Item = (i64, i64)> {
        let witnesses = view.living_peers().filter(|m| m.name != peer.name);
        let witnessed_ms = witnesses.map(|m| (m.generation / 1_000_000) as i64).min().unwrap_or(i64::MAX);
        let away = self.silences.get(&peer.name).into_iter().flat_map(|silence| &silence.away);
        away.copied().filter(move |(from, _)| from + WITNESS_SLACK_MS < witnessed_ms)
    }

    fn confirms(&self, view: &ClusterView, split: &Split<'_>) -> bool {
        let holds = |name: &String| split.present.iter().any(|m| m.name == *name);
        let wins_tie = || match split.lease_path(view, self) {
            Some(_) => self.lease_holder.as_ref().is_some_and(holds),
            None => {
                let first = split.all().map(|m| &m.name).min();
                split.is_tie() && first.is_some_and(holds) && self.was_present(view, split)
            }
        };
        let is_harmless = |m: &&Member| match self.silences.get(&m.name) {
            Some(silence) if silence.has_won => true,
            Some(silence) if silence.may_run || self.unwitnessed(view, m).next().is_some() => false,
            _ => is_down(view, m),
        };
        split.is_majority() || wins_tie() || split.silent.iter().all(is_harmless)
    }

    /// Records that this node was stopped or paused during `away`.
    pub fn record_absence<'a>(&mut self, peers: impl Iterator<Item = &'a String>, away: TimeRange) {
        for name in peers {
            let is_brief = away.until - away.from < BRIEF_MS;
            let new = Silence { since_ms: away.from, ..Silence::default() };
            let silence = self.silences.entry(name.clone()).or_insert(new);
            if !(is_brief && silence.has_won) {
                let earlier = silence.away.iter().map(|&(from, until)| TimeRange { from, until });
                let all = limit_ranges(&TimeRange::merged(earlier.chain([away]).collect()), AWAY_MAX);
                silence.away = all.iter().map(|range| (range.from, range.until)).collect();
            }
        }
    }

    /// Takes the peers that do not answer now. `is_view_current` is false just after a pause, when gossip still calls all alive.
    pub fn update(&mut self, view: &ClusterView, unreached: Vec<String>, is_view_current: bool, now_ms: i64) {
        if view.local_member().is_none() {
            return;
        }
        self.unreached = unreached;
        let split = self.split(view, &|_| false);
        let is_heard = |m: &Member| m.is_alive() && !self.unreached.contains(&m.name) && is_view_current;
        let mut silences = BTreeMap::new();
        for peer in view.peers().filter(|m| !is_heard(m) && m.record.state != NodeState::Leaving) {
            let known = self.silences.get(&peer.name);
            let is_silent = split.silent.iter().any(|m| m.name == peer.name);
            let needs_right = is_silent && !split.is_majority();
            let new = is_silent.then(|| Silence { since_ms: now_ms, ..Silence::default() });
            let Some(mut silence) = known.cloned().or(new) else { continue };
            silence.away = self.unwitnessed(view, peer).collect();
            if needs_right && !silence.has_won && !silence.may_run && now_ms - silence.since_ms >= PROOF_MS {
                silence.may_run = !is_down(view, peer);
            }
            silence.has_won |= needs_right && self.confirms(view, &split);
            silences.insert(peer.name.clone(), silence);
        }
        self.silences = silences;
    }

    /// Whether `other` has to be saved in its place.
    pub fn differs_on_disk(&self, other: &Self) -> bool {
        (&self.silences, &self.lease) != (&other.silences, &other.lease)
    }
}

impl WriteSide {
    /// `None` if the side of this node confirms writes. `is_silent` names further nodes that have just failed to answer.
    pub fn other_side(&self, view: &ClusterView, is_silent: &dyn Fn(&Member) -> bool) -> Option<OtherSide> {
        self.origins.get()?;
        let state = self.state.read();
        let split = state.split(view, is_silent);
        if state.confirms(view, &split) {
            return None;
        }
        let since_ms = |m: &&Member| {
            let known = state.silences.get(&m.name).map(|silence| silence.since_ms);
            let dead = if let Liveness::Dead { since } = m.liveness { Some(since) } else { None };
            // Without both, the time is about that of the last change of its head.
            let recent = m.record.head.min_time.unwrap_or(m.record.since);
            known.into_iter().chain(dead).min().unwrap_or(recent)
        };
        Some(OtherSide {
            names: split.silent.iter().map(|m| m.name.clone()).collect(),
            since_ms: split.silent.iter().map(since_ms).min()?,
        })
    }

    /// The times of which a silent peer may have the only copy, because no node that is here could hear it then.
    pub fn unheard_times(&self, view: &ClusterView, peer: &Member) -> Vec<TimeRange> {
        let state = self.state.read();
        // If this side confirms, the peer can only have scraped, and that takes its time.
        let may_have_confirmed = || !state.confirms(view, &state.split(view, &|m| m.name == peer.name));
        let away = state.unwitnessed(view, peer).filter(|_| !peer.has_left());
        let away = away.filter(|(from, until)| until - from >= BRIEF_MS || may_have_confirmed());
        away.map(|(from, until)| TimeRange { from, until }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;

    /// Node `me` of the nodes `a`, `b`, ... on separate machines. It hears those in `heard`.
    fn view(me: char, nodes: usize, heard: &str, bucket: &str) -> ClusterView {
        let node = |(name, host): (char, u8)| {
            let mut m = member(&name.to_string(), "z", 1);
            m.record.rpc.set_ip([192, 0, 2, host].into());
            m.record.bucket = bucket.to_owned();
            m.generation = 5_000_000_000_000;
            m.liveness = if heard.contains(name) { Liveness::Alive } else { Liveness::Dead { since: 100 } };
            (m.name.clone(), Arc::new(m))
        };
        let members = ('a'..).zip(1..).take(nodes).map(node).collect();
        ClusterView { me: me.to_string(), members, ..ClusterView::default() }
    }

    fn side(state: SideState) -> WriteSide {
        WriteSide { state: state.into(), origins: Arc::<MetricOrigins>::default().into() }
    }

    fn confirms(state: &SideState, view: &ClusterView) -> bool {
        side(state.clone()).other_side(view, &|_| false).is_none()
    }

    #[test]
    fn exactly_one_side_of_any_split_confirms() {
        for (nodes, holder) in
            (2..=6).flat_map(|nodes| [None, Some("a"), Some("b")].map(|holder| (nodes, holder)))
        {
            let lease_holder = holder.map(str::to_owned);
            let state = SideState { has_leases: holder.is_some(), lease_holder, ..SideState::default() };
            for set in 1..(1u32 << nodes) - 1 {
                let names = |bit| {
                    String::from_iter(
                        ('a'..).zip(0..nodes).filter(|(_, n)| set >> n & 1 == bit).map(|(c, _)| c),
                    )
                };
                let [left, right] = [0, 1].map(names).map(|names| {
                    Vec::from_iter(
                        names.chars().map(|me| confirms(&state, &view(me, nodes, &names, "bucket"))),
                    )
                });
                assert!(left.iter().all(|one| right.iter().all(|other| one != other)), "{set:b} {holder:?}");
            }
        }
    }

    #[test]
    fn two_zones_win_against_a_third_of_any_size() {
        let confirms = |zones: &str, heard: &str| {
            let mut view = view(heard.chars().next().unwrap(), zones.len(), heard, "");
            for (m, zone) in view.members.values_mut().zip(zones.chars()) {
                Arc::make_mut(m).record.zone = zone.into();
            }
            confirms(&SideState::default(), &view)
        };
        for (zones, winner, loser) in [
            ("xxyz", "cd", "ab"),
            ("xxxyz", "de", "abc"),
            ("xxxyz", "cde", "ab"),
            ("xxxy", "abc", "d"),
            ("xxxxy", "abc", "de"),
        ] {
            assert!(confirms(zones, winner) && !confirms(zones, loser), "{zones} {winner}");
        }
    }

    #[test]
    fn a_node_that_was_away_needs_an_earlier_right() {
        let (alone, peers) = (view('a', 2, "a", ""), ["b".to_owned()]);
        let (brief, long) = (TimeRange { from: 0, until: 5_000 }, TimeRange { from: 9_000, until: 90_000 });
        let unheard = |state: &SideState| side(state.clone()).unheard_times(&alone, &alone.members["b"]);
        let mut state = SideState::default();
        state.record_absence(peers.iter(), brief);
        state.update(&alone, Vec::new(), true, 6_000);
        assert_eq!((confirms(&state, &alone), unheard(&state)), (false, vec![brief]));

        state.update(&view('a', 2, "ab", ""), Vec::new(), true, 7_000);
        state.update(&alone, Vec::new(), true, 8_000);
        state.record_absence(peers.iter(), brief);
        assert_eq!((confirms(&state, &alone), unheard(&state)), (true, vec![]));
        state.record_absence(peers.iter(), long);
        assert_eq!((confirms(&state, &alone), unheard(&state)), (true, vec![long]), "it may have scraped");
    }

    #[test]
    fn a_peer_that_was_there_makes_up_for_an_absence() {
        let (view, mut state) = (view('a', 3, "ab", ""), SideState::default());
        let ranges = [(0, 100_000), (6_000_000, 7_000_000)].map(|(from, until)| TimeRange { from, until });
        ranges.iter().for_each(|away| state.record_absence(view.members.keys(), *away));
        assert_eq!(side(state).unheard_times(&view, &view.members["c"]), ranges[..1]);
    }

    #[test]
    fn a_free_port_is_proof_only_at_the_beginning_of_a_silence() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut view = view('b', 2, "b", "");
        for m in view.members.values_mut().map(Arc::make_mut) {
            (m.gossip, m.record.rpc) = (port.local_addr().unwrap(), port.local_addr().unwrap());
        }
        let mut paused = SideState::default();
        [0, PROOF_MS].into_iter().for_each(|now_ms| paused.update(&view, Vec::new(), true, now_ms));
        assert!(!confirms(&SideState::default(), &view));
        drop(port);
        assert!(confirms(&SideState::default(), &view) && !confirms(&paused, &view));
    }
}
