//! The peer book: known peers on disk, as additional seeds after a restart, and as a record of nodes that gossip has
//! forgotten.
//!
//! A node that died an hour ago is no longer in gossip, but its data may exist nowhere else. Its last record stays here
//! until it returns or is too old, so that query results can still say what is missing. Bounds: 256 peers, 14 days.

mod exchange;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::gossip::gossip_keys::{NodeRecord, TimeRange};
use crate::ownership::replica_placement::RING_GRACE_MS;
use crate::state_writer::{PendingWrite, StateWriter};
use crate::view::cluster_view::Member;
pub use exchange::BookEntry;

/// Maximum number of peers in the book.
pub const PEERS_MAX: usize = 256;
/// How long a silent peer stays in the book, milliseconds.
pub const PEER_AGE_MS_MAX: i64 = 14 * 86_400_000;

/// How long the ranges that a peer lost with its disk are kept, milliseconds. By then the replicas of that data are in
/// blocks.
pub const LOST_RANGES_KEPT_MS: i64 = 6 * 3_600_000;
/// Maximum number of lost time ranges per peer.
const LOST_MAX: usize = 16;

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
    /// The key/value pairs of its last record.
    pub pairs: BTreeMap<String, String>,
    /// Time ranges of the data that it lost with an earlier disk.
    #[serde(default)]
    pub lost: TimeSpans,
    /// The part of `lost` that had no replica.
    #[serde(default)]
    pub lost_sole: TimeSpans,
    /// Whether it was removed for good (`removed_nodes`). It is still contacted: it may be back behind a partition.
    #[serde(default)]
    pub removed: bool,
}

impl KnownPeer {
    /// What the peer has lost, given its new record `m`. If it runs on another disk, it lost all that it held.
    fn lost_ranges(&self, m: &Member, now_ms: i64) -> (TimeSpans, TimeSpans) {
        let (mut lost, mut unreplicated) = (self.lost.clone(), self.lost_sole.clone());
        let Some(old) = NodeRecord::decode(|k| self.pairs.get(k).map(String::as_str)) else {
            return (lost, unreplicated);
        };
        let is_other = match (old.born, m.record.born) {
            (_, 0) => false,
            // Versions before `born` do not publish it. A disk that is newer than the last known process is another
            // one.
            (0, born) => born > self.generation,
            (was, is) => was != is,
        };
        // Other nodes have taken over what a removed node had.
        if let (true, false, Some(from)) = (is_other, self.removed, old.may_hold_from()) {
            // It may have taken samples for as long as other nodes still counted it.
            let until = now_ms.min(self.last_alive + ALIVE_SAVE_STEP_MS + RING_GRACE_MS);
            lost.push((from, until));
            unreplicated.extend(old.head.unreplicated.iter().map(|r| (r.from.max(from), r.until.min(until))));
            unreplicated.retain(|(from, until)| from <= until);
            lost.drain(..lost.len().saturating_sub(LOST_MAX));
            unreplicated.drain(..unreplicated.len().saturating_sub(LOST_MAX));
        }
        (lost, unreplicated)
    }
}

/// All known peers, with their file.
#[derive(Debug)]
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

    /// Records that a peer is alive.
    pub fn record_alive(&mut self, m: &Member, now_ms: i64) {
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
            let (lost, lost_sole) =
                self.peers.get(&m.name).map_or_else(Default::default, |p| p.lost_ranges(m, now_ms));
            let (generation, gossip, last_alive) = (m.generation, m.gossip, now_ms);
            let peer = KnownPeer { generation, gossip, last_alive, pairs, lost, lost_sole, removed: false };
            self.peers.insert(m.name.clone(), peer);
            self.dirty = true;
        }
    }

    /// Marks the dead peers of which `is_removed` is true, given name and last generation.
    pub fn mark_removed(&mut self, is_removed: impl Fn(&str, u64) -> bool) {
        for (name, p) in self.peers.iter_mut().filter(|(_, p)| !p.removed) {
            p.removed = is_removed(name, p.generation);
            self.dirty |= p.removed;
        }
    }

    /// Removes peers that have been silent too long, and the longest silent ones beyond `PEERS_MAX`.
    pub fn prune(&mut self, now_ms: i64) {
        let before = self.peers.len();
        self.peers.retain(|_, p| now_ms - p.last_alive < PEER_AGE_MS_MAX);
        for p in self.peers.values_mut() {
            let old = |r: &(i64, i64)| now_ms - r.1 < LOST_RANGES_KEPT_MS;
            p.lost.retain(old);
            p.lost_sole.retain(old);
        }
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

    /// The record of a peer with the ranges added that it lost before; `None` when it lost nothing.
    pub fn add_lost_ranges(&self, name: &str, record: &NodeRecord) -> Option<NodeRecord> {
        let p = self.peers.get(name).filter(|p| !p.lost.is_empty())?;
        let ranges = |list: &[(i64, i64)]| -> Vec<TimeRange> {
            list.iter().map(|(from, until)| TimeRange { from: *from, until: *until }).collect()
        };
        Some(record.clone().subtract_lost(&ranges(&p.lost), &ranges(&p.lost_sole)))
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
        book.record_alive(&member("a", "z", 1), 1000);
        assert!(book.has_unsaved_peer() && book.was_seen_alive("a") && !book.was_seen_alive("b"));
        book.save().unwrap().wait().unwrap();
        book.record_alive(&member("a", "z", 2), 1000);
        assert!(!book.has_unsaved_peer(), "the same peer at the same address can wait");
        let mut again = PeerBook::open(dir.path());
        assert!(again.seeds().len() == 1 && !again.was_seen_alive("a"));
        again.prune(1000 + PEER_AGE_MS_MAX);
        assert!(again.seeds().is_empty());
        std::fs::write(dir.path().join("peers.json"), "{broken").unwrap();
        assert!(PeerBook::open(dir.path()).seeds().is_empty());
    }

    #[test]
    fn a_peer_that_is_back_on_another_disk_has_lost_what_it_held() {
        let dir = tempfile::tempdir().unwrap();
        let mut book = PeerBook::open(dir.path());
        let at = 1_000_000_000;
        let mut m = member("a", "z", 1);
        (m.record.born, m.record.head.min_time) = (5, Some(at - 100_000));
        m.record.head.unreplicated = vec![TimeRange { from: at - 50_000, until: i64::MAX }];
        book.record_alive(&m, at);
        book.record_alive(&Member { generation: 2, ..m.clone() }, at);
        assert!(book.add_lost_ranges("a", &m.record).is_none(), "the same disk");
        let (from, until) = (at - 100_000 - 2_400_000, at + 90_000);
        m.generation = 3;
        (m.record.born, m.record.head) = (6, crate::gossip::gossip_keys::HeadSummary::default());
        book.save().unwrap().wait().unwrap();
        let mut book = PeerBook::open(dir.path());
        book.record_alive(&m, until);
        book.record_alive(&m, until + 100_000);
        let head = book.add_lost_ranges("a", &m.record).unwrap().head;
        assert_eq!(head.holes, [TimeRange { from, until }]);
        assert_eq!(head.lost_alone, [TimeRange { from: at - 50_000, until }]);
        assert!(head.unreplicated.is_empty(), "it holds nothing alone on the new disk");
        let again = NodeRecord { head: head.clone(), ..m.record.clone() };
        assert_eq!(book.add_lost_ranges("a", &again).unwrap().head, head, "it says so itself by now");
        book.prune(until + LOST_RANGES_KEPT_MS);
        assert!(book.add_lost_ranges("a", &m.record).is_none());
    }
}
