//! Type, help and unit of metric families, from all nodes.
//!
//! Version 1.0 sends them in requests of their own, at intervals. Version 2.0 sends them with each series.

use hashbrown::HashMap;
use koios_model::metadata::MetricMetadata;
use koios_tenant::names::split_name;

use super::{Queue, Session};
use crate::messages::LogContent;
use crate::records;

/// Endings that the series of a family add to its name.
const SUFFIXES: [&str; 8] = ["_bucket", "_sum", "_count", "_total", "_created", "_info", "_gsum", "_gcount"];
/// Time between two updates for version 2.0 while there is no new metric name, nanoseconds.
const UPDATE_INTERVAL_NS: u64 = 60_000_000_000;
/// The least `send_interval`, milliseconds.
const SEND_INTERVAL_MIN_MS: i64 = 100;

/// The metadata of the queue's tenant, by the name of the family.
pub(crate) struct FamilyMetadata {
    families: HashMap<String, MetricMetadata>,
    updated_ns: u64,
}

impl FamilyMetadata {
    pub fn new(queue: &Queue) -> Self {
        Self { families: HashMap::new(), updated_ns: queue.clock.mono_ns() }
    }

    /// The metadata for a series with this metric name.
    pub fn of(&self, name: &str) -> Option<&MetricMetadata> {
        let of_family = |suffix: &&str| self.families.get(name.strip_suffix(suffix)?);
        self.families.get(name).or_else(|| SUFFIXES.iter().find_map(of_family))
    }
}

impl Session {
    async fn fetch_metadata(&mut self) {
        let (mut families, tenant) = (HashMap::new(), self.queue.tenant.as_deref());
        for data in self.collect(LogContent::Metadata).await {
            let mut input = &data[..];
            while let Some((stored, metadata)) = records::get_metadata(&mut input) {
                let (owner, family) = split_name(stored);
                if owner == tenant {
                    families.entry_ref(family).or_insert(metadata);
                }
            }
        }
        self.metadata = FamilyMetadata { families, updated_ns: self.queue.clock.mono_ns() };
    }

    /// For version 2.0, before samples are sent.
    pub(super) async fn update_metadata(&mut self) {
        let is_old = self.queue.clock.mono_ns() > self.metadata.updated_ns + UPDATE_INTERVAL_NS;
        if self.queue.is_v2() && (std::mem::take(&mut self.table.has_new_name) || is_old) {
            self.fetch_metadata().await;
        }
    }

    /// For version 1.0, after each step.
    pub(super) async fn send_metadata(&mut self) {
        let config = &self.queue.config.metadata;
        let elapsed_ms = self.queue.clock.mono_ns().saturating_sub(self.metadata.updated_ns) / 1_000_000;
        let is_due = elapsed_ms >= config.send_interval_ms.max(SEND_INTERVAL_MIN_MS).unsigned_abs();
        if !self.queue.is_v2() && config.send && is_due {
            self.fetch_metadata().await;
            let families = Vec::from_iter(self.metadata.families.drain());
            self.delivery.send_metadata(&families).await;
        }
    }
}
