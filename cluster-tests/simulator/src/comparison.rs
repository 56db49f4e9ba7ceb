//! The comparison of scrapes in the simulation: the real `OpenScrapes`, with one series for each target as its `up`.
//!
//! A round takes one tick. A peer whose answer has not come by the next one has not answered.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use koios_block_copies::Holdings;
use koios_block_copies::open_scrapes::{OpenScrapes, PeerContact, ScrapeRound};
use koios_compact::series_holdings::{LackingSamples, SampleRank, SeriesBatch};
use koios_ledger::Event;

use super::copies::LATE_MS;
use super::node::{Bug, Process};
use super::types::{BlockData, Ms, Msg, SCRAPED};

/// The state of the comparison.
#[derive(Debug)]
pub struct ScrapeComparison {
    open: OpenScrapes,
    /// The open question to each node: its number, and its series.
    asked: BTreeMap<usize, (u64, Vec<u64>)>,
    answered: BTreeSet<String>,
}

impl ScrapeComparison {
    /// Begins with the scrapes from `floor` on.
    pub fn new(floor: Ms) -> Self {
        let (asked, answered) = Default::default();
        Self { open: OpenScrapes::new(floor), asked, answered }
    }
}

/// The best rank at each time of a series, of all slots.
pub(super) fn ranked(data: &BlockData, series: u16, from: Ms) -> Vec<(Ms, SampleRank)> {
    let mut best: BTreeMap<Ms, SampleRank> = BTreeMap::new();
    for (t, v) in data.iter().filter(|(key, _)| key.0 == series).flat_map(|(_, all)| all.range(from..)) {
        let rank = SampleRank::of(*v, true);
        best.entry(*t).and_modify(|known| *known = rank.max(*known)).or_insert(rank);
    }
    best.into_iter().collect()
}

impl Process {
    /// Ends the last round and begins the next.
    pub(super) fn compare_scrapes(&mut self) {
        if self.common.bug == Bug::MissedScrapesUnnoticed {
            return;
        }
        let declared = &self.disk.ledger.declared();
        let round = ScrapeRound { now_ms: self.wall, late_ms: LATE_MS, lag_ms: 0, declared };
        let ScrapeComparison { open, asked, answered } = &mut self.scrapes;
        let contact =
            |node: &str| if answered.contains(node) { PeerContact::Answered } else { PeerContact::Away };
        let due = open.end_round(&round, &contact);
        let recent = &open.unreplicated_ranges(&round);
        self.disk.ledger.apply(Event::ScrapesCompared { due: &due, recent, until: open.compared_until() });
        (*asked, *answered) = Default::default();
        for series in SCRAPED..SCRAPED + self.common.targets.len() as u16 {
            for (t, rank) in ranked(&self.head, series, open.next_time(series.into())) {
                let rank = if self.common.bug == Bug::FailedScrapesCount { SampleRank::MARKER } else { rank };
                open.add(series.into(), (t, rank), &round);
            }
        }
        for peer in self.view.clone().peers().filter(|m| m.can_answer()) {
            let (batch, hashes) = self.scrapes.open.question(&peer.name);
            if batch.is_empty() {
                self.scrapes.answered.insert(peer.name.clone());
                continue;
            }
            let (to, id) = (self.index_of(&peer.name), self.fresh_id());
            self.scrapes.asked.insert(to, (id, hashes));
            self.send(to, Msg::WhichLacking { id, batch: Rc::new(batch) });
        }
    }

    /// Answers from the head and the own bucket.
    pub(super) fn tell_lacking(&mut self, to: usize, id: u64, batch: &SeriesBatch) {
        let mut lacking = LackingSamples::new(batch);
        for data in self.disk.blocks.values().map(|(_, data)| &**data).chain([&self.head]) {
            for series in BTreeSet::from_iter(data.keys().map(|key| key.0)) {
                if let Some((from, _)) = lacking.wanted(series.into()) {
                    lacking.add_samples(series.into(), &ranked(data, series, from));
                }
            }
        }
        self.send(to, Msg::Lacking { id, holdings: lacking.finish() });
    }

    /// Takes the answer of a peer.
    pub(super) fn lacking(&mut self, from: usize, id: u64, holdings: Holdings) {
        let Some((_, hashes)) = self.scrapes.asked.get(&from).filter(|(asked, _)| *asked == id) else {
            return self.block_answered(from, id, holdings);
        };
        let (name, zones) = (&self.common.names[from], &self.common.zones);
        self.scrapes.open.answered(name, zones[from] == zones[self.me], hashes, &holdings);
        self.scrapes.answered.insert(name.clone());
    }
}
