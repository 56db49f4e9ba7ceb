//! Estimates the bytes that the series with each value of some labels take in a bucket.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::Labels;
use koios_node_storage::{BlockStorage, StorageError};
use koios_promql::{ParseError, parse_any_selector};
use koios_store::installations::BlockOwner;
use koios_store::own_blocks::tenant_of;
use koios_tenant::{BLOCK_LABEL, STORED_LABEL, Selectors, TenantScope};
use serde::{Deserialize, Serialize};

use crate::index_sample::{
    INDEX_BYTES, SampledSeries, block_bytes, fold_sample, series_per_block, share_before,
};

const WEEK_MS: i64 = 7 * 86_400_000;
/// Further values count as one group without any values.
const GROUPS_MAX: usize = 100_000;

/// Which series count, and how they are grouped.
#[derive(Clone, Serialize, Deserialize)]
pub struct BytesRequest {
    /// Names of labels.
    pub by: Vec<String>,
    /// A series counts if it matches one of these.
    pub selectors: Vec<String>,
    /// The arguments of `TenantScope::from_peer`; `None` without tenants.
    pub tenants: Option<[String; 3]>,
    /// The end of the last week, milliseconds.
    pub time_ms: i64,
}

/// All bytes, those of the raw samples of the last week, and those of the week before.
pub type GroupBytes = [f64; 3];

/// The estimate for one bucket.
#[derive(Default, Serialize, Deserialize)]
pub struct LabelBytes {
    /// With the values of the labels.
    pub groups: Vec<(Vec<String>, GroupBytes)>,
    /// Blocks that could not be read.
    pub unread: u64,
}

type Groups = BTreeMap<Vec<String>, GroupBytes>;

fn add(groups: &mut Groups, values: Vec<String>, bytes: GroupBytes) {
    let values = if groups.len() < GROUPS_MAX || groups.contains_key(&values) { values } else { Vec::new() };
    groups.entry(values).or_default().iter_mut().zip(bytes).for_each(|(sum, more)| *sum += more);
}

struct Grouping {
    request: BytesRequest,
    selectors: Selectors,
    scope: Option<TenantScope>,
}

impl Grouping {
    /// `external` are the labels that the block adds to its series.
    fn add(
        &self,
        groups: &mut Groups,
        (series, bytes): (&SampledSeries, f64),
        external: &Labels,
        is_raw: bool,
    ) {
        let stored = Labels::from_pairs(series.labels.iter().chain(external));
        let visible =
            self.scope.as_ref().map_or_else(|| Some(stored.clone()), |s| s.visible_labels(&stored, false));
        let Some(labels) = visible.filter(|labels| self.selectors.matches(labels)) else { return };
        let before = |weeks: i64| {
            let ms = self.request.time_ms.saturating_sub(weeks * WEEK_MS);
            let of_chunks = series.chunks.iter().filter(|_| is_raw);
            of_chunks.map(|(times, size)| share_before(times, ms) * (size + INDEX_BYTES) as f64).sum::<f64>()
        };
        let [now, week, two_weeks] = [0, 1, 2].map(before);
        let values = self.request.by.iter().map(|name| labels.value(name).to_owned()).collect();
        add(
            groups,
            values,
            [series.bytes(), now - week, week - two_weeks].map(|part| part / series.bytes() * bytes),
        );
    }

    async fn of_block(
        self: Arc<Self>,
        storage: &BlockStorage,
        meta: &BlockMeta,
        count: usize,
    ) -> Result<Groups, StorageError> {
        let mut external = storage.own_blocks().visible_labels(meta);
        if let Some(tenant) = external.get(BLOCK_LABEL).filter(|_| self.scope.is_some()) {
            external = external.with(STORED_LABEL, tenant);
        }
        let (bytes, is_raw) = (block_bytes(storage, meta).await?, meta.resolution() == 0);
        let add = move |groups: &mut Groups, series: &SampledSeries, bytes| {
            self.add(groups, (series, bytes), &external, is_raw)
        };
        fold_sample(storage, (meta.ulid, bytes), count, add).await
    }
}

/// The estimate for the blocks in use, without those of other installations.
///
/// # Errors
/// An invalid selector.
pub async fn estimate(storage: &BlockStorage, request: BytesRequest) -> Result<LabelBytes, ParseError> {
    let selectors: Result<Vec<_>, _> =
        request.selectors.iter().map(|text| parse_any_selector(text)).collect();
    let scope =
        request.tenants.as_ref().map(|[names, default, shown]| TenantScope::from_peer(names, default, shown));
    let (grouping, view) =
        (Arc::new(Grouping { selectors: Selectors::new(selectors?), scope, request }), storage.view());
    let counts = |meta: &BlockMeta| {
        storage.own_blocks().owner(meta) != BlockOwner::Other
            && view.marks(meta.ulid).is_none_or(|marks| marks.deletion_ms.is_none())
            && grouping
                .scope
                .as_ref()
                .zip(tenant_of(meta))
                .is_none_or(|(scope, name)| scope.contains(Some(name)))
    };
    let blocks = Vec::from_iter(view.active_blocks().filter(|meta| counts(meta)));
    let (count, mut groups, mut unread) = (series_per_block(blocks.len()), Groups::new(), 0);
    for meta in blocks {
        match grouping.clone().of_block(storage, meta, count).await {
            Ok(found) => found.into_iter().for_each(|(values, bytes)| add(&mut groups, values, bytes)),
            Err(why) => {
                tracing::warn!(block = %meta.ulid, err = %why, "block is left out of the costs");
                unread += 1;
            }
        }
    }
    Ok(LabelBytes { groups: groups.into_iter().collect(), unread })
}
