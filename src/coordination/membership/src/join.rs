//! The steps of joining that need calls to peers or the bucket, and the responses to those calls.
//!
//! `koios_cluster::join::Joiner` finds the first peer. Before the node is ready, it also waits until most peers know it,
//! and learns from them what it has lost with an earlier disk.

use std::collections::HashSet;
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::gossip::peer_record;
use koios_cluster::join::identity::replace_file;
use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::join::{Contacts, JoinResult, Joiner};
use koios_cluster::ownership::replica_placement::{is_known_by_majority, write_ring};
use koios_cluster::{ClusterView, Gossip, JoinProblem, TimeRange, pause_factor};
use koios_ledger::{Event, SharedLedger};
use koios_model::Clock;
use koios_node_storage::CatalogueHandle;
use koios_objstore::{Bucket, BucketAccess};
use koios_peer_calls::{CallRefusal, PeerCalls, PeerClients};
use koios_runtime::Tasks;
use serde::{Deserialize, Serialize};

use crate::peer_books;

/// Timeout for the response of one peer.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// A node that waits until its peers know it logs this again after this many rounds.
const LOG_AGAIN_ROUNDS: u32 = 33;
/// Written at the end of the first join of a data directory.
const RECALLED_FILE: &str = "recalled";
/// Maximum number of requests to a silent peer about lost data.
const RECALLS_MAX: usize = 5;
/// Longest wait for the first read of the bucket. After that, query results carry a warning.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);

koios_peer_calls::peer_call! {
    /// Names and generations of the living members that a node sees.
    Members = Read("members", ()) -> Vec<(String, u64)>;
    /// The record of a node, for its static peers.
    pub(crate) Record = Read("record", ()) -> peer_record::PeerRecordJson;
    /// The data that another node has lost, as far as the called node knows.
    Lost = Read("lost", LostRequest) -> LostResponse;
}

/// Answers the calls of nodes that join, and of static peers.
pub fn register(calls: &PeerCalls, gossip: &Arc<Gossip>) {
    peer_books::register(calls, gossip.clone());
    let views = gossip.subscribe();
    calls.register::<Members, _>(move |()| {
        let view = views.borrow();
        ready(Ok(view
            .members
            .values()
            .filter(|m| m.is_alive())
            .map(|m| (m.name.clone(), m.generation))
            .collect()))
    });
    let views = gossip.subscribe();
    calls.register::<Record, _>(move |()| {
        ready(peer_record::encode(&views.borrow()).ok_or(CallRefusal::NoAnswer))
    });
    let views = gossip.subscribe();
    calls.register::<Lost, _>(move |request| {
        ready(lost_ranges(&views.borrow(), &request).ok_or(CallRefusal::NoAnswer))
    });
}

/// The joining of this node.
#[derive(Clone)]
pub struct ClusterJoin {
    /// Finds the first peer.
    pub joiner: Joiner,
    /// Seeds and static peers.
    pub contacts: Contacts,
    /// Whether an earlier process ran on this data directory.
    pub restarted: bool,
    /// Whether a node of its cluster has responded since this process began.
    pub has_running_peers: bool,
    /// The directory `cluster` below the storage path.
    pub state_dir: PathBuf,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
    /// Gets what this node has lost.
    pub ledger: SharedLedger,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl ClusterJoin {
    /// Whether this node has ever met a peer.
    pub fn had_peers(&self) -> bool {
        !PeerBook::open(&self.state_dir).seeds().is_empty()
    }

    /// Waits until the node belongs to a cluster and, if there are other nodes, has met one of them.
    ///
    /// # Errors
    /// A problem that waiting cannot solve.
    pub async fn meet_peers(&mut self) -> Result<JoinResult, JoinProblem> {
        if self.contacts.are_only_static() {
            return Ok(self.joiner.meet_static_peers().await);
        }
        self.joiner.meet_seeds(self.has_running_peers).await
    }

    /// Starts to look for other clusters and for peers that cannot connect, unless all peers are static.
    pub fn start_peer_checks(&self, tasks: &Tasks) {
        if !self.contacts.are_only_static() {
            self.joiner.start_peer_checks(tasks);
        }
    }

    /// Waits until the peers know this node, and asks them about its lost data. The wait happens once per data directory:
    /// a restart before the end does not make a node known.
    pub async fn finish_first_join(&self) {
        let recalled = self.state_dir.join(RECALLED_FILE);
        if !(self.restarted && recalled.exists()) {
            self.wait_until_known().await;
        }
        if recalled.exists() {
            // The directory may be an earlier copy. Peers count on that already, so the start need not wait.
            let join = self.clone();
            tokio::spawn(async move { join.fetch_lost_ranges().await });
            return;
        }
        self.fetch_lost_ranges().await;
        if let Err(e) = replace_file(&recalled, "") {
            tracing::warn!(err = %e, "could not save what peers said about lost data of this node; will ask them again at the next start");
        }
    }

    /// Learns which nodes are down, now and from then on.
    pub async fn follow_peer_books(&self, tasks: &Tasks) {
        peer_books::start(tasks, self.gossip.clone(), self.peers.clone()).await;
    }

    /// Waits until more than half of the receivers know this node, so that its copies count for the write quorum.
    /// Otherwise, in a network partition, new nodes could form a quorum that the other nodes do not know.
    async fn wait_until_known(&self) {
        let mut knowing = HashSet::new();
        for round in 0u32.. {
            let view = self.gossip.view();
            let ring = write_ring(&view, self.clock.now_ms());
            let own = view.local_member().map(|m| (m.name.clone(), m.generation));
            let open =
                ring.iter().filter(|m| m.name != view.me && m.is_alive() && !knowing.contains(&m.head_id()));
            let requests = open.map(|m| async {
                let seen = self.peers.call::<Members>(m, &(), RESPONSE_TIMEOUT).await.ok()?;
                own.as_ref().filter(|me| seen.contains(me)).map(|_| m.head_id())
            });
            let responses = join_all(Vec::from_iter(requests)).await;
            knowing.extend(responses.into_iter().flatten());
            if is_known_by_majority(&ring, &view.me, &|m| knowing.contains(&m.head_id())) {
                return;
            }
            if round.is_multiple_of(LOG_AGAIN_ROUNDS) && round > 0 {
                tracing::warn!(
                    nodes = ring.len(),
                    knowing = knowing.len(),
                    "not ready: less than half of the members see this node yet"
                );
            }
            tokio::time::sleep(RETRY_INTERVAL * pause_factor(ring.len())).await;
        }
    }

    /// Asks the peers which data this node had on an earlier disk, and saves the result. Data that no peer knows about
    /// stays unknown.
    async fn fetch_lost_ranges(&self) {
        let view = self.gossip.view();
        let mut silent: Vec<_> = view.living_peers().collect();
        let request =
            LostRequest { node: view.me.clone(), generation: view.local_member().map(|m| m.generation) };
        for _ in 0..RECALLS_MAX {
            let requests = silent.iter().map(|m| self.peers.call::<Lost>(m, &request, RESPONSE_TIMEOUT));
            let responses = join_all(Vec::from_iter(requests)).await;
            responses.iter().flatten().for_each(|lost| self.save_lost_ranges(lost));
            silent = silent.into_iter().zip(responses).filter(|(_, r)| r.is_err()).map(|(m, _)| m).collect();
            if silent.is_empty() {
                return;
            }
            tokio::time::sleep(view.paced(RETRY_INTERVAL)).await;
        }
    }

    fn save_lost_ranges(&self, lost: &LostResponse) {
        let ranges =
            |list: &[(i64, i64)]| Vec::from_iter(list.iter().map(|&(from, until)| TimeRange { from, until }));
        let all = &ranges(&lost.holes);
        let unreplicated = &ranges(&lost.alone);
        if self.ledger.lock().knows_loss(all, unreplicated) {
            return;
        }
        tracing::warn!(
            "the data directory is new or an earlier copy, and peers remember more data of this node. That data is missing here"
        );
        if let Err(e) = self.ledger.record(Event::Lost { all, unreplicated }) {
            tracing::warn!(err = %e, "could not save which data this node lost");
        }
    }
}

/// Waits until the blocks and the archived WALs in the bucket were listed once, unless the bucket is not available.
pub async fn wait_for_bucket(bucket: &Bucket, catalogue: &CatalogueHandle) {
    let read = async {
        while bucket.access() != BucketAccess::Closed
            && (!catalogue.view.load().was_read() && catalogue.refresh().await.is_err()
                || catalogue.view.load().archives().unlisted_until.is_some())
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    if tokio::time::timeout(BUCKET_TIMEOUT, read).await.is_err() {
        tracing::warn!("cannot read the bucket yet. Queries that need it fail until it works");
    }
}

/// The process whose lost data is requested.
#[derive(Serialize, Deserialize)]
struct LostRequest {
    node: String,
    generation: Option<u64>,
}

/// The lost data of a node as a peer knows it: start and end of each time range.
#[derive(Serialize, Deserialize)]
struct LostResponse {
    /// Lost time ranges.
    holes: Vec<(i64, i64)>,
    /// Those of them for which no other node has a copy.
    alone: Vec<(i64, i64)>,
}

/// `None` if this node does not see the new process of that node yet: its information is from before the loss.
fn lost_ranges(view: &ClusterView, request: &LostRequest) -> Option<LostResponse> {
    let member = view.members.get(&request.node).filter(|m| Some(m.generation) == request.generation)?;
    let head = &member.record.head;
    let ranges = |list: &[TimeRange]| list.iter().map(|r| (r.from, r.until)).collect();
    Some(LostResponse { holes: ranges(&head.lost), alone: ranges(&head.lost_unreplicated) })
}
