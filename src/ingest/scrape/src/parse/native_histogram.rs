//! Parses the native part of a protobuf histogram: fields 4 to 16 of `io.prometheus.client.Histogram` (client_model).
//!
//! Repeated numbers may be packed or not. No memory is allocated for a claimed size: every bucket takes at least one
//! byte of the body, and spans are checked against the buckets that exist.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::histogram::{BucketSpan, CounterReset, FloatHistogram, read_deltas};
use koios_model::protobuf::{FieldIter, each_double, unzigzag};

use crate::native_histogram::NativeHistogram;

fn span(message: &[u8]) -> Result<BucketSpan, String> {
    let mut span = BucketSpan { offset: 0, length: 0 };
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => span.offset = i32::try_from(unzigzag(value.uint()?)).map_err(|_| "a span too far away")?,
            2 => span.length = u32::try_from(value.uint()?).map_err(|_| "a span that is too long")?,
            _ => {}
        }
    }
    Ok(span)
}

/// Parses the native histogram of a message; `None` when the message has only classic buckets.
///
/// # Errors
/// An invalid message, or a histogram that contradicts itself.
pub(super) fn read(content: &[u8], gauge: bool) -> Result<Option<NativeHistogram>, String> {
    let reset_hint = if gauge { CounterReset::Gauge } else { CounterReset::Unknown };
    let mut int = IntHistogram { reset_hint, ..IntHistogram::default() };
    let mut float = FloatHistogram { reset_hint, ..FloatHistogram::default() };
    let mut fields = FieldIter::of(content);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => int.count = value.uint()?,
            2 => int.sum = value.double()?,
            4 => float.count = value.double()?,
            5 => int.schema = unzigzag(value.uint()?).clamp(-1000, 1000) as i32,
            6 => int.zero_threshold = value.double()?,
            7 => int.zero_count = value.uint()?,
            8 => float.zero_count = value.double()?,
            9 => int.negative_spans.push(span(value.bytes()?)?),
            10 => read_deltas(value, &mut int.negative)?,
            11 => each_double(value, |v| float.negative.counts.push(v))?,
            12 => int.positive_spans.push(span(value.bytes()?)?),
            13 => read_deltas(value, &mut int.positive)?,
            14 => each_double(value, |v| float.positive.counts.push(v))?,
            _ => {}
        }
    }
    let has_spans = !int.positive_spans.is_empty() || !int.negative_spans.is_empty();
    if !(has_spans || int.zero_threshold > 0.0 || int.zero_count > 0 || float.zero_count > 0.0) {
        return Ok(None);
    }
    let histogram = if float.count > 0.0 || float.zero_count > 0.0 {
        float.positive.spans = int.positive_spans;
        float.negative.spans = int.negative_spans;
        let IntHistogram { schema, zero_threshold, sum, .. } = int;
        NativeHistogram::Float(Arc::new(FloatHistogram { schema, zero_threshold, sum, ..float }))
    } else {
        NativeHistogram::Int(Arc::new(int))
    };
    histogram.validate()?;
    Ok(Some(histogram))
}

#[cfg(test)]
mod tests {
    use koios_chunk::varint::zigzag as z;

    use super::super::tests::{Pb, Seen, delimited, pb};
    use super::super::{ExpositionError, ExpositionFormat, ParseOptions};
    use super::*;

    fn span(offset: i64, length: u64) -> Pb {
        pb().int(1, z(offset)).int(2, length)
    }

    fn family(kind: u64, histogram: Pb) -> Vec<u8> {
        delimited(vec![pb().bytes(1, b"h").int(3, kind).msg(4, pb().msg(7, histogram))])
    }

    fn read(body: &[u8], native: bool, classic: bool) -> Result<Seen, ExpositionError> {
        Seen::of(
            ExpositionFormat::Protobuf,
            body,
            ParseOptions { native, classic, ..ParseOptions::default() },
        )
    }

    /// A histogram with 2 in the zero bucket, 1, 3 and 2 in the buckets 1..=3, and 4 in bucket -2.
    fn whole() -> Pb {
        // The deltas 2 and -1, packed.
        let deltas = [4, 1];
        let time = pb().int(1, 5);
        let exemplar = |dated: bool| {
            let e = pb().msg(1, pb().bytes(1, b"id").bytes(2, b"7")).double(2, 1.5);
            if dated { e.msg(3, pb().int(1, 5)) } else { e }
        };
        pb().int(1, 12)
            .double(2, 4.5)
            .int(5, z(3))
            .double(6, 0.001)
            .int(7, 2)
            .msg(9, span(-2, 1))
            .int(10, z(4))
            .msg(12, span(1, 3))
            .int(13, z(1))
            .bytes(13, &deltas)
            .msg(3, pb().int(1, 12).double(2, 1.0))
            .msg(15, time)
            .msg(16, exemplar(true))
            .msg(16, exemplar(false))
    }

    #[test]
    fn integers_with_exemplars_and_start() {
        let seen = read(&family(4, whole()), true, false).unwrap();
        assert!(seen.classic.is_empty(), "{:?}", seen.classic);
        let [(series, h, exemplars, start)] = &seen.native[..] else { panic!("{:?}", seen.native) };
        assert_eq!((series.as_str(), *start, exemplars.len()), ("{\"h\"}", Some(5000), 1));
        assert_eq!((exemplars[0].value, exemplars[0].timestamp_ms), (1.5, Some(5000)));
        let want = IntHistogram {
            schema: 3,
            zero_threshold: 0.001,
            zero_count: 2,
            count: 12,
            sum: 4.5,
            positive_spans: vec![BucketSpan { offset: 1, length: 3 }],
            positive: vec![1, 2, -1],
            negative_spans: vec![BucketSpan { offset: -2, length: 1 }],
            negative: vec![4],
            ..IntHistogram::default()
        };
        assert_eq!(*h, NativeHistogram::Int(Arc::new(want)));
    }

    #[test]
    fn classic_parts_come_when_asked_for_or_when_nothing_is_native() {
        let both = read(&family(4, whole()), true, true).unwrap();
        assert_eq!((both.native.len(), both.classic.len()), (1, 4));
        let off = read(&family(4, whole()), false, false).unwrap();
        assert_eq!((off.native.len(), off.classic.len()), (0, 4));
        let classic = pb().int(1, 3).double(2, 1.0).msg(3, pb().int(1, 3).double(2, 1.0));
        let none = read(&family(4, classic), true, false).unwrap();
        assert_eq!((none.native.len(), none.classic.len()), (0, 4));
    }

    #[test]
    fn a_histogram_without_classic_buckets_is_stored_in_one_form() {
        let body = family(4, pb().int(1, 2).double(2, 1.0).msg(12, span(0, 1)).int(13, z(2)));
        let both = read(&body, true, true).unwrap();
        assert_eq!((both.native.len(), both.classic.len()), (1, 0));
        let off = read(&body, false, false).unwrap();
        assert_eq!(off.classic, [r#"{"h_count"}"#, r#"{"h_sum"}"#, r#"{"h_bucket",le="+Inf"}"#]);
    }

    #[test]
    fn each_histogram_of_a_family_is_native_or_converted_and_has_the_exemplars_of_its_buckets() {
        let exemplar =
            || pb().msg(1, pb().bytes(1, b"id").bytes(2, b"8")).double(2, 0.5).msg(3, pb().int(1, 6));
        let bucket = || pb().int(1, 2).double(2, 1.0).msg(3, exemplar());
        let classic = || pb().int(1, 3).msg(3, bucket()).msg(15, pb().int(1, 5));
        let all =
            [classic(), classic().msg(12, span(0, 1)).int(13, z(3)), whole().msg(3, bucket()), classic()];
        let family =
            all.into_iter().fold(pb().bytes(1, b"h").int(3, 4), |family, h| family.msg(4, pb().msg(7, h)));
        let body = delimited(vec![family]);
        for (classic, lines) in [(false, 0), (true, 17)] {
            let options =
                ParseOptions { native: true, convert_classic: true, classic, start_timestamps: true };
            let seen = Seen::of(ExpositionFormat::Protobuf, &body, options).unwrap();
            let native =
                seen.native.iter().map(|(_, h, exemplars, start)| match (h, &exemplars[..], start) {
                    (NativeHistogram::Int(h), [exemplar], Some(5000)) => {
                        (h.schema, &h.positive[..], exemplar.value)
                    }
                    other => panic!("{other:?}"),
                });
            let converted = (-53, &[2, -1][..], 0.5);
            assert_eq!(Vec::from_iter(native), [converted, (0, &[3], 0.5), (3, &[1, 2, -1], 1.5), converted]);
            assert_eq!(seen.classic.len(), lines);
        }
    }

    #[test]
    fn floats_packed_or_not_and_gauges() {
        let two = [0.5f64, 1.5].iter().flat_map(|v| v.to_le_bytes()).collect::<Vec<_>>();
        let float = || pb().double(4, 4.0).double(2, 1.0).msg(12, span(0, 3)).bytes(14, &two).double(14, 2.0);
        let seen = read(&family(5, float()), true, false).unwrap();
        let NativeHistogram::Float(h) = &seen.native[0].1 else { panic!("{:?}", seen.native) };
        assert_eq!(
            (h.count, &h.positive.counts[..], h.reset_hint),
            (4.0, &[0.5, 1.5, 2.0][..], CounterReset::Gauge)
        );
        let counter = read(&family(4, float()), true, false).unwrap();
        let NativeHistogram::Float(h) = &counter.native[0].1 else { panic!("{:?}", counter.native) };
        assert_eq!(h.reset_hint, CounterReset::Unknown);
    }

    #[test]
    fn an_empty_one_is_marked_by_a_span_of_nothing() {
        let seen = read(&family(4, pb().int(1, 0).msg(12, span(0, 0))), true, false).unwrap();
        assert_eq!(seen.native.len(), 1);
    }

    #[test]
    fn contradictions_fail_the_scrape_and_say_why() {
        let missing = pb().int(1, 12).msg(12, span(1, 3)).int(13, z(1));
        let why = read(&family(4, missing), true, false).err().unwrap().cause;
        assert!(why.contains("histogram \"h\"") && why.contains("buckets"), "{why}");
        let negative = pb().int(1, 1).msg(12, span(1, 1)).int(13, z(-1));
        assert!(read(&family(4, negative), true, false).is_err());
        let cut = pb().double(4, 1.0).msg(12, span(1, 1)).bytes(14, &[1, 2, 3]);
        assert!(read(&family(4, cut), true, false).is_err());
    }
}
