//! The simulated users: a writer that keeps batches until they are acknowledged, and a reader that queries random
//! nodes.
//!
//! The value of each sample follows from its series and time. The writer sends batches to random nodes and repeats a
//! batch until it is acknowledged, rejected, or a minute old. Some batches are invalid on purpose. The reader queries
//! random nodes for random ranges, and at the end all nodes for the same range.

use std::collections::BTreeMap;

use koios_ledger::copy_plan::OPEN_AGE_MS;
use koios_model::ReplicaSlot;
use koios_placement::quorum_write::WriteOutcome;

use super::disk::SimDisk;
use super::faults::{Fault, Planned};
use super::node::{Process, value};
use super::oracle::{Asked, CONFLICT};
use super::types::{EPOCH, Ms, ReadAnswer, SCRAPED, SimReject, SimSample};
use super::world::{Event, HEAL, World};

/// Number of pushed series.
pub const PUSHED: u16 = 6;
/// The series that is imported, and the age of its samples.
const IMPORTED: u16 = PUSHED;
const IMPORT_AGE_MS: Ms = 30 * 86_400_000;
/// How long a batch is repeated.
const KEEP_MS: Ms = 60_000;
/// How long a writer waits for a response.
const CLIENT_MS: Ms = 15_000;
/// How long a reader waits before it queries another node.
const READER_MS: Ms = 10_000;
/// Time after a fault, or after the start of a process, until all nodes see what changed.
const CALM_MS: Ms = 40_000;
/// Maximum time until a sample has a second copy.
const COPIED_MS: Ms = 60_000;

#[derive(Debug)]
struct Writing {
    items: Vec<SimSample>,
    since: Ms,
    turn: u32,
    /// The node that is queried for the first item after the acknowledgement.
    reader: Option<usize>,
}

#[derive(Debug)]
struct Asking {
    node: usize,
    series: Vec<u16>,
    range: (Ms, Ms),
    asked: Asked,
    turn: usize,
}

/// Batches and queries in progress.
#[derive(Debug, Default)]
pub struct Workload {
    writing: BTreeMap<u64, Writing>,
    asking: BTreeMap<u64, Asking>,
    next: u64,
    finale: Vec<Vec<Vec<(Ms, u64)>>>,
    due: usize,
    started: bool,
}

impl World {
    /// Creates a batch.
    pub(super) fn writer(&mut self) {
        let pause = self.rng.within(1_000, 3_500);
        self.after(pause, Event::Writer);
        let mut items = Vec::new();
        for _ in 0..self.rng.within(1, 5) {
            let series = self.rng.below(u64::from(PUSHED)) as u16;
            let late = if self.rng.chance(15) { self.rng.within(0, 40_000) } else { 0 };
            let t = EPOCH + self.now - late;
            let s = match self.rng.below(40) {
                0 => SimSample {
                    key: (series, ReplicaSlot(0)),
                    t: t + 3_600_000,
                    v: value(series, t + 3_600_000),
                },
                1 => match self.oracle.conflict(series, t) {
                    Some(s) => s,
                    None => continue,
                },
                _ => SimSample { key: (series, ReplicaSlot(0)), t, v: value(series, t) },
            };
            let twice = items.iter().any(|i: &SimSample| i.key == s.key && i.t == s.t);
            if !twice && (s.v == CONFLICT || self.oracle.sends(&s)) {
                items.push(s);
            }
        }
        if items.is_empty() {
            return;
        }
        self.begin_write(items, None);
    }

    fn begin_write(&mut self, items: Vec<SimSample>, reader: Option<usize>) {
        self.work.next += 1;
        let id = self.work.next;
        self.work.writing.insert(id, Writing { items, since: self.now, turn: 0, reader });
        self.write(id);
    }

    /// Queries a random node for a series that does not exist yet.
    pub(super) fn new_series(&mut self, series: u16) {
        let node = self.rng.below(self.machines.len() as u64) as usize;
        self.ask_for_recent(node, series);
        let pause = self.rng.within(0, 2_500);
        self.after(pause, Event::FirstSample(series, node));
    }

    /// Writes the first sample of a series, for which `node` was queried.
    pub(super) fn first_sample(&mut self, series: u16, node: usize) {
        let t = EPOCH + self.now;
        let sample = SimSample { key: (series, ReplicaSlot(0)), t, v: value(series, t) };
        self.oracle.sends(&sample);
        self.begin_write(vec![sample], Some(node));
    }

    /// Has a node import a sample. It counts as acknowledged when gossip has had time to tell of it.
    pub(super) fn import(&mut self, node: usize) {
        let t = EPOCH + self.now - IMPORT_AGE_MS;
        let sample = SimSample { key: (IMPORTED, ReplicaSlot(0)), t, v: value(IMPORTED, t) };
        if self.with(node, None, Event::Retry(0), |p| p.import([(sample.key, [(t, sample.v)].into())].into()))
        {
            self.oracle.sends(&sample);
            self.oracle.acked(self.now + super::oracle::NOTICED_MS, &[sample], &self.plan);
        }
    }

    /// Queries a random node for all that was scraped or imported, and does so again in a few seconds.
    pub(super) fn ask_for_all(&mut self) {
        let node = self.rng.below(self.machines.len() as u64) as usize;
        self.ask(node, vec![IMPORTED, SCRAPED, SCRAPED + 1], (EPOCH - IMPORT_AGE_MS, EPOCH + self.now), 1);
        self.after(6_000, Event::ReadAll);
    }

    /// Queries a node for the last two minutes of a series.
    pub(super) fn ask_for_recent(&mut self, node: usize, series: u16) {
        self.ask(node, vec![series], (EPOCH + self.now - 2 * KEEP_MS, EPOCH + self.now), 1);
    }

    /// Sends a batch to a random node.
    pub(super) fn write(&mut self, id: u64) {
        let nodes = self.machines.len() as u64;
        let node = self.rng.below(nodes) as usize;
        let Some(w) = self.work.writing.get_mut(&id) else { return };
        if self.now - w.since > KEEP_MS {
            self.work.writing.remove(&id);
            return;
        }
        w.turn += 1;
        let (turn, items) = (w.turn, w.items.clone());
        // The id covers all attempts: a response to an attempt that was given up still counts.
        let there = self.with(node, None, Event::Retry(id), |p| p.client_write(id, items));
        let wait = if there { CLIENT_MS } else { 500 };
        self.after(wait, Event::GiveUp(id, turn));
    }

    /// Gives up an attempt without a response.
    pub(super) fn abandon(&mut self, id: u64, turn: u32) {
        if self.work.writing.get(&id).is_some_and(|w| w.turn == turn) {
            self.write(id);
        }
    }

    /// Handles the response to a write.
    pub(super) fn wrote(&mut self, id: u64, verdict: Option<WriteOutcome<SimReject>>) {
        let Some(w) = self.work.writing.get(&id) else { return };
        let Some(v) = verdict.filter(|v| !v.is_retryable()) else {
            let (pause, turn) = (self.rng.within(300, 1_500), w.turn);
            self.after(pause, Event::GiveUp(id, turn));
            return;
        };
        let kept = |i: usize| !v.refused.iter().any(|(at, _)| *at as usize == i);
        let acked: Vec<SimSample> =
            w.items.iter().enumerate().filter(|(i, _)| kept(*i)).map(|(_, s)| *s).collect();
        let read = w.reader.map(|node| (node, w.items[0].key.0));
        self.work.writing.remove(&id);
        self.oracle.counts.refused += u64::from(!v.refused.is_empty());
        self.oracle.acked(self.now, &acked, &self.plan);
        self.ack_seen();
        if let Some((node, series)) = read {
            // The oracle expects what was acknowledged in an earlier millisecond.
            self.after(1, Event::Reread(series, node));
        }
    }

    /// Sends a random query.
    pub(super) fn reader(&mut self) {
        let pause = self.rng.within(2_000, 5_000);
        self.after(pause, Event::Reader);
        let now = EPOCH + self.now;
        let range = match self.rng.below(4) {
            0 => (EPOCH, now),
            1 => (now - self.rng.within(1_000, 40_000), now),
            _ => {
                let from = self.rng.within(EPOCH, now);
                (from, self.rng.within(from, now) + 1)
            }
        };
        let one = |w: &mut World| match w.rng.below(4) {
            0 => SCRAPED + w.rng.below(2) as u16,
            _ => w.rng.below(u64::from(PUSHED)) as u16,
        };
        let (a, b) = (one(self), one(self));
        let mut series = vec![a, b];
        series.sort_unstable();
        series.dedup();
        let nodes = self.machines.len() as u64;
        let node = self.rng.below(nodes) as usize;
        self.ask(node, series, range, 1);
    }

    /// Sends a query to a node. If the node is down or does not answer in time, the query goes to the next one; a late
    /// result is still checked. `turn` 0 is the query at the end, which is not repeated.
    fn ask(&mut self, node: usize, series: Vec<u16>, range: (Ms, Ms), turn: usize) {
        self.work.next += 1;
        let id = self.work.next;
        let walls = self.machines.iter().map(|m| m.clocks.at(self.now).0);
        let asked = Asked { at: self.now, slowest_clock: walls.min().unwrap_or(i64::MAX) };
        let asking = Asking { node, series: series.clone(), range, asked, turn };
        self.work.asking.insert(id, asking);
        if !self.with(node, None, Event::Retry(0), |p| p.client_read(id, series, range)) {
            self.ask_next(id);
        } else if turn > 0 {
            self.after(READER_MS, Event::Impatient(id));
        }
    }

    fn ask_next(&mut self, id: u64) {
        self.impatient(id);
        self.work.asking.remove(&id);
    }

    /// Gives up waiting for a query result.
    pub(super) fn impatient(&mut self, id: u64) {
        let nodes = self.machines.len();
        let Some(q) = self.work.asking.get_mut(&id) else { return };
        let turn = std::mem::replace(&mut q.turn, nodes);
        if (1..nodes).contains(&turn) {
            let (node, series, range) = ((q.node + 1) % nodes, q.series.clone(), q.range);
            self.ask(node, series, range, turn + 1);
        }
    }

    /// Handles a query result.
    pub(super) fn answer(&mut self, id: u64, answer: Result<ReadAnswer, &'static str>) {
        let Some(q) = self.work.asking.get(&id) else { return };
        let last = q.turn == 0;
        match answer {
            Ok(a) => {
                let q = self.work.asking.remove(&id).expect("BUG: a question that vanished");
                self.oracle.answer(self.now, q.asked, q.node, &q.series, q.range, &a);
                self.compare_with_heads(&q, &a);
                if last {
                    self.oracle.healed(q.node, &a);
                    let bits = a.series.iter().map(|s| s.iter().map(|(t, v)| (*t, v.to_bits())).collect());
                    self.work.finale.push(bits.collect());
                }
            }
            Err(why) if last => self.oracle.broken(format!("P6: after healing node {} {why}", q.node)),
            Err(_) => self.ask_next(id),
        }
    }

    /// Checks that a result has what running nodes have, while nothing but ended processes is wrong.
    fn compare_with_heads(&mut self, q: &Asking, a: &ReadAnswer) {
        let is_near = |p: &Planned| p.at < self.now && q.asked.at < p.ends + CALM_MS;
        if self.plan.iter().any(|p| is_near(p) && !p.fault.delays_no_message()) {
            return;
        }
        let is_settled = |p: &&Process| p.is_ready() && p.age() > CALM_MS + (self.now - q.asked.at);
        let runs_long = self.machines[q.node].process.as_ref().is_some_and(|p| is_settled(&p));
        for p in self.machines.iter().filter_map(|m| m.process.as_ref()).filter(is_settled) {
            for (series, got) in q.series.iter().zip(&a.series).filter(|_| runs_long) {
                self.oracle.has_samples_of_running_nodes(
                    q.asked,
                    (q.node, p.me),
                    *series,
                    got,
                    p.head_times(*series, q.range),
                );
            }
        }
    }

    /// P9: another node has the samples that a node counts as copied, unless it has not heard of a loss yet.
    pub(super) fn check_copies(&mut self, node: usize, samples: &[SimSample], taken_over: usize) {
        self.oracle.counts.copied += 1;
        let has_lost = |p: &&Planned| match p.fault {
            Fault::DiskLoss { .. } | Fault::Remove { .. } => p.at <= self.now,
            Fault::Revert { .. } => p.ends <= self.now,
            _ => false,
        };
        if taken_over < self.plan.iter().filter(has_lost).count() {
            return;
        }
        let others = self.machines.iter().enumerate().filter(|(n, m)| *n != node && !m.is_removed);
        let is_copied = |s: &&SimSample| {
            others.clone().any(|(_, m)| match &m.process {
                Some(p) => p.holds(s.key.0, s.t),
                None => m.disk.iter().flat_map(SimDisk::samples).any(|held| held == (s.key.0, s.t)),
            })
        };
        if let Some(s) = samples.iter().find(|s| !is_copied(s)) {
            self.oracle.broken(format!("P9: node {node} counts {s:?} as copied, which no other node has"));
        }
    }

    /// Two minutes after the last fault, all nodes get the same query and must return the same complete result.
    pub(super) fn finale(&mut self) {
        if std::mem::replace(&mut self.work.started, true) {
            let answers = std::mem::take(&mut self.work.finale);
            if answers.len() != self.work.due {
                let (got, due) = (answers.len(), self.work.due);
                self.oracle.broken(format!("P6: {got} of {due} nodes answered after healing"));
            }
            if let Some(w) = answers.windows(2).find(|w| w[0] != w[1]) {
                let lens: Vec<usize> = w.iter().flat_map(|a| a.iter().map(Vec::len)).collect();
                self.oracle.broken(format!("P3: two nodes answer the same question differently: {lens:?}"));
            }
            if self.oracle.last_ack < self.now - 20_000 {
                self.oracle.broken(format!("P6: no write since {}", self.oracle.last_ack));
            }
            let common = self.common.clone();
            let (now, first) = (self.now, self.common.first);
            self.oracle.slots_are_whole(&common, &self.plan, now - 30_000, first);
            return;
        }
        let processes: Vec<&Process> = self.machines.iter().filter_map(|m| m.process.as_ref()).collect();
        let holders = |series, t| {
            let is_excused = processes.iter().any(|p| p.cannot_copy(series, t));
            processes.iter().filter(|p| p.holds(series, t)).count() + usize::from(is_excused)
        };
        if self.common.has_bucket || processes.len() > 1 {
            // The open range of a pair is copied only that often.
            let open_ms = if !self.common.has_bucket && processes.len() == 2 { OPEN_AGE_MS } else { 0 };
            self.oracle.has_second_copies(self.now - COPIED_MS - open_ms, &self.bucket, &holders);
        }
        let series: Vec<u16> = (0..PUSHED).chain(SCRAPED..SCRAPED + 2).collect();
        let nodes = Vec::from_iter((0..self.machines.len()).filter(|n| !self.machines[*n].is_removed));
        self.work.due = nodes.len();
        for node in nodes {
            self.ask(node, series.clone(), (EPOCH, EPOCH + HEAL + 60_000), 0);
        }
        self.after(6_500, Event::Finale);
    }
}
