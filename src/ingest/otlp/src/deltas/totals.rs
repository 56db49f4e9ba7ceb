//! The totals and the locks that one node holds. Pure: the caller passes the time.
//!
//! Bounds: a total is forgotten after `IDLE_NS` without a delta, and all totals take at most twice `BYTES_MAX`.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::translate::histogram::SparseHistogram;

/// A lock runs out after this time unless it is renewed.
pub(super) const LOCK_NS: u64 = 4_000_000_000;
const IDLE_NS: u64 = 3_600_000_000_000;
const SWEEP_INTERVAL_NS: u64 = 60_000_000_000;
/// Beyond this memory, only tenants with less than `SMALL_TENANT_BYTES` get further totals.
const BYTES_MAX: usize = 128 << 20;
const SMALL_TENANT_BYTES: usize = BYTES_MAX / 32;

/// The value of a delta or of a total.
#[derive(Clone, Debug, PartialEq, Hash, Serialize, Deserialize)]
pub(crate) enum Amount {
    /// The bits of a number, because JSON has no NaN.
    Float(u64),
    Histogram(SparseHistogram),
}

impl Amount {
    pub fn float(v: f64) -> Self {
        Self::Float(v.to_bits())
    }

    /// Adds an amount of the same kind. Any other replaces this one.
    pub fn add(&mut self, more: Self) {
        match (self, more) {
            (Self::Float(sum), Self::Float(more)) => {
                *sum = (f64::from_bits(*sum) + f64::from_bits(more)).to_bits()
            }
            (Self::Histogram(sum), Self::Histogram(more)) => sum.add(more),
            (sum, other) => *sum = other,
        }
    }

    pub fn buckets(&self) -> usize {
        if let Self::Histogram(histogram) = self { histogram.buckets() } else { 0 }
    }
}

/// What was counted from `start_ms` to `t_ns`: one delta, or the sum of all deltas of a series.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Total {
    pub start_ms: i64,
    pub t_ns: u64,
    pub amount: Amount,
    /// Tells a repetition of the last delta from another one with its time; 0 if unknown.
    pub digest: u64,
}

impl Total {
    /// The time of its sample.
    pub fn t_ms(&self) -> i64 {
        (self.t_ns / 1_000_000) as i64
    }

    /// Memory in a table, with its spare room.
    pub fn bytes(&self) -> usize {
        2 * size_of::<(u64, Self, u64)>() + self.amount.buckets() * size_of::<(i64, u64)>()
    }

    /// Adds a later delta. Any other has been added before, or comes too late.
    pub fn add(&mut self, delta: Self) {
        if delta.t_ns > self.t_ns {
            (self.t_ns, self.digest) = (delta.t_ns, delta.digest);
            self.amount.add(delta.amount);
        }
    }
}

/// The end of a lock, or a part of it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unlock {
    pub token: u64,
    /// The new total of each key that has changed; `None` if only the storage knows it.
    pub totals: Vec<(u64, Option<Total>)>,
    pub is_last: bool,
}

struct Lock {
    tenant: String,
    keys: HashSet<u64>,
    renewed_ns: u64,
}

#[derive(Default)]
struct TenantTotals {
    /// Each with the time of its last change.
    by_key: HashMap<u64, (Total, u64)>,
    locked: HashSet<u64>,
    bytes: usize,
}

/// The totals of all tenants.
#[derive(Default)]
pub(crate) struct TotalTable {
    tenants: HashMap<String, TenantTotals>,
    bytes: usize,
    swept_ns: u64,
    /// By token. There is one for each request in progress.
    locks: HashMap<u64, Lock>,
}

impl TotalTable {
    /// Renews a lock and adds keys to it. Returns their totals; `None` if another lock has one of them.
    pub fn lock(
        &mut self,
        tenant: &str,
        token: u64,
        keys: &[u64],
        now_ns: u64,
    ) -> Option<Vec<Option<Total>>> {
        self.forget_idle(now_ns);
        let own = self.tenants.entry(tenant.to_owned()).or_default();
        let new = || Lock { tenant: tenant.to_owned(), keys: HashSet::new(), renewed_ns: now_ns };
        let lock = self.locks.entry(token).or_insert_with(new);
        if keys.iter().any(|key| own.locked.contains(key) && !lock.keys.contains(key)) {
            return None;
        }
        lock.renewed_ns = now_ns;
        lock.keys.extend(keys);
        own.locked.extend(keys);
        Some(keys.iter().map(|key| own.by_key.get(key).map(|(total, _)| total.clone())).collect())
    }

    /// Takes the totals of the keys that the lock still has.
    pub fn unlock(&mut self, Unlock { token, mut totals, is_last }: Unlock, now_ns: u64) {
        let Some(lock) = self.locks.remove(&token) else { return };
        totals.retain(|(key, _)| lock.keys.contains(key));
        self.forget(&lock.tenant, totals.iter().map(|(key, _)| *key));
        self.insert(&lock.tenant, totals.into_iter().filter_map(|(key, total)| Some((key, total?))), now_ns);
        if is_last {
            self.end(&lock);
        } else {
            self.locks.insert(token, Lock { renewed_ns: now_ns, ..lock });
        }
    }

    fn end(&mut self, lock: &Lock) {
        let Some(own) = self.tenants.get_mut(&lock.tenant) else { return };
        for key in &lock.keys {
            own.locked.remove(key);
        }
    }

    fn forget(&mut self, tenant: &str, keys: impl Iterator<Item = u64>) {
        let Some(own) = self.tenants.get_mut(tenant) else { return };
        let bytes: usize =
            keys.filter_map(|key| own.by_key.remove(&key)).map(|(total, _)| total.bytes()).sum();
        (own.bytes, self.bytes) = (own.bytes - bytes, self.bytes - bytes);
    }

    /// Adds totals of keys that have none. One for which there is no room is read from the storage instead.
    fn insert(&mut self, tenant: &str, totals: impl Iterator<Item = (u64, Total)>, now_ns: u64) {
        self.forget_idle(now_ns);
        let own = self.tenants.entry(tenant.to_owned()).or_default();
        for (key, total) in totals {
            let max = if own.bytes < SMALL_TENANT_BYTES { 2 * BYTES_MAX } else { BYTES_MAX };
            let bytes = total.bytes();
            if self.bytes < max
                && self.bytes + bytes <= 2 * BYTES_MAX
                && let Entry::Vacant(entry) = own.by_key.entry(key)
            {
                entry.insert((total, now_ns));
                (own.bytes, self.bytes) = (own.bytes + bytes, self.bytes + bytes);
            }
        }
    }

    /// Number of totals.
    pub fn count(&mut self, now_ns: u64) -> usize {
        self.forget_idle(now_ns);
        self.tenants.values().map(|own| own.by_key.len()).sum()
    }

    fn forget_idle(&mut self, now_ns: u64) {
        let run_out = self.locks.extract_if(|_, lock| now_ns.saturating_sub(lock.renewed_ns) >= LOCK_NS);
        for (_, lock) in Vec::from_iter(run_out) {
            self.forget(&lock.tenant, lock.keys.iter().copied());
            self.end(&lock);
        }
        if now_ns.saturating_sub(self.swept_ns) < SWEEP_INTERVAL_NS {
            return;
        }
        self.tenants.retain(|_, own| {
            own.by_key.retain(|_, (_, changed_ns)| now_ns.saturating_sub(*changed_ns) < IDLE_NS);
            own.bytes = own.by_key.values().map(|(total, _)| total.bytes()).sum();
            !own.by_key.is_empty() || !own.locked.is_empty()
        });
        (self.bytes, self.swept_ns) = (self.tenants.values().map(|own| own.bytes).sum(), now_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total(t_ns: u64) -> Total {
        Total { start_ms: 0, t_ns, amount: Amount::float(1.0), digest: 0 }
    }

    /// Leaves a total with the table. Returns whether the table has kept it.
    fn add(table: &mut TotalTable, tenant: &str, key: u64, t_ns: u64) -> bool {
        table.lock(tenant, 1, &[key], t_ns).unwrap();
        table.unlock(Unlock { token: 1, totals: vec![(key, Some(total(t_ns)))], is_last: true }, t_ns);
        table.tenants[tenant].by_key.get(&key).is_some_and(|(kept, _)| kept.t_ns == t_ns)
    }

    #[test]
    fn a_lock_excludes_others_and_takes_its_totals_along_when_it_runs_out() {
        let table = &mut TotalTable::default();
        let total = total(1);
        let unlock = |token| Unlock { token, totals: vec![(7, Some(total.clone()))], is_last: true };
        assert_eq!([table.lock("", 1, &[7], 0), table.lock("", 2, &[8, 7], 0)], [Some(vec![None]), None]);
        table.unlock(unlock(1), 0);
        assert_eq!(table.lock("", 3, &[7], 0), Some(vec![Some(total.clone())]));
        table.lock("", 3, &[], 1);
        assert_eq!(table.lock("", 4, &[7], LOCK_NS), None);
        assert_eq!(table.lock("", 4, &[7], LOCK_NS + 1), Some(vec![None]));
        table.unlock(unlock(3), LOCK_NS + 1);
        assert_eq!((table.count(LOCK_NS + 1), table.bytes), (0, 0));
    }

    #[test]
    fn totals_are_apart_by_tenant_and_have_bounds() {
        let table = &mut TotalTable::default();
        assert!(add(table, "a", 0, 1) && add(table, "b", 0, 2));
        assert_eq!(table.count(2), 2);
        (table.bytes, table.tenants.get_mut("a").unwrap().bytes) = (BYTES_MAX, BYTES_MAX);
        assert_eq!(
            [add(table, "a", 1, 3), add(table, "a", 0, 3), add(table, "b", 1, 3)],
            [false, true, true]
        );
        assert_eq!((table.count(IDLE_NS), add(table, "a", 0, 2 * IDLE_NS), table.count(0)), (3, true, 1));
    }
}
