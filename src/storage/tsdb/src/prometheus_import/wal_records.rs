//! Decodes the records of a Prometheus WAL.
//!
//! References and times in a record are relative to its first entry. All fixed integers are big-endian. Types: 1
//! series, 2 samples, 3 tombstones, 4 exemplars, 5 markers of mapped chunks, 6 metadata, 7 and 9 histograms, 8 and
//! 10 float histograms (9 and 10 may have custom bounds; the layout is the same). Types 11 to 13 are 2, 7
//! and 8 with start timestamps. Invariant: the length of a record limits the length of every decoded list.

use std::sync::Arc;

use koios_chunk::{IntHistogram, REDUCIBLE_SCHEMAS};
use koios_model::Labels;
use koios_model::histogram::{BucketSpan, CUSTOM_SCHEMA, CounterReset, FloatHistogram, SCHEMA_MAX};

use crate::types::HeadValue;
use crate::wal::fields::{BadRecord, CUT_SHORT, Fields};
use crate::wal::histograms::{checked, get_schema};

/// A decoded record. References are those of Prometheus.
#[derive(Clone, Debug, PartialEq)]
pub enum PrometheusRecord {
    /// New series.
    Series(Vec<(u64, Labels)>),
    /// Samples of any kind: reference, time, value.
    Samples(Vec<(u64, i64, HeadValue)>),
    /// Deleted ranges: reference, first and last time.
    Tombstones(Vec<(u64, i64, i64)>),
    /// Exemplars: reference, time, value, labels.
    Exemplars(Vec<(u64, i64, f64, Labels)>),
    /// Mapped chunks for which the out-of-order WAL has no samples any more: series, chunk.
    Markers(Vec<(u64, u64)>),
    /// Metadata: reference, and `(field, text)` pairs such as `TYPE`, `UNIT`, `HELP`.
    Metadata(Vec<(u64, Vec<(String, String)>)>),
    /// An unknown record type.
    Unknown(u8),
}

type Decoded<T> = Result<T, BadRecord>;

/// Decodes one record.
///
/// # Errors
/// What is invalid.
pub fn decode_record(bytes: &[u8]) -> Decoded<PrometheusRecord> {
    let (&kind, body) = bytes.split_first().ok_or(BadRecord("record is empty"))?;
    let input = &mut Fields::new(body, CUT_SHORT.0);
    Ok(match kind {
        1 => PrometheusRecord::Series(all(input, |i| Ok((be64(i)?, labels(i)?)))?),
        2 => PrometheusRecord::Samples(relative(input, float_value)?),
        3 => PrometheusRecord::Tombstones(all(input, |i| Ok((be64(i)?, i.varint()?, i.varint()?)))?),
        4 => {
            let found = relative(input, |i| Ok((f64::from_bits(be64(i)?), labels(i)?)))?;
            PrometheusRecord::Exemplars(found.into_iter().map(|(r, t, (v, l))| (r, t, v, l)).collect())
        }
        5 => PrometheusRecord::Markers(all(input, |i| Ok((be64(i)?, be64(i)?)))?),
        6 => PrometheusRecord::Metadata(all(input, metadata)?),
        7 | 9 => PrometheusRecord::Samples(relative(input, int_histogram_value)?),
        8 | 10 => PrometheusRecord::Samples(relative(input, float_histogram_value)?),
        11 => PrometheusRecord::Samples(with_starts(input, float_value)?),
        12 => PrometheusRecord::Samples(with_starts(input, int_histogram_value)?),
        13 => PrometheusRecord::Samples(with_starts(input, float_histogram_value)?),
        other => PrometheusRecord::Unknown(other),
    })
}

fn float_value(input: &mut Fields<'_>) -> Decoded<HeadValue> {
    float(input).map(HeadValue::Float)
}

fn all<T>(input: &mut Fields<'_>, mut one: impl FnMut(&mut Fields<'_>) -> Decoded<T>) -> Decoded<Vec<T>> {
    let mut out = Vec::new();
    while !input.rest.is_empty() {
        out.push(one(input)?);
    }
    Ok(out)
}

/// Reads entries that begin with reference and time relative to the record's first entry.
fn relative<T>(
    input: &mut Fields<'_>,
    mut one: impl FnMut(&mut Fields<'_>) -> Decoded<T>,
) -> Decoded<Vec<(u64, i64, T)>> {
    if input.rest.is_empty() {
        return Ok(Vec::new());
    }
    let (first_ref, first_t) = (be64(input)?, be64(input)? as i64);
    all(input, |i| {
        let r = first_ref.wrapping_add(i.varint()? as u64);
        let t = first_t.wrapping_add(i.varint()?);
        Ok((r, t, one(i)?))
    })
}

/// Reads the entries of the types 11 to 13. A reference is relative to the previous entry, times to the first one.
fn with_starts(
    input: &mut Fields<'_>,
    value: fn(&mut Fields<'_>) -> Decoded<HeadValue>,
) -> Decoded<Vec<(u64, i64, HeadValue)>> {
    let (mut reference, mut start, mut first) = (0u64, 0, None::<(i64, i64)>);
    all(input, |i| {
        reference = reference.wrapping_add(i.varint()? as u64);
        let mut t = i.varint()?;
        if let Some((first_t, first_start)) = first {
            t = t.wrapping_add(first_t);
            start = match i.byte()? {
                0 => 0,
                1 => start,
                _ => first_start.wrapping_add(i.varint()?),
            };
        } else {
            start = i.varint()?;
            first = Some((t, start));
        }
        Ok((reference, t, value(i)?.with_start(start)))
    })
}

fn be64(input: &mut Fields<'_>) -> Decoded<u64> {
    input.fixed().map(u64::swap_bytes)
}

fn text<'a>(input: &mut Fields<'a>) -> Decoded<std::borrow::Cow<'a, str>> {
    input.bytes().map(koios_model::format::escape_invalid)
}

fn labels(input: &mut Fields<'_>) -> Decoded<Labels> {
    let pairs = input.list(|i| Ok((text(i)?, text(i)?)))?;
    Ok(Labels::from_pairs(pairs.into_iter().filter(|(_, v)| !v.is_empty())))
}

fn metadata(input: &mut Fields<'_>) -> Decoded<(u64, Vec<(String, String)>)> {
    let reference = input.uvarint()?;
    let kind = ["unknown", "counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset"];
    let kind = kind.get(usize::from(input.byte()?)).copied().unwrap_or("unknown");
    let mut fields = vec![("TYPE".to_owned(), kind.to_owned())];
    for _ in 0..input.uvarint()? {
        fields.push((text(input)?.into_owned(), text(input)?.into_owned()));
    }
    Ok((reference, fields))
}

fn float(input: &mut Fields<'_>) -> Decoded<f64> {
    be64(input).map(f64::from_bits)
}

fn span(input: &mut Fields<'_>) -> Decoded<BucketSpan> {
    let offset = i32::try_from(input.varint()?).map_err(|_| BadRecord("span offset does not fit 32 bits"))?;
    let length =
        u32::try_from(input.uvarint()?).map_err(|_| BadRecord("span length does not fit 32 bits"))?;
    Ok(BucketSpan { offset, length })
}

fn bounds(input: &mut Fields<'_>, schema: i32) -> Decoded<Arc<[f64]>> {
    Ok(if schema == CUSTOM_SCHEMA { input.list(float)?.into() } else { Arc::default() })
}

fn int_histogram_value(i: &mut Fields<'_>) -> Decoded<HeadValue> {
    let reset_hint = CounterReset::from_number(i.byte()?.into());
    let mut h = IntHistogram { reset_hint, schema: get_schema(i)?, ..IntHistogram::default() };
    (h.zero_threshold, h.zero_count, h.count, h.sum) = (float(i)?, i.uvarint()?, i.uvarint()?, float(i)?);
    (h.positive_spans, h.negative_spans) = (i.list(span)?, i.list(span)?);
    (h.positive, h.negative) = (i.list(Fields::varint)?, i.list(Fields::varint)?);
    h.custom_values = bounds(i, h.schema)?;
    let h = if REDUCIBLE_SCHEMAS.contains(&h.schema) { h.reduced_to(SCHEMA_MAX) } else { h };
    checked(HeadValue::Histogram(Arc::new(h)))
}

fn float_histogram_value(i: &mut Fields<'_>) -> Decoded<HeadValue> {
    let reset_hint = CounterReset::from_number(i.byte()?.into());
    let mut h = FloatHistogram { reset_hint, schema: get_schema(i)?, ..FloatHistogram::default() };
    (h.zero_threshold, h.zero_count, h.count, h.sum) = (float(i)?, float(i)?, float(i)?, float(i)?);
    (h.positive.spans, h.negative.spans) = (i.list(span)?, i.list(span)?);
    (h.positive.counts, h.negative.counts) = (i.list(float)?, i.list(float)?);
    h.custom_values = bounds(i, h.schema)?;
    let h = if REDUCIBLE_SCHEMAS.contains(&h.schema) { h.copy_to_schema(SCHEMA_MAX) } else { h };
    checked(HeadValue::FloatHistogram(Arc::new(h)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn golden_records() {
        let mut series = vec![1, 0, 0, 0, 0, 0, 0, 0, 9, 1, 1, b'a', 2, b'x', b'y'];
        assert_eq!(
            decode_record(&series),
            Ok(PrometheusRecord::Series(vec![(9, Labels::from_pairs([("a", "xy")]))]))
        );
        series.pop();
        assert_eq!(decode_record(&series), Err(CUT_SHORT));
        let mut samples = vec![2, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 100, 0, 0];
        samples.extend(1.5f64.to_bits().to_be_bytes());
        samples.extend([1, 3]);
        samples.extend(2.5f64.to_bits().to_be_bytes());
        let want = vec![(9, 100, HeadValue::Float(1.5)), (8, 98, HeadValue::Float(2.5))];
        assert_eq!(decode_record(&samples), Ok(PrometheusRecord::Samples(want)));
        let stone = [3, 0, 0, 0, 0, 0, 0, 0, 9, 1, 20];
        assert_eq!(decode_record(&stone), Ok(PrometheusRecord::Tombstones(vec![(9, -1, 10)])));
        assert_eq!(
            decode_record(&[6, 9, 1, 1, 1, b'U', 1, b's']),
            Ok(PrometheusRecord::Metadata(vec![(
                9,
                vec![("TYPE".to_owned(), "counter".to_owned()), ("U".to_owned(), "s".to_owned())]
            )]))
        );
        assert_eq!(decode_record(&[11, 1, 2]), Err(CUT_SHORT));
        assert_eq!(decode_record(&[77]), Ok(PrometheusRecord::Unknown(77)));
        assert!(decode_record(&[]).is_err());
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(kind in 1u8..14, bytes in proptest::collection::vec(any::<u8>(), 0..150)) {
            let mut record = vec![kind];
            record.extend(bytes);
            let _ = decode_record(&record);
        }
    }
}
