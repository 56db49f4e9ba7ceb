//! What a node does next for the scrapes of a target.

use koios_model::ReplicaSlot;

use super::offer::{Offer, OfferReceiver, OfferReply};
use super::round::{Round, ScrapePriority, Stage};
use super::{BACKLOG_MS, LastScrape, REMEMBERED, ScrapeTurns};

/// What the caller must do for the scrape of one scheduled time.
#[derive(Debug, PartialEq, Eq)]
pub enum TurnAction<S> {
    /// Tell these nodes the turn of this one, and call `inquired` with their answer.
    Inquire(Vec<String>, ScrapePriority),
    /// Ask the target, and call `fetched`.
    Fetch,
    /// Offer a node the scrape, and call `offered`.
    Offer(OfferReceiver, S),
    /// Store the scrape in a slot, and call `stored`.
    Store(ReplicaSlot, S),
    /// Nothing, because other nodes store the scrape.
    Skip,
    /// The same, but they may lack the last scrape of this node. So end all its series: where they go on, a value beats the marker.
    SkipAndEnd,
}

struct PossibleStep {
    at_ms: i64,
    /// The scheduled time of its round.
    due: i64,
}

impl<S: Clone> ScrapeTurns<S> {
    /// The next action and its scheduled time. `is_away` tells which nodes are known not to answer.
    pub fn poll(&mut self, now_ms: i64, is_away: &dyn Fn(&str) -> bool) -> Option<(i64, TurnAction<S>)> {
        self.open_rounds(now_ms);
        loop {
            // A request that is due goes before the next store. Otherwise scrapes that have waited for their copies would cost one.
            let Some(PossibleStep { due, .. }) = self.next_steps().find(|step| step.at_ms <= now_ms) else {
                return self.end_round(now_ms);
            };
            let mut round = self.rounds.remove(&due)?;
            // What the target exposes now belongs to a later time.
            let is_late = now_ms >= due + self.timing.delay_ms + self.timing.interval_ms;
            if is_late && round.needs_target() && matches!(round.stage, Stage::Chosen) {
                continue;
            }
            // After a pause of this node, another one has scraped in its place.
            let is_overtaken = now_ms > due + self.timing.delay_ms + self.timing.interval_ms / 2;
            if is_overtaken
                && matches!(
                    (&round.stage, &round.scrape, &self.last),
                    (Stage::Waiting, None, LastScrape::Own)
                )
            {
                self.last = LastScrape::None;
            }
            let action = self.step(now_ms, (due, &mut round), is_away);
            self.rounds.insert(due, round);
            if let Some(action) = action {
                return Some((due, action));
            }
        }
    }

    /// When to call `poll` again if nothing happens, wall-clock milliseconds.
    pub fn next_poll_ms(&self) -> Option<i64> {
        let opening_ms = self.next_due.map(|due| due + self.timing.delay_ms);
        self.next_steps().map(|step| step.at_ms).chain(opening_ms).min()
    }

    /// Opens the rounds of the current and the next interval, and leaves out those whose interval has passed.
    pub(super) fn open_rounds(&mut self, now_ms: i64) {
        let Some(mut due) = self.next_due else { return };
        let interval_ms = self.timing.interval_ms;
        let begun = now_ms - self.timing.delay_ms;
        due += (begun - due).max(0) / interval_ms * interval_ms;
        while due <= begun + interval_ms {
            if !self.is_past(due) {
                self.rounds.entry(due).or_insert_with(Round::waiting);
            }
            due += interval_ms;
        }
        self.next_due = Some(due);
        let may_begin = |due: &i64| begun < due + interval_ms && (begun < *due || self.times.contains(due));
        self.rounds.retain(|due, round| may_begin(due) || round.at_ms.is_some() || round.is_decided());
    }

    fn next_steps(&self) -> impl Iterator<Item = PossibleStep> {
        let backlog = self.rounds.values().filter(|round| round.scrape.is_some()).count();
        let mut may_begin = !self.is_paused && !self.is_storing() && backlog < self.timing.backlog_max();
        self.rounds.iter().filter_map(move |(due, round)| {
            let is_possible = match round.stage {
                Stage::Waiting => may_begin || round.scrape.is_some(),
                Stage::Chosen => true,
                Stage::Offering { awaits_reply, .. } => !awaits_reply,
                Stage::Inquiring | Stage::Fetching | Stage::Decided { .. } => false,
            };
            may_begin &= !round.needs_target();
            is_possible.then(|| PossibleStep { at_ms: self.time_of(*due, round), due: *due })
        })
    }

    fn step(
        &mut self,
        now_ms: i64,
        (due, round): (i64, &mut Round<S>),
        is_away: &dyn Fn(&str) -> bool,
    ) -> Option<TurnAction<S>> {
        let turn = self.turn(due, round);
        let (stage, action) = match (&mut round.stage, &round.scrape) {
            (Stage::Waiting, _) => {
                let mut nodes = self.possible_scrapers(turn);
                nodes.retain(|node| !is_away(node));
                if nodes.is_empty() {
                    (Stage::Chosen, None)
                } else {
                    (Stage::Inquiring, Some(TurnAction::Inquire(nodes, turn)))
                }
            }
            (_, None) => (Stage::Fetching, Some(TurnAction::Fetch)),
            (Stage::Offering { offer, awaits_reply }, Some(scrape)) => {
                let slot = offer.slot();
                if let Some(node) = offer.receiver() {
                    *awaits_reply = true;
                    let patience_ms =
                        if offer.has_alternative() { self.timing.taking_ms() } else { BACKLOG_MS };
                    let to = OfferReceiver { node: node.clone(), slot, patience_ms };
                    return Some(TurnAction::Offer(to, scrape.clone()));
                }
                self.last = match offer.reply_of_owner {
                    Some(OfferReply::Taken) => LastScrape::None,
                    Some(OfferReply::OldVersion) => LastScrape::BesideOwner,
                    _ => LastScrape::Own,
                };
                self.has_only_copy = !offer.is_taken;
                (Stage::Decided { slot, is_final: offer.is_taken || slot == ReplicaSlot(0) }, None)
            }
            (_, Some(_)) => {
                let is_unreached =
                    |node: &str| is_away(node) || round.unreached.iter().any(|name| name == node);
                let mut offer = Offer::new(self.nodes.clone(), &is_unreached);
                if offer.receiver().is_none() {
                    offer = Offer::new(self.nodes.clone(), is_away);
                }
                (Stage::Offering { offer, awaits_reply: false }, None)
            }
        };
        round.enter(stage, now_ms);
        action
    }

    /// The nodes that may go before this one.
    fn possible_scrapers(&self, turn: ScrapePriority) -> Vec<String> {
        if turn == ScrapePriority::Leading {
            return Vec::new();
        }
        let mut nodes = Vec::from_iter(self.nodes.other_holders().cloned());
        if let ScrapePriority::Holder(_) | ScrapePriority::Newcomer(_) = turn {
            // It was a holder before this one joined, or has the scrape of an owner that this one does not reach.
            nodes.extend(self.nodes.substitutes.first().cloned());
        }
        if let ScrapePriority::Newcomer(_) = turn {
            // Several nodes have joined, and only those that have the last scrape know which series end.
            nodes.extend(Vec::from_iter(
                self.nodes.former_holders.iter().filter(|node| !nodes.contains(node)).cloned(),
            ));
        }
        if let LastScrape::TakenFrom(node) = &self.last
            && !nodes.contains(node)
        {
            nodes.push(node.clone());
        }
        nodes
    }

    /// Ends the oldest round if it is decided. While the storage does not keep up, the oldest scrapes are left out.
    fn end_round(&mut self, now_ms: i64) -> Option<(i64, TurnAction<S>)> {
        loop {
            let decided = self.rounds.values().filter(|round| round.is_decided()).count();
            let is_storing = self.is_storing();
            let oldest = self.rounds.first_entry()?;
            let is_full = decided > self.timing.backlog_max();
            let Stage::Decided { slot, .. } = oldest.get().stage else {
                if is_full && oldest.get().needs_target() {
                    oldest.remove();
                    continue;
                }
                return None;
            };
            if is_storing && !is_full {
                return None;
            }
            let (due, round) = oldest.remove_entry();
            self.past.insert(due, self.outcome(due, &round));
            if self.past.len() > REMEMBERED {
                self.past.pop_first();
            }
            if !is_storing {
                let Some(scrape) = round.scrape else {
                    // After an interval that this node has missed, nobody can say who has compared its last scrape.
                    let is_continued = round.is_continued && self.stored_due == due - self.timing.interval_ms;
                    let is_cut_off = self.open_slot.take().is_some() && !is_continued;
                    let must_end = std::mem::take(&mut self.has_only_copy) || is_cut_off;
                    return Some((due, if must_end { TurnAction::SkipAndEnd } else { TurnAction::Skip }));
                };
                (self.storing_since_ms, self.stored_due, self.open_slot) = (Some(now_ms), due, Some(slot));
                return Some((due, TurnAction::Store(slot, scrape)));
            }
        }
    }
}
