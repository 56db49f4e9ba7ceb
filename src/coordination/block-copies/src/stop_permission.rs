//! Requests the permission to stop: once for a request over HTTP, and before a shutdown repeatedly until it
//! is granted or a time limit is reached.

use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_cluster::view::departure::Departure;
use koios_peer_calls::CallError;
use koios_placement::stop_permission::{
    Vote, VoteIntent, VoteOutcome, VoteRequest, VoteRound, is_behind_another, voters,
};

use crate::departure::{DepartureState, VoteCall};

/// Timeout for one vote.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// Voting rounds per request, and the pause between them.
const ROUNDS: u32 = 8;
const ROUND_INTERVAL: Duration = Duration::from_millis(150);
/// How long a shutdown waits for other nodes that leave. Kubernetes kills a process 30 s after SIGTERM, and
/// the shutdown itself takes some seconds.
const HELD_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it waits if too few nodes respond. They may be gone permanently.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// Result of a request for the permission to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopAnswer {
    /// The node may stop.
    Granted,
    /// This other node stops first.
    Held(String),
    /// Too few nodes responded.
    Unknown,
    /// All other nodes were told to stop too, so no node remains.
    AllStop,
}

impl std::fmt::Display for StopAnswer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Granted => f.write_str("this node may stop"),
            Self::Held(node) => write!(f, "{node} stops first"),
            Self::Unknown => f.write_str("too few nodes respond"),
            Self::AllStop => f.write_str("all other nodes are stopping"),
        }
    }
}

impl DepartureState {
    /// Requests the permission for an operator. `returns`: the node will restart with its data directory.
    pub async fn request_for_operator(&self, returns: bool) -> StopAnswer {
        let answer = self.request_permission(returns).await;
        if answer == StopAnswer::Granted {
            self.leaves.store(!returns, Ordering::Release);
        }
        answer
    }

    /// Requests the permission, or renews it. `returns`: the node will restart with its data directory.
    async fn request_permission(&self, returns: bool) -> StopAnswer {
        let mut answer = StopAnswer::Unknown;
        let mut number = 0;
        for _ in 0..ROUNDS {
            number = self.setup.storage.clock.mono_ns();
            let (outcome, all_stop) = self.round(number).await;
            answer = match outcome {
                _ if all_stop => StopAnswer::AllStop,
                VoteOutcome::Granted => StopAnswer::Granted,
                VoteOutcome::Held(by) => StopAnswer::Held(by),
                VoteOutcome::Again | VoteOutcome::Unknown => StopAnswer::Unknown,
            };
            if answer != StopAnswer::Unknown {
                break;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
        if answer == StopAnswer::Granted {
            self.returns.store(returns, Ordering::Release);
            self.send_all(VoteIntent::Keep, number).await;
        } else {
            self.send_all(VoteIntent::Release, number).await;
        }
        answer
    }

    /// Requests a vote from all peers once. Also returns whether all ready peers were told to stop.
    async fn round(&self, number: u64) -> (VoteOutcome, bool) {
        let view = self.setup.gossip.view();
        let mut round = VoteRound::new(&view.me, voters(&view, self.setup.storage.clock.now_ms()).len());
        round.count(&self.vote(&self.request(&view.me, VoteIntent::Vote, number)).holder);
        let (mut ready, mut stop) = (0, 0);
        for (is_ready, response) in self.send_all(VoteIntent::Vote, number).await {
            ready += usize::from(is_ready);
            match response {
                Ok(vote) => {
                    stop += usize::from(is_ready && vote.stops);
                    round.count(&vote.holder);
                }
                // It has just started.
                Err(CallError::Refused(_) | CallError::Unknown(_)) => round.remove_voter(),
                Err(_) => {}
            }
        }
        (round.outcome(), ready > 0 && stop == ready)
    }

    fn request(&self, me: &str, wish: VoteIntent, round: u64) -> VoteRequest {
        VoteRequest { node: me.to_owned(), generation: self.setup.generation, round, wish }
    }

    /// Sends a request to all live peers. Returns for each whether it is ready, and its response. Also
    /// applies the request to this node's own vote.
    async fn send_all(&self, wish: VoteIntent, number: u64) -> Vec<(bool, Result<Vote, CallError>)> {
        let view = self.setup.gossip.view();
        let request = self.request(&view.me, wish, number);
        if wish != VoteIntent::Vote {
            self.vote(&request);
        }
        let others = voters(&view, self.setup.storage.clock.now_ms())
            .into_iter()
            .filter(|m| m.name != view.me && m.is_alive());
        let requests = others.map(|m| {
            let vote = self.setup.peers.call::<VoteCall>(m, &request, VOTE_TIMEOUT);
            async move { (m.is_ready(), vote.await) }
        });
        futures::future::join_all(Vec::from_iter(requests)).await
    }

    /// Waits until this node may leave, and serves requests meanwhile; at most for `HELD_TIMEOUT`. Returns whether
    /// another node remains.
    pub(crate) async fn wait_for_permission(&self) -> bool {
        self.setup.stops.store(true, Ordering::Release);
        let clock = &self.setup.storage.clock;
        let begun = clock.mono_ns();
        let is_over = |limit: Duration| clock.mono_ns().saturating_sub(begun) >= limit.as_nanos() as u64;
        let mut last = None;
        loop {
            let view = self.setup.gossip.view();
            if !view.peers().any(|m| m.is_ready()) {
                return false;
            }
            let answer = match &last {
                Some(held @ StopAnswer::Held(_)) if is_behind_another(&view) => held.clone(),
                _ => self.request_permission(self.returns.load(Ordering::Acquire)).await,
            };
            let limit = match &answer {
                StopAnswer::Granted => return true,
                StopAnswer::AllStop => {
                    tracing::info!("all nodes were told to stop; none of them waits");
                    return false;
                }
                StopAnswer::Held(_) => HELD_TIMEOUT,
                StopAnswer::Unknown => UNKNOWN_TIMEOUT,
            };
            if is_over(limit) {
                tracing::warn!(reason = %answer, "no permission to stop within the time limit; shutting down anyway");
                return true;
            }
            if last.as_ref() != Some(&answer) {
                tracing::info!(
                    reason = %answer,
                    at_most_s = limit.as_secs(),
                    "waiting for the permission to stop; scraping and queries continue"
                );
                self.publish(Departure::Waits);
                last = Some(answer);
            }
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    }
}
