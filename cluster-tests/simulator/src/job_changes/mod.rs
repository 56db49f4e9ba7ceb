//! Runs `koios_versions` on a few nodes whose files change, in virtual time.
//!
//! Changes are rolled out, taken back and miss nodes. Nodes restart with old files, crash, are paused, come and go, and discovery is
//! busy. In half of the seeds a stop, crash, pause or other change may also fall into a change, and may then cost more. At the end the `oracle` judges the stored samples. Which holder asks a target is left out here; the main simulation has that.

mod files;
mod oracle;
mod pool;
mod process;

use koios_cluster::{ClusterView, Liveness, Member, NodeState};
use koios_test_members::{member, view_of};
use koios_versions::LEAD_MS;

use crate::rng::Rng;
use files::{Files, Site};
use oracle::Allowances;
use process::{Disk, Process};

const STEP_MS: i64 = 250;
/// Time until a node that does not answer is known to be away.
const DETECTION_MS: i64 = 4_000;
const READY_MS: i64 = 2_000;
/// Gossip spreads the news of a stop for so long.
const DRAIN_MS: i64 = 2_000;
/// The simulation begins then, so that no time is near 0.
const START_MS: i64 = 1_000_000;
/// Time until all nodes have heard of a change.
const SPREADING_MS: i64 = 3_000 + READY_MS;
const EVENTS: usize = 30;

#[derive(Default)]
struct Node {
    disk: Disk,
    process: Option<Process>,
    /// Its last process, and when that last ran.
    seen: Option<(Member, i64)>,
}

struct World {
    rng: Rng,
    site: Site,
    nodes: Vec<Node>,
    now_ms: i64,
    /// Time between two answers of discovery.
    answer_ms: i64,
    /// All files that a node has had, the latest last.
    history: Vec<Files>,
    /// The name of the job in force, and the time of the last change of any files.
    name: u64,
    changed_ms: i64,
    allowed: Allowances,
    story: Vec<String>,
    /// Whether faults and changes happen at the same time.
    has_overlaps: bool,
}

/// Simulates a seed, and returns the number of scrapes that were judged.
///
/// # Errors
/// The promise that was broken, and what had happened.
pub fn run(seed: u64) -> Result<usize, String> {
    let mut rng = Rng::new(seed);
    let site = Site {
        interval_ms: rng.pick(&[2_000, 5_000, 15_000, 30_000]),
        changes_urls: rng.chance(30),
        salt: seed,
    };
    let nodes = (0..rng.within(3, 6)).map(|_| Node::default()).collect();
    let (answer_ms, history) = (rng.pick(&[700, 3_000, 1_000_000_000]), vec![Files::default()]);
    let story = vec![format!("{site:?}, an answer of discovery every {answer_ms} ms")];
    let mut world = World {
        rng,
        site,
        nodes,
        now_ms: START_MS,
        answer_ms,
        history,
        name: 0,
        changed_ms: 0,
        allowed: Allowances::default(),
        story,
        has_overlaps: seed % 2 == 1,
    };
    (0..2).for_each(|node| world.start(node));
    world.advance(10_000 + site.interval_ms);
    let judged_from_ms = world.now_ms;
    for _ in 0..EVENTS {
        world.disturb();
        let pause_ms = world.rng.pick(&[0, 1_000, 3_000, 8_000, 20_000, 3 * site.interval_ms]);
        world.advance(pause_ms);
    }
    world.settle()?;
    let heads = Vec::from_iter(world.nodes.iter().map(|node| node.disk.head.clone()));
    let judged = judged_from_ms..=world.now_ms - 2 * site.interval_ms;
    oracle::check(&heads, &judged, site.interval_ms, &world.allowed)
        .map_err(|why| format!("{}\n{why}", world.story.join("\n")))
}

impl World {
    fn tell(&mut self, node: usize, what: &str) {
        self.story.push(format!("{}: node {node} {what}, {:?}", self.now_ms, self.nodes[node].disk.files));
    }

    /// The answer of discovery that a node has now. Each follows the source with a delay of its own.
    fn answer(&self, node: usize) -> u64 {
        ((self.now_ms - 400 * node as i64) / self.answer_ms).unsigned_abs()
    }

    fn start(&mut self, node: usize) {
        self.tell(node, "starts");
        let generation = self.nodes[node].seen.as_ref().map_or(1, |(last, _)| last.generation + 1);
        let member = Member { generation, ..member(&node.to_string(), "z", 1) };
        let process =
            Process::start(member, &self.nodes[node].disk, self.site, self.answer(node), self.now_ms);
        self.nodes[node].process = Some(process);
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.paused_until_ms <= self.now_ms)
    }

    fn is_ready(&self, node: usize) -> bool {
        self.is_running(node)
            && self.nodes[node].process.as_ref().is_some_and(|process| process.member.is_ready())
    }

    /// New files, the latest ones, or earlier ones. Jobs with two names are both scraped unless one was removed last. So a job gets
    /// another name only from a node that has the one in force and reloads, and any other change brings that name.
    fn give_files(&mut self, node: usize, is_reload: bool) {
        let latest = self.history[self.history.len() - 1];
        let mut files = match self.rng.below(5) {
            0 | 1 => latest.changed(self.site, &mut self.rng),
            2 | 3 => latest,
            _ => self.rng.pick(&self.history),
        };
        if files != latest && self.has_overlaps && self.now_ms < self.changed_ms + SPREADING_MS {
            self.allowed.anything.push(self.now_ms..=self.now_ms + 2 * (self.site.interval_ms + LEAD_MS));
        } else if files != latest && !self.has_overlaps {
            self.advance(SPREADING_MS);
        }
        let has_name =
            self.nodes[node].process.as_ref().is_some_and(|process| process.jobs[0].register == self.name);
        if is_reload && has_name && self.now_ms > self.changed_ms + 10_000 {
            self.name = files.name;
        }
        (files.name, self.changed_ms) = (self.name, self.now_ms);
        self.history.push(files);
        self.nodes[node].disk.files = files;
    }

    fn disturb(&mut self) {
        let (node, now_ms) = (self.rng.below(self.nodes.len() as u64) as usize, self.now_ms);
        if self.nodes[node].process.is_none() {
            if self.rng.chance(50)
                || self.nodes[node].seen.is_none()
                || self.nodes[node].disk.files.name != self.name
            {
                self.give_files(node, false);
            }
            return self.start(node);
        }
        // One node has been scraping for a while, and goes on.
        let is_settled = |n: &Node| {
            n.process.as_ref().is_some_and(|p| p.started_ms.max(p.paused_until_ms) + 10_000 < now_ms)
        };
        let may_go = (0..self.nodes.len())
            .any(|other| other != node && self.is_ready(other) && is_settled(&self.nodes[other]));
        if !self.is_ready(node) {
            return;
        }
        let fault = if may_go { self.rng.below(12) } else { u64::MAX };
        if fault <= 3 {
            return self.take_away(node, fault);
        }
        self.give_files(node, fault > 4);
        if let (Node { disk, process: Some(process), .. }, 5..) = (&mut self.nodes[node], fault) {
            process.jobs[0] = disk.files.job(self.site);
        }
        self.tell(node, if fault > 4 { "reloads" } else { "gets files and no reload" });
    }

    /// Stops, pauses or kills a node.
    fn take_away(&mut self, node: usize, fault: u64) {
        let interval_ms = self.site.interval_ms;
        let calm_ms = if self.has_overlaps { 0 } else { 2 * (interval_ms + 2 * LEAD_MS) };
        self.advance(calm_ms);
        let (now_ms, pause_ms) = (self.now_ms, if fault == 2 { self.rng.pick(&[6_000, 20_000]) } else { 0 });
        let process = &mut self.nodes[node].process;
        match fault {
            0 | 1 => process.iter_mut().for_each(|process| process.set_state(NodeState::Draining, now_ms)),
            2 => process.iter_mut().for_each(|process| process.paused_until_ms = now_ms + pause_ms),
            _ => *process = None,
        }
        self.tell(node, ["stops", "stops", "is paused", "crashes"][fault as usize]);
        let until_ms = now_ms + pause_ms + DETECTION_MS + 2 * (interval_ms + LEAD_MS);
        if self.has_overlaps {
            self.allowed.anything.push(now_ms - interval_ms..=until_ms + interval_ms);
        } else if fault >= 2 {
            self.allowed.gaps.push(now_ms - interval_ms..=now_ms + DETECTION_MS + 1_000 + 2 * interval_ms);
        }
        // Discovery is never calm.
        self.allowed.of_discovery.extend((self.answer_ms < 10_000).then_some(now_ms..=until_ms));
        self.advance(calm_ms + if self.has_overlaps { 0 } else { pause_ms });
    }

    /// All nodes start, and get one version. Then none may leave a target out.
    fn settle(&mut self) -> Result<(), String> {
        self.advance(25_000);
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_none() {
                self.nodes[node].disk.files.name = self.name;
                self.start(node);
            }
        }
        self.advance(20_000);
        let files = self.history[self.history.len() - 1];
        for node in 0..self.nodes.len() {
            self.nodes[node].disk.files = files;
            self.nodes[node].process.iter_mut().for_each(|process| process.jobs[0] = files.job(self.site));
            self.tell(node, "reloads");
        }
        self.advance(30_000 + 4 * self.site.interval_ms);
        let holds_all = |process: &Process| {
            process.jobs[0].marks.iter().all(|mark| process.pool.targets.contains(&mark.key))
        };
        let is_whole = self.nodes.iter().all(|node| node.process.as_ref().is_some_and(holds_all));
        if is_whole {
            Ok(())
        } else {
            Err(format!("{}\nnodes with equal files leave targets out", self.story.join("\n")))
        }
    }

    fn view(&self, node: usize) -> ClusterView {
        let seen = |(member, last_ms): &(Member, i64)| {
            let is_dead = self.now_ms - last_ms > DETECTION_MS;
            Member {
                liveness: if is_dead { Liveness::Dead { since: 0 } } else { Liveness::Alive },
                ..member.clone()
            }
        };
        view_of(&node.to_string(), self.nodes.iter().filter_map(|node| node.seen.as_ref()).map(seen))
    }

    fn advance(&mut self, pause_ms: i64) {
        for _ in 0..pause_ms / STEP_MS {
            self.now_ms += STEP_MS;
            for node in 0..self.nodes.len() {
                if self.is_running(node) {
                    self.step(node);
                }
            }
        }
    }

    fn step(&mut self, node: usize) {
        let (now_ms, answer) = (self.now_ms, self.answer(node));
        let Some(mut process) = self.nodes[node].process.take() else { return };
        if process.member.record.state == NodeState::Joining && now_ms >= process.started_ms + READY_MS {
            process.set_state(NodeState::Ready, now_ms);
        }
        self.nodes[node].seen = Some((process.member.clone(), now_ms));
        let may_contest = process.versions.contested_period().contains(&now_ms);
        process.pool.advance((now_ms - STEP_MS, now_ms), may_contest);
        let is_draining = process.member.record.state == NodeState::Draining
            && now_ms >= process.member.record.since + DRAIN_MS;
        if is_draining && !process.versions.is_awaited() {
            return process.pool.stop();
        }
        if (now_ms / STEP_MS + node as i64) % (1_000 / STEP_MS) == 0 {
            if std::mem::replace(&mut process.answer, answer) != answer {
                process.jobs[1] = self.site.discovered_job(answer);
            }
            self.tick(node, &mut process);
        }
        self.nodes[node].process = Some(process);
    }

    /// What `Discovery` and the driver of the registers do each second.
    fn tick(&mut self, node: usize, process: &mut Process) {
        let (view, now_ms) = (self.view(node), self.now_ms);
        let number = |peer: &Member| peer.name.parse::<usize>().expect("BUG: not a number");
        let mut disk = std::mem::take(&mut self.nodes[node].disk);
        for peer in view.living_peers().map(|peer| number(peer)) {
            if self.is_running(peer) && (!process.member.is_ready() || self.rng.chance(60)) {
                process.take_registers(&mut disk, &self.nodes[peer].disk.registers, now_ms);
            }
        }
        let running = |peer: &Member| {
            self.nodes[number(peer)].process.as_ref().filter(|_| self.is_running(number(peer)))
        };
        let own = process.versions.list().1.clone();
        for peer in process.versions.peers.update(&view, |peer| running(peer)?.report(now_ms), &own) {
            let list = running(&peer).and_then(|peer| process.fetch(peer));
            process.versions.peers.take(&peer, list);
        }
        process.decide(&mut disk, &view, now_ms, self.rng.within(0, 1_200));
        self.nodes[node].disk = disk;
    }
}
