//! The comparison of a block, or of a part of the head, with the peers. The count of holders is real code.
//!
//! A copy is followed by another comparison, until no sample has too few holders. The outcome comes a while after the last
//! answers, as with a large block of which these were the first series.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use koios_block_copies::Holdings;
use koios_block_copies::holders::Comparison;
use koios_cluster::Member;
use koios_compact::series_holdings::SeriesBatch;
use koios_ledger::Event;
use koios_ledger::repair::{BlockOutcome, BlockTask, Outcome, receivers};

use super::comparison::ranked;
use super::node::Process;
use super::types::{BlockData, EPOCH, Ms, Msg};

/// Longest wait for the answers of peers.
const ANSWER_MS: Ms = 3_000;
/// A comparison fails after this many questions.
const ROUNDS_MAX: u32 = 10;

/// What is compared.
#[derive(Clone, Debug)]
pub enum Purpose {
    Head,
    Block(BlockTask),
}

/// A comparison in progress.
#[derive(Debug)]
pub struct Placing {
    purpose: Purpose,
    data: Rc<BlockData>,
    batch: Rc<SeriesBatch>,
    series: Vec<u32>,
    rounds: u32,
    /// Number of the question, whom it has asked, and their answers.
    id: u64,
    nodes: Vec<Arc<Member>>,
    answers: Vec<Option<Holdings>>,
    /// When the wait for the answers ends, or that for the `outcome`.
    until: Ms,
    outcome: Option<BlockOutcome>,
}

impl Process {
    pub(super) fn begin_placing(&mut self, purpose: Purpose, data: Rc<BlockData>) {
        let mut batch = SeriesBatch::default();
        let mut series = Vec::new();
        for one in BTreeSet::from_iter(data.keys().map(|key| key.0)) {
            series.extend(batch.add(one.into(), &ranked(&data, one, Ms::MIN)).then_some(u32::from(one)));
        }
        let (nodes, answers) = Default::default();
        let batch = Rc::new(batch);
        let mut placing = Placing {
            purpose,
            data,
            batch,
            series,
            rounds: 0,
            id: 0,
            nodes,
            answers,
            until: 0,
            outcome: None,
        };
        self.ask_peers(&mut placing);
        self.copying.placings.push(placing);
    }

    fn ask_peers(&mut self, p: &mut Placing) {
        p.rounds += 1;
        p.id = self.fresh_id();
        p.nodes = receivers(&self.view);
        p.answers = vec![None; p.nodes.len()];
        p.until = self.mono + ANSWER_MS;
        for node in &p.nodes {
            self.send(self.index_of(&node.name), Msg::WhichLacking { id: p.id, batch: p.batch.clone() });
        }
    }

    pub(super) fn block_answered(&mut self, from: usize, id: u64, holdings: Holdings) {
        let Some(placing) = self.copying.placings.iter_mut().find(|placing| placing.id == id) else { return };
        if let Some(at) = placing.nodes.iter().position(|m| m.name == self.common.names[from]) {
            placing.answers[at] = Some(holdings);
        }
    }

    pub(super) fn follow_placings(&mut self) {
        for mut p in std::mem::take(&mut self.copying.placings) {
            if p.outcome.is_none() && (p.answers.iter().all(Option::is_some) || self.mono > p.until) {
                p.outcome =
                    self.count_holders(&p).or((p.rounds >= ROUNDS_MAX).then_some(BlockOutcome::Failed));
                if p.outcome.is_some() {
                    // Imported blocks are the largest.
                    let is_imported = p.batch.times().is_some_and(|(_, last)| last < EPOCH - 86_400_000);
                    let longest_ms = self.common.comparison_ms * if is_imported { 8 } else { 1 };
                    p.until = self.mono + self.rng.within(0, longest_ms + 1);
                } else {
                    self.ask_peers(&mut p);
                }
            }
            match (p.outcome.filter(|_| self.mono >= p.until), &p.purpose) {
                (None, _) => self.copying.placings.push(p),
                (Some(outcome), Purpose::Block(task)) => {
                    self.copy_done(Outcome::Block(task.clone(), outcome))
                }
                (Some(BlockOutcome::Compared { is_zone_safe }), Purpose::Head) => {
                    self.head_compared(is_zone_safe)
                }
                (Some(_), Purpose::Head) => self.copy_done(Outcome::HeadFailed),
            }
        }
    }

    /// Sends what is lacking. Returns the outcome if the peers need not be asked again.
    fn count_holders(&mut self, p: &Placing) -> Option<BlockOutcome> {
        // A copy counts only when its holder has published that it has data of that time.
        let first = p.batch.times().map_or(Ms::MAX, |times| times.0);
        let is_published = |m: &Member| m.record.may_hold_from().is_some_and(|t| t <= first);
        let answered =
            p.nodes.iter().cloned().zip(p.answers.iter().cloned()).filter(|(_, answer)| answer.is_some());
        let (nodes, answers): (Vec<_>, Vec<_>) = answered.unzip();
        if nodes
            .iter()
            .zip(&answers)
            .any(|(m, answer)| !is_published(m) && answer.iter().flatten().any(Option::is_some))
        {
            return None;
        }
        let me = self.view.local_member()?.clone();
        let mut comparison = Comparison::new(&nodes, Some(&me));
        for (at, number) in p.series.iter().enumerate() {
            comparison.add_series(&p.batch, (at, *number), &answers);
        }
        if comparison.needy.is_empty() {
            return Some(BlockOutcome::Compared { is_zone_safe: comparison.is_zone_safe });
        }
        if let Purpose::Block(task) = &p.purpose
            && task.is_expected
        {
            if nodes.len() < p.nodes.len() {
                return Some(BlockOutcome::Undecided);
            }
            if comparison.has_unreplicated() {
                self.disk.ledger.apply(Event::BlockDiffers(task.meta.ulid));
            }
        }
        let is_refused =
            matches!(&p.purpose, Purpose::Block(task) if Some(task.meta.ulid) == self.disk.refused);
        let helps = |m: &&Arc<Member>| comparison.needy.iter().any(|holders| holders.needs(m));
        let Some(to) = nodes
            .iter()
            .filter(helps)
            .filter(|_| !is_refused)
            .min_by_key(|m| m.record.zone == me.record.zone)
        else {
            return Some(BlockOutcome::Failed);
        };
        let is_sent = |series: u16, t: Ms| {
            let has = |(number, times): (u32, (Ms, Ms))| {
                number == u32::from(series) && times.0 <= t && t <= times.1
            };
            comparison.needy.iter().any(|holders| has(holders.part) && holders.needs(to))
        };
        let mut part = BlockData::clone(&p.data);
        part.iter_mut().for_each(|(key, samples)| samples.retain(|t, _| is_sent(key.0, *t)));
        part.retain(|_, samples| !samples.is_empty());
        self.send(self.index_of(&to.name), Msg::Copy(Rc::new(part)));
        None
    }
}
