//! Budgets for the series of a selector, or of each metric.
//!
//! Series are counted in the index when their budget gets a new one, and from then on here, until series leave the head.
//! Bound: `COUNTS_MAX` counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hashbrown::HashMap;
use koios_model::{Labels, METRIC_NAME, Matcher};
use koios_tenant::STORED_LABEL;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SourceKind;
use crate::types::RejectReason;

const COUNTS_MAX: usize = 100_000;

/// How many series of some kind this node takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesBudget {
    /// The selector as it was configured. Without one, each metric has the budget for itself.
    pub selector: Option<String>,
    /// The tenant as it was configured; may be empty.
    pub tenant: String,
    /// A series counts if it satisfies one of these lists. None satisfies two.
    pub matchers: Vec<Vec<Matcher>>,
    /// Most series.
    pub max: u64,
}

impl SeriesBudget {
    fn applies_to(&self, labels: &Labels) -> bool {
        self.matchers.iter().any(|all| all.iter().all(|m| m.matches(labels.value(&m.name))))
    }

    /// The metric to which the count of such a series is limited.
    fn metric<'a>(&self, labels: &'a Labels) -> Option<&'a str> {
        self.selector.is_none().then(|| labels.metric_name())
    }
}

/// The budgets, and the head that they apply to.
pub trait SeriesBudgets: Send + Sync {
    /// Those of the configuration.
    fn configured(&self) -> Vec<SeriesBudget>;
    /// That in the limits of a tenant. `tenant` is empty for the default one.
    fn of_tenant(&self, tenant: &str) -> Option<SeriesBudget>;
    /// Number of series in all shards that satisfy the matchers.
    fn count(&self, matchers: &[Matcher]) -> u64;
}

#[derive(Default)]
struct Counts {
    configured: Vec<SeriesBudget>,
    /// The budget of each tenant that has got a new series.
    tenants: HashMap<String, Option<SeriesBudget>>,
    series: HashMap<u64, u64>,
}

pub(super) struct BudgetCounts {
    budgets: Arc<dyn SeriesBudgets>,
    counts: Mutex<Counts>,
    /// No lock, because series are removed under that of the index, which counting takes too.
    is_outdated: AtomicBool,
}

impl std::fmt::Debug for BudgetCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BudgetCounts").finish_non_exhaustive()
    }
}

type Refusal = (RejectReason, SourceKind);

impl BudgetCounts {
    pub fn new(budgets: Arc<dyn SeriesBudgets>) -> Self {
        let counts = Mutex::new(Counts { configured: budgets.configured(), ..Counts::default() });
        Self { budgets, counts, is_outdated: AtomicBool::new(false) }
    }

    fn count_in_index(&self, budget: &SeriesBudget, metric: Option<&str>) -> u64 {
        let of_metric = Vec::from_iter(metric.map(|name| Matcher::equal(METRIC_NAME, name)));
        budget.matchers.iter().map(|all| self.budgets.count(&[&all[..], &of_metric].concat())).sum()
    }

    /// The keys of the counts that a new series adds to, or the first budget that has no room for it.
    fn keys<'a>(&self, counts: &'a mut Counts, labels: &Labels) -> Result<Vec<u64>, &'a SeriesBudget> {
        let (Counts { configured, tenants, series }, tenant) = (counts, labels.value(STORED_LABEL));
        let of_tenant = &*tenants.entry_ref(tenant).or_insert_with(|| self.budgets.of_tenant(tenant));
        let of_tenant = of_tenant.iter().map(|budget| (xxh3_64_with_seed(tenant.as_bytes(), 0), budget));
        let mut keys = Vec::new();
        for (seed, budget) in (0..).zip(&*configured).chain(of_tenant).filter(|(_, b)| b.applies_to(labels)) {
            let metric = budget.metric(labels);
            let key = xxh3_64_with_seed(metric.unwrap_or_default().as_bytes(), seed);
            let count = *series.entry(key).or_insert_with(|| self.count_in_index(budget, metric));
            // The alerts of a team have its labels, and are needed most when its series explode.
            let is_alert = metric.is_none() && ["ALERTS", "ALERTS_FOR_STATE"].contains(&labels.metric_name());
            if count >= budget.max && !is_alert {
                return Err(budget);
            }
            keys.push(key);
        }
        Ok(keys)
    }

    /// Counts a new series if it is within its budgets and `add` takes it.
    pub fn try_add(&self, labels: &Labels, add: impl FnOnce() -> Result<(), Refusal>) -> Result<(), Refusal> {
        let counts = &mut *self.counts.lock();
        let keys = self.keys(counts, labels).map_err(|_| (RejectReason::MetricLimit, SourceKind::Metric))?;
        add()?;
        keys.iter().for_each(|key| _ = counts.series.get_mut(key).map(|count| *count += 1));
        Ok(())
    }

    /// The selector of the budget that refuses such a series now.
    pub fn refusing_selector(&self, labels: &Labels) -> Option<String> {
        self.keys(&mut self.counts.lock(), labels).err()?.selector.clone()
    }

    /// The budgets of selectors, each with its number of series.
    pub fn usage(&self) -> Vec<(SeriesBudget, u64)> {
        let Counts { configured, series, .. } = &mut *self.counts.lock();
        let of_selectors = (0..).zip(&*configured).filter(|(_, budget)| budget.selector.is_some());
        let used = |(seed, budget): (u64, &SeriesBudget)| {
            let count = series.entry(xxh3_64_with_seed(b"", seed));
            (budget.clone(), *count.or_insert_with(|| self.count_in_index(budget, None)))
        };
        of_selectors.map(used).collect()
    }

    /// Series have left the head, or have come without `try_add`.
    pub fn note_change(&self) {
        self.is_outdated.store(true, Relaxed);
    }

    pub fn tick(&self) {
        let (configured, counts) = (self.budgets.configured(), &mut *self.counts.lock());
        // Series without a budget are not counted.
        let has_changed = configured != counts.configured
            || counts.tenants.iter().any(|(tenant, budget)| self.budgets.of_tenant(tenant) != *budget);
        let is_full = counts.series.len() + counts.tenants.len() > COUNTS_MAX;
        if self.is_outdated.swap(false, Relaxed) || has_changed || is_full {
            *counts = Counts { configured, ..Counts::default() };
        }
    }
}
