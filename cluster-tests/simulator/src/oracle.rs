//! The test oracle: checks that the cluster keeps its promises (cluster reference 6.1: P1 to P7).
//!
//! The value of a sample follows from its series and time, and a log of acknowledgements says what must exist. Every
//! query result is checked: no sample that was never sent, no duplicates, in order, and everything that was
//! acknowledged before the query, unless the result reports that time as incomplete. The oracle also checks the inside
//! of nodes: samples that a head drops must be in a visible block, and a block that a node unloads must have been
//! loaded by enough other nodes.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::TimeRange;
use koios_model::{BlockId, ReplicaSlot};

use super::Counts;
use super::bucket::SimBucket;
use super::faults::Planned;
use super::node::{Common, value};
use super::scraping::scheduled_after;
use super::types::{EPOCH, Key, Ms, NodeObservation, ReadAnswer, SCRAPED, SimSample};

/// Clocks differ by at most this when peers notice a lost disk.
const CLOCKS_MS: Ms = 15_000;
/// Maximum time from the start of a scrape until it is on a slow disk.
const SCRAPE_MS: Ms = 3_000;
/// Maximum time until all nodes know that a sample has one copy, while the network works.
pub const NOTICED_MS: Ms = 20_000;
/// How long after its end a fault may still have effects.
const AFTER_MS: Ms = 40_000;
/// A missing range that has ended this long ago does not concern an instant selector, whose series have newer samples.
const PRESENT_MS: Ms = 15_000;
/// Maximum time without progress while at most one fault is active.
const STOP_MS: Ms = 30_000;

/// A sample that a writer has sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    /// Simulated time of its acknowledgement.
    acked: Option<Ms>,
    /// Another value was sent for the same time, and perhaps acknowledged: if replicas were lost in between, the
    /// remaining ones may not know the first value.
    conflict: bool,
    both: bool,
}

/// The oracle of one simulation.
#[derive(Debug, Default)]
pub struct Oracle {
    sent: BTreeMap<u16, BTreeMap<Ms, Sent>>,
    scraped: BTreeMap<u16, BTreeMap<Ms, (u8, Ms)>>,
    covered: BTreeMap<Key, Vec<Ms>>,
    served: BTreeMap<BlockId, BTreeMap<usize, Ms>>,
    /// Simulated times of the last acknowledgement and the last query result.
    pub last_ack: Ms,
    /// Time of the last query result, complete or partial.
    pub last_answer: Ms,
    excused: Ms,
    /// Unreplicated ranges that processes had published when their disks were lost; and when peers last saw such a node
    /// back with another disk.
    lost_unreplicated: Vec<TimeRange>,
    loss_seen: Ms,
    /// Whether a scrape that only one node has must be in results too, if that node has run on for `NOTICED_MS`.
    pub expects_single_scrapes: bool,
    /// Whether data may be lost for good, because several nodes lose some. Results must still say so.
    pub allows_losses: bool,
    /// Series and time of the samples that only a removed node had.
    pub given_up: BTreeSet<(u16, Ms)>,
    /// When processes ended, and of which node.
    ends: Vec<(Ms, usize)>,
    /// Zone of each node.
    pub zones: Vec<String>,
    /// When results must not be reported as incomplete.
    pub demand: Option<Demand>,
    /// Broken promises.
    pub violations: Vec<String>,
    /// Event counts.
    pub counts: Counts,
}

/// When a query was sent.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// Simulated time.
    pub at: Ms,
    /// Wall-clock time of the node whose clock is furthest behind.
    pub slowest_clock: Ms,
}

/// Queries in a range of simulated time that must be complete from a given time on, whichever node coordinates them,
/// with exceptions.
#[derive(Debug)]
pub struct Demand {
    /// When the query is sent.
    pub asked: std::ops::Range<Ms>,
    /// From which time on the result must be complete.
    pub since: Ms,
    /// Nodes that are exempt.
    pub but: Vec<usize>,
    /// Whether it is enough that a rule without a `partial_response_strategy` is evaluated over the result.
    pub is_for_rules: bool,
}

/// Whether a rule that reads `range` up to the present would fail on this result.
fn stops_rule(asked: Asked, range: (Ms, Ms), a: &ReadAnswer) -> bool {
    let is_present = range.1 >= EPOCH + asked.at;
    is_present && a.gaps.iter().any(|(_, until)| *until >= range.1 - PRESENT_MS)
}

/// Value of a conflicting sample. Its bits are smaller than those of any correct value.
pub const CONFLICT: f64 = 1.0;

impl Oracle {
    /// Records a broken promise.
    pub fn broken(&mut self, what: String) {
        self.violations.push(what);
    }

    /// Records that a writer sends a sample for the first time. Returns false if there is already one with the same
    /// time.
    pub fn sends(&mut self, s: &SimSample) -> bool {
        let times = self.sent.entry(s.key.0).or_default();
        if times.contains_key(&s.t) {
            return false;
        }
        times.insert(s.t, Sent { acked: None, conflict: false, both: false });
        true
    }

    /// A sample that conflicts with an acknowledged one, if there is one.
    pub fn conflict(&mut self, series: u16, before: Ms) -> Option<SimSample> {
        let (t, sent) = self.sent.get_mut(&series)?.range_mut(..before).next_back()?;
        sent.acked?;
        sent.conflict = true;
        Some(SimSample { key: (series, ReplicaSlot(0)), t: *t, v: CONFLICT })
    }

    /// Records that samples were acknowledged.
    pub fn acked(&mut self, now: Ms, items: &[SimSample], faults: &[Planned]) {
        self.last_ack = now;
        for s in items {
            if s.v == CONFLICT {
                let since = s.t - EPOCH - AFTER_MS;
                if !faults.iter().any(|f| f.at <= now && since <= f.ends) {
                    self.broken(format!(
                        "P4: a second value for series {} at {} was acknowledged",
                        s.key.0, s.t
                    ));
                }
                if let Some(sent) = self.sent.get_mut(&s.key.0).and_then(|c| c.get_mut(&s.t)) {
                    sent.both = true;
                }
                continue;
            }
            if s.t > EPOCH + now + 900_000 {
                self.broken(format!("P4: a sample from the future ({}) was acknowledged", s.t));
            }
            if let Some(sent) = self.sent.get_mut(&s.key.0).and_then(|c| c.get_mut(&s.t)) {
                sent.acked.get_or_insert(now);
                self.counts.acked += 1;
            }
        }
    }

    /// Checks an internal event of a node.
    pub fn noted(&mut self, now: Ms, node: usize, note: NodeObservation, bucket: &SimBucket, nodes: usize) {
        match note {
            NodeObservation::Scraped(key, t, v) => {
                assert!(v == value(key.0, t), "BUG: a wrong scrape");
                let at = self.scraped.entry(key.0).or_default().entry(t).or_default();
                if at.0.count_ones() < 2 && at.0 & 1 << node == 0 {
                    *at = (at.0 | 1 << node, now);
                }
                self.covered.entry(key).or_default().push(t);
            }
            NodeObservation::Forgets(samples) => {
                if let Some(s) = samples.iter().find(|s| !bucket.holds(s)) {
                    self.broken(format!("P7: node {node} forgot {s:?}, which is in no block"));
                }
            }
            NodeObservation::Copied { samples, .. } => {
                self.counts.copied += 1;
                if let Some(s) = samples.iter().find(|s| !bucket.holds(s)) {
                    self.broken(format!("P9: node {node} counts {s:?} as copied, which is in no block"));
                }
            }
            NodeObservation::Loads(id) => {
                self.served.entry(id).or_default().insert(node, Ms::MAX);
            }
            NodeObservation::SeesDiskLost => self.loss_seen = now,
            NodeObservation::Unloads(id) => {
                self.counts.unloads += 1;
                let by = self.served.entry(id).or_default();
                by.remove(&node);
                let others = by.values().filter(|until| **until >= now - 60_000).count();
                if others < 2.min(nodes - 1) {
                    self.broken(format!("P7: node {node} let block {id} go while {others} others served it"));
                }
            }
        }
    }

    /// Records that a disk was lost that held these unreplicated ranges.
    pub fn disk_lost(&mut self, alone: &[TimeRange]) {
        self.lost_unreplicated.extend(alone);
        self.lost_unreplicated = TimeRange::merged(std::mem::take(&mut self.lost_unreplicated));
    }

    /// P6: at the end, only data may be missing that a lost disk alone held. A range that was still growing ends when
    /// peers saw the node back with another disk. Until then they had to assume that it was alive behind a partition.
    pub fn healed(&mut self, node: usize, a: &ReadAnswer) {
        let until = EPOCH + self.loss_seen + CLOCKS_MS;
        let alone = |g: &(Ms, Ms)| {
            self.lost_unreplicated
                .iter()
                .any(|r| r.from <= g.0 && g.1 <= if r.until == i64::MAX { until } else { r.until })
        };
        if let Some(gap) = a.gaps.iter().find(|g| !alone(g) && !self.allows_losses) {
            let lost = &self.lost_unreplicated;
            self.broken(format!(
                "P6: after healing node {node} reports gap {gap:?}; lost {lost:?}, seen until {until}"
            ));
        }
    }

    /// Records that a process has ended.
    pub fn ended(&mut self, now: Ms, node: usize) {
        self.ends.push((now, node));
        for by in self.served.values_mut() {
            if let Some(until) = by.get_mut(&node) {
                *until = (*until).min(now);
            }
        }
    }

    /// Checks the result of a query that was sent at `asked`.
    pub fn answer(
        &mut self,
        now: Ms,
        asked: Asked,
        node: usize,
        series: &[u16],
        range: (Ms, Ms),
        a: &ReadAnswer,
    ) {
        self.last_answer = now;
        self.counts.answers += 1;
        self.counts.gaps += u64::from(!a.gaps.is_empty());
        if let Some(d) = &self.demand
            && d.asked.contains(&asked.at)
            && !d.but.contains(&node)
            && let Some(gap) = a.gaps.iter().find(|g| g.1 >= EPOCH + d.since)
            && (!d.is_for_rules || stops_rule(asked, range, a))
        {
            self.broken(format!("P2: node {node} flags {gap:?} for nothing, asked at {}", asked.at));
        }
        let flagged = |t: Ms| a.gaps.iter().any(|(from, until)| *from <= t && t <= *until);
        for (s, got) in series.iter().zip(&a.series) {
            if let Some(w) = got.windows(2).find(|w| w[0].0 >= w[1].0) {
                self.broken(format!("P2: series {s} has {} and then {} on node {node}", w[0].0, w[1].0));
            }
            for (t, v) in got {
                if *t < range.0 || *t > range.1 {
                    self.broken(format!("P2: series {s} has a sample at {t} outside of {range:?}"));
                }
                let bad = if *s >= SCRAPED {
                    *v != value(*s, *t)
                } else {
                    match self.sent.get(s).and_then(|c| c.get(t)) {
                        None => true,
                        Some(sent) if *v == CONFLICT => !sent.conflict || !(sent.both || flagged(*t)),
                        Some(_) => *v != value(*s, *t),
                    }
                };
                if bad {
                    self.broken(format!(
                        "P2: series {s} has {v} at {t} on node {node}, which was never sent"
                    ));
                }
            }
            let has = |t: Ms| got.binary_search_by_key(&t, |(t, _)| *t).is_ok();
            let missing = self
                .expected(*s, range, asked)
                .find(|t| !has(*t) && !flagged(*t) && !self.given_up.contains(&(*s, *t)));
            if let Some(t) = missing {
                let gaps = &a.gaps;
                self.broken(format!(
                    "P1/P2: series {s} lacks its sample at {t} on node {node}, asked at {asked:?}, range {range:?}, gaps {gaps:?}"
                ));
            }
        }
    }

    /// P9: two minutes after the last fault, each acknowledged sample that anybody has is in a block of the bucket, on
    /// two nodes, or in one head and an archived WAL. `heads` has the number of nodes with a sample.
    pub fn has_second_copies(
        &mut self,
        acked_before: Ms,
        bucket: &SimBucket,
        heads: &dyn Fn(u16, Ms) -> usize,
    ) {
        let archived = bucket.archived();
        let pushed =
            self.sent.iter().flat_map(|(series, times)| times.iter().map(move |(t, s)| (*series, *t, s)));
        let acked = pushed.filter(|(_, _, s)| s.acked.is_some_and(|at| at < acked_before));
        let lacks_copy = |(series, t): (u16, Ms)| {
            let sample = SimSample { key: (series, ReplicaSlot(0)), t, v: value(series, t) };
            let copies = heads(series, t);
            copies == 1 && !archived.contains(&(series, t)) && !bucket.holds(&sample)
        };
        let found = acked.map(|(series, t, _)| (series, t)).find(|s| lacks_copy(*s));
        if let Some((series, t)) = found {
            self.broken(format!("P9: series {series} at {t} still has one copy"));
        }
    }

    /// P8: a result has every sample that was acknowledged, or scraped, before the query and is in the head of a running
    /// node, whatever else may be missing. `held` has the times in the head of `holder`. A scrape counts only if that
    /// node made it before the query: with a slow clock it is later than the others.
    pub fn has_samples_of_running_nodes(
        &mut self,
        asked: Asked,
        (node, holder): (usize, usize),
        series: u16,
        got: &[(Ms, f64)],
        held: impl Iterator<Item = Ms>,
    ) {
        let is_old = |t: &Ms| {
            if series >= SCRAPED {
                self.scraped
                    .get(&series)
                    .and_then(|c| c.get(t))
                    .is_some_and(|(by, at)| by >> holder & 1 == 1 && *at < asked.at)
            } else {
                let sent = self.sent.get(&series).and_then(|c| c.get(t));
                sent.and_then(|s| s.acked).is_some_and(|at| at < asked.at)
            }
        };
        let has = |t: &Ms| got.binary_search_by_key(t, |(t, _)| *t).is_ok();
        if let Some(t) = held.filter(is_old).find(|t| !has(t)) {
            self.broken(format!(
                "P8: node {node} leaves out series {series} at {t}, which a running node has"
            ));
        }
    }

    fn is_in_one_zone(&self, nodes: u8) -> bool {
        let mut zones = (0..self.zones.len()).filter(|n| nodes >> n & 1 == 1).map(|n| &self.zones[n]);
        let first = zones.next();
        zones.all(|zone| Some(zone) == first)
    }

    /// Times of samples that the result must contain: those that were acknowledged, or scraped onto two disks, before
    /// `asked`.
    fn expected(&self, series: u16, range: (Ms, Ms), asked: Asked) -> Box<dyn Iterator<Item = Ms> + '_> {
        if series >= SCRAPED {
            let times = self.scraped.get(&series).into_iter().flat_map(move |c| c.range(range.0..=range.1));
            // If both nodes are in one zone, that zone may have been cut off. The other nodes then scrape this time
            // only when their clocks have reached it.
            let known =
                move |t: Ms, nodes: u8| !self.is_in_one_zone(nodes) || t + SCRAPE_MS < asked.slowest_clock;
            let is_noticed = move |nodes: u8, at: Ms| {
                let has_ended =
                    |(end, node): &(Ms, usize)| nodes >> node & 1 == 1 && (at..at + NOTICED_MS).contains(end);
                self.expects_single_scrapes && at + NOTICED_MS < asked.at && !self.ends.iter().any(has_ended)
            };
            let twice = times.filter(move |(t, (nodes, at))| {
                nodes.count_ones() >= 2 && *at < asked.at && known(**t, *nodes) || is_noticed(*nodes, *at)
            });
            return Box::new(twice.map(|(t, _)| *t));
        }
        let times = self.sent.get(&series).into_iter().flat_map(move |c| c.range(range.0..=range.1));
        Box::new(times.filter(move |(_, s)| s.acked.is_some_and(|at| at < asked.at)).map(|(t, _)| *t))
    }

    /// P5: while at most one fault with limited effect is active, neither writes nor queries may stop for long.
    pub fn flows(&mut self, now: Ms, faults: &[Planned], nodes: usize) {
        let active = faults.iter().filter(|f| f.at <= now && now < f.ends + AFTER_MS);
        let (count, wide) = active.fold((0, false), |(n, w), f| (n + 1, w || f.fault.is_wide()));
        if count > 1 || wide || nodes < 3 || now < 30_000 {
            self.excused = now;
            return;
        }
        for (what, last) in [("write", self.last_ack), ("question", self.last_answer)] {
            if now - last.max(self.excused) > STOP_MS {
                self.broken(format!("P5: no {what} succeeded since {last}, it is {now}"));
            }
        }
    }

    /// Without faults, slot 0 of every target has every scheduled scrape: one copy from the time when one
    /// node knows the target, the second one when all do.
    pub fn slots_are_whole(&mut self, common: &Common, faults: &[Planned], until: Ms, nodes: usize) {
        let quiet = |at: Ms| faults.iter().all(|f| at + CLOCKS_MS < f.at || f.ends + AFTER_MS + 20_000 < at);
        for (i, target) in common.targets.iter().enumerate() {
            for copy in 0..nodes.min(2) {
                let have =
                    self.covered.get(&(SCRAPED + i as u16, ReplicaSlot(0))).cloned().unwrap_or_default();
                let since = if copy == 0 { 45_000 } else { 45_000 + common.rolled_out(i) };
                let mut due = scheduled_after(target.key, target.interval_ms, EPOCH + since);
                while due < EPOCH + until {
                    if quiet(due - EPOCH) && have.iter().filter(|t| **t == due).count() <= copy {
                        self.broken(format!(
                            "P5: target {i} has {copy} copies of its scrape at {due} in quiet times"
                        ));
                        return;
                    }
                    due += target.interval_ms;
                }
            }
        }
    }
}
