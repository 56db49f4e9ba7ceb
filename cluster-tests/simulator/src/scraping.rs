//! Scrapes in the simulation: the real handover, turns and confirmations. A scrape is whether it has succeeded.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::TimeRange;
use koios_ledger::open_scrapes::{HeldScrape, StoredScrape};
use koios_model::ReplicaSlot;
use koios_placement::scrape_handover::HandoverTarget;
use koios_placement::scrape_turns::{
    OfferReply, Progress, ScrapePriority, ScrapeTiming, ScrapeTurns, TargetNodes, TurnAction,
};

use super::ingest::Waiting;
use super::node::{Bug, Process, value};
use super::types::{Effect, Ms, Msg, SimSample, Timer};

/// Time until a node that does not answer an offer is ejected.
const OFFER_MS: Ms = 1_500;

/// A message about one scrape.
#[derive(Clone, Copy, Debug)]
pub enum ScrapeMsg {
    Inquiry(ScrapePriority),
    Progress(Progress),
    Offer(ReplicaSlot, bool),
    /// That of a scrape that is not taken.
    Reply(OfferReply),
    /// The sender has it in its WAL: the reply to an offer, or the confirmation of the scraper, with whether another zone has it too.
    Stored(StoredScrape, bool),
}

/// The result of a request to a target.
#[derive(Clone, Copy, Debug)]
pub struct SimScrape {
    is_up: bool,
    /// The node that has made it and the number of its call, unless that is this node.
    from: Option<(usize, u64)>,
}

/// The scraper of one target.
#[derive(Debug)]
pub struct SimScraper {
    turns: ScrapeTurns<SimScrape>,
    /// By scheduled time: the nodes that were offered a scrape that this one has not stored yet, and whether one in another zone has it.
    offered: BTreeMap<Ms, (BTreeSet<usize>, bool)>,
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
        let new = SimScraper { turns, offered: BTreeMap::new(), calls: BTreeMap::new(), timer: None };
        Some(self.scrapers.entry(key).or_insert(new))
    }

    pub(super) fn end_handovers(&mut self) {
        for key in Vec::from_iter(self.handover.leaving()) {
            if let Some(scraper) = self.scrapers.get_mut(&key).filter(|s| s.turns.is_relieved()) {
                scraper.turns.unschedule();
                self.handover.forget(key);
            }
        }
    }

    /// Tells the scrapers of a change of the view or of the targets.
    pub(super) fn schedule_scrapes(&mut self) {
        for target in self.targets.clone() {
            let nodes = TargetNodes::new(&self.ownership_view, target, true, 2, &Default::default());
            let due = scheduled_after(target.key, target.interval_ms, self.wall);
            if self.handover.held().contains_key(&target.key)
                && let Some(scraper) = self.scraper(target.key)
            {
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
                    let is_up = !self.disk.is_blind;
                    scraper.turns.fetched(self.wall, due, SimScrape { is_up, from: None }, is_up)
                }
                TurnAction::Offer(to, scrape) => {
                    let node = self.common.names.iter().position(|name| *name == to.node);
                    scraper.offered.entry(due).or_default().0.extend(node);
                    let wait_ms = to.patience_ms.min(OFFER_MS);
                    self.call_scrapers(
                        key,
                        due,
                        &[to.node],
                        ScrapeMsg::Offer(to.slot, scrape.is_up),
                        wait_ms,
                    );
                }
                TurnAction::Store(slot, scrape) => {
                    scraper.turns.stored();
                    self.store_scrape(key, slot, due, scrape);
                }
                TurnAction::Skip | TurnAction::SkipAndEnd => {}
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
        if let Some((_, (_, silent))) = scraper.calls.extract_if(due..=due, |_, call| call.0 == id).last() {
            scraper
                .turns
                .note_unreached(due, silent.iter().map(|node| self.common.names[*node].clone()).collect());
            // Only one of them concerns the stage of this scrape.
            scraper.turns.inquired(self.wall, due, Progress::None);
            scraper.turns.offered(self.wall, due, OfferReply::NoAnswer);
            self.poll_scraper(key);
        }
    }

    pub(super) fn scrape_message(&mut self, from: usize, key: u64, due: Ms, id: u64, msg: ScrapeMsg) {
        let now = self.wall;
        let name = self.common.names[from].clone();
        if let ScrapeMsg::Stored(stored, is_in_other_zone) = msg {
            let is_in_zone = self.common.zones[from] == self.common.zones[self.me];
            self.scrapes.confirm(key, due, stored, is_in_zone && !is_in_other_zone);
            if let Some(offered) =
                self.scrapers.get_mut(&key).and_then(|scraper| scraper.offered.get_mut(&due))
            {
                offered.1 |= !is_in_zone && stored.refused == 0;
            }
        }
        let answer = match (msg, self.scraper(key)) {
            (ScrapeMsg::Inquiry(turn), scraper) => Some(ScrapeMsg::Progress(
                scraper.map_or(Progress::None, |s| s.turns.answer_inquiry(now, due, (turn, &name), true)),
            )),
            (ScrapeMsg::Offer(slot, is_up), scraper) => {
                let scrape = SimScrape { is_up, from: Some((from, id)) };
                let reply = scraper
                    .map_or(OfferReply::NoTarget, |s| s.turns.answer_offer(now, due, &name, slot, scrape));
                (reply != OfferReply::Taken).then_some(ScrapeMsg::Reply(reply))
            }
            (_, None) => None,
            (answer, Some(scraper)) => {
                let Some((_, waiting)) = scraper.calls.get_mut(&due).filter(|call| call.0 == id) else {
                    return;
                };
                waiting.remove(&from);
                match answer {
                    ScrapeMsg::Reply(reply) => scraper.turns.offered(now, due, reply),
                    ScrapeMsg::Stored(..) => scraper.turns.offered(now, due, OfferReply::Taken),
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

    fn store_scrape(&mut self, target: u64, slot: ReplicaSlot, due: Ms, scrape: SimScrape) {
        let is_up = scrape.is_up && !self.disk.is_blind;
        let key = (self.series_of(target), slot);
        let known = self.head.get(&key).and_then(|samples| samples.keys().last()).copied();
        let v = if is_up { value(key.0, due) } else { koios_model::stale_nan() };
        if due >= self.disk.refuse_before
            && known < Some(due)
            && self.disk.append(SimSample { key, t: due, v }).is_some()
        {
            self.head_insert(key, due, v);
            self.waiting.push((self.disk.next_lsn, Waiting::Scrape { target, key, due, is_up, scrape }));
            self.sync();
        }
    }

    /// A scrape is in the WAL, as a failed one unless `is_up`.
    pub(super) fn scrape_stored(&mut self, key: u64, due: Ms, scrape: SimScrape, is_up: bool) {
        let is_refused = is_up != scrape.is_up && self.common.bug != Bug::FailedScrapesCount;
        let stored = StoredScrape { refused: is_refused.into(), ..StoredScrape::default() };
        let mut scraper = self.scrapers.get_mut(&key);
        let (offered, is_in_other_zone) =
            scraper.as_mut().and_then(|s| s.offered.remove(&due)).unwrap_or_default();
        let (partner, told) = match scrape.from {
            Some((from, id)) => (Some(self.common.names[from].clone()), vec![(from, id)]),
            // No call has the number 0.
            None => (
                scraper.and_then(|s| s.turns.other_holder().map(str::to_owned)),
                offered.into_iter().map(|node| (node, 0)).collect(),
            ),
        };
        for (node, id) in told {
            self.send(node, Msg::Scrape { key, due, id, msg: ScrapeMsg::Stored(stored, is_in_other_zone) });
        }
        let interval_ms = self.target(key).map_or(0, |target| target.interval_ms);
        let times = TimeRange { from: due, until: due };
        self.scrapes.add(
            key,
            due,
            HeldScrape { times, interval_ms, stored, partner, partner_scrapes: false },
        );
    }
}
