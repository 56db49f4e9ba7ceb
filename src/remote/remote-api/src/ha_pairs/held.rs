//! The samples of one HA pair that wait whether another sender covers them, and when they have waited enough. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use super::coverage::Position;
use super::election::{Election, SampleKey, sender_id};
use crate::batch::{PushBatch, PushSeries};

/// A batch is copied when less than this part of it waits, so that a slow series does not keep whole requests.
const COMPACT_DIVISOR: usize = 8;

#[derive(Debug)]
struct HeldBatch {
    replica: String,
    batch: Arc<PushBatch>,
    /// The samples that still wait, ascending.
    keys: Vec<SampleKey>,
    since_ms: i64,
    bytes: usize,
}

impl HeldBatch {
    fn measure(&mut self) {
        if self.keys.len() < self.batch.samples.len() / COMPACT_DIVISOR {
            let mut part = self.batch.subset(&Vec::from_iter(self.keys.iter().map(|key| key.number)), &[]);
            part.series.iter_mut().for_each(|s| *s = PushSeries::new(s.labels().clone(), s.samples.clone()));
            (self.keys, self.bytes) = (SampleKey::all(&part), 0);
            self.batch = Arc::new(part);
        }
        if self.bytes == 0 {
            self.bytes = self.batch.memory_bytes() + size_of_val(&self.keys[..]);
        }
    }
}

/// Held batches in the order of their arrival. Times with `_ms` are monotonic.
#[derive(Debug, Default)]
pub struct HeldSamples(Vec<HeldBatch>);

impl HeldSamples {
    /// Their memory.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|held| held.bytes).sum()
    }

    /// Their number.
    pub fn count(&self) -> usize {
        self.0.iter().map(|held| held.keys.len()).sum()
    }

    /// Their keys.
    pub fn keys(&self) -> Vec<SampleKey> {
        self.0.iter().flat_map(|held| &held.keys).copied().collect()
    }

    /// Their senders.
    pub fn replicas(&self) -> BTreeSet<String> {
        self.0.iter().map(|held| held.replica.clone()).collect()
    }

    /// Holds some samples of a batch.
    pub fn hold(&mut self, replica: &str, batch: Arc<PushBatch>, keys: Vec<SampleKey>, now_ms: i64) {
        let mut held = HeldBatch { replica: replica.to_owned(), batch, keys, since_ms: now_ms, bytes: 0 };
        held.measure();
        self.0.push(held);
    }

    /// Forgets the ascending samples that `review` has returned for a batch.
    pub fn release(&mut self, batch: &Arc<PushBatch>, keys: &[SampleKey]) {
        for held in self.0.iter_mut().filter(|held| Arc::ptr_eq(&held.batch, batch)) {
            held.keys.retain(|key| keys.binary_search_by_key(&key.number, |key| key.number).is_err());
        }
        self.0.retain(|held| !held.keys.is_empty());
    }

    /// Forgets the covered samples of a sender. Returns those that must be stored now, in their order.
    pub fn review(
        &mut self,
        replica: &str,
        election: &Election,
        now_ms: i64,
    ) -> Vec<(Arc<PushBatch>, Vec<SampleKey>)> {
        let (sender, mut due, mut overdue) = (sender_id(replica), HashSet::new(), HashMap::new());
        for held in self.0.iter_mut().filter(|held| held.replica == replica) {
            let decision = election.decide(replica, &held.keys, now_ms);
            let late_ms = (now_ms - held.since_ms).max(election.silent_ms(now_ms)) - election.timeout_ms;
            due.extend(decision.store.iter().map(|key| key.series));
            for key in &decision.hold {
                // With an interval above the timeout, each sample waits that long. So one alone proves nothing.
                let may_be_covered = || {
                    election.coverage(key.series).is_some_and(|coverage| {
                        coverage.position(sender, key.t) == Position::JustAfter
                            && late_ms - election.timeout_ms < coverage.interval_ms()
                    })
                };
                if overdue.get(&key.series).is_some_and(|t| *t != key.t)
                    || (late_ms >= 0 && !may_be_covered())
                {
                    due.insert(key.series);
                } else if late_ms >= 0 {
                    overdue.insert(key.series, key.t);
                }
            }
            held.keys = [decision.store, decision.hold].concat();
            held.keys.sort_by_key(|key| key.number);
            held.measure();
        }
        self.0.retain(|held| !held.keys.is_empty());
        let part = |held: &HeldBatch| {
            let keys = Vec::from_iter(held.keys.iter().copied().filter(|key| due.contains(&key.series)));
            (!keys.is_empty()).then(|| (held.batch.clone(), keys))
        };
        self.0.iter().filter(|held| held.replica == replica).filter_map(part).collect()
    }
}
