//! The last target list of each peer. One that equals a known list needs no request. Bound: one list for each member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_cluster::{ClusterView, Member, NodeRole};
use serde::{Deserialize, Serialize};

use crate::TargetList;

/// Most requests at a time.
const REQUESTS_MAX: usize = 8;

/// What a node does with the targets of its list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// Nothing: it starts, is away, or has a wrong clock.
    #[default]
    Idle,
    /// It scrapes them.
    Scraping,
    /// It does so until others begin.
    Stopping,
}

/// What a node reports of its list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSummary {
    /// Grows with each change.
    pub revision: u64,
    /// `TargetList::digest`.
    pub digest: u64,
    /// Of the node.
    pub activity: Activity,
}

/// The list of one or more peers.
#[derive(Clone, Debug)]
pub(crate) struct PeerList {
    /// As this node sees them.
    pub activity: Activity,
    /// Their targets.
    pub list: Arc<TargetList>,
}

struct KnownList {
    generation: u64,
    summary: ListSummary,
    list: Arc<TargetList>,
}

/// The lists of all peers.
#[derive(Default)]
pub struct PeerLists {
    known: BTreeMap<String, KnownList>,
    /// The peers that have not responded yet.
    asked: BTreeSet<String>,
}

impl PeerLists {
    /// Takes the reports of the peers, and returns those to ask. Call `take` for each of these.
    pub fn update(
        &mut self,
        view: &ClusterView,
        reported: impl Fn(&Member) -> Option<ListSummary>,
        own: &Arc<TargetList>,
    ) -> Vec<Arc<Member>> {
        self.known.retain(|name, _| view.members.contains_key(name));
        let lists = self.known.values().map(|known| &known.list).chain([own]);
        let lists = BTreeMap::from_iter(lists.map(|list| (list.digest(), list.clone())));
        let (mut peers, mut digests) = (Vec::new(), BTreeSet::new());
        for peer in view.living_peers() {
            let Some(summary) = reported(peer).filter(|summary| self.is_new(peer, summary)) else { continue };
            if let Some(list) = lists.get(&summary.digest) {
                self.insert(peer, summary, list.clone());
            } else if self.asked.len() < REQUESTS_MAX
                && !self.asked.contains(&peer.name)
                && digests.insert(summary.digest)
            {
                self.asked.insert(peer.name.clone());
                peers.push(peer.clone());
            }
        }
        peers
    }

    /// Takes the response of a peer; `None` if the request has failed.
    pub fn take(&mut self, peer: &Member, response: Option<(ListSummary, TargetList)>) {
        self.asked.remove(&peer.name);
        if let Some((summary, list)) = response.filter(|(summary, _)| self.is_new(peer, summary)) {
            self.insert(peer, summary, Arc::new(list));
        }
    }

    fn is_new(&self, peer: &Member, summary: &ListSummary) -> bool {
        let known = self.known.get(&peer.name);
        known.is_none_or(|known| {
            (known.generation, known.summary.revision) < (peer.generation, summary.revision)
        })
    }

    fn insert(&mut self, peer: &Member, summary: ListSummary, list: Arc<TargetList>) {
        self.known.insert(peer.name.clone(), KnownList { generation: peer.generation, summary, list });
    }

    /// The last list of a peer.
    pub fn of(&self, peer: &str) -> Option<Arc<TargetList>> {
        self.known.get(peer).map(|known| known.list.clone())
    }

    /// Whether the list of each ready peer that scrapes is known.
    pub(crate) fn has_all(&self, view: &ClusterView) -> bool {
        let is_known =
            |peer: &Member| self.known.get(&peer.name).is_some_and(|k| k.generation == peer.generation);
        view.ready_members(NodeRole::Scrape).iter().all(|node| node.name == view.me || is_known(node))
    }

    /// The different lists.
    pub(crate) fn distinct(&self, view: &ClusterView, is_away: impl Fn(&Member) -> bool) -> Vec<PeerList> {
        let mut all = BTreeMap::new();
        for (name, known) in &self.known {
            let peer =
                view.members.get(name).filter(|peer| peer.generation == known.generation && !is_away(peer));
            let activity = peer.map_or(Activity::Idle, |_| known.summary.activity);
            all.insert((known.summary.digest, activity), PeerList { activity, list: known.list.clone() });
        }
        all.into_values().collect()
    }
}
