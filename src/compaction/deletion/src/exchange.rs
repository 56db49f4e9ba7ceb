//! Finds the deletions that the other nodes made while this one was away.
//!
//! A node that starts asks its peers and a shared bucket for their lists, and applies what it has missed before it is
//! ready, before peers read its data and before it cuts a block. Later it asks each peer that reports another list than
//! last time, because it may have been cut off. A list travels only when it has changed.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Member;
use koios_node_storage::BlockStorage;
use koios_peer_calls::{CallError, PeerCalls, PeerStates, Report};
use koios_placement::KnownDeletion;
use serde::{Deserialize, Serialize};

use crate::deletions::Deletions;

koios_peer_calls::peer_call! {
    /// The list of a node, unless it has this summary.
    ListCall = Read("deletions", ListSummary) -> Option<Vec<KnownDeletion>>;
}

/// Timeout for the list of one peer, or of the bucket.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that has run before waits for its first peer.
const FIRST_PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests to a peer that does not answer, before the node becomes ready without its list.
const TRIES: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a deletion has failed on this node, nanoseconds.
const FAILURE_PAUSE_NS: u64 = 10_000_000_000;

/// Number of deletions and id of the newest one: enough to see that a list has changed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ListSummary {
    count: u64,
    newest: Option<String>,
}

impl Report for ListSummary {
    const NAME: &'static str = "deletions";
}

/// Says that a node needs no other record of deletions than the log.
#[derive(Serialize, Deserialize)]
struct UsesOnlyLog(bool);

impl Report for UsesOnlyLog {
    const NAME: &'static str = "deletion_log";
}

fn summary<'a>(list: impl Iterator<Item = &'a KnownDeletion>) -> ListSummary {
    let (count, newest) = list.fold((0, None), |(count, _), d| (count + 1, Some(&d.id)));
    ListSummary { count, newest: newest.cloned() }
}

impl Deletions {
    /// Answers the requests of peers for this node's list.
    pub fn register_list(&self, calls: &PeerCalls) {
        self.publish_summary();
        self.setup.peers.reports().publish(Some(&UsesOnlyLog(true)));
        let log = self.log.clone();
        calls.register_blocking::<ListCall>(move |known| {
            let log = log.lock();
            Ok((summary(log.all()) != known).then(|| log.all().cloned().collect()))
        });
    }

    /// Whether a peer may be of a version up to 0.2.0.
    pub(crate) fn has_released_peers(&self) -> bool {
        self.setup
            .gossip
            .view()
            .peers()
            .any(|peer| self.setup.peers.reports().get::<UsesOnlyLog>(peer).is_none())
    }

    fn publish_summary(&self) {
        self.publish_rewrites();
        let own = summary(self.log.lock().all());
        self.setup.peers.reports().publish(Some(&own));
    }

    /// Takes the lists of the living peers that have changed. Returns whether all answered.
    async fn request_lists(&self, seen: &mut PeerStates<ListSummary>) -> bool {
        let view = self.setup.gossip.view();
        let peers = &self.setup.peers;
        let own = &summary(self.log.lock().all());
        // A node that starts needs the present lists, and a report may be some seconds old.
        let is_caught_up = *self.caught_up.borrow();
        let fetch = |peer: Arc<Member>, reported: Option<ListSummary>| async move {
            if !(is_caught_up && reported.as_ref() == Some(own))
                && let Some(list) = peers.call::<ListCall>(&peer, own, LIST_TIMEOUT).await?
            {
                self.log.learn(list);
            }
            Ok::<(), CallError>(())
        };
        let have_all_responded = seen.fetch_changed(&view, peers.reports(), usize::MAX, fetch).await;
        self.publish_summary();
        have_all_responded
    }

    /// Starts the loop that applies what this node has missed or not finished; then peers may read its data.
    /// `waits`: whether the node may have peers that it does not see yet.
    pub fn follow(self: &Arc<Self>, waits: bool) {
        if self.setup.enabled {
            self.setup
                .tasks
                .supervise("missed-deletions", self.clone(), move |deletions| deletions.run(waits));
        }
    }

    async fn run(self: Arc<Self>, waits: bool) {
        let BlockStorage { clock, cutting, .. } = &*self.storage.blocks;
        let mut seen = PeerStates::default();
        if !*self.caught_up.borrow() {
            let no_cut = cutting.lock().await;
            self.fetch_lists(waits, &mut seen).await;
            let _ = self.apply_unfinished(&no_cut).await;
            drop(no_cut);
            self.caught_up.send_replace(true);
            if let Some(mirror) = &self.mirror {
                mirror.start(&self.setup.tasks, "deletion-mirror");
            }
        }
        let mut next_ns = 0;
        loop {
            koios_runtime::next_tick(self.setup.gossip.view().paced(EXCHANGE_INTERVAL)).await;
            self.request_lists(&mut seen).await;
            let is_due = clock.mono_ns() >= next_ns && !self.log.lock().unfinished().is_empty();
            if is_due && self.apply_unfinished(&cutting.lock().await).await.is_err() {
                next_ns = clock.mono_ns() + FAILURE_PAUSE_NS;
            }
        }
    }

    async fn fetch_lists(&self, waits: bool, seen: &mut PeerStates<ListSummary>) {
        if waits {
            tokio::select! {
                () = self.setup.gossip.first_peer() => {}
                () = self.is_alone.notified() => {}
                () = tokio::time::sleep(FIRST_PEER_TIMEOUT) => {}
            }
        }
        // A peer that starts refuses the question for a moment.
        for _ in 0..TRIES {
            if self.request_lists(seen).await {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        if let Some(mirror) = &self.mirror {
            // A bucket that is away is read later.
            let _ = mirror.sync(LIST_TIMEOUT).await;
        }
    }
}
