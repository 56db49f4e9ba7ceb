//! Describes this cluster to those that have it as a site.

use std::collections::BTreeMap;

use koios_block::meta::REPLICA_LABEL;
use koios_cluster::Member;
use koios_model::{Labels, TimeRange};
use koios_store::endpoints::site::{Producer, SiteInfo};
use koios_store::endpoints::{EndpointSet, NO_CLUSTER};
use koios_store::own_blocks::tenant_of;
use koios_tenant::{BLOCK_LABEL, TenantScope};

use crate::coordinator::querier::Querier;

/// Clusters that have each other as endpoints would otherwise name a producer for ever after it is gone.
const HOPS_MAX: u8 = 8;
/// A head is named for at least this long ago, because samples may arrive before the next description. Milliseconds.
const LATE_MS: i64 = 3_600_000;

impl Querier {
    /// The data that these tenants have here. The fields for operators are empty. `None` before the cluster is formed,
    /// and without pushdown.
    pub fn describe_site(&self, tenants: Option<&TenantScope>) -> Option<SiteInfo> {
        let (view, data, scope) =
            (self.view(), &self.coordinator.local_querier, self.tenants_or_default(tenants));
        let (own, catalogue) = (data.block_pool.own_blocks(), data.catalogue.load());
        let (cluster, bucket) = (
            Some((self.coordinator.endpoints.cluster)())
                .filter(|id| id != NO_CLUSTER && self.limits().push_down)?,
            view.local_member()?.record.bucket.clone(),
        );
        let is_visible = |tenant: Option<&str>| scope.as_ref().is_none_or(|scope| scope.contains(tenant));
        let mut all = BTreeMap::new();
        let mut add = |found| keep_nearest(&mut all, found);
        // What a node publishes includes its blocks if it is alone on its bucket.
        let knows_blocks = catalogue.was_read() && catalogue.status().former_min_time().is_none();
        let head = data.head.time_range().0.min(self.clock.now_ms() - LATE_MS);
        let oldest = |m: &Member| {
            if m.name == view.me && knows_blocks {
                m.record.may_hold_from().map(|_| head)
            } else {
                m.record.head.min_time
            }
        };
        if let Some(mint) =
            view.members.values().filter_map(|m| oldest(m)).min().or((!knows_blocks).then_some(0))
        {
            add(producer(
                own.labels(),
                &cluster,
                &cluster,
                0,
                TimeRange { from: if knows_blocks { mint } else { i64::MIN }, until: i64::MAX },
            ));
        }
        for meta in catalogue.active_blocks() {
            let range = TimeRange { from: meta.min_time, until: meta.max_time.saturating_sub(1) };
            if own.contains(meta) {
                add(producer(own.labels(), &bucket, &cluster, 0, range));
            } else if is_visible(tenant_of(meta)) {
                add(producer(
                    own.external_labels(meta),
                    &bucket,
                    meta.cluster().unwrap_or_default(),
                    0,
                    range,
                ));
            }
        }
        for (node, range) in view.other_buckets() {
            add(producer(Labels::empty(), &format!("{cluster} {}", node.record.bucket), "", 1, range));
        }
        add_endpoints(&self.coordinator.endpoints, &cluster, is_visible, add);
        let replicas = &self.limits().replica_labels;
        Some(SiteInfo {
            cluster,
            labels: own.labels(),
            replica_labels: if replicas.is_named { replicas.names.to_vec() } else { Vec::new() },
            bucket,
            producers: all.into_values().collect(),
            ..SiteInfo::default()
        })
    }
}

/// Keeps, for each labels, place and writer, the producer with the fewest hops; equally near ones join their times.
fn keep_nearest(all: &mut BTreeMap<(Labels, String, String), Producer>, found: Producer) {
    let found = Producer { labels: found.labels.without(&[BLOCK_LABEL]), ..found };
    let key = (found.labels.clone(), found.place.clone(), found.writer.clone());
    let known = all.entry(key).or_insert_with(|| found.clone());
    if found.hops == known.hops {
        (known.mint, known.maxt) = (found.mint.min(known.mint), found.maxt.max(known.maxt));
    } else if found.hops < known.hops {
        *known = found;
    }
}

fn producer(labels: Labels, place: &str, writer: &str, hops: u8, times: TimeRange) -> Producer {
    Producer {
        labels,
        place: place.to_owned(),
        writer: writer.to_owned(),
        hops,
        path: Vec::new(),
        mint: times.from,
        maxt: times.until,
    }
}

/// Calls `add` with the producers behind the endpoints of `cluster`.
fn add_endpoints(
    endpoints: &EndpointSet,
    cluster: &str,
    is_visible: impl Fn(Option<&str>) -> bool,
    mut add: impl FnMut(Producer),
) {
    for (address, endpoint) in endpoints.view().iter() {
        let place = &format!("{cluster} {address}");
        match (&endpoint.info, endpoint.site()) {
            (_, Some(site)) if is_visible(None) => {
                for p in site.producers.iter().filter(|p| p.hops < HOPS_MAX && endpoints.selects(&p.labels)) {
                    let path = [site.cluster.clone()].into_iter().chain(p.path.iter().cloned()).collect();
                    add(Producer { hops: p.hops + 1, path, ..p.clone() });
                }
            }
            (Some(info), _) if !info.label_sets.is_empty() => {
                for set in info
                    .label_sets
                    .iter()
                    .filter(|set| set.get(BLOCK_LABEL).is_none_or(|t| is_visible(Some(t))))
                {
                    let slot = info.slot_label.map(|_| REPLICA_LABEL);
                    let labels = if is_visible(set.get(BLOCK_LABEL)) {
                        set.without(slot.as_slice())
                    } else {
                        Labels::empty()
                    };
                    add(producer(labels, place, "", 1, TimeRange { from: info.mint, until: info.maxt }));
                }
            }
            (info, _) => add(producer(
                Labels::empty(),
                place,
                "",
                1,
                info.as_ref().map_or(TimeRange::EVER, |i| TimeRange { from: i.mint, until: i.maxt }),
            )),
        }
    }
}
