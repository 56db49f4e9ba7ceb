//! Limits on the series of each metric, for the node and for each tenant.
//!
//! A metric is counted in the index when it gets a new series, and from then on here, until series leave the head.
//! Bound: `COUNTS_MAX` counts.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hashbrown::HashMap;
use koios_model::{Labels, METRIC_NAME, Matcher};
use koios_tenant::STORED_LABEL;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::SourceKind;
use crate::types::RejectReason;

const COUNTS_MAX: usize = 100_000;

/// The limits, and the head that they apply to. 0 is no limit.
pub trait MetricLimits: Send + Sync {
    /// Most series of a metric on this node.
    fn of_node(&self) -> u64;
    /// Most series of a tenant's metric on this node. `tenant` is empty for the default one.
    fn of_tenant(&self, tenant: &str) -> u64;
    /// Number of series in all shards that satisfy the matchers.
    fn count(&self, matchers: &[Matcher]) -> u64;
}

#[derive(Default)]
struct Counts {
    series: HashMap<u64, u64>,
    /// The limit of each tenant that has got a new series.
    tenants: HashMap<String, u64>,
}

pub(super) struct MetricCounts {
    limits: Box<dyn MetricLimits>,
    counts: Mutex<Counts>,
    /// No lock, because series are removed under that of the index, which counting takes too.
    has_removals: AtomicBool,
}

impl std::fmt::Debug for MetricCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetricCounts").finish_non_exhaustive()
    }
}

type Refusal = (RejectReason, SourceKind);

impl MetricCounts {
    pub fn new(limits: Box<dyn MetricLimits>) -> Self {
        Self { limits, counts: Mutex::default(), has_removals: AtomicBool::new(false) }
    }

    /// Counts a new series if its metric is within the limits and `add` takes it.
    pub fn try_add(&self, labels: &Labels, add: impl FnOnce() -> Result<(), Refusal>) -> Result<(), Refusal> {
        let (name, tenant) = (labels.metric_name(), labels.value(STORED_LABEL));
        let Counts { series, tenants } = &mut *self.counts.lock();
        let of_tenant = *tenants.entry_ref(tenant).or_insert_with(|| self.limits.of_tenant(tenant));
        let of_node = self.limits.of_node();
        if of_node == 0 && of_tenant == 0 {
            return add();
        }
        let limits = [(of_node, xxh3_64(name.as_bytes()), 1), (of_tenant, SourceKind::Metric.key(labels), 2)];
        for (max, key, matchers) in limits.into_iter().filter(|(max, ..)| *max > 0) {
            let all = || [Matcher::equal(METRIC_NAME, name), Matcher::equal(STORED_LABEL, tenant)];
            if *series.entry(key).or_insert_with(|| self.limits.count(&all()[..matchers])) >= max {
                return Err((RejectReason::MetricLimit, SourceKind::Metric));
            }
        }
        add()?;
        limits.iter().for_each(|(_, key, _)| _ = series.get_mut(key).map(|count| *count += 1));
        Ok(())
    }

    pub fn note_removal(&self) {
        self.has_removals.store(true, Relaxed);
    }

    pub fn tick(&self) {
        let Counts { series, tenants } = &mut *self.counts.lock();
        // While a tenant has no limit, its series are not counted.
        let has_changed = tenants.iter().any(|(tenant, max)| self.limits.of_tenant(tenant) != *max);
        if self.has_removals.swap(false, Relaxed) || has_changed || series.len() + tenants.len() > COUNTS_MAX
        {
            (*series, *tenants) = Default::default();
        }
    }
}
