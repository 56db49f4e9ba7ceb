//! Single rules of the sender: copies, tenants, the content of requests, responses, and long outages.

use std::sync::Arc;
use std::time::Duration;

use koios_chunk::IntHistogram;
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_model::{Exemplar, Labels, is_stale, stale_nan};
use koios_proto::{prometheus as v1, write_v2 as v2};
use koios_remote_write_queue::request::Response;
use koios_tsdb::HeadValue;
use prost::Message;

use crate::world::{World, metric};

fn cause(world: &World) -> String {
    world.queue.troubles(&world.log(0).unwrap()).into_iter().map(|trouble| trouble.cause).collect()
}

#[test]
fn a_failed_scrape_is_sent_at_once_and_only_once_also_when_the_sender_dies() {
    for killed in [None, Some(0), Some(1), Some(2)] {
        let mut world = World::new(1, 3, "queue_config: {batch_send_deadline: 1s}");
        world.run(2);
        let t = world.now_ms();
        let [up, gone] = ["up", "gone"].map(metric);
        for holder in [0, 1] {
            world.append(holder, 0, &up, t, 0.0);
            world.append(holder, 0, &gone, t, stale_nan());
            world.run(3);
            assert_eq!(world.received(&up), [(t, 0.0)]);
        }
        killed.into_iter().for_each(|node| world.kill(node));
        world.run(20);
        assert_eq!(world.received(&up), [(t, 0.0)]);
        assert!(matches!(world.received(&gone)[..], [(at, v)] if at == t && is_stale(v)), "{killed:?}");
    }
}

/// Sends a float with a start timestamp and an exemplar, and a histogram, for the tenant `shop` and two others.
fn messages(keys: &str) -> (i64, Vec<Vec<u8>>) {
    let relabel = "[{source_labels: [__name__], regex: dropped, action: drop}, {source_labels: [site], target_label: from}]";
    let mut world = World::new(
        1,
        1,
        &format!("tenant: shop, send_exemplars: true, write_relabel_configs: {relabel}, {keys}"),
    );
    let metadata =
        |help: &str| MetricMetadata { kind: MetricKind::Counter, help: help.into(), unit: String::new() };
    let families =
        [("a", "secret"), ("__koios_tenant__:bank:a", "secret"), ("__koios_tenant__:shop:a", "Of a.")];
    world.shared.nodes.lock()[0].metadata =
        families.map(|(name, help)| (name.to_owned(), metadata(help))).into();
    let (t, of) = (world.now_ms(), |name: &str, tenant: &str| metric(name).with("__koios_tenant__", tenant));
    let exemplar = |id: &str| Exemplar { labels: Labels::from_pairs([("trace", id)]), t, v: 2.0 };
    for (series, trace) in
        [(of("a_total", "shop"), "7"), (of("a_total", "bank"), "secret"), (metric("a_total"), "secret")]
    {
        world.append(0, 0, &series, t, HeadValue::Float(1.5).with_start(t - 9));
        world.log(0).unwrap().add_exemplars(&[(series.clone(), exemplar(trace)), (series, exemplar(trace))]);
    }
    let histogram = IntHistogram { count: 3, zero_count: 3, sum: 0.5, ..IntHistogram::default() };
    world.append(0, 0, &of("h", "shop").with("site", "own"), t, HeadValue::Histogram(Arc::new(histogram)));
    world.append(0, 0, &of("dropped", "shop"), t, 1.0);
    world.run(70);
    let messages =
        Vec::from_iter(world.shared.received.lock().requests.drain(..).map(|(_, message)| message));
    let text = String::from_utf8_lossy(&messages.concat()).into_owned();
    assert!(["secret", "koios", "dropped"].iter().all(|word| !text.contains(word)), "{text}");
    (t, messages)
}

#[test]
fn version_1_has_the_data_of_one_tenant() {
    let (t, sent) = messages("send_native_histograms: true");
    let [samples, metadata] = [0, 1].map(|at| v1::WriteRequest::decode(&sent[at][..]).unwrap());
    let [float, histogram] = &samples.timeseries[..] else { panic!("{samples:?}") };
    let text = |labels: &[v1::Label]| {
        Vec::from_iter(labels.iter().map(|l| format!("{}={}", l.name, l.value))).join(" ")
    };
    assert_eq!(text(&float.labels), "__name__=a_total from=eu site=eu");
    assert_eq!(text(&histogram.labels), "__name__=h from=own site=own");
    assert_eq!(float.samples, [v1::Sample { value: 1.5, timestamp: t }]);
    assert!(
        matches!(&float.exemplars[..], [e] if text(&e.labels) == "trace=7" && (e.value, e.timestamp) == (2.0, t))
    );
    assert!(matches!(&histogram.histograms[..], [h] if (h.sum, h.timestamp) == (0.5, t)));
    assert!(
        matches!(&metadata.metadata[..], [m] if (m.r#type, &*m.metric_family_name, &*m.help) == (1, "a", "Of a."))
    );

    let (_, sent) = messages("metadata_config: {send: false}");
    assert_eq!((sent.len(), v1::WriteRequest::decode(&sent[0][..]).unwrap().timeseries.len()), (1, 1));
}

#[test]
fn version_2_has_the_data_of_one_tenant() {
    let (t, sent) = messages("protobuf_message: io.prometheus.write.v2.Request");
    let request = v2::Request::decode(&sent[0][..]).unwrap();
    let [float, histogram] = &request.timeseries[..] else { panic!("{request:?}") };
    let text =
        |numbers: &[u32]| Vec::from_iter(numbers.iter().map(|at| &*request.symbols[*at as usize])).join(" ");
    assert_eq!(
        (sent.len(), text(&[0]), text(&float.labels_refs)),
        (1, "".into(), "__name__ a_total from eu site eu".into())
    );
    assert_eq!(float.samples, [v2::Sample { value: 1.5, timestamp: t, start_timestamp: t - 9 }]);
    assert!(matches!(&float.exemplars[..], [e] if text(&e.labels_refs) == "trace 7"));
    assert!(float.metadata.iter().any(|m| m.r#type == 1 && text(&[m.help_ref]) == "Of a."));
    assert!(matches!(&histogram.histograms[..], [h] if (h.sum, h.timestamp) == (0.5, t)));
}

#[test]
fn what_is_repeated_and_what_is_shown() {
    let (v2, no_retry) =
        ("protobuf_message: io.prometheus.write.v2.Request", "queue_config: {retry_on_http_429: false}");
    for (keys, status, requests, arrives, shown) in [
        ("", 503, 2, true, "gets HTTP status 503"),
        ("", 429, 2, true, "gets HTTP status 429: text"),
        (no_retry, 429, 1, false, "loses samples, because it gets HTTP status 429: text"),
        ("", 400, 1, false, "loses samples, because it gets HTTP status 400: text"),
        ("", 401, 2, true, "gets HTTP status 401"),
        ("", 302, 2, true, "gets HTTP status 302, a redirect"),
        (v2, 204, 1, false, "without a count of written samples"),
        ("queue_config: {sample_age_limit: 15s}", 500, 1, false, "gets HTTP status 500"),
    ] {
        let mut world = World::new(1, 1, keys);
        let response = Response {
            status,
            text: "text\nmore".into(),
            retry_after: Some(Duration::from_secs(20)),
            written: None,
        };
        world.shared.received.lock().next.push(response);
        world.append(0, 0, &metric("a"), world.now_ms(), 1.0);
        world.run(15);
        assert!(cause(&world).ends_with(shown), "{status}: {}", cause(&world));
        assert_eq!(world.shared.received.lock().requests.len(), 1, "{status}");
        world.run(60);
        let found = (world.shared.received.lock().requests.len(), cause(&world));
        assert_eq!(
            (found, world.received(&metric("a")).len() == 1),
            ((requests, String::new()), arrives),
            "{status}"
        );
    }
}

#[test]
fn a_day_of_backlog_arrives_in_order_after_a_restart() {
    let mut world = World::new(1, 1, "");
    world.run(1);
    world.shared.received.lock().is_away = true;
    for _ in 0..24 * 60 {
        world.append(0, 0, &metric("a"), world.now_ms(), 1.0);
        world.shared.clock.advance_ms(60_000 - crate::world::TICK_MS);
        world.tick();
    }
    assert!(cause(&world).contains("cannot reach its receiver"), "{}", cause(&world));
    world.kill(0);
    world.start(0);
    world.shared.received.lock().is_away = false;
    world.run(120);
    assert_eq!(world.received(&metric("a")).len(), 24 * 60);
    let received = world.shared.received.lock();
    assert_eq!((received.twice, received.out_of_order), (0, 0));
}

/// Two nodes have a backlog each, and the second is dead when the receiver returns.
fn backlog_with_a_dead_node() -> World {
    let mut world = World::new(1, 2, "");
    world.run(1);
    world.shared.received.lock().is_away = true;
    for _ in 0..10 {
        (0..2)
            .for_each(|node| _ = world.append(node, 0, &metric(&format!("of_{node}")), world.now_ms(), 1.0));
        world.run(10);
    }
    world.kill(1);
    world.shared.received.lock().is_away = false;
    world
}

#[test]
fn data_of_a_lost_disk_holds_up_no_other() {
    let mut world = backlog_with_a_dead_node();
    world.shared.nodes.lock()[1].has_lost_disk = true;
    world.run(30);
    assert_eq!(world.received(&metric("of_0")).len(), 10);
    assert!(cause(&world).contains("could not read all samples"), "{}", cause(&world));
}

#[test]
fn data_that_cannot_be_read_is_waited_for_and_then_sent_later() {
    let mut world = backlog_with_a_dead_node();
    world.run(30);
    assert!(cause(&world).ends_with("waits for its backlog, because a node is dead"), "{}", cause(&world));
    world.run(150);
    assert_eq!(world.received(&metric("of_0")).len(), 10);
    assert!(cause(&world).contains("could not read all samples"), "{}", cause(&world));
    world.start(1);
    world.run(200);
    assert_eq!((world.received(&metric("of_1")).len(), cause(&world)), (10, String::new()));
}

#[test]
fn series_that_were_idle_for_hours_keep_their_labels_apart() {
    let mut world = World::new(1, 1, "");
    let mut times = [Vec::new(), Vec::new(), Vec::new()];
    for (at, name) in ["a", "b", "c", "b", "a"].into_iter().enumerate() {
        world.append(0, 0, &metric(name), world.now_ms(), at as f64);
        times[usize::from(name.as_bytes()[0] - b'a')].push((world.now_ms(), at as f64));
        world.run(40 * 60);
    }
    assert_eq!(["a", "b", "c"].map(|name| world.received(&metric(name))), times);
}

const V2: &str = "protobuf_message: io.prometheus.write.v2.Request, send_exemplars: true";

#[test]
fn success_needs_the_counts_of_the_receiver_and_no_web_page() {
    for (keys, written, text, stored, shown) in [
        (V2, Some([2, 1, 1]), "", 3, ""),
        (V2, Some([u64::MAX; 3]), "", 3, ""),
        (V2, Some([1, 1, 1]), "", 2, "confirms only 1 of 2 float samples"),
        (V2, Some([2, 0, 1]), "", 2, "confirms only 0 of 1 native histograms"),
        (V2, Some([2, 1, 0]), "", 3, "confirms only 0 of 1 exemplars"),
        ("", Some([0; 3]), "", 2, ""),
        // The request is repeated.
        ("", None, "\n<!DOCTYPE html>Log in", 2, ""),
    ] {
        let mut world = World::new(1, 1, keys);
        let (t, response) =
            (world.now_ms(), Response { status: 200, text: text.into(), written, retry_after: None });
        world.shared.received.lock().next.push(response);
        for (name, v) in [("a", 1.0.into()), ("b", 1.0.into()), ("h", HeadValue::Histogram(Arc::default()))] {
            world.append(0, 0, &metric(name), t, v);
        }
        world.log(0).unwrap().add_exemplars(&[(metric("a"), Exemplar { labels: metric("e"), t, v: 1.0 })]);
        world.run(15);
        let (totals, cause) = (world.queue.status.account.totals(), cause(&world));
        assert_eq!((totals.received, totals.stored, totals.dropped()), (3, stored, 3 - stored), "{cause}");
        assert!(cause.ends_with(shown) && cause.is_empty() == shown.is_empty(), "{cause}");
    }
}

#[test]
fn a_series_has_the_metadata_of_its_target() {
    use MetricKind::{Counter, Gauge, Summary, Unknown};
    let mut world = World::new(1, 2, V2);
    let family = |name, kind| (name, MetricMetadata { kind, ..MetricMetadata::default() });
    for (node, job, families) in [
        (0, "a", vec![family("x", Counter), family("x", Gauge), family("y", Gauge)]),
        (1, "b", vec![family("y", Summary)]),
        (1, "untyped", Vec::new()),
    ] {
        world.shared.nodes.lock()[node].targets.push((Labels::from_pairs([("job", job)]), families));
    }
    for (job, name, kind) in [
        ("a", "x", Gauge),
        ("a", "x_total", Counter),
        ("a", "y", Gauge),
        ("a", "y_count", Unknown),
        ("b", "y", Summary),
        ("b", "y_count", Summary),
        ("untyped", "x", Unknown),
        ("federated", "x", Gauge),
        ("federated", "y", Unknown),
    ] {
        world.append(0, 0, &metric(name).with("job", job), world.now_ms(), 1.0);
        world.run(10);
        let request =
            v2::Request::decode(&world.shared.received.lock().requests.pop().unwrap().1[..]).unwrap();
        assert_eq!(request.timeseries[0].metadata.as_ref().unwrap().r#type, kind as i32, "{name} of {job}");
    }
}

/// A world whose only node has stored a sample every ten seconds for ten minutes, which the receiver has missed.
fn with_backlog() -> (World, i64) {
    let mut world = World::new(1, 1, "");
    world.run(1);
    let first = world.now_ms();
    world.shared.received.lock().is_away = true;
    for _ in 0..60 {
        world.append(0, 0, &metric("a"), world.now_ms(), 1.0);
        world.run(10);
    }
    (world, first)
}

#[test]
fn only_in_a_backlog_an_entry_has_several_samples() {
    let (mut world, _) = with_backlog();
    world.shared.received.lock().is_away = false;
    let sizes = |world: &mut World| {
        world.run(60);
        let requests = std::mem::take(&mut world.shared.received.lock().requests).into_iter();
        let entries =
            requests.flat_map(|(_, message)| v1::WriteRequest::decode(&message[..]).unwrap().timeseries);
        Vec::from_iter(entries.map(|entry| entry.samples.len()))
    };
    assert!(sizes(&mut world).iter().any(|size| *size > 1));
    (0..3).for_each(|ms| _ = world.append(0, 0, &metric("a"), world.now_ms() + ms, 1.0));
    assert_eq!(sizes(&mut world), [1, 1, 1]);
}

#[test]
fn what_the_retention_deletes_of_a_backlog_is_reported_with_its_times() {
    for (is_of_tenant, is_deleted) in [(false, true), (true, true), (false, false), (true, false)] {
        let (mut world, first) = with_backlog();
        let until = first + 300_000;
        if is_of_tenant {
            *world.shared.retention_ms.lock() = 300_000;
        } else {
            world.shared.nodes.lock()[0].expired_until_ms = Some(until);
        }
        world.delete_before(0, if is_deleted { until } else { first });
        world.run(2);
        world.kill(0);
        world.shared.nodes.lock()[0].expired_until_ms = None;
        world.start(0);
        world.shared.received.lock().is_away = false;
        world.run(60);
        let [from, to] = [first, until - 1].map(koios_model::timestamp::rfc3339);
        let (cause, gap) =
            (cause(&world), format!("from {from} to {to}, because the retention has deleted them"));
        assert!(if is_deleted { cause.ends_with(&gap) } else { cause.is_empty() }, "{cause} is not {gap}");
        assert_eq!(world.received(&metric("a")).len(), if is_deleted { 30 } else { 60 });
    }
}

#[test]
fn a_request_is_in_the_order_of_time() {
    let mut world = World::new(1, 1, "");
    let t = world.now_ms();
    for (name, ms) in [("a", 0), ("b", 1), ("a", 2), ("b", 3)] {
        world.append(0, 0, &metric(name), t + ms, 1.0);
    }
    world.run(10);
    let request = v1::WriteRequest::decode(&world.shared.received.lock().requests[0].1[..]).unwrap();
    let times = request.timeseries.iter().map(|entry| entry.samples[0].timestamp - t);
    assert_eq!(Vec::from_iter(times), [0, 1, 2, 3]);
}
