//! A whole cluster simulated on one thread in virtual time, to show that its promises hold under faults.
//!
//! A seed determines everything: nodes with inaccurate clocks; a network that delays, drops, duplicates, reorders and
//! cuts single directions; disks that lose unsynced data; a bucket that is slow or down, returns outdated lists or
//! loses replies; and a plan of faults. The nodes run the production logic of `koios-cluster`, `koios-ledger` and `koios-query`.
//! `docs/internals/decisions/simulator.md` says what is only a model and what the simulation cannot find. A seed replays exactly.

mod apply_faults;
mod bucket;
mod comparison;
mod copies;
mod disk;
pub mod documents;
mod faults;
mod gossip;
mod ingest;
pub mod job_changes;
mod net;
mod node;
mod oracle;
mod own_bucket;
mod placing;
mod query;
pub mod rng;
mod scraping;
mod storage;
mod types;
mod workload;
mod world;

use faults::{Fault, Planned};
pub use node::Bug;
use oracle::Demand;
use world::{Shape, World};

/// Result of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Repeats this run when it is set as `KOIOS_SIM_SEED`.
    pub seed: u64,
    /// Hash over all events; equal histories have equal hashes.
    pub trace: u64,
    /// Number of events.
    pub events: u64,
    /// Broken promises. The first one ends the run.
    pub violations: Vec<String>,
    /// Nodes and faults, as text.
    pub story: Vec<String>,
    /// Event counts.
    pub counts: Counts,
}

/// Event counts. They show that a run did something, because an idle run breaks no promise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of acknowledged samples.
    pub acked: u64,
    /// Number of checked query results.
    pub answers: u64,
    /// Number of those with missing ranges.
    pub gaps: u64,
    /// Number of batches that were rejected in part.
    pub refused: u64,
    /// Number of unloaded blocks.
    pub unloads: u64,
    /// Number of blocks in the bucket.
    pub blocks: u64,
    /// Number of WALs of lost nodes that were recovered into blocks.
    pub recovered: u64,
    /// Number of time ranges that got a second copy.
    pub copied: u64,
}

impl Counts {
    /// Adds other counts.
    pub fn add(&mut self, other: Self) {
        self.acked += other.acked;
        self.answers += other.answers;
        self.gaps += other.gaps;
        self.refused += other.refused;
        self.unloads += other.unloads;
        self.blocks += other.blocks;
        self.recovered += other.recovered;
        self.copied += other.copied;
    }
}

/// Simulates ten minutes for a seed.
pub fn run(seed: u64, bug: Bug) -> Outcome {
    finish(seed, World::new(seed, bug))
}

/// The same for nodes that share no bucket.
pub fn without_a_bucket(seed: u64) -> Outcome {
    finish(seed, World::new(seed, Bug::None).with_bucket(false))
}

/// Simulates three to five nodes that miss scrapes, fail at them, or import blocks, and of which one is killed a while
/// after each of these. Results must have what a single node has scraped or imported too, or report it as missing.
pub fn with_differences(seed: u64, has_bucket: bool, bug: Bug) -> Outcome {
    let (mut rng, nodes) = (rng::Rng::new(seed), 3 + seed as usize % 3);
    let shape = Shape { first: nodes, nodes, zones: rng.within(1, 4) as usize };
    let plan = faults::differences(&mut rng, nodes, has_bucket);
    let mut world = World::made(seed, rng, shape, plan, bug).with_bucket(has_bucket);
    world.oracle.expects_single_scrapes = true;
    world.after(60_000, world::Event::ReadAll);
    finish(seed, world)
}

/// Simulates three to six nodes whose disks are lost or reverted, that are removed, or whose clocks are wrong. Data may be lost,
/// but not without a warning, and what is left must get its second copy.
pub fn with_losses(seed: u64, has_bucket: bool) -> Outcome {
    let mut rng = rng::Rng::new(seed);
    let nodes = rng.within(3, 7) as usize;
    let shape = Shape { first: nodes, nodes, zones: rng.within(1, 4) as usize };
    let plan = faults::losses(&mut rng, nodes, has_bucket);
    let mut world =
        World::made(seed, rng, shape, plan, Bug::None).with_bucket(has_bucket).with_slow_comparisons();
    world.oracle.allows_losses = true;
    finish(seed, world)
}

/// Simulates `nodes` nodes in three zones. The first zone is unavailable for two minutes: down, or cut off (`cut`). No
/// query result may be reported as incomplete because of that, except results from the zone that is cut off.
pub fn without_a_zone(seed: u64, nodes: usize, cut: bool) -> Outcome {
    let fault = if cut { Fault::ZoneCut { zone: 0 } } else { Fault::ZoneDown { zone: 0 } };
    let plan = vec![Planned { at: 200_000, ends: 320_000, fault }];
    let mut world = World::drawn(seed, Shape { first: nodes, nodes, zones: 3 }, plan);
    let but = if cut { (0..nodes).step_by(3).collect() } else { Vec::new() };
    world.oracle.demand = Some(Demand { asked: 150_000..320_000, since: 90_000, but, is_for_rules: false });
    finish(seed, world)
}

/// Simulates nodes one of which is stopped for five minutes, with all acknowledgements, writes and responses it had in
/// progress. With `crash`, another node is down for half a minute when the first one continues.
pub fn asleep_for_five_minutes(seed: u64, nodes: usize, crash: bool) -> Outcome {
    let node = seed as usize % nodes;
    let mut plan = vec![Planned { at: 90_000, ends: 390_000, fault: Fault::Pause { node } }];
    if crash {
        let fault = Fault::Crash { node: (node + 1) % nodes, on_ack: true };
        plan.push(Planned { at: 380_000, ends: 410_000, fault });
    }
    finish(seed, World::drawn(seed, Shape { first: nodes, nodes, zones: nodes.min(3) }, plan))
}

/// Simulates nodes that are restarted in order, one after the other. A minute later one of them is killed. No query
/// result may be reported as incomplete because of that.
pub fn killed_after_rolling_restart(seed: u64, nodes: usize, bug: Bug) -> Outcome {
    let start = |node: usize| 60_000 + node as i64 * 35_000;
    let restart =
        |node| Planned { at: start(node), ends: start(node) + 20_000, fault: Fault::Restart { node } };
    let mut plan: Vec<Planned> = (0..nodes).map(restart).collect();
    let at = start(nodes) + 60_000;
    plan.push(Planned {
        at,
        ends: at + 100_000,
        fault: Fault::Crash { node: seed as usize % nodes, on_ack: false },
    });
    let shape = Shape { first: nodes, nodes, zones: 1 + seed as usize % 3 };
    let mut world = World::made(seed, rng::Rng::new(seed), shape, plan, bug);
    world.oracle.demand =
        Some(Demand { asked: at..at + 95_000, since: 0, but: Vec::new(), is_for_rules: false });
    finish(seed, world)
}

/// Simulates three nodes, of which one is killed while another restarts and the third stores failed scrapes, so that
/// some of its samples have no second copy. Results may lack these, but a minute later rules must be evaluated again.
pub fn killed_during_restart(seed: u64) -> Outcome {
    let node = seed as usize % 3;
    let plan = vec![
        Planned { at: 90_000, ends: 120_000, fault: Fault::Restart { node } },
        Planned { at: 90_000, ends: 115_000, fault: Fault::Blind { node: (node + 2) % 3 } },
        Planned { at: 110_000, ends: 400_000, fault: Fault::Crash { node: (node + 1) % 3, on_ack: false } },
    ];
    let mut world = World::drawn(seed, Shape { first: 3, nodes: 3, zones: 1 }, plan);
    world.oracle.demand =
        Some(Demand { asked: 170_000..395_000, since: 0, but: Vec::new(), is_for_rules: true });
    finish(seed, world)
}

/// Simulates four to six nodes with random faults. Every few seconds a new series is queried, written, and queried again on
/// the same node as soon as it is acknowledged.
pub fn with_new_series(seed: u64, bug: Bug) -> Outcome {
    let (mut rng, nodes) = (rng::Rng::new(seed), 4 + seed as usize % 3);
    let shape = Shape { first: nodes, nodes, zones: rng.within(1, 4) as usize };
    let plan = faults::plan(&mut rng, nodes);
    let mut world = World::made(seed, rng, shape, plan, bug);
    for series in workload::PUSHED..types::SCRAPED {
        world.after(i64::from(series) * 4_500, world::Event::NewSeries(series));
    }
    finish(seed, world)
}

fn finish(seed: u64, mut world: World) -> Outcome {
    let mut story =
        vec![format!("{} nodes at first, {} in the end", world.common.first, world.machines.len())];
    story.extend(world.plan.iter().map(|p| format!("{:>6}..{:<6} {:?}", p.at, p.ends, p.fault)));
    world.run();
    let (blocks, recovered) = world.bucket.counts();
    let counts = Counts { blocks, recovered, ..world.oracle.counts };
    let violations = std::mem::take(&mut world.oracle.violations);
    if !violations.is_empty() {
        let processes = world.machines.iter().filter_map(|m| m.process.as_ref());
        story.extend(processes.map(|p| p.scene()));
    }
    Outcome { seed, trace: world.trace, events: world.events, violations, story, counts }
}
