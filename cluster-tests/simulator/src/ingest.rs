//! Writes in the simulation: pushed batches with placement and quorum, and the WAL.

use std::collections::BTreeMap;
use std::rc::Rc;

use koios_cluster::ownership::replica_placement;
use koios_cluster::{Member, TimeRange};
use koios_ledger::{Event, Scope};
use koios_placement::quorum_write::{QuorumWrite, ReplicaResult, ReplicaWrite, WriteOutcome};

use super::node::{Bug, Process, value};
use super::types::{Effect, Key, Ms, Msg, NodeObservation, SimReject, SimSample, Timer};

/// Time limit for the answer of a replica.
const REPLICA_MS: Ms = 2_000;
/// Samples that are older than this are rejected.
pub(super) const WINDOW_MS: Ms = 60_000;
/// Samples that are further in the future than this are rejected.
const FUTURE_MS: Ms = 600_000;

/// Something that waits for a sync.
#[derive(Clone, Debug)]
pub enum Waiting {
    /// The answer of a replica.
    Push { to: usize, batch: u64, results: Vec<(u32, ReplicaResult<SimReject>)> },
    /// A scraped sample, or the staleness marker of a scrape that has failed.
    Scrape { target: u64, key: Key, due: Ms, is_up: bool, scrape: super::scraping::SimScrape },
}

/// A batch that this node distributes.
#[derive(Debug)]
pub struct Batch {
    quorum: QuorumWrite<SimReject>,
    items: Vec<SimSample>,
    client: u64,
    asked: BTreeMap<usize, Ms>,
    one_zone: bool,
    /// The other node of a pair, until it has stored its copy.
    left_out: Option<String>,
    /// Number of requests that succeeded in part, for a planted bug.
    successes: usize,
}

impl Process {
    /// Loads everything from disk into memory.
    pub(super) fn replay(&mut self) {
        for r in self.disk.durable.clone() {
            self.head_insert(r.sample.key, r.sample.t, r.sample.v);
        }
    }

    /// Handles a write of a client.
    pub fn client_write(&mut self, client: u64, items: Vec<SimSample>) {
        let has_stranger = self.catalogue.archives().older_stranger(&self.view).is_some();
        if !self.is_ready() || has_stranger || !self.confirms(None) {
            self.out.push(Effect::Wrote(client, None));
            return;
        }
        let ring = replica_placement::write_ring(&self.view, self.wall);
        let usable = |m: &Member| m.is_ready() && !self.reach.is_ejected(&m.name, m.generation);
        let placed = items.iter().map(|s| {
            let key = replica_placement::series_key_of_hash("", self.common.labels[&s.key.0].hash64());
            replica_placement::place_series(&ring, key, &usable)
        });
        let (quorum, sends) = QuorumWrite::new(placed.collect());
        let batch = self.fresh_id();
        let (asked, one_zone) = (BTreeMap::new(), !replica_placement::survives_zone_loss(&ring));
        let left_out = ring.iter().find(|m| ring.len() == 2 && m.name != self.name()).map(|m| m.name.clone());
        self.batches.insert(batch, Batch { quorum, items, client, asked, one_zone, left_out, successes: 0 });
        self.out.push(Effect::Timer(REPLICA_MS, Timer::Batch(batch)));
        self.request(batch, sends);
        self.conclude(batch);
    }

    fn request(&mut self, id: u64, sends: Vec<ReplicaWrite>) {
        let now = self.mono;
        for s in sends {
            let to = self.index_of(&s.node.name);
            let Some(batch) = self.batches.get_mut(&id) else { return };
            batch.asked.insert(to, now);
            let items = s.series.iter().map(|i| (*i, batch.items[*i as usize])).collect();
            let one_zone = batch.one_zone;
            self.send(to, Msg::Push { batch: id, items: Rc::new(items), one_zone });
        }
    }

    pub(super) fn pushed(&mut self, from: usize, id: u64, results: &[(u32, ReplicaResult<SimReject>)]) {
        let name = self.common.names[from].clone();
        if let Some(k) = &self.known[from] {
            self.reach.record_success(&name, k.entry.generation);
        }
        let Some(batch) = self.batches.get_mut(&id) else { return };
        batch.asked.remove(&from);
        batch.successes += usize::from(results.iter().any(|(_, r)| *r == ReplicaResult::Stored));
        batch
            .left_out
            .take_if(|peer| *peer == name && results.iter().all(|(_, r)| *r != ReplicaResult::Failed));
        let sends = batch.quorum.record_response(&name, results);
        self.request(id, sends);
        self.conclude(id);
    }

    pub(super) fn push_lost(&mut self, to: usize, id: u64) {
        let name = self.common.names[to].clone();
        if let Some(k) = &self.known[to] {
            self.reach.record_failure(&name, k.entry.generation);
        }
        let Some(batch) = self.batches.get_mut(&id) else { return };
        batch.asked.remove(&to);
        let sends = batch.quorum.record_failure(&name);
        self.request(id, sends);
        self.conclude(id);
    }

    pub(super) fn batch_timeout(&mut self, id: u64) {
        let Some(batch) = self.batches.get(&id) else { return };
        let late: Vec<usize> = batch
            .asked
            .iter()
            .filter(|(_, since)| self.mono - **since >= REPLICA_MS - 1)
            .map(|(n, _)| *n)
            .collect();
        late.into_iter().for_each(|n| self.push_lost(n, id));
        if self.batches.contains_key(&id) {
            self.out.push(Effect::Timer(REPLICA_MS / 4, Timer::Batch(id)));
        }
    }

    fn conclude(&mut self, id: u64) {
        let Some(batch) = self.batches.get(&id) else { return };
        if batch.left_out.is_some() && !batch.asked.is_empty() {
            return;
        }
        let mut verdict = batch.quorum.outcome();
        let good = |s: &SimSample| s.v == value(s.key.0, s.t) && s.t <= self.wall + FUTURE_MS;
        if self.common.bug == Bug::QuorumPerRequest && batch.successes >= 2 && batch.items.iter().all(good) {
            let stored = batch.items.len();
            verdict = Some(WriteOutcome { stored, refused: Vec::new(), unavailable: Vec::new() });
        }
        if let Some(v) = verdict {
            let is_confirmed = batch.left_out.as_ref().is_none_or(|peer| self.confirms(Some(peer)));
            self.out.push(Effect::Wrote(batch.client, is_confirmed.then_some(v)));
            self.batches.remove(&id);
        }
    }

    /// Whether the side of this node confirms writes, also without the peer `silent`.
    fn confirms(&self, silent: Option<&String>) -> bool {
        let is_silent = |m: &Member| silent == Some(&m.name) || self.reach.is_ejected(&m.name, m.generation);
        self.view.side.other_side(&self.view, &is_silent).is_none()
    }

    /// Stores samples that a peer, or this node itself, has sent.
    pub(super) fn push(&mut self, from: usize, batch: u64, items: &[(u32, SimSample)], one_zone: bool) {
        let ready = self.is_ready();
        let times = || items.iter().map(|(_, s)| s.t);
        // In a ring of two, one copy is enough. A real distributor declares the samples only if it has got no more.
        let is_pair = replica_placement::write_ring(&self.view, self.wall).len() < 3;
        if let (true, Some(from), Some(until)) = (ready, times().min(), times().max()) {
            for scope in one_zone.then_some(Scope::Zone).into_iter().chain(is_pair.then_some(Scope::Node)) {
                self.disk.ledger.apply(Event::Declared(scope, TimeRange { from, until }));
            }
        }
        let results: Vec<(u32, ReplicaResult<SimReject>)> = items
            .iter()
            .map(|(i, s)| (*i, if ready { self.take(*s) } else { ReplicaResult::Failed }))
            .collect();
        let waits = results.iter().any(|(_, r)| *r == ReplicaResult::Stored);
        if !waits || self.common.bug == Bug::AckBeforeSync {
            self.out.push(Effect::Send(from, Msg::Pushed { batch, results }));
            self.sync();
        } else {
            self.waiting.push((self.disk.next_lsn, Waiting::Push { to: from, batch, results }));
            self.sync();
        }
    }

    fn take(&mut self, s: SimSample) -> ReplicaResult<SimReject> {
        if s.t > self.wall + FUTURE_MS {
            return ReplicaResult::Refused(SimReject::Future);
        }
        match self.head.get(&s.key).and_then(|c| c.get(&s.t)) {
            Some(v) if v.to_bits() == s.v.to_bits() => return ReplicaResult::Stored,
            Some(_) => return ReplicaResult::Refused(SimReject::Conflict),
            None => {}
        }
        let newest = self.head.get(&s.key).and_then(|c| c.keys().last());
        if s.t < self.disk.refuse_before || newest.is_some_and(|n| s.t < n - WINDOW_MS) {
            return ReplicaResult::Refused(SimReject::TooOld);
        }
        match self.disk.append(s) {
            Some(_) => {
                self.head_insert(s.key, s.t, s.v);
                ReplicaResult::Stored
            }
            None => ReplicaResult::Failed,
        }
    }

    /// Starts a sync unless one is running. The end of that one starts the next.
    pub(super) fn sync(&mut self) {
        if self.syncing.is_none() && (!self.waiting.is_empty() || !self.disk.pending.is_empty()) {
            self.syncing = Some(self.disk.next_lsn);
            self.out.push(Effect::Sync);
        }
    }

    /// Handles the end of a sync. After a failure nothing is acknowledged, and the process should exit.
    pub fn synced(&mut self) -> bool {
        let Some(upto) = self.syncing.take() else { return true };
        let worked = self.disk.synced(upto);
        let (done, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.waiting).into_iter().partition(|(lsn, _)| !worked || *lsn <= upto);
        self.waiting = rest;
        for (_, w) in done {
            match w {
                Waiting::Push { to, batch, results } if worked => {
                    self.out.push(Effect::Send(to, Msg::Pushed { batch, results }));
                }
                Waiting::Push { to, batch, results } => {
                    let results = results.into_iter().map(|(i, _)| (i, ReplicaResult::Failed)).collect();
                    self.send(to, Msg::Pushed { batch, results });
                }
                Waiting::Scrape { target, key, due, is_up, scrape } if worked => {
                    if is_up {
                        let scraped = NodeObservation::Scraped(key, due, value(key.0, due));
                        self.out.push(Effect::Note(scraped));
                    }
                    self.scrape_stored(target, due, scrape, is_up);
                }
                Waiting::Scrape { .. } => {}
            }
        }
        self.sync();
        worked
    }
}
