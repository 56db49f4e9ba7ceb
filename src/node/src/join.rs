//! Joins the cluster: from `--join` to the first peer, with a log message for each problem.
//!
//! Executes the decisions of `koios_cluster::join::founding`: create a cluster, join one, or wait. The node waits
//! for a seed that may still start. If a seed can never match (another cluster name or secret), the process
//! stops with an error that says how to fix it.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::founding::{
    FoundingAction, MeetingResult, SeedNode, SeedResult, compare_clusters, decide, may_found,
};
use koios_cluster::join::identity::replace_file;
use koios_cluster::join::received_calls::Callers;
use koios_cluster::ownership::replica_placement::{is_known_by_majority, write_ring};
use koios_cluster::{ClusterId, Gossip, JoinProblem, LostRanges, Membership, Notice, TimeRange};
use koios_model::Clock;
use koios_peer::PeerClients;
use parking_lot::Mutex;

use crate::local_membership::LocalMembership;
use crate::peer_checks::PeerChecks;
use crate::peer_reports::{LOST, MEMBERS};
use crate::seed_calls::{SeedCaller, SeedRound};

/// Result of joining.
#[derive(Debug, PartialEq, Eq)]
pub enum JoinResult {
    /// The node has met peers.
    Met,
    /// The only seed is this node, or there is none.
    Alone,
    /// No seed responds, but this node has run before and continues with its own data.
    Rejoining,
}

/// Timeout for gossip after a seed has responded over TCP.
const GOSSIP_PATIENCE: Duration = Duration::from_secs(10);
/// How long a node that creates a cluster waits for the first node that joins.
const FOLLOWERS_PATIENCE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(300);
/// A node that waits until its peers know it logs this again after this many rounds.
const SAY_AGAIN: u32 = 33;
/// Timeout for the member list of one peer.
const KNOWN_PATIENCE: Duration = Duration::from_secs(2);
/// A node with its own data waits this long for peers before it serves alone.
const REJOIN_PATIENCE: Duration = Duration::from_secs(15);

/// Everything that joining needs.
pub struct Joining<'a> {
    pub seeds: &'a mut SeedCaller,
    /// Nodes that have called this one.
    pub callers: &'a Callers,
    pub membership: &'a LocalMembership,
    pub gossip: &'a Arc<Gossip>,
    pub clock: &'a dyn Clock,
    /// Generation of this node.
    pub generation: u64,
}

impl<'a> Joining<'a> {
    /// Creates it from the data that the later checks of peers also need.
    pub fn with(meetings: &'a mut PeerChecks, gossip: &'a Arc<Gossip>) -> Self {
        let PeerChecks { seeds, caller, callers, membership, clock, .. } = meetings;
        Self { seeds, callers, membership, gossip, clock: &**clock, generation: caller.generation }
    }

    /// Calls all seeds until the node belongs to a cluster and, if there are other nodes, has met one of
    /// them.
    ///
    /// # Errors
    /// A problem that waiting cannot solve, if no other seed matches.
    pub async fn run(mut self) -> Result<JoinResult, JoinProblem> {
        if self.seeds.names.is_empty() {
            return Ok(JoinResult::Alone);
        }
        let joined = self.call_until_joined().await;
        self.gossip.set_notices(Vec::new());
        joined
    }

    async fn call_until_joined(&mut self) -> Result<JoinResult, JoinProblem> {
        let start_ns = self.clock.mono_ns();
        let ran_before = self.membership.get().cluster().is_some();
        let mut has_founded = false;
        loop {
            let round = self.seeds.call().await;
            let waited = Duration::from_nanos(self.clock.mono_ns() - start_ns);
            let none_fits = round.heard.iter().all(|h| matches!(h, SeedResult::Myself | SeedResult::Unfit));
            if !ran_before
                && none_fits
                && let Some(problem) = round.unfit.first()
            {
                return Err(problem.clone());
            }
            if self.membership.get().cluster().is_none() {
                has_founded = self.find_cluster(&round, waited);
            }
            let met = self.greet(&round);
            if met && wait_for_peer(self.gossip).await {
                return Ok(JoinResult::Met);
            }
            // Peers may find this node first, through their own seeds or because they knew it before a
            // restart.
            if peers(self.gossip) > 0 {
                return Ok(JoinResult::Met);
            }
            let is_only_seed = round.heard.iter().all(|h| *h == SeedResult::Myself);
            if has_founded || (ran_before && is_only_seed) {
                // Nodes that wait for this one to create the cluster join within a moment.
                let others_wait = !round.nodes.is_empty();
                let is_met = others_wait
                    && tokio::time::timeout(FOLLOWERS_PATIENCE, first_peer(self.gossip)).await.is_ok();
                return Ok(if is_met { JoinResult::Met } else { JoinResult::Alone });
            }
            let is_late = waited > REJOIN_PATIENCE;
            // A node that has run before gets time to meet its peers: its seed address may now belong to
            // another cluster.
            if none_fits
                && is_late
                && let Some(problem) = round.unfit.into_iter().next()
            {
                return Err(problem);
            }
            if ran_before && is_late {
                tracing::warn!("no seed responds. Starting with the local data; will keep trying to join");
                return Ok(JoinResult::Rejoining);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Joins a cluster, creates one, or reports what the node waits for. Returns whether it created one.
    fn find_cluster(&self, round: &SeedRound, waited: Duration) -> bool {
        let mut heard = round.heard.clone();
        let callers =
            self.callers.lately().into_iter().filter(|(_, c)| c.by_seed && c.membership.cluster().is_some());
        heard.extend(callers.map(|(node, call)| {
            let (generation, membership) = (call.generation, call.membership);
            SeedResult::Node(SeedNode { node, generation, membership, calls_me: true, remembers_me: false })
        }));
        let me = self.gossip.view().me.clone();
        let absent = round.absent.join(", ");
        let (cause, advice) = match decide((&me, self.generation), &heard, waited, self.seeds.are_addresses()) {
            FoundingAction::Join(id) => {
                tracing::info!(cluster = %id, "joining the cluster of a seed");
                self.membership.set(Membership::Alone(id));
                return false;
            }
            FoundingAction::Found => return self.found(),
            FoundingAction::WaitForSeed => (
                format!("this node waits for its seed {absent}, which must start first"),
                "start that node, or check its address and the firewall. A node that may create a new cluster \
                 must list itself in --join".to_owned(),
            ),
            FoundingAction::WaitForAbsent => (
                format!("this node waits a few seconds for its seeds {absent} before it creates a cluster"),
                "no action is needed".to_owned(),
            ),
            FoundingAction::WaitForFounder(node) => (
                format!("this node waits for {node}, which creates the cluster"),
                "no action is needed".to_owned(),
            ),
        };
        self.membership.set(if may_found(&round.heard) {
            Membership::Candidate
        } else {
            Membership::Waiting
        });
        self.gossip.set_notices(vec![Notice { is_waiting: true, cause, advice }]);
        false
    }

    fn found(&self) -> bool {
        match ClusterId::found(self.clock.now_ms(), &self.seeds.names) {
            Ok(id) => {
                tracing::info!(cluster = %id, "no seed has a cluster; creating one");
                self.membership.set(Membership::Alone(id));
                true
            }
            Err(e) => {
                tracing::error!(err = %e, "cannot create a cluster, will retry");
                false
            }
        }
    }

    /// Exchanges gossip with the seeds that belong to this node's cluster. Returns whether there are any.
    fn greet(&self, round: &SeedRound) -> bool {
        let now_ms = self.clock.now_ms();
        let mut met = false;
        for (at, node) in &round.nodes {
            match compare_clusters(self.membership.get(), node, true, now_ms) {
                MeetingResult::Join(id) => {
                    tracing::info!(cluster = %id, peer = node.node, "this node was alone and joins the cluster of its seed");
                    self.membership.set(Membership::Alone(id));
                }
                MeetingResult::Same
                    if node.membership.cluster().is_some() || node.membership == Membership::Unsaid => {}
                _ => continue,
            }
            if self.membership.get().cluster().is_some() {
                tracing::info!(%at, peer = node.node, "seed responded");
                self.gossip.introduce(*at);
                met = true;
            }
        }
        met
    }
}

/// Waits for the first static peer to respond. The wait has a time limit, because this node may be the first
/// one to start. The others find it later.
pub async fn meet_static_peers(gossip: &Gossip) -> JoinResult {
    let timeout = REJOIN_PATIENCE;
    if tokio::time::timeout(timeout, first_peer(gossip)).await.is_ok() {
        return JoinResult::Met;
    }
    tracing::warn!("no static peer responds. Starting alone; will keep trying");
    JoinResult::Alone
}

/// Waits until another node is alive.
pub async fn first_peer(gossip: &Gossip) {
    let mut views = gossip.subscribe();
    let _ = views.wait_for(|v| v.members.values().any(|m| m.name != v.me && m.is_alive())).await;
}

/// Waits until more than half of the receivers know this node, so that its copies count for the write quorum.
/// Otherwise, in a network partition, new nodes could form a quorum that the other nodes do not know
/// (`koios_cluster::ownership::replica_placement::is_known_by_majority`).
pub async fn wait_until_known(gossip: &Gossip, peers: &PeerClients, clock: &dyn Clock) {
    for round in 0u32.. {
        let view = gossip.view();
        let ring = write_ring(&view, clock.now_ms());
        let own = view.local_member().map(|m| (m.name.clone(), m.generation));
        let asked = ring.iter().filter(|m| m.name != view.me && m.is_alive()).map(|m| async {
            let answer = peers.report(m, MEMBERS, KNOWN_PATIENCE).await.ok()?;
            let seen: Vec<(String, u64)> = serde_json::from_slice(&answer).ok()?;
            own.as_ref().filter(|me| seen.contains(me)).map(|_| m.name.clone())
        });
        let knowing: HashSet<String> = futures::future::join_all(asked).await.into_iter().flatten().collect();
        if is_known_by_majority(&ring, &view.me, &|m| knowing.contains(&m.name)) {
            return;
        }
        if round.is_multiple_of(SAY_AGAIN) && round > 0 {
            let nodes = ring.len();
            tracing::warn!(
                nodes,
                knowing = knowing.len(),
                "not ready: less than half of the members see this node yet"
            );
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Written at the end of the first join of a data directory.
const RECALLED_FILE: &str = "recalled";

/// Whether an earlier process got past `wait_until_known`. A restart alone does not make a node known.
pub fn has_joined_before(state_dir: &Path) -> bool {
    state_dir.join(RECALLED_FILE).exists()
}

/// Asks the peers which data this node had on an earlier disk, and saves the result. This runs once per data
/// directory. Peers that do not respond are asked again up to `RECALLS_MAX` times. Data that no peer knows
/// about stays unknown.
pub async fn fetch_lost_ranges(
    gossip: &Gossip,
    peers: &PeerClients,
    losses: &Mutex<LostRanges>,
    state_dir: &Path,
) {
    let done = state_dir.join(RECALLED_FILE);
    if done.exists() {
        return;
    }
    let view = gossip.view();
    let mut open: Vec<_> =
        view.members.values().filter(|m| m.name != view.me && m.is_alive()).cloned().collect();
    let generation = view.local_member().map(|m| m.generation);
    let ask = format!("{LOST} {}", serde_json::json!({ "node": view.me, "generation": generation }));
    for _ in 0..RECALLS_MAX {
        let asked = open.iter().map(|m| async { peers.report(m, &ask, KNOWN_PATIENCE).await.ok() });
        let answers = futures::future::join_all(asked).await;
        let mut missed = Vec::new();
        for (m, answer) in open.into_iter().zip(answers) {
            match answer.and_then(|a| serde_json::from_slice::<LostRangesReport>(&a).ok()) {
                Some(told) => save_lost_ranges(&told, losses),
                None => missed.push(m),
            }
        }
        open = missed;
        if open.is_empty() {
            break;
        }
        tokio::time::sleep(RETRY).await;
    }
    if let Err(e) = replace_file(&done, "") {
        tracing::warn!(err = %e, "could not save what peers said about lost data of this node; will ask them again at the next start");
    }
}

/// Maximum number of requests to a silent peer about lost data.
const RECALLS_MAX: usize = 5;

/// The lost data of a node as a peer knows it: start and end of each time range.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct LostRangesReport {
    /// Lost time ranges.
    pub holes: Vec<(i64, i64)>,
    /// Those of them for which no other node has a copy.
    #[serde(alias = "sole")]
    pub alone: Vec<(i64, i64)>,
}

fn save_lost_ranges(told: &LostRangesReport, losses: &Mutex<LostRanges>) {
    if told.holes.is_empty() {
        return;
    }
    tracing::warn!(
        "the data directory is new, but peers remember older data of this node. That data is missing here"
    );
    let ranges = |list: &[(i64, i64)]| {
        list.iter().map(|(from, until)| TimeRange { from: *from, until: *until }).collect()
    };
    let (holes, alone): (Vec<_>, Vec<_>) = (ranges(&told.holes), ranges(&told.alone));
    if let Err(e) = losses.lock().add(&holes, &alone) {
        tracing::warn!(err = %e, "could not save which data this node lost");
    }
}

fn peers(gossip: &Gossip) -> usize {
    let view = gossip.view();
    view.members.values().filter(|m| m.name != view.me && m.is_alive()).count()
}

/// Waits for gossip after a seed has responded over TCP. This takes a second or two, unless UDP is blocked.
/// Without gossip, this node would be a separate cluster.
async fn wait_for_peer(gossip: &Gossip) -> bool {
    let met = tokio::time::timeout(GOSSIP_PATIENCE, first_peer(gossip)).await.is_ok();
    if !met {
        tracing::error!(
            "the seed responds over TCP but not over UDP. Allow UDP on the cluster port between all nodes, or list \
             all nodes with --cluster.static-peer on every node"
        );
    }
    met
}
