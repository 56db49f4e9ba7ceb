//! Runs the real driver of a shared document on a few nodes, with the real exchange of reports, in virtual time.
//!
//! Nodes commit changes while they crash, lose or fill their disks and are cut off, requests are late or lost, and the
//! object in the bucket is deleted or damaged. Then all heals.

mod changes;
mod environment;

use std::sync::Arc;
use std::task::{Context, Waker};

use futures::future::BoxFuture;
use koios_cluster::document::DocumentCell;
use koios_documents::{Driver, Mirror, Pace, Sources};
use koios_peer_calls::NodeReports;
use parking_lot::Mutex;

use crate::rng::Rng;
pub use changes::Changing;
use environment::{Access, KEY, Machine, Outside};

/// The time at which a simulation begins, Unix milliseconds.
pub const START_MS: i64 = 1_800_000_000_000;
const STEP_MS: i64 = 250;

struct Process<D: Changing> {
    driver: Arc<Driver<D, Access>>,
    run: BoxFuture<'static, ()>,
}

struct World<D: Changing> {
    outside: Arc<Mutex<Outside>>,
    processes: Vec<Option<Process<D>>>,
    rng: Rng,
    pace: Pace,
    has_bucket: bool,
    /// The committed changes, each with the node whose disk has it, unless that is lost.
    committed: Vec<(Option<usize>, D::Shared)>,
}

/// Simulates a seed, and returns the number of committed changes.
///
/// # Errors
/// The promise that was broken.
pub fn run<D: Changing>(seed: u64, pace: Pace) -> Result<usize, &'static str> {
    let mut rng = Rng::new(seed);
    let nodes = rng.within(2, 6) as usize;
    let outside = Outside {
        now_ms: START_MS,
        rng: Rng::new(!seed),
        machines: (0..nodes).map(|_| Machine::default()).collect(),
        objects: Default::default(),
        failures: rng.pick(&[0, 10, 40]),
        fetches: 0,
    };
    let (has_bucket, processes) = (rng.chance(50), (0..nodes).map(|_| None).collect());
    let outside = Arc::new(outside.into());
    let mut world = World::<D> { outside, processes, rng, pace, has_bucket, committed: Vec::new() };
    (0..nodes).for_each(|node| world.start(node));
    for _ in 0..100 {
        world.disturb()?;
        let pause_ms = world.rng.pick(&[0, 250, 1000, 3000]);
        world.advance(pause_ms);
    }
    world.heal();
    world.check_agreement()?;
    world.check_new_disks()?;
    Ok(world.committed.len())
}

impl<D: Changing> World<D> {
    fn start(&mut self, node: usize) {
        let file = self.outside.lock().machines[node].file.clone();
        let saved: D =
            file.map_or_default(|file| serde_json::from_slice(&file).expect("BUG: a damaged file"));
        let cell = Arc::new(DocumentCell::new(D::default()));
        // As a node does, so that what is not saved of a document is made anew.
        cell.change(|content| content.merge(saved.shared(), self.now_ms()));
        let access = Access { node, outside: self.outside.clone(), reports: NodeReports::default() };
        let mirror = self.has_bucket.then(|| Box::new(access.clone()) as Box<dyn Mirror>);
        let machine = |machine: &mut Machine| {
            let cell = cell.clone();
            let respond = move || serde_json::to_vec(&cell.read().respond(Default::default()));
            machine.response = Some(Box::new(move || respond().expect("BUG: no JSON")));
            (machine.generation, machine.reports) = (machine.generation + 1, access.reports.clone());
        };
        machine(&mut self.outside.lock().machines[node]);
        let driver = Arc::new(Driver::new(access.into(), cell, Sources { peers: self.pace, mirror }));
        let running = driver.clone();
        let run = Box::pin(async move { running.run(async {}).await });
        self.processes[node] = Some(Process { driver, run });
    }

    fn kill(&mut self, node: usize, loses_disk: bool) {
        self.processes[node] = None;
        let machine = &mut self.outside.lock().machines[node];
        machine.response = None;
        if loses_disk {
            machine.file = None;
            self.committed.iter_mut().for_each(|(at, _)| *at = at.filter(|at| *at != node));
        }
    }

    fn now_ms(&self) -> i64 {
        self.outside.lock().now_ms
    }

    fn disturb(&mut self) -> Result<(), &'static str> {
        let node = self.rng.below(self.processes.len() as u64) as usize;
        match (self.rng.below(20), &self.processes[node]) {
            (_, None) => self.start(node),
            (fault @ 0..3, _) => self.kill(node, fault == 0),
            (3..7, _) => self.outside.lock().machines[node].side = self.rng.below(2),
            (7..9, _) => self.outside.lock().machines[node].is_full = self.rng.chance(40),
            (9, _) => drop(self.outside.lock().objects.remove(KEY)),
            (10, _) => drop(self.outside.lock().objects.insert(KEY.to_owned(), "{".into())),
            (_, Some(Process { driver, .. })) => {
                let (before, now_ms) = (driver.read().clone(), self.now_ms());
                let change = before.change(&mut self.rng, now_ms);
                match driver.commit(|content| content.take(change.clone(), now_ms)) {
                    Ok(()) => self.committed.push((Some(node), change)),
                    Err(_) if *driver.read() != before => return Err("a change that was refused is used"),
                    Err(_) => {}
                }
            }
        }
        Ok(())
    }

    fn advance(&mut self, pause_ms: i64) {
        for _ in 0..pause_ms / STEP_MS {
            self.outside.lock().now_ms += STEP_MS;
            self.exchange_reports();
            for process in self.processes.iter_mut().flatten() {
                let _ = process.run.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            }
        }
    }

    /// One health call between two random nodes.
    fn exchange_reports(&mut self) {
        let [node, peer] = [(); 2].map(|()| self.rng.below(self.processes.len() as u64) as usize);
        let outside = self.outside.lock();
        if outside.hears(node, peer) {
            let [own, other] = [node, peer].map(|n| &outside.machines[n].reports);
            own.set_members(&outside.view(node));
            own.apply(other.changes_since(own.versions("0", usize::MAX)));
        }
    }

    fn heal(&mut self) {
        let nodes = self.processes.len();
        for node in 0..nodes {
            if self.processes[node].is_none() {
                self.start(node);
            }
            let mut outside = self.outside.lock();
            (outside.failures, outside.machines[node].side, outside.machines[node].is_full) = (0, 0, false);
        }
        self.advance(if self.pace == Pace::Slow { 600_000 * nodes as i64 } else { 90_000 });
    }

    fn copies(&self) -> Vec<D::Shared> {
        self.processes.iter().flatten().map(|process| process.driver.read().shared()).collect()
    }

    /// The document that results from some copies.
    fn merged(&self, copies: impl IntoIterator<Item = D::Shared>) -> D {
        let mut all = D::default();
        for copy in copies {
            all.merge(copy, self.now_ms());
        }
        all
    }

    fn check_agreement(&mut self) -> Result<(), &'static str> {
        let (copies, now_ms) = (self.copies(), self.now_ms());
        let lacks = |mut known: D, other: &D::Shared| known.merge(other.clone(), now_ms);
        let agreed = || self.merged([copies[0].clone()]);
        require(copies.iter().all(|copy| *copy == copies[0]), "the nodes differ")?;
        let mut saved = self.committed.iter().filter(|(node, _)| node.is_some());
        require(!saved.any(|(_, change)| lacks(agreed(), change)), "a committed change is lost")?;
        let all = self.merged(self.committed.iter().map(|(_, change)| change.clone()));
        require(!lacks(all, &copies[0]), "the nodes have a change that none has committed")?;
        let files = Vec::from_iter(self.outside.lock().machines.iter().map(|machine| machine.file.clone()));
        let read = |file: Vec<u8>| serde_json::from_slice::<D>(&file).expect("BUG: a damaged file");
        let mut on_disks = files.into_iter().map(|file| file.map_or_default(read).shared());
        require(on_disks.all(|copy| copy == copies[0]), "a disk lacks a change")?;
        let fetches = self.outside.lock().fetches;
        self.advance(30_000);
        require(self.outside.lock().fetches == fetches, "nodes that agree call each other")
    }

    /// One node loses its disk, or all of them if there is a bucket.
    fn check_new_disks(&mut self) -> Result<(), &'static str> {
        let agreed = self.copies().remove(0);
        let lost = match (self.has_bucket, self.pace) {
            (true, _) => self.processes.len(),
            (false, Pace::Prompt) => 1,
            (false, _) => return Ok(()),
        };
        (0..lost).for_each(|node| self.kill(node, true));
        self.start(0);
        let caught_up = self.processes[0].as_ref().expect("BUG: it has just started").driver.caught_up();
        for _ in 0..20 {
            self.advance(STEP_MS);
            if *caught_up.borrow() {
                return require(self.copies()[0] == agreed, "a node is ready without the document");
            }
        }
        Err("a node does not become ready")
    }
}

fn require(holds: bool, broken: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(broken) }
}
