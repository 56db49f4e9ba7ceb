//! Health calls: whether each peer can be reached, for all queries and writes of this node. They also carry `reports`.
//!
//! Owns one task for each peer that gossip calls alive, with a separate connection. It calls the peer when that is
//! new, in its round or under suspicion (`health_schedule`), and when another call to it waits or has failed. After a
//! failure it calls again at once, and then once a second until the peer answers. `koios_cluster::Reachability` decides
//! what the results mean. A peer whose reports have not come is called once a second. A refusal of the call counts
//! as an answer too.
//!
//! Limits: for each peer one call at a time and one a second; a timeout of `TIMEOUT`, or `EJECTED_TIMEOUT` for an
//! ejected peer, and more in an overloaded cluster (`ResponseTime`). New and ejected peers share `CONNECTING_MAX` permits.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use koios_cluster::{ClusterView, HealthReport, Member, Problem};
use koios_runtime::{Tasks, Ticker};
use koios_scheduler::QueueLength;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};

use crate::channels::PEERS_MAX;
use crate::health_schedule::{ResponseTime, Suspicions, peer_of_round};
use crate::reports::{KnownVersion, ReportChanges};
use crate::{NodeReports, PeerCalls, PeerClients, Report};

/// Time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between two calls to a peer that answers.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// Pause between a first failure and the next call.
const AGAIN: Duration = Duration::from_millis(50);
/// Timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout when the peer is ejected and nothing waits for the result: a new connection may be slow.
const EJECTED_TIMEOUT: Duration = Duration::from_secs(3);
/// New and ejected peers that are called at a time, each for at least `INTERVAL`. Such a call opens a connection. Without
/// a limit, nodes that are too slow to answer would be kept so by the calls of all others.
const CONNECTING_MAX: usize = 16;
/// More than an Ethernet packet holds. A link that loses large packets passes small calls, and no query.
const PADDING_BYTES: usize = 3_000;
/// Time for `exchange_small_packets` after a padded call has had no answer.
const SMALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Idle connections are looked for once in this many rounds.
const IDLE_CHECK_ROUNDS: u64 = 20;

/// The peer's name, generation and address.
type CalledPeer = (String, u64, SocketAddr);

crate::peer_call! {
    /// What waits and what fails at a node.
    pub(crate) Health = Read("health", HealthRequest) -> HealthResponse;
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HealthRequest {
    /// The nodes whose newer reports the caller wants.
    versions: Vec<KnownVersion>,
    /// The peers that the caller has ejected.
    unreachable: BTreeSet<String>,
    /// `PADDING_BYTES` in a call that checks a suspicion. The response returns them.
    #[serde(skip_serializing_if = "String::is_empty")]
    padding: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct HealthResponse {
    #[serde(flatten)]
    health: NodeHealth,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reports: Vec<ReportChanges>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    padding: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeHealth {
    waiting: usize,
    oldest_ms: u64,
    problems: Vec<Problem>,
}

impl Report for NodeHealth {
    const NAME: &'static str = "health";
}

impl From<NodeHealth> for HealthReport {
    fn from(NodeHealth { waiting, oldest_ms, problems }: NodeHealth) -> Self {
        Self { queue: QueueLength { waiting, oldest_ms }, problems }
    }
}

/// What the handler of health calls and the calls of this node share.
#[derive(Clone, Default)]
pub(crate) struct HealthExchange {
    pub reports: NodeReports,
    /// The peers that callers have named as unreachable since the last round.
    named: Arc<Mutex<BTreeSet<String>>>,
    /// By the name of each living peer.
    triggers: Arc<Mutex<HashMap<String, Arc<CallTrigger>>>>,
    response_time: Arc<Mutex<ResponseTime>>,
}

/// Makes the task of a peer call it.
#[derive(Default)]
struct CallTrigger {
    due: Notify,
    /// Whether the call asks for the reports of third nodes too. Several such calls at a time would get the same ones.
    is_scheduled: AtomicBool,
    /// Whether a request to the peer is late, or another node cannot reach it.
    is_suspected: AtomicBool,
}

impl HealthExchange {
    /// Has a peer called now, or a second after its last call.
    pub fn trigger(&self, name: &str, is_scheduled: bool) {
        if let Some(trigger) = self.triggers.lock().get(name) {
            trigger.is_scheduled.fetch_or(is_scheduled, Ordering::Relaxed);
            trigger.is_suspected.fetch_or(!is_scheduled, Ordering::Relaxed);
            trigger.due.notify_one();
        }
    }
}

/// Answers the health calls of peers. `report` runs on the network threads, so that the call waits for nothing else.
pub fn register(calls: &PeerCalls, report: impl Fn() -> HealthReport + Send + Sync + 'static) {
    let exchange = calls.health.clone();
    calls.register::<Health, _>(move |HealthRequest { versions, unreachable, padding }| {
        let HealthReport { queue, problems } = report();
        let health = NodeHealth { waiting: queue.waiting, oldest_ms: queue.oldest_ms, problems };
        exchange.reports.publish(Some(&health));
        let mut named = exchange.named.lock();
        let room = PEERS_MAX.saturating_sub(named.len());
        named.extend(unreachable.into_iter().take(room));
        drop(named);
        let reports = exchange.reports.changes_since(versions);
        std::future::ready(Ok(HealthResponse { health, reports, padding }))
    });
}

impl PeerClients {
    /// What waits and what fails at a peer. Nothing is known of one that cannot be reached.
    pub fn health_of(&self, peer: &Member) -> HealthReport {
        match self.reports().get::<NodeHealth>(peer) {
            Some(_) if self.reachability().is_ejected(&peer.name, peer.generation) => HealthReport::default(),
            Some(health) => health.into(),
            None => self.reachability().report(&peer.name, peer.generation),
        }
    }
}

/// Calls the peers of the newest view until the sender of views is gone.
pub fn start(tasks: &Tasks, peers: Arc<PeerClients>, views: watch::Receiver<Arc<ClusterView>>) {
    tasks.supervise("health-calls", (peers, views), |(peers, views)| follow_views(peers, views));
}

async fn follow_views(peers: Arc<PeerClients>, mut views: watch::Receiver<Arc<ClusterView>>) {
    let (mut tasks, mut called) = (JoinSet::new(), HashMap::new());
    let (mut suspicions, mut round) = (Suspicions::default(), 0);
    let mut rounds = Ticker::new(ROUND_INTERVAL);
    let mut view = views.borrow_and_update().clone();
    let connecting = Arc::new(Semaphore::new(CONNECTING_MAX));
    update_tasks(&peers, &view, &connecting, &mut tasks, &mut called);
    loop {
        tokio::select! {
            changed = views.changed() => {
                if changed.is_err() {
                    return;
                }
                let before = std::mem::replace(&mut view, views.borrow_and_update().clone());
                // Connections from an address that this node has lost stay silent until their timeout.
                if before.local_member().map(|me| me.gossip) != view.local_member().map(|me| me.gossip) {
                    peers.channels.clear();
                }
                update_tasks(&peers, &view, &connecting, &mut tasks, &mut called);
            }
            _ = rounds.tick(), if !called.is_empty() => {
                // By the wall clock, all nodes are in the same round.
                round = (peers.clock.now_ms().unsigned_abs() / ROUND_INTERVAL.as_millis() as u64).max(round + 1);
                run_round(&peers, &view, round, &mut suspicions);
            }
            // The supervisor starts the calls of all peers again.
            Some(Err(error)) = tasks.join_next() => if let Ok(panic) = error.try_into_panic() {
                std::panic::resume_unwind(panic);
            },
        }
    }
}

/// Gives each living peer a task, and ends those of others.
fn update_tasks(
    peers: &Arc<PeerClients>,
    view: &ClusterView,
    connecting: &Arc<Semaphore>,
    tasks: &mut JoinSet<()>,
    called: &mut HashMap<CalledPeer, AbortHandle>,
) {
    peers.reports().set_members(view);
    peers.health.response_time.lock().set_members(view.members.len());
    let others: HashMap<CalledPeer, &Arc<Member>> =
        view.living_peers().map(|m| ((m.name.clone(), m.generation, m.record.rpc), m)).collect();
    let mut triggers = peers.health.triggers.lock();
    for ((name, ..), task) in called.extract_if(|peer, _| !others.contains_key(peer)) {
        task.abort();
        triggers.remove(&name);
    }
    for (peer, member) in others {
        called.entry(peer).or_insert_with(|| {
            let trigger = Arc::<CallTrigger>::default();
            triggers.insert(member.name.clone(), trigger.clone());
            tasks.spawn(call_when_due(peers.clone(), member.clone(), trigger, connecting.clone()))
        });
    }
}

fn run_round(peers: &PeerClients, view: &ClusterView, round: u64, suspicions: &mut Suspicions) {
    let ejected = peers.reachability().ejected();
    let exchanges = |m: &&Arc<Member>| peers.reports().has_reports(m) && !ejected.contains(&m.name);
    let others = Vec::from_iter(view.living_peers().filter(exchanges));
    let own = others.partition_point(|m| m.name < view.me);
    let slowdown = u64::from(peers.health.response_time.lock().slowdown());
    if round.is_multiple_of(slowdown)
        && let Some(at) = peer_of_round(own, others.len() + 1, round / slowdown)
    {
        peers.health.trigger(&others[at - usize::from(at > own)].name, true);
    }
    let named = std::mem::take(&mut *peers.health.named.lock());
    for name in suspicions.update(view, ejected, named, peers.clock.mono_ns()) {
        peers.health.trigger(&name, false);
    }
    if round.is_multiple_of(IDLE_CHECK_ROUNDS) {
        peers.channels.close_idle();
    }
}

async fn call_when_due(
    peers: Arc<PeerClients>,
    member: Arc<Member>,
    trigger: Arc<CallTrigger>,
    connecting: Arc<Semaphore>,
) {
    let is_ejected = || peers.reachability().is_ejected(&member.name, member.generation);
    let mut permit = connecting.try_acquire().ok();
    if permit.is_none() {
        let first_permit = async {
            let permit = connecting.acquire().await.ok();
            if peers.reports().has_reports(&member) && !is_ejected() {
                // Other nodes have passed on its reports meanwhile, so it will have its round.
                drop(permit);
                return std::future::pending().await;
            }
            permit
        };
        tokio::select! {
            given = first_permit => permit = given,
            () = trigger.due.notified() => {}
        }
    }
    loop {
        let next_call = tokio::time::sleep(INTERVAL);
        let pause = call(&peers, &member, &trigger).await;
        pause.map_or(next_call, tokio::time::sleep).await;
        drop(permit.take());
        if pause.is_none() {
            trigger.due.notified().await;
        } else if is_ejected() {
            permit = connecting.acquire().await.ok();
        }
    }
}

/// Makes one call. Returns the pause until the next one, unless that waits for a trigger.
async fn call(peers: &PeerClients, member: &Member, trigger: &CallTrigger) -> Option<Duration> {
    let is_scheduled = trigger.is_scheduled.swap(false, Ordering::Relaxed);
    let is_suspected = trigger.is_suspected.swap(false, Ordering::Relaxed);
    let (name, generation, addr) = (&member.name, member.generation, member.record.rpc);
    let (reach, reports) = (peers.reachability(), peers.reports());
    let least = if reach.is_ejected(name, generation) { EJECTED_TIMEOUT } else { TIMEOUT };
    let timeout = least.max(TIMEOUT * peers.health.response_time.lock().slowdown());
    let sent_ns = peers.clock.mono_ns();
    let versions = reports.versions(name, if is_scheduled { PEERS_MAX } else { 1 });
    let is_routine = !is_suspected && !reach.has_failed(name, generation);
    let padding = " ".repeat(if is_routine { 0 } else { PADDING_BYTES });
    let request = HealthRequest { versions, unreachable: reach.ejected(), padding };
    let mut result = peers.check(member, request, timeout).await;
    // A slow link and a busy peer delay small packets too.
    if !is_routine
        && matches!(result, Ok(None))
        && peers.clock.mono_ns() - sent_ns >= timeout.as_nanos() as u64
        && let Ok(Ok(())) = tokio::time::timeout(SMALL_TIMEOUT, exchange_small_packets(addr)).await
    {
        result = Err("small packets arrive, and large ones do not".to_owned());
    }
    match result {
        Ok(response) => {
            reach.record_success(name, generation);
            peers.health.response_time.lock().record(peers.clock.mono_ns().saturating_sub(sent_ns));
            let Some(response) = response else { return Some(INTERVAL) };
            reports.apply(response.reports);
            if reports.has_reports(member) {
                return None;
            }
            reach.record_report(name, generation, response.health.into());
            Some(INTERVAL)
        }
        Err(why) => {
            if reach.record_failure(name, generation) {
                peers.renew(member);
                tracing::info!(node = name, %addr, err = why, "a peer does not answer health calls");
            }
            Some(if reach.is_ejected(name, generation) { INTERVAL } else { AGAIN })
        }
    }
}

/// Opens an empty connection and waits until the peer closes it, which its process does and not its kernel. A call
/// cannot stand in for this: the TLS handshake of its connection needs large packets.
async fn exchange_small_packets(addr: SocketAddr) -> std::io::Result<()> {
    let mut socket = TcpStream::connect(addr).await?;
    socket.shutdown().await?;
    socket.read(&mut [0]).await.map(drop)
}
