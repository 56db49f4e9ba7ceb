//! When one target of this node begins and ends.
//!
//! Two rules work together. *Time*: a target ends with the first scrape of a conflicting target that begins later, and only then. *Rank*: a target
//! that is not being scraped begins, unless a scraping node has a conflicting target of a higher rank. A beginning is announced `LEAD_MS` ahead
//! and never taken back, so nodes that hear of it at different times still agree.

use std::cmp::Ordering;

use koios_scrape::next_due;

use crate::conflicts::{AllTargets, Conflict, KnownTarget};
use crate::{Activity, Circumstances, LEAD_MS, ListEntry, TargetEnd, TargetMark};

/// The lead on a node without peers, milliseconds.
const OWN_LEAD_MS: i64 = 1_000;
/// Time for a pool to write markers that are due, milliseconds.
const WRITING_MS: i64 = 1_000;
/// How long a node that stops waits for others to begin. Then it ends its series by itself. Milliseconds.
const STOP_WAIT_MS: i64 = 3 * LEAD_MS;
/// How long after its beginning peers may not know which nodes have a target, milliseconds.
const NEW_MS: i64 = 20_000;
/// How long a target of the last process waits for a conflicting target, milliseconds.
const RESTORED_MS: i64 = 60_000;

/// A target that this node has, or has had lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TargetState {
    pub mark: TargetMark,
    /// The number of the first configuration that has it, and of the first that no longer does.
    pub wanted_from: u64,
    pub wanted_until: u64,
    /// `None` while it is left out. Unix milliseconds, like all times here.
    pub begin_ms: Option<i64>,
    pub end: Option<TargetEnd>,
    /// When the markers of `end` are written. For a target that has vanished: when it is forgotten.
    pub over_ms: i64,
    /// When this node has heard of `end`.
    pub heard_ms: i64,
    /// Until then it is new in the place of a conflicting target.
    pub new_until_ms: Option<i64>,
    /// It has vanished with no other to take its place, so it is not scraped any more.
    pub has_vanished: bool,
    /// It was found while the node was scraping, and has not given way yet.
    pub is_fresh: bool,
    pub was_left_out: bool,
    /// A scraping node has a conflicting target of a higher rank.
    pub is_outranked: bool,
    /// A peer has a conflicting target, and would begin that if it did not hear this node.
    pub is_contested: bool,
    /// It is contested, and no peer scrapes it.
    pub is_alone: bool,
    /// This node is stopping, and has to go on until a conflicting target begins.
    pub is_awaited: bool,
    /// An earlier process has scraped it, so only the head knows its series.
    pub is_restored: bool,
    /// The end that these series have to get now.
    pub stored_end: Option<TargetEnd>,
}

/// Nodes that have chosen times for one change agree on the earliest.
fn agreed_begin(begins: impl Iterator<Item = i64> + Clone) -> Option<i64> {
    let latest_ms = begins.clone().max()?;
    begins.filter(|begin_ms| *begin_ms >= latest_ms - 2 * LEAD_MS).min()
}

impl TargetState {
    pub fn is_wanted(&self) -> bool {
        self.wanted_until == u64::MAX
    }

    pub fn is_running(&self) -> bool {
        self.begin_ms.is_some() && !self.has_vanished
    }

    /// Whether one configuration of this node has had both.
    pub fn was_wanted_with(&self, other: &Self) -> bool {
        self.wanted_from < other.wanted_until && other.wanted_from < self.wanted_until
    }

    /// Whether nothing happens to it by time alone.
    pub fn is_steady(&self) -> bool {
        self.is_wanted()
            && self.end.is_none()
            && self.new_until_ms.is_none()
            && !self.is_restored
            && !self.is_awaited
    }

    /// Whether it has an end, and that has not passed.
    pub fn is_ending(&self, now_ms: i64) -> bool {
        self.end.is_some_and(|end| {
            !end.is_pending() && now_ms < end.time(i64::MIN).max(self.heard_ms) + WRITING_MS
        })
    }

    /// A key has one scraper. That can go on with other settings, but not begin again before its series have ended for another key.
    pub fn holds_key(&self, now_ms: i64) -> bool {
        !self.is_wanted()
            && !self.has_vanished
            && self.is_ending(now_ms)
            && self.end.is_some_and(|end| end.key != self.mark.key)
    }

    pub fn entry(&self) -> Option<ListEntry> {
        let is_wanted = self.is_wanted();
        (is_wanted || self.is_running()).then_some(ListEntry {
            mark: self.mark,
            begin_ms: self.begin_ms,
            is_wanted,
            is_alone: self.is_alone,
            end: self.end.filter(|end| self.is_alone && !end.is_pending()),
        })
    }

    /// The next state of a target that this node has. `is_key_held`: `holds_key` of another form of it.
    pub fn advance(mut self, all: &AllTargets<'_>, now: &Circumstances<'_>, is_key_held: bool) -> Self {
        let known = all.of_own(&self);
        let conflicts = all.conflicts(&self, &known);
        self.is_outranked =
            conflicts.iter().any(|conflict| self.is_outranked_by(&known, &conflict.target, all));
        if self.is_restored && now.activity == Activity::Idle {
            return self;
        }
        self.find_end(&known, &conflicts, now);
        let taken = conflicts
            .iter()
            .flat_map(|conflict| conflict.target.ordered_begins())
            .max()
            .unwrap_or((i64::MIN, 0));
        let agreed_ms =
            agreed_begin(known.ordered_begins().filter(|begin| *begin > taken).map(|(begin_ms, _)| begin_ms));
        if let (Some(begin_ms), None) = (self.begin_ms, self.end) {
            // Others end with its first scrape, so that is not put off.
            let may_move = |agreed_ms: &i64| {
                *agreed_ms < begin_ms || self.first_scrape_ms(begin_ms) + WRITING_MS < now.now_ms
            };
            self.begin_ms = agreed_ms.filter(may_move).or(self.begin_ms);
            return self;
        }
        if self.end.is_some() && now.now_ms >= self.over_ms {
            (self.begin_ms, self.end, self.was_left_out) = (None, None, true);
        }
        if now.activity != Activity::Scraping {
            return self;
        }
        let has_running_conflict = conflicts.iter().any(|conflict| conflict.target.is_running());
        if self.is_outranked || is_key_held || (has_running_conflict && self.is_ending(now.now_ms)) {
            self.was_left_out |= self.begin_ms.is_none();
            self.is_fresh &= !self.is_outranked;
            return self;
        }
        // A conflicting target that has only vanished may be back before its node hears of this.
        let may_return =
            self.was_left_out && !conflicts.iter().any(|conflict| conflict.target.is_on_idle_node);
        let lead_ms = match (has_running_conflict || may_return, now.peers.is_empty()) {
            (false, _) => 0,
            (true, true) => OWN_LEAD_MS,
            (true, false) => LEAD_MS,
        };
        let agreed_ms = agreed_ms.filter(|begin_ms| known.runs_on_peer && Some(*begin_ms) > self.begin_ms);
        let begin_ms = agreed_ms.unwrap_or((now.now_ms + lead_ms).max(taken.0 + 1));
        let is_in_place_of_other = !conflicts.is_empty() || self.end.is_some() || begin_ms > now.now_ms;
        self.new_until_ms = is_in_place_of_other.then_some(begin_ms.max(now.now_ms) + NEW_MS);
        (self.begin_ms, self.end, self.was_left_out) = (Some(begin_ms), None, false);
        self
    }

    /// The next state of a target that this node no longer has; `None` when it is forgotten.
    pub fn advance_former(mut self, all: &AllTargets<'_>, now: &Circumstances<'_>) -> Option<Self> {
        self.begin_ms?;
        if self.is_restored && now.activity == Activity::Idle {
            return Some(self);
        }
        let known = all.of_own(&self);
        let conflicts = all.conflicts(&self, &known);
        self.end.take_if(|end| end.is_pending());
        self.find_end(&known, &conflicts, now);
        self.begin_ms?;
        if self.end.is_some() {
            return (now.now_ms < self.over_ms || self.stored_end.is_some()).then_some(self);
        }
        let will_begin =
            |own: Self| own.is_wanted() && !own.is_outranked && (own.begin_ms.is_none() || own.end.is_some());
        let has_next = now.activity == Activity::Scraping
            && conflicts.iter().any(|r| r.target.own.is_some_and(will_begin));
        if !self.has_vanished && (has_next || self.is_awaited) {
            self.end = Some(TargetEnd::PENDING);
        } else if !self.has_vanished {
            // Peers may go on with it for a moment, and then its markers wait for two intervals.
            (self.has_vanished, self.over_ms) = (true, now.now_ms + 3 * self.mark.interval_ms + NEW_MS);
        }
        (self.end.is_some() || self.is_restored || now.now_ms < self.over_ms).then_some(self)
    }

    fn is_outranked_by(&self, known: &KnownTarget, conflict: &KnownTarget, all: &AllTargets<'_>) -> bool {
        let order = if conflict.mark.job.register == known.mark.job.register {
            conflict.mark.rank().cmp(&known.mark.rank())
        } else {
            (all.is_in_force(conflict), conflict.mark.rank())
                .cmp(&(all.is_in_force(known), known.mark.rank()))
        };
        // With equal versions, one node has a later answer of the source. That is the node which has just found its target.
        conflict.is_wanted
            && (order == Ordering::Greater
                || (order == Ordering::Equal && conflict.runs_on_peer && !self.is_fresh))
    }

    fn find_end(&mut self, known: &KnownTarget, conflicts: &[Conflict], now: &Circumstances<'_>) {
        let now_ms = now.now_ms;
        self.new_until_ms.take_if(|until_ms| *until_ms <= now_ms);
        (self.stored_end, self.is_awaited) = (None, false);
        self.is_contested = conflicts.iter().any(|conflict| conflict.target.is_listed);
        let was_alone = self.is_alone;
        self.is_alone = (was_alone && self.is_restored) || (self.is_contested && !known.runs_on_peer);
        let Some(begin_ms) = self.begin_ms else { return };
        let mut end = self.end_by_conflicts(begin_ms, known, conflicts);
        if was_alone
            && self.is_restored
            && (self.has_vanished || known.begins.iter().any(|ms| *ms > begin_ms + 2 * LEAD_MS))
        {
            // It has been out while this node was down, for a conflicting target that is gone by now.
            end = end.or(Some(TargetEnd::AT_ONCE));
        }
        let is_missed = |end: &TargetEnd| was_alone && (self.is_restored || end.from_ms < now.since_ms);
        end = end.map(|end| if is_missed(&end) { end.missed(&self.mark) } else { end });
        let is_last = now.activity == Activity::Stopping && !self.has_vanished && !known.is_wanted;
        if is_last && conflicts.iter().any(|conflict| conflict.target.is_wanted) {
            let first_ms = self.first_scrape_ms(begin_ms);
            if first_ms > now_ms + LEAD_MS {
                // Its first scrape would come too late. Peers hear in time that their targets do not end.
                (self.begin_ms, self.end) = (None, None);
                return;
            }
            let is_late = now_ms >= now.since_ms + STOP_WAIT_MS;
            end = end.or(self.end).or(is_late.then(|| TargetEnd::before(&self.mark, &self.mark, now_ms)));
            self.is_awaited =
                !is_late && end.is_none_or(|end| end.from_ms.max(first_ms + WRITING_MS) > now_ms);
        }
        // One that has passed has its markers.
        end = self.end.filter(|old| old.time(i64::MIN) <= now_ms).or(end);
        if end != self.end || (end.is_some() && self.is_restored) {
            (self.end, self.heard_ms, self.is_fresh) = (end, now_ms, false);
            self.over_ms = end.map_or(self.over_ms, |end| end.write_ms(i64::MIN).max(now_ms) + WRITING_MS);
        }
        if self.is_restored {
            self.stored_end = self.end.filter(|end| end.write_ms(i64::MIN) <= now_ms);
            self.is_restored =
                self.stored_end.is_none() && (self.end.is_some() || now_ms < now.since_ms + RESTORED_MS);
        }
    }

    fn first_scrape_ms(&self, begin_ms: i64) -> i64 {
        next_due(self.mark.key, self.mark.interval_ms, begin_ms)
    }

    /// The first scrape of a conflicting target that begins later, unless this target is back before that. Of conflicting targets that begin together, only the
    /// closest count.
    fn end_by_conflicts(
        &self,
        begin_ms: i64,
        known: &KnownTarget,
        conflicts: &[Conflict],
    ) -> Option<TargetEnd> {
        let mut ends = Vec::new();
        for Conflict { distance, target } in conflicts {
            let later = target.ordered_begins().filter(|begin| *begin > (begin_ms, self.mark.id())).min();
            ends.extend(later.map(|(from_ms, id)| {
                let end = TargetEnd::before(&self.mark, &target.mark, from_ms);
                let is_stored = self.is_restored && !self.is_wanted();
                (*distance, id, if is_stored { end.of_stored_series(&self.mark, &target.mark) } else { end })
            }));
        }
        ends.retain_mut(|(_, conflict, end)| {
            let is_back = |(ms, id): &(i64, u64)| {
                (*ms, *id) > (end.from_ms, *conflict) && self.first_scrape_ms(*ms) <= end.time(i64::MIN)
            };
            let Some((back_ms, _)) = known.ordered_begins().find(is_back) else { return true };
            // This node goes on until the peer does.
            *end = TargetEnd::before(&self.mark, &self.mark, back_ms);
            !self.is_wanted()
        });
        ends.sort_by_key(|(distance, _, end)| (end.from_ms, *distance, end.time(i64::MIN)));
        ends.dedup_by_key(|(.., end)| end.from_ms);
        let first = ends.into_iter().map(|(.., end)| end).min_by_key(|end| end.time(i64::MIN));
        first.map(|end| end.after_first_scrape(&self.mark, begin_ms))
    }
}
