//! Requests and their series. `cluster-tests/scripts/otlp.py` compares the same rules with a running Prometheus.

use koios_config::OtlpConfig;

use super::*;
use crate::decode::{Format, decode};

const NOW_MS: i64 = 1_700_000_000_000;
const TIME: &str = r#""timeUnixNano":"1700000000000999999""#;

fn how(section: &str) -> Translation {
    let config = koios_config::parse(&format!("otlp: {{{section}}}"), "").unwrap().otlp;
    Translation { config, lookback_ms: 300_000, ..Translation::default() }
}

/// Attributes with text values, from `key=value key=value`.
fn attributes(pairs: &str) -> String {
    let pairs = pairs.split_whitespace().filter_map(|pair| pair.split_once('='));
    let list =
        Vec::from_iter(pairs.map(|(k, v)| format!(r#"{{"key":"{k}","value":{{"stringValue":"{v}"}}}}"#)));
    format!(r#""attributes":[{}]"#, list.join(","))
}

fn run(how: &Translation, resource: &str, metrics: &str) -> Result<Translated, OtlpError> {
    let scope = format!(r#""scope":{{"name":"lib","version":"2",{}}}"#, attributes("a.b=c"));
    let resource = format!(
        r#""resource":{{{}}},"scopeMetrics":[{{{scope},"metrics":[{metrics}]}}]"#,
        attributes(resource)
    );
    let (limits, budget) = (WriteLimits::default(), &mut Budget::new(None, 256 << 20));
    let body = format!(r#"{{"resourceMetrics":[{{{resource}}}]}}"#);
    decode(body.into(), Format::Json, budget, |request, budget| {
        translate(request, how, &limits, NOW_MS, budget)
    })
}

/// Labels and value of each sample.
fn lines(how: &Translation, resource: &str, metrics: &str) -> Vec<String> {
    let batch = run(how, resource, metrics).unwrap().batch;
    let line = |(series, sample): (&koios_remote_api::PushSeries, &PushSample)| {
        let labels = series.labels().iter().filter(|(name, _)| *name != METRIC_NAME);
        let labels = String::from_iter(labels.map(|(name, value)| format!(" {name}={value}")));
        let value = match &sample.v {
            PushValue::Float(v) if koios_model::is_stale(*v) => "stale".to_owned(),
            PushValue::Float(v) => v.to_string(),
            PushValue::Histogram(h) if h.is_stale() => "stale".to_owned(),
            PushValue::Histogram(h) => {
                let spans = Vec::from_iter(h.positive_spans.iter().map(|span| (span.offset, span.length)));
                format!("schema {} {spans:?} {:?}", h.schema, h.to_float().positive.counts)
            }
            PushValue::FloatHistogram(_) => unreachable!(),
        };
        format!("{}{labels} {value}", series.labels().metric_name())
    };
    batch.series.iter().zip(&batch.samples).map(line).collect()
}

fn gauge(name: &str, point: &str) -> String {
    format!(r#"{{"name":"{name}","gauge":{{"dataPoints":[{{{TIME},"asInt":1,{point}}}]}}}}"#)
}

fn of_kind(kind: &str, temporality: u8, point: &str) -> String {
    format!(
        r#"{{"name":"m","{kind}":{{"aggregationTemporality":{temporality},"dataPoints":[{{{TIME},{point}}}]}}}}"#
    )
}

#[test]
fn names_under_each_strategy() {
    let strategies =
        "UnderscoreEscapingWithSuffixes UnderscoreEscapingWithoutSuffixes NoUTF8EscapingWithSuffixes";
    for (name, unit, suffix, want) in [
        ("http.duration", "s", None, "http_duration_seconds http_duration http.duration_seconds"),
        (
            "a.total.b",
            "By/s",
            Some("total"),
            "a_b_bytes_per_second_total a_total_b a.total.b_bytes_per_second_total",
        ),
        ("io.bytes.total", "By", Some("total"), "io_bytes_total io_bytes_total io.bytes_total"),
        ("cpu.use", "1", Some("ratio"), "cpu_use_ratio cpu_use cpu.use_ratio"),
        ("2__é.x", "{a}/m", None, "_2_x_per_minute _2___x 2__é.x_per_minute"),
        ("éétotal", "", Some("total"), "total total é_total"),
    ] {
        let of = |strategy| {
            names::metric_name(name, unit, suffix, &how(&format!("translation_strategy: {strategy}")))
        };
        assert_eq!(Vec::from_iter(strategies.split(' ').filter_map(of)).join(" "), want);
        assert_eq!(of("NoTranslation").as_deref(), Some(name));
    }
    assert_eq!(names::metric_name("...", "", None, &how("")), None);
}

#[test]
fn names_of_labels_also_without_a_section() {
    let (keys, default) = (["a.b", "1a", "_a", "__a", "a..b", "__a..b__", "__", ""], OtlpConfig::default());
    assert_eq!(default, how("").config);
    let of = |how: Translation| keys.map(|key| names::label_name(key, &how).unwrap_or("-".into())).join(" ");
    assert_eq!(of(how("")), "a_b key_1a key_a __a a__b __a__b__ - -");
    let plain = "label_name_underscore_sanitization: false, label_name_preserve_multiple_underscores: false";
    assert_eq!(of(how(plain)), "a_b key_1a _a _a a_b __a_b__ - -");
    assert_eq!(of(how("translation_strategy: NoTranslation")), "a.b 1a _a __a a..b __a..b__ - -");
}

#[test]
fn labels_of_resource_scope_and_data_point() {
    let resource = "service.name=shop service.namespace=eu service.instance.id=i host.name=h zone=z";
    let metric = gauge("m", &attributes("a_b=2 a.b=1 job=own zone=own __name__=x"));
    let (own, info) =
        ("m a_b=1;2 instance=i job=eu/shop zone=own 1", "target_info host_name=h instance=i job=eu/shop");
    assert_eq!(lines(&how(""), resource, &metric), [own, &format!("{info} zone=z 1")]);
    let all = "promote_resource_attributes: [host.name, zone], promote_scope_metadata: true, disable_target_info: true";
    let scope = "otel_scope_a_b=c otel_scope_name=lib otel_scope_version=2";
    assert_eq!(
        lines(&how(all), resource, &metric),
        [format!("m a_b=1;2 host_name=h instance=i job=eu/shop {scope} zone=own 1")]
    );
    let metric = gauge("m", &attributes(""));
    assert_eq!(lines(&how(""), "service.name=a", &metric), ["m job=a 1"], "nothing to say of the target");
    assert_eq!(lines(&how(""), "host.name=h", &metric), ["m 1"], "no target");
    let typed = Translation { type_and_unit_labels: true, ..how("") };
    assert_eq!(lines(&typed, "", &metric), ["m __type__=gauge 1"]);
}

#[test]
fn values_of_attributes_as_text() {
    let list = r#"{"arrayValue":{"values":[{"stringValue":"<\""},{},{"kvlistValue":{"values":[
        {"key":"b","value":{"boolValue":true}},{"key":"a","value":{"bytesValue":"/w=="}}]}}]}}"#;
    for (value, want) in [
        (r#"{"doubleValue":1e-7}"#, "1e-7"),
        (r#"{"doubleValue":1e21}"#, "1e+21"),
        (r#"{"doubleValue":"-Infinity"}"#, "-Infinity"),
        (r#"{"intValue":"-3"}"#, "-3"),
        (list, r#"["<\"",null,{"a":"/w==","b":true}]"#),
    ] {
        let metric = gauge("m", &format!(r#""attributes":[{{"key":"v","value":{value}}}]"#));
        assert_eq!(lines(&how(""), "", &metric), [format!("m v={want} 1")]);
    }
}

#[test]
fn histograms_and_summaries() {
    let point = r#""count":6,"sum":9,"explicitBounds":[0.5,1e21],"bucketCounts":[0,2,4],"exemplars":[
        {"asDouble":1e30},{"asInt":0,"traceId":"5B8EFFF798038103D269B633813FC60C"}]"#;
    let explicit = of_kind("histogram", 2, point);
    let buckets = ["m_bucket le=0.5 0", "m_bucket le=1000000000000000000000 2", "m_bucket le=+Inf 6"];
    assert_eq!(lines(&how(""), "", &explicit), [&["m_sum 9", "m_count 6"][..], &buckets].concat());
    let exemplars = run(&how(""), "", &explicit).unwrap().batch.exemplars;
    let exemplars = exemplars.iter().map(|e| (e.series, e.exemplar.t, e.exemplar.labels.value("trace_id")));
    assert_eq!(Vec::from_iter(exemplars), [(2, NOW_MS, "5b8efff798038103d269b633813fc60c"), (4, NOW_MS, "")]);
    assert_eq!(
        lines(&how("convert_histograms_to_nhcb: true"), "", &explicit),
        ["m schema -53 [(1, 2)] [2.0, 4.0]"]
    );
    let point = r#""count":7,"scale":9,"positive":{"offset":-3,"bucketCounts":[1,1,2,0,0,0,0,0,0,0,0,3]}"#;
    let exponential = of_kind("exponentialHistogram", 2, point);
    assert_eq!(lines(&how(""), "", &exponential), ["m schema 8 [(-1, 2), (4, 1)] [1.0, 3.0, 3.0]"]);
    let summary = of_kind(
        "summary",
        2,
        r#""count":2,"sum":3,"quantileValues":[{"value":1},{"quantile":0.5,"value":2}]"#,
    );
    assert_eq!(lines(&how(""), "", &summary), ["m_sum 3", "m_count 2", "m quantile=0 1", "m quantile=0.5 2"]);
    for metric in [explicit, exponential, summary] {
        let ended = lines(&how(""), "", &metric.replace(TIME, &format!(r#"{TIME},"flags":1"#)));
        assert!(!ended.is_empty() && ended.iter().all(|line| line.ends_with(" stale")), "{ended:?}");
    }
}

#[test]
fn exemplars_of_one_time_come_in_the_order_that_the_storage_takes() {
    let sum = of_kind("sum", 2, r#""exemplars":[{"asInt":3},{"asInt":1},{"asInt":2}]"#);
    let exemplars = run(&how(""), "", &sum).unwrap().batch.exemplars;
    assert_eq!(Vec::from_iter(exemplars.iter().map(|e| e.exemplar.v)), [1.0, 2.0, 3.0]);
}

#[test]
fn fields_may_come_in_any_order_and_texts_are_repaired() {
    let point = format!(r#"{{{},"asInt":7,{},{TIME}}}"#, attributes("b=~"), attributes("a~=1"));
    let metric = format!(
        r#"{{"sum":{{"dataPoints":[{point}],"isMonotonic":true,"aggregationTemporality":2}},"name":"m"}}"#
    );
    let resource = format!(
        r#"{{"scopeMetrics":[{{"metrics":[{metric}]}}],"resource":{{{}}}}}"#,
        attributes("service.name=j")
    );
    let (json, budget) = (format!(r#"{{"resourceMetrics":[{resource}]}}"#), &mut Budget::new(None, 1 << 20));
    let mut body = decode(json.into(), Format::Json, budget, |request, _| Ok(request.to_vec())).unwrap();
    body.iter_mut().filter(|byte| **byte == b'~').for_each(|byte| *byte = 0xff);
    let batch = crate::read_batch(&body, Format::Protobuf, &how(""), NOW_MS).unwrap();
    let want = [(METRIC_NAME, "m_total"), ("a_", "1"), ("b", "\u{fffd}"), ("job", "j")];
    assert_eq!(Vec::from_iter(batch.series[0].labels()), want);
    assert_eq!(batch.samples, [PushSample { t: NOW_MS, v: PushValue::Float(7.0), start: 0 }]);
}

#[test]
fn a_data_point_that_is_refused_costs_only_itself() {
    let many = String::from_iter((0..127).map(|n| format!("a{n}=1 ")));
    for (bad, why) in [
        (of_kind("sum", 1, r#""asInt":1"#), "delta temporality"),
        (of_kind("sum", 0, r#""asInt":1"#), "no aggregation temporality"),
        (
            gauge("m", r#""timeUnixNano":"18446744073709551615""#),
            "2554-07-21T23:34:33.709Z is too far in the future",
        ),
        (gauge("m", r#""timeUnixNano":0"#), "has no time"),
        (gauge("m", &attributes("=1")), "the attribute \"\" gives no label name"),
        (gauge("", &attributes("")), "its name"),
        (gauge(&"a.".repeat(metric::NAME_BYTES_MAX), &attributes("")), "its name and unit"),
        (of_kind("histogram", 2, &attributes(&many)), "129 labels"),
        (of_kind("exponentialHistogram", 2, r#""scale":-5"#), "scale -5"),
        (of_kind("exponentialHistogram", 2, r#""count":1"#), "the count says 1"),
        (
            of_kind(
                "exponentialHistogram",
                2,
                r#""count":1,"positive":{"offset":2147483647,"bucketCounts":[1]}"#,
            ),
            "range",
        ),
    ] {
        let done = run(&how(""), "", &format!("{bad},{}", gauge("good", &attributes("")))).unwrap();
        assert_eq!(
            (done.batch.samples.len(), done.batch.metadata.len(), &done.points[..]),
            (1, 1, &[Some(1)][..])
        );
        let partial = done.refusals.into_outcome(Vec::new()).unwrap().partial_success.unwrap();
        assert!(partial.rejected_data_points == 1 && partial.error_message.contains(why), "{partial:?}");
        assert!(run(&how(""), "", &bad).unwrap().refusals.into_outcome(Vec::new()).is_err());
    }
}

#[test]
fn what_a_resource_adds_has_a_bound() {
    let at = |ms: i64| gauge("m", &format!(r#""timeUnixNano":{ms}000000"#));
    let times = |oldest| {
        let done = run(&how(""), "service.name=a b=c", &[at(oldest), at(NOW_MS)].join(",")).unwrap();
        Vec::from_iter(done.batch.samples[2..].iter().map(|sample| NOW_MS - sample.t))
    };
    assert_eq!(times(NOW_MS - 400_000), [400_000, 250_000, 100_000, 0]);
    assert_eq!(times(1).len(), INFO_SAMPLES_MAX as usize + 2);
    let large = format!("a={}", "x".repeat(1 << 20));
    let refused =
        run(&how("promote_all_resource_attributes: true"), &large, &vec![at(NOW_MS); 1000].join(","));
    assert!(refused.unwrap_err().to_string().contains("bytes of labels"));
}

#[test]
fn deltas_of_one_series_and_time_become_one_sample() {
    let metrics = ["3", "10", "\"NaN\""]
        .map(|v| of_kind("sum", 1, &format!(r#""asDouble":{v},"exemplars":[{{"asInt":1}}]"#)));
    for (deltas, sent) in [(DeltaMode::Native, 2), (DeltaMode::Cumulative, 3)] {
        let mut done = run(&Translation { deltas, ..how("") }, "", &metrics[..sent].join(",")).unwrap();
        assert_eq!(done.finish(), [Some(0), None]);
        assert_eq!((&done.batch.samples[0].v, done.batch.exemplars.len()), (&PushValue::Float(13.0), 2));
        done.refuse(0, "too old");
        assert_eq!(done.refusals.count(), sent);
    }
}

#[test]
fn a_large_batch_of_histograms_with_promoted_attributes_fits_the_default_limits() {
    let buckets = format!(
        r#""count":16,"sum":1,"bucketCounts":{:?},"explicitBounds":{:?}"#,
        [1; 16],
        Vec::from_iter(0..15)
    );
    let point = |n| of_kind("histogram", 2, &format!("{buckets},{}", attributes(&format!("n={n}"))));
    let resource = format!("service.name=a k8s={} command={}", "k".repeat(1200), "c".repeat(20_000));
    let metrics = Vec::from_iter((0..12_000).map(point)).join(",");
    let mut done = run(&how("promote_resource_attributes: [k8s]"), &resource, &metrics).unwrap();
    assert!(done.memory_bytes() < 128 << 20);
    let (mut first, mut series) = (0, HashSet::new());
    while first < done.points.len() {
        let part = done.part(first as u32);
        series.extend(part.series.iter().map(koios_remote_api::PushSeries::hash64));
        first += part.samples.len();
    }
    assert_eq!(series.len(), 12_000 * 18 + 1);
}
