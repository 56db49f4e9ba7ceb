//! A node without a shared bucket in the simulation: its blocks are on its disk, and it copies them to its peers.
//!
//! Real code: the ledger of blocks, the comparison of samples, the count of holders, the plan for declared ranges, and
//! the choice of the retention. A copy is followed by another comparison, until no sample has too few holders.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block_copies::Holdings;
use koios_block_copies::holders::Comparison;
use koios_cluster::{Member, TimeRange};
use koios_cluster_config::setting_choice::{SettingState, ValueSource, keeps};
use koios_compact::series_holdings::SeriesBatch;
use koios_config::cluster_settings::{CLUSTER_SETTINGS, ClusterSetting, RETENTION};
use koios_model::BlockId;
use koios_node_storage::block_ledger::BlockCopies;
use serde_json::json;

use super::comparison::ranked;
use super::node::{Bug, Process};
use super::storage::meta_of;
use super::types::{BlockData, Ms, Msg};

/// Longest wait for the answers of peers.
const ANSWER_MS: Ms = 3_000;

/// Why samples are compared.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// A part of the head in a declared range.
    Head(TimeRange),
    /// A block in a declared range.
    Declared(BlockId),
    /// A block that waits in the ledger.
    Ledger(BlockId),
}

/// The comparison in progress.
#[derive(Debug)]
pub struct Placing {
    id: u64,
    purpose: Purpose,
    data: Rc<BlockData>,
    batch: Rc<SeriesBatch>,
    series: Vec<u32>,
    nodes: Vec<Arc<Member>>,
    answers: Vec<Option<Holdings>>,
    begun: Ms,
}

fn retention_setting() -> &'static ClusterSetting {
    CLUSTER_SETTINGS.iter().find(|s| s.name == RETENTION).expect("BUG: no setting for the retention")
}

impl Process {
    /// Puts samples into the own bucket. `is_expected`: another node had them a moment ago.
    pub(super) fn add_block(&mut self, data: Rc<BlockData>, is_expected: bool) -> Option<BlockId> {
        let id = BlockId::from_parts(self.wall as u64, u128::from(self.rng.next_number()));
        let meta = Arc::new(meta_of(id, &data)?);
        if is_expected {
            self.disk.ledger().expect(&meta);
        }
        self.disk.blocks.insert(id, (meta, data));
        self.list_own_blocks();
        Some(id)
    }

    /// Imports history.
    pub fn import(&mut self, data: BlockData) {
        let id = self.add_block(Rc::new(data), false);
        if let Some(id) = id.filter(|_| self.common.bug == Bug::ImportCountsAsCopied) {
            self.disk.ledger().set(id, BlockCopies::Compared);
        }
    }

    pub(super) fn list_own_blocks(&mut self) {
        self.loaded = self.disk.blocks.iter().map(|(id, (_, data))| (*id, data.clone())).collect();
        let metas: Vec<Arc<BlockMeta>> = self.disk.blocks.values().map(|(meta, _)| meta.clone()).collect();
        self.listed(&metas);
        self.disk.ledger().update(&self.catalogue, self.wall);
    }

    /// The first node has a retention of a year. The others have none of their own, and follow.
    pub(super) fn retention(&self) -> SettingState {
        let (source, time) =
            if self.me == 0 { (ValueSource::Own, "1y") } else { (ValueSource::Default, "15d") };
        let configured = || SettingState { source, value: json!({ "time": time }), changed_ms: 0 };
        self.disk.retention.clone().unwrap_or_else(configured)
    }

    pub(super) fn follow_retention(&mut self, of_peer: &SettingState) {
        if self.common.bug != Bug::RetentionOfNode {
            let followed =
                self.retention().follow(retention_setting(), &[of_peer], json!({ "time": "15d" }), false);
            self.disk.retention = Some(followed);
        }
    }

    /// Tells the peers the retention, and applies it each minute.
    pub(super) fn apply_retention(&mut self) {
        if self.ticks % 10 == 1 {
            for to in 0..self.common.names.len() {
                self.send(to, Msg::Retention(self.retention()));
            }
        }
        if self.ticks.is_multiple_of(60) {
            let kept_ms =
                keeps(retention_setting(), &self.retention().value).map_or(0, |kept| kept[0] as i64);
            let is_old = |meta: &BlockMeta| meta.max_time < self.wall - kept_ms;
            let old =
                Vec::from_iter(self.disk.blocks.values().filter(|(m, _)| is_old(m)).map(|(m, _)| m.ulid));
            self.disk.ledger().retire(&old);
            self.disk.blocks.retain(|id, _| !old.contains(id));
            self.list_own_blocks();
        }
    }

    /// Declares the time of the disks that peers have lost, as the removal of a node does.
    pub(super) fn declare_lost_disks(&mut self) {
        for m in self.view.clone().peers().filter(|m| m.is_ready()) {
            for hole in &m.record.head.holes {
                if self.disk.taken_over.insert((m.record.born, hole.from, hole.until)) {
                    self.unreplicated.add_range(hole.from, hole.until);
                    self.copying = Default::default();
                }
            }
        }
    }

    /// Begins with a block that waits in the ledger. Returns whether there is one.
    pub(super) fn compare_next_block(&mut self) -> bool {
        let are_all_here = self.view.members.values().all(|m| m.is_ready());
        let waits = |copies| copies == BlockCopies::Single || copies == BlockCopies::Expected && are_all_here;
        let next = self
            .disk
            .ledger()
            .blocks()
            .filter(|(_, copies)| waits(*copies))
            .min_by_key(|(_, copies)| *copies);
        let Some(id) = next.map(|(meta, _)| meta.ulid) else { return false };
        self.begin_placing(Purpose::Ledger(id), self.loaded[&id].clone());
        true
    }

    pub(super) fn begin_placing(&mut self, purpose: Purpose, data: Rc<BlockData>) {
        let (mut batch, mut series) = (SeriesBatch::default(), Vec::new());
        for one in BTreeSet::from_iter(data.keys().map(|key| key.0)) {
            series.extend(batch.add(one.into(), &ranked(&data, one, Ms::MIN)).then_some(u32::from(one)));
        }
        let nodes = Vec::from_iter(self.view.peers().filter(|m| m.is_ready()).cloned());
        let (id, batch, answers) = (self.fresh_id(), Rc::new(batch), vec![None; nodes.len()]);
        for node in &nodes {
            self.send(self.index_of(&node.name), Msg::WhichLacking { id, batch: batch.clone() });
        }
        self.copying.placing =
            Some(Placing { id, purpose, data, batch, series, nodes, answers, begun: self.mono });
    }

    pub(super) fn block_answered(&mut self, from: usize, id: u64, holdings: Holdings) {
        let Some(placing) = self.copying.placing.as_mut().filter(|placing| placing.id == id) else { return };
        if let Some(at) = placing.nodes.iter().position(|m| m.name == self.common.names[from]) {
            placing.answers[at] = Some(holdings);
        }
    }

    /// Sends what is lacking once the answers are there. If nothing is, the comparison is done.
    pub(super) fn follow_placing(&mut self) {
        let is_over =
            |p: &mut Placing| p.answers.iter().all(Option::is_some) || self.mono - p.begun > ANSWER_MS;
        let Some(mut p) = self.copying.placing.take_if(is_over) else { return };
        // A copy counts only when its holder has published that it has data of that time.
        let first = p.batch.times().map_or(Ms::MAX, |times| times.0);
        let is_published = |m: &Member| m.record.may_hold_from().is_some_and(|t| t <= first);
        let is_early = |(m, answer): (&Arc<Member>, &Option<Holdings>)| {
            !is_published(m) && answer.iter().flatten().any(Option::is_some)
        };
        if p.nodes.iter().zip(&p.answers).any(is_early) {
            return self.begin_placing(p.purpose, p.data);
        }
        (p.nodes, p.answers) =
            p.nodes.into_iter().zip(p.answers).filter(|(_, answer)| answer.is_some()).unzip();
        let Some(me) = self.view.local_member().cloned() else { return };
        let mut comparison = Comparison::new(&p.nodes, Some(&me));
        for (at, number) in p.series.iter().enumerate() {
            comparison.add_series(&p.batch, (at, *number), &p.answers);
        }
        if comparison.needy.is_empty() {
            return self.end_placing(p.purpose, p.batch.times(), comparison.is_zone_safe);
        }
        if let (Purpose::Ledger(id), true) = (p.purpose, comparison.has_single_copies()) {
            self.disk.ledger().set(id, BlockCopies::Single);
        }
        let helps = |m: &&Arc<Member>| comparison.needy.iter().any(|holders| holders.needs(m));
        if let Some(to) = p.nodes.iter().filter(helps).min_by_key(|m| m.record.zone == me.record.zone) {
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
        }
    }

    fn end_placing(&mut self, purpose: Purpose, times: Option<(Ms, Ms)>, is_zone_safe: bool) {
        match purpose {
            Purpose::Head(part) => self.copying.pass.head = Some(part),
            Purpose::Declared(id) => _ = self.copying.pass.blocks.insert(id),
            Purpose::Ledger(id) => self.disk.ledger().set(id, BlockCopies::Compared),
        }
        if let Some((from, until)) = times.filter(|_| !is_zone_safe) {
            self.zone_unreplicated.add_range(from, until);
            self.copying.is_in_one_zone = true;
        }
    }
}
