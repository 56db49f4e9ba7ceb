//! Asks peers for their peer books: before this node is ready, and then regularly, because it may have been cut off.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::join::peer_book::BookEntry;
use koios_cluster::{ClusterView, Gossip};
use koios_peer_calls::{CallRefusal, PeerCalls, PeerClients};
use koios_runtime::Tasks;

use crate::join::RESPONSE_TIMEOUT;

/// Peers that are asked in one round.
const ASKED: usize = 3;
const INTERVAL: Duration = Duration::from_secs(60);
/// The same after a round in which no peer has answered.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A node that is alive for a peer counts as down if gossip does not hear it within this time.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(3);

koios_peer_calls::peer_call! {
    /// The other members that a node knows, alive or not.
    Book = Read("peer_book", ()) -> Vec<BookEntry>;
}

pub(crate) fn register(calls: &PeerCalls, gossip: Arc<Gossip>) {
    calls.register::<Book, _>(move |()| {
        let gossip = gossip.clone();
        async move { gossip.book_entries().await.ok_or_else(|| CallRefusal::failed("gossip has stopped")) }
    });
}

/// Returns after the first round.
pub(crate) async fn start(tasks: &Tasks, gossip: Arc<Gossip>, peers: Arc<PeerClients>) {
    let pause = run_round(&gossip, &peers, 0).await;
    tasks.supervise("peer-books", (gossip, peers, pause), |(gossip, peers, mut pause)| async move {
        for round in 1..usize::MAX {
            tokio::time::sleep(gossip.view().paced(pause)).await;
            gossip.first_peer().await;
            pause = run_round(&gossip, &peers, round).await;
        }
    });
}

/// Returns the pause before the next one. Peers take turns, from the one that has been ready for longest.
async fn run_round(gossip: &Gossip, peers: &PeerClients, round: usize) -> Duration {
    let view = gossip.view();
    let mut living = Vec::from_iter(view.living_peers());
    living.sort_by_key(|m| (!m.is_ready(), m.record.since));
    let asked = (0..ASKED.min(living.len())).map(|n| living[(round * ASKED + n) % living.len()]);
    let responses =
        join_all(Vec::from_iter(asked.map(|m| peers.call::<Book>(m, &(), RESPONSE_TIMEOUT)))).await;
    let is_answered = responses.iter().any(Result::is_ok);
    let error = responses.iter().find_map(|response| response.as_ref().err()).filter(|_| !is_answered);
    koios_telemetry::log_state!(level: INFO, error, "no peer has said which nodes are down, will retry");
    let books = Vec::from_iter(responses.into_iter().flatten());
    // After a restart the view has all earlier peers at once, but as dead ones.
    let hears_living = |view: &Arc<ClusterView>| {
        let mut living = books.iter().flatten().filter(|entry| entry.is_alive);
        living.all(|entry| view.members.get(&entry.name).is_some_and(|m| m.is_alive()))
    };
    let _ = tokio::time::timeout(view.paced(GOSSIP_TIMEOUT), gossip.subscribe().wait_for(hears_living)).await;
    for entries in books {
        gossip.learn(entries).await;
    }
    if is_answered { INTERVAL } else { RETRY_INTERVAL }
}
