//! Answers the calls of the HTTP API about the head: statistics, exemplars and metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_heads::{HeadViews, ShardNotOpen};
use koios_model::{Exemplar, cooperative, format};
use koios_peer_calls::api_calls::{
    Exemplars, ExemplarsHeader, ExemplarsRequest, FamilyMetadata, Metadata, MetadataRequest,
    ReportedExemplar, Tsdb, TsdbStatus, sort_exemplars,
};
use koios_peer_calls::{Binary, CallRefusal, Json, PeerCalls};
use koios_tenant::names::split_name;
use koios_tsdb::Cardinality;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::target_registry::{TargetRegistry, family_metadata};

/// Maximum number of entries per list in the statistics for a peer.
const TSDB_ENTRIES_MAX: usize = 10_000;

/// Registers the handlers. They fail for an invalid selector, and while a shard is not open.
pub fn register(calls: &PeerCalls, views: &Arc<HeadViews>, targets: Arc<TargetRegistry>) {
    let heads = views.clone();
    calls.register_blocking::<Tsdb>(move |request| {
        Json::new(&tsdb(&heads, request.limit.min(TSDB_ENTRIES_MAX)).map_err(CallRefusal::failed)?)
    });
    let heads = views.clone();
    calls.register_blocking::<Exemplars>(move |request| exemplars(&heads, &request));
    let heads = views.clone();
    calls.register_blocking::<Metadata>(move |request| Json::new(&metadata(&heads, &targets, &request)?));
}

fn exemplars(heads: &HeadViews, request: &ExemplarsRequest) -> Result<Binary, CallRefusal> {
    let sets =
        request.selectors.iter().map(|text| koios_promql::parse_selector(text).map_err(CallRefusal::failed));
    let found = heads
        .exemplars(&sets.collect::<Result<Vec<_>, _>>()?, request.start, request.end)
        .map_err(CallRefusal::failed)?;
    encode_exemplars(found, &request.known_digests).map(Binary).map_err(CallRefusal::failed)
}

fn encode_exemplars(
    found: Vec<koios_tsdb::SeriesExemplars>,
    known: &BTreeSet<u64>,
) -> serde_json::Result<Vec<u8>> {
    let all = found.into_iter().map(|series| (digest(&series), series));
    let new = all.filter(|(digest, _)| !known.contains(digest));
    let (series, lists): (_, Vec<_>) =
        new.map(|(digest, series)| ((series.labels, digest), series.exemplars)).unzip();
    let mut lines = serde_json::to_vec(&ExemplarsHeader { series })?;
    for exemplars in lists {
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, &reported(exemplars))?;
    }
    Ok(lines)
}

fn digest(series: &koios_tsdb::SeriesExemplars) -> u64 {
    cooperative::yield_now();
    series.exemplars.iter().fold(series.labels.hash64(), |digest, e| {
        let numbers = [e.t.to_le_bytes(), e.v.to_le_bytes()];
        xxh3_64_with_seed(e.labels.packed().as_bytes(), xxh3_64_with_seed(numbers.as_flattened(), digest))
    })
}

fn reported(exemplars: Vec<Exemplar>) -> Vec<ReportedExemplar> {
    cooperative::yield_now();
    let mut all = Vec::from_iter(exemplars.into_iter().map(|e| ReportedExemplar {
        labels: e.labels,
        value: format::float_f(e.v),
        timestamp: e.t as f64 / 1000.0,
    }));
    sort_exemplars(&mut all);
    all
}

fn metadata(
    heads: &HeadViews,
    targets: &TargetRegistry,
    request: &MetadataRequest,
) -> Result<BTreeMap<String, Vec<FamilyMetadata>>, CallRefusal> {
    let MetadataRequest { limit, per_metric, ref tenants, .. } = *request;
    let metric = request.metric.as_deref();
    let has_tenant =
        |mark: Option<&str>| tenants.as_ref().is_none_or(|all| all.iter().any(|m| m.as_deref() == mark));
    let mut all =
        if has_tenant(None) { targets.metadata(metric, limit, per_metric) } else { Default::default() };
    for (name, pushed) in heads.metadata(metric.filter(|_| tenants.is_none())).map_err(CallRefusal::failed)? {
        let (mark, family) = split_name(&name);
        if !has_tenant(mark) || metric.is_some_and(|metric| metric != family) {
            continue;
        }
        if let Some(entries) = all.get_mut(&name) {
            if entries.len() < per_metric {
                entries.insert(pushed);
            }
        } else if all.len() < limit && per_metric > 0 {
            all.insert(name, [pushed].into());
        }
    }
    Ok(all.into_iter().map(|(name, entries)| (name, entries.iter().map(family_metadata).collect())).collect())
}

/// The statistics of the head, with `limit` entries in each list.
fn tsdb(heads: &HeadViews, limit: usize) -> Result<TsdbStatus, ShardNotOpen> {
    // Counting takes up to 40 bytes for each label pair. The head leaves room for that once.
    static COUNTING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _alone = COUNTING.lock();
    let found = Cardinality::of(&heads.all()?, limit);
    let top = |list: &[(String, u64)]| -> Value {
        list.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect()
    };
    let stats = heads.stats();
    let empty = stats.is_none_or(|s| s.min_time > s.max_time);
    let (series, chunks) = stats.map_or((0, 0), |s| (s.series, s.chunks));
    let (min, max) = stats.filter(|_| !empty).map_or((i64::MAX, i64::MIN), |s| (s.min_time, s.max_time));
    Ok(TsdbStatus {
        head_stats: json!({ "numSeries": series, "numLabelPairs": found.label_pairs, "chunkCount": chunks, "minTime": min, "maxTime": max }),
        series_count_by_metric_name: top(&found.series_by_metric),
        label_value_count_by_label_name: top(&found.values_by_label),
        memory_in_bytes_by_label_name: top(&found.bytes_by_label),
        series_count_by_label_value_pair: top(&found.series_by_pair),
    })
}

#[cfg(test)]
mod tests {
    use koios_model::{Labels, ReplicaSlot};

    use super::*;

    #[test]
    fn only_series_that_the_caller_has_exactly_are_left_out() {
        let series = |job: &str, id: &str, t, v| koios_tsdb::SeriesExemplars {
            slot: ReplicaSlot(0),
            labels: Labels::from_pairs([("job", job)]),
            exemplars: vec![Exemplar { labels: Labels::from_pairs([("id", id)]), t, v }],
        };
        let own = || series("j", "a", 1500, 2.0);
        let known = BTreeSet::from([digest(&own())]);
        let lines = |series| encode_exemplars(vec![series], &known).unwrap().split(|b| *b == b'\n').count();
        assert_eq!(lines(own()), 1);
        let others = [
            series("k", "a", 1500, 2.0),
            series("j", "b", 1500, 2.0),
            series("j", "a", 1, 2.0),
            series("j", "a", 1500, 3.0),
        ];
        assert_eq!(others.map(lines), [2; 4]);
    }
}
