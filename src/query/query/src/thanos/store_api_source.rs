//! The cluster's data for StoreAPI clients, with all external labels.
//!
//! Implements `ClusterSource` on top of a querier, and lists the producers: those of the blocks in use, and the
//! cluster itself, once for each replica slot. The messages are the store crate's. Invariant: the chunks of one of Koios'
//! own series do not overlap. Thanos would take overlapping ones for replicas, and skip samples where one ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use koios_chunk::replicas::{Replica, Replicas};
use koios_chunk::{Aggregate, ChunkError, SeriesChunks};
use koios_metric_usage::{Reader, Reads};
use koios_model::{Labels, Matcher, Reloadable, ReplicaSlot, cooperative};
use koios_store::ExternalLabelMode;
use koios_store::own_blocks::tenant_of;
use koios_store::storeapi::{ClusterSource, SeriesRequest, TsdbInfo, WithWarnings};
use koios_tenant::{BLOCK_LABEL, TenantScope};
use tonic::Status;

use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_range::MissingRange;
use crate::request::query_options::EndpointOptions;
use crate::request::select_params::SelectParams;
use crate::request::status::status;
use crate::samples::merge::{MergedSeries, merge_equal};
use crate::samples::replica_labels::{ReplicaLabels, remove_labels};

/// Serves the cluster's series.
#[derive(Clone)]
pub struct StoreApiSource {
    /// Runs the queries.
    pub querier: Arc<Querier>,
    /// External labels of the cluster's own data, without the replica slot.
    pub own: Reloadable<Labels>,
    /// Number of replica slots that own data may have.
    pub slots: u8,
    /// As `QueryOptions::tenants`.
    pub tenants: Option<TenantScope>,
    /// Whether a request has found one of Koios' own series that has a label with the name of the slot label.
    pub has_seen_slot_label: Arc<AtomicBool>,
}

impl StoreApiSource {
    /// Whether this node knows such a series: from its head, or from an earlier request.
    fn has_series_with_slot_label(&self) -> bool {
        let (head, name) = (
            &self.querier.coordinator().local_querier.head,
            &self.querier.limits().replica_labels.slot_label,
        );
        self.has_seen_slot_label.load(Ordering::Relaxed)
            || head.label_values(name, &[], i64::MIN, i64::MAX).is_ok_and(|values| !values.is_empty())
    }

    fn select_params(&self, request: SeriesRequest, reads: Reads) -> SelectParams {
        self.querier.note_use(Reader::StoreApi, reads, self.tenants.as_ref(), &request.matchers);
        let select = SelectParams {
            max_resolution_ms: request.max_resolution_ms,
            label_mode: ExternalLabelMode::All,
            outside: EndpointOptions {
                via: request.via,
                skips_remote_read: true,
                ..EndpointOptions::default()
            },
            ..self.querier.select_within_limits(
                "storeapi".to_owned(),
                request.matchers,
                request.mint,
                request.maxt,
            )
        };
        self.querier.restricted(select, self.tenants.as_ref())
    }
}

fn with_warnings<T>(
    answer: Result<(Vec<T>, Vec<MissingRange>), QueryError>,
) -> Result<WithWarnings<T>, Status> {
    let (found, gaps) = answer.map_err(|e| status(&e))?;
    Ok(WithWarnings { found, warnings: gaps.iter().map(MissingRange::to_warning).collect() })
}

/// The series as a client sees them that merges no copies.
struct ClientView {
    labels: ReplicaLabels,
    /// Matchers on the slot label, which storage does not know.
    matchers: Vec<Matcher>,
}

impl ClientView {
    fn series(&self, stored: Vec<SeriesChunks>) -> Result<Vec<SeriesChunks>, String> {
        let mut series: Vec<MergedSeries> = stored.into_iter().filter_map(|s| self.relabel(s)).collect();
        merge_equal(&mut series);
        let mut out = Vec::with_capacity(series.len());
        for one in series {
            cooperative::yield_now();
            let (is_up, MergedSeries { labels, replicas }) = (one.is_up(), one);
            let united = unite(replicas, is_up).map_err(|e| format!("{labels}: {e}"))?;
            let slot = ReplicaSlot::FOREIGN;
            out.extend(united.into_iter().map(|chunks| SeriesChunks {
                labels: labels.clone(),
                slot,
                chunks,
            }));
        }
        Ok(out)
    }

    fn relabel(
        &self,
        SeriesChunks { labels: mut stored, slot, chunks }: SeriesChunks,
    ) -> Option<MergedSeries> {
        let mut labels = self.labels.with_slot(stored.clone(), slot);
        if !self.matchers.iter().all(|m| m.matches(labels.value(&m.name))) {
            return None;
        }
        remove_labels(&mut labels, &self.labels.names);
        let replica = Replica { labels_hash: remove_labels(&mut stored, &self.labels.names), slot };
        Some(MergedSeries { labels, replicas: Replicas::new(replica, chunks) })
    }
}

/// One list of chunks for a series. Replicas that only other producers wrote stay apart: the client chooses among them.
fn unite(replicas: Replicas, is_up: bool) -> Result<Vec<Vec<koios_chunk::Chunk>>, ChunkError> {
    use Aggregate::{Count, Counter, Max, Min, Sum};
    let all = [Count, Sum, Min, Max, Counter];
    if replicas.parts().any(|(replica, _)| !replica.slot.is_foreign()) {
        return Ok(vec![replicas.unite(is_up, &all)?]);
    }
    replicas.observers().map(|copies| copies.unite(is_up, &all)).collect()
}

#[async_trait]
impl ClusterSource for StoreApiSource {
    async fn series(&self, mut request: SeriesRequest) -> Result<WithWarnings<SeriesChunks>, Status> {
        let form = if request.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        let names = std::mem::take(&mut request.without_labels).into();
        let labels = ReplicaLabels { names, ..self.querier.limits().replica_labels.clone() };
        // With an external label of that name, the whole cluster is one replica to another Koios cluster too.
        let is_replica = self.own.get().get(&labels.slot_label).is_some();
        let client = (!request.keeps_slots || is_replica).then(|| {
            let matchers = request.matchers.extract_if(.., |m| *m.name == *labels.slot_label).collect();
            ClientView { labels, matchers }
        });
        let reads = if request.labels_only { Reads::Labels } else { Reads::Samples };
        let select = self.select_params(request, reads);
        let view = self.querier.after_returns(self.querier.view(), select.mint, select.maxt).await;
        let read = || self.querier.coordinator().select_unmerged(&view, &select, form);
        let mut response = with_warnings(self.querier.with_memory(&select.deadline, read).await)?;
        if let Some(client) = client {
            let stored = std::mem::take(&mut response.found);
            let has_label =
                |s: &SeriesChunks| !s.slot.is_foreign() && s.labels.get(&client.labels.slot_label).is_some();
            self.has_seen_slot_label.fetch_or(stored.iter().any(has_label), Ordering::Relaxed);
            let united = self.querier.run_on_pool(move || client.series(stored)).await;
            response.found = united.map_err(|e| status(&e))?.map_err(Status::data_loss)?;
        }
        Ok(response)
    }

    async fn label_values(&self, request: SeriesRequest, name: &str) -> Result<WithWarnings<String>, Status> {
        let select = self.select_params(request, Reads::Labels);
        let view = self.querier.after_returns(self.querier.view(), select.mint, select.maxt).await;
        let read = || self.querier.coordinator().label_values(&view, &select, name);
        let found = self.querier.with_memory(&select.deadline, read).await;
        with_warnings(found.map(|(values, gaps)| (values.to_vec(), gaps)))
    }

    fn is_old_data(&self, mint: i64, maxt: i64) -> bool {
        self.querier.is_old_data(mint, maxt)
    }

    fn slot_label(&self) -> Option<&str> {
        Some(&self.querier.limits().replica_labels.slot_label)
    }

    fn of_tenants(&self, scope: &TenantScope) -> Option<Arc<dyn ClusterSource>> {
        Some(Arc::new(Self { tenants: Some(scope.clone()), ..self.clone() }))
    }

    fn tsdb_infos(&self) -> Vec<TsdbInfo> {
        let scope = self.querier.tenants_or_default(self.tenants.as_ref());
        let is_visible = |tenant: Option<&str>| scope.as_ref().is_none_or(|scope| scope.contains(tenant));
        let catalogue = self.querier.coordinator().local_querier.catalogue.load_full();
        let mut streams: BTreeMap<Labels, (i64, i64)> = BTreeMap::new();
        // With access by label, the labels of another producer are shown only if all its series are.
        let selectors = self.tenants.as_ref().and_then(TenantScope::selectors);
        let shown = |labels: Labels| {
            if selectors.is_none_or(|all| all.matches_all_with(&labels)) { labels } else { Labels::empty() }
        };
        let mut add = |labels: Labels, (mint, maxt): (i64, i64)| {
            let range = streams.entry(labels).or_insert((mint, maxt));
            *range = (range.0.min(mint), range.1.max(maxt));
        };
        let own = self.querier.coordinator().local_querier.block_pool.own_blocks();
        let view = self.querier.view();
        let heads = view.members.values().filter_map(|m| m.record.head.min_time).min();
        let mut own_range = heads.map(|mint| (mint, i64::MAX));
        let mut slots = BTreeSet::from_iter((0..self.slots).filter(|_| heads.is_some()).map(ReplicaSlot));
        for meta in catalogue
            .active_blocks()
            .filter(|meta| is_visible(tenant_of(meta)) || (tenant_of(meta).is_none() && own.contains(meta)))
        {
            let (mint, maxt) = (meta.min_time, meta.max_time.saturating_sub(1));
            if own.contains(meta) {
                own_range =
                    Some(own_range.map_or((mint, maxt), |range| (range.0.min(mint), range.1.max(maxt))));
                slots.insert(meta.slot());
            } else {
                add(shown(Labels::from_pairs(meta.external_labels())), (mint, maxt));
            }
        }
        // All slots get one range: Thanos' distributed mode asks only for times that all replicas have. Without a slot
        // the labels stand for series that have a label of that name themselves.
        if let Some(range) = own_range {
            let labels = &self.querier.limits().replica_labels;
            slots.into_iter().for_each(|slot| add(labels.with_slot(self.own.get(), slot), range));
            // An empty set costs a cluster all its label sets, so it is only added where it is needed.
            if !self.own.get().is_empty() || self.has_series_with_slot_label() {
                add(self.own.get(), range);
            }
        }
        // Clients ask only for what is announced, so data with unknown labels must be announced without any.
        view.other_buckets().iter().for_each(|(_, range)| add(Labels::empty(), (range.from, range.until)));
        for endpoint in self.querier.coordinator().endpoints.view().values() {
            match &endpoint.info {
                Some(i) if i.label_sets.is_empty() && i.mint <= i.maxt => {
                    add(Labels::empty(), (i.mint, i.maxt))
                }
                None => add(Labels::empty(), (i64::MIN, i64::MAX)),
                _ => {}
            }
            let info = endpoint.info.iter().filter(|i| i.has_store);
            for (set, i) in info.flat_map(|i| i.label_sets.iter().map(move |set| (set, i))) {
                match set.get(BLOCK_LABEL) {
                    tenant if is_visible(tenant) => add(shown(set.clone()), (i.mint, i.maxt)),
                    // Its series may still name the tenant.
                    None => add(Labels::empty(), (i.mint, i.maxt)),
                    Some(_) => {}
                }
            }
        }
        streams.into_iter().map(|(labels, (mint, maxt))| TsdbInfo { labels, mint, maxt }).collect()
    }
}
