//! Storage in the simulation: cuts the head into blocks, archives the WAL, recovers WALs of lost nodes, loads and
//! unloads blocks.
//!
//! A cut has the same steps as in the engine: reject new samples in the range, write the block with `meta.json` last,
//! see it in the catalogue, serve it, wait until the peers see it too, then drop the samples from the head. A failed
//! step is repeated at the next tick.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block::meta::Compaction;
use koios_cluster::{ClusterId, Member, NodeRole};
use koios_model::BlockId;
use koios_placement::archived_wals::{ArchiveCoverage, ListedWal};
use koios_placement::block_unload::UnloadAction;
use koios_placement::wal_recovery::{
    ArchivedWalState, CreateResult, DecisionOutcome, RANK_NS, RecoveryAction, RecoveryCommit,
    RecoveryDecision, RecoveryVerdict, ResumeAction, URGENT_SILENCE_NS, WalId, decide_outcome, resume_action,
};
use koios_query::coordinator::fragment_plan::block_owners;
use koios_store::CatalogueView;

use super::ingest::WINDOW_MS;
use super::node::{Bug, Process, SILENCE_MS, ns};
use super::types::{BlockData, Done, Effect, Ms, Msg, NodeObservation, Op, SimSample, Tag, WalRecord};

/// Time range of a block.
const RANGE_MS: Ms = 90_000;
/// After this time the head drops the samples even if not all peers see the block.
const PEERS_MS: Ms = 45_000;
/// After this time a WAL segment is closed and archived.
const SHIP_MS: Ms = 15_000;
/// Number of recent cuts that a head reports, so that queries know where its dropped samples are.
const MOVED_MAX: usize = 8;

/// The cut in progress.
#[derive(Debug)]
pub struct CutState {
    meta: Arc<BlockMeta>,
    data: Rc<BlockData>,
    step: CutStep,
    busy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum CutStep {
    Data,
    Meta,
    Visible,
    Peers(Ms),
}

/// The WAL recovery in progress.
#[derive(Debug)]
pub struct RecoveryProgress {
    log: WalId,
    through: u64,
    block: Option<(Arc<BlockMeta>, Rc<BlockData>)>,
    stored: bool,
    busy: bool,
}

/// Blocks being loaded.
#[derive(Debug, Default)]
pub struct LoadingBlocks {
    under_way: BTreeSet<BlockId>,
    assigned_by: u64,
    /// Owners of the blocks, and the number of the view that they were computed from.
    owners: (u64, BTreeMap<BlockId, Vec<Arc<Member>>>),
}

/// The `meta.json` of a block.
pub(super) fn meta_of(id: BlockId, data: &BlockData) -> Option<BlockMeta> {
    let min_time = data.values().filter_map(|c| c.keys().next()).min()?;
    let max_time = data.values().filter_map(|c| c.keys().last()).max()? + 1;
    Some(BlockMeta {
        ulid: id,
        min_time: *min_time,
        max_time,
        stats: Default::default(),
        compaction: Compaction { level: 1, sources: vec![id], ..Compaction::default() },
        version: 1,
        thanos: None,
        other: Default::default(),
    })
}

fn insert(data: &mut BlockData, s: &SimSample) {
    data.entry(s.key).or_default().insert(s.t, s.v);
}

impl Process {
    pub(super) fn follow_storage(&mut self) {
        if !self.common.has_bucket {
            return self.follow_own_bucket();
        }
        if self.ticks % 5 == 1 {
            self.out.push(Effect::Bucket(Op::List, Tag::List));
        }
        if self.ticks % 7 == 2 {
            self.out.push(Effect::Bucket(Op::Logs, Tag::Logs));
        }
        if self.is_ready() || self.draining.is_some() {
            self.follow_cut();
        }
        if !self.is_ready() {
            return;
        }
        self.follow_copies();
        self.follow_recovery();
        if self.ticks.is_multiple_of(2) {
            self.follow_blocks();
        }
        let is_due = self.mono - self.shipped_at >= SHIP_MS && self.common.bug != Bug::NoArchive;
        if is_due && !self.shipping {
            self.ship();
        }
    }

    fn follow_own_bucket(&mut self) {
        if self.is_ready() || self.draining.is_some() {
            self.begin_cut();
        }
        if let Some(cut) = self.cutting.take() {
            self.add_block(cut.data.clone(), true);
            self.forget(|r| cut.data.get(&r.sample.key).is_some_and(|c| c.contains_key(&r.sample.t)));
        }
        self.apply_retention();
        if self.is_ready() {
            self.follow_copies();
        }
    }

    fn follow_cut(&mut self) {
        if self.cutting.is_none() && (self.ticks.is_multiple_of(3) || self.draining.is_some()) {
            self.begin_cut();
        }
        let seen = self.cutting.is_some() && self.peers_see();
        let Some(cut) = &mut self.cutting else { return };
        let (id, mono) = (cut.meta.ulid, self.mono);
        match cut.step {
            _ if cut.busy => {}
            CutStep::Data => {
                cut.busy = true;
                self.out.push(Effect::Bucket(Op::PutData(id, cut.data.clone()), Tag::Cut));
            }
            CutStep::Meta => {
                cut.busy = true;
                self.out.push(Effect::Bucket(Op::PutMeta(cut.meta.clone()), Tag::Cut));
            }
            CutStep::Visible if self.catalogue.blocks().contains_key(&id) => cut.step = CutStep::Peers(mono),
            CutStep::Visible => {}
            CutStep::Peers(since) if seen || mono - since > PEERS_MS => self.end_cut(),
            CutStep::Peers(_) => {}
        }
    }

    /// Starts a cut when its range is complete: no sample in it can be accepted any more.
    fn begin_cut(&mut self) {
        let min = self.head.values().filter_map(|c| c.keys().next()).min();
        let Some(start) = min.map(|t| t.div_euclid(RANGE_MS) * RANGE_MS) else { return };
        let end = start + RANGE_MS;
        let is_complete = self.wall >= end + WINDOW_MS && !self.is_clock_wrong;
        if is_complete {
            self.disk.refuse_before = self.disk.refuse_before.max(end);
        } else if self.draining.is_none() {
            return;
        }
        let mut data = BlockData::new();
        for (key, samples) in &self.head {
            let part: BTreeMap<Ms, f64> = samples.range(start..end).map(|(t, v)| (*t, *v)).collect();
            if !part.is_empty() {
                data.insert(*key, part);
            }
        }
        // The id depends on the WAL number. A node that lost its disk cuts the same range again, with other samples.
        let random = u128::from(self.disk.log) << 40 | u128::from(start as u64 & 0xff_ffff_ffff);
        // The rest of a range that a drain has cut becomes another block.
        let id = BlockId::from_parts(if is_complete { end } else { self.wall } as u64, random);
        if let Some(meta) = meta_of(id, &data) {
            let (meta, data) = (Arc::new(meta), Rc::new(data));
            self.cutting = Some(CutState { meta, data, step: CutStep::Data, busy: false });
        }
    }

    /// Whether all reachable peers report the same blocks in the bucket.
    pub(super) fn peers_see(&self) -> bool {
        let mine = self.catalogue.digest();
        self.view.members.values().all(|m| !m.can_answer() || m.record.catalogue == mine)
    }

    fn end_cut(&mut self) {
        let Some(cut) = self.cutting.take() else { return };
        self.disk.moved.push(cut.meta.ulid);
        if self.disk.moved.len() > MOVED_MAX {
            self.disk.moved.remove(0);
        }
        let gone = |key, t: Ms| cut.data.get(&key).is_some_and(|c: &BTreeMap<Ms, f64>| c.contains_key(&t));
        self.forget(|r| gone(r.sample.key, r.sample.t));
        let upto =
            self.disk.segments.iter().filter(|(_, max)| *max < cut.meta.max_time).map(|(n, _)| *n).max();
        if let Some(upto) = upto {
            // Segments are deleted only up to the first one that is still needed.
            let first_needed =
                self.disk.segments.iter().filter(|(_, max)| *max >= cut.meta.max_time).map(|(n, _)| *n).min();
            let upto = first_needed.map_or(upto, |n| upto.min(n.saturating_sub(1)));
            self.disk.segments.retain(|(n, _)| *n > upto);
            self.out.push(Effect::Bucket(Op::DropSegments(self.log_id(), upto), Tag::Forget));
        }
    }

    /// Drops records from the head and the WAL.
    fn forget(&mut self, gone: impl Fn(&WalRecord) -> bool) {
        let lost: Vec<SimSample> = self
            .disk
            .durable
            .iter()
            .chain(&self.disk.pending)
            .filter(|r| gone(r))
            .map(|r| r.sample)
            .collect();
        for s in &lost {
            if let Some(c) = self.head.get_mut(&s.key) {
                c.remove(&s.t);
            }
        }
        self.head.retain(|_, c| !c.is_empty());
        self.disk.forget(gone);
        self.out.extend(self.common.has_bucket.then_some(Effect::Note(NodeObservation::Forgets(lost))));
    }

    fn ship(&mut self) {
        let from = self.disk.shipped.1;
        let records: Vec<WalRecord> = self.disk.durable.iter().filter(|r| r.lsn >= from).copied().collect();
        if records.is_empty() {
            return;
        }
        self.shipping = true;
        let n = self.disk.shipped.0;
        self.out.push(Effect::Bucket(Op::Ship(self.log_id(), n, Rc::new(records)), Tag::Ship));
    }

    fn follow_blocks(&mut self) {
        let stores = self.ownership_view.ready_members(NodeRole::Store);
        let mut known = std::mem::take(&mut self.loading.owners);
        if known.0 != self.ownership_view.seq {
            known = (self.ownership_view.seq, BTreeMap::new());
        }
        for id in self.catalogue.blocks().keys().chain(self.loaded.keys()) {
            known.1.entry(*id).or_insert_with(|| block_owners(&stores, *id));
        }
        self.load_and_unload(&stores, &|id| known.1.get(&id).cloned().unwrap_or_default());
        self.loading.owners = known;
    }

    fn load_and_unload(&mut self, stores: &[Arc<Member>], owners_of: &dyn Fn(BlockId) -> Vec<Arc<Member>>) {
        let changed = self.ownership_view.seq ^ (self.catalogue.blocks().len() as u64) << 32;
        if self.loading.assigned_by != changed || !self.loading.under_way.is_empty() {
            self.loading.assigned_by = changed;
            for id in self.catalogue.blocks().keys() {
                let mine = owners_of(*id).iter().any(|m| m.name == self.common.names[self.me]);
                if mine && !self.loaded.contains_key(id) && self.loading.under_way.insert(*id) {
                    self.out.push(Effect::Bucket(Op::Get(*id), Tag::Load(*id)));
                }
            }
        }
        let early = self.common.bug == Bug::EarlyUnload;
        let settled = early || self.freeze.is_settled(ns(self.mono));
        if !settled {
            return;
        }
        let me = self.common.names[self.me].clone();
        let ids: BTreeSet<BlockId> = self.loaded.keys().copied().collect();
        if early {
            for m in stores.iter().filter(|m| m.name != me) {
                let all: Vec<BlockId> = ids.iter().copied().collect();
                self.unload.record_loaded(ns(self.mono), &m.name, m.generation, &all);
            }
        }
        for step in self.unload.update(ns(self.mono), &me, &ids, settled, owners_of) {
            match step {
                UnloadAction::AskOwner { node, blocks } => {
                    let to = self.index_of(&node.name);
                    self.send(to, Msg::WhichLoaded { blocks });
                }
                UnloadAction::Unload(id) => {
                    self.loaded.remove(&id);
                    self.out.push(Effect::Note(NodeObservation::Unloads(id)));
                }
            }
        }
    }

    pub(super) fn stored(&mut self, tag: Tag, done: Done) {
        match (tag, done) {
            (Tag::List, Done::Blocks(metas)) => self.listed(&metas),
            (Tag::Load(id), done) => {
                self.loading.under_way.remove(&id);
                self.loading.assigned_by = 0;
                if let Done::Data(Some(data)) = done {
                    self.loaded.insert(id, data);
                    self.out.push(Effect::Note(NodeObservation::Loads(id)));
                }
            }
            (Tag::Cut, done) => {
                let Some(cut) = &mut self.cutting else { return };
                cut.busy = false;
                cut.step = match (cut.step, matches!(done, Done::Ok)) {
                    (CutStep::Data, true) => CutStep::Meta,
                    (CutStep::Meta, true) => CutStep::Visible,
                    (step, _) => step,
                };
            }
            (Tag::Copy, done) => self.copy_stored(&done),
            (Tag::Ship, done) => {
                self.shipping = false;
                // After a lost response the bucket has the segment of the first attempt, with fewer records.
                if let Done::Segments(stored) = done
                    && let Some(last) = stored[0].last()
                {
                    let ((n, from), upto) = (self.disk.shipped, last.lsn + 1);
                    let records = self.disk.durable.iter().filter(|r| r.lsn >= from && r.lsn < upto);
                    let max = records.map(|r| r.sample.t).max().unwrap_or(0);
                    self.disk.segments.push((n, max));
                    self.disk.shipped = (n + 1, upto);
                    self.shipped_at = self.mono;
                }
            }
            (Tag::Logs, Done::Logs(logs)) => self.see_logs(&logs),
            (Tag::Decide(log, mine), done) => self.decided(&log, &mine, &done),
            (Tag::Recover, done) => self.continue_recovery(done),
            _ => {}
        }
    }

    pub(super) fn listed(&mut self, metas: &[Arc<BlockMeta>]) {
        self.catalogue_at = Some(self.mono);
        let same = self.catalogue.was_read()
            && metas.len() == self.catalogue.blocks().len()
            && metas.iter().all(|m| self.catalogue.blocks().contains_key(&m.ulid));
        if !same {
            let blocks = metas.iter().map(|m| (m.ulid, m.clone())).collect();
            let view = CatalogueView::new(blocks, BTreeMap::new());
            self.catalogue = Arc::new(view.with_archives(self.catalogue.archives().clone()));
        }
    }

    /// Tells queries which archived WALs have samples that they lack.
    fn see_unknown_logs(&mut self, logs: &[(WalId, ArchivedWalState)]) {
        let is_recovered = |seen: &ArchivedWalState| {
            let block = seen.commit.as_ref().and_then(RecoveryCommit::block_id);
            block.is_some_and(|id| self.catalogue.blocks().contains_key(&id))
        };
        let cluster = Some(ClusterId::of_name("sim"));
        let listed = logs.iter().filter(|(_, seen)| !is_recovered(seen)).filter_map(|(log, seen)| {
            Some(ListedWal {
                log: log.clone(),
                last_segment: seen.last_segment?,
                written_ms: self.wall,
                cluster,
            })
        });
        let listed: Vec<ListedWal> = listed.collect();
        let unknown = self.origins.update(&self.view, cluster, &listed, self.wall);
        let coverage = ArchiveCoverage { unknown, ..ArchiveCoverage::default() };
        if **self.catalogue.archives() != coverage {
            self.catalogue = Arc::new(self.catalogue.with_archives(Arc::new(coverage)));
        }
    }

    fn see_logs(&mut self, logs: &[(WalId, ArchivedWalState)]) {
        self.see_unknown_logs(logs);
        let me = self.name().to_owned();
        for (log, seen) in logs {
            if log.node == me && log.log == self.disk.log {
                self.see_own_log(log, seen);
            } else {
                self.see_other_log(log, seen, log.node == me);
            }
        }
    }

    fn see_own_log(&mut self, log: &WalId, seen: &ArchivedWalState) {
        match resume_action(log, self.generation, seen) {
            ResumeAction::Resume { term } => self.decide(log, term, RecoveryVerdict::Resumed),
            ResumeAction::Continue => {}
            ResumeAction::AcceptRecovery { .. } => {
                // Samples after the recovered range go to a new WAL. Writing all samples again is simpler, and
                // duplicates do no harm.
                self.disk.log = self.generation.max(self.disk.log + 1);
                self.disk.shipped = (0, 0);
                self.disk.segments.clear();
                self.cutting = None;
            }
        }
    }

    fn see_other_log(&mut self, log: &WalId, seen: &ArchivedWalState, mine: bool) {
        if let Some(id) = seen.commit.as_ref().and_then(RecoveryCommit::block_id)
            && !self.catalogue.blocks().contains_key(&id)
            && self.finishing.insert(id)
            && let Some(meta) = seen.commit.as_ref().and_then(|c| BlockMeta::parse(c.meta.as_bytes()).ok())
        {
            self.out.push(Effect::Bucket(Op::PutMeta(Arc::new(meta)), Tag::Forget));
        }
        if self.recovering.is_some() || self.deciding || !self.is_ready() {
            return;
        }
        let author = match &seen.last {
            Some((_, d)) if matches!(d.verdict, RecoveryVerdict::Recovered { .. }) => &d.by,
            _ => &log.node,
        };
        let is_author = *author == self.common.names[self.me];
        let alive = !mine && !is_author && self.view.members.get(author).is_some_and(|m| m.is_alive());
        // The nodes after the lost one, in their order.
        let count = self.common.names.len();
        let lost = self.common.names.iter().position(|name| name == author).unwrap_or(0);
        let rank = ((self.me + count - lost - 1) % count) as u64;
        // No other node can continue a WAL of this node that is not on its disk.
        let own = mine || is_author;
        let silence_ns =
            if self.origins.is_urgent(&self.view, log) { URGENT_SILENCE_NS } else { ns(SILENCE_MS) };
        let wait_ns = if own { 0 } else { silence_ns + rank % 2 * RANK_NS };
        match self.watch.update_with_wait(ns(self.mono), log, seen.clone(), alive, wait_ns) {
            Some(RecoveryAction::Recover { term, through }) => {
                self.decide(log, term, RecoveryVerdict::Recovered { through })
            }
            Some(RecoveryAction::FinishRecovery { through }) => self.recover(log.clone(), through),
            None => {}
        }
    }

    fn decide(&mut self, log: &WalId, term: u64, verdict: RecoveryVerdict) {
        let mine = RecoveryDecision {
            verdict,
            by: self.name().to_owned(),
            generation: self.generation,
            cluster: None,
        };
        self.deciding = true;
        self.out.push(Effect::Bucket(
            Op::Decide(log.clone(), term, mine.clone()),
            Tag::Decide(log.clone(), mine),
        ));
    }

    fn decided(&mut self, log: &WalId, mine: &RecoveryDecision, done: &Done) {
        self.deciding = false;
        let Done::Created(created) = done else { return };
        if let (DecisionOutcome::Won, RecoveryVerdict::Recovered { through }) =
            (decide_outcome(mine, created), &mine.verdict)
        {
            debug_assert!(!matches!(created, CreateResult::Absent));
            self.recover(log.clone(), *through);
        }
    }

    fn recover(&mut self, log: WalId, through: u64) {
        if self.recovering.is_none() {
            self.recovering =
                Some(RecoveryProgress { log, through, block: None, stored: false, busy: false });
        }
    }

    fn follow_recovery(&mut self) {
        let Some(a) = &mut self.recovering else { return };
        if a.busy {
            return;
        }
        a.busy = true;
        let op = match &a.block {
            None => Op::Segments(a.log.clone(), a.through),
            Some((meta, data)) if !a.stored => Op::PutData(meta.ulid, data.clone()),
            Some((meta, _)) => {
                let text = String::from_utf8_lossy(&meta.to_json()).into_owned();
                let by = self.common.names[self.me].clone();
                Op::Commit(
                    a.log.clone(),
                    RecoveryCommit { block: Some(meta.ulid.to_string()), meta: text, by },
                )
            }
        };
        self.out.push(Effect::Bucket(op, Tag::Recover));
    }

    fn continue_recovery(&mut self, done: Done) {
        let id = BlockId::from_parts(self.wall as u64, u128::from(self.rng.next_number()));
        let Some(a) = &mut self.recovering else { return };
        a.busy = false;
        match done {
            Done::Segments(segments) => {
                let mut data = BlockData::new();
                segments.iter().flat_map(|s| s.iter()).for_each(|r| insert(&mut data, &r.sample));
                match meta_of(id, &data) {
                    Some(meta) => a.block = Some((Arc::new(meta), Rc::new(data))),
                    None => self.recovering = None,
                }
            }
            Done::Ok => a.stored = true,
            Done::Committed(commit) => {
                let mine = a.block.as_ref().map(|(m, _)| m.clone());
                // The block that was not committed never gets a `meta.json`, so it is never visible.
                if let Some(meta) = mine.filter(|m| commit.block_id() == Some(m.ulid)) {
                    self.out.push(Effect::Bucket(Op::PutMeta(meta), Tag::Forget));
                }
                self.recovering = None;
            }
            _ => {}
        }
    }
}
