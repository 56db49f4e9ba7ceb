//! Decodes remote write 1.0: `prometheus.WriteRequest`, in place (`proto/prometheus/remote.proto`).
//!
//! Generated types would allocate a `String` for every label name and value, twenty for a typical series, only to
//! discard them at once (`benches/decode.rs` measures both). Series with invalid labels are dropped without an error,
//! as in Prometheus, and counted.

use crate::batch_builder::{BatchBuilder, DecodeError, DecodeStop, DecodedWrite, InvalidSeriesPolicy};
use crate::labels::LabelReader;
use crate::limits::WriteLimits;
use koios_model::protobuf::{FieldIter, ProtobufError};

/// Decodes a decompressed request.
///
/// # Errors
/// When the bytes are not such a message or exceed a limit. Then nothing of the request can be used.
pub fn decode(body: &[u8], limits: &WriteLimits) -> Result<DecodedWrite, DecodeError> {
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

fn series<'a>(builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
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
    builder.finish_series(InvalidSeriesPolicy::Drop, |labels, exemplar| {
        let mut fields = FieldIter::of(exemplar);
        while let Some((number, value)) = fields.next()? {
            if number == 1 {
                label(labels, value.bytes()?)?;
            }
        }
        Ok(true)
    })
}

/// Name and value of a `Label`.
#[inline]
pub(crate) fn read_label(message: &[u8]) -> Result<(&[u8], &[u8]), ProtobufError> {
    let (mut name, mut text): (&[u8], &[u8]) = (&[], &[]);
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => name = value.bytes()?,
            2 => text = value.bytes()?,
            _ => {}
        }
    }
    Ok((name, text))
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
