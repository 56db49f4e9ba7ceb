//! What nodes take from the peer books of others. Gossip does not tell a node of peers that were lost before it could hear
//! them, so its results would lack their data without a warning.

use serde::{Deserialize, Serialize};

use super::{KnownPeer, PEERS_MAX, PeerBook};
use crate::join::identity::check_name;
use crate::{ClusterView, NodeRecord};

/// A peer as another node remembers it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BookEntry {
    /// Name of the peer.
    pub name: String,
    /// Whether it is alive for that node.
    pub is_alive: bool,
    was_seen_alive: bool,
    peer: KnownPeer,
}

/// Whether results may lack something without this node.
fn has_data(record: &NodeRecord, view: &ClusterView) -> bool {
    let is_served = || view.members.values().any(|m| m.is_alive() && m.record.bucket == record.bucket);
    // A node that is alone on its bucket publishes the blocks as its own data.
    let has_only_blocks =
        record.stored_blocks.is_some() && !record.roles.take_samples() && record.head.series_log2 == 0;
    (record.may_hold_from().is_some() && !has_only_blocks)
        || !record.head.lost.is_empty()
        || record.sidecar.is_some()
        || (record.stored_blocks.is_some() && !is_served())
}

impl PeerBook {
    /// The entries of the members of `view`, so without removed nodes.
    pub fn entries(&self, view: &ClusterView) -> Vec<BookEntry> {
        let entry = |(name, peer): (&String, &KnownPeer)| {
            let (is_alive, was_seen_alive) = (view.members.get(name)?.is_alive(), self.was_seen_alive(name));
            Some(BookEntry { name: name.clone(), is_alive, was_seen_alive, peer: peer.clone() })
        };
        self.iter().filter_map(entry).collect()
    }

    /// Takes what is newer of the nodes that are not alive in `view`. Unknown ones are added only if they have data. Then
    /// it prunes the book.
    pub fn learn(&mut self, entries: Vec<BookEntry>, view: &ClusterView, now_ms: i64, dead_ms_max: i64) {
        for BookEntry { name, was_seen_alive, mut peer, .. } in entries.into_iter().take(PEERS_MAX) {
            let is_alive = name == view.me || view.members.get(&name).is_some_and(|m| m.is_alive());
            if is_alive || check_name("node name", &name).is_err() {
                continue;
            }
            let Some(record) = peer.record() else {
                continue;
            };
            peer.last_alive = peer.last_alive.min(now_ms).max(0);
            peer.heard_ms = peer.heard_ms.min(now_ms);
            let own = self.peers.get(&name);
            let is_same =
                own.is_some_and(|own| (own.generation, &own.pairs) == (peer.generation, &peer.pairs));
            let is_news = match own {
                Some(own) if own.removed => peer.generation > own.generation,
                Some(own) => (peer.generation, peer.last_alive) > (own.generation, own.last_alive),
                None => has_data(&record, view),
            };
            if was_seen_alive && (is_news || is_same) {
                self.heard.insert(name.clone());
            } else if is_news && !is_same {
                self.heard.remove(&name);
            }
            if is_news {
                // The other node may be too young to know of an earlier disk.
                if let Some(own) = self.peers.remove(&name).filter(|_| peer.lost.is_empty()) {
                    (peer.lost, peer.lost_unreplicated) = (own.lost, own.lost_unreplicated);
                }
                self.peers.insert(name, peer);
                (self.dirty, self.has_unsaved_peer) = (true, true);
            }
        }
        self.prune(now_ms, dead_ms_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view_of};
    use crate::{Member, NodeState};

    /// Lets `book` learn from a node that saw `m` at `at_ms`. Returns the generation and the time that it has then.
    fn tell(book: &mut PeerBook, m: &Member, at_ms: i64) -> Option<(u64, i64)> {
        let mut other = PeerBook::open(tempfile::tempdir().unwrap().path());
        other.record_alive(m, &member("other", "z", 1), at_ms);
        let view = view_of("me", [member("me", "z", 1), member("alive", "z", 1)]);
        book.learn(other.entries(&view_of("other", [m.clone()])), &view, 1000, i64::MAX);
        book.get(&m.name).map(|peer| (peer.generation, peer.last_alive))
    }

    #[test]
    fn only_news_of_absent_nodes_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let (book, lost) = (&mut PeerBook::open(dir.path()), member("a", "z", 1));
        let mut left = lost.clone();
        left.record.state = NodeState::Leaving;
        let mut replaced_store = lost.clone();
        let record = &mut replaced_store.record;
        (record.roles, record.head.min_time) = (crate::NodeRoles::parse("store").unwrap(), Some(0));
        record.stored_blocks = Some(crate::TimeRange { from: 0, until: 1 });
        for unneeded in
            [&left, &replaced_store, &member("me", "z", 1), &member("alive", "z", 1), &member("", "z", 1)]
        {
            assert_eq!(tell(book, unneeded, 5), None);
        }
        assert_eq!(tell(book, &lost, 5), Some((1, 5)));
        assert_eq!(tell(book, &left, 4), Some((1, 5)));
        assert_eq!(tell(book, &left, 6), Some((1, 6)), "a known node has left meanwhile");
        book.save().unwrap().wait().unwrap();
        *book = PeerBook::open(dir.path());
        assert!(!book.was_seen_alive("a") && tell(book, &left, 6).is_some() && book.was_seen_alive("a"));
        book.mark_removed(|_, _| true);
        assert_eq!(tell(book, &lost, 7), Some((1, 6)), "a forgotten node stays so");
        assert_eq!(tell(book, &Member { generation: 2, ..lost }, i64::MAX), Some((2, 1000)));
    }
}
