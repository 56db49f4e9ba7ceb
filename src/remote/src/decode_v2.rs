//! Decodes remote write 2.0: `io.prometheus.write.v2.Request`, in place (`proto/prometheus/write_v2.proto`).
//!
//! Makes two passes, because symbols may come after the series that refer to them. For a series that cannot be stored
//! the sender gets an error; the others are stored.

use crate::batch_builder::{BatchBuilder, DecodeError, DecodeStop, DecodedWrite, InvalidSeriesPolicy};
use crate::labels::LabelReader;
use crate::limits::WriteLimits;
use crate::rejections::PushRejectReason;
use koios_model::protobuf::{FieldIter, FieldValue, each_uint};

/// Metric types whose series have other names than their family, by number, with the suffixes.
const SUFFIXES: [(u64, &[&str]); 3] =
    [(3, &["_bucket", "_sum", "_count"]), (4, &["_bucket", "_gsum", "_gcount"]), (5, &["_sum", "_count"])];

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
    let mut builder = BatchBuilder::new(limits);
    let mut reader = SeriesDecoder { symbols: &symbols, refs: Vec::new(), invalid };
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
}

impl<'a> SeriesDecoder<'_, 'a> {
    fn series(&mut self, builder: &mut BatchBuilder<'a>, message: &'a [u8]) -> Result<(), DecodeStop> {
        builder.begin_series();
        self.refs.clear();
        let mut metadata: &[u8] = &[];
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 => each_uint(value, |v| self.refs.push(v))?,
                2 => builder.sample(value.bytes()?)?,
                3 => builder.histograms.push(value.bytes()?),
                4 => builder.exemplars.push(value.bytes()?),
                5 => metadata = value.bytes()?,
                _ => {}
            }
        }
        if let Err(why) = resolve(self.symbols, &self.refs, &mut builder.labels) {
            builder.reject_series(PushRejectReason::InvalidLabels, why);
            return Ok(());
        }
        let name = builder.labels.metric_name();
        let symbols = self.symbols;
        builder.finish_series(self.invalid, |labels, exemplar| exemplar_labels(symbols, labels, exemplar))?;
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
