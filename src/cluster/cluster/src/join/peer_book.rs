//! The peer book: known peers on disk, as additional seeds after a restart, and as a record of nodes that gossip has
//! forgotten.
//!
//! A node that died an hour ago is no longer in gossip, but its data may exist nowhere else. Its last record stays here
//! until it returns or is too old, so that query results can still say what is missing. Bounds: 256 peers, 14 days.

mod exchange;
mod lost_disks;
mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::gossip::gossip_keys::NodeRecord;
use crate::state_writer::{PendingWrite, StateWriter};
use crate::view::cluster_view::Member;
pub use exchange::BookEntry;
pub use lost_disks::replaced_before;

/// Maximum number of peers in the book.
pub const PEERS_MAX: usize = 256;
/// How long a silent peer stays in the book, milliseconds.
pub const PEER_AGE_MS_MAX: i64 = 14 * 86_400_000;

/// How outdated the stored time of a living peer may get, milliseconds.
pub const ALIVE_SAVE_STEP_MS: i64 = 60_000;

/// Time ranges as first and last millisecond.
type TimeSpans = Vec<(i64, i64)>;

/// A peer as it was last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    /// Its last generation.
    pub generation: u64,
    /// Its last gossip address.
    pub gossip: SocketAddr,
    /// When it was last alive, wall-clock milliseconds.
    pub last_alive: i64,
    /// When its heartbeats last arrived at this node, wall-clock milliseconds. Saved only with other changes.
    #[serde(default)]
    pub heard_ms: i64,
    /// The key/value pairs of its last record.
    pub pairs: BTreeMap<String, String>,
    /// Time ranges of the data that it lost with an earlier disk.
    #[serde(default)]
    pub lost: TimeSpans,
    /// The part of `lost` that had no replica.
    #[serde(default, rename = "lost_sole")]
    pub lost_unreplicated: TimeSpans,
    /// Whether it was removed for good (`removed_nodes`). It is still contacted: it may be back behind a partition.
    #[serde(default)]
    pub removed: bool,
}

impl KnownPeer {
    /// Its last record.
    pub fn record(&self) -> Option<NodeRecord> {
        NodeRecord::decode(|k| self.pairs.get(k).map(String::as_str))
    }
}

/// All known peers, with their file.
#[derive(Clone, Debug)]
pub struct PeerBook {
    file: StateWriter,
    peers: BTreeMap<String, KnownPeer>,
    /// The peers that this process, or the one that told of them, has seen alive; a subset of the names in `peers`.
    heard: BTreeSet<String>,
    dirty: bool,
    has_unsaved_peer: bool,
}

impl PeerBook {
    /// Opens the book in `dir`. A damaged book is set aside and not used: it only holds hints, no data.
    pub fn open(dir: &Path) -> Self {
        let path = dir.join("peers.json");
        let peers = crate::state_file::read(&path).unwrap_or_default();
        Self {
            file: StateWriter::new(path),
            peers,
            heard: BTreeSet::new(),
            dirty: false,
            has_unsaved_peer: false,
        }
    }

    /// Records that a peer is alive. `me` is this node.
    pub fn record_alive(&mut self, m: &Member, me: &Member, now_ms: i64) {
        let pairs: BTreeMap<String, String> =
            m.record.encode().into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
        let fresh = self.peers.get(&m.name).is_none_or(|p| {
            p.generation != m.generation || p.pairs != pairs || now_ms - p.last_alive > 60_000 || p.removed
        });
        if !self.heard.contains(&m.name) {
            self.heard.insert(m.name.clone());
        }
        if fresh {
            self.has_unsaved_peer |= self.peers.get(&m.name).is_none_or(|p| p.gossip != m.gossip);
            let (lost, lost_unreplicated) = self.lost_ranges(m, me, now_ms);
            let (generation, gossip, last_alive) = (m.generation, m.gossip, now_ms);
            let same_process = self.peers.get(&m.name).filter(|p| p.generation == generation);
            let heard_ms = same_process.map_or(0, |p| p.heard_ms);
            let peer = KnownPeer {
                generation,
                gossip,
                last_alive,
                heard_ms,
                pairs,
                lost,
                lost_unreplicated,
                removed: false,
            };
            self.peers.insert(m.name.clone(), peer);
            self.dirty = true;
        }
    }

    /// Records that heartbeats of a process arrive.
    pub fn record_heard(&mut self, name: &str, generation: u64, now_ms: i64) {
        if let Some(peer) = self.peers.get_mut(name).filter(|p| p.generation == generation) {
            peer.heard_ms = now_ms;
        }
    }

    /// Marks the dead peers of which `is_removed` is true, given name and last generation.
    pub fn mark_removed(&mut self, is_removed: impl Fn(&str, u64) -> bool) {
        for (name, p) in self.peers.iter_mut().filter(|(_, p)| !p.removed) {
            p.removed = is_removed(name, p.generation);
            self.dirty |= p.removed;
        }
    }

    /// Removes peers that have been silent too long, and the longest silent ones beyond `PEERS_MAX`. `dead_ms_max`: see
    /// `ClockVerdict`.
    pub fn prune(&mut self, now_ms: i64, dead_ms_max: i64) {
        let before = self.peers.len();
        self.peers.retain(|_, p| dead_ms_max.min(now_ms - p.last_alive) < PEER_AGE_MS_MAX);
        self.prune_lost_ranges(now_ms);
        while self.peers.len() > PEERS_MAX {
            let oldest = self.peers.iter().min_by_key(|(_, p)| p.last_alive).map(|(n, _)| n.clone());
            oldest.map(|n| self.peers.remove(&n));
        }
        self.heard.retain(|name| self.peers.contains_key(name));
        self.dirty |= self.peers.len() != before;
    }

    /// Whether a new peer or address is not on disk yet. If the node died now, it would not find that peer after its
    /// restart.
    pub fn has_unsaved_peer(&self) -> bool {
        self.has_unsaved_peer
    }

    /// Whether this process or its source has seen the peer alive. What the book says of any other peer may be outdated.
    pub fn was_seen_alive(&self, name: &str) -> bool {
        self.heard.contains(name)
    }

    /// A peer by its name.
    pub fn get(&self, name: &str) -> Option<&KnownPeer> {
        self.peers.get(name)
    }

    /// All known peers with their names.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &KnownPeer)> {
        self.peers.iter()
    }

    /// Gossip addresses to try at the start, latest seen first, at most 32.
    pub fn seeds(&self) -> Vec<SocketAddr> {
        let mut all: Vec<_> = self.peers.values().collect();
        all.sort_by_key(|p| std::cmp::Reverse(p.last_alive));
        all.into_iter().take(32).map(|p| p.gossip).collect()
    }

    /// Begins to write the book, if the file is outdated.
    pub fn save(&mut self) -> Option<PendingWrite> {
        self.has_unsaved_peer = false;
        let is_outdated = std::mem::take(&mut self.dirty) || self.file.has_failed();
        is_outdated.then(|| self.file.write(serde_json::to_string_pretty(&self.peers).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;

    #[test]
    fn remembers_across_restarts_and_forgets_by_age() {
        let dir = tempfile::tempdir().unwrap();
        let mut book = PeerBook::open(dir.path());
        book.record_alive(&member("a", "z", 1), &member("me", "z", 1), 1000);
        assert!(book.has_unsaved_peer() && book.was_seen_alive("a") && !book.was_seen_alive("b"));
        book.save().unwrap().wait().unwrap();
        book.record_alive(&member("a", "z", 2), &member("me", "z", 1), 1000);
        assert!(!book.has_unsaved_peer(), "the same peer at the same address can wait");
        let mut again = PeerBook::open(dir.path());
        assert!(again.seeds().len() == 1 && !again.was_seen_alive("a"));
        again.prune(1000 + PEER_AGE_MS_MAX, i64::MAX);
        assert!(again.seeds().is_empty());
        std::fs::write(dir.path().join("peers.json"), "{broken").unwrap();
        assert!(PeerBook::open(dir.path()).seeds().is_empty());
    }
}
