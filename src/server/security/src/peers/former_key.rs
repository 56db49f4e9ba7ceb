//! Lets a running cluster get its first secret node by node.
//!
//! A node that restarts with a secret asks its known peers whether they run without it. If all that answer do, it uses
//! their key too, but only with their machines, so the cluster is never more open than it was. Once every node has the
//! secret, all send with it, and then they refuse the former key. `KeyRing` has these steps.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use koios_cluster::gossip::peer_record::PeerRecord;
use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::{ClusterView, Member, Problem, Reachability};
use koios_membership::static_peers::request_record;
use koios_peer_calls::{CallError, PeerClients};

use super::PeerSecurity;

/// Peers that a starting node asks.
const ASKED_MAX: usize = 16;
/// Reviews for which the condition of a step must hold, so that the view has all peers and their calls have arrived.
const STEP_ROUNDS: u32 = 3;

impl PeerSecurity {
    /// Finds out which key the peers use that this node has had, before it gossips or serves.
    pub async fn find_former_key(self: &Arc<Self>, book: &PeerBook, static_peers: &[SocketAddr]) {
        let known = Vec::from_iter(book.iter().filter_map(|(_, peer)| Some((peer.gossip, peer.record()?))));
        if known.is_empty() || known.iter().any(|(_, record)| record.protection.uses_secret) {
            return;
        }
        let rpc = BTreeSet::from_iter(known.iter().map(|(_, record)| &record.rpc).chain(static_peers));
        let machines = Vec::from_iter(known.iter().map(|(at, _)| at).chain(rpc.clone()).map(SocketAddr::ip));
        for key in self.ring.possible_former_keys() {
            self.ring.use_former_key(&key, &machines);
            let clients = PeerClients::new(
                self.ring.clone(),
                self.clock.clone(),
                Arc::new(Reachability::new(self.clock.clone())),
            );
            let clients = clients.with_connector(self.clone());
            let calls = rpc.iter().take(ASKED_MAX).map(|address| request_record("peer", **address, &clients));
            let uses_key = |response| match response {
                Ok(PeerRecord { record, .. }) => Some(!record.protection.uses_secret),
                Err(CallError::Refused(_)) => Some(false),
                Err(_) => None,
            };
            if futures::future::join_all(calls).await.into_iter().filter_map(uses_key).min() == Some(true) {
                return tracing::info!(
                    "the peers lack the cluster secret; this node uses it once all have it"
                );
            }
        }
        self.ring.drop_former_key();
        self.failures.lock().clear();
    }

    /// Takes the next step if it is due. `rounds` counts the reviews since it became so. Returns what is left to do.
    pub(crate) fn advance_former_key(&self, view: &ClusterView, rounds: &mut u32) -> Option<Problem> {
        if !self.ring.has_former_key() {
            return None;
        }
        // A dead node may be running behind a partition.
        let without = view.peers().filter(|peer| !peer.has_left() && !peer.record.protection.knows_secret);
        let without = Vec::from_iter(without.map(|peer| peer.name.as_str()));
        let uses_secret = |peer: &Arc<Member>| peer.record.protection.uses_secret;
        let is_due = if self.ring.sends_with_former_key() {
            without.is_empty() || view.living_peers().any(uses_secret)
        } else {
            view.living_peers().all(uses_secret)
        };
        *rounds = if is_due { *rounds + 1 } else { 0 };
        if *rounds > STEP_ROUNDS {
            *rounds = 0;
            if self.ring.sends_with_former_key() {
                self.ring.send_with_secret();
            } else {
                self.ring.drop_former_key();
                tracing::info!("all nodes use the cluster secret, and none is admitted without it");
            }
        }
        let cause = format!("the cluster secret protects nothing until {} have it too", without.join(", "));
        let advice = "restart them with the same --cluster.secret-file, or forget those that are gone";
        (!without.is_empty()).then(|| Problem::degraded(&cause, advice))
    }
}
