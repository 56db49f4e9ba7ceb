//! Chunks and WAL records from the encoder of Prometheus 3.14. This file reads the fixtures, and gives decoded
//! values their form, with every float as its bits.

mod chunks;
mod records;

use koios_chunk::IntHistogram;
use koios_model::histogram::{BucketSpan, CounterReset, FloatHistogram};
use serde_json::{Value, json};

/// The lines of a fixture with their bytes.
fn cases(file: &str) -> Vec<(Value, Vec<u8>)> {
    let text = std::fs::read_to_string(koios_testing::data("golden").join(file)).unwrap();
    let case = |line| {
        let mut case: Value = serde_json::from_str(line).unwrap();
        let hex = case["hex"].take();
        let hex = hex.as_str().unwrap();
        floats_to_bits(&mut case);
        (case, (0..hex.len()).step_by(2).map(|i| u8::from_str_radix(&hex[i..i + 2], 16).unwrap()).collect())
    };
    text.lines().map(case).collect()
}

fn floats_to_bits(value: &mut Value) {
    let from_hex = |hex: Value| json!(u64::from_str_radix(hex.as_str().unwrap(), 16).unwrap());
    match value {
        Value::String(text) => {
            if let Ok(float) = text.parse::<f64>() {
                *value = json!(float.to_bits());
            }
        }
        Value::Array(items) => {
            if let Some(at) = items.iter().position(|item| item == "NaN") {
                items[at] = from_hex(items.remove(at + 1));
            }
            items.iter_mut().for_each(floats_to_bits);
        }
        Value::Object(fields) => {
            if let Some(hex) = fields.remove("sum_bits") {
                fields["sum"] = from_hex(hex);
            }
            fields.values_mut().for_each(floats_to_bits);
        }
        _ => {}
    }
}

/// Counter reset hints by their number.
const HINTS: [(&str, CounterReset); 4] = [
    ("unknown", CounterReset::Unknown),
    ("reset", CounterReset::Reset),
    ("not_reset", CounterReset::NotReset),
    ("gauge", CounterReset::Gauge),
];

fn float_histogram(h: &FloatHistogram) -> Value {
    let spans = |all: &[BucketSpan]| all.iter().map(|s| json!([s.offset, s.length])).collect::<Value>();
    let bits = |all: &[f64]| all.iter().map(|v| v.to_bits()).collect::<Value>();
    json!({
        "counter_reset_hint": HINTS.iter().position(|(_, hint)| *hint == h.reset_hint),
        "schema": h.schema, "zero_threshold": h.zero_threshold.to_bits(),
        "zero_count": h.zero_count.to_bits(), "count": h.count.to_bits(), "sum": h.sum.to_bits(),
        "positive_spans": spans(&h.positive.spans), "positive_buckets": bits(&h.positive.counts),
        "negative_spans": spans(&h.negative.spans), "negative_buckets": bits(&h.negative.counts),
        "custom_values": bits(&h.custom_values),
    })
}

fn int_histogram(h: &IntHistogram) -> Value {
    let mut out = float_histogram(&h.to_float());
    (out["zero_count"], out["count"]) = (json!(h.zero_count), json!(h.count));
    (out["positive_buckets"], out["negative_buckets"]) = (json!(h.positive), json!(h.negative));
    out
}
