//! What the peer book adds to the members that gossip knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ALIVE_SAVE_STEP_MS, PeerBook};
use crate::view::removed_nodes;
use crate::{Liveness, Member};

impl PeerBook {
    /// Makes the members of a view of the peers that gossip knows: with those that it has forgotten, with their losses and with
    /// this node, and without removed nodes.
    pub fn complete(&mut self, members: &mut BTreeMap<String, Arc<Member>>, myself: Member) {
        let me = myself.name.clone();
        let removed = myself.record.copies.as_ref().map(|copies| copies.removed.clone()).unwrap_or_default();
        self.add_forgotten(members, &me);
        for m in members.values_mut() {
            if let Some(record) = self.add_lost_ranges(&m.name, &m.record) {
                *m = Arc::new(Member { record, ..Member::clone(m) });
            }
        }
        members.insert(me.clone(), Arc::new(myself));
        // The book remembers them, so that they stay out of the view when they are no longer listed.
        let is_alive = |name: &str| members.get(name).is_some_and(|m| m.is_alive());
        self.mark_removed(|name, generation| {
            !is_alive(name) && removed.iter().any(|r| r.is_process(name, generation))
        });
        removed_nodes::apply(&removed, members, &me);
    }

    fn add_forgotten(&self, members: &mut BTreeMap<String, Arc<Member>>, me: &str) {
        for (name, peer) in self.iter() {
            if name == me || peer.removed || members.contains_key(name) {
                continue;
            }
            if let Some(record) = peer.record() {
                let record = if self.was_seen_alive(name) { record } else { record.from_peer_book() };
                let member = Member {
                    name: name.clone(),
                    generation: peer.generation,
                    gossip: peer.gossip,
                    // The book may be a minute old, and the peer may have lived until now.
                    liveness: Liveness::Dead { since: peer.last_alive + ALIVE_SAVE_STEP_MS },
                    record,
                };
                members.insert(name.clone(), Arc::new(member));
            }
        }
    }
}
