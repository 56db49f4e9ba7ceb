//! What a select should make of stored series, computed with all labels as text.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_chunk::SeriesChunks;
use koios_chunk::replicas::{Replica, Replicas, resolution};
use koios_model::{Labels, Matcher, SampleColumns};
use koios_promql::{MemorySeries, MemorySet};
use koios_query::SelectParams;
use koios_query::samples::selected_series::SeriesContent;
use koios_tenant::TenantScope;

/// The scope of one tenant, of several (`a|b`) or of all (`*`). The matchers are restricted to it.
pub fn restrict(tenants: &str, matchers: &mut Vec<Matcher>) -> Arc<TenantScope> {
    let shown = if tenants.contains(['|', '*']) { "__tenant_id__" } else { "" };
    Arc::new(TenantScope::from_peer(tenants, "default", shown).restrict(matchers))
}

/// The copies of each series, by the labels that it shows.
pub struct Model(pub BTreeMap<Labels, Replicas>);

impl Model {
    pub fn new(stored: impl IntoIterator<Item = SeriesChunks>, select: &SelectParams) -> Self {
        let (reader, mut all) = (&select.reader, BTreeMap::<Labels, Replicas>::new());
        let names = &reader.replica_labels.names[..];
        let matches = |s: &SeriesChunks| select.matchers.iter().all(|m| m.matches(s.labels.value(&m.name)));
        for SeriesChunks { mut labels, slot, chunks } in stored.into_iter().filter(matches) {
            if let Some(scope) = &reader.tenants {
                let Some(visible) = scope.visible_labels(&labels, slot.is_foreign()) else { continue };
                labels = visible;
            }
            let (mut replica, of_replica) = (Replica::from(slot), labels.keep(names));
            if reader.keep_replicas {
                if !slot.is_foreign() && labels.get("replica").is_none() {
                    labels = labels.with("replica", &slot.0.to_string());
                }
            } else if (reader.replica_labels.is_named || slot.is_foreign()) && !of_replica.is_empty() {
                replica.labels_hash = (of_replica.hash64() as u32).max(1);
                labels = labels.without(names);
            }
            if reader.shard.as_ref().is_none_or(|shard| shard.contains(&labels)) {
                all.entry(labels).or_default().add(replica, chunks);
            }
        }
        all.values_mut().for_each(Replicas::sort);
        Self(all)
    }

    pub fn content(&self) -> SeriesContent {
        let all = || self.0.values();
        SeriesContent {
            resolution_ms: all()
                .flat_map(Replicas::chunks)
                .map(|chunk| resolution(chunk).unwrap())
                .max()
                .unwrap_or(0),
            has_other_producers: all().any(|series| series.parts().any(|part| part.0.slot.is_foreign())),
            needs_choice: all().any(|series| series.observers().count() > 1),
        }
    }

    /// The samples in the range of the select.
    pub fn samples(&self, select: &SelectParams) -> MemorySet {
        let read = |(labels, replicas): (&Labels, &Replicas)| {
            let (is_up, mut columns) = (labels.metric_name() == "up", SampleColumns::default());
            replicas.read(is_up, &select.reader.options, select.mint, select.maxt, &mut columns).unwrap();
            Arc::new(MemorySeries { labels: labels.clone(), columns })
        };
        MemorySet { series: self.0.iter().map(read).collect(), until_ms: None }
    }
}
