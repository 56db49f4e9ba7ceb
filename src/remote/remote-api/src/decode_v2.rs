//! Decodes remote write 2.0: `io.prometheus.write.v2.Request`, in place (`proto/prometheus/write_v2.proto`).
//!
//! Makes two passes, because symbols may come after the series that refer to them. For a series that cannot be stored
//! the sender gets an error; the others are stored.
//!
//! References mean something only within one request. So for the series cache the labels of each series are written out
//! as in version 1, up to the size of a body. Those that the cache knows are neither checked nor decoded.

use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;

use koios_chunk::varint::put_uvarint;
use koios_model::METRIC_NAME;

use crate::batch::PushSeries;
use crate::batch_builder::{BatchBuilder, DecodeError, DecodeStop, DecodedWrite, InvalidSeriesPolicy};
use crate::decode_v1::LABEL_KEY;
use crate::fingerprint::Fingerprint;
use crate::labels::LabelReader;
use crate::limits::WriteLimits;
use crate::rejections::PushRejectReason;
use crate::request_body::RequestBody;
use crate::series_cache::{CachedSeries, SeriesCache};
use koios_model::protobuf::{FieldIter, FieldValue, NAME_KEY, TEXT_KEY, each_uint};

/// Metric types whose series have other names than their family, by number, with the suffixes.
const SUFFIXES: [(u64, &[&str]); 3] =
    [(3, &["_bucket", "_sum", "_count"]), (4, &["_bucket", "_gsum", "_gcount"]), (5, &["_sum", "_count"])];
/// Usual size of the labels of a request, written out, as a multiple of the size of the request.
const WRITTEN_SIZE_FACTOR: usize = 6;
/// Most memory that is taken for them in advance, bytes.
const WRITTEN_BYTES_EXPECTED_MAX: usize = 2 << 20;

/// Decodes a decompressed request.
///
/// # Errors
/// When the bytes are not such a message or exceed a limit. Then nothing of the request can be used.
pub fn decode(body: &[u8], limits: &WriteLimits) -> Result<DecodedWrite, DecodeError> {
    decode_with(body, limits, InvalidSeriesPolicy::Report)
}

pub(crate) fn decode_with(
    body: &[u8],
    limits: &WriteLimits,
    invalid: InvalidSeriesPolicy,
) -> Result<DecodedWrite, DecodeError> {
    let symbols = symbols(body, limits)?;
    decode_series(body, limits, SeriesDecoder { symbols: &symbols, refs: Vec::new(), invalid, written: None })
}

/// Like `decode_with`. Series get their fingerprints under `conditions`, and those that the cache knows keep their labels
/// encoded. `mark` is that of the request's tenant.
pub(crate) fn decode_cached(
    body: &[u8],
    limits: &WriteLimits,
    invalid: InvalidSeriesPolicy,
    cache: &SeriesCache,
    conditions: impl Hash,
    mark: Option<String>,
) -> Result<DecodedWrite, DecodeError> {
    let symbols = symbols(body, limits)?;
    let mut bytes = cache.spare.take((body.len() * WRITTEN_SIZE_FACTOR).min(WRITTEN_BYTES_EXPECTED_MAX));
    bytes.clear();
    let (hasher, mut series) = (cache.hasher(conditions), Vec::new());
    let (mut fields, mut refs) = (FieldIter::of(body), Vec::new());
    while series.len() < limits.samples
        && let Ok(Some((number, value))) = fields.next()
    {
        if number != 5 {
            continue;
        }
        let start = bytes.len();
        // From the first series that cannot be written out, all are decoded without the cache.
        let Some((name, size)) = value
            .bytes()
            .ok()
            .and_then(|message| write_labels(&symbols, message, &mut refs, &mut bytes, limits.decoded_bytes))
        else {
            break;
        };
        let identity = (hasher.of_bytes(&bytes[start..]), None);
        series.push(WrittenLabels { range: start as u32..bytes.len() as u32, name, size, identity });
    }
    let mut reader = cache.reader();
    series.iter_mut().for_each(|written| written.identity.1 = reader.get(written.identity.0));
    drop(reader);
    let written =
        Some((Arc::new(RequestBody { bytes, mark, spare: cache.spare.clone() }), series.into_iter()));
    decode_series(body, limits, SeriesDecoder { symbols: &symbols, refs: Vec::new(), invalid, written })
}

/// The labels of one series, written out.
struct WrittenLabels<'a> {
    range: Range<u32>,
    /// The metric name.
    name: &'a [u8],
    /// What they count for `WriteLimits::label_bytes`.
    size: usize,
    identity: (Fingerprint, Option<CachedSeries>),
}

/// Appends the labels of a `TimeSeries` as the `Label` fields of version 1. Returns `WrittenLabels::name` and `size`;
/// `None` if they cannot be resolved or `out` would exceed about `max` bytes.
fn write_labels<'a>(
    symbols: &[&'a [u8]],
    message: &[u8],
    refs: &mut Vec<u64>,
    out: &mut Vec<u8>,
    max: usize,
) -> Option<(&'a [u8], usize)> {
    refs.clear();
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next().ok()? {
        if number == 1 {
            each_uint(value, |v| refs.push(v)).ok()?;
        }
    }
    let (pairs, []) = refs.as_chunks::<2>() else { return None };
    let (mut metric, mut size): (&[u8], usize) = (&[], 0);
    let symbol = |r: u64| symbols.get(usize::try_from(r).ok()?).copied();
    let field_len = |text: &[u8]| 2 + (text.len() | 1).ilog2() as usize / 7 + text.len();
    for &[name, text] in pairs {
        let (name, text) = (symbol(name)?, symbol(text)?);
        let length = field_len(name) + field_len(text);
        if out.len() + length > max {
            return None;
        }
        out.push(LABEL_KEY);
        put_uvarint(out, length as u64);
        for (key, part) in [(NAME_KEY, name), (TEXT_KEY, text)] {
            out.push(key);
            put_uvarint(out, part.len() as u64);
            out.extend_from_slice(part);
        }
        size += name.len() + text.len() + if text.is_empty() { 0 } else { 4 };
        if name == METRIC_NAME.as_bytes() {
            metric = text;
        }
    }
    Some((metric, size))
}

fn decode_series<'a>(
    body: &'a [u8],
    limits: &WriteLimits,
    mut reader: SeriesDecoder<'_, 'a>,
) -> Result<DecodedWrite, DecodeError> {
    let mut builder = BatchBuilder::new(limits);
    builder.expect_series(reader.written.as_ref().map_or(0, |(_, series)| series.len()));
    let mut fields = FieldIter::of(body);
    let mut at = 0;
    while let Some((number, value)) = fields.next().map_err(|e| DecodeStop::Broken(e).at(at))? {
        if number == 5 {
            let read = value.bytes().map_err(DecodeStop::Broken);
            read.and_then(|m| reader.series(&mut builder, m)).map_err(|stop| stop.at(at))?;
            at += 1;
        }
    }
    Ok(builder.out)
}

fn symbols<'a>(body: &'a [u8], limits: &WriteLimits) -> Result<Vec<&'a [u8]>, DecodeError> {
    let mut symbols = Vec::new();
    let mut fields = FieldIter::of(body);
    while let Some((number, value)) = fields.next().map_err(|e| DecodeStop::Broken(e).at(0))? {
        if number == 4 {
            if symbols.len() >= limits.symbols {
                return Err(DecodeStop::TooMuch("symbols", limits.symbols).at(0));
            }
            symbols.push(value.bytes().map_err(|e| DecodeStop::Broken(e).at(0))?);
        }
    }
    Ok(symbols)
}

struct SeriesDecoder<'s, 'a> {
    symbols: &'s [&'a [u8]],
    refs: Vec<u64>,
    invalid: InvalidSeriesPolicy,
    /// The labels of the first series, written out, and those of these series that are still to come.
    written: Option<(Arc<RequestBody>, std::vec::IntoIter<WrittenLabels<'a>>)>,
}

impl<'a> SeriesDecoder<'_, 'a> {
    fn series(&mut self, builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
        builder.begin_series();
        self.refs.clear();
        let written = self.written.as_mut().and_then(|(body, series)| Some((&*body, series.next()?)));
        builder.identity = written.as_ref().map(|(_, labels)| labels.identity);
        let known = written.filter(|(_, labels)| labels.identity.1.is_some());
        let mut metadata: &[u8] = &[];
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 if known.is_none() => each_uint(value, |v| self.refs.push(v))?,
                2 => builder.sample(value.bytes()?)?,
                3 => builder.histograms.push(value.bytes()?),
                4 => builder.exemplars.push(value.bytes()?),
                5 => metadata = value.bytes()?,
                _ => {}
            }
        }
        let symbols = self.symbols;
        let labels_of =
            |labels: &mut LabelReader<'a>, exemplar: &'a [u8]| exemplar_labels(symbols, labels, exemplar);
        if let Some((body, WrittenLabels { range, name, size, .. })) = known {
            if !builder.labels.charge(size) {
                return Err(builder.too_many_label_bytes());
            }
            builder.finish_valid_series(PushSeries::encoded(body.clone(), range), self.invalid, labels_of)?;
            return self.metadata(builder, name, metadata);
        }
        if let Err(why) = resolve(self.symbols, &self.refs, &mut builder.labels) {
            builder.reject_series(PushRejectReason::InvalidLabels, why);
            return Ok(());
        }
        let name = builder.labels.metric_name();
        builder.finish_series(self.invalid, labels_of)?;
        self.metadata(builder, name, metadata)
    }

    fn metadata(
        &self,
        builder: &mut BatchBuilder<'a>,
        name: &'a [u8],
        message: &'a [u8],
    ) -> Result<(), DecodeStop> {
        let (mut kind, mut help, mut unit) = (0, 0, 0);
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 => kind = value.uint()?,
                3 => help = value.uint()?,
                4 => unit = value.uint()?,
                _ => {}
            }
        }
        if (kind, help, unit) != (0, 0, 0) {
            let text = |r: u64| usize::try_from(r).ok().and_then(|r| self.symbols.get(r)).copied();
            let (help, unit) = (text(help).unwrap_or_default(), text(unit).unwrap_or_default());
            builder.family(family_of(name, kind), kind, help, unit);
        }
        Ok(())
    }
}

/// Name of the family that a series belongs to.
fn family_of(name: &[u8], kind: u64) -> &[u8] {
    let suffixes = SUFFIXES.iter().find(|(k, _)| *k == kind).map_or(&[][..], |(_, s)| *s);
    suffixes.iter().find_map(|s| name.strip_suffix(s.as_bytes())).filter(|f| !f.is_empty()).unwrap_or(name)
}

/// Resolves the references to label names and values.
fn resolve<'a>(symbols: &[&'a [u8]], refs: &[u64], labels: &mut LabelReader<'a>) -> Result<(), String> {
    let (pairs, odd) = refs.as_chunks::<2>();
    if !odd.is_empty() {
        return Err(format!("{} label references are not pairs of name and value", refs.len()));
    }
    let text = |r: u64| {
        let found = usize::try_from(r).ok().and_then(|r| symbols.get(r)).copied();
        found.ok_or_else(|| format!("label reference {r} is beyond the {} symbols", symbols.len()))
    };
    for [name, value] in pairs {
        labels.push(text(*name)?, text(*value)?);
    }
    Ok(())
}

fn exemplar_labels<'a>(
    symbols: &[&'a [u8]],
    labels: &mut LabelReader<'a>,
    message: &'a [u8],
) -> Result<bool, DecodeStop> {
    let mut refs = Vec::new();
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        if let (1, FieldValue::Varint(_) | FieldValue::Bytes(_)) = (number, value) {
            each_uint(value, |v| refs.push(v))?;
        }
    }
    Ok(resolve(symbols, &refs, labels).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families() {
        assert_eq!(family_of(b"a_bucket", 3), b"a");
        assert_eq!(family_of(b"a_total", 1), b"a_total");
        assert_eq!(family_of(b"a_count", 5), b"a");
        assert_eq!(family_of(b"_sum", 5), b"_sum");
    }

    #[test]
    fn references() {
        let symbols: [&[u8]; 3] = [b"", b"__name__", b"up"];
        let mut labels = LabelReader::new(&WriteLimits::default());
        assert!(resolve(&symbols, &[1, 2], &mut labels).is_ok());
        assert_eq!(labels.metric_name(), b"up");
        assert!(resolve(&symbols, &[1], &mut labels).unwrap_err().contains("not pairs"));
        assert!(resolve(&symbols, &[1, 3], &mut labels).unwrap_err().contains("beyond the 3 symbols"));
        assert!(resolve(&symbols, &[1, u64::MAX], &mut labels).is_err());
    }
}
