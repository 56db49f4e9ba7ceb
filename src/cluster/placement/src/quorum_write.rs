//! Tracks one pushed batch: which replicas are asked, what they answered, and what the sender is told. Pure logic
//! without I/O.
//!
//! The quorum is counted per series, never per request: two requests that each failed for another series prove nothing
//! about either. A series is stored when as many distinct nodes, in as many distinct zones, stored it as its
//! `ReplicaPlacement` requires. An exact duplicate counts as stored. A series is refused when, because of permanent
//! refusals, no retry can reach the quorum. Everything else is a failure that a retry may resolve. A node that fails is
//! replaced by a spare. Answers may come late, twice, or after the request to their node was given up: every stored
//! replica counts.
//!
//! Series with the same placement and the same answers share one state, so a series costs little more than an index.
//! Bounds: work is linear in series × (replicas + spares); each node is asked at most once per series.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_cluster::ownership::replica_placement::{ReplicaPlacement, next_spare};
use koios_cluster::view::cluster_view::Member;

/// Result of one node for the samples of one series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaResult<R> {
    /// Written to the WAL, as durable as its sync mode promises, or already there, bit for bit.
    Stored,
    /// Refused permanently, with the reason.
    Refused(R),
    /// Failed temporarily.
    Failed,
}

/// One write request to one node.
#[derive(Clone, Debug)]
pub struct ReplicaWrite {
    /// Node that gets the request.
    pub node: Arc<Member>,
    /// Series of the request, as ascending positions in the batch.
    pub series: Vec<u32>,
}

/// Result of the batch for its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteOutcome<R> {
    /// Number of series that reached their quorum.
    pub stored: usize,
    /// Permanently refused series by position, each with the first reason received.
    pub refused: Vec<(u32, R)>,
    /// Series by position that a retry may store.
    pub unavailable: Vec<u32>,
}

impl<R> WriteOutcome<R> {
    /// Whether the sender should retry the same batch (5xx). Refusals lead to a 4xx only if this is false.
    pub fn is_retryable(&self) -> bool {
        !self.unavailable.is_empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeriesWriteState {
    Open,
    Stored,
    Refused,
    Unavailable,
}

#[derive(Clone, Debug)]
struct SeriesWrite<R> {
    replicas: Arc<ReplicaPlacement>,
    pending: Vec<Arc<Member>>,
    stored: Vec<Arc<Member>>,
    failed: Vec<Arc<Member>>,
    refused: Vec<(Arc<Member>, R)>,
    state: SeriesWriteState,
}

/// What an answer does to the series in one state.
#[derive(Clone, Copy)]
struct Transition {
    /// Position of the next state.
    next: u32,
    /// Position of the request to a spare.
    send: Option<usize>,
}

/// State of the replica writes of one batch.
#[derive(Debug)]
pub struct QuorumWrite<R> {
    /// All states that series have had. None of them changes.
    states: Vec<SeriesWrite<R>>,
    /// For each series, the position of its state.
    state_of: Vec<u32>,
    open: usize,
}

impl<R: Clone + PartialEq> QuorumWrite<R> {
    /// Starts a batch with the given placements and returns the first requests. A series without a placement (`Err`) is
    /// unavailable from the start. The others are sent nevertheless, so that a retry finds them stored.
    pub fn new<E>(placed: Vec<Result<ReplicaPlacement, E>>) -> (Self, Vec<ReplicaWrite>) {
        let own = Vec::from_iter(0..placed.len() as u32);
        Self::grouped(placed, own)
    }

    /// Like `new`, for series that share placements. `placement_of` has for each series the position of its placement.
    pub fn grouped<E>(
        placed: Vec<Result<ReplicaPlacement, E>>,
        placement_of: Vec<u32>,
    ) -> (Self, Vec<ReplicaWrite>) {
        let mut out = ReplicaWrites::default();
        let (mut states, mut sends) = (Vec::with_capacity(placed.len()), Vec::with_capacity(placed.len()));
        for replicas in placed {
            let state = if replicas.is_ok() { SeriesWriteState::Open } else { SeriesWriteState::Unavailable };
            let none = ReplicaPlacement { nodes: Vec::new(), spares: Vec::new(), quorum: 1, zones: 1 };
            let replicas = Arc::new(replicas.unwrap_or(none));
            sends.push(Vec::from_iter(replicas.nodes.iter().map(|m| out.position(m))));
            let pending = replicas.nodes.clone();
            let (stored, failed, refused) = (Vec::new(), Vec::new(), Vec::new());
            states.push(SeriesWrite { replicas, pending, stored, failed, refused, state });
        }
        let mut open = 0;
        for (at, &placement) in (0..).zip(&placement_of) {
            open += usize::from(states[placement as usize].state == SeriesWriteState::Open);
            sends[placement as usize].iter().for_each(|send| out.writes[*send].series.push(at));
        }
        (Self { states, state_of: placement_of, open }, out.sends())
    }

    /// Records the results of a node for some series, by position. Positions that do not exist and nodes that were not
    /// asked are ignored. Returns requests to spares.
    pub fn record_response(&mut self, node: &str, results: &[(u32, ReplicaResult<R>)]) -> Vec<ReplicaWrite> {
        self.record(node, results.iter().map(|(at, result)| (*at, result)))
    }

    /// Records that a node did not answer in time or cannot be reached. Returns requests to spares.
    pub fn record_failure(&mut self, node: &str) -> Vec<ReplicaWrite> {
        let failed = ReplicaResult::Failed;
        self.record(node, (0..self.state_of.len() as u32).map(|at| (at, &failed)))
    }

    /// The result for the sender; `None` until every series is decided.
    pub fn outcome(&self) -> Option<WriteOutcome<R>> {
        if self.open > 0 {
            return None;
        }
        let mut outcome = WriteOutcome { stored: 0, refused: Vec::new(), unavailable: Vec::new() };
        for (at, state) in (0..).zip(&self.state_of) {
            let s = &self.states[*state as usize];
            match s.state {
                SeriesWriteState::Stored => outcome.stored += 1,
                SeriesWriteState::Refused => {
                    outcome.refused.extend(s.refused.first().map(|(_, why)| (at, why.clone())))
                }
                SeriesWriteState::Unavailable | SeriesWriteState::Open => outcome.unavailable.push(at),
            }
        }
        Some(outcome)
    }

    fn record<'a>(
        &mut self,
        node: &str,
        results: impl Iterator<Item = (u32, &'a ReplicaResult<R>)>,
    ) -> Vec<ReplicaWrite>
    where
        R: 'a,
    {
        let mut out = ReplicaWrites::default();
        // For each state, the last result that a series in it had, and what followed.
        let mut known: Vec<Option<(&ReplicaResult<R>, Transition)>> = vec![None; self.states.len()];
        for (at, result) in results {
            let Some(&from) = self.state_of.get(at as usize) else { continue };
            if self.states[from as usize].state != SeriesWriteState::Open {
                continue;
            }
            let Transition { next, send } = match known[from as usize] {
                Some((same, transition)) if same == result => transition,
                _ => {
                    let mut transition = Transition { next: from, send: None };
                    if let Some((state, spare)) = self.states[from as usize].after(node, result) {
                        let send = spare.map(|spare| out.position(&spare));
                        transition = Transition { next: self.states.len() as u32, send };
                        self.states.push(state);
                        known.push(None);
                    }
                    known[from as usize] = Some((result, transition));
                    transition
                }
            };
            self.state_of[at as usize] = next;
            self.open -= usize::from(self.states[next as usize].state != SeriesWriteState::Open);
            if let Some(send) = send {
                out.writes[send].series.push(at);
            }
        }
        out.sends()
    }
}

impl<R: Clone> SeriesWrite<R> {
    /// The state after the result of a node, and the spare that replaces the node. `None` if nothing changes.
    fn after(&self, node: &str, result: &ReplicaResult<R>) -> Option<(Self, Option<Arc<Member>>)> {
        let position = |nodes: &[Arc<Member>]| nodes.iter().position(|m| m.name == node);
        let mut s;
        let member = match (position(&self.pending), position(&self.failed), result) {
            (Some(i), _, _) => {
                s = self.clone();
                s.pending.remove(i)
            }
            // The node was given up already, but it stored or refused the series after all.
            (None, Some(i), ReplicaResult::Stored | ReplicaResult::Refused(_)) => {
                s = self.clone();
                s.failed.remove(i)
            }
            _ => return None,
        };
        let mut spare = None;
        match result {
            ReplicaResult::Stored => s.stored.push(member),
            ReplicaResult::Refused(why) => s.refused.push((member, why.clone())),
            ReplicaResult::Failed => {
                let held: Vec<Arc<Member>> = s.stored.iter().chain(&s.pending).cloned().collect();
                spare = next_spare(&mut Arc::make_mut(&mut s.replicas).spares, &member.record.zone, &held);
                s.failed.push(member);
                s.pending.extend(spare.clone());
            }
        }
        s.state = s.decide();
        Some((s, spare))
    }

    fn decide(&self) -> SeriesWriteState {
        let r = &self.replicas;
        if r.is_quorum(self.stored.iter()) {
            return SeriesWriteState::Stored;
        }
        let hopeful = self.stored.iter().chain(&self.pending).chain(&self.failed);
        if !self.refused.is_empty() && !r.is_quorum(hopeful) {
            return SeriesWriteState::Refused;
        }
        // Wait until all have answered: one more refusal may spare the sender its retries, whatever the order of the
        // answers.
        if self.pending.is_empty() { SeriesWriteState::Unavailable } else { SeriesWriteState::Open }
    }
}

/// One write request for each node.
#[derive(Default)]
struct ReplicaWrites {
    writes: Vec<ReplicaWrite>,
    by_name: BTreeMap<String, usize>,
}

impl ReplicaWrites {
    /// Position of the request to a node in `writes`.
    fn position(&mut self, node: &Arc<Member>) -> usize {
        self.by_name.get(&node.name).copied().unwrap_or_else(|| {
            self.by_name.insert(node.name.clone(), self.writes.len());
            self.writes.push(ReplicaWrite { node: node.clone(), series: Vec::new() });
            self.writes.len() - 1
        })
    }

    /// The requests that have series, ordered by node name.
    fn sends(mut self) -> Vec<ReplicaWrite> {
        self.writes.retain(|write| !write.series.is_empty());
        self.writes.sort_unstable_by(|a, b| a.node.name.cmp(&b.node.name));
        self.writes
    }
}

#[cfg(test)]
mod tests;
