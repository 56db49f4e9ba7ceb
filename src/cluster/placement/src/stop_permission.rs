//! Lets nodes stop one at a time, by majority vote. Pure logic without I/O.
//!
//! A node that wants to stop asks all voters (`voters`) and may stop when more than half have voted for it. A voter
//! votes for one node at a time. Its vote is free again when that node has left and its data is replicated elsewhere,
//! when the node is back, when it releases the vote, or after a while if it did not begin to stop. If several nodes ask
//! at the same moment and split the votes, the first by name asks again and the others release theirs.
//!
//! Time and the state of the other nodes come in as arguments; the departure actor sends the messages. A voter that does not
//! answer still counts and gives no vote, so the smaller side of a partition stops nobody. Bound: one vote per node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use koios_cluster::gossip::gossip_keys::NodeState;
use koios_cluster::ownership::replica_placement::is_expected;
use koios_cluster::view::cluster_view::{ClusterView, Liveness, Member};
use koios_cluster::view::departure::Departure;

/// How long a vote is held for a node that has the permission but does not begin to stop, nanoseconds.
pub const HELD_NS: u64 = 180_000_000_000;
/// How long a vote is held for a node that may not have got a majority, nanoseconds. Longer than any voting round.
pub const ASKED_NS: u64 = 10_000_000_000;

/// What a node asks of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VoteIntent {
    /// To vote for it.
    Vote,
    /// To hold their votes for longer: it has a majority.
    Keep,
    /// To take their votes back.
    Release,
}

/// A request to one voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// Name of the node that asks.
    pub node: String,
    /// Generation of its process.
    pub generation: u64,
    /// Grows with every voting round of the node. Requests of an earlier round that arrive late are ignored.
    pub round: u64,
    /// What it asks for.
    pub wish: VoteIntent,
}

/// The reply of a voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// Node that holds the vote; empty when nobody does.
    pub holder: String,
    /// Whether the voter itself was told to stop.
    pub stops: bool,
}

/// How far a node that was given a vote has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DepartureStage {
    /// It takes part in the cluster.
    Stays,
    /// It is leaving, or coming back.
    Leaves,
    /// It has left and its data is elsewhere, or it is back, or lost.
    Done,
}

/// Stage of the process `generation` of `node`, according to `view`.
pub fn stage(view: &ClusterView, node: &str, generation: u64) -> DepartureStage {
    let Some(m) = view.members.get(node).filter(|m| m.is_alive()) else { return DepartureStage::Done };
    match m.record.state {
        _ if m.generation < generation => DepartureStage::Stays,
        NodeState::Ready if m.generation > generation => DepartureStage::Done,
        _ if m.generation > generation => DepartureStage::Leaves,
        NodeState::Leaving if m.record.may_hold_from().is_none() => DepartureStage::Done,
        NodeState::Draining | NodeState::Leaving => DepartureStage::Leaves,
        _ => DepartureStage::Stays,
    }
}

/// A node other than `asker` that is leaving now, no matter who voted for it. This node may have forgotten its vote.
pub fn leaving_node<'a>(view: &'a ClusterView, asker: &str) -> Option<&'a str> {
    let leaves = |m: &&std::sync::Arc<Member>| {
        m.name != asker
            && matches!(m.record.state, NodeState::Draining | NodeState::Leaving)
            && stage(view, &m.name, m.generation) == DepartureStage::Leaves
    };
    view.members.values().find(leaves).map(|m| m.name.as_str())
}

/// Whether a node that was refused should let another one go first, without asking again. If many nodes are told to stop
/// together, the votes for all of them would grow with the square of the cluster. It asks when all wait, to find that out.
pub fn is_behind_another(view: &ClusterView) -> bool {
    let waits = |m: &std::sync::Arc<Member>| m.record.departure == Departure::Waits;
    let mut ready = view.peers().filter(|m| m.is_ready());
    !ready.clone().all(waits)
        && (leaving_node(view, &view.me).is_some() || ready.any(|m| m.name < view.me && waits(m)))
}

/// All nodes whose votes count: those that should be in the cluster, including dead ones until they are forgotten.
pub fn voters(view: &ClusterView, now_ms: i64) -> Vec<&std::sync::Arc<Member>> {
    let counts = |m: &&std::sync::Arc<Member>| match m.liveness {
        Liveness::Alive => m.record.state != NodeState::Leaving,
        Liveness::Dead { .. } => is_expected(view, m, now_ms),
    };
    view.members.values().filter(counts).collect()
}

#[derive(Clone, Debug)]
struct GivenVote {
    node: String,
    generation: u64,
    round: u64,
    until_ns: u64,
}

/// The vote of one node.
#[derive(Clone, Debug, Default)]
pub struct Voter {
    given: Option<GivenVote>,
}

impl Voter {
    /// Handles a request at monotonic `now_ns` and returns who holds the vote now. `stage` gives the stage of a node's
    /// process, `leaving` another node that is leaving.
    pub fn answer(
        &mut self,
        now_ns: u64,
        request: &VoteRequest,
        stage: &dyn Fn(&str, u64) -> DepartureStage,
        leaving: Option<&str>,
    ) -> String {
        let is_over = |g: &GivenVote| match stage(&g.node, g.generation) {
            DepartureStage::Stays => now_ns >= g.until_ns,
            DepartureStage::Leaves => false,
            DepartureStage::Done => true,
        };
        self.given = self.given.take().filter(|g| !is_over(g));
        let give = |keep_ns| {
            Some(GivenVote {
                node: request.node.clone(),
                generation: request.generation,
                round: request.round,
                until_ns: now_ns.saturating_add(keep_ns),
            })
        };
        let is_askers = self.given.as_ref().is_some_and(|g| g.node == request.node);
        match (request.wish, leaving) {
            (VoteIntent::Keep, _) if is_askers || self.given.is_none() => self.given = give(HELD_NS),
            (VoteIntent::Release, _) => {
                // A node that is already leaving cannot release the vote.
                let leaves = |g: &GivenVote| stage(&g.node, g.generation) == DepartureStage::Leaves;
                let keep = |g: &GivenVote| g.node != request.node || g.round > request.round || leaves(g);
                self.given = self.given.take().filter(keep);
            }
            (VoteIntent::Keep, _) => {}
            (VoteIntent::Vote, Some(other)) if !is_askers => return other.to_owned(),
            (VoteIntent::Vote, _) if self.given.is_none() => self.given = give(ASKED_NS),
            (VoteIntent::Vote, _) => {
                // A repeated request extends the vote and never shortens it.
                if let Some(g) = self.given.as_mut().filter(|_| is_askers) {
                    (g.generation, g.round) = (request.generation, g.round.max(request.round));
                    g.until_ns = g.until_ns.max(now_ns.saturating_add(ASKED_NS));
                }
            }
        }
        self.given.as_ref().map(|g| g.node.clone()).unwrap_or_default()
    }
}

/// Result of a voting round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteOutcome {
    /// More than half of the voters voted for this node.
    Granted,
    /// Another node has the permission or comes first: release the votes and ask again later.
    Held(String),
    /// Nobody has a majority, and this node comes first: ask again at once.
    Again,
    /// Too few voters answered.
    Unknown,
}

/// Counts the votes of one round.
#[derive(Clone, Debug)]
pub struct VoteRound {
    me: String,
    voters: usize,
    votes: BTreeMap<String, usize>,
}

impl VoteRound {
    /// A round without votes so far.
    pub fn new(me: &str, voters: usize) -> Self {
        Self { me: me.to_owned(), voters, votes: BTreeMap::new() }
    }

    /// Counts the vote of a voter for `holder`.
    pub fn count(&mut self, holder: &str) {
        *self.votes.entry(holder.to_owned()).or_default() += 1;
    }

    /// Removes a voter whose version does not support votes.
    pub fn remove_voter(&mut self) {
        self.voters = self.voters.saturating_sub(1);
    }

    /// Result of the round so far.
    pub fn outcome(&self) -> VoteOutcome {
        let is_enough = |votes: usize| 2 * votes > self.voters;
        if self.votes.get(&self.me).is_some_and(|n| is_enough(*n)) {
            return VoteOutcome::Granted;
        }
        let rivals = || self.votes.iter().filter(|(name, _)| **name != self.me && !name.is_empty());
        let winner = rivals().find(|(_, n)| is_enough(**n));
        let first = rivals().next().filter(|(name, _)| **name < self.me);
        match winner.or(first) {
            Some((name, _)) => VoteOutcome::Held(name.clone()),
            None if is_enough(self.votes.values().sum()) => VoteOutcome::Again,
            None => VoteOutcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests;
