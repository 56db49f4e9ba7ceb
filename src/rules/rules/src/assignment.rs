//! Which node evaluates a rule group, and from which time it goes on. Pure.
//!
//! Nodes tell each other which groups they know and how far they have evaluated theirs. A group belongs to the first
//! node in rendezvous order among those that have its version of the highest rank (`koios_versions::Registers`).
//!
//! Groups of two nodes are the same if their keys are. Otherwise their short keys count, for
//! equal rules that two nodes keep in different directories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::ownership::owners;
use koios_cluster::{ClusterView, Member, NodeRole};
use serde::{Deserialize, Serialize};

use crate::rule_set::LoadedGroup;
use crate::schedule::MISSED_KEPT_MS;

/// A node that is alive in gossip but does not answer for this long loses its groups, nanoseconds.
const SILENCE_NS: u64 = 10_000_000_000;
/// For this long after this node's groups have changed, those of its peers are likely to change too. Nanoseconds.
const RELOAD_NS: u64 = 3_000_000_000;

/// The last evaluation of a group that had all data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupProgress {
    /// Its evaluation time, Unix milliseconds.
    #[serde(rename = "t")]
    pub t_ms: i64,
    /// Decides the evaluation times. It comes from the path of the file, which may differ on the next owner.
    #[serde(rename = "h")]
    pub schedule_hash: u64,
}

/// Rank and digest of each group, by the short key of the group.
pub type GroupVersions = BTreeMap<u64, (i64, u64)>;

/// What a node reports about its groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupsReport {
    /// Changes with its list of groups.
    pub revision: u64,
    /// `None` if the calling node has this revision.
    pub versions: Option<GroupVersions>,
    /// The short key for each key. Comes with `versions`.
    pub short_keys: Option<BTreeMap<u64, u64>>,
    /// By short key.
    pub progress: BTreeMap<u64, GroupProgress>,
}

impl GroupsReport {
    /// The report of `groups`, whose `progress` is by key. It lists them only `with_versions`.
    pub fn new(
        revision: u64,
        groups: &[Arc<LoadedGroup>],
        progress: &BTreeMap<u64, GroupProgress>,
        with_versions: bool,
    ) -> Self {
        Self {
            revision,
            versions: with_versions.then(|| groups.iter().map(|g| (g.short_key, g.version())).collect()),
            short_keys: with_versions.then(|| groups.iter().map(|g| (g.key, g.short_key)).collect()),
            progress: groups.iter().filter_map(|g| Some((g.short_key, *progress.get(&g.key)?))).collect(),
        }
    }
}

/// A group that this node knows, with its owner.
#[derive(Clone, Debug)]
pub struct GroupAssignment {
    /// This node's version of the group.
    pub loaded: Arc<LoadedGroup>,
    /// `None` if no ready node with the role `rules` knows it.
    pub owner: Option<String>,
    /// The owner has a newer version.
    pub is_outdated: bool,
    /// There are other ready nodes, and none of them could go on with the group.
    pub is_only_here: bool,
    /// The last evaluation by any node.
    pub progress: Option<GroupProgress>,
    /// The peers that know the group only by its short key.
    pub by_short_key: BTreeSet<String>,
}

impl GroupAssignment {
    /// The hash that decides the evaluation times.
    pub fn schedule_hash(&self) -> u64 {
        match self.progress {
            _ if self.loaded.group.is_aligned => 0,
            Some(progress) => progress.schedule_hash,
            None => self.loaded.schedule_hash(),
        }
    }
}

struct PeerGroups {
    generation: u64,
    /// The last one, with the last `versions`. Its progress is taken out when it is used.
    report: GroupsReport,
    answered_ns: u64,
    /// `None` after a change of its groups or of this node's.
    matched: Option<MatchedGroups>,
}

/// This node's groups on a peer.
struct MatchedGroups {
    by_key: BTreeMap<u64, PeerGroup>,
    /// The short key on the peer and the key of each.
    short_keys: BTreeSet<(u64, u64)>,
}

/// One of this node's groups on a peer.
struct PeerGroup {
    short_key: u64,
    version: (i64, u64),
    has_same_key: bool,
}

impl PeerGroups {
    /// Those of `groups` that the peer has.
    fn matching(&self, groups: &[Arc<LoadedGroup>]) -> MatchedGroups {
        let short_keys = self.report.short_keys.as_ref();
        let by_key = |g: &LoadedGroup| short_keys?.get(&g.key).copied();
        let taken: BTreeSet<u64> = groups.iter().filter_map(|g| by_key(g)).collect();
        let find = |g: &Arc<LoadedGroup>| {
            let (short_key, has_same_key) = by_key(g).map_or((g.short_key, false), |key| (key, true));
            let version = *self.report.versions.as_ref()?.get(&short_key)?;
            let is_same = has_same_key || version.1 == g.digest && !taken.contains(&short_key);
            is_same.then_some((g.key, PeerGroup { short_key, version, has_same_key }))
        };
        let by_key: BTreeMap<u64, PeerGroup> = groups.iter().filter_map(find).collect();
        MatchedGroups { short_keys: by_key.iter().map(|(key, g)| (g.short_key, *key)).collect(), by_key }
    }

    /// Takes out the progress of the last report, by the keys of this node.
    fn take_progress(&mut self) -> BTreeMap<u64, GroupProgress> {
        let Some(matched) = &self.matched else { return BTreeMap::new() };
        let by_key = |(short_key, progress): (u64, GroupProgress)| {
            matched
                .short_keys
                .range((short_key, 0)..=(short_key, u64::MAX))
                .map(move |(_, key)| (*key, progress))
        };
        std::mem::take(&mut self.report.progress).into_iter().flat_map(by_key).collect()
    }
}

/// What this node knows of the rule groups of all nodes.
#[derive(Default)]
pub struct ClusterGroups {
    peers: BTreeMap<String, PeerGroups>,
    progress: BTreeMap<u64, GroupProgress>,
    /// The last assignment, without progress. Ranking the nodes for each group is too much work for every second.
    assigned: Vec<GroupAssignment>,
    /// The ring hash and the answering peers for which `assigned` holds.
    basis: Option<(u64, Vec<String>)>,
    /// When this node's groups last changed, monotonic nanoseconds.
    changed_ns: Option<u64>,
}

impl ClusterGroups {
    fn peer(&self, node: &Member) -> Option<&PeerGroups> {
        self.peers.get(&node.name).filter(|p| p.generation == node.generation)
    }

    /// The revision of the list that this node has of a peer.
    pub fn revision_of(&self, node: &Member) -> Option<u64> {
        self.peer(node).map(|p| p.report.revision)
    }

    /// Whether this node's groups are new. Then a report that has come through other nodes may be too old.
    pub fn is_reloading(&self, groups: &[Arc<LoadedGroup>], now_ns: u64) -> bool {
        !self.has_assigned(groups)
            || self.changed_ns.is_some_and(|at_ns| now_ns.saturating_sub(at_ns) < RELOAD_NS)
    }

    fn has_assigned(&self, groups: &[Arc<LoadedGroup>]) -> bool {
        self.assigned.iter().map(|a| Arc::as_ptr(&a.loaded)).eq(groups.iter().map(Arc::as_ptr))
    }

    /// Takes the report of a peer that was known to answer at `answered_ns`.
    pub fn record_answer(&mut self, node: &Member, mut report: GroupsReport, mut answered_ns: u64) {
        let mut matched = None;
        if let Some(last) = self.peers.remove(&node.name).filter(|_| report.versions.is_none()) {
            (report.versions, report.short_keys) = (last.report.versions, last.report.short_keys);
            (matched, answered_ns) = (last.matched, answered_ns.max(last.answered_ns));
        }
        let peer = PeerGroups { generation: node.generation, report, answered_ns, matched };
        self.peers.insert(node.name.clone(), peer);
    }

    /// Takes the progress of groups, by key. A time in the future is from a wrong clock, and would hide later ones.
    pub fn record_progress(&mut self, progress: BTreeMap<u64, GroupProgress>, now_ms: i64) {
        for (key, new) in progress {
            let new = GroupProgress { t_ms: new.t_ms.clamp(0, now_ms.max(0)), ..new };
            self.progress.entry(key).and_modify(|known| *known = new.max(*known)).or_insert(new);
        }
    }

    /// The owner of each group of this node.
    pub fn assign(
        &mut self,
        groups: &[Arc<LoadedGroup>],
        view: &ClusterView,
        now_ms: i64,
        now_ns: u64,
    ) -> Vec<GroupAssignment> {
        self.peers
            .retain(|name, peer| view.members.get(name).is_some_and(|m| m.generation == peer.generation));
        let has_new_groups = !self.has_assigned(groups);
        if has_new_groups {
            (self.basis, self.changed_ns) = (None, Some(now_ns));
        }
        for peer in self.peers.values_mut().filter(|peer| has_new_groups || peer.matched.is_none()) {
            (peer.matched, self.basis) = (Some(peer.matching(groups)), None);
        }
        for progress in Vec::from_iter(self.peers.values_mut().map(PeerGroups::take_progress)) {
            self.record_progress(progress, now_ms);
        }
        let answering =
            self.peers.iter().filter(|(_, peer)| now_ns.saturating_sub(peer.answered_ns) < SILENCE_NS);
        let basis = (view.ring_hash(), Vec::from_iter(answering.map(|(name, _)| name.clone())));
        if self.basis.as_ref() != Some(&basis) {
            self.assigned = self.find_owners(groups, view, &basis.1);
            self.basis = Some(basis);
        }
        let with_progress = |a: &GroupAssignment| {
            let is_recent = |p: &GroupProgress| now_ms - p.t_ms < MISSED_KEPT_MS + a.loaded.interval_ms;
            GroupAssignment {
                progress: self.progress.get(&a.loaded.key).copied().filter(is_recent),
                ..a.clone()
            }
        };
        let assigned: Vec<_> = self.assigned.iter().map(with_progress).collect();
        self.progress = assigned.iter().filter_map(|a| Some((a.loaded.key, a.progress?))).collect();
        assigned
    }

    fn find_owners(
        &self,
        groups: &[Arc<LoadedGroup>],
        view: &ClusterView,
        answering: &[String],
    ) -> Vec<GroupAssignment> {
        let on_peers: BTreeMap<&String, &MatchedGroups> = answering
            .iter()
            .filter_map(|name| Some((name, self.peers.get(name)?.matched.as_ref()?)))
            .collect();
        let ready = view.ready_members(NodeRole::Rules);
        let knows_peers = view.peers().any(|peer| peer.is_ready())
            && ready.iter().all(|node| node.name == view.me || on_peers.contains_key(&node.name));
        let assign = |loaded: &Arc<LoadedGroup>| {
            let on = |node: &Member| on_peers.get(&node.name)?.by_key.get(&loaded.key);
            let version_on = |node: &Member| {
                if node.name == view.me { Some(loaded.version()) } else { on(node).map(|g| g.version) }
            };
            let by_short_key = ready.iter().filter(|node| on(node).is_some_and(|g| !g.has_same_key));
            let by_short_key: BTreeSet<String> = by_short_key.map(|node| node.name.clone()).collect();
            // All nodes that have the group must rank its candidates by the same number.
            let shared_key = if by_short_key.is_empty() { loaded.key } else { loaded.short_key };
            let newest = ready.iter().filter_map(|node| version_on(node)).max().map(|(_, digest)| digest);
            let has_newest = |node: &&Arc<Member>| version_on(node).is_some_and(|(_, d)| Some(d) == newest);
            let candidates: Vec<_> = ready.iter().filter(has_newest).cloned().collect();
            GroupAssignment {
                loaded: loaded.clone(),
                owner: owners(&candidates, shared_key, 1).first().map(|node| node.name.clone()),
                is_outdated: newest.is_some_and(|digest| digest != loaded.digest),
                is_only_here: knows_peers && !ready.iter().any(|node| on(node).is_some()),
                progress: None,
                by_short_key,
            }
        };
        groups.iter().map(assign).collect()
    }
}
