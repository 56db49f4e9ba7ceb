//! Which scrapes of this node another node has too. Pure.
//!
//! The sample of `up` stands for its scrape, so the comparison costs one series for each target. A scrape is open until
//! another node has its `up` with the same or a better result. It counts as having one copy when the node that usually
//! has it is away, when it stays open for `DELAY_MS`, and for good when no scrape can be that
//! late. The times of such scrapes are then handed on, to be compared series by series and copied.
//!
//! Only open scrapes that are not overdue count as copied without a comparison. Otherwise every loss of a node would
//! cause a warning. A node that gossips and answers no call goes on scraping, so its scrapes are not overdue at once.
//!
//! Bounds: one entry for each `up` of the last `FORGOTTEN_MS`, with its scrapes of the last seconds, or of `UNREACHED_MS`.

use std::collections::BTreeMap;

use koios_cluster::TimeRange;
use koios_compact::series_holdings::{SampleRank, SeriesBatch};
use koios_ledger::UnreplicatedRanges;
use koios_ledger::copy_plan::AGE_MS;

use crate::protocol::Holdings;

/// How much later than this node another one may store a scrape, milliseconds.
const DELAY_MS: i64 = 3_000;
/// A scrape stays open for at least this long after it was seen, milliseconds.
const OPEN_MS: i64 = 5_000;
/// How long a scrape waits for a node that gossips and answers no call, milliseconds.
const UNREACHED_MS: i64 = 600_000;
/// A target without a scrape for this long is forgotten, milliseconds.
const FORGOTTEN_MS: i64 = 900_000;
/// While a target has one copy scrape after scrape, one to two times this much of the future counts too, milliseconds.
const AHEAD_MS: i64 = 10_000;
/// Each copy is a block, and costs a pass over the head. After `COPIES_AT_ONCE` of them, there is one in this time.
const COPY_INTERVAL_MS: i64 = 240_000;
const COPIES_AT_ONCE: i64 = 6;

/// Adds a range, and joins it with one that is near.
fn add_range(ranges: &mut UnreplicatedRanges, is_in_zone: bool, range: TimeRange) {
    let list = if is_in_zone { &mut ranges.zone } else { &mut ranges.node };
    let is_near = |r: &&mut TimeRange| {
        r.from <= range.until.saturating_add(AGE_MS) && range.from <= r.until.saturating_add(AGE_MS)
    };
    match list.iter_mut().find(is_near) {
        Some(near) => {
            *near = TimeRange { from: near.from.min(range.from), until: near.until.max(range.until) }
        }
        None => list.push(range),
    }
}

/// What came from a node in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerContact {
    /// It has said which scrapes it lacks.
    Answered,
    /// Only its heartbeats.
    Heard,
    /// Nothing.
    Away,
}

/// What is true during one round of comparisons.
#[derive(Clone, Copy, Debug)]
pub struct ScrapeRound<'a> {
    /// Wall clock, milliseconds.
    pub now_ms: i64,
    /// How long after its timestamp a scrape may be stored, milliseconds.
    pub late_ms: i64,
    /// By how much samples of a scrape may be older than its `up`, milliseconds.
    pub lag_ms: i64,
    /// The times that wait for a copy anyway.
    pub declared: &'a UnreplicatedRanges,
}

#[derive(Debug)]
struct OpenScrape {
    t: i64,
    rank: SampleRank,
    seen_ms: i64,
    /// Whether a round has ended since it was seen.
    is_asked: bool,
    is_overdue: bool,
    /// Whether another node of this zone has it.
    is_in_zone: bool,
    /// Whether it is part of a copy that is made anyway, for the node and for the zone.
    is_declared: [bool; 2],
}

#[derive(Debug, Default)]
struct Target {
    newest: i64,
    interval_ms: i64,
    open: Vec<OpenScrape>,
    /// The node that had the last scrape.
    holder: Option<String>,
    /// Number of the latest scrapes in a row that no other node has.
    misses: u8,
}

/// The scrapes that are not compared yet, and those that were found to have one copy.
#[derive(Debug)]
pub struct OpenScrapes {
    targets: BTreeMap<u64, Target>,
    /// Scrapes of unknown targets are read from this time on.
    floor: i64,
    /// What has one copy and is not handed on yet, and since when.
    found: UnreplicatedRanges,
    found_ms: Option<i64>,
    /// Grows by `COPY_INTERVAL_MS` with each copy.
    copies_until_ms: i64,
}

impl OpenScrapes {
    /// Begins with the scrapes from `floor` on.
    pub fn new(floor: i64) -> Self {
        Self {
            targets: BTreeMap::new(),
            floor,
            found: UnreplicatedRanges::default(),
            found_ms: None,
            copies_until_ms: 0,
        }
    }

    /// The first time of the `up` with this hash that was not added yet.
    pub fn next_time(&self, hash: u64) -> i64 {
        self.targets.get(&hash).map_or(self.floor, |target| target.newest.saturating_add(1))
    }

    /// Adds a scrape of this node.
    pub fn add(&mut self, hash: u64, (t, rank): (i64, SampleRank), round: &ScrapeRound<'_>) {
        let target = self.targets.entry(hash).or_insert_with(|| Target { newest: t, ..Target::default() });
        if t > target.newest {
            (target.interval_ms, target.newest) = (t - target.newest, t);
        }
        let covers = |list: &[TimeRange]| {
            list.iter().any(|r| r.from <= t.saturating_sub(round.lag_ms) && t <= r.until)
        };
        let is_declared = [covers(&round.declared.node), covers(&round.declared.zone)];
        match target.open.binary_search_by_key(&t, |open| open.t) {
            // This node has both slots.
            Ok(at) => target.open[at].rank = target.open[at].rank.max(rank),
            Err(at) => {
                let (seen_ms, is_overdue) = (round.now_ms, target.misses > 0);
                let open = OpenScrape {
                    t,
                    rank,
                    seen_ms,
                    is_asked: false,
                    is_overdue,
                    is_in_zone: false,
                    is_declared,
                };
                target.open.insert(at, open);
            }
        }
    }

    /// What to ask a node, with the hash of each series. A new scrape is first looked for where the last one was.
    pub fn question(&self, node: &str) -> (SeriesBatch, Vec<u64>) {
        let (mut batch, mut hashes) = (SeriesBatch::default(), Vec::new());
        for (hash, target) in self.targets.iter().filter(|(_, target)| !target.open.is_empty()) {
            if target.holder.as_deref().is_none_or(|holder| holder == node) || target.open[0].is_asked {
                batch.add(*hash, &Vec::from_iter(target.open.iter().map(|open| (open.t, open.rank))));
                hashes.push(*hash);
            }
        }
        (batch, hashes)
    }

    /// Takes the answer of a node to the `question` of this round.
    pub fn answered(&mut self, node: &str, is_same_zone: bool, hashes: &[u64], holdings: &Holdings) {
        for (hash, lacking) in hashes.iter().zip(holdings) {
            let Some((target, lacking)) = self.targets.get_mut(hash).zip(lacking.as_ref()) else { continue };
            let Target { open, holder, misses, newest, .. } = target;
            open.retain_mut(|open| {
                if lacking.iter().any(|r| r.0 <= open.t && open.t <= r.1) {
                    return true;
                }
                if open.t == *newest {
                    *misses = 0;
                }
                open.is_in_zone = true;
                let is_done = !is_same_zone || open.is_declared[1];
                if is_done && holder.as_deref() != Some(node) {
                    *holder = Some(node.to_owned());
                }
                !is_done
            });
        }
    }

    /// Ends a round. Returns the times to copy now, which are then forgotten here.
    pub fn end_round(
        &mut self,
        round: &ScrapeRound<'_>,
        contact: &dyn Fn(&str) -> PeerContact,
    ) -> UnreplicatedRanges {
        let now = round.now_ms;
        let mut is_waiting = false;
        for target in self.targets.values_mut() {
            let Target { open, holder, misses, .. } = target;
            let contact = holder.as_deref().map_or(PeerContact::Answered, contact);
            open.retain_mut(|open| {
                let is_unreached = contact == PeerContact::Heard && !open.is_overdue;
                open.is_asked = true;
                if is_unreached && now - open.seen_ms < UNREACHED_MS {
                    return true;
                }
                open.is_overdue |= contact == PeerContact::Away || now - open.seen_ms >= DELAY_MS;
                if now < open.t.saturating_add(round.late_ms).max(open.seen_ms + OPEN_MS) {
                    is_waiting |= open.is_overdue;
                    return true;
                }
                let is_missed = !open.is_in_zone && open.rank != SampleRank::MARKER && !is_unreached;
                *misses = if is_missed { misses.saturating_add(1) } else { 0 };
                if !open.is_declared[usize::from(open.is_in_zone)] {
                    add_range(&mut self.found, open.is_in_zone, times_of(open.t, round));
                    self.found_ms.get_or_insert(now);
                }
                false
            });
        }
        self.targets.retain(|_, target| !target.open.is_empty() || now - target.newest < FORGOTTEN_MS);
        self.floor = self.floor.max(now - round.late_ms - OPEN_MS);
        let is_ripe = self.found_ms.is_some_and(|since| !is_waiting || now - since >= AGE_MS);
        if !is_ripe || self.copies_until_ms - now > (COPIES_AT_ONCE - 1) * COPY_INTERVAL_MS {
            return UnreplicatedRanges::default();
        }
        (self.copies_until_ms, self.found_ms) = (self.copies_until_ms.max(now) + COPY_INTERVAL_MS, None);
        std::mem::take(&mut self.found)
    }

    /// The times of the scrapes that have one copy and are not handed on yet.
    pub fn unreplicated_ranges(&self, round: &ScrapeRound<'_>) -> UnreplicatedRanges {
        let mut recent = self.found.clone();
        for target in self.targets.values() {
            for open in target.open.iter().filter(|open| open.is_overdue) {
                add_range(&mut recent, open.is_in_zone, times_of(open.t, round));
            }
            let is_scraped = round.now_ms - target.newest < 2 * target.interval_ms + round.late_ms;
            if target.misses > 1 && is_scraped {
                let until = (round.now_ms / AHEAD_MS + 2) * AHEAD_MS;
                add_range(&mut recent, false, TimeRange { until, ..times_of(target.newest, round) });
            }
        }
        recent
    }

    /// All scrapes before this time are compared, or handed on.
    pub fn compared_until(&self) -> i64 {
        let open = self.targets.values().filter_map(|target| Some(target.open.first()?.t));
        open.chain(self.found.node.iter().chain(&self.found.zone).map(|r| r.from)).fold(self.floor, i64::min)
    }
}

fn times_of(t: i64, round: &ScrapeRound<'_>) -> TimeRange {
    TimeRange { from: t.saturating_sub(round.lag_ms), until: t }
}

#[cfg(test)]
mod tests {
    use koios_compact::series_holdings::LackingSamples;

    use super::*;

    /// Scrapes a target each 10 s for `seconds`. `peer` returns what the other node has of a scrape at some time, or
    /// `None` while it does not answer. Returns the seconds in which something has one copy, and the copied ranges.
    fn run(
        seconds: i64,
        peer: impl Fn(i64, i64) -> Option<Option<SampleRank>>,
    ) -> (Vec<i64>, Vec<(i64, i64)>) {
        run_with(seconds, PeerContact::Away, peer)
    }

    fn run_with(
        seconds: i64,
        silence: PeerContact,
        peer: impl Fn(i64, i64) -> Option<Option<SampleRank>>,
    ) -> (Vec<i64>, Vec<(i64, i64)>) {
        let mut ledger = OpenScrapes::new(0);
        let declared = UnreplicatedRanges::default();
        let (mut single, mut copied) = (Vec::new(), Vec::new());
        for now in 0..seconds {
            let round = ScrapeRound { now_ms: now * 1000, late_ms: 8_000, lag_ms: 0, declared: &declared };
            if now % 10 == 0 {
                ledger.add(7, (round.now_ms, SampleRank::HEALTHY), &round);
            }
            let (batch, hashes) = ledger.question("b");
            let answers = peer(0, now).is_some();
            if answers {
                let held = (0..=now).step_by(10).filter_map(|t| Some((t * 1000, peer(t, now)??)));
                let mut lacking = LackingSamples::new(&batch);
                lacking.add_samples(7, &Vec::from_iter(held));
                ledger.answered("b", false, &hashes, &lacking.finish());
            }
            let due = ledger.end_round(&round, &|_| if answers { PeerContact::Answered } else { silence });
            copied.extend(due.node.iter().map(|r| (r.from / 1000, r.until / 1000)));
            single.extend((!ledger.unreplicated_ranges(&round).node.is_empty()).then_some(now));
        }
        (single, copied)
    }

    #[test]
    fn a_scrape_that_the_peer_stores_a_little_later_has_its_copy() {
        let peer = |t: i64, now| Some((now >= t + 2).then_some(SampleRank::HEALTHY));
        assert_eq!(run(100, peer), (vec![], vec![]));
    }

    #[test]
    fn a_failed_or_missed_scrape_of_the_peer_is_found() {
        for rank in [None, Some(SampleRank::VALUE)] {
            let peer = |t, _| Some(if t == 20 { rank } else { Some(SampleRank::HEALTHY) });
            assert_eq!(run(60, peer), (vec![23, 24, 25, 26, 27], vec![(20, 20)]));
        }
        let away = |_, now| (!(20..22).contains(&now)).then_some(Some(SampleRank::HEALTHY));
        assert_eq!(run(60, away), (vec![20, 21], vec![]), "it had the scrape after all");
    }

    #[test]
    fn scrapes_wait_for_a_node_that_is_heard_and_not_reached() {
        let lacks_50 =
            |t, now| (!(20..90).contains(&now)).then_some((t != 50).then_some(SampleRank::HEALTHY));
        assert_eq!(run_with(120, PeerContact::Heard, lacks_50).1, [(50, 50)]);
        let for_good = |_, now| (now < 20).then_some(Some(SampleRank::HEALTHY));
        assert_eq!(run_with(635, PeerContact::Heard, for_good), (vec![], vec![(20, 20), (30, 30)]));
    }

    #[test]
    fn a_lasting_difference_counts_ahead_and_is_copied_less_often() {
        let peer = |t, _| Some((t >= 1000).then_some(SampleRank::HEALTHY));
        let (single, copied) = run(1500, peer);
        assert!((18..1000).all(|now| single.contains(&now)) && single.last() < Some(&1250), "{single:?}");
        assert!((0..1000).step_by(10).all(|t| copied.iter().any(|r| r.0 <= t && t <= r.1)), "{copied:?}");
        assert!(copied.len() <= 11, "{copied:?}");
    }
}
