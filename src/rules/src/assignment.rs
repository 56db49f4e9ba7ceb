//! Which node evaluates a rule group, and from which time it goes on. Pure.
//!
//! Nodes tell each other which groups they know and how far they have evaluated theirs. A group belongs to the first
//! node in rendezvous order among those that have its newest version.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::ownership::owners;
use koios_cluster::{ClusterView, Member};
use serde::{Deserialize, Serialize};

use crate::rule_set::LoadedGroup;
use crate::schedule::MISSED_KEPT_MS;

/// A node that is alive in gossip but does not answer for this long loses its groups, nanoseconds.
const SILENCE_NS: u64 = 10_000_000_000;

/// The last evaluation of a group that had all data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    /// Its evaluation time, Unix milliseconds.
    #[serde(rename = "t")]
    pub t_ms: i64,
    /// Decides the evaluation times. It comes from the path of the file, which may differ on the next owner.
    #[serde(rename = "h")]
    pub schedule_hash: u64,
}

/// Time of the last change of the file and digest of the group, by the key of the group.
pub type GroupVersions = BTreeMap<u64, (i64, u64)>;

/// A group that this node knows, with its owner.
#[derive(Clone, Debug)]
pub struct GroupAssignment {
    /// This node's version of the group.
    pub loaded: Arc<LoadedGroup>,
    /// `None` if no ready node with the role `rules` knows it.
    pub owner: Option<String>,
    /// The owner has a newer version.
    pub is_outdated: bool,
    /// The last evaluation by any node.
    pub progress: Option<Progress>,
}

impl GroupAssignment {
    /// The hash that decides the evaluation times.
    pub fn schedule_hash(&self) -> u64 {
        self.progress.map_or_else(|| self.loaded.schedule_hash(), |p| p.schedule_hash)
    }
}

struct PeerGroups {
    generation: u64,
    revision: u64,
    versions: GroupVersions,
    answered_ns: u64,
}

/// What this node knows of the rule groups of all nodes.
#[derive(Default)]
pub struct ClusterGroups {
    peers: BTreeMap<String, PeerGroups>,
    progress: BTreeMap<u64, Progress>,
}

impl ClusterGroups {
    fn peer(&self, node: &Member) -> Option<&PeerGroups> {
        self.peers.get(&node.name).filter(|p| p.generation == node.generation)
    }

    /// The revision of the list that this node has of a peer.
    pub fn revision_of(&self, node: &Member) -> Option<u64> {
        self.peer(node).map(|p| p.revision)
    }

    /// Takes the answer of a peer. It has `versions` only if they have changed.
    pub fn record_answer(
        &mut self,
        node: &Member,
        revision: u64,
        versions: Option<GroupVersions>,
        now_ns: u64,
    ) {
        let versions =
            versions.or_else(|| self.peers.remove(&node.name).map(|p| p.versions)).unwrap_or_default();
        let groups = PeerGroups { generation: node.generation, revision, versions, answered_ns: now_ns };
        self.peers.insert(node.name.clone(), groups);
    }

    /// Takes the progress of groups on any node. A time in the future is from a wrong clock, and would hide later ones.
    pub fn record_progress(&mut self, progress: BTreeMap<u64, Progress>, now_ms: i64) {
        for (key, new) in progress {
            let new = Progress { t_ms: new.t_ms.clamp(0, now_ms.max(0)), ..new };
            self.progress.entry(key).and_modify(|known| *known = new.max(*known)).or_insert(new);
        }
    }

    /// The owner of each group of this node.
    pub fn assign(
        &mut self,
        groups: &[Arc<LoadedGroup>],
        view: &ClusterView,
        (now_ms, now_ns): (i64, u64),
    ) -> Vec<GroupAssignment> {
        self.peers.retain(|name, _| view.members.contains_key(name));
        let ready = view.ready_members("rules");
        let assign = |loaded: &Arc<LoadedGroup>| {
            let version_on = |node: &Member| match node.name == view.me {
                true => Some(loaded.version()),
                false => {
                    let peer =
                        self.peer(node).filter(|p| now_ns.saturating_sub(p.answered_ns) < SILENCE_NS)?;
                    peer.versions.get(&loaded.key).copied()
                }
            };
            let newest = ready.iter().filter_map(|node| version_on(node)).max().map(|(_, digest)| digest);
            let has_newest = |node: &&Arc<Member>| version_on(node).is_some_and(|(_, d)| Some(d) == newest);
            let candidates: Vec<_> = ready.iter().filter(has_newest).cloned().collect();
            let is_recent = |p: &Progress| now_ms - p.t_ms < MISSED_KEPT_MS + loaded.interval_ms;
            GroupAssignment {
                loaded: loaded.clone(),
                owner: owners(&candidates, loaded.key, 1).first().map(|node| node.name.clone()),
                is_outdated: newest.is_some_and(|digest| digest != loaded.digest),
                progress: self.progress.get(&loaded.key).copied().filter(is_recent),
            }
        };
        let assigned: Vec<_> = groups.iter().map(assign).collect();
        self.progress = assigned.iter().filter_map(|a| Some((a.loaded.key, a.progress?))).collect();
        assigned
    }
}
