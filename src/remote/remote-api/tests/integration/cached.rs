//! A receiver with the series cache answers and stores the same as one without.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use koios_model::{Labels, ManualClock, Reloadable, RequestMemory};
use koios_remote_api::ha_pairs::{HaLabels, Sender};
use koios_remote_api::negotiate::WriteHeaders;
use koios_remote_api::series_cache::CachedSeries;
use koios_remote_api::tenant_write::TenantWrite;
use koios_remote_api::{
    PushBatch, PushError, PushOutcome, PushRejectReason, Receiver, SeriesCache, WriteBackend, WriteLimits,
    WriteProtocol, WriteResponse,
};
use koios_tenant::{LimitTable, Tenancy, UsageTable};
use proptest::prelude::*;
use prost::Message;

use crate::support::{Row, owned, row, to_v1, to_v2};

/// Stores like a node: gives series their ids, and takes the replica label off those of HA pairs.
struct Head {
    cache: Arc<SeriesCache>,
    /// By id.
    series: Mutex<Vec<Labels>>,
    batches: Mutex<Vec<PushBatch>>,
    senders: Mutex<Vec<Option<Sender>>>,
    hits: AtomicUsize,
}

#[async_trait::async_trait]
impl WriteBackend for Head {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let mut known = self.series.lock().unwrap();
        let ha = HaLabels { cluster: "job".into(), replica: "replica".into() };
        // As if the setting were reloaded all the time.
        let split = batch.samples.len().is_multiple_of(2).then(|| ha.split(&batch, &self.cache)).flatten();
        self.senders.lock().unwrap().extend(split.iter().flat_map(|parts| parts.keys().cloned()));
        let parts = match split {
            Some(parts) => Vec::from_iter(parts.into_values().map(|part| part.batch)),
            None => vec![(*batch).clone()],
        };
        for part in &parts {
            for (series, (fingerprint, id)) in part.series.iter().zip(self.cache.identify(&part.series)) {
                let hash = series.hash64();
                assert_eq!(hash, series.labels().hash64());
                if let Some(id) = id {
                    assert_eq!(&known[id as usize], series.labels());
                    self.hits.fetch_add(1, Relaxed);
                } else {
                    self.cache.update(&[(fingerprint, Some(CachedSeries { id: known.len() as u64, hash }))]);
                    known.push(series.labels().clone());
                }
            }
        }
        self.batches.lock().unwrap().extend(parts);
        // The response then has the labels of a series.
        let rejected = Vec::from_iter(batch.samples.first().map(|_| (0, PushRejectReason::TooOld)));
        Ok(PushOutcome { rejected, ..PushOutcome::default() })
    }
}

fn receiver(with_cache: bool) -> (Receiver, Arc<Head>) {
    let (cache, (series, batches, senders, hits)) =
        (Arc::new(SeriesCache::new(ManualClock::at(0))), Default::default());
    let head = Arc::new(Head { cache: cache.clone(), series, batches, senders, hits });
    let limits = WriteLimits { value_bytes: 8, ..WriteLimits::default() };
    let receiver =
        Receiver::new(head.clone(), limits, WriteProtocol::ALL.to_vec(), RequestMemory::unlimited());
    (if with_cache { receiver.with_cache(cache) } else { receiver }, head)
}

/// Sends a request for a tenant that may have so many labels on a series.
fn send(receiver: &Receiver, is_v2: bool, body: &[u8], tenant: Option<(&str, u8)>) -> WriteResponse {
    let tenant = tenant.map(|(name, labels)| {
        let mut table = LimitTable::new("");
        table.add_yaml(&format!("overrides: {{{name}: {{max_label_names_per_series: {labels}}}}}")).unwrap();
        let (limits, usage) = (Reloadable::from(Arc::new(table)), UsageTable::new(9).into());
        let tenancy = Tenancy {
            default_tenant: "d".into(),
            headers: Vec::new(),
            split_label: None,
            limits,
            usage,
            clock: ManualClock::at(0),
        };
        TenantWrite { scope: tenancy.scope(Some(name)), tenancy: tenancy.into() }
    });
    let content_type = is_v2.then_some("application/x-protobuf;proto=io.prometheus.write.v2.Request");
    let headers = WriteHeaders { content_type, ..WriteHeaders::default() };
    let mut request = receiver.start_request(headers, tenant).unwrap();
    receiver.push_body(&mut request, &snap::raw::Encoder::new().compress_vec(body).unwrap()).unwrap();
    receiver.decode(request).map_or_else(|response| response, |request| block_on(receiver.write(request)))
}

/// A series, and its `TimeSeries` field in version 1. There are few kinds, so that they repeat.
fn series() -> impl Strategy<Value = (Row, Vec<u8>)> {
    let stored = koios_tenant::STORED_LABEL;
    let extra = vec![
        ("a", "1"),
        ("a", ""),
        ("job", "twice"),
        ("replica", "0"),
        ("replica", "1"),
        ("replica", ""),
        (stored, "a"),
        ("b", "far too long"),
    ];
    (prop::sample::subsequence(extra, 0..3), 0usize..3, 0u8..6).prop_map(|(extra, samples, kind)| {
        let mut series = row("m", &[(1, 1.5), (2, 2.5)][..samples]);
        series.exemplars.extend((kind == 0).then(|| (owned(&[("id", "x")]), 1, 0.5)));
        let invalid = koios_proto::prometheus::Histogram { schema: 99, ..Default::default() };
        series.histograms.extend((kind == 1).then_some(invalid));
        // Protobuf allows labels after the samples.
        let mut late = Row::default();
        if kind == 2 { &mut late } else { &mut series }.labels.extend(owned(&extra));
        let message =
            Vec::from_iter(to_v1(&[series.clone(), late]).timeseries.iter().flat_map(Message::encode_to_vec));
        let mut field = Vec::new();
        prost::encoding::bytes::encode(1, &message, &mut field);
        (series, field)
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn the_cache_changes_nothing(requests in prop::collection::vec(
        (prop::collection::vec(series(), 1..12), prop::option::of((prop::sample::select(&["a", "b", "d"][..]), 2u8..5)), 0usize..2000, any::<bool>()),
        60,
    )) {
        let ((cached, cached_head), (plain, plain_head)) = (receiver(true), receiver(false));
        for (series, tenant, damaged, is_v2) in requests {
            let (rows, fields): (Vec<Row>, Vec<Vec<u8>>) = series.into_iter().unzip();
            let mut request = to_v2(&rows);
            let metadata = koios_proto::write_v2::Metadata { r#type: 1, help_ref: 1, unit_ref: 0 };
            request.timeseries[0].metadata = Some(metadata);
            let body = if is_v2 { request.encode_to_vec() } else { fields.concat() };
            // Some requests have more series than are looked up together.
            let mut body = body.repeat(if damaged % 8 == 0 { 23 } else { 1 });
            body.get_mut(damaged).into_iter().for_each(|byte| *byte ^= 0x18);
            prop_assert_eq!(send(&cached, is_v2, &body, tenant), send(&plain, is_v2, &body, tenant));
        }
        prop_assert_eq!(&*cached_head.batches.lock().unwrap(), &*plain_head.batches.lock().unwrap());
        prop_assert_eq!(&*cached_head.senders.lock().unwrap(), &*plain_head.senders.lock().unwrap());
        prop_assert!(cached_head.hits.load(Relaxed) > 0 && cached.bytes_in_flight() == 0);
    }
}

#[test]
fn a_known_series_is_found_by_the_bytes_of_its_request() {
    let (receiver, head) = receiver(true);
    let sorted = row("m", &[(1, 1.0)]);
    let reversed = Row { labels: sorted.labels.iter().rev().cloned().collect(), ..sorted.clone() };
    let hits = [&sorted, &sorted, &reversed, &reversed].map(|series| {
        send(&receiver, false, &to_v1(std::slice::from_ref(series)).encode_to_vec(), None);
        head.hits.load(Relaxed)
    });
    assert_eq!(hits, [0, 1, 1, 2]);
}

#[test]
fn version_2_and_ha_pairs_are_found_without_their_labels() {
    let (receiver, head) = receiver(true);
    let mut paired = row("m", &[(1, 1.0), (2, 1.0)]);
    paired.labels.extend(owned(&[("replica", "0")]));
    let other = row("other", &[(1, 1.0), (2, 1.0)]);
    send(&receiver, false, &to_v1(&[paired.clone(), other.clone()]).encode_to_vec(), None);
    // The symbols have other positions than in any earlier request.
    send(&receiver, true, &to_v2(&[other, paired]).encode_to_vec(), None);
    // Version 1 has filled the cache under the bytes of the labels, which only the fast path looks for.
    assert_eq!((head.hits.load(Relaxed), head.series.lock().unwrap().len()), (2, 2));
    assert!(head.series.lock().unwrap().iter().all(|labels| labels.get("replica").is_none()));
}

#[test]
fn known_series_count_for_the_size_of_all_labels() {
    let (_, head) = receiver(true);
    let limits = WriteLimits { label_bytes: 100, ..WriteLimits::default() };
    let receiver =
        Receiver::new(head.clone(), limits, WriteProtocol::ALL.to_vec(), RequestMemory::unlimited())
            .with_cache(head.cache.clone());
    let too_long = [1, 4, 5].map(|count| {
        let body = to_v2(&vec![row("m", &[(1, 1.0)]); count]).encode_to_vec();
        send(&receiver, true, &body, None).body.contains("bytes of labels")
    });
    assert_eq!((too_long, head.hits.load(Relaxed)), ([false, false, true], 4));
}
