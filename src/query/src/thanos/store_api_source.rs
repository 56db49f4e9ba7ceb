//! The cluster's data for StoreAPI clients: series of all replicas unmerged, with all external labels.
//!
//! Implements `ClusterSource` on top of a querier, and lists the producers: those of the blocks in use, and the
//! cluster itself, once for each replica slot. The messages are the store crate's.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use koios_chunk::SeriesChunks;
use koios_model::{Labels, Reloadable, ReplicaSlot};
use koios_store::ExternalLabelMode;
use koios_store::own_blocks::tenant_of;
use koios_store::storeapi::{ClusterSource, SeriesRequest, TsdbInfo, WithWarnings, add_replica_label};
use koios_tenant::{BLOCK_LABEL, TenantScope};
use tonic::Status;

use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_range::MissingRange;
use crate::request::peer_protocol::status;
use crate::request::query_options::EndpointOptions;
use crate::request::select_params::SelectParams;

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
}

impl StoreApiSource {
    fn select_params(&self, ask: SeriesRequest) -> SelectParams {
        let limits = self.querier.limits();
        let select = SelectParams {
            query_id: "storeapi".to_owned(),
            mint: ask.mint,
            maxt: ask.maxt,
            matchers: ask.matchers,
            series_max: limits.engine.series_max,
            bytes_max: limits.fetch_bytes_max,
            samples_max: limits.fetch_samples_max,
            timeout: std::time::Duration::from_millis(limits.timeout_ms),
            max_resolution_ms: ask.max_resolution_ms,
            label_mode: ExternalLabelMode::All,
            outside: EndpointOptions { via: ask.via, ..EndpointOptions::default() },
            ..SelectParams::default()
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

#[async_trait]
impl ClusterSource for StoreApiSource {
    async fn series(&self, ask: SeriesRequest) -> Result<WithWarnings<SeriesChunks>, Status> {
        let form = if ask.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        with_warnings(self.querier.select_unmerged(&self.select_params(ask), form).await)
    }

    async fn label_values(&self, ask: SeriesRequest, name: &str) -> Result<WithWarnings<String>, Status> {
        // Any resolution will do: retention may have left only coarse blocks.
        let select = SelectParams { max_resolution_ms: i64::MAX, ..self.select_params(ask) };
        with_warnings(self.querier.unmerged_label_values(&select, name).await)
    }

    fn of_tenants(&self, scope: &TenantScope) -> Option<Arc<dyn ClusterSource>> {
        Some(Arc::new(Self { tenants: Some(scope.clone()), ..self.clone() }))
    }

    fn tsdb_infos(&self) -> Vec<TsdbInfo> {
        let scope = self.querier.tenants_or_default(self.tenants.as_ref());
        let is_visible = |tenant: Option<&str>| scope.as_ref().is_none_or(|scope| scope.contains(tenant));
        let catalogue = self.querier.coordinator().parts.catalogue.load_full();
        let mut streams: BTreeMap<Labels, (i64, i64)> = BTreeMap::new();
        let mut add = |labels: Labels, (mint, maxt): (i64, i64)| {
            let range = streams.entry(labels).or_insert((mint, maxt));
            *range = (range.0.min(mint), range.1.max(maxt));
        };
        let own = self.querier.coordinator().parts.block_pool.own_blocks();
        for meta in catalogue
            .active_blocks()
            .filter(|meta| is_visible(tenant_of(meta)) || (tenant_of(meta).is_none() && own.contains(meta)))
        {
            let labels = own.labels_of_producer(meta);
            add(labels, (meta.min_time, meta.max_time.saturating_sub(1)));
        }
        let view = self.querier.view();
        let held = view.members.values().filter_map(|m| m.record.head.min_time).min();
        if let Some(mint) = held {
            (0..self.slots)
                .for_each(|n| add(add_replica_label(self.own.get(), ReplicaSlot(n)), (mint, i64::MAX)));
        }
        for endpoint in self.querier.coordinator().endpoints.view().values() {
            let info = endpoint.info.iter().filter(|i| i.has_store);
            for (set, i) in info.flat_map(|i| i.label_sets.iter().map(move |set| (set, i))) {
                match set.get(BLOCK_LABEL) {
                    tenant if is_visible(tenant) => add(set.clone(), (i.mint, i.maxt)),
                    // Its series may still name the tenant.
                    None => add(Labels::empty(), (i.mint, i.maxt)),
                    Some(_) => {}
                }
            }
        }
        streams.into_iter().map(|(labels, (mint, maxt))| TsdbInfo { labels, mint, maxt }).collect()
    }
}
