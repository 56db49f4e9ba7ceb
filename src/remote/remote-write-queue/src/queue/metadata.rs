//! Type, help and unit of metric families, from all nodes.
//!
//! Version 1.0 sends them by name in requests of their own, at intervals. Version 2.0 sends them with each series. A series
//! gets what the target with its `job` and `instance` exposes, or else what was pushed for its name. A series of no target
//! gets what is scraped under its name, if all targets agree on the type.

use std::sync::Arc;

use hashbrown::HashMap;
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_tenant::names::split_name;

use super::selection::Selection;
use super::{Queue, Session, compute};
use crate::messages::LogContent;
use crate::records;

/// Endings that series add to the name of their family, with the types that have them.
const SUFFIXES: [(&str, &[MetricKind]); 8] = {
    use MetricKind::{Counter, GaugeHistogram, Histogram, Info, Summary};
    [
        ("_bucket", &[Histogram, GaugeHistogram]),
        ("_sum", &[Histogram, GaugeHistogram, Summary]),
        ("_count", &[Histogram, GaugeHistogram, Summary]),
        ("_total", &[Counter]),
        ("_created", &[Counter, Histogram, Summary]),
        ("_info", &[Info]),
        ("_gsum", &[GaugeHistogram]),
        ("_gcount", &[GaugeHistogram]),
    ]
};
/// Time between two updates for version 2.0 while there is no new series, nanoseconds.
const UPDATE_INTERVAL_NS: u64 = 60_000_000_000;
/// New series of known metric names cause an update only after this many times the duration of the last one.
const UPDATE_COST_FACTOR: u64 = 20;
/// The least `send_interval`, milliseconds.
const SEND_INTERVAL_MIN_MS: i64 = 100;

#[derive(Default)]
struct Family {
    metadata: Arc<MetricMetadata>,
    /// Whether it belongs to no target: it was pushed, or its node does not tell targets apart.
    is_general: bool,
    /// The `source_of` each target that exposes it, sorted.
    targets: Vec<u64>,
}

/// The metadata of the queue's tenant.
#[derive(Default)]
pub(super) struct FamilyMetadata {
    /// The different families with each name.
    families: HashMap<String, Vec<Family>>,
    /// The `source_of` each target, sorted.
    targets: Vec<u64>,
    /// Grows with each update.
    version: u32,
    updated_ns: u64,
    /// Duration of the last update.
    took_ns: u64,
}

impl FamilyMetadata {
    pub fn new(queue: &Queue) -> Self {
        Self { updated_ns: queue.clock.mono_ns(), ..Self::default() }
    }

    fn family(&mut self, name: &str, metadata: MetricMetadata) -> &mut Family {
        let all = self.families.entry_ref(name).or_default();
        let at = all.iter().position(|family| *family.metadata == metadata).unwrap_or_else(|| {
            all.push(Family { metadata: Arc::new(metadata), ..Family::default() });
            all.len() - 1
        });
        &mut all[at]
    }

    /// Adds the data of one node.
    fn add(&mut self, data: &[u8], targets_at: Option<usize>, tenant: Option<&str>) {
        let (mut general, scraped) =
            targets_at.and_then(|at| data.split_at_checked(at)).unwrap_or((data, &[]));
        while let Some((stored, metadata)) = records::get_metadata(&mut general) {
            let (owner, name) = split_name(stored);
            if owner == tenant {
                self.family(name, metadata).is_general = true;
            }
        }
        let add =
            |name: &str, metadata, targets: Vec<u64>| self.family(name, metadata).targets.extend(targets);
        let targets = records::decode_target_metadata(scraped, add);
        self.targets.extend(targets.unwrap_or_default());
    }

    fn sort(&mut self) {
        for targets in self.families.values_mut().flatten().map(|f| &mut f.targets).chain([&mut self.targets])
        {
            targets.sort_unstable();
            targets.dedup();
        }
    }

    /// The families that may have a series with this metric name, the most likely ones first.
    fn candidates(&self, name: &str) -> Vec<&Family> {
        let mut found = Vec::from_iter(self.families.get(name).into_iter().flatten());
        // Beside a gauge of the same name, the series of these types have endings.
        found.sort_by_key(|f| {
            matches!(f.metadata.kind, MetricKind::Counter | MetricKind::Info | MetricKind::Histogram)
        });
        for (suffix, kinds) in SUFFIXES {
            let families = name.strip_suffix(suffix).and_then(|name| self.families.get(name));
            found.extend(
                families.into_iter().flatten().filter(|family| kinds.contains(&family.metadata.kind)),
            );
        }
        found
    }

    /// The metadata of a series, and whether it is that of its own target.
    fn of(&self, name: &str, source: u64) -> (Option<Arc<MetricMetadata>>, bool) {
        let (all, is_scraped) = (self.candidates(name), self.targets.binary_search(&source).is_ok());
        let own = all.iter().find(|family| family.targets.binary_search(&source).is_ok());
        // A family that only stands beside the first one in its targets is no disagreement.
        let is_agreed = |first: &&&Family| {
            !is_scraped
                && all.iter().all(|f| f.metadata.kind == first.metadata.kind || f.targets == first.targets)
        };
        let found =
            own.or_else(|| all.iter().find(|f| f.is_general)).or_else(|| all.first().filter(is_agreed));
        (found.map(|family| family.metadata.clone()), own.is_some())
    }
}

impl Session {
    async fn fetch_metadata(&mut self) {
        let (begun_ns, tenant) = (self.queue.clock.mono_ns(), self.queue.tenant.as_deref());
        let mut new = FamilyMetadata { version: self.metadata.version.wrapping_add(1), ..Default::default() };
        let replies = self.collect(LogContent::Metadata).await;
        compute(replies.iter().map(|(_, _, data)| data.len() / 100).sum(), || {
            replies.iter().for_each(|(_, reply, data)| new.add(data, reply.targets_at, tenant));
            new.sort();
        });
        let updated_ns = self.queue.clock.mono_ns();
        self.metadata = FamilyMetadata { updated_ns, took_ns: updated_ns - begun_ns, ..new };
    }

    /// For version 2.0: gives the selected series their metadata.
    pub(super) async fn update_metadata(&mut self, selection: &Selection) {
        let age_ns = self.queue.clock.mono_ns() - self.metadata.updated_ns;
        let is_cheap = age_ns >= self.metadata.took_ns.saturating_mul(UPDATE_COST_FACTOR);
        if self.table.has_new_name || self.table.has_new_series && is_cheap || age_ns > UPDATE_INTERVAL_NS {
            (self.table.has_new_name, self.table.has_new_series) = (false, false);
            self.fetch_metadata().await;
        }
        compute(selection.in_order.len(), || {
            // The series of a metric and a target follow each other.
            let mut last: Option<((Arc<str>, u64), _)> = None;
            for sample in selection.in_order.iter().chain(&selection.late) {
                let series = &mut self.table.series[sample.series as usize];
                if std::mem::replace(&mut series.metadata_version, self.metadata.version)
                    == self.metadata.version
                {
                    continue;
                }
                let key = (series.name.clone(), series.source);
                last.take_if(|last| last.0 != key);
                let (_, (metadata, is_own)) =
                    last.get_or_insert_with(|| (key, self.metadata.of(&series.name, series.source)));
                // What a target has exposed stays when the target is gone, or its node does not answer.
                if *is_own || !series.has_own_metadata {
                    (series.metadata, series.has_own_metadata) = (metadata.clone(), *is_own);
                }
            }
        });
    }

    /// For version 1.0, after each step.
    pub(super) async fn send_metadata(&mut self) {
        let config = &self.queue.config.metadata;
        let elapsed_ms = self.queue.clock.mono_ns().saturating_sub(self.metadata.updated_ns) / 1_000_000;
        let is_due = elapsed_ms >= config.send_interval_ms.max(SEND_INTERVAL_MIN_MS).unsigned_abs();
        if !self.queue.is_v2() && config.send && is_due {
            self.fetch_metadata().await;
            let first = |(name, all): (String, Vec<Family>)| (name, MetricMetadata::clone(&all[0].metadata));
            let families = Vec::from_iter(self.metadata.families.drain().map(first));
            self.delivery.send_metadata(&families).await;
        }
    }
}
