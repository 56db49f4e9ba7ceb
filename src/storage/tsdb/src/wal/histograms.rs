//! Records with the native histograms of one batch: type 4 with integer counts, type 5 with float counts.
//!
//! Every sample is encoded on its own, so a damaged record affects no other. Layout after the type byte:
//! `uvarint n`, then per sample:
//!
//! - `varint reference - previous reference`, `varint t - previous t`
//! - a byte: counter reset hint in the lower two bits, 4 for a staleness marker, after which nothing follows
//! - `varint schema`, zero threshold as 8 bytes, count and zero count (`uvarint`, or 8 bytes each), sum as 8 bytes
//! - for the positive and then the negative side: `uvarint spans`, each `varint offset, uvarint length`, then the
//!   buckets of these spans (`varint` differences, or 8 bytes each)
//! - with schema -53: `uvarint bounds`, and 8 bytes each
//!
//! Invariant: decoding never allocates more than a small multiple of the record's length.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_chunk::varint::{put_uvarint, put_varint};
use koios_model::histogram::{BucketSpan, CUSTOM_SCHEMA, CounterReset, FloatHistogram};

use super::fields::{BadRecord, Fields};
use super::record::{FLOAT_HISTOGRAMS, HISTOGRAMS};
use crate::types::HeadValue;

const STALE: u8 = 4;

/// A sample of any kind with its series reference and time.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RawValue {
    pub(crate) id: u64,
    pub(crate) t: i64,
    pub(crate) v: HeadValue,
}

/// Writes one record. All samples must be of one kind.
pub(crate) fn encode(out: &mut Vec<u8>, samples: &[RawValue]) {
    let floats = matches!(samples.first().map(|s| &s.v), Some(HeadValue::FloatHistogram(_)));
    out.push(if floats { FLOAT_HISTOGRAMS } else { HISTOGRAMS });
    put_uvarint(out, samples.len() as u64);
    let (mut id, mut t) = (0u64, 0i64);
    for s in samples {
        put_varint(out, s.id.wrapping_sub(id) as i64);
        put_varint(out, s.t.wrapping_sub(t));
        (id, t) = (s.id, s.t);
        match &s.v {
            HeadValue::Histogram(h) => put_int(out, h),
            HeadValue::FloatHistogram(h) => put_float(out, h),
            _ => unreachable!("BUG: a float or a start timestamp in a histogram record"),
        }
    }
}

fn put_f64(out: &mut Vec<u8>, v: f64) {
    out.extend_from_slice(&v.to_bits().to_le_bytes());
}

fn put_spans(out: &mut Vec<u8>, spans: &[BucketSpan]) {
    put_uvarint(out, spans.len() as u64);
    for s in spans {
        put_varint(out, i64::from(s.offset));
        put_uvarint(out, u64::from(s.length));
    }
}

fn put_bounds(out: &mut Vec<u8>, schema: i32, bounds: &[f64]) {
    if schema == CUSTOM_SCHEMA {
        put_uvarint(out, bounds.len() as u64);
        bounds.iter().for_each(|&b| put_f64(out, b));
    }
}

fn put_int(out: &mut Vec<u8>, h: &IntHistogram) {
    if h.is_stale() {
        return out.push(STALE);
    }
    out.push(h.reset_hint as u8);
    put_varint(out, i64::from(h.schema));
    put_f64(out, h.zero_threshold);
    put_uvarint(out, h.count);
    put_uvarint(out, h.zero_count);
    put_f64(out, h.sum);
    for (spans, buckets) in [(&h.positive_spans, &h.positive), (&h.negative_spans, &h.negative)] {
        put_spans(out, spans);
        buckets.iter().for_each(|&b| put_varint(out, b));
    }
    put_bounds(out, h.schema, &h.custom_values);
}

fn put_float(out: &mut Vec<u8>, h: &FloatHistogram) {
    if h.is_stale() {
        return out.push(STALE);
    }
    out.push(h.reset_hint as u8);
    put_varint(out, i64::from(h.schema));
    for v in [h.zero_threshold, h.count, h.zero_count, h.sum] {
        put_f64(out, v);
    }
    for side in [&h.positive, &h.negative] {
        put_spans(out, &side.spans);
        side.counts.iter().for_each(|&b| put_f64(out, b));
    }
    put_bounds(out, h.schema, &h.custom_values);
}

/// Decodes a record of type `kind` after its type byte.
pub(crate) fn decode(kind: u8, body: &[u8]) -> Result<Vec<RawValue>, BadRecord> {
    let (mut fields, mut id, mut t) = (Fields::new(body, "histogram record is cut short"), 0u64, 0i64);
    let samples = fields.list(|f| {
        (id, t) = (id.wrapping_add_signed(f.varint()?), t.wrapping_add(f.varint()?));
        let v = if kind == FLOAT_HISTOGRAMS {
            HeadValue::FloatHistogram(Arc::new(get_float(f)?))
        } else {
            HeadValue::Histogram(Arc::new(get_int(f)?))
        };
        Ok(RawValue { id, t, v: checked(v)? })
    })?;
    fields.end(samples, "histogram record has bytes left over")
}

/// The histogram, if its spans match its buckets.
pub(crate) fn checked(v: HeadValue) -> Result<HeadValue, BadRecord> {
    if v.is_valid() { Ok(v) } else { Err(BadRecord("histogram is inconsistent")) }
}

/// Decodes the spans and the buckets of one side. Each bucket takes at least a byte, so more buckets than remaining
/// bytes are an error.
fn get_side<'a, T>(
    fields: &mut Fields<'a>,
    bucket: fn(&mut Fields<'a>) -> Result<T, BadRecord>,
) -> Result<(Vec<BucketSpan>, Vec<T>), BadRecord> {
    let bad = |_| BadRecord("span does not fit 32 bits");
    let spans = fields.list(|f| {
        let offset = i32::try_from(f.varint()?).map_err(bad)?;
        Ok(BucketSpan { offset, length: u32::try_from(f.uvarint()?).map_err(bad)? })
    })?;
    let buckets: u64 = spans.iter().map(|span| u64::from(span.length)).sum();
    if buckets > fields.rest.len() as u64 {
        return Err(BadRecord("spans name more buckets than the record has"));
    }
    Ok((spans, (0..buckets).map(|_| bucket(fields)).collect::<Result<_, _>>()?))
}

pub(crate) fn get_schema(fields: &mut Fields<'_>) -> Result<i32, BadRecord> {
    i32::try_from(fields.varint()?).map_err(|_| BadRecord("schema does not fit 32 bits"))
}

fn get_bounds(fields: &mut Fields<'_>, schema: i32) -> Result<Arc<[f64]>, BadRecord> {
    Ok(if schema == CUSTOM_SCHEMA { fields.list(Fields::float)?.into() } else { Arc::default() })
}

fn get_int(f: &mut Fields<'_>) -> Result<IntHistogram, BadRecord> {
    let flags = f.byte()?;
    if flags & STALE != 0 {
        return Ok(IntHistogram::stale());
    }
    let reset_hint = CounterReset::from_number((flags & 3).into());
    let mut h = IntHistogram { reset_hint, schema: get_schema(f)?, ..IntHistogram::default() };
    (h.zero_threshold, h.count, h.zero_count, h.sum) = (f.float()?, f.uvarint()?, f.uvarint()?, f.float()?);
    (h.positive_spans, h.positive) = get_side(f, Fields::varint)?;
    (h.negative_spans, h.negative) = get_side(f, Fields::varint)?;
    h.custom_values = get_bounds(f, h.schema)?;
    Ok(h)
}

fn get_float(f: &mut Fields<'_>) -> Result<FloatHistogram, BadRecord> {
    let flags = f.byte()?;
    if flags & STALE != 0 {
        return Ok(FloatHistogram { sum: koios_model::stale_nan(), ..FloatHistogram::default() });
    }
    let reset_hint = CounterReset::from_number((flags & 3).into());
    let mut h = FloatHistogram { reset_hint, schema: get_schema(f)?, ..FloatHistogram::default() };
    (h.zero_threshold, h.count, h.zero_count, h.sum) = (f.float()?, f.float()?, f.float()?, f.float()?);
    (h.positive.spans, h.positive.counts) = get_side(f, Fields::float)?;
    (h.negative.spans, h.negative.counts) = get_side(f, Fields::float)?;
    h.custom_values = get_bounds(f, h.schema)?;
    Ok(h)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;

    fn custom() -> IntHistogram {
        IntHistogram {
            reset_hint: CounterReset::Gauge,
            schema: CUSTOM_SCHEMA,
            count: 3,
            sum: 1.5,
            positive_spans: vec![BucketSpan { offset: 1, length: 2 }],
            positive: vec![2, -1],
            custom_values: [0.5, 1.0].into(),
            ..IntHistogram::default()
        }
    }

    #[test]
    fn golden_and_round_trip() {
        let samples = [
            RawValue { id: 7, t: 1000, v: HeadValue::Histogram(Arc::new(custom())) },
            RawValue { id: 6, t: 1000, v: HeadValue::Histogram(Arc::new(IntHistogram::stale())) },
        ];
        let mut out = Vec::new();
        encode(&mut out, &samples);
        let mut want = vec![4, 2, 14, 0xd0, 0x0f, 3, 105];
        want.extend([0u8; 8]);
        want.extend([3, 0]);
        want.extend(1.5f64.to_le_bytes());
        want.extend([1, 2, 2, 4, 1, 0, 2]);
        want.extend(0.5f64.to_le_bytes());
        want.extend(1.0f64.to_le_bytes());
        want.extend([1, 0, 4]);
        assert_eq!(out, want);
        assert_eq!(decode(4, &out[1..]).unwrap(), samples);
        let floats = [RawValue { id: 7, t: -5, v: HeadValue::FloatHistogram(Arc::new(custom().to_float())) }];
        out.clear();
        encode(&mut out, &floats);
        let back = decode(5, &out[1..]).unwrap();
        assert_eq!(back, floats);
        assert_cuts_fail(&out, |body| decode(5, body));
    }
}
