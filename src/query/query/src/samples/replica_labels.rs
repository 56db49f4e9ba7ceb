//! The labels that tell replicas apart, and the label that shows the slot of Koios' own series.

use std::sync::Arc;

use koios_block::meta::REPLICA_LABEL;
use koios_model::{Labels, ReplicaSlot};

/// The usual names of replica labels in Thanos, the Prometheus operator and Mimir.
pub const USUAL_NAMES: [&str; 5] =
    ["replica", "prometheus_replica", "rule_replica", "thanos_ruler_replica", "__replica__"];

/// Marks, in place of `ReplicaSlot::FOREIGN`, a series whose label `replica` is no external label of its producer. Only its source
/// knows that. The mark ends where a select gives the series the labels that it shows.
const STORED_FOREIGN: ReplicaSlot = ReplicaSlot(u8::MAX - 2);
/// The same in place of `ReplicaSlot::LIVE`.
const STORED_LIVE: ReplicaSlot = ReplicaSlot(u8::MAX - 3);

/// The slot of a series of `slot` whose label `replica` is no external label.
pub(crate) fn marked(slot: ReplicaSlot) -> ReplicaSlot {
    match slot {
        ReplicaSlot::FOREIGN => STORED_FOREIGN,
        ReplicaSlot::LIVE => STORED_LIVE,
        own => own,
    }
}

/// The reverse of `marked`.
#[inline]
pub(crate) fn unmarked(slot: ReplicaSlot) -> ReplicaSlot {
    match slot {
        STORED_FOREIGN => ReplicaSlot::FOREIGN,
        STORED_LIVE => ReplicaSlot::LIVE,
        other => other,
    }
}

/// Series that differ only in these labels are replicas of one series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLabels {
    /// Names of the labels.
    pub names: Arc<[String]>,
    /// Whether the operator or the request has named them. Otherwise they begin with the default, which applies only
    /// where it is an external label of another producer: elsewhere it may be a label of an application.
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
        match (slot, &self.names[..]) {
            (STORED_FOREIGN | STORED_LIVE, [_default, others @ ..]) if !self.is_named => others,
            (_, names) if unmarked(slot).is_foreign() => names,
            _ => self.of_own_series(),
        }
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
