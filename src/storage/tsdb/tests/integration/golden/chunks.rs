//! The golden chunks of the encodings 1 to 6.

use koios_chunk::{
    Chunk, Coder, Encoding, FloatCoder, HistogramAppender, HistogramIter, IntCoder, StoredSample,
    Xor2Appender, Xor2Iter, XorAppender, XorIter,
};
use koios_model::SampleColumns;
use serde_json::{Value, json};

use super::{HINTS, cases, float_histogram, int_histogram};

/// The decoded samples of a chunk, and the bytes that they are encoded to.
type RoundTrip = (Vec<Value>, Vec<u8>);

fn chunks() -> impl Iterator<Item = (Value, Chunk)> {
    let all = cases("golden-chunks.jsonl");
    assert!(all.len() >= 80);
    all.into_iter().map(|(case, data)| {
        let encoding = Encoding::from_u8(case["encoding"].as_u64().unwrap() as u8).unwrap();
        (case, Chunk { min_time: i64::MIN, max_time: i64::MAX, encoding, data: data.into() })
    })
}

fn is_reopened(case: &Value, index: usize) -> bool {
    case["reopened_before"].as_array().is_some_and(|all| all.contains(&json!(index)))
}

fn xor(chunk: &Chunk) -> RoundTrip {
    let (mut rows, mut a) = (Vec::new(), XorAppender::new());
    for s in XorIter::new(&chunk.data).unwrap().map(Result::unwrap) {
        a.append(s.t, s.v);
        rows.push(json!([0, s.t, s.v.to_bits()]));
    }
    (rows, a.to_bytes())
}

fn xor2(case: &Value, chunk: &Chunk) -> RoundTrip {
    let (mut rows, mut a) = (Vec::new(), Xor2Appender::default());
    for (s, start) in Xor2Iter::new(&chunk.data).unwrap().map(Result::unwrap) {
        if is_reopened(case, rows.len()) {
            a = Xor2Appender::resume(&a.to_bytes()).unwrap();
        }
        a.append(s.t, s.v, start);
        rows.push(json!([start, s.t, s.v.to_bits()]));
    }
    (rows, a.to_bytes())
}

fn histograms<C: Coder>(case: &Value, chunk: &Chunk, show: fn(&C::Value) -> Value) -> RoundTrip {
    let (_, header) = HINTS.into_iter().find(|(name, _)| case["counter_reset_header"] == *name).unwrap();
    assert_eq!(HistogramAppender::<C>::resume(chunk.encoding, &chunk.data).unwrap().header(), header);
    let (mut rows, mut a) =
        (Vec::new(), HistogramAppender::<C>::empty(header, chunk.encoding.holds_starts()));
    for sample in HistogramIter::<C>::with_encoding(chunk.encoding, &chunk.data).unwrap().with_starts() {
        let (t, h, start) = sample.unwrap();
        if is_reopened(case, rows.len()) {
            a = HistogramAppender::resume(chunk.encoding, &a.to_bytes()).unwrap();
        }
        assert!(a.append_with_start(t, &h, start).is_none(), "{}", case["name"]);
        rows.push(json!([start, t, show(&h)]));
    }
    (rows, a.to_bytes())
}

#[test]
fn chunks_decode_exactly_and_encode_to_the_same_bytes() {
    for (case, chunk) in chunks() {
        let (rows, bytes) = match chunk.encoding {
            Encoding::Xor => xor(&chunk),
            Encoding::Xor2 => xor2(&case, &chunk),
            Encoding::Histogram | Encoding::HistogramSt => {
                histograms::<IntCoder>(&case, &chunk, int_histogram)
            }
            _ => histograms::<FloatCoder>(&case, &chunk, float_histogram),
        };
        assert_eq!(chunk.sample_count(), Some(rows.len()), "{}", case["name"]);
        assert_eq!(json!(rows), case["samples"], "{}", case["name"]);
        assert_eq!(bytes, chunk.data, "{}", case["name"]);
    }
}

#[test]
fn conversions_keep_the_samples() {
    let stored = |c: &Chunk| format!("{:?}", (c.encoding, StoredSample::decode(c.encoding, &c.data)));
    for (case, chunk) in chunks().filter(|(_, c)| c.sample_count() != Some(0)) {
        let rows = case["samples"].as_array().unwrap();
        let mut columns = SampleColumns::default();
        let read = chunk.read(i64::MIN, i64::MAX, &mut columns);
        assert_eq!(read.is_ok(), rows.is_sorted_by(|a, b| a[1].as_i64() < b[1].as_i64()), "{}", case["name"]);
        if read.is_err() {
            continue;
        }
        assert!(rows.iter().enumerate().all(|(i, row)| row[0] == columns.start(i)), "{}", case["name"]);
        assert_eq!(stored(&chunk.retain(|_| true).unwrap()[0]), stored(&chunk));
        assert_eq!(stored(&chunk.clone().with_unknown_reset()), stored(&chunk));
        let older = chunk.without_starts().unwrap();
        assert!(!older.encoding.holds_starts());
        assert_eq!(format!("{:?}", older.stored_values()), format!("{:?}", chunk.stored_values()));
    }
}

#[test]
fn damaged_chunks_give_errors_or_chunks_that_decode() {
    for (case, chunk) in chunks().filter(|(_, c)| c.encoding.holds_starts()) {
        for at in 0..chunk.data.len().min(100) {
            let cut = Chunk { data: chunk.data.slice(..at), ..chunk };
            assert!(cut.stored_values().is_err(), "{} cut at {at}", case["name"]);
            let mut data = chunk.data.to_vec();
            data[at] ^= 1 << (at % 8);
            let flipped = Chunk { data: data.into(), ..chunk };
            assert_eq!(flipped.without_starts().is_ok(), flipped.stored_values().is_ok());
        }
    }
}
