//! The simulated bucket: blocks, archived WALs and recovery decisions, with latency, outages, lost replies and outdated
//! lists.
//!
//! Each key has one history: create-if-absent has exactly one winner, however slow or duplicated the requests are. A
//! request takes effect at one moment. The response comes later, or is lost (`Done::Failed`), and a failure says
//! nothing about whether the request took effect. A 409 without a conflicting object is a failure without an effect.
//! Lists may be outdated; reads of a key are not.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_placement::wal_recovery::{
    ArchivedWalState, CreateResult, RecoveryCommit, RecoveryDecision, WalId,
};

use super::types::{BlockData, Done, Ms, Op, SimSample, WalRecord};

/// An archived WAL.
#[derive(Clone, Debug, Default)]
pub struct SimWal {
    /// Archived segments by number.
    pub segments: BTreeMap<u64, Rc<Vec<WalRecord>>>,
    /// Decisions by number.
    pub decisions: Vec<RecoveryDecision>,
    /// The committed block of the recovered range.
    pub commit: Option<RecoveryCommit>,
}

/// Content of the bucket, and its current faults.
#[derive(Clone, Debug, Default)]
pub struct SimBucket {
    data: BTreeMap<BlockId, Rc<BlockData>>,
    metas: BTreeMap<BlockId, Arc<BlockMeta>>,
    logs: BTreeMap<WalId, SimWal>,
    list: Rc<Vec<Arc<BlockMeta>>>,
    stale: Option<Rc<Vec<Arc<BlockMeta>>>>,
    /// Whether the bucket does not answer.
    pub down: bool,
    /// Lost replies in percent.
    pub lost_replies: u64,
    /// Requests that are refused without a reason, in percent.
    pub conflicts: u64,
    /// Outdated lists in percent.
    pub stale_lists: u64,
    /// How many times longer requests take.
    pub slow: i64,
}

impl SimBucket {
    /// Makes `stale` lists show the current state until this is called with `false`.
    pub fn freeze_list(&mut self, freeze: bool) {
        self.stale = freeze.then(|| self.list.clone());
    }

    /// Executes a request. `stale` returns an outdated list, if there is one at the moment.
    pub fn apply(&mut self, op: Op, stale: bool) -> Done {
        match op {
            Op::List => match &self.stale {
                Some(old) if stale => Done::Blocks(old.clone()),
                _ => Done::Blocks(self.list.clone()),
            },
            Op::Get(id) => Done::Data(self.data.get(&id).filter(|_| self.metas.contains_key(&id)).cloned()),
            Op::PutData(id, data) => {
                self.data.insert(id, data);
                Done::Ok
            }
            Op::PutMeta(meta) => {
                assert!(self.data.contains_key(&meta.ulid), "BUG: meta.json of a block without data");
                if self.metas.insert(meta.ulid, meta).is_none() {
                    self.list = Rc::new(self.metas.values().cloned().collect());
                }
                Done::Ok
            }
            Op::Ship(log, n, records) => Done::Segments(vec![
                self.logs.entry(log).or_default().segments.entry(n).or_insert(records).clone(),
            ]),
            Op::DropSegments(log, upto) => {
                if let Some(l) = self.logs.get_mut(&log) {
                    l.segments.retain(|n, _| *n > upto);
                }
                Done::Ok
            }
            Op::Logs => Done::Logs(Rc::new(self.logs.iter().map(|(id, l)| (id.clone(), l.seen())).collect())),
            Op::Segments(log, upto) => {
                let segments = self.logs.get(&log).map(|l| &l.segments);
                Done::Segments(
                    segments.into_iter().flat_map(|s| s.range(..=upto)).map(|(_, r)| r.clone()).collect(),
                )
            }
            Op::Decide(log, term, mine) => {
                let chain = &mut self.logs.entry(log).or_default().decisions;
                if chain.len() as u64 == term {
                    chain.push(mine);
                    return Done::Created(CreateResult::Won);
                }
                Done::Created(
                    chain.get(term as usize).cloned().map_or(CreateResult::Absent, CreateResult::Holds),
                )
            }
            Op::Commit(log, mine) => {
                Done::Committed(self.logs.entry(log).or_default().commit.get_or_insert(mine).clone())
            }
        }
    }

    /// Whether a committed block contains the sample.
    pub fn holds(&self, s: &SimSample) -> bool {
        self.metas.values().any(|m| {
            let range = m.min_time <= s.t && s.t < m.max_time;
            range && self.data[&m.ulid].get(&s.key).is_some_and(|c| c.contains_key(&s.t))
        })
    }

    /// Series and times of all samples in archived WALs.
    pub fn archived(&self) -> BTreeSet<(u16, Ms)> {
        let records = self.logs.values().flat_map(|l| l.segments.values()).flat_map(|s| s.iter());
        records.map(|r| (r.sample.key.0, r.sample.t)).collect()
    }

    /// Number of visible blocks, and of WALs that were recovered into blocks.
    pub fn counts(&self) -> (u64, u64) {
        let recovered = self.logs.values().filter(|l| l.commit.is_some()).count();
        (self.metas.len() as u64, recovered as u64)
    }
}

impl SimWal {
    fn seen(&self) -> ArchivedWalState {
        let last = self.decisions.last().map(|d| (self.decisions.len() as u64 - 1, d.clone()));
        ArchivedWalState {
            last_segment: self.segments.keys().last().copied(),
            last,
            commit: self.commit.clone(),
        }
    }
}
