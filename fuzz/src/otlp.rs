//! The target for OTLP metrics, in both formats. What it accepts, other nodes must accept too.

use std::sync::LazyLock;

use koios_otlp::{DeltaMode, Format, Translation, read_batch};
use koios_remote_api::{WriteLimits, decode_v2, encode_v2};
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use prost::Message;

const NOW_MS: i64 = 1_700_000_000_000;

static TRANSLATIONS: LazyLock<[Translation; 2]> = LazyLock::new(|| {
    let other = "otlp: {translation_strategy: NoUTF8EscapingWithSuffixes, promote_all_resource_attributes: true, \
                 promote_scope_metadata: true, convert_histograms_to_nhcb: true}";
    [("", DeltaMode::Native), (other, DeltaMode::Cumulative)].map(|(text, deltas)| {
        let config = koios_config::parse(text, "").expect("a configuration").otlp;
        Translation { config, deltas, type_and_unit_labels: true, lookback_ms: 300_000 }
    })
});

/// One request for each kind of metric.
pub fn seeds() -> Vec<Vec<u8>> {
    let attributes = r#""attributes":[{"key":"service.name","value":{"stringValue":"\u00e9"}},
        {"key":"_a.b","value":{"arrayValue":{"values":[{"doubleValue":1.5},{"bytesValue":"/w=="}]}}}]"#;
    let exemplars = r#""exemplars":[{"asDouble":1.0,"spanId":"00000000000000ff"}]"#;
    let kinds = [
        ("gauge", r#""asInt":"1""#),
        ("sum", r#""asDouble":1.5"#),
        ("histogram", r#""count":"3","sum":4.0,"explicitBounds":[1.0],"bucketCounts":["1","2"]"#),
        (
            "exponentialHistogram",
            r#""count":"3","scale":9,"positive":{"offset":-1,"bucketCounts":["1","0","2"]}"#,
        ),
        ("summary", r#""count":"1","quantileValues":[{"quantile":0.5,"value":2.0}]"#),
    ];
    let both = |(kind, values): (&str, &str)| {
        let point = format!(r#"{{"timeUnixNano":"{NOW_MS}000000",{attributes},{exemplars},{values}}}"#);
        let data = format!(r#"{{"aggregationTemporality":1,"isMonotonic":true,"dataPoints":[{point}]}}"#);
        let scope = format!(
            r#"{{"scope":{{"name":"s"}},"metrics":[{{"name":"a.b","unit":"By/s","{kind}":{data}}}]}}"#
        );
        let json =
            format!(r#"{{"resourceMetrics":[{{"resource":{{{attributes}}},"scopeMetrics":[{scope}]}}]}}"#);
        [
            serde_json::from_str::<ExportMetricsServiceRequest>(&json).expect("a request").encode_to_vec(),
            json.into(),
        ]
    };
    kinds.into_iter().flat_map(both).collect()
}

pub fn run(input: &[u8]) -> bool {
    let format = if input.starts_with(b"{") { Format::Json } else { Format::Protobuf };
    let mut has_samples = false;
    for batch in TRANSLATIONS.iter().filter_map(|how| read_batch(input, format, how, NOW_MS).ok()) {
        let (message, _) = encode_v2::encode(&batch, &Vec::from_iter(0..batch.samples.len() as u32), &[]);
        let received =
            decode_v2::decode(&message, &WriteLimits::default()).expect("another node takes the batch");
        assert!(received.faults.is_empty() && received.batch.series == batch.series);
        has_samples |= !batch.samples.is_empty();
    }
    has_samples
}
