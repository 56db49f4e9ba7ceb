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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
        if !self.is_new(tenant, key, read) {
            return false;
        }
        self.0.entry(tenant.to_owned()).or_default().insert(key.to_owned(), read);
        if self.0.values().map(BTreeMap::len).sum::<usize>() > ENTRIES_MAX
            && let Some(largest) = self.0.values_mut().max_by_key(|all| all.len())
        {
            let mut entries = Vec::from_iter(std::mem::take(largest));
            entries.sort_by_key(|(_, read)| read.at_ms);
            largest.extend(entries.split_off(entries.len().div_ceil(2)));
            self.0.retain(|_, all| !all.is_empty());
        }
        true
    }

    pub(crate) fn merge(&mut self, other: &Self) -> bool {
        let all =
            other.0.iter().flat_map(|(tenant, all)| all.iter().map(move |(key, read)| (tenant, key, *read)));
        all.filter(|(tenant, key, read)| self.insert(tenant, key, *read)).count() > 0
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
