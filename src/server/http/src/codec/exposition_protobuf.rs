//! Writes length-delimited `io.prometheus.client.MetricFamily` (client_model, `metrics.proto`).
//!
//! Only untyped samples and histograms with float counts, which is all that federation needs.

use koios_model::histogram::Buckets;
use koios_model::{CounterReset, FloatHistogram};
use prost::encoding::{WireType, double, encode_key, encode_varint, int64, sint32, uint32, uint64};

use super::exposition::{ExposedSample, LabelPair, cumulative_buckets};

/// The value of `MetricType` for a sample: untyped, gauge histogram or histogram.
pub(super) fn metric_type(sample: &ExposedSample) -> u32 {
    match &sample.histogram {
        None => 3,
        Some(h) if h.reset_hint == CounterReset::Gauge => 5,
        Some(_) => 4,
    }
}

/// Appends a family. All its samples have the type `kind`.
pub(super) fn write_family<'a>(
    out: &mut Vec<u8>,
    name: &str,
    kind: u32,
    samples: impl Iterator<Item = (Vec<LabelPair<'a>>, &'a ExposedSample)>,
) {
    let mut family = Vec::new();
    bytes(1, name.as_bytes(), &mut family);
    uint32::encode(3, &kind, &mut family);
    for (labels, sample) in samples {
        message(4, &mut family, |metric| {
            for (name, value) in labels {
                message(1, metric, |pair| {
                    bytes(1, name.as_bytes(), pair);
                    bytes(2, value.as_bytes(), pair);
                });
            }
            int64::encode(6, &sample.t, metric);
            match &sample.histogram {
                None => message(5, metric, |untyped| double::encode(1, &sample.v, untyped)),
                Some(h) => message(7, metric, |out| histogram(h, out)),
            }
        });
    }
    encode_varint(family.len() as u64, out);
    out.append(&mut family);
}

fn histogram(h: &FloatHistogram, out: &mut Vec<u8>) {
    double::encode(2, &h.sum, out);
    double::encode(4, &h.count, out);
    if h.uses_custom_buckets() {
        // The format has custom bounds only in classic histograms. Prometheus 2 reads their counts as integers.
        uint64::encode(1, &(h.count as u64), out);
        for (bound, count) in cumulative_buckets(h) {
            message(3, out, |bucket| {
                uint64::encode(1, &(count as u64), bucket);
                double::encode(2, &bound, bucket);
                double::encode(4, &count, bucket);
            });
        }
        return;
    }
    sint32::encode(5, &h.schema, out);
    double::encode(6, &h.zero_threshold, out);
    double::encode(8, &h.zero_count, out);
    // Readers take a histogram without observations for one of integers, whose buckets are in other fields.
    if h.count > 0.0 {
        buckets(9, 11, &h.negative, out);
        buckets(12, 14, &h.positive, out);
    }
    if h.count <= 0.0 || (h.positive.spans.is_empty() && h.negative.spans.is_empty()) {
        // An empty span marks the histogram as native.
        bytes(12, &[], out);
    }
}

fn buckets(span_field: u32, count_field: u32, side: &Buckets, out: &mut Vec<u8>) {
    for span in &side.spans {
        message(span_field, out, |out| {
            sint32::encode(1, &span.offset, out);
            uint32::encode(2, &span.length, out);
        });
    }
    double::encode_packed(count_field, &side.counts, out);
}

fn message(field: u32, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let mut content = Vec::new();
    write(&mut content);
    bytes(field, &content, out);
}

fn bytes(field: u32, content: &[u8], out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(content.len() as u64, out);
    out.extend_from_slice(content);
}
