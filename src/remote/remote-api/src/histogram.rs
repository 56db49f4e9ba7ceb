//! Decodes and checks native histograms, for both protocol versions.
//!
//! The fields have the same numbers in both versions. Owns the checks that would be expensive in the storage: that
//! count, spans, buckets and bounds agree (the rules are those of Prometheus' `Histogram.Validate`). A histogram whose
//! sum is the staleness marker needs no other fields.

use std::sync::Arc;

use koios_chunk::{IntHistogram, REDUCIBLE_SCHEMAS};
use koios_model::histogram::{
    BucketSpan, Buckets, CUSTOM_SCHEMA, CounterReset, FloatHistogram, HistogramLayout, SCHEMA_MAX,
    read_deltas,
};

use crate::batch::{PushSample, PushValue};
use koios_model::protobuf::{FieldIter, FieldValue, ProtobufError, each_double};

/// Fields of the positive or the negative buckets.
#[derive(Default)]
struct BucketFields {
    spans: Vec<BucketSpan>,
    deltas: Vec<i64>,
    counts: Vec<f64>,
}

/// All fields of the message.
#[derive(Default)]
struct HistogramMessage {
    count_int: u64,
    count_float: Option<f64>,
    sum: f64,
    schema: i32,
    zero_threshold: f64,
    zero_int: u64,
    zero_float: Option<f64>,
    negative: BucketFields,
    positive: BucketFields,
    hint: u64,
    t: i64,
    start: i64,
    custom: Vec<f64>,
    /// Whether another node has accepted it already.
    is_copy: bool,
}

/// Result of decoding a histogram.
pub(crate) enum HistogramReadResult {
    /// The histogram can be stored.
    Good(PushSample),
    /// The histogram is invalid: its timestamp, and the reason.
    Bad(i64, String),
    /// The request has too many buckets, spans and bounds.
    Budget,
}

/// Decodes one histogram. Each list entry counts against `parts`.
pub(crate) fn read(message: &[u8], parts: &mut usize) -> Result<HistogramReadResult, ProtobufError> {
    read_into(HistogramMessage::default(), message, parts)
}

/// The same for one that another node stores. It gets only the checks of the head, because a scrape has had no others.
pub(crate) fn read_copy(message: &[u8], parts: &mut usize) -> Result<HistogramReadResult, ProtobufError> {
    read_into(HistogramMessage { is_copy: true, ..HistogramMessage::default() }, message, parts)
}

fn read_into(
    mut raw: HistogramMessage,
    message: &[u8],
    parts: &mut usize,
) -> Result<HistogramReadResult, ProtobufError> {
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => (raw.count_int, raw.count_float) = (value.uint()?, None),
            2 => raw.count_float = Some(value.double()?),
            3 => raw.sum = value.double()?,
            4 => raw.schema = value.zigzag32()?,
            5 => raw.zero_threshold = value.double()?,
            6 => (raw.zero_int, raw.zero_float) = (value.uint()?, None),
            7 => raw.zero_float = Some(value.double()?),
            8 => raw.negative.spans.push(span(value)?),
            9 => read_deltas(value, &mut raw.negative.deltas)?,
            10 => each_double(value, |v| raw.negative.counts.push(v))?,
            11 => raw.positive.spans.push(span(value)?),
            12 => read_deltas(value, &mut raw.positive.deltas)?,
            13 => each_double(value, |v| raw.positive.counts.push(v))?,
            14 => raw.hint = value.uint()?,
            15 => raw.t = value.int()?,
            16 => each_double(value, |v| raw.custom.push(v))?,
            17 => raw.start = value.int().unwrap_or(0),
            _ => {}
        }
    }
    let side = |s: &BucketFields| s.spans.len() + s.deltas.len() + s.counts.len();
    let Some(left) = parts.checked_sub(side(&raw.negative) + side(&raw.positive) + raw.custom.len()) else {
        return Ok(HistogramReadResult::Budget);
    };
    *parts = left;
    let (t, start) = (raw.t, raw.start);
    Ok(match raw.into_reduced_value() {
        Ok(v) => HistogramReadResult::Good(PushSample { t, v, start }),
        Err(why) => HistogramReadResult::Bad(t, why),
    })
}

fn span(value: FieldValue<'_>) -> Result<BucketSpan, ProtobufError> {
    let mut span = BucketSpan { offset: 0, length: 0 };
    let mut fields = FieldIter::of(value.bytes()?);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => span.offset = value.zigzag32()?,
            2 => span.length = value.uint()? as u32,
            _ => {}
        }
    }
    Ok(span)
}

impl HistogramMessage {
    /// The value in a schema that can be stored. The checks come first, because merging buckets would hide faults.
    fn into_reduced_value(self) -> Result<PushValue, String> {
        let schema = self.schema;
        if !REDUCIBLE_SCHEMAS.contains(&schema) || koios_model::is_stale(self.sum) {
            return self.into_value();
        }
        Ok(match (Self { schema: SCHEMA_MAX, ..self }).into_value()? {
            PushValue::Histogram(h) => {
                let h = IntHistogram { schema, ..Arc::unwrap_or_clone(h) }.reduced_to(SCHEMA_MAX);
                // The sum of merged buckets may not fit.
                h.validate()?;
                PushValue::Histogram(Arc::new(h))
            }
            PushValue::FloatHistogram(h) => {
                let h = FloatHistogram { schema, ..Arc::unwrap_or_clone(h) };
                PushValue::FloatHistogram(Arc::new(h.copy_to_schema(SCHEMA_MAX)))
            }
            float @ PushValue::Float(_) => float,
        })
    }

    fn into_value(self) -> Result<PushValue, String> {
        let reset_hint = CounterReset::from_number(self.hint);
        let (schema, zero_threshold, sum) = (self.schema, self.zero_threshold, self.sum);
        // An empty list from `default` is no allocation.
        let custom_values = if self.custom.is_empty() { Arc::default() } else { self.custom.into() };
        if let Some(count) = self.count_float {
            if koios_model::is_stale(sum) {
                let stale = FloatHistogram { sum, ..FloatHistogram::default() };
                return Ok(PushValue::FloatHistogram(Arc::new(stale)));
            }
            let h = FloatHistogram {
                reset_hint,
                schema,
                zero_threshold,
                zero_count: self.zero_float.unwrap_or(self.zero_int as f64),
                count,
                sum,
                positive: Buckets { spans: self.positive.spans, counts: self.positive.counts },
                negative: Buckets { spans: self.negative.spans, counts: self.negative.counts },
                custom_values,
            };
            if !self.positive.deltas.is_empty() || !self.negative.deltas.is_empty() {
                return Err("a histogram with float counts has buckets of integer counts".to_owned());
            }
            if self.is_copy {
                h.validate()?
            } else {
                check_float(&h)?
            }
            return Ok(PushValue::FloatHistogram(Arc::new(h)));
        }
        if koios_model::is_stale(sum) {
            return Ok(PushValue::Histogram(Arc::new(IntHistogram::stale())));
        }
        if !self.positive.counts.is_empty() || !self.negative.counts.is_empty() {
            return Err("a histogram with integer counts has buckets of float counts".to_owned());
        }
        if self.zero_float.is_some_and(|z| z != 0.0) {
            return Err("a histogram with integer counts has a float zero bucket".to_owned());
        }
        let h = IntHistogram {
            reset_hint,
            schema,
            zero_threshold,
            zero_count: self.zero_int,
            count: self.count_int,
            sum,
            positive_spans: self.positive.spans,
            positive: self.positive.deltas,
            negative_spans: self.negative.spans,
            negative: self.negative.deltas,
            custom_values,
        };
        if self.is_copy {
            h.validate()?
        } else {
            check_histogram(&h).map_err(|e| e.0)?
        }
        Ok(PushValue::Histogram(Arc::new(h)))
    }
}

/// Fields of a pushed histogram that contradict each other.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InconsistentHistogram(String);

/// Checks a pushed histogram that is no staleness marker.
///
/// # Errors
/// What contradicts what.
pub fn check_histogram(h: &IntHistogram) -> Result<(), InconsistentHistogram> {
    // `validate` takes anything whose sum is the staleness marker, and OTLP can send that sum.
    h.validate().and(h.layout().validate()).map_err(|e| InconsistentHistogram(e.to_string()))?;
    check_layout(h.layout(), h.zero_count > 0).and_then(|()| check_sum(h)).map_err(InconsistentHistogram)
}

fn check_float(h: &FloatHistogram) -> Result<(), String> {
    h.validate()?;
    let counts = h.positive.counts.iter().chain(&h.negative.counts).chain([&h.zero_count, &h.count]);
    if counts.clone().any(|c| *c < 0.0) {
        return Err("a count of observations is negative".to_owned());
    }
    check_layout(h.layout(), h.zero_count != 0.0)
}

/// Checks that apply to integer and float histograms.
fn check_layout(h: HistogramLayout<'_>, has_zeros: bool) -> Result<(), String> {
    let [positive, negative] = h.spans;
    check_indexes(positive)?;
    check_indexes(negative)?;
    if h.schema != CUSTOM_SCHEMA {
        return if h.custom_values.is_empty() {
            Ok(())
        } else {
            Err(format!(
                "a histogram of schema {} has custom bounds, which are of schema {CUSTOM_SCHEMA}",
                h.schema
            ))
        };
    }
    if has_zeros || h.zero_threshold != 0.0 || !negative.is_empty() {
        return Err("a histogram with custom bounds has a zero bucket or negative buckets".to_owned());
    }
    if h.custom_values.iter().any(|b| b.is_nan())
        || h.custom_values.last().is_some_and(|b| *b == f64::INFINITY)
    {
        return Err("custom bounds must be numbers, and the last one below +Inf".to_owned());
    }
    let end = positive.iter().try_fold(0i64, |at, s| {
        let start = at + i64::from(s.offset);
        (start >= 0).then_some(start + i64::from(s.length))
    });
    match end {
        Some(end) if end <= h.custom_values.len() as i64 + 1 => Ok(()),
        _ => Err(format!("spans reach beyond the {} custom bounds", h.custom_values.len())),
    }
}

/// Checks that the bucket indexes fit into 32 bits.
fn check_indexes(spans: &[BucketSpan]) -> Result<(), String> {
    let mut at = 0i64;
    for s in spans {
        at += i64::from(s.offset);
        let fits = i32::try_from(at).is_ok();
        at += i64::from(s.length);
        if !fits || i32::try_from(at).is_err() {
            return Err(format!("a span reaches bucket {at}, beyond 32 bits"));
        }
    }
    Ok(())
}

/// Checks that the buckets contain all observations, or fewer if some were NaN.
fn check_sum(h: &IntHistogram) -> Result<(), String> {
    let total = |deltas: &[i64]| {
        let counts = deltas.iter().scan(0i64, |sum, d| {
            *sum = sum.wrapping_add(*d);
            Some(*sum)
        });
        counts.fold(0u128, |total, c| total + u128::from(c.max(0) as u64))
    };
    let total = total(&h.positive) + total(&h.negative) + u128::from(h.zero_count);
    let count = u128::from(h.count);
    if count == total || (h.sum.is_nan() && count > total) {
        return Ok(());
    }
    Err(format!("{total} observations in the buckets, but the count says {count}"))
}

#[cfg(test)]
mod tests;
