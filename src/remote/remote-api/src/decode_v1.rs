//! Decodes remote write 1.0: `prometheus.WriteRequest`, in place (`proto/prometheus/remote.proto`).
//!
//! Generated types would allocate a `String` for every label name and value, twenty for a typical series, only to
//! discard them at once (`benches/decode.rs` measures both). The labels of a series that the cache knows are only hashed.

use std::hash::Hash;
use std::sync::Arc;

use koios_model::Labels;

use crate::batch::PushSeries;
use crate::batch_builder::{
    BatchBuilder, DecodeError, DecodeStop, DecodedWrite, InvalidSeriesPolicy, usual_sample,
};
use crate::fingerprint::{Fingerprint, FingerprintHasher, TableReader};
use crate::labels::LabelReader;
use crate::limits::WriteLimits;
use crate::request_body::RequestBody;
use crate::series_cache::{CachedSeries, SeriesCache};
use koios_model::protobuf::{FieldIter, ProtobufError, read_label, take, varint};

/// The first byte of a label in a `TimeSeries`: field 1, with a length.
pub(crate) const LABEL_KEY: u8 = 0x0a;
/// The first byte of a float sample in a `TimeSeries`.
const SAMPLE_KEY: u8 = 0x12;
/// Series that are looked up in the cache together.
const LOOK_AHEAD: usize = 64;

/// A `TimeSeries` whose labels come first.
struct SplitSeries<'a> {
    labels: &'a [u8],
    rest: &'a [u8],
    /// Time and value, if `rest` is one float and nothing else.
    only_sample: Option<(i64, f64)>,
    fingerprint: Fingerprint,
    cached: Option<CachedSeries>,
}

/// Decodes a decompressed request.
///
/// # Errors
/// When the bytes are not such a message or exceed a limit. Then nothing of the request can be used.
pub fn decode(body: &[u8], limits: &WriteLimits) -> Result<DecodedWrite, DecodeError> {
    decode_with(body, limits, series)
}

/// Like `decode`. Series get their fingerprints, and those that the cache knows keep their labels in `body`.
pub(crate) fn decode_cached(
    body: &Arc<RequestBody>,
    limits: &WriteLimits,
    cache: &SeriesCache,
    conditions: impl Hash,
) -> Result<DecodedWrite, DecodeError> {
    let (hasher, mut cache) = (cache.hasher(conditions), cache.reader());
    let (mut fields, mut ahead) = (FieldIter::of(&body.bytes), Vec::with_capacity(LOOK_AHEAD));
    decode_with(&body.bytes, limits, |builder, message| {
        if ahead.is_empty() {
            look_ahead(&mut fields, &hasher, &mut cache, &mut ahead);
        }
        if builder.out.batch.series.capacity() == 0 {
            builder.expect_series(body.bytes.len() / (message.len() + 2) * 9 / 8);
        }
        let split = ahead.pop().expect("BUG: the look-ahead has missed a series");
        builder.identity = split.as_ref().map(|split| (split.fingerprint, split.cached));
        let Some(SplitSeries { labels, rest, only_sample, cached: Some(_), .. }) = split else {
            return series(builder, message);
        };
        if let Some((t, v)) = only_sample {
            builder.begin_series();
            builder.float(t, v, 0)?;
        } else {
            read_fields(builder, rest)?;
        }
        // A body is far shorter than 4 GiB.
        let start = (labels.as_ptr().addr() - body.bytes.as_ptr().addr()) as u32;
        let series = PushSeries::encoded(body.clone(), start..start + labels.len() as u32);
        builder.finish_valid_series(series, InvalidSeriesPolicy::Drop, read_labels)
    })
}

/// Looks the next series of a request up, and adds them to the empty `ahead`, the last one first. It ends at a broken
/// field, which `decode_with` reports when it gets there.
fn look_ahead<'a>(
    fields: &mut FieldIter<'a>,
    hasher: &FingerprintHasher<'_>,
    cache: &mut TableReader<'_, CachedSeries>,
    ahead: &mut Vec<Option<SplitSeries<'a>>>,
) {
    while ahead.len() < LOOK_AHEAD
        && let Ok(Some((number, value))) = fields.next()
    {
        if let (1, Ok(message)) = (number, value.bytes()) {
            ahead.push(split_after_labels(message, hasher));
        }
    }
    // In a loop of their own, the look-ups wait for memory at the same time.
    ahead.iter_mut().flatten().for_each(|split| split.cached = cache.get(split.fingerprint));
    ahead.reverse();
}

fn decode_with<'a>(
    body: &'a [u8],
    limits: &WriteLimits,
    mut series: impl FnMut(&mut BatchBuilder<'a>, &'a [u8]) -> Result<(), DecodeStop>,
) -> Result<DecodedWrite, DecodeError> {
    let mut builder = BatchBuilder::new(limits);
    let mut fields = FieldIter::of(body);
    let mut at = 0;
    while let Some((number, value)) = fields.next().map_err(|e| DecodeStop::Broken(e).at(at))? {
        let read = match number {
            1 => value.bytes().map_err(DecodeStop::Broken).and_then(|m| series(&mut builder, m)),
            3 => value.bytes().map_err(DecodeStop::Broken).and_then(|m| metadata(&mut builder, m)),
            _ => Ok(()),
        };
        read.map_err(|stop| stop.at(at))?;
        at += 1;
    }
    Ok(builder.out)
}

/// The labels of a `TimeSeries`, and its other fields. `None` unless all labels come first, as encoders write them.
#[inline]
fn split_after_labels<'a>(message: &'a [u8], hasher: &FingerprintHasher<'_>) -> Option<SplitSeries<'a>> {
    let mut rest = message;
    while let [LABEL_KEY, after_key @ ..] = rest {
        rest = after_key;
        varint(&mut rest).and_then(|length| take(&mut rest, length)).ok()?;
    }
    let only_sample = match rest {
        [SAMPLE_KEY, length @ 0..0x80, sample @ ..] if usize::from(*length) == sample.len() => {
            usual_sample(sample)
        }
        _ => None,
    };
    let mut others = FieldIter::of(rest);
    while only_sample.is_none()
        && let Some((number, _)) = others.next().ok()?
    {
        if number == 1 {
            return None;
        }
    }
    let labels = &message[..message.len() - rest.len()];
    Some(SplitSeries { labels, rest, only_sample, fingerprint: hasher.of_bytes(labels), cached: None })
}

fn series<'a>(builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
    read_fields(builder, message)?;
    builder.finish_series(InvalidSeriesPolicy::Drop, read_labels)
}

/// Begins a series with the fields of a `TimeSeries`.
#[inline]
fn read_fields<'a>(builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
    builder.begin_series();
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => label(&mut builder.labels, value.bytes()?)?,
            2 => builder.sample(value.bytes()?)?,
            3 => builder.exemplars.push(value.bytes()?),
            4 => builder.histograms.push(value.bytes()?),
            _ => {}
        }
    }
    Ok(())
}

/// Reads the labels of a `TimeSeries` or an `Exemplar`.
fn read_labels<'a>(labels: &mut LabelReader<'a>, message: &'a [u8]) -> Result<bool, DecodeStop> {
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        if number == 1 {
            label(labels, value.bytes()?)?;
        }
    }
    Ok(true)
}

/// Decodes labels whose bytes were valid before.
pub(crate) fn valid_labels(bytes: &[u8]) -> Labels {
    let mut reader = LabelReader::new(&WriteLimits::default());
    let labels = read_labels(&mut reader, bytes).ok().and_then(|_| reader.any_labels().ok());
    labels.expect("BUG: the labels of a cached series do not decode")
}

/// Names and values of labels whose bytes were valid before, in the order of the request.
#[inline]
pub(crate) fn label_pairs(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        bytes = bytes.strip_prefix(&[LABEL_KEY])?;
        read_label(varint(&mut bytes).and_then(|length| take(&mut bytes, length)).ok()?).ok()
    })
}

#[inline]
fn label<'a>(labels: &mut LabelReader<'a>, message: &'a [u8]) -> Result<(), ProtobufError> {
    read_label(message).map(|(name, value)| labels.push(name, value))
}

fn metadata<'a>(builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
    let (mut kind, mut name, mut help, mut unit): (u64, &[u8], &[u8], &[u8]) = (0, &[], &[], &[]);
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => kind = value.uint()?,
            2 => name = value.bytes()?,
            4 => help = value.bytes()?,
            5 => unit = value.bytes()?,
            _ => {}
        }
    }
    builder.family(name, kind, help, unit);
    Ok(())
}
