//! Checks a running node's connections: detects other clusters, wrong clocks, and peers that cannot connect to this node.
//!
//! Every two seconds, the task calls the seeds, nodes of other clusters that send gossip to this one, and one
//! peer. That peer tries to connect to the addresses that this node advertises.
//! `founding::compare_clusters` decides what to do. A problem that does not resolve itself is
//! logged and shown on `/cluster`.
//!
//! Limits: `CALLS_MAX` calls to unknown nodes per round, and results of `PEERS_MAX` peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use koios_runtime::Tasks;

use super::Joiner;
use super::clocks::ClockLeads;
use super::founding::{MeetingResult, SeedNode, compare_clusters};
use super::handshake::{self, Caller};
use super::seed_calls::seed_node;
use crate::{ClusterId, Gossip, Membership, Notice};

const INTERVAL: Duration = Duration::from_secs(2);
/// Once the node has peers and there are no problems, seeds and peers are called every this many rounds.
const CALM_ROUNDS: u32 = 10;
/// Clocks that agree are compared every this many rounds.
const CLOCK_ROUNDS: u32 = 15;
const CALLS_MAX: usize = 4;
const PEERS_MAX: usize = 64;
/// Number of rounds for which a detected cluster is shown.
const SHOWN_ROUNDS: u32 = 30;
/// A peer must fail to connect this many times in a row before it is reported.
const FAILURES_MIN: u32 = 2;

#[derive(Default)]
struct PeerCheckState {
    round: u32,
    /// Other clusters, with the node where each was found and the round.
    apart: BTreeMap<ClusterId, (String, u32)>,
    /// The address that each peer cannot connect to, and the number of failures in a row.
    unreached: BTreeMap<String, Option<(SocketAddr, u32)>>,
    /// Index of the next peer that is asked to connect to this node.
    next_peer: usize,
    /// The address that `unreached` refers to.
    tried: Option<SocketAddr>,
    clocks: ClockLeads,
}

impl Joiner {
    /// Starts the checks, after the node has joined.
    pub fn start_peer_checks(&self, tasks: &Tasks) {
        tasks.supervise("peer-checks", self.clone(), Self::check_peers);
    }

    async fn check_peers(mut self) {
        let mut state = PeerCheckState::default();
        let mut ticker = tokio::time::interval(INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            state.round += 1;
            if state.round <= 2
                || state.round.is_multiple_of(CLOCK_ROUNDS)
                || state.clocks.notice(false).is_some()
                || !self.gossip.health().clock.is_usable(&*self.clock)
            {
                self.follow_clocks(&mut state.clocks).await;
            }
            self.record_peers();
            self.check_clusters(&mut state).await;
            self.request_call_back(&mut state).await;
            self.gossip.set_notices(self.notices(&mut state));
        }
    }

    /// Once the node has met a peer, it is a permanent member of its cluster.
    fn record_peers(&self) {
        let has_peers = self.gossip.view().living_peers().next().is_some();
        if has_peers && let Membership::Alone(id) = self.membership.get() {
            self.membership.set(Membership::Member(id));
        }
    }

    async fn check_clusters(&mut self, state: &mut PeerCheckState) {
        let is_alone = matches!(self.membership.get(), Membership::Alone(_));
        let is_calm = !is_alone && state.apart.is_empty() && state.round > 1;
        if !self.seeds.names.is_empty() && (!is_calm || state.round.is_multiple_of(CALM_ROUNDS)) {
            for (at, node) in self.seeds.call().await.nodes {
                self.handle_response(state, at, &node, true);
            }
        }
        for at in self.gossip.stats().take_strangers().into_iter().take(CALLS_MAX) {
            if let Ok(response) = handshake::handshake(at, "", &self.caller, &self.membership.ring).await {
                let node = seed_node(&response, &self.callers, &self.membership.ring);
                self.handle_response(state, at, &node, false);
            }
        }
        for (node, call) in self.callers.lately().into_iter().filter(|(_, c)| c.by_seed) {
            let (generation, membership) = (call.generation, call.membership);
            let caller = SeedNode { node, generation, membership, calls_me: true, remembers_me: false };
            if let MeetingResult::Apart(id) =
                compare_clusters(self.membership.get(), &caller, false, self.clock.now_ms())
            {
                state.apart.insert(id, (format!("{}, whose seeds name this node", caller.node), state.round));
            }
        }
    }

    fn handle_response(&self, state: &mut PeerCheckState, at: SocketAddr, node: &SeedNode, is_seed: bool) {
        match compare_clusters(self.membership.get(), node, is_seed, self.clock.now_ms()) {
            MeetingResult::Join(id) => {
                tracing::warn!(cluster = %id, peer = node.node, "this node gives up the cluster that it founded and joins that of its peer");
                self.membership.set(Membership::Alone(id));
                self.gossip.introduce(at);
            }
            MeetingResult::Apart(id) => {
                let whom = if is_seed {
                    format!("the seed {} ({at})", node.node)
                } else {
                    format!("{} ({at})", node.node)
                };
                state.apart.insert(id, (whom, state.round));
            }
            MeetingResult::Same if is_seed && !is_alive(&self.gossip, &node.node) => {
                self.gossip.introduce(at)
            }
            MeetingResult::Same | MeetingResult::IsJoined => {}
        }
    }

    /// Asks one peer after the other to connect to the addresses that this node advertises.
    async fn request_call_back(&self, state: &mut PeerCheckState) {
        let view = self.gossip.view();
        let living: Vec<_> = view.living_peers().take(PEERS_MAX).collect();
        state.unreached.retain(|name, _| living.iter().any(|m| m.name == *name));
        let advertised = self.gossip.advertised();
        if state.tried != Some(advertised) {
            state.tried = Some(advertised);
            state.unreached.clear();
        }
        let is_reached = state.unreached.values().any(Option::is_none);
        if is_reached && !state.round.is_multiple_of(CALM_ROUNDS) {
            return;
        }
        let Some(peer) = living.get(state.next_peer % living.len().max(1)) else { return };
        state.next_peer += 1;
        let addresses = Some((advertised, self.gossip.record().rpc));
        let caller = Caller { addresses, ..self.caller.clone() };
        let Ok(response) = handshake::handshake(peer.gossip, "", &caller, &self.membership.ring).await else {
            return;
        };
        if response.tried {
            let before = state.unreached.get(&peer.name).copied().flatten();
            let times = before.filter(|(at, _)| Some(*at) == response.unreached).map_or(0, |(_, n)| n);
            let failed = response.unreached.map(|at| (at, times + 1));
            state.unreached.insert(peer.name.clone(), failed);
        }
    }

    fn notices(&self, state: &mut PeerCheckState) -> Vec<Notice> {
        let own = self.membership.get().cluster();
        let round = state.round;
        state.apart.retain(|id, (_, at)| Some(*id) != own && round - *at < SHOWN_ROUNDS);
        let mut notices: Vec<Notice> =
            state.apart.values().map(|(whom, _)| self.separate_cluster_notice(whom)).collect();
        notices.extend(unreachable_notice(state, self.gossip.advertised()));
        notices.extend(state.clocks.notice(false));
        koios_telemetry::log_states!(notices.iter().map(|notice| (&*notice.cause, &*notice.advice)));
        notices
    }

    fn separate_cluster_notice(&self, whom: &str) -> Notice {
        let cluster = self.membership.ring.cluster();
        Notice {
            is_waiting: false,
            cause: format!(
                "another cluster with the same name {cluster:?} was found at {whom}; the two stay separate"
            ),
            advice: format!(
                "correct the seeds (--join). If this node belongs to that cluster, stop it, delete {} and start it \
                 again. Give each cluster its own --cluster.name",
                self.membership.file()
            ),
        }
    }
}

fn is_alive(gossip: &Gossip, name: &str) -> bool {
    gossip.view().members.get(name).is_some_and(|m| m.is_alive())
}

/// The message if no peer can connect to this node.
fn unreachable_notice(state: &PeerCheckState, advertised: SocketAddr) -> Option<Notice> {
    let all: Option<Vec<(&String, SocketAddr)>> = state
        .unreached
        .iter()
        .map(|(name, failed)| failed.filter(|(_, times)| *times >= FAILURES_MIN).map(|(at, _)| (name, at)))
        .collect();
    let (name, at) = *all?.first()?;
    Some(Notice {
        is_waiting: false,
        cause: format!("{name} cannot connect to this node at {at}, the address that this node advertises"),
        advice: format!(
            "open that port in the firewall, or set the address at which other nodes reach this one: \
             --cluster.advertise-address=HOST:{}",
            advertised.port()
        ),
    })
}
