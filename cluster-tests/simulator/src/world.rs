//! The simulation of one seed: a queue of events in virtual time, on one thread, without a real clock.
//!
//! Everything that happens is an event with a time and a number. Events with equal times run in the order of their
//! numbers, so a seed always has the same history. The trace is a hash over that history. Nodes get events with their
//! own clock times and return effects, which become new events.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use koios_model::Labels;
use koios_placement::scrape_handover::HandoverTarget;

use super::bucket::SimBucket;
use super::disk::SimDisk;
use super::faults::{self, Planned};
use super::net::{MAX, SimNetwork};
use super::node::{Bug, Clocks, Common, Process};
use super::oracle::Oracle;
use super::rng::Rng;
use super::types::{Done, Effect, Ms, Msg, NodeObservation, Op, SCRAPED, Tag, Timer};
use super::workload::Workload;

/// Simulated time of the end of a run.
pub const END: Ms = 600_000;
/// All faults have ended by then. Two minutes later everything must work.
pub const HEAL: Ms = 475_000;

/// A node notices that its clock is wrong from this error on.
const WRONG_CLOCK_MS: Ms = 15_000;
/// Gossip refuses messages between clocks that differ by more.
const GOSSIP_CLOCKS_MS: Ms = koios_cluster::gossip::gossip_keys::SKEW_MS;

/// An event of the simulation.
#[derive(Debug)]
pub(super) enum Event {
    Timer(usize, u64, Timer),
    Deliver(usize, usize, Msg),
    Bounce(usize, u64, usize, Msg),
    Synced(usize, u64),
    Apply(usize, u64, Op, Tag),
    Replied(usize, u64, Tag, Done),
    Begin(usize),
    End(usize),
    Start(usize),
    Forget(usize),
    Heal,
    Writer,
    Retry(u64),
    GiveUp(u64, u32),
    Impatient(u64),
    Reader,
    ReadAll,
    NewSeries(u16),
    FirstSample(u16, usize),
    Reread(u16, usize),
    Look,
    Finale,
}

/// One machine with its disk and process.
pub(super) struct Machine {
    pub process: Option<Process>,
    pub disk: Option<SimDisk>,
    pub clocks: Clocks,
    /// Number of its current process, so that events for an old process do not reach a new one.
    pub life: u64,
    pub paused_until: Ms,
    /// Whether the machine has joined the cluster.
    pub joined: bool,
    /// Number of faults that keep it down.
    pub held: u32,
    /// Whether it is gone for good.
    pub is_removed: bool,
    /// A copy of its disk that it will go back to.
    pub snapshot: Option<SimDisk>,
}

/// Size of the cluster; node `i` is in zone `i` modulo the number of zones.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Number of nodes in the first configuration.
    pub first: usize,
    /// Number of all nodes, including those that join later.
    pub nodes: usize,
    /// Number of zones.
    pub zones: usize,
}

/// A simulation.
pub struct World {
    pub(super) now: Ms,
    number: u64,
    queue: BinaryHeap<Reverse<(Ms, u64, usize)>>,
    slab: Vec<Option<Event>>,
    free: Vec<usize>,
    pub(super) rng: Rng,
    pub(super) common: Rc<Common>,
    pub(super) machines: Vec<Machine>,
    pub(super) net: SimNetwork,
    pub(super) bucket: SimBucket,
    pub(super) oracle: Oracle,
    pub(super) plan: Vec<Planned>,
    pub(super) work: Workload,
    /// Crashes that wait for an acknowledgement, by the number of the fault.
    pub(super) armed: Vec<usize>,
    /// Crashes that happened and still keep machines down.
    pub(super) struck: Vec<usize>,
    pub(super) trace: u64,
    pub(super) events: u64,
}

impl World {
    /// The simulation for a seed.
    pub fn new(seed: u64, bug: Bug) -> Self {
        let mut rng = Rng::new(seed);
        let first = rng.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 6]);
        let late = if first >= 3 { rng.below(2) as usize } else { 0 };
        let nodes = first + late;
        let zones = rng.within(1, 4).min(first as i64).max(1) as usize;
        let plan = faults::plan(&mut rng, nodes);
        let mut world = Self::made(seed, rng, Shape { first, nodes, zones }, plan, bug);
        let common = Rc::get_mut(&mut world.common).expect("BUG: a node has started");
        common.learns = rollout(seed, Shape { first, nodes, zones });
        world
    }

    /// The same simulation with a bucket for each node, unless `has_bucket`.
    pub fn with_bucket(mut self, has_bucket: bool) -> Self {
        Rc::get_mut(&mut self.common).expect("BUG: a node has started").has_bucket = has_bucket;
        self
    }

    /// The same simulation with comparisons that are long enough for a holder to be lost meanwhile.
    pub fn with_slow_comparisons(mut self) -> Self {
        Rc::get_mut(&mut self.common).expect("BUG: a node has started").comparison_ms = 10_000;
        self
    }

    /// A simulation with a given cluster size and given faults; only chance depends on the seed.
    pub fn drawn(seed: u64, shape: Shape, plan: Vec<Planned>) -> Self {
        Self::made(seed, Rng::new(seed), shape, plan, Bug::None)
    }

    /// The same with a planted bug, and the source of chance.
    pub fn made(seed: u64, mut rng: Rng, shape: Shape, plan: Vec<Planned>, bug: Bug) -> Self {
        let Shape { first, nodes, zones } = shape;
        let targets = (0..2)
            .map(|_| HandoverTarget { key: rng.next_number(), interval_ms: 15_000, is_of_new_version: false })
            .collect();
        let series = 0..SCRAPED + 2;
        let labels =
            series.map(|s| (s, Labels::from_pairs([("__name__", format!("s{s}").as_str())]))).collect();
        let common = Common {
            names: (0..nodes).map(|i| format!("n{i}")).collect(),
            zones: (0..nodes).map(|i| format!("z{}", i % zones)).collect(),
            first,
            targets,
            learns: vec![vec![0; 2]; nodes],
            labels,
            has_bucket: true,
            comparison_ms: 0,
            bug,
        };
        assert!(nodes <= MAX, "BUG: too many nodes");
        let machines = (0..nodes)
            .map(|_| Machine {
                process: None,
                disk: Some(SimDisk::default()),
                clocks: Clocks { drift_ppm: rng.within(-10_000, 10_000), skew: rng.within(-1_500, 1_500) },
                life: 0,
                paused_until: 0,
                joined: false,
                held: 0,
                is_removed: false,
                snapshot: None,
            })
            .collect();
        let mut world = Self {
            now: 0,
            number: 0,
            queue: BinaryHeap::new(),
            slab: Vec::new(),
            free: Vec::new(),
            rng,
            common: Rc::new(common),
            machines,
            net: SimNetwork::default(),
            bucket: SimBucket::default(),
            oracle: Oracle::default(),
            plan,
            work: Workload::default(),
            armed: Vec::new(),
            struck: Vec::new(),
            trace: seed,
            events: 0,
        };
        world.oracle.zones.clone_from(&world.common.zones);
        world.schedule();
        world
    }

    fn schedule(&mut self) {
        for node in 0..self.machines.len() {
            let late = node >= self.common.first;
            let at = if late { self.rng.within(120_000, 260_000) } else { self.rng.within(0, 500) };
            self.after(at, Event::Start(node));
        }
        for (i, p) in self.plan.clone().into_iter().enumerate() {
            self.after(p.at, Event::Begin(i));
            self.after(p.ends, Event::End(i));
        }
        self.after(HEAL, Event::Heal);
        self.after(12_000, Event::Writer);
        self.after(15_000, Event::Reader);
        self.after(20_000, Event::Look);
        self.after(END - 8_000, Event::Finale);
    }

    /// Schedules an event in `delay` milliseconds.
    pub(super) fn after(&mut self, delay: Ms, event: Event) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slab[slot] = Some(event);
                slot
            }
            None => {
                self.slab.push(Some(event));
                self.slab.len() - 1
            }
        };
        self.number += 1;
        self.queue.push(Reverse((self.now + delay.max(0), self.number, slot)));
    }

    /// Runs to the end or to the first broken promise.
    pub fn run(&mut self) {
        while let Some(Reverse((at, number, slot))) = self.queue.pop() {
            if at > END || !self.oracle.violations.is_empty() {
                return;
            }
            self.now = at;
            let event = self.slab[slot].take().expect("BUG: an empty event");
            self.free.push(slot);
            self.events += 1;
            let mark = (at as u64) << 32 ^ number << 8 ^ event.code();
            self.trace = (self.trace ^ mark).wrapping_mul(0x100_0000_01b3).rotate_left(29);
            self.happen(event);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Timer(n, life, timer) => {
                self.with(n, Some(life), Event::Timer(n, life, timer), |p| p.fired(timer));
            }
            Event::Deliver(from, to, msg) => self.deliver(from, to, msg),
            Event::Bounce(n, life, to, msg) => {
                self.with(n, Some(life), Event::Bounce(n, life, to, msg.clone()), |p| p.bounced(to, msg));
            }
            Event::Synced(n, life) => self.synced(n, life),
            Event::Apply(n, life, op, tag) => self.apply(n, life, op, tag),
            Event::Replied(n, life, tag, done) => {
                let again = Event::Replied(n, life, tag.clone(), done.clone());
                self.with(n, Some(life), again, |p| p.bucket(tag, done));
            }
            Event::Begin(i) => self.begin(i),
            Event::End(i) => self.end(i),
            Event::Start(n) => self.start(n),
            Event::Forget(n) => self.forget(n),
            Event::Heal => self.heal(),
            Event::Writer => self.writer(),
            Event::Retry(id) => self.write(id),
            Event::GiveUp(id, turn) => self.abandon(id, turn),
            Event::Impatient(id) => self.impatient(id),
            Event::Reader => self.reader(),
            Event::ReadAll => self.ask_for_all(),
            Event::NewSeries(series) => self.new_series(series),
            Event::FirstSample(series, node) => self.first_sample(series, node),
            Event::Reread(series, node) => self.ask_for_recent(node, series),
            Event::Look => {
                self.oracle.flows(self.now, &self.plan, self.machines.len());
                self.after(1_000, Event::Look);
            }
            Event::Finale => self.finale(),
        }
    }

    /// Passes an event to the process of a machine, with its clock times. If the process is paused, `again` is
    /// scheduled instead.
    pub(super) fn with(
        &mut self,
        n: usize,
        life: Option<u64>,
        again: Event,
        f: impl FnOnce(&mut Process),
    ) -> bool {
        let m = &mut self.machines[n];
        if life.is_some_and(|l| l != m.life) {
            return false;
        }
        let Some(p) = &mut m.process else { return false };
        if self.now < m.paused_until {
            let wait = m.paused_until - self.now;
            self.after(wait, again);
            return true;
        }
        let (wall, mono) = m.clocks.at(self.now);
        p.at(wall, mono, m.clocks.skew.abs() > WRONG_CLOCK_MS);
        f(p);
        let effects = p.effects();
        self.take_effects(n, effects);
        true
    }

    fn take_effects(&mut self, n: usize, effects: Vec<Effect>) {
        let life = self.machines[n].life;
        for e in effects {
            match e {
                Effect::Send(to, msg) if to == n => self.after(0, Event::Deliver(n, n, msg)),
                Effect::Send(to, msg) => {
                    for delay in self.net.delays(n, to, &mut self.rng).into_iter().flatten() {
                        self.after(delay, Event::Deliver(n, to, msg.clone()));
                    }
                }
                Effect::Timer(ms, timer) => {
                    let delay = self.machines[n].clocks.stretch(ms);
                    self.after(delay.max(1), Event::Timer(n, life, timer));
                }
                Effect::Sync => {
                    let slow = self.machines[n].process.as_mut().map_or(1, |p| p.disk_mut().slow.max(1));
                    let delay = self.rng.within(1, 12) * slow;
                    self.after(delay, Event::Synced(n, life));
                }
                Effect::Bucket(op, tag) => {
                    // Loading a block takes more than one request.
                    let more = if matches!(tag, Tag::Load(_)) { self.rng.within(0, 12_000) } else { 0 };
                    let delay = more + self.rng.within(2, 40) * self.bucket.slow.max(1);
                    self.after(delay, Event::Apply(n, life, op, tag));
                }
                Effect::Wrote(client, verdict) => self.wrote(client, verdict),
                Effect::Read(client, answer) => self.answer(client, answer),
                Effect::Note(NodeObservation::Copied { samples, taken_over }) if !self.common.has_bucket => {
                    self.check_copies(n, &samples, taken_over);
                }
                Effect::Note(note) => {
                    self.oracle.noted(self.now, n, note, &self.bucket, self.machines.len());
                }
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, msg: Msg) {
        let skew = |n: usize| self.machines[n].clocks.skew;
        if matches!(msg, Msg::Gossip(_)) && (skew(from) - skew(to)).abs() > GOSSIP_CLOCKS_MS {
            return;
        }
        let again = Event::Deliver(from, to, msg.clone());
        let bounced = matches!(msg, Msg::Push { .. } | Msg::Ask { .. }).then(|| msg.clone());
        let there = self.with(to, None, again, |p| p.received(from, msg));
        if let Some(msg) = bounced.filter(|_| !there && self.net.is_open(to, from)) {
            let life = self.machines[from].life;
            let delay = self.rng.within(1, 4);
            self.after(delay, Event::Bounce(from, life, to, msg));
        }
    }

    fn synced(&mut self, n: usize, life: u64) {
        let mut worked = true;
        self.with(n, Some(life), Event::Synced(n, life), |p| worked = p.synced());
        if !worked {
            // The WAL is closed for good: the process exits and is restarted.
            self.kill(n);
            self.after(3_000, Event::Start(n));
        }
    }

    fn apply(&mut self, n: usize, life: u64, op: Op, tag: Tag) {
        let failed = self.bucket.down || self.rng.chance(self.bucket.conflicts);
        let stale = self.rng.chance(self.bucket.stale_lists);
        let mut done = if failed { Done::Failed } else { self.bucket.apply(op, stale) };
        let mut delay = self.rng.within(2, 40) * self.bucket.slow.max(1);
        if self.rng.chance(self.bucket.lost_replies) {
            (done, delay) = (Done::Failed, 3_000);
        }
        self.after(delay, Event::Replied(n, life, tag, done));
    }

    /// Starts the process of a machine, unless it runs or a fault keeps it down.
    pub(super) fn start(&mut self, n: usize) {
        let m = &mut self.machines[n];
        m.joined = true;
        if m.process.is_some() || m.held > 0 || m.is_removed {
            return;
        }
        m.life += 1;
        let (wall, mono) = m.clocks.at(self.now);
        let disk = m.disk.take().unwrap_or_default();
        let generation = (self.now as u64 + 1) << 16 | m.life << 4 | n as u64;
        let rng = Rng::new(self.rng.next_number());
        m.process = Some(Process::start(self.common.clone(), n, generation, disk, rng, wall, mono));
        let effects = m.process.as_mut().map(Process::effects).unwrap_or_default();
        self.take_effects(n, effects);
    }

    /// Kills a process without warning.
    pub(super) fn kill(&mut self, n: usize) {
        let m = &mut self.machines[n];
        m.life += 1;
        m.paused_until = 0;
        if let Some(p) = m.process.take() {
            m.disk = Some(p.snapshot(&mut self.rng));
            self.oracle.ended(self.now, n);
        }
    }
}

/// When each node learns of each target. For two of three seeds the second target is new and reaches the nodes one
/// after the other.
fn rollout(seed: u64, shape: Shape) -> Vec<Vec<Ms>> {
    let mut rng = Rng::new(seed ^ 0x7461_7267_6574);
    let (first, is_new) = (rng.below(shape.first as u64) as usize, !seed.is_multiple_of(3));
    let mut at = |node| if is_new && node != first { rng.within(0, 240_000) } else { 0 };
    (0..shape.nodes).map(|node| vec![0, at(node)]).collect()
}

impl Event {
    fn code(&self) -> u64 {
        match self {
            Event::Timer(n, ..) => *n as u64,
            Event::Deliver(from, to, _) => 16 + (*from * MAX + *to) as u64,
            Event::Bounce(n, ..) => 96 + *n as u64,
            Event::Synced(n, _) => 112 + *n as u64,
            Event::Apply(n, ..) => 128 + *n as u64,
            Event::Replied(n, ..) => 144 + *n as u64,
            Event::Begin(i) | Event::End(i) => 160 + *i as u64,
            Event::Start(n) | Event::Forget(n) => 200 + *n as u64,
            Event::Heal | Event::Look | Event::Finale => 220,
            Event::Writer
            | Event::Reader
            | Event::ReadAll
            | Event::NewSeries(_)
            | Event::FirstSample(..)
            | Event::Reread(..) => 221,
            Event::Retry(id) | Event::GiveUp(id, _) | Event::Impatient(id) => 222 + *id,
        }
    }
}
