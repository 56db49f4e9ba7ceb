//! Decoding in both formats, and what it refuses.

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::schema::{FIELDS_MAX, Field, Kind, REQUEST};
use super::*;

const MAX: u64 = 16 << 20;

fn read(body: impl Into<Vec<u8>>, format: Format) -> Result<ExportMetricsServiceRequest, OtlpError> {
    decode(body.into(), format, &mut Budget::new(None, MAX), |message, _| {
        Message::decode(message).map_err(parts::invalid)
    })
}

fn refusal(body: impl Into<Vec<u8>>, format: Format) -> String {
    read(body, format).expect_err("a refusal").to_string()
}

/// `content` inside messages with these field numbers, the outermost first.
fn inside(numbers: &[u32], content: Vec<u8>) -> Vec<u8> {
    numbers.iter().rev().fold(content, |inner, number| {
        let mut outer = Vec::new();
        encode_key(*number, WireType::LengthDelimited, &mut outer);
        encode_varint(inner.len() as u64, &mut outer);
        [outer, inner].concat()
    })
}

fn metric(json: &str) -> String {
    format!(r#"{{"resourceMetrics":[{{"scopeMetrics":[{{"metrics":[{json}]}}]}}]}}"#)
}

/// For each single field, a JSON object that has only the way to it, and the value as `serde` writes it.
fn examples(fields: &[Field], depth: usize) -> Vec<(String, &'static str, &'static str)> {
    assert!(fields.len() <= FIELDS_MAX);
    let mut all = Vec::new();
    for field in fields {
        let values = match (field.kind, field.kind.fields()) {
            (_, Some(_)) if depth > 10 => Vec::new(),
            (_, Some(inner)) => examples(inner, depth + 1),
            (kind, None) => {
                let value = match kind {
                    Kind::Text => "\"x\"",
                    Kind::Bytes => "\"/w==\"",
                    Kind::Id(8) => "\"00000000000000ff\"",
                    Kind::Id(_) => "\"000000000000000000000000000000ff\"",
                    Kind::Bool => "true",
                    Kind::Int | Kind::SignedFixed => "\"-7\"",
                    Kind::Uint if field.item_bytes.is_none() => "7",
                    Kind::Uint | Kind::Fixed => "\"7\"",
                    Kind::Zigzag => "-7",
                    Kind::Temporality => "2",
                    _ => "0.25",
                };
                vec![(value.to_owned(), field.name, value)]
            }
        };
        let (open, close) = if field.item_bytes.is_some() { ("[", "]") } else { ("", "") };
        let wrap = |(json, name, value)| (format!("{{\"{}\":{open}{json}{close}}}", field.name), name, value);
        all.extend(values.into_iter().map(wrap));
    }
    all
}

#[test]
fn the_table_has_the_fields_of_the_library() {
    let all = examples(REQUEST, 0);
    assert!(all.len() > 100);
    for (json, name, value) in all {
        let request = read(json.clone(), Format::Json).unwrap();
        let written = serde_json::to_string(&request).unwrap();
        let plain = written.to_lowercase().replace('[', "");
        assert!(plain.contains(&format!("\"{}\":{value}", name.replace('_', ""))), "{json} became {written}");
        // The library writes every field, and the table must know all that are lists or messages.
        let keys = written.match_indices("\":").filter_map(|(at, _)| written[..at].rsplit('"').next());
        let known = include_str!("schema.rs").replace('_', "");
        keys.for_each(|key| assert!(known.contains(&format!("\"{}\"", key.to_lowercase())), "{key}"));
        assert_eq!(read(request.encode_to_vec(), Format::Protobuf).unwrap(), request);
    }
}

#[test]
fn json_is_read_as_senders_write_it() {
    let points = r#"[{"asDouble":"NaN"},{"as_double":"-Infinity"},{"asDouble":0.30000000000000004},
        {"asInt":"9223372036854775807","timeUnixNano":1.7e18},{"asInt":-3,"attributes":null,"new":{"a":[1,{}]}}]"#;
    let sum = format!(
        r#"{{"sum":{{"aggregationTemporality":"AGGREGATION_TEMPORALITY_DELTA","dataPoints":{points}}}}}"#
    );
    let text = metric(&sum);
    let utf16 = Vec::from_iter(format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes));
    for body in [text.into_bytes(), utf16] {
        let mut request = read(body, Format::Json).unwrap();
        let Some(Data::Sum(sum)) = request.resource_metrics[0].scope_metrics[0].metrics.remove(0).data else {
            panic!("no sum")
        };
        let shown = |value| match value {
            Some(Value::AsDouble(v)) => v.to_string(),
            Some(Value::AsInt(v)) => v.to_string(),
            None => String::new(),
        };
        let values = Vec::from_iter(sum.data_points.iter().map(|point| shown(point.value)));
        assert_eq!(values, ["NaN", "-inf", "0.30000000000000004", "9223372036854775807", "-3"]);
        assert_eq!((sum.aggregation_temporality, sum.data_points[3].time_unix_nano), (1, 17 * 10u64.pow(17)));
    }
}

#[test]
fn wrong_json_is_refused_with_its_place() {
    for (json, why) in [
        (metric(r#"{"gauge":{"dataPoints":[{"asInt":"1.5"}]}}"#), "`as_int` has an invalid value at byte 87"),
        (metric(r#"{"gauge":{"dataPoints":[{"timeUnixNano":-1}]}}"#), "`time_unix_nano` has an invalid"),
        (metric(r#"{"name":"\ud80"}"#), "invalid escape"),
        (metric(r#"{"name":7}"#), "expected `\"`"),
        (r#"{"resourceMetrics":{}}"#.to_owned(), "expected `[`"),
        (r#"{"a":"\"#.to_owned(), "has no end"),
        ("{}{}".to_owned(), "text after"),
        (String::new(), "expected `{` at byte 0"),
    ] {
        let text = refusal(json, Format::Json);
        assert!(text.contains(why), "{text}");
    }
}

#[test]
fn small_bodies_that_stand_for_much_are_refused_before_they_are_decoded() {
    let empty_points = inside(&[1, 2, 2, 10], b"\x0a\x00".repeat(200_000));
    assert!(refusal(empty_points, Format::Protobuf).contains("bytes in memory"));
    let buckets = inside(&[1, 2, 2, 10, 1, 8, 2], vec![0; 3 << 20]);
    assert!(refusal(buckets, Format::Protobuf).contains("bytes in memory"));
    let empty_metrics = metric(&["{}"; 200_000].join(","));
    assert!(refusal(empty_metrics, Format::Json).contains("bytes in memory"));
    let attributes = inside(&[1, 1], b"\x0a\x00".repeat(1_000_000));
    assert!(refusal(attributes, Format::Protobuf).contains("more than 10000 attributes"));
    let long_key = inside(&[1, 1, 1, 1], vec![b'k'; 3 << 20]);
    assert!(refusal(long_key, Format::Protobuf).contains("bytes of them"));
    let parts = inside(&[1], inside(&[1], b"\x0a\x00".repeat(9000)).repeat(2));
    assert!(refusal(parts, Format::Protobuf).contains("`resource` twice"));
}

#[test]
fn deep_values_are_refused() {
    let lists = |levels: usize| inside(&[1, 1, 1, 2], inside(&[5, 1].repeat(levels), Vec::new()));
    assert!(read(lists(10), Format::Protobuf).is_ok());
    assert!(refusal(lists(1000), Format::Protobuf).contains("nested"));
    let value = r#"{"resourceMetrics":[{"resource":{"attributes":[{"value":"#.to_owned();
    assert!(
        refusal(value + &r#"{"arrayValue":{"values":["#.repeat(100_000), Format::Json).contains("nested")
    );
    assert!(refusal(r#"{"a":"#.to_owned() + &"[".repeat(100_000), Format::Json).contains("nested"));
}

#[test]
fn text_that_is_not_utf8_gets_replacement_characters() {
    let json = |name: &[u8]| {
        [br#"{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":""#, name, b"\"}]}]}]}"].concat()
    };
    for (body, format, want) in [
        (inside(&[1, 2, 2, 1], vec![0xff; 50]), Format::Protobuf, &*"\u{fffd}".repeat(50)),
        (json(b"caf\xe9"), Format::Json, "caf\u{fffd}"),
        (json(br"\ud83d\ud83d\ude00\n\\u\ude00."), Format::Json, "\u{fffd}\u{1f600}\n\\u\u{fffd}."),
    ] {
        assert_eq!(read(body, format).unwrap().resource_metrics[0].scope_metrics[0].metrics[0].name, want);
    }
}

#[test]
fn a_wrong_wire_type_is_refused_also_in_a_field_that_is_not_used() {
    for body in [
        inside(&[1], vec![3 << 3, 1]),
        inside(&[1, 1, 2], Vec::new()),
        inside(&[1, 2, 2, 12], vec![1 << 3, 1]),
    ] {
        let why = crate::read_batch(&body, Format::Protobuf, &Default::default(), 0).unwrap_err().to_string();
        assert!(why.contains("wrong wire type"), "{why}");
    }
}
