//! The last use of each metric name and of each selector without a fixed name, by tenant.
//!
//! Records merge in any order. One has at most `BYTES_MAX`: beyond that the largest tenants lose the older half of their
//! entries, and their record is complete only since then.

use std::collections::BTreeMap;

use koios_cluster::document::{Document, digest};
use koios_tenant::TenantScope;
use serde::{Deserialize, Serialize};

/// A use is noted again only after this time, so the last one may be this much later than recorded. Milliseconds.
pub const RESOLUTION_MS: i64 = 3_600_000;
/// The key for requests that read all tenants. No tenant has this name.
pub(crate) const ALL_TENANTS: &str = "*";
/// About 80,000 names, or 2,000 selectors. The record travels in one message.
pub(crate) const BYTES_MAX: usize = 8 << 20;
/// What a name or a tenant counts beside its text, bytes.
const ENTRY_BYTES: usize = 64;
/// The same for a selector. It counts much more, because a report tries each one on all unused series.
const SELECTOR_BYTES: usize = 4096;
/// Longer names are told apart by this many bytes.
const NAME_BYTES_MAX: usize = 512;

/// The way by which data was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reader {
    /// `/federate`.
    Federation,
    /// `/api/v1/read`.
    RemoteRead,
    /// Thanos' StoreAPI.
    StoreApi,
    /// A request for series, label names or label values.
    Labels,
    /// PromQL, of a client or a rule. Also what a later version has a name for.
    #[serde(other)]
    Query,
}

/// When and how something was last read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastUse {
    /// Unix milliseconds.
    #[serde(rename = "t")]
    pub at_ms: i64,
    /// How.
    #[serde(rename = "by")]
    pub reader: Reader,
}

impl LastUse {
    /// Whether there may have been a use at `t_ms` or later.
    pub fn may_be_since(self, t_ms: i64) -> bool {
        self.at_ms.saturating_add(RESOLUTION_MS) > t_ms
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Name,
    Selector,
}

impl Kind {
    fn key(self, text: &str) -> &str {
        if self == Self::Name { &text[..text.floor_char_boundary(NAME_BYTES_MAX)] } else { text }
    }

    fn bytes(self, key: &str) -> usize {
        key.len() + if self == Self::Name { ENTRY_BYTES } else { SELECTOR_BYTES }
    }
}

/// The uses of one tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantUses {
    /// Uses until this time may be missing, Unix milliseconds.
    lost_until_ms: i64,
    names: BTreeMap<String, LastUse>,
    selectors: BTreeMap<String, LastUse>,
}

impl TenantUses {
    /// The last use of a metric by its name.
    pub fn of_name(&self, name: &str) -> Option<LastUse> {
        self.names.get(Kind::Name.key(name)).copied()
    }

    /// The selectors without a fixed name, as PromQL.
    pub fn selectors(&self) -> &BTreeMap<String, LastUse> {
        &self.selectors
    }

    fn entries(&self) -> impl Iterator<Item = (Kind, &String, LastUse)> {
        let selectors = self.selectors.iter().map(|(key, used)| (Kind::Selector, key, *used));
        self.names.iter().map(|(key, used)| (Kind::Name, key, *used)).chain(selectors)
    }

    fn map(&mut self, kind: Kind) -> &mut BTreeMap<String, LastUse> {
        if kind == Kind::Name { &mut self.names } else { &mut self.selectors }
    }

    fn bytes(&self) -> usize {
        self.entries().map(|(kind, key, _)| kind.bytes(key)).sum()
    }

    /// Forgets the uses that are not later than `lost_until_ms`, as a peer does that lacks them. Returns their size.
    fn forget_lost(&mut self, now_ms: i64) -> usize {
        let lost_until_ms = self.lost_until_ms.min(now_ms);
        let forget = |kind: Kind| {
            let lost = self.map(kind).extract_if(.., |_, used| !used.may_be_since(lost_until_ms));
            lost.map(|(key, _)| kind.bytes(&key)).sum::<usize>()
        };
        [Kind::Name, Kind::Selector].map(forget).iter().sum()
    }

    fn forget_older_half(&mut self, now_ms: i64) {
        let mut entries =
            Vec::from_iter(self.entries().map(|(kind, key, used)| (used.at_ms, kind, key.clone())));
        entries.sort_unstable_by_key(|(at_ms, ..)| *at_ms);
        entries.truncate(entries.len().div_ceil(2));
        for (at_ms, kind, key) in entries {
            self.map(kind).remove(&key);
            self.lost_until_ms = self.lost_until_ms.max(at_ms.saturating_add(RESOLUTION_MS).min(now_ms));
        }
    }
}

/// The uses of all tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageRecord {
    /// When the first node began to record, Unix milliseconds.
    started_ms: Option<i64>,
    /// Uses of any tenant until this time may be missing.
    lost_until_ms: i64,
    /// By `tenant_key`.
    tenants: BTreeMap<String, TenantUses>,
    /// How far back they have read.
    pub ages: crate::ReadAges,
    #[serde(skip)]
    bytes: usize,
}

/// The key of the only tenant of a request. It is empty for the default tenant, whatever its name.
pub fn tenant_key(scope: Option<&TenantScope>) -> &str {
    scope.and_then(TenantScope::mark).unwrap_or_default()
}

impl UsageRecord {
    /// The record of a node that begins to record now. `has_lost_uses` if it has answered queries that it knows nothing of.
    pub fn begun(now_ms: i64, has_lost_uses: bool) -> Self {
        Self {
            started_ms: Some(now_ms),
            lost_until_ms: if has_lost_uses { now_ms } else { 0 },
            ..Self::default()
        }
    }

    /// The time since which all uses of a tenant are in the record, Unix milliseconds.
    pub fn complete_since(&self, tenant: &str, now_ms: i64) -> i64 {
        let lost =
            [tenant, ALL_TENANTS].into_iter().filter_map(|key| Some(self.tenants.get(key)?.lost_until_ms));
        lost.fold(self.started_ms.unwrap_or(now_ms).max(self.lost_until_ms), i64::max).min(now_ms)
    }

    /// The uses of a tenant, with those of requests for all tenants.
    pub fn uses_of(&self, tenant: &str) -> TenantUses {
        let mut all = TenantUses::default();
        let lists = [tenant, ALL_TENANTS].into_iter().filter_map(|key| self.tenants.get(key));
        for (kind, key, used) in lists.flat_map(TenantUses::entries) {
            all.map(kind).entry(key.clone()).and_modify(|known| *known = used.max(*known)).or_insert(used);
        }
        all
    }

    pub(crate) fn part(&self, tenant: Option<&str>) -> Self {
        let kept =
            self.tenants.iter().filter(|(key, _)| tenant.is_none_or(|t| *key == t || *key == ALL_TENANTS));
        Self {
            tenants: kept.map(|(key, uses)| (key.clone(), uses.clone())).collect(),
            ages: self.ages.part(tenant),
            bytes: 0,
            ..*self
        }
    }

    pub(crate) fn has_recent(&self, tenant: &str, kind: Kind, key: &str, now_ms: i64) -> bool {
        let map = self
            .tenants
            .get(tenant)
            .map(|uses| if kind == Kind::Name { &uses.names } else { &uses.selectors });
        map.and_then(|map| map.get(kind.key(key))).is_some_and(|used| used.may_be_since(now_ms))
    }

    fn tenant(&mut self, key: &str) -> &mut TenantUses {
        self.tenants.entry(key.to_owned()).or_insert_with(|| {
            self.bytes += ENTRY_BYTES + key.len();
            TenantUses::default()
        })
    }

    /// Returns whether the use is later than the known one.
    pub(crate) fn insert(&mut self, tenant: &str, kind: Kind, key: &str, used: LastUse, now_ms: i64) -> bool {
        let (key, uses) = (kind.key(key), self.tenant(tenant));
        // A peer may still have what was forgotten here.
        if !used.may_be_since(uses.lost_until_ms.min(now_ms)) {
            return false;
        }
        if let Some(known) = uses.map(kind).get_mut(key) {
            return std::mem::replace(known, used.max(*known)) < used;
        }
        uses.map(kind).insert(key.to_owned(), used);
        self.bytes += kind.bytes(key);
        true
    }

    /// Frees a quarter of the room, so that this is not needed again soon.
    fn shrink(&mut self, now_ms: i64) {
        while self.bytes > BYTES_MAX / 4 * 3 {
            let largest = self.tenants.values().map(TenantUses::bytes).max().unwrap_or(0);
            if largest == 0 {
                // The names of tenants alone fill the record.
                self.tenants.clear();
                self.lost_until_ms = now_ms;
            }
            let large = self.tenants.values_mut().filter(|uses| uses.bytes() > largest / 2);
            large.for_each(|uses| uses.forget_older_half(now_ms));
            self.bytes = self.tenants.iter().map(|(key, uses)| ENTRY_BYTES + key.len() + uses.bytes()).sum();
        }
    }
}

impl Document for UsageRecord {
    const FILE: &'static str = "metric-usage.json";
    const REPORT: &'static str = "metric_usage";
    const CALL: &'static str = "metric_usage";
    type Shared = Self;
    type Summary = u64;
    /// The `tenant_key` whose part is wanted.
    type Request = Option<String>;

    fn shared(&self) -> Self {
        self.part(None)
    }

    fn summary(&self) -> u64 {
        digest(self)
    }

    fn respond(&self, tenant: Option<String>) -> Self {
        self.part(tenant.as_deref())
    }

    fn merge(&mut self, other: Self, now_ms: i64) -> bool {
        let before = (self.started_ms, self.lost_until_ms, self.tenants.len());
        self.started_ms = self.started_ms.into_iter().chain(other.started_ms).min();
        self.lost_until_ms = self.lost_until_ms.max(other.lost_until_ms.min(now_ms));
        let mut has_changed = self.ages.merge(&other.ages, now_ms);
        for (tenant, uses) in &other.tenants {
            let (known, lost_until_ms) = (self.tenant(tenant), uses.lost_until_ms.min(now_ms));
            if known.lost_until_ms < lost_until_ms {
                known.lost_until_ms = lost_until_ms;
                self.bytes -= known.forget_lost(now_ms);
                has_changed = true;
            }
            for (kind, key, used) in uses.entries() {
                has_changed |= self.insert(tenant, kind, key, used, now_ms);
            }
        }
        has_changed || before != (self.started_ms, self.lost_until_ms, self.tenants.len())
    }

    fn limit(&mut self, now_ms: i64) -> bool {
        let is_full = self.bytes > BYTES_MAX;
        if is_full {
            self.shrink(now_ms);
        }
        self.ages.limit() | is_full
    }
}
