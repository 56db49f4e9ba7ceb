//! Plans the faults of a seed: a random subset of kinds, with some of them at random times.
//!
//! The plan is made before the simulation starts and is printed when the seed fails. It stays within what the cluster
//! promises. Except in `losses`, a disk is lost at most once, only in a ring of at least three nodes, and not while the bucket
//! could not take the WAL archive.

use super::rng::Rng;
use super::types::Ms;

/// A failure that the simulation injects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// A process is killed; with `on_ack` right after the next acknowledgement.
    Crash { node: usize, on_ack: bool },
    /// A process drains, and is replaced by a new one at the end.
    Restart { node: usize },
    /// All processes are killed at once.
    PowerLoss { on_ack: bool },
    /// A process and its disk are lost.
    DiskLoss { node: usize },
    /// A process is stopped and continued later.
    Pause { node: usize },
    /// Syncs take this many times longer.
    SlowDisk { node: usize, times: i64 },
    /// A sync of the node's WAL returns an error.
    SyncFails { node: usize },
    /// The disk is full.
    DiskFull { node: usize },
    /// The nodes in a bit mask are cut off from the others.
    Partition { mask: u8 },
    /// All processes in the zone of this node are killed at once.
    ZoneDown { zone: usize },
    /// The zone of this node is cut off from the others.
    ZoneCut { zone: usize },
    /// Messages from one node to another are lost.
    OneWay { from: usize, to: usize },
    /// A node receives no messages.
    Deaf { node: usize },
    /// Messages of a node reach nobody.
    Mute { node: usize },
    /// Lost and duplicated messages in percent, delays in milliseconds.
    Lossy { loss: u64, copies: u64, delay: Ms },
    /// The bucket does not answer.
    BucketDown,
    /// The bucket takes this many times longer.
    BucketSlow { times: i64 },
    /// The bucket executes requests, but replies are lost.
    LostReplies { percent: u64 },
    /// The bucket refuses creates without a reason.
    Conflicts { percent: u64 },
    /// The bucket returns outdated lists.
    StaleLists { percent: u64 },
    /// A node reaches no target, and stores the scrapes of others as failed, as at its limit of series.
    Blind { node: usize },
    /// No fault: a node imports a block of a month ago.
    Import { node: usize },
    /// A wall clock jumps.
    Skew { node: usize, by: Ms },
    /// A wall clock is far off, and is corrected at the end.
    WrongClock { node: usize, by: Ms },
    /// A machine is copied, and goes back to that copy at the end.
    Revert { node: usize },
    /// No peer ever takes the newest block that a node has now.
    Refused { node: usize },
    /// A machine is gone for good, and an operator removes it at the end.
    Remove { node: usize },
}

impl Fault {
    /// Whether the fault only ends processes or changes clocks: all messages between running nodes arrive in time.
    pub fn delays_no_message(&self) -> bool {
        matches!(
            self,
            Fault::Crash { .. }
                | Fault::PowerLoss { .. }
                | Fault::DiskLoss { .. }
                | Fault::ZoneDown { .. }
                | Fault::Skew { .. }
        )
    }
}

/// A fault with its start and end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Planned {
    /// Simulated time of its start.
    pub at: Ms,
    /// Simulated time of its end.
    pub ends: Ms,
    /// What is injected at that time.
    pub fault: Fault,
}

/// Number of kinds of faults.
const KINDS: u64 = 20;
/// Start of the earliest fault and end of the latest one.
const SPAN: (Ms, Ms) = (45_000, 470_000);

impl Fault {
    /// Whether the fault affects more than one node or link, so that the cluster may be unavailable meanwhile.
    pub fn is_wide(&self) -> bool {
        matches!(
            self,
            Fault::PowerLoss { .. }
                | Fault::Lossy { .. }
                | Fault::Partition { .. }
                | Fault::ZoneDown { .. }
                | Fault::ZoneCut { .. }
        )
    }
}

/// The faults of a seed for `nodes` nodes, ordered by time: a fixed scenario or random ones.
pub fn plan(rng: &mut Rng, nodes: usize) -> Vec<Planned> {
    if rng.chance(30) && nodes >= 3 {
        return drill(rng, nodes);
    }
    anything(rng, nodes)
}

/// Makes what the nodes hold differ, again and again, and takes a node away each time when that has had time to show.
pub fn differences(rng: &mut Rng, nodes: usize, has_bucket: bool) -> Vec<Planned> {
    let (mut plan, mut at) = (Vec::new(), rng.within(60_000, 75_000));
    while at < SPAN.1 - 130_000 {
        let node = rng.below(nodes as u64) as usize;
        let (length, fault) = match rng.below(if has_bucket { 2 } else { 3 }) {
            // Gossip does not notice.
            0 => (rng.within(1_000, 3_000), Fault::Crash { node, on_ack: false }),
            1 => (rng.within(20_000, 120_000), Fault::Blind { node }),
            _ => (1, Fault::Import { node }),
        };
        plan.push(Planned { at, ends: at + length, fault });
        let lost = if length == 1 { node } else { rng.below(nodes as u64) as usize };
        at += rng.within(35_000, 90_000);
        plan.push(Planned { at, ends: at + 20_000, fault: Fault::Crash { node: lost, on_ack: false } });
        at += rng.within(50_000, 60_000);
    }
    plan
}

/// Takes data from up to three nodes, often before the first loss is repaired. Three nodes stay. Clocks are wrong and
/// processes are killed meanwhile.
pub fn losses(rng: &mut Rng, nodes: usize, has_bucket: bool) -> Vec<Planned> {
    let mut plan = Vec::new();
    let mut at = rng.within(100_000, 260_000);
    let mut staying = nodes;
    let first = rng.below(nodes as u64) as usize;
    if !has_bucket {
        let node = (first + nodes - 1) % nodes;
        let at = at - rng.within(2_000, 20_000);
        plan.push(Planned {
            at,
            ends: at + 1,
            fault: rng.pick(&[Fault::Import { node }, Fault::Refused { node }]),
        });
    }
    let victims = (rng.within(1, 4) as usize).min(nodes - 1);
    for node in (first..).take(victims).map(|n| n % nodes) {
        plan.push(match rng.below(4) {
            // Peers notice a copy that is more than 15 s behind.
            0 => Planned { at: at - rng.within(30_000, 60_000), ends: at, fault: Fault::Revert { node } },
            1 if staying > 3 => {
                staying -= 1;
                Planned { at, ends: at + rng.within(15_000, 40_000), fault: Fault::Remove { node } }
            }
            _ => Planned { at, ends: at + rng.within(1_000, 20_000), fault: Fault::DiskLoss { node } },
        });
        at += rng.within(0, 45_000);
    }
    let node = rng.below(nodes as u64) as usize;
    let at = rng.within(SPAN.0, 340_000);
    let by = rng.pick(&[-600_000, -30_000, 30_000, 600_000]);
    let fault = rng.pick(&[Fault::WrongClock { node, by }, Fault::Crash { node, on_ack: false }]);
    // A loss is noticed only if a node that remembers is there.
    // A copy that was made under a wrong clock has no position.
    if nodes - victims > 1 && !plan.iter().any(|p| p.fault == Fault::Revert { node }) {
        plan.push(Planned { at, ends: at + rng.within(5_000, 60_000), fault });
    }
    plan.sort_by_key(|p| p.at);
    plan
}

/// Scenarios that random faults would produce only once in thousands of seeds.
fn drill(rng: &mut Rng, nodes: usize) -> Vec<Planned> {
    let a = rng.below(nodes as u64) as usize;
    let (b, c) = ((a + 1) % nodes, (a + 2) % nodes);
    let at = rng.within(60_000, 200_000);
    let later = |from: Ms, length: Ms, fault| Planned { at: at + from, ends: at + from + length, fault };
    let mut plan = match rng.below(6) {
        // One node misses samples and another one loses them. The third one alone has them and goes down.
        0 => {
            let misses = if rng.chance(50) { Fault::Pause { node: c } } else { Fault::Deaf { node: c } };
            let back = rng.within(5_000, 40_000);
            vec![
                later(0, 25_000, misses),
                later(rng.within(5_000, 24_000), back, Fault::DiskLoss { node: a }),
                later(30_000 + back, rng.within(20_000, 90_000), Fault::Crash { node: b, on_ack: false }),
            ]
        }
        // A node is stopped while heads drop samples, and coordinates queries when it continues.
        1 => {
            let sleep = rng.within(12_000, 70_000);
            (0..4)
                .map(|i| later(i * 90_000 - rng.within(0, 20_000), sleep, Fault::Pause { node: a }))
                .collect()
        }
        // Disks are slow, then the power fails right after an acknowledgement.
        2 => {
            let slow = |n| later(0, 100_000, Fault::SlowDisk { node: n, times: 100 });
            let mut all: Vec<Planned> = (0..nodes).map(slow).collect();
            all.extend((1..4).map(|i| later(i * 25_000, 8_000, Fault::PowerLoss { on_ack: true })));
            all
        }
        // All nodes are restarted in turn.
        3 => (0..nodes)
            .map(|n| later(n as Ms * 25_000, 4_000, Fault::Crash { node: n, on_ack: true }))
            .collect(),
        // One zone runs alone for longer than slots stay with their owners. It goes down shortly after, or before, the
        // others are back.
        4 => {
            let down = rng.within(150_000, 220_000);
            vec![
                later(0, down, Fault::ZoneDown { zone: a }),
                later(0, down + 1_000, Fault::ZoneDown { zone: b }),
                later(down + rng.within(-8_000, 20_000), 40_000, Fault::ZoneDown { zone: c }),
            ]
        }
        // A node is lost for good, and the nodes that recover its WAL crash meanwhile.
        _ => vec![
            later(0, 260_000, Fault::DiskLoss { node: a }),
            later(rng.within(90_000, 110_000), 10_000, Fault::Crash { node: b, on_ack: false }),
            later(rng.within(90_000, 120_000), 10_000, Fault::Crash { node: c, on_ack: false }),
            later(rng.within(180_000, 210_000), 20_000, Fault::Crash { node: b, on_ack: false }),
        ],
    };
    plan.sort_by_key(|p| p.at);
    plan
}

fn anything(rng: &mut Rng, nodes: usize) -> Vec<Planned> {
    let kinds: Vec<u64> = (0..KINDS).filter(|_| rng.chance(35)).collect();
    let mut plan: Vec<Planned> = Vec::new();
    if kinds.is_empty() {
        return plan;
    }
    for _ in 0..rng.within(1, 8) {
        let at = rng.within(SPAN.0, SPAN.1 - 10_000);
        let length = if rng.chance(30) { rng.within(20_000, 120_000) } else { rng.within(1_000, 20_000) };
        let ends = (at + length).min(SPAN.1);
        let fault = fault(rng.pick(&kinds), rng, nodes);
        // The promises limit how long a power failure and outdated lists may last.
        let ends = match fault {
            Fault::StaleLists { .. } => ends.min(at + 15_000),
            Fault::PowerLoss { .. } => ends.min(at + 30_000),
            _ => ends,
        };
        let bucket = |p: &Planned| {
            matches!(
                p.fault,
                Fault::BucketDown
                    | Fault::BucketSlow { .. }
                    | Fault::LostReplies { .. }
                    | Fault::Conflicts { .. }
            )
        };
        let loses = |p: &Planned| matches!(p.fault, Fault::DiskLoss { .. });
        let next = Planned { at, ends, fault };
        let clash = plan.iter().any(|p| {
            let near = p.at < next.ends + 60_000 && next.at < p.ends + 60_000;
            (loses(p) && loses(&next)) || (near && (loses(p) && bucket(&next) || bucket(p) && loses(&next)))
        });
        let possible = nodes >= 3 || !loses(&next);
        if possible && !clash {
            plan.push(next);
        }
    }
    plan.sort_by_key(|p| p.at);
    plan
}

fn fault(kind: u64, rng: &mut Rng, nodes: usize) -> Fault {
    let node = rng.below(nodes as u64) as usize;
    let other = (node + 1 + rng.below(nodes.max(2) as u64 - 1) as usize) % nodes;
    match kind {
        0 => Fault::Crash { node, on_ack: rng.chance(60) },
        1 => Fault::PowerLoss { on_ack: rng.chance(80) },
        2 => Fault::DiskLoss { node },
        3 => Fault::Pause { node },
        4 => Fault::SlowDisk { node, times: rng.within(5, 200) },
        5 => Fault::SyncFails { node },
        6 => Fault::DiskFull { node },
        7 => Fault::Partition { mask: rng.within(1, (1 << nodes) - 1) as u8 },
        8 => Fault::OneWay { from: node, to: other },
        9 => Fault::Deaf { node },
        10 => Fault::Mute { node },
        11 => Fault::Lossy { loss: rng.below(50), copies: rng.below(30), delay: rng.within(5, 400) },
        12 => Fault::BucketDown,
        13 => Fault::BucketSlow { times: rng.within(2, 60) },
        14 => Fault::LostReplies { percent: rng.below(60) },
        15 => Fault::Conflicts { percent: rng.below(60) },
        16 => Fault::StaleLists { percent: rng.within(20, 90) as u64 },
        17 => Fault::ZoneDown { zone: node },
        18 => Fault::ZoneCut { zone: node },
        _ => Fault::Skew { node, by: rng.within(-5_000, 5_000) },
    }
}
