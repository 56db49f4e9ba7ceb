//! Health calls: whether each peer can be reached, for all queries and writes of this node.
//!
//! Owns one task for each peer that gossip calls alive. It calls the peer once a second over a separate connection,
//! and again at once after a failure. `koios_cluster::Reachability` decides what the results mean. The answer also says
//! what waits and fails at the peer. Nodes of older versions refuse the call, which counts as an answer too.
//!
//! Limits: one message a second for each peer, one call at a time, a timeout of `TIMEOUT`, or `EJECTED_TIMEOUT` for an
//! ejected peer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, HealthReport, Member, Problem};
use koios_runtime::Tasks;
use koios_scheduler::QueueLength;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::{PeerCalls, PeerClients};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause between a first failure and the next call.
const AGAIN: Duration = Duration::from_millis(50);
/// Timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout when the peer is ejected and nothing waits for the result: a new connection may be slow.
const EJECTED_TIMEOUT: Duration = Duration::from_secs(3);

/// The peer's name, generation and address.
type CalledPeer = (String, u64, std::net::SocketAddr);

crate::peer_call! {
    /// What waits and what fails at a node.
    pub(crate) Health = Read("health", ()) -> HealthResponse;
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HealthResponse {
    waiting: usize,
    oldest_ms: u64,
    problems: Vec<Problem>,
}

impl From<HealthResponse> for HealthReport {
    fn from(HealthResponse { waiting, oldest_ms, problems }: HealthResponse) -> Self {
        Self { queue: QueueLength { waiting, oldest_ms }, problems }
    }
}

/// Answers the health calls of peers. `report` runs on the network threads, so that the call waits for nothing else.
pub fn register(calls: &PeerCalls, report: impl Fn() -> HealthReport + Send + Sync + 'static) {
    calls.register::<Health, _>(move |()| {
        let HealthReport { queue, problems } = report();
        std::future::ready(Ok(HealthResponse {
            waiting: queue.waiting,
            oldest_ms: queue.oldest_ms,
            problems,
        }))
    });
}

/// Calls all peers of the newest view until the sender of views is gone.
pub fn start(tasks: &Tasks, peers: Arc<PeerClients>, views: watch::Receiver<Arc<ClusterView>>) {
    tasks.supervise("health-calls", (peers, views), |(peers, views)| follow_views(peers, views));
}

async fn follow_views(peers: Arc<PeerClients>, mut views: watch::Receiver<Arc<ClusterView>>) {
    let mut tasks = JoinSet::new();
    let mut called: HashMap<CalledPeer, AbortHandle> = HashMap::new();
    loop {
        let view = views.borrow_and_update().clone();
        let others = view.living_peers();
        let others: HashMap<CalledPeer, &Arc<Member>> =
            others.map(|m| ((m.name.clone(), m.generation, m.record.rpc), m)).collect();
        called.extract_if(|peer, _| !others.contains_key(peer)).for_each(|(_, task)| task.abort());
        for (peer, member) in others {
            called.entry(peer).or_insert_with(|| tasks.spawn(call_for_ever(peers.clone(), member.clone())));
        }
        tokio::select! {
            changed = views.changed() => if changed.is_err() {
                return;
            },
            // The supervisor starts the calls of all peers again.
            Some(Err(error)) = tasks.join_next() => if let Ok(panic) = error.try_into_panic() {
                std::panic::resume_unwind(panic);
            },
        }
    }
}

async fn call_for_ever(peers: Arc<PeerClients>, member: Arc<Member>) {
    let (name, generation, addr) = (&member.name, member.generation, member.record.rpc);
    loop {
        let is_ejected = peers.reachability().is_ejected(name, generation);
        let timeout = if is_ejected { EJECTED_TIMEOUT } else { TIMEOUT };
        let pause = match peers.check(&member, timeout).await {
            Ok(report) => {
                peers.reachability().record_success(name, generation);
                if let Some(report) = report {
                    peers.reachability().record_report(name, generation, report);
                }
                INTERVAL
            }
            Err(why) => {
                if peers.reachability().record_failure(name, generation) {
                    peers.renew(&member);
                    tracing::info!(node = name, %addr, err = why, "a peer does not answer health calls");
                }
                if peers.reachability().is_ejected(name, generation) { INTERVAL } else { AGAIN }
            }
        };
        tokio::time::sleep(pause).await;
    }
}
