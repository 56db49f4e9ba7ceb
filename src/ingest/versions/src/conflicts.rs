//! Finds the targets that conflict with one: those that have its URL or its labels, and that no node has beside it.
//!
//! Only one of two such targets is scraped at a time. Lists that agree have no conflicts, and cost nothing here.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use crate::target_state::TargetState;
use crate::{Activity, LEAD_MS, PeerList, Registers, TargetList, TargetMark};

/// Most targets with one URL that are looked at, so that the work does not grow with the square of their number.
const CANDIDATES_MAX: usize = 64;
/// A target that begins later than this is from a node whose clock is ahead. Milliseconds.
const AHEAD_MS_MAX: i64 = 3 * LEAD_MS;

/// What all nodes say of one target.
pub(crate) struct KnownTarget {
    /// With the highest rank that a scraping node has for it.
    pub mark: TargetMark,
    /// The times at which nodes have it begin.
    pub begins: Vec<i64>,
    /// Whether a peer has it in its configuration, and one that scrapes.
    pub is_listed: bool,
    pub is_wanted: bool,
    /// Whether an idle peer has it there.
    pub is_on_idle_node: bool,
    /// Whether a peer that is not idle has it begin.
    pub runs_on_peer: bool,
    /// Its state on this node.
    pub own: Option<TargetState>,
}

impl KnownTarget {
    /// The `begins`, each with what orders it among equal times of other targets.
    pub fn ordered_begins(&self) -> impl Iterator<Item = (i64, u64)> + Clone {
        self.begins.iter().map(|begin_ms| (*begin_ms, self.mark.id()))
    }

    pub fn is_running(&self) -> bool {
        self.runs_on_peer || self.own.is_some_and(|own| own.is_running())
    }
}

/// A conflicting target, and how far it is from the target: the lower, the more they have in common.
pub(crate) struct Conflict {
    pub distance: usize,
    pub target: KnownTarget,
}

/// What two targets may have in common, the most first.
fn names(mark: &TargetMark) -> [(usize, u64); 3] {
    [(0, mark.labels), (1, mark.url_and_instance), (2, mark.url)]
}

/// Targets by their `names`.
#[derive(Default)]
struct NameIndex(HashMap<(usize, u64), Vec<u64>>);

impl NameIndex {
    fn add(&mut self, mark: &TargetMark) {
        for name in names(mark) {
            let ids = self.0.entry(name).or_default();
            if ids.len() < CANDIDATES_MAX && !ids.contains(&mark.id()) {
                ids.push(mark.id());
            }
        }
    }

    fn find(&self, mark: &TargetMark) -> impl Iterator<Item = (usize, u64)> {
        let of_name =
            |name: (usize, u64)| self.0.get(&name).into_iter().flatten().map(move |id| (name.0, *id));
        names(mark).into_iter().flat_map(of_name)
    }
}

/// The targets of all nodes at one moment.
pub(crate) struct AllTargets<'a> {
    pub registers: &'a Registers,
    own: &'a BTreeMap<u64, TargetState>,
    peers: &'a [PeerList],
    now_ms: i64,
    /// Those that are not in the configuration of this node.
    others: NameIndex,
    /// Those that have come into it since it has lost one.
    recent: NameIndex,
}

impl<'a> AllTargets<'a> {
    /// `own` has all targets of `own_list`.
    pub fn new(
        (own, own_list): (&'a BTreeMap<u64, TargetState>, &TargetList),
        peers: &'a [PeerList],
        registers: &'a Registers,
        now_ms: i64,
    ) -> Self {
        let (mut others, mut recent) = (NameIndex::default(), NameIndex::default());
        let former = Vec::from_iter(own.values().filter(|state| !state.is_wanted()));
        let of_peers = peers.iter().flat_map(|peer| peer.list.beyond(own_list)).map(|entry| &entry.mark);
        let of_peers = of_peers.filter(|mark| own.get(&mark.id()).is_none_or(|state| !state.is_wanted()));
        former
            .iter()
            .filter(|state| state.is_running())
            .map(|state| &state.mark)
            .chain(of_peers)
            .for_each(|mark| others.add(mark));
        if let Some(first_loss) = former.iter().map(|state| state.wanted_until).min() {
            let found_since =
                own.values().filter(|state| state.is_wanted() && state.wanted_from >= first_loss);
            found_since.for_each(|state| recent.add(&state.mark));
        }
        Self { registers, own, peers, now_ms, others, recent }
    }

    /// What the nodes say of a target of this node.
    pub fn of_own(&self, state: &TargetState) -> KnownTarget {
        self.collect(state.mark, Some(*state))
    }

    fn of_id(&self, id: u64) -> Option<KnownTarget> {
        let of_peer = || Some(self.collect(self.peers.iter().find_map(|peer| peer.list.get(id))?.mark, None));
        self.own.get(&id).map(|state| self.of_own(state)).or_else(of_peer)
    }

    fn collect(&self, mark: TargetMark, own: Option<TargetState>) -> KnownTarget {
        let begins = Vec::from_iter(own.and_then(|own| own.begin_ms));
        let (is_listed, is_wanted, is_on_idle_node, runs_on_peer) = Default::default();
        let mut known =
            KnownTarget { mark, begins, is_listed, is_wanted, is_on_idle_node, runs_on_peer, own };
        for (activity, entry) in
            self.peers.iter().filter_map(|peer| Some((peer.activity, peer.list.get(mark.id())?)))
        {
            let begin_ms = entry.begin_ms.filter(|begin_ms| *begin_ms <= self.now_ms + AHEAD_MS_MAX);
            known.begins.extend(begin_ms);
            known.runs_on_peer |= begin_ms.is_some() && activity != Activity::Idle;
            known.is_listed |= entry.is_wanted;
            known.is_on_idle_node |= entry.is_wanted && activity == Activity::Idle;
            if entry.is_wanted && activity == Activity::Scraping {
                known.is_wanted = true;
                known.mark = std::cmp::max_by_key(known.mark, entry.mark, TargetMark::rank);
            }
        }
        known
    }

    /// The conflicts of a target of this node.
    pub fn conflicts(&self, state: &TargetState, known: &KnownTarget) -> Vec<Conflict> {
        let recent = self.recent.find(&state.mark).filter(|_| !state.is_wanted());
        let mut candidates = Vec::from_iter(self.others.find(&state.mark).chain(recent));
        candidates.sort_unstable_by_key(|(level, id)| (*id, *level));
        candidates.dedup_by_key(|(_, id)| *id);
        let conflict = |(level, id)| {
            let target = self.of_id(id).filter(|other| self.are_in_conflict(state, known, other))?;
            let is_of_other_job = target.mark.job.register != state.mark.job.register;
            Some(Conflict { distance: 2 * level + usize::from(is_of_other_job), target })
        };
        candidates.into_iter().filter_map(conflict).collect()
    }

    fn are_in_conflict(&self, state: &TargetState, known: &KnownTarget, other: &KnownTarget) -> bool {
        let ids = [known.mark.id(), other.mark.id()];
        let has_both =
            |peer: &PeerList| ids.iter().all(|id| peer.list.get(*id).is_some_and(|entry| entry.is_wanted));
        if ids[0] == ids[1]
            || other.own.is_some_and(|own| own.was_wanted_with(state))
            || self.peers.iter().any(|peer| peer.activity != Activity::Idle && has_both(peer))
        {
            return false;
        }
        if known.mark.job.register == other.mark.job.register {
            !(known.mark.has_local_source && known.mark.rank() == other.mark.rank() && other.own.is_none())
        } else {
            !(self.is_in_force(known) && self.is_in_force(other))
        }
    }

    /// A target that has left this node and is on no other is not in force, whatever the version of its job.
    pub fn is_in_force(&self, target: &KnownTarget) -> bool {
        let is_gone = !target.is_wanted && target.own.is_some_and(|own| !own.is_wanted());
        !is_gone && target.mark.versions().all(|version| self.registers.is_in_force(version))
    }
}
