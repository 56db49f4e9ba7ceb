//! Second copies and removals in the simulation. The real `Repair` and `removal` decide, and this module carries that out.
//!
//! A copy in the shared bucket takes the steps of `SecondCopies`: write a part of the head as a block, see it in the catalogue,
//! wait for the peers, and publish the upload. Without a shared bucket, `placing` compares samples with the peers instead.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::{NodeRecord, RemovedNode, TimeRange};
use koios_ledger::Ledger;
use koios_ledger::open_scrapes::{OpenScrapes, PeerContact};
use koios_ledger::removal;
use koios_ledger::repair::{Action, Outcome, Repair, Situation};
use koios_model::BlockId;

use super::node::{Bug, Process};
use super::placing::{Placing, Purpose};
use super::storage::meta_of;
use super::types::{BlockData, Done, Effect, Ms, NodeObservation, Op, SimSample, Tag};

/// How long after its timestamp a scraped sample may be stored.
pub(super) const LATE_MS: Ms = 3_000;
/// Longest wait until the peers see a copy.
const PEERS_MS: Ms = 10_000;

/// The copies in progress.
#[derive(Debug, Default)]
pub struct Copying {
    repair: Repair,
    pub(super) placings: Vec<Placing>,
    upload: Option<Upload>,
    /// When the head was read last.
    settled: Ms,
    /// Lowest timestamp of the samples that were stored since.
    pub(super) oldest_since: Option<Ms>,
}

#[derive(Debug)]
struct Upload {
    part: TimeRange,
    meta: Arc<BlockMeta>,
    /// Requests that are left, the next one last.
    requests: Vec<Op>,
    busy: bool,
    /// When this node first saw the block.
    visible: Option<Ms>,
}

impl Process {
    pub(super) fn follow_copies(&mut self) {
        self.follow_removals();
        self.follow_upload();
        self.follow_placings();
        while self.common.bug != Bug::NoSecondCopies
            && let Some(action) = self.decide_copies(|_, ledger, repair, s| repair.next(ledger, s))
        {
            self.carry_out(action);
        }
    }

    /// A peer that is alive counts as reached.
    pub(super) fn follow_scrapes(&mut self) {
        let view = self.view.clone();
        let is_reached = |node: &str| view.members.get(node).is_some_and(|m| m.can_answer());
        let contact = |node: &str| if is_reached(node) { PeerContact::Reached } else { PeerContact::Away };
        if self.common.bug != Bug::MissedScrapesUnnoticed {
            self.decide_copies(|open, ledger, repair, s| open.end_round(ledger, repair, s, &contact));
        }
    }

    fn decide_copies<T>(
        &mut self,
        decision: impl FnOnce(&mut OpenScrapes, &mut Ledger, &mut Repair, &Situation<'_>) -> T,
    ) -> T {
        let first = self.head.values().filter_map(|c| c.keys().next()).min();
        let last = self.head.values().filter_map(|c| c.keys().last()).max();
        let situation = Situation {
            now_ms: self.wall,
            now: Duration::from_millis(self.mono as u64),
            view: &self.view,
            head: first.zip(last).map(|(from, until)| TimeRange { from: *from, until: *until }),
            catalogue: &self.catalogue,
            oldest_since_settled: self.copying.oldest_since.unwrap_or(Ms::MAX),
            late_ms: LATE_MS,
            has_own_bucket: !self.common.has_bucket,
            shares: true,
        };
        decision(&mut self.scrapes, &mut self.disk.ledger, &mut self.copying.repair, &situation)
    }

    fn carry_out(&mut self, action: Action) {
        if matches!(action, Action::Settle { .. } | Action::CompareHead { .. }) {
            self.copying.settled = self.wall;
            self.copying.oldest_since = None;
        }
        match action {
            Action::Settle { .. } => self.head_compared(true),
            Action::CompareHead { part, is_to_bucket, .. } => {
                let mut data = BlockData::new();
                for s in self.samples_of(part) {
                    data.entry(s.key).or_default().insert(s.t, s.v);
                }
                if is_to_bucket {
                    self.begin_upload(part, data)
                } else {
                    self.begin_placing(Purpose::Head, Rc::new(data))
                }
            }
            Action::CompareBlock(task) => {
                let data = self.loaded[&task.meta.ulid].clone();
                self.begin_placing(Purpose::Block(task), data);
            }
            Action::Publish(range) => {
                let samples = self.samples_of(range).collect();
                self.out.push(Effect::Note(NodeObservation::Copied {
                    samples,
                    taken_over: self.disk.removed.len(),
                }));
            }
        }
    }

    pub(super) fn head_compared(&mut self, is_zone_safe: bool) {
        self.copy_done(Outcome::Head {
            settled_ms: self.copying.settled,
            spent: Duration::ZERO,
            is_zone_safe,
        });
    }

    pub(super) fn copy_done(&mut self, outcome: Outcome) {
        self.copying.repair.done(&mut self.disk.ledger, outcome, Duration::from_millis(self.mono as u64));
    }

    fn samples_of(&self, range: TimeRange) -> impl Iterator<Item = SimSample> + '_ {
        self.head.iter().flat_map(move |(key, samples)| {
            samples.range(range.from..=range.until).map(|(t, v)| SimSample { key: *key, t: *t, v: *v })
        })
    }

    fn begin_upload(&mut self, part: TimeRange, data: BlockData) {
        let id = BlockId::from_parts(part.until as u64, u128::from(self.rng.next_number()));
        let Some(meta) = meta_of(id, &data).map(Arc::new) else { return self.head_compared(true) };
        let requests = vec![Op::PutMeta(meta.clone()), Op::PutData(id, Rc::new(data))];
        self.copying.upload = Some(Upload { part, meta, requests, busy: false, visible: None });
        self.follow_upload();
    }

    fn follow_upload(&mut self) {
        let peers_see = self.copying.upload.is_some() && self.peers_see();
        let Some(upload) = self.copying.upload.as_mut().filter(|u| !u.busy) else { return };
        if let Some(request) = upload.requests.last() {
            upload.busy = true;
            return self.out.push(Effect::Bucket(request.clone(), Tag::Copy));
        }
        let (id, part) = (upload.meta.ulid, upload.part);
        if !self.catalogue.blocks().contains_key(&id) {
            return self.out.push(Effect::Bucket(Op::List, Tag::List));
        }
        if peers_see || self.mono - *upload.visible.get_or_insert(self.mono) > PEERS_MS {
            self.change_record(|record| record.copies.get_or_insert_default().add_upload(id, part));
            self.copying.upload = None;
            self.head_compared(true);
        }
    }

    /// Handles the response to a request of the upload. A failed one is repeated at the next tick.
    pub(super) fn copy_stored(&mut self, done: &Done) {
        let Some(upload) = &mut self.copying.upload else { return };
        upload.busy = false;
        if matches!(done, Done::Ok) {
            upload.requests.pop();
            self.follow_upload();
        }
    }

    fn change_record(&mut self, change: impl FnOnce(&mut NodeRecord)) {
        let mut record = NodeRecord::clone(&self.record);
        change(&mut record);
        self.record = Arc::new(record);
        self.view_stale = true;
    }

    fn follow_removals(&mut self) {
        // No run is long enough for a dead node to be removed without an operator.
        if !self.is_clock_wrong
            && let Some(new) = removal::due(&self.view, &self.disk.removed, self.wall, Ms::MAX, Ms::MAX)
        {
            self.take_over(&new);
        }
    }

    /// Removes a node for an operator. Returns whether it is dead for this one, which that takes.
    pub fn remove(&mut self, node: usize) -> bool {
        let dead = self
            .view
            .members
            .get(&self.common.names[node])
            .filter(|m| !m.is_alive() && self.is_ready() && !self.is_clock_wrong);
        let Some(removed) = dead.map(|m| RemovedNode::from_dead(m, self.wall)) else { return false };
        self.take_over(&[removed]);
        true
    }

    fn take_over(&mut self, new: &[RemovedNode]) {
        removal::take_over(&mut self.disk.ledger, &self.view, &mut self.disk.removed, new, self.wall);
        let mut record = NodeRecord::clone(&self.record);
        self.disk.ledger.describe(&mut record.head);
        record.copies.get_or_insert_default().removed.clone_from(&self.disk.removed);
        self.change_record(|published| *published = record);
    }
}
