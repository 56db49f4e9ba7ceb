//! Which scrapes of this node have no second copy. Pure.
//!
//! A stored scrape is open until another node has confirmed that its WAL has at least as much of it. It counts as having one copy
//! when the node that should confirm it is away, when it stays open for `DELAY`, and for good after `OPEN`. The times of such
//! scrapes are then declared, to be compared series by series and copied.
//!
//! Only open scrapes that are not overdue count as copied without a confirmation. Otherwise every loss of a node would cause a
//! warning. A holder that takes no scrapes from this node and makes its own is **presumed** to have those times, and they are compared later.
//!
//! Bounds: the scrapes of `OPEN`, and one entry for each target whose last scrape has one copy.

use std::collections::BTreeMap;
use std::time::Duration;

use koios_cluster::TimeRange;

use crate::copy_plan::AGE_MS;
use crate::ledger::{Event, Ledger, Scope, UnreplicatedRanges};
use crate::repair::{Repair, Situation};

/// How much later than this node another one may store a scrape and say so.
const DELAY: Duration = Duration::from_secs(3);
/// A confirmation after this time is of no use.
const OPEN: Duration = Duration::from_secs(7);
/// How long a node that answers no call is presumed to have its own scrapes.
const UNREACHED: Duration = Duration::from_secs(600);
/// Scrapes with one copy are declared together unless the first is this old.
const AGE: Duration = Duration::from_millis(AGE_MS.unsigned_abs());
/// While a target has one copy scrape after scrape, one to two times this much of the future counts too, milliseconds.
const AHEAD_MS: i64 = 10_000;
/// Each copy is a block, and costs a pass over the head. After `COPIES_AT_ONCE` of them, there is one in this time.
const COPY_INTERVAL: Duration = Duration::from_secs(240);
const COPIES_AT_ONCE: u32 = 6;

/// What a node has in its WAL of a scrape.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredScrape {
    /// A digest of the samples that it has refused, 0 without any.
    pub refused: u64,
    /// Its staleness markers end the series of the scrape of this time.
    pub previous: i64,
    /// Whether it has found any of these markers by itself.
    pub has_markers: bool,
}

impl StoredScrape {
    /// Whether it has all that the `other` has.
    pub fn covers(self, other: Self) -> bool {
        (self.refused == 0 || self.refused == other.refused)
            && (!other.has_markers || self.previous >= other.previous)
    }
}

/// A scrape that this node has stored.
#[derive(Clone, Debug)]
pub struct HeldScrape {
    /// The times of its samples.
    pub times: TimeRange,
    /// That of its target, milliseconds.
    pub interval_ms: i64,
    /// How much of it.
    pub stored: StoredScrape,
    /// The node that has made it, or else the other holder.
    pub partner: Option<String>,
    /// Whether that node lacks the call for scrapes, and so makes its own.
    pub partner_scrapes: bool,
}

/// What comes from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerContact {
    /// It answers calls.
    Reached,
    /// Only its heartbeats.
    Heard,
    /// Nothing.
    Away,
}

#[derive(Debug, Default)]
struct OpenScrape {
    /// `None` if a confirmation has come first.
    held: Option<HeldScrape>,
    /// Each with whether it is in the zone of this node.
    copies: Vec<(StoredScrape, bool)>,
    /// The first round that has seen it.
    seen: Option<Duration>,
    is_overdue: bool,
}

/// The times of which a node is presumed to have its own scrapes.
#[derive(Debug)]
struct Presumed {
    times: TimeRange,
    since: Duration,
    /// Whether it has answered when they were made. Otherwise it may have been dead.
    was_alive: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub struct OpenScrapes {
    /// By target and scheduled time.
    open: BTreeMap<(u64, i64), OpenScrape>,
    /// By target: the number of its latest scrapes in a row that have one copy, and until when its next one is expected.
    misses: BTreeMap<u64, (u8, i64)>,
    presumed: BTreeMap<String, Presumed>,
    next_doubt: Duration,
    /// What has one copy and is not declared yet, and since when.
    found: UnreplicatedRanges,
    found_since: Option<Duration>,
    /// Grows by `COPY_INTERVAL` with each copy.
    copies_until: Duration,
    has_begun: bool,
    has_scrapes: bool,
}

fn span(a: TimeRange, b: TimeRange) -> TimeRange {
    TimeRange { from: a.from.min(b.from), until: a.until.max(b.until) }
}

/// Adds a range, and joins it with one that is near.
fn add_range(ranges: &mut UnreplicatedRanges, scope: Scope, range: TimeRange) {
    let list = if scope == Scope::Zone { &mut ranges.zone } else { &mut ranges.node };
    let is_near = |r: &&mut TimeRange| {
        r.from <= range.until.saturating_add(AGE_MS) && range.from <= r.until.saturating_add(AGE_MS)
    };
    match list.iter_mut().find(is_near) {
        Some(near) => *near = span(*near, range),
        None => list.push(range),
    }
}

impl OpenScrapes {
    /// Call it when the samples of a scrape are in the head.
    pub fn add(&mut self, target: u64, due: i64, held: HeldScrape) {
        self.has_scrapes = true;
        self.open.entry((target, due)).or_default().held = Some(held);
    }

    /// Notes that another node has a scrape in its WAL.
    pub fn confirm(&mut self, target: u64, due: i64, stored: StoredScrape, is_in_zone: bool) {
        self.open.entry((target, due)).or_default().copies.push((stored, is_in_zone));
    }

    /// Tells the ledger what has one copy, and `repair` what is only presumed. Call it about once a second.
    pub fn end_round(
        &mut self,
        ledger: &mut Ledger,
        repair: &mut Repair,
        s: &Situation<'_>,
        contact: &dyn Fn(&str) -> PeerContact,
    ) {
        if !s.shares {
            return *self = Self::default();
        }
        if !std::mem::replace(&mut self.has_begun, true)
            && let Some((from, head)) = ledger.scrapes_compared().zip(s.head)
            && let Some(times) = head.intersection(TimeRange { from, until: i64::MAX })
        {
            // The last process has not seen what became of these.
            repair.doubt(TimeRange { until: times.until.min(s.now_ms), ..times });
        }
        let mut open = std::mem::take(&mut self.open);
        open.retain(|(target, _), scrape| self.follow(*target, scrape, ledger, s, contact));
        self.open = open;
        self.follow_presumed(repair, s.now, contact);
        self.misses.retain(|_, (_, until)| s.now_ms < *until);

        let is_waiting = self.open.values().any(|open| open.is_overdue);
        let is_ripe = self.found_since.is_some_and(|since| !is_waiting || s.now - since >= AGE);
        let mut due = UnreplicatedRanges::default();
        if is_ripe && self.copies_until.saturating_sub(s.now) <= (COPIES_AT_ONCE - 1) * COPY_INTERVAL {
            (self.copies_until, self.found_since) = (self.copies_until.max(s.now) + COPY_INTERVAL, None);
            due = std::mem::take(&mut self.found);
        }
        let held = self.open.values().filter_map(|open| open.held.as_ref()).map(|held| &held.times);
        let unsettled = held.chain(self.presumed.values().map(|presumed| &presumed.times));
        let unsettled = unsettled.chain(&self.found.node).chain(&self.found.zone).map(|times| times.from);
        let floor = if self.has_scrapes { s.now_ms - s.late_ms } else { i64::MAX };
        let until = unsettled.chain(repair.doubted_from()).fold(floor, i64::min);
        ledger.apply(Event::ScrapesCompared { due: &due, recent: &self.recent(s.now_ms), until });
    }

    /// Returns whether a scrape stays open.
    fn follow(
        &mut self,
        target: u64,
        open: &mut OpenScrape,
        ledger: &Ledger,
        s: &Situation<'_>,
        contact: &dyn Fn(&str) -> PeerContact,
    ) -> bool {
        let age = s.now - *open.seen.get_or_insert(s.now);
        let Some(held) = &open.held else { return age < OPEN };
        let scope = open.scope();
        if scope != Some(Scope::Node) {
            self.misses.remove(&target);
        }
        let Some(scope) = scope.filter(|scope| !ledger.is_declared(*scope, held.times)) else { return false };
        let contact = held.partner.as_deref().map_or(PeerContact::Away, contact);
        if let Some(partner) = &held.partner
            && (held.partner_scrapes || (contact == PeerContact::Heard && !open.is_overdue))
        {
            let new = Presumed { times: held.times, since: s.now, was_alive: true };
            let presumed = self.presumed.entry(partner.clone()).or_insert(new);
            presumed.times = span(presumed.times, held.times);
            presumed.was_alive &= held.partner_scrapes;
            return false;
        }
        open.is_overdue |= contact == PeerContact::Away || age >= DELAY || self.misses.contains_key(&target);
        if age < OPEN {
            return true;
        }
        if scope == Scope::Node {
            let misses = self.misses.entry(target).or_default();
            *misses = (misses.0.saturating_add(1), s.now_ms + 2 * held.interval_ms + s.late_ms);
        }
        self.add_found(scope, held.times, s.now);
        false
    }

    fn add_found(&mut self, scope: Scope, times: TimeRange, now: Duration) {
        add_range(&mut self.found, scope, times);
        self.found_since.get_or_insert(now);
    }

    fn follow_presumed(&mut self, repair: &mut Repair, now: Duration, contact: &dyn Fn(&str) -> PeerContact) {
        let (mut presumed, may_doubt) = (std::mem::take(&mut self.presumed), self.next_doubt <= now);
        presumed.retain(|node, &mut Presumed { times, since, was_alive }| {
            match contact(node) {
                PeerContact::Reached if may_doubt && now - since >= AGE => {
                    repair.doubt(times);
                    self.next_doubt = now + COPY_INTERVAL;
                }
                PeerContact::Away if !was_alive => self.add_found(Scope::Node, times, now),
                _ if now - since >= UNREACHED => self.add_found(Scope::Node, times, now),
                _ => return true,
            }
            false
        });
        self.presumed = presumed;
    }

    /// The times of the scrapes that have one copy and are not declared yet.
    fn recent(&self, now_ms: i64) -> UnreplicatedRanges {
        let mut recent = self.found.clone();
        for open in self.open.values().filter(|open| open.is_overdue) {
            if let Some((scope, held)) = open.scope().zip(open.held.as_ref()) {
                add_range(&mut recent, scope, held.times);
            }
        }
        if self.misses.values().any(|(count, _)| *count > 1) {
            let from = now_ms / AHEAD_MS * AHEAD_MS;
            add_range(&mut recent, Scope::Node, TimeRange { from, until: from + 2 * AHEAD_MS });
        }
        recent
    }
}

impl OpenScrape {
    /// Where all its copies are; `None` if another zone has one.
    fn scope(&self) -> Option<Scope> {
        let stored = self.held.as_ref()?.stored;
        let copies = self.copies.iter().filter(|(copy, _)| copy.covers(stored));
        match copies.map(|(_, is_in_zone)| *is_in_zone).min() {
            None => Some(Scope::Node),
            Some(is_in_zone) => is_in_zone.then_some(Scope::Zone),
        }
    }
}

#[cfg(test)]
mod tests;
