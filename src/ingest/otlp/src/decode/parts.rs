//! Decodes one level of a request at a time. Lists and texts that make up most of a body stay where they are.

use std::fmt::Display;

use koios_model::protobuf::{FieldIter, FieldValue};
use prost::Message;

use crate::response::OtlpError;

pub(crate) fn invalid(why: impl Display) -> OtlpError {
    OtlpError::Invalid(format!(
        "the body is not an OTLP request with metrics in protobuf: {why}. Check Content-Type and Content-Encoding"
    ))
}

#[inline]
pub(crate) fn text(value: FieldValue<'_>) -> Result<&str, OtlpError> {
    str::from_utf8(value.bytes().map_err(invalid)?).map_err(invalid)
}

/// Decodes a message without the field `number`, and calls `each` with the items of that. `()` decodes nothing.
#[inline]
pub(crate) fn decode_except<'a, M: Message + Default>(
    message: &'a [u8],
    number: u64,
    mut each: impl FnMut(&'a [u8]) -> Result<(), OtlpError>,
) -> Result<M, OtlpError> {
    // The first `len` bytes of `others` are fields that are not decoded yet.
    let (mut decoded, mut fields, mut others, mut len) = (M::default(), FieldIter::of(message), message, 0);
    while let Some((found, value)) = fields.next().map_err(invalid)? {
        if found == number {
            if len > 0 {
                decoded.merge(&others[..len]).map_err(invalid)?;
            }
            each(value.bytes().map_err(invalid)?)?;
            others = fields.rest();
        }
        len = others.len() - fields.rest().len();
    }
    decoded.merge(others).map_err(invalid)?;
    Ok(decoded)
}

/// A `Metric` whose data points are not decoded.
#[derive(Default)]
pub(crate) struct Metric<'a> {
    pub name: &'a str,
    pub description: &'a str,
    pub unit: &'a str,
    /// The message that has the data points in its first field.
    pub data: Option<(DataKind, &'a [u8])>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum DataKind {
    Gauge,
    Sum,
    Histogram,
    ExponentialHistogram,
    Summary,
}

impl<'a> Metric<'a> {
    pub fn read(message: &'a [u8]) -> Result<Self, OtlpError> {
        let (mut metric, mut fields) = (Self::default(), FieldIter::of(message));
        while let Some((number, value)) = fields.next().map_err(invalid)? {
            let data = |kind| value.bytes().map(|data| Some((kind, data))).map_err(invalid);
            match number {
                1 => metric.name = text(value)?,
                2 => metric.description = text(value)?,
                3 => metric.unit = text(value)?,
                5 => metric.data = data(DataKind::Gauge)?,
                7 => metric.data = data(DataKind::Sum)?,
                9 => metric.data = data(DataKind::Histogram)?,
                10 => metric.data = data(DataKind::ExponentialHistogram)?,
                11 => metric.data = data(DataKind::Summary)?,
                _ => {}
            }
        }
        Ok(metric)
    }
}
