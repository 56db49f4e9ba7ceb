//! Calls the seeds of a node and logs problems with them.
//!
//! A problem is logged when it changes. All addresses of all seeds are called at the
//! same time.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::join::founding::{SeedNode, SeedResult};
use crate::join::handshake::{Caller, HandshakeResponse};
use crate::join::received_calls::Callers;
use crate::{ClusterId, JoinProblem, KeyRing, Membership, join};

/// Maximum number of addresses for which the last logged problem is stored.
const LOGGED_MAX: usize = 1_000;

/// Calls the seeds, and remembers which problems it has logged.
#[derive(Clone)]
pub struct SeedCaller {
    /// Names as configured.
    pub names: Vec<String>,
    caller: Caller,
    ring: Arc<KeyRing>,
    callers: Arc<Callers>,
    hostname: String,
    logged: HashMap<String, String>,
}

/// Responses of the seeds.
#[derive(Default)]
pub struct SeedRound {
    /// One entry per address, or per name that does not resolve.
    pub heard: Vec<SeedResult>,
    /// The address of each node in `heard`.
    pub nodes: Vec<(SocketAddr, SeedNode)>,
    /// Problems that waiting cannot solve.
    pub unfit: Vec<JoinProblem>,
    /// Seeds that do not respond.
    pub absent: Vec<String>,
}

impl SeedCaller {
    /// Creates the caller for the seeds of a node.
    pub fn new(names: Vec<String>, caller: Caller, ring: Arc<KeyRing>, callers: Arc<Callers>) -> Self {
        let hostname = join::identity::hostname();
        let caller = Caller { by_seed: true, ..caller };
        Self { names, caller, ring, callers, hostname, logged: HashMap::new() }
    }

    /// Whether all seeds are IP addresses, so that DNS cannot add more.
    pub fn are_addresses(&self) -> bool {
        self.names.iter().all(|s| join::is_address(s))
    }

    /// Calls all seeds once.
    pub async fn call(&mut self) -> SeedRound {
        let calls = self.names.iter().map(|seed| join::call(seed, &self.caller, &self.ring));
        let outcomes = futures::future::join_all(calls).await;
        let mut round = SeedRound::default();
        if self.logged.len() > LOGGED_MAX {
            self.logged.clear();
        }
        for (seed, outcome) in self.names.clone().into_iter().zip(outcomes) {
            match outcome {
                Ok(called) => called
                    .into_iter()
                    .for_each(|(at, response)| self.record_results(&mut round, &seed, at, response)),
                Err(problem) => {
                    let in_kubernetes = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
                    if join::names_host(&seed, &self.hostname, in_kubernetes) {
                        round.heard.push(SeedResult::Myself);
                    }
                    self.record_results(&mut round, &seed, ([0, 0, 0, 0], 0).into(), Err(problem));
                }
            }
        }
        round
    }

    fn record_results(
        &mut self,
        round: &mut SeedRound,
        seed: &str,
        at: SocketAddr,
        response: Result<HandshakeResponse, JoinProblem>,
    ) {
        match response {
            Ok(a) if a.node == self.caller.node => round.heard.push(SeedResult::Myself),
            Ok(response) => {
                let node = seed_node(&response, &self.callers, &self.ring);
                round.heard.push(SeedResult::Node(node.clone()));
                round.nodes.push((at, node));
            }
            Err(problem) => {
                let (key, text) = (format!("{seed} {at}"), problem.to_string());
                if self.logged.get(&key) != Some(&text) {
                    tracing::warn!(seed, problem = text, "cannot join through this seed, will retry");
                    self.logged.insert(key, text);
                }
                if problem.may_heal() {
                    round.heard.push(SeedResult::Absent);
                    round.absent.push(seed.to_owned());
                } else {
                    round.heard.push(SeedResult::Unfit);
                    round.unfit.push(problem);
                }
            }
        }
    }
}

/// The node that a response describes. One with static peers only has no cluster ID, so the name of the
/// cluster decides it.
pub fn seed_node(response: &HandshakeResponse, callers: &Callers, ring: &KeyRing) -> SeedNode {
    let membership = match response.membership {
        Membership::Unsaid if ring.membership().cluster().is_none() => {
            Membership::Member(ClusterId::of_name(ring.cluster()))
        }
        membership => membership,
    };
    SeedNode {
        node: response.node.clone(),
        generation: response.generation,
        membership,
        calls_me: callers.lately().get(&response.node).is_some_and(|c| c.by_seed),
        remembers_me: response.name_holder.is_some(),
    }
}
