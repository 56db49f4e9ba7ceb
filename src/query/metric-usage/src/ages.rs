//! How far back each dashboard has read each selector, for the preview of a retention.
//!
//! Lists merge in any order. A full one loses the older half of the entries of its largest tenant.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::RESOLUTION_MS;

const ENTRIES_MAX: usize = 4000;
/// An age counts for this long, milliseconds.
const KEPT_MS: i64 = 30 * 86_400_000;

/// The oldest sample that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ReadAge {
    /// Its age then, in whole hours of milliseconds.
    pub age_ms: i64,
    /// When, Unix milliseconds.
    pub at_ms: i64,
}

/// By tenant, then by dashboard and selector with a line break between them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAges(BTreeMap<String, BTreeMap<String, ReadAge>>);

impl ReadAges {
    /// Dashboard, selector and age in milliseconds of the recent reads of a tenant. The dashboard may be empty.
    pub fn of(&self, tenant: &str, now_ms: i64) -> impl Iterator<Item = (&str, &str, i64)> {
        let recent =
            self.0.get(tenant).into_iter().flatten().filter(move |(_, read)| now_ms - read.at_ms < KEPT_MS);
        recent.filter_map(|(key, read)| {
            key.split_once('\n').map(|(dashboard, selector)| (dashboard, selector, read.age_ms))
        })
    }

    pub(crate) fn is_new(&self, tenant: &str, key: &str, read: ReadAge) -> bool {
        self.0.get(tenant).and_then(|all| all.get(key)).is_none_or(|known| {
            let later_ms = read.at_ms.saturating_sub(known.at_ms);
            match read.age_ms.cmp(&known.age_ms) {
                std::cmp::Ordering::Greater => later_ms > -KEPT_MS,
                std::cmp::Ordering::Equal => later_ms >= RESOLUTION_MS,
                std::cmp::Ordering::Less => later_ms >= KEPT_MS,
            }
        })
    }

    /// Returns whether anything has changed.
    pub(crate) fn insert(&mut self, tenant: &str, key: &str, read: ReadAge) -> bool {
        let is_new = self.is_new(tenant, key, read);
        if is_new {
            self.0.entry(tenant.to_owned()).or_default().insert(key.to_owned(), read);
        }
        is_new
    }

    /// Of the ages that still count, the largest wins. Returns whether anything has changed.
    pub(crate) fn merge(&mut self, other: &Self, now_ms: i64) -> bool {
        let counts = |read: &ReadAge| now_ms - read.at_ms < KEPT_MS;
        let mut has_changed = false;
        for (tenant, all) in &other.0 {
            for (key, read) in all.iter().filter(|(_, read)| counts(read)) {
                let known = self.0.entry(tenant.clone()).or_default();
                if known.get(key).is_none_or(|known| known < read || !counts(known)) {
                    known.insert(key.clone(), *read);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Returns whether anything was forgotten.
    pub(crate) fn limit(&mut self) -> bool {
        let mut has_changed = false;
        while self.0.values().map(BTreeMap::len).sum::<usize>() > ENTRIES_MAX
            && let Some(largest) = self.0.values_mut().max_by_key(|all| all.len())
        {
            let mut entries = Vec::from_iter(std::mem::take(largest));
            entries.sort_by_key(|(_, read)| read.at_ms);
            largest.extend(entries.split_off(entries.len().div_ceil(2)));
            self.0.retain(|_, all| !all.is_empty());
            has_changed = true;
        }
        has_changed
    }

    pub(crate) fn part(&self, tenant: Option<&str>) -> Self {
        Self(
            self.0
                .iter()
                .filter(|(key, _)| tenant.is_none_or(|t| *key == t))
                .map(|(key, all)| (key.clone(), all.clone()))
                .collect(),
        )
    }
}
