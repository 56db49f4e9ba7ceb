//! Scrapes in the simulation: the real handover and the real turns. A scrape is whether it has succeeded.

use std::collections::{BTreeMap, BTreeSet};

use koios_model::ReplicaSlot;
use koios_placement::scrape_handover::{HandoverAction, HandoverTarget};
use koios_placement::scrape_turns::{
    OfferReply, Progress, ScrapePriority, ScrapeTiming, ScrapeTurns, TargetNodes, TurnAction,
};

use super::ingest::Waiting;
use super::node::{Process, value};
use super::types::{Effect, Ms, Msg, SimSample, Timer};

/// Time until a node that does not answer an offer is ejected.
const OFFER_MS: Ms = 1_500;

/// A message about one scrape.
#[derive(Clone, Copy, Debug)]
pub enum ScrapeMsg {
    Inquiry(ScrapePriority),
    Progress(Progress),
    Offer(ReplicaSlot, bool),
    Reply(OfferReply),
}

/// The scraper of one target.
#[derive(Debug)]
pub struct SimScraper {
    turns: ScrapeTurns<bool>,
    slots: BTreeSet<ReplicaSlot>,
    /// By scheduled time: the number of the running call, and the nodes that have not answered.
    calls: BTreeMap<Ms, (u64, BTreeSet<usize>)>,
    /// When its timer ends, by the monotonic clock.
    timer: Option<Ms>,
}

fn timing(target: HandoverTarget) -> ScrapeTiming {
    ScrapeTiming { interval_ms: target.interval_ms, delay_ms: 0, timeout_ms: 1_000 }
}

/// The first scheduled time of a target after `now`.
pub(super) fn scheduled_after(key: u64, interval: Ms, now: Ms) -> Ms {
    let offset = (key % interval as u64) as i64;
    (now - offset).div_euclid(interval) * interval + interval + offset
}

impl Process {
    fn target(&self, key: u64) -> Option<HandoverTarget> {
        self.targets.iter().find(|target| target.key == key && self.draining.is_none()).copied()
    }

    fn scraper(&mut self, key: u64) -> Option<&mut SimScraper> {
        let turns = ScrapeTurns::new(timing(self.target(key)?));
        let new = SimScraper { turns, slots: BTreeSet::new(), calls: BTreeMap::new(), timer: None };
        Some(self.scrapers.entry(key).or_insert(new))
    }

    pub(super) fn handover_steps(&mut self, steps: Vec<HandoverAction>) {
        for step in steps {
            match step {
                HandoverAction::Start { key, slot } => {
                    self.scraper(key).into_iter().for_each(|scraper| scraper.slots.extend([slot]));
                }
                HandoverAction::Stop { key, slot, mark_stale } => {
                    assert!(!mark_stale, "P2: a handover of {key} wrote stale markers");
                    self.scrapers
                        .retain(|of, s| !(*of == key && s.slots.remove(&slot) && s.slots.is_empty()));
                }
                HandoverAction::NotifyOwner { to, key, slot, since_ms } => {
                    self.send(self.index_of(&to), Msg::Covered { key, slot, since: since_ms });
                }
                HandoverAction::Ask { to, key, slot } => {
                    self.send(self.index_of(&to), Msg::Awaited { key, slot })
                }
            }
        }
    }

    /// Tells the scrapers of a change of the view or of the targets.
    pub(super) fn schedule_scrapes(&mut self) {
        for target in self.targets.clone() {
            if let Some(scraper) = self.scrapers.get_mut(&target.key).filter(|s| !s.slots.is_empty()) {
                let nodes = TargetNodes::new(&self.ownership_view, target, true, 2, &Default::default());
                let due = scheduled_after(target.key, target.interval_ms, self.wall);
                scraper.turns.schedule(nodes, timing(target), due);
                self.poll_scraper(target.key);
            }
        }
    }

    pub(super) fn poll_scraper(&mut self, key: u64) {
        while let (Some(target), Some(scraper)) = (self.target(key), self.scrapers.get_mut(&key)) {
            scraper.turns.pause(self.is_clock_wrong);
            let is_away = |node: &str| self.view.members.get(node).is_none_or(|member| !member.is_alive());
            let Some((due, action)) = scraper.turns.poll(self.wall, &is_away) else {
                let Some(wait) = scraper.turns.next_poll_ms().map(|at| at - self.wall) else { return };
                if scraper.timer.is_none_or(|at| at <= self.mono || self.mono + wait < at) {
                    scraper.timer = Some(self.mono + wait);
                    self.out.push(Effect::Timer(wait, Timer::Scrape(key)));
                }
                return;
            };
            match action {
                TurnAction::Inquire(nodes, turn) => {
                    self.call_scrapers(
                        key,
                        due,
                        &nodes,
                        ScrapeMsg::Inquiry(turn),
                        timing(target).patience_ms(),
                    );
                }
                TurnAction::Fetch => {
                    scraper.turns.fetched(self.wall, due, !self.disk.is_blind, !self.disk.is_blind)
                }
                TurnAction::Offer(to, is_up) => {
                    let wait_ms = to.patience_ms.min(OFFER_MS);
                    self.call_scrapers(key, due, &[to.node], ScrapeMsg::Offer(to.slot, is_up), wait_ms);
                }
                TurnAction::Store(slot, is_up) => {
                    scraper.turns.stored();
                    self.store_scrape(key, slot, due, is_up && !self.disk.is_blind);
                }
                TurnAction::Skip => self.scrape_stored(key, due),
            }
        }
    }

    pub(super) fn scrape_timer(&mut self, key: u64) {
        // The monotonic clock of a node drifts, so a timer may end a little early by it.
        if let Some(scraper) = self.scrapers.get_mut(&key) {
            scraper.timer.take_if(|at| *at <= self.mono + 100);
        }
        self.poll_scraper(key);
    }

    fn call_scrapers(&mut self, key: u64, due: Ms, nodes: &[String], msg: ScrapeMsg, timeout: Ms) {
        let id = self.fresh_id();
        let nodes = BTreeSet::from_iter(nodes.iter().map(|node| self.index_of(node)));
        nodes.iter().for_each(|to| self.send(*to, Msg::Scrape { key, due, id, msg }));
        self.out.push(Effect::Timer(timeout, Timer::ScrapeCall { key, due, id }));
        if let Some(scraper) = self.scraper(key) {
            scraper.calls.insert(due, (id, nodes));
        }
    }

    pub(super) fn scrape_call_timeout(&mut self, key: u64, due: Ms, id: u64) {
        let Some(scraper) = self.scrapers.get_mut(&key) else { return };
        if scraper.calls.get(&due).is_some_and(|call| call.0 == id) {
            scraper.calls.remove(&due);
            // Only one of them concerns the stage of this scrape.
            scraper.turns.inquired(self.wall, due, Progress::None);
            scraper.turns.offered(self.wall, due, OfferReply::NoAnswer);
            self.poll_scraper(key);
        }
    }

    pub(super) fn scrape_message(&mut self, from: usize, key: u64, due: Ms, id: u64, msg: ScrapeMsg) {
        let now = self.wall;
        let name = self.common.names[from].clone();
        let answer = match (msg, self.scraper(key)) {
            (ScrapeMsg::Inquiry(turn), scraper) => Some(ScrapeMsg::Progress(
                scraper.map_or(Progress::None, |s| s.turns.answer_inquiry(now, due, (turn, &name), true)),
            )),
            (ScrapeMsg::Offer(slot, is_up), scraper) => Some(ScrapeMsg::Reply(
                scraper.map_or(OfferReply::NoTarget, |s| s.turns.answer_offer(now, due, &name, slot, is_up)),
            )),
            (_, None) => None,
            (answer, Some(scraper)) => {
                let Some((_, waiting)) = scraper.calls.get_mut(&due).filter(|call| call.0 == id) else {
                    return;
                };
                waiting.remove(&from);
                match answer {
                    ScrapeMsg::Reply(reply) => scraper.turns.offered(now, due, reply),
                    ScrapeMsg::Progress(progress) if progress >= Progress::Pending || waiting.is_empty() => {
                        scraper.turns.inquired(now, due, progress);
                    }
                    _ => return,
                }
                scraper.calls.remove(&due);
                None
            }
        };
        if let Some(msg) = answer {
            self.send(from, Msg::Scrape { key, due, id, msg });
        }
        self.poll_scraper(key);
    }

    fn store_scrape(&mut self, target: u64, slot: ReplicaSlot, due: Ms, is_up: bool) {
        let key = (self.series_of(target), slot);
        let known = self.head.get(&key).and_then(|samples| samples.keys().last()).copied();
        let v = if is_up { value(key.0, due) } else { koios_model::stale_nan() };
        if due >= self.disk.refuse_before
            && known < Some(due)
            && self.disk.append(SimSample { key, t: due, v }).is_some()
        {
            self.head_insert(key, due, v);
            self.waiting.push((self.disk.next_lsn, Waiting::Scrape { target, key, due, is_up }));
            self.sync();
        }
    }

    pub(super) fn scrape_stored(&mut self, key: u64, due: Ms) {
        for slot in self.scrapers.get(&key).map(|scraper| scraper.slots.clone()).unwrap_or_default() {
            let steps = self.handover.scrape_stored(key, slot, due);
            self.handover_steps(steps);
        }
    }
}
