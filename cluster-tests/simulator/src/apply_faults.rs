//! Applies faults: what the start and the end of each fault do to machines, network and bucket.

use std::collections::BTreeSet;

use super::disk::SimDisk;
use super::faults::Fault;
use super::types::Ms;
use super::world::{Event, World};

/// How long a crash waits for an acknowledgement.
const ARMED_MS: Ms = 15_000;
/// Time between the end of a drained process and the start of the next.
const RESTART_MS: Ms = 2_000;

impl World {
    /// Starts a fault.
    pub(super) fn begin(&mut self, i: usize) {
        match self.plan[i].fault {
            Fault::Crash { on_ack: true, .. } | Fault::PowerLoss { on_ack: true } => self.armed.push(i),
            Fault::Crash { .. }
            | Fault::PowerLoss { .. }
            | Fault::DiskLoss { .. }
            | Fault::ZoneDown { .. } => self.strike(i),
            Fault::Restart { node } => self.machines[node].process.iter_mut().for_each(|p| p.drain()),
            Fault::Import { node } => self.import(node),
            Fault::Revert { node } => {
                let m = &mut self.machines[node];
                m.snapshot = m.process.as_ref().map(|p| p.snapshot(&mut self.rng)).or_else(|| m.disk.clone());
            }
            Fault::Remove { node } => {
                self.kill(node);
                self.machines[node].is_removed = true;
            }
            Fault::Pause { node } => {
                let m = &mut self.machines[node];
                m.paused_until = m.paused_until.max(self.plan[i].ends);
            }
            other => self.set(other, true),
        }
    }

    /// Executes the crashes that wait for an acknowledgement, because one was sent.
    pub(super) fn ack_seen(&mut self) {
        for i in std::mem::take(&mut self.armed) {
            if self.now < self.plan[i].at + ARMED_MS && self.now < self.plan[i].ends {
                self.strike(i);
            }
        }
    }

    fn victims(&self, fault: Fault) -> Vec<usize> {
        match fault {
            Fault::Crash { node, .. } | Fault::DiskLoss { node } => vec![node],
            Fault::ZoneDown { zone } => self.zone(zone),
            _ => (0..self.machines.len()).collect(),
        }
    }

    /// The nodes in the zone of a node.
    fn zone(&self, of: usize) -> Vec<usize> {
        let zones = &self.common.zones;
        (0..zones.len()).filter(|n| zones[*n] == zones[of]).collect()
    }

    fn strike(&mut self, i: usize) {
        let p = self.plan[i];
        for n in self.victims(p.fault).into_iter().filter(|n| self.machines[*n].joined).collect::<Vec<_>>() {
            self.kill(n);
            self.machines[n].held += 1;
            if matches!(p.fault, Fault::DiskLoss { .. }) {
                let disk = self.machines[n].disk.replace(SimDisk::default());
                if let Some(disk) = disk {
                    self.oracle.disk_lost(&disk.ledger.unreplicated().node);
                }
                // Peers may not have heard that a range has ended, and now never will.
                for m in &self.machines {
                    let heard = m.process.iter().flat_map(|p| &p.known[n]).map(|k| &k.entry);
                    let stored =
                        m.disk.iter().chain(m.process.as_ref().map(|p| &p.disk)).flat_map(|d| &d.peers);
                    for entry in heard.chain(stored).filter(|e| e.node == n) {
                        self.oracle.disk_lost(&entry.record.head.unreplicated);
                    }
                }
            }
            self.after(p.ends - self.now, Event::Start(n));
        }
        self.plan[i].at = self.plan[i].at.min(self.now);
        self.struck.push(i);
    }

    /// Ends a fault.
    pub(super) fn end(&mut self, i: usize) {
        self.armed.retain(|a| *a != i);
        let fault = self.plan[i].fault;
        match fault {
            Fault::Crash { .. }
            | Fault::PowerLoss { .. }
            | Fault::DiskLoss { .. }
            | Fault::ZoneDown { .. } => {
                if let Some(at) = self.struck.iter().position(|s| *s == i) {
                    self.struck.remove(at);
                    for n in self.victims(fault) {
                        let m = &mut self.machines[n];
                        m.held = m.held.saturating_sub(1);
                    }
                    for n in self
                        .victims(fault)
                        .into_iter()
                        .filter(|n| self.machines[*n].joined)
                        .collect::<Vec<_>>()
                    {
                        self.start(n);
                    }
                }
            }
            Fault::Restart { node } => {
                self.kill(node);
                self.after(RESTART_MS, Event::Start(node));
            }
            Fault::Revert { node } => {
                self.kill(node);
                self.machines[node].disk = self.machines[node].snapshot.take();
                self.after(RESTART_MS, Event::Start(node));
            }
            Fault::Remove { node } => self.forget(node),
            Fault::Pause { .. } => {}
            other => self.set(other, false),
        }
    }

    /// Has a node remove one that is gone, as an operator does. That person accepts the loss of what no other node has.
    pub(super) fn forget(&mut self, gone: usize) {
        let asked = self.rng.below(self.machines.len() as u64) as usize;
        let mut is_removed = false;
        self.with(asked, None, Event::Retry(0), |p| is_removed = p.remove(gone));
        // The command is repeated, because the node that took it may lose its disk before it has told the others.
        self.after(if is_removed { 20_000 } else { 2_000 }, Event::Forget(gone));
        if !is_removed {
            return;
        }
        let staying = self.machines.iter().filter(|m| !m.is_removed);
        let disks = staying.filter_map(|m| m.process.as_ref().map(|p| &p.disk).or(m.disk.as_ref()));
        let kept = BTreeSet::from_iter(disks.flat_map(SimDisk::samples));
        let of_gone = self.machines[gone].disk.iter().flat_map(SimDisk::samples);
        self.oracle.given_up.extend(of_gone.filter(|sample| !kept.contains(sample)));
    }

    fn set(&mut self, fault: Fault, on: bool) {
        match fault {
            Fault::SlowDisk { node, times } => self.on_disk(node, |d| d.slow = if on { times } else { 1 }),
            Fault::SyncFails { node } => self.on_disk(node, |d| d.fails = on),
            Fault::Refused { node } if on => {
                self.on_disk(node, |d| d.refused = d.blocks.keys().last().copied())
            }
            Fault::Blind { node } => self.on_disk(node, |d| d.is_blind = on),
            Fault::DiskFull { node } => self.on_disk(node, |d| d.full = on),
            Fault::Partition { mask } => {
                let side = |n: usize| mask >> n & 1;
                self.cut_where(|a, b| side(a) != side(b), on);
            }
            Fault::ZoneCut { zone } => {
                let inside = self.zone(zone);
                self.cut_where(|a, b| inside.contains(&a) != inside.contains(&b), on);
            }
            Fault::OneWay { from, to } => self.cut_where(|a, b| (a, b) == (from, to), on),
            Fault::Deaf { node } => self.cut_where(|_, b| b == node, on),
            Fault::Mute { node } => self.cut_where(|a, _| a == node, on),
            Fault::Lossy { loss, copies, delay } => {
                (self.net.loss, self.net.copies, self.net.delay_max) =
                    if on { (loss, copies, delay) } else { (0, 0, 6) };
            }
            Fault::BucketDown => self.bucket.down = on,
            Fault::BucketSlow { times } => self.bucket.slow = if on { times } else { 1 },
            Fault::LostReplies { percent } => self.bucket.lost_replies = if on { percent } else { 0 },
            Fault::Conflicts { percent } => self.bucket.conflicts = if on { percent } else { 0 },
            Fault::StaleLists { percent } => {
                self.bucket.stale_lists = if on { percent } else { 0 };
                self.bucket.freeze_list(on);
            }
            Fault::Skew { node, by } if on => self.machines[node].clocks.skew = by,
            Fault::WrongClock { node, by } => self.machines[node].clocks.skew += if on { by } else { -by },
            _ => {}
        }
    }

    fn cut_where(&mut self, cut: impl Fn(usize, usize) -> bool, on: bool) {
        let n = self.machines.len();
        for (a, b) in (0..n).flat_map(|a| (0..n).map(move |b| (a, b))).filter(|(a, b)| a != b) {
            if cut(a, b) {
                self.net.cut(a, b, on);
            }
        }
    }

    fn on_disk(&mut self, node: usize, f: impl Fn(&mut SimDisk)) {
        let m = &mut self.machines[node];
        if let Some(p) = &mut m.process {
            f(p.disk_mut());
        }
        if let Some(d) = &mut m.disk {
            f(d);
        }
    }

    /// Ends all faults and starts all nodes.
    pub(super) fn heal(&mut self) {
        self.armed.clear();
        for n in 0..self.machines.len() {
            self.on_disk(n, |d| (d.fails, d.full, d.is_blind, d.slow) = (false, false, false, 1));
            self.machines[n].held = 0;
            self.start(n);
        }
    }
}
