//! Joins the cluster: from `--join` to the first peer, with a log message for each problem.
//!
//! Executes the decisions of `founding`: create a cluster, join one, or wait. The node waits
//! for a seed that may still start. If a seed can never match (another cluster name or secret), the process
//! stops with an error that says how to fix it.

use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;

use super::LocalMembership;
use super::founding::{
    FoundingAction, MeetingResult, SeedNode, SeedResult, compare_clusters, decide, may_found,
};
use super::handshake::Caller;
use super::received_calls::Callers;
use super::seed_calls::{SeedCaller, SeedRound};
use crate::{ClusterId, Gossip, JoinProblem, Membership, Notice};

/// Result of joining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinResult {
    /// The node has met peers.
    Met,
    /// The only seed is this node, or there is none.
    Alone,
    /// No seed responds, but this node has run before and continues with its own data.
    Rejoining,
}

/// Timeout for gossip after a seed has responded over TCP.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node that creates a cluster waits for the first node that joins.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_secs(5);
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// A node with its own data waits this long for peers before it serves alone.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Finds the cluster of this node, and afterwards checks the connections to its peers (`peer_checks`).
#[derive(Clone)]
pub struct Joiner {
    pub(super) seeds: SeedCaller,
    pub(super) caller: Caller,
    /// Nodes that have called this one.
    pub(super) callers: Arc<Callers>,
    pub(super) membership: Arc<LocalMembership>,
    pub(super) gossip: Arc<Gossip>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Joiner {
    /// A joiner that calls `seeds` as `caller`.
    pub fn new(
        seeds: Vec<String>,
        caller: Caller,
        callers: Arc<Callers>,
        membership: LocalMembership,
        gossip: Arc<Gossip>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let seeds = SeedCaller::new(seeds, caller.clone(), membership.ring.clone(), callers.clone());
        Self { seeds, caller, callers, membership: Arc::new(membership), gossip, clock }
    }

    /// Waits for the first static peer to respond. The wait has a time limit, because this node may be the first
    /// one to start. The others find it later.
    pub async fn meet_static_peers(&self) -> JoinResult {
        if tokio::time::timeout(REJOIN_TIMEOUT, self.gossip.first_peer()).await.is_ok() {
            return JoinResult::Met;
        }
        tracing::warn!("no static peer responds. Starting alone; will keep trying");
        JoinResult::Alone
    }

    /// Calls all seeds until the node belongs to a cluster and, if there are other nodes, has met one of
    /// them. `has_running_peers`: a node of its cluster has responded since this process began.
    ///
    /// # Errors
    /// A problem that waiting cannot solve, if no other seed matches.
    pub async fn meet_seeds(&mut self, has_running_peers: bool) -> Result<JoinResult, JoinProblem> {
        let joined =
            if self.seeds.names.is_empty() { Ok(JoinResult::Alone) } else { self.call_until_joined().await };
        self.gossip.set_notices(Vec::new());
        match joined? {
            // The first node has no other seed, but its peers count as dead until gossip hears them.
            JoinResult::Alone if has_running_peers && wait_for_peer(&self.gossip).await => {
                Ok(JoinResult::Met)
            }
            joined => Ok(joined),
        }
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
            let clocks = self.compare_clocks(round.nodes.iter().map(|(at, _)| *at)).await.notice(true);
            koios_telemetry::log_states!(clocks.iter().map(|notice| (&*notice.cause, &*notice.advice)));
            if let Some(notice) = clocks.filter(|notice| notice.is_waiting) {
                self.gossip.set_notices(vec![notice]);
                tokio::time::sleep(CLOCK_INTERVAL).await;
                continue;
            }
            let met = self.greet(&round);
            if met && wait_for_peer(&self.gossip).await {
                return Ok(JoinResult::Met);
            }
            // Peers may find this node first, through their own seeds or because they knew it before a
            // restart.
            if self.gossip.view().living_peers().next().is_some() {
                return Ok(JoinResult::Met);
            }
            let is_only_seed = round.heard.iter().all(|h| *h == SeedResult::Myself);
            if has_founded || (ran_before && is_only_seed) {
                // Nodes that wait for this one to create the cluster join within a moment.
                let others_wait = !round.nodes.is_empty();
                let is_met = others_wait
                    && tokio::time::timeout(FOLLOWERS_TIMEOUT, self.gossip.first_peer()).await.is_ok();
                return Ok(if is_met { JoinResult::Met } else { JoinResult::Alone });
            }
            let is_late = waited > REJOIN_TIMEOUT;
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
            tokio::time::sleep(RETRY_INTERVAL).await;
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
        let (cause, advice) = match decide(&me, self.caller.generation, &heard, waited, self.seeds.are_addresses()) {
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
        let founded = ClusterId::found(self.clock.now_ms(), &self.seeds.names);
        koios_telemetry::log_state!(level: ERROR, founded.as_ref().err(), "cannot create a cluster, will retry");
        let Ok(id) = founded else { return false };
        tracing::info!(cluster = %id, "no seed has a cluster; creating one");
        self.membership.set(Membership::Alone(id));
        true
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

/// Waits for gossip after a seed has responded over TCP. This takes a second or two, unless UDP is blocked.
/// Without gossip, this node would be a separate cluster.
async fn wait_for_peer(gossip: &Gossip) -> bool {
    let met = tokio::time::timeout(GOSSIP_TIMEOUT, gossip.first_peer()).await.is_ok();
    if !met {
        tracing::error!(
            "the seed responds over TCP but not over UDP. Allow UDP on the cluster port between all nodes, or list \
             all nodes with --cluster.static-peer on every node. Clocks that differ by minutes have this effect too"
        );
    }
    met
}
