//! Second copies in the simulation: the real plan, carried out with blocks in the simulated bucket.
//!
//! The steps are those of `SecondCopies`: write a part of the head as a block, see it in the catalogue, wait for the
//! peers, publish the upload, then end the unreplicated range up to the first sample that may have come too late. Without
//! a shared bucket, `own_bucket` compares the head and the blocks with the peers instead.

use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block_copies::copy_plan::{CopyPass, CopyStep, due_ranges, next_step};
use koios_cluster::ownership::replica_placement;
use koios_cluster::{NodeRecord, TimeRange};
use koios_model::BlockId;
use koios_node_storage::block_ledger::BlockCopies;

use super::node::{Bug, Process};
use super::own_bucket::{Placing, Purpose};
use super::storage::meta_of;
use super::types::{BlockData, Done, Effect, Ms, NodeObservation, Op, SimSample, Tag};

/// How long after its timestamp a scraped sample may be stored.
pub(super) const LATE_MS: Ms = 3_000;
/// The same for a sample that is pushed to a ring of two. A real distributor declares it when it has one copy.
const PAIR_LATE_MS: Ms = 135_000;
/// Longest wait until the peers see a copy.
const PEERS_MS: Ms = 10_000;

/// The copy in progress.
#[derive(Debug, Default)]
pub struct Copying {
    pub(super) pass: CopyPass,
    pub(super) placing: Option<Placing>,
    /// Whether some copies of this pass are in this node's zone only.
    pub(super) is_in_one_zone: bool,
    upload: Option<Upload>,
    /// When the head was read for the current pass.
    settled: Option<Ms>,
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
        if self.copying.upload.is_some() {
            return self.follow_upload();
        }
        self.follow_placing();
        if self.copying.placing.is_some() {
            return;
        }
        let is_pair = replica_placement::write_ring(&self.view, self.wall).len() < 3;
        let late = if is_pair { PAIR_LATE_MS } else { LATE_MS };
        let mut ranges = self.unreplicated.ranges().to_vec();
        let zone = self.zone_unreplicated.ranges();
        ranges.extend(zone.iter().filter(|_| zone.iter().all(|r| r.until < Ms::MAX)));
        let due = due_ranges(&TimeRange::merged(ranges), self.wall, late, true);
        let has_reader = self.view.members.values().any(|m| m.name != self.name() && m.is_ready());
        let copies = has_reader && self.common.bug != Bug::NoSecondCopies;
        if due.is_empty() || !copies {
            self.copying = Copying::default();
        }
        // The ledger has a loop of its own, so it takes turns with the declared ranges.
        let is_turn = due.is_empty() || self.ticks.is_multiple_of(3);
        if !copies || is_turn && self.compare_next_block() || due.is_empty() {
            return;
        }
        let settled = *self.copying.settled.get_or_insert(self.wall);
        let first = self.head.values().filter_map(|c| c.keys().next()).min();
        let last = self.head.values().filter_map(|c| c.keys().last()).max();
        let held = first.zip(last).map(|(from, until)| TimeRange { from: *from, until: *until });
        let blocks = self.disk.ledger().blocks().filter(|(_, copies)| *copies != BlockCopies::Single);
        let blocks = Vec::from_iter(blocks.map(|(meta, _)| meta.clone()));
        match next_step(&due, held, &blocks, &self.copying.pass) {
            CopyStep::Head(part) => self.begin_upload(part),
            CopyStep::Covered(range) => {
                let safe = (settled - late).min(self.copying.oldest_since.map_or(Ms::MAX, |t| t - 1));
                self.end_range(TimeRange { until: range.until.min(safe), ..range });
                self.copying = Copying::default();
            }
            CopyStep::Block(meta) => {
                self.begin_placing(Purpose::Declared(meta.ulid), self.loaded[&meta.ulid].clone())
            }
            CopyStep::Wait => {}
        }
    }

    fn samples_of(&self, range: TimeRange) -> impl Iterator<Item = SimSample> + '_ {
        self.head.iter().flat_map(move |(key, samples)| {
            samples.range(range.from..=range.until).map(|(t, v)| SimSample { key: *key, t: *t, v: *v })
        })
    }

    fn begin_upload(&mut self, part: TimeRange) {
        (self.copying.settled, self.copying.oldest_since) = (Some(self.wall), None);
        let mut data = BlockData::new();
        for s in self.samples_of(part) {
            data.entry(s.key).or_default().insert(s.t, s.v);
        }
        if !self.common.has_bucket {
            return self.begin_placing(Purpose::Head(part), Rc::new(data));
        }
        let id = BlockId::from_parts(part.until as u64, u128::from(self.rng.next_number()));
        let Some(meta) = meta_of(id, &data).map(Arc::new) else {
            self.copying.pass.head = Some(part);
            return;
        };
        let requests = vec![Op::PutMeta(meta.clone()), Op::PutData(id, Rc::new(data))];
        self.copying.upload = Some(Upload { part, meta, requests, busy: false, visible: None });
        self.follow_upload();
    }

    fn follow_upload(&mut self) {
        let peers_see = self.peers_see();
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
            let mut record = NodeRecord::clone(&self.record);
            record.copies.get_or_insert_default().add_upload(id, part);
            (self.record, self.view_stale) = (Arc::new(record), true);
            (self.copying.upload, self.copying.pass.head) = (None, Some(part));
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

    fn end_range(&mut self, range: TimeRange) {
        if range.from <= range.until {
            self.unreplicated.remove_range(range.from, range.until);
            if self.copying.is_in_one_zone {
                self.zone_unreplicated.add_range(range.from, range.until);
            } else {
                self.zone_unreplicated.remove_range(range.from, range.until);
            }
            let uploaded = self.samples_of(range).filter(|_| self.common.has_bucket);
            self.out.push(Effect::Note(NodeObservation::Copied(uploaded.collect())));
        }
    }
}
