//! The series of a queue, each with its labels as requests have them. Labels are relabelled and encoded once.
//!
//! A series is found by the reference that a node has for it, or by 128 bits of a keyed hash of its stored labels.
//! Invariant: a series of another tenant never enters the table. Bound: the series with samples in about the last hour.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, Labels, LabelsBuilder};
use koios_tenant::STORED_LABEL;
use siphasher::sip128::{Hasher128, SipHasher13};

use super::Queue;
use super::references::References;
use super::sent_times::SentTimes;
use crate::drops::Omission;
use crate::records::source_of;
use crate::request::encode_labels;
use crate::status::Kind;

/// In place of the number of a series: the sample is not for this queue.
pub(crate) const NO_SERIES: u32 = u32::MAX;
/// Time between two removals of idle series, milliseconds. It is longer than a window of the backlog.
const REMOVAL_INTERVAL_MS: u64 = 35 * 60_000;

#[derive(Default)]
pub(crate) struct Series {
    /// The fields `labels` of a version 1.0 series. Empty if relabelling drops the series.
    pub labels: Box<[u8]>,
    /// The stored metric name.
    pub name: Arc<str>,
    /// The `source_of` the stored labels.
    pub(super) source: u64,
    /// For version 2.0, with the version of `FamilyMetadata` that it is from, and whether its own target has exposed it.
    pub metadata: Option<Arc<MetricMetadata>>,
    pub(super) metadata_version: u32,
    pub(super) has_own_metadata: bool,
    pub(super) sent: SentTimes,
    pub(super) newest_exemplar_ms: Option<i64>,
    pub(super) is_up: bool,
    /// Whether the last sample was a histogram that the queue does not send.
    pub(super) is_unsupported: bool,
    /// Whether it had a sample since the last removal.
    pub(super) is_used: bool,
}

pub(crate) struct SeriesTable {
    pub(super) queue: Arc<Queue>,
    pub series: Vec<Series>,
    /// Places in `series` that are not used.
    free: Vec<u32>,
    hasher: SipHasher13,
    by_hash: HashMap<(u64, u64), u32>,
    /// By node, with the generation of its process.
    by_node: HashMap<String, (u64, References)>,
    names: HashSet<Arc<str>>,
    /// Whether a metric name or a series was added since these were last cleared.
    pub(super) has_new_name: bool,
    pub(super) has_new_series: bool,
    /// Exemplars that wait for a sample of their series.
    pub(super) exemplars: HashMap<u32, Vec<Exemplar>>,
    since_removal_ms: u64,
}

impl SeriesTable {
    pub fn new(queue: Arc<Queue>) -> Self {
        let random = RandomState::new();
        Self {
            queue,
            series: Vec::new(),
            free: Vec::new(),
            hasher: SipHasher13::new_with_keys(random.hash_one(0), random.hash_one(1)),
            by_hash: HashMap::new(),
            by_node: HashMap::new(),
            names: HashSet::new(),
            has_new_name: false,
            has_new_series: false,
            exemplars: HashMap::new(),
            since_removal_ms: 0,
        }
    }

    /// The number of the series with these stored labels, or `NO_SERIES`.
    pub fn number(&mut self, stored: &Labels) -> u32 {
        if stored.get(STORED_LABEL) != self.queue.tenant.as_deref() {
            return NO_SERIES;
        }
        let mut hasher = self.hasher;
        stored.hash(&mut hasher);
        let hash = hasher.finish128().as_u64();
        if let Some(number) = self.by_hash.get(&hash) {
            return *number;
        }
        let series = Series {
            labels: self.sent_labels(stored).map(|labels| encode_labels(&labels)).unwrap_or_default(),
            name: self.intern(stored.metric_name()),
            source: source_of(stored),
            is_up: stored.metric_name() == "up",
            is_used: true,
            ..Series::default()
        };
        let number = self.free.pop().unwrap_or_else(|| {
            self.series.push(Series::default());
            self.series.len() as u32 - 1
        });
        self.series[number as usize] = series;
        self.has_new_series = true;
        self.by_hash.insert(hash, number);
        number
    }

    /// As in Prometheus, relabelling sees the external labels, and a label of the series wins over an external one.
    fn sent_labels(&self, stored: &Labels) -> Option<Labels> {
        let mut labels = LabelsBuilder::from_labels(stored);
        labels.del(STORED_LABEL);
        for (name, value) in self.queue.external_labels.iter().filter(|(name, _)| stored.get(name).is_none())
        {
            labels.set(name, value);
        }
        koios_config::relabel::process_builder(&mut labels, &self.queue.config.write_relabel_configs)
            .then(|| labels.build())
    }

    fn intern(&mut self, name: &str) -> Arc<str> {
        let new = |name: &str| {
            self.has_new_name = true;
            name.into()
        };
        self.names.get_or_insert_with(name, new).clone()
    }

    /// The references that are known of a process. Those of an earlier process of the node are forgotten.
    pub(super) fn references(&mut self, node: &str, generation: u64) -> &mut References {
        let known = self.by_node.entry_ref(node).or_default();
        if known.0 != generation {
            *known = (generation, References::default());
        }
        &mut known.1
    }

    /// Removes the idle series now and then. `elapsed_ms` is the time of the samples that were read since the last call,
    /// so that nothing is removed because the receiver was away.
    pub(super) fn age(&mut self, elapsed_ms: u64) {
        self.since_removal_ms = self.since_removal_ms.saturating_add(elapsed_ms);
        if self.since_removal_ms < REMOVAL_INTERVAL_MS {
            return;
        }
        self.since_removal_ms = 0;
        let is_used = |number: u32| self.series.get(number as usize).is_some_and(|series| series.is_used);
        self.by_node.retain(|_, (_, references)| references.retain(is_used));
        for (_, waiting) in self.exemplars.extract_if(|number, _| !is_used(*number)) {
            self.queue.status.count_dropped(Kind::Exemplar, Omission::TooOld, waiting.len() as u64);
        }
        self.by_hash.retain(|_, number| {
            let series = &mut self.series[*number as usize];
            let was_used = std::mem::take(&mut series.is_used);
            if !was_used {
                *series = Series::default();
                self.free.push(*number);
            }
            was_used
        });
        self.names.retain(|name| Arc::strong_count(name) > 1);
    }
}
