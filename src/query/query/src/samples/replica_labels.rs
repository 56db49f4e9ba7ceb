//! The labels that tell replicas apart, and the label that shows the slot of Koios' own series.

use std::sync::Arc;

use koios_block::meta::REPLICA_LABEL;
use koios_model::{Labels, ReplicaSlot};

/// The usual names of replica labels in Thanos, the Prometheus operator and Mimir.
pub const USUAL_NAMES: [&str; 5] =
    ["replica", "prometheus_replica", "rule_replica", "thanos_ruler_replica", "__replica__"];

/// Series that differ only in these labels are replicas of one series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLabels {
    /// Names of the labels.
    pub names: Arc<[String]>,
    /// Whether the operator or the request has named them. Otherwise they apply only to series of other producers: in
    /// Koios' own data the default may be a label of an application.
    pub is_named: bool,
    /// Name of the label that shows the slot where replicas are not merged.
    pub slot_label: Arc<str>,
}

impl Default for ReplicaLabels {
    fn default() -> Self {
        Self { names: Arc::default(), is_named: false, slot_label: REPLICA_LABEL.into() }
    }
}

impl ReplicaLabels {
    /// The names that apply to Koios' own series.
    pub fn of_own_series(&self) -> &[String] {
        if self.is_named { &self.names } else { &[] }
    }

    /// The names that apply to series of this slot.
    pub(crate) fn of_slot(&self, slot: ReplicaSlot) -> &[String] {
        if slot.is_foreign() { &self.names } else { self.of_own_series() }
    }

    /// Adds the slot label to one of Koios' own series. A label of the series with that name stays as it is.
    pub fn with_slot(&self, labels: Labels, slot: ReplicaSlot) -> Labels {
        if slot.is_foreign() || labels.get(&self.slot_label).is_some() {
            return labels;
        }
        labels.with(&self.slot_label, &slot.to_string())
    }
}

/// Removes the labels with these names. Returns a hash of what was removed, 0 for nothing.
pub(crate) fn remove_labels(labels: &mut Labels, names: &[String]) -> u32 {
    if !names.iter().any(|name| labels.get(name).is_some()) {
        return 0;
    }
    let removed = labels.keep(names);
    *labels = labels.without(names);
    (removed.hash64() as u32).max(1)
}
