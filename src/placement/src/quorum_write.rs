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
    /// Whether every series is stored.
    pub fn is_stored(&self) -> bool {
        self.refused.is_empty() && self.unavailable.is_empty()
    }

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

#[derive(Debug)]
struct SeriesWrite<R> {
    replicas: ReplicaPlacement,
    pending: Vec<Arc<Member>>,
    stored: Vec<Arc<Member>>,
    failed: Vec<Arc<Member>>,
    refused: Vec<(Arc<Member>, R)>,
    state: SeriesWriteState,
}

/// State of the replica writes of one batch.
#[derive(Debug)]
pub struct QuorumWrite<R> {
    series: Vec<SeriesWrite<R>>,
    open: usize,
}

impl<R: Clone> QuorumWrite<R> {
    /// Starts a batch with the given placements and returns the first requests. A series without a placement (`Err`) is
    /// unavailable from the start. The others are sent nevertheless, so that a retry finds them stored.
    pub fn new<E>(placed: Vec<Result<ReplicaPlacement, E>>) -> (Self, Vec<ReplicaWrite>) {
        let mut out = ReplicaWrites::default();
        let mut series = Vec::with_capacity(placed.len());
        for (at, replicas) in placed.into_iter().enumerate() {
            let state = if replicas.is_ok() { SeriesWriteState::Open } else { SeriesWriteState::Unavailable };
            let none = ReplicaPlacement { nodes: Vec::new(), spares: Vec::new(), quorum: 1, zones: 1 };
            let replicas = replicas.unwrap_or(none);
            replicas.nodes.iter().for_each(|m| out.add(m, at));
            let pending = replicas.nodes.clone();
            let (stored, failed, refused) = (Vec::new(), Vec::new(), Vec::new());
            series.push(SeriesWrite { replicas, pending, stored, failed, refused, state });
        }
        let open = series.iter().filter(|s| s.state == SeriesWriteState::Open).count();
        (Self { series, open }, out.sends())
    }

    /// Records the results of a node for some series, by position. Positions that do not exist and nodes that were not
    /// asked are ignored. Returns requests to spares.
    pub fn record_response(&mut self, node: &str, results: &[(u32, ReplicaResult<R>)]) -> Vec<ReplicaWrite> {
        let mut out = ReplicaWrites::default();
        for (at, result) in results {
            self.record_series(node, *at as usize, result, &mut out);
        }
        out.sends()
    }

    /// Records that a node did not answer in time or cannot be reached. Returns requests to spares.
    pub fn record_failure(&mut self, node: &str) -> Vec<ReplicaWrite> {
        let mut out = ReplicaWrites::default();
        for at in 0..self.series.len() {
            self.record_series(node, at, &ReplicaResult::Failed, &mut out);
        }
        out.sends()
    }

    /// The result for the sender; `None` until every series is decided.
    pub fn outcome(&self) -> Option<WriteOutcome<R>> {
        if self.open > 0 {
            return None;
        }
        let of = |state: SeriesWriteState| {
            let list = self.series.iter().enumerate();
            list.filter(move |(_, s)| s.state == state).map(|(at, s)| (at as u32, s))
        };
        Some(WriteOutcome {
            stored: of(SeriesWriteState::Stored).count(),
            refused: of(SeriesWriteState::Refused)
                .filter_map(|(at, s)| s.refused.first().map(|(_, why)| (at, why.clone())))
                .collect(),
            unavailable: of(SeriesWriteState::Unavailable).map(|(at, _)| at).collect(),
        })
    }

    fn record_series(&mut self, node: &str, at: usize, result: &ReplicaResult<R>, out: &mut ReplicaWrites) {
        let Some(s) = self.series.get_mut(at) else { return };
        if s.state != SeriesWriteState::Open {
            return;
        }
        let was_failed = s.failed.iter().position(|m| m.name == node);
        let member = match (s.pending.iter().position(|m| m.name == node), was_failed, result) {
            (Some(i), _, _) => s.pending.remove(i),
            // The node was given up already, but it stored or refused the series after all.
            (None, Some(i), ReplicaResult::Stored | ReplicaResult::Refused(_)) => s.failed.remove(i),
            _ => return,
        };
        match result {
            ReplicaResult::Stored => s.stored.push(member),
            ReplicaResult::Refused(why) => s.refused.push((member, why.clone())),
            ReplicaResult::Failed => {
                let zone = member.record.zone.clone();
                s.failed.push(member);
                let held: Vec<Arc<Member>> = s.stored.iter().chain(&s.pending).cloned().collect();
                if let Some(spare) = next_spare(&mut s.replicas.spares, &zone, &held) {
                    out.add(&spare, at);
                    s.pending.push(spare);
                }
            }
        }
        s.state = s.decide();
        self.open -= usize::from(s.state != SeriesWriteState::Open);
    }
}

impl<R> SeriesWrite<R> {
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

/// Write requests by node name.
#[derive(Default)]
struct ReplicaWrites(BTreeMap<String, ReplicaWrite>);

impl ReplicaWrites {
    fn add(&mut self, node: &Arc<Member>, at: usize) {
        let send = self.0.entry(node.name.clone());
        send.or_insert_with(|| ReplicaWrite { node: node.clone(), series: Vec::new() })
            .series
            .push(at as u32);
    }

    fn sends(self) -> Vec<ReplicaWrite> {
        self.0.into_values().collect()
    }
}

#[cfg(test)]
mod tests;
