//! Which metrics are read, by tenant, and when they last were. No clock, disk or network.
//!
//! `MetricUsage` is what the query path writes to. `record` is its content, which nodes save and merge. `selectors` says
//! what a selector counts as.
//!
//! Invariant: a use is in the record, or it is older than `UsageRecord::complete_since`. When in doubt, a metric counts as
//! used. See `docs/internals/decisions/metric-usage.md`.

mod ages;
mod record;
mod selectors;

use std::sync::Arc;

use koios_cluster::document::{Document, DocumentCell};
use koios_model::Matcher;
use koios_tenant::TenantScope;

pub use ages::ReadAges;
pub use record::{LastUse, RESOLUTION_MS, Reader, TenantUses, UsageRecord, tenant_key};
pub use selectors::{Reads, any_name, drop_rules};

use record::{ALL_TENANTS, Kind};
use selectors::Used;

/// The record of this node.
#[derive(Debug, Default)]
pub struct MetricUsage {
    /// What `koios_documents` saves and merges.
    pub record: Arc<DocumentCell<UsageRecord>>,
}

/// Grafana marks the queries with which it draws every metric, so that they do not count as uses.
fn is_browsing(matchers: &[Matcher]) -> bool {
    matchers.iter().any(|m| m.name == "__ignore_usage__")
}

impl MetricUsage {
    /// Notes that a selector was used. For a name that was noted within `RESOLUTION_MS`, this is two lookups under a shared
    /// lock. `tenants` is `None` for the default tenant.
    pub fn note(&self, tenants: Option<&TenantScope>, matchers: &[Matcher], reads: Reads, used: LastUse) {
        let Some(what) = selectors::used_by(matchers, reads) else { return };
        if is_browsing(matchers) {
            return;
        }
        let (kind, keys) = match &what {
            Used::Names(names) => (Kind::Name, *names),
            Used::Selector(text) => (Kind::Selector, std::slice::from_ref(text)),
        };
        let note_for = |tenant: &str| {
            for key in keys {
                let is_known = self.record.read().has_recent(tenant, kind, key, used.at_ms);
                if !is_known {
                    self.record.change(|record| {
                        record.insert(tenant, kind, key, used, used.at_ms) | record.limit(used.at_ms)
                    });
                }
            }
        };
        match tenants.filter(|scope| scope.has_tenants()).map(|scope| (scope.names(), scope.default_tenant()))
        {
            None => note_for(""),
            Some((None, _)) => note_for(ALL_TENANTS),
            Some((Some(names), default)) => {
                names.iter().for_each(|name| note_for(if name == default { "" } else { name }));
            }
        }
    }

    /// Notes that a query has read a selector from the time `from_ms` on. The last two hours are in the head, where no
    /// retention applies.
    pub fn note_age(
        &self,
        tenants: Option<&TenantScope>,
        matchers: &[Matcher],
        dashboard: &str,
        from_ms: i64,
        now_ms: i64,
    ) {
        let read = ages::ReadAge {
            age_ms: now_ms.saturating_sub(from_ms) / RESOLUTION_MS * RESOLUTION_MS,
            at_ms: now_ms,
        };
        if read.age_ms < 2 * RESOLUTION_MS || is_browsing(matchers) {
            return;
        }
        let key = format!("{dashboard:.64}\n{}", selectors::short_text(matchers));
        let named = tenants.and_then(TenantScope::names).into_iter().flatten();
        let keys = named
            .map(|name| if tenants.is_some_and(|scope| scope.default_tenant() == name) { "" } else { name });
        for tenant in keys.chain(tenants.is_none().then_some("")) {
            let is_new = self.record.read().ages.is_new(tenant, &key, read);
            if is_new {
                self.record.change(|record| record.ages.insert(tenant, &key, read) | record.limit(now_ms));
            }
        }
    }

    /// Takes what is newer in the record of a peer or of an earlier process.
    pub fn merge(&self, other: UsageRecord, now_ms: i64) {
        self.record.change(|record| record.take(other, now_ms));
    }

    /// A copy of the record: all of it, or what concerns the tenant with this `tenant_key`.
    pub fn copy(&self, tenant: Option<&str>) -> UsageRecord {
        self.record.read().part(tenant)
    }
}

#[cfg(test)]
mod tests;
