//! The golden WAL records of the types 1 to 13.
//!
//! Koios only reads these records. The encoder here shows that decoding loses nothing.

use koios_chunk::varint::{put_uvarint, put_varint};
use koios_model::Labels;
use koios_model::metadata::MetricKind;
use koios_tsdb::HeadValue;
use koios_tsdb::prometheus_import::{PrometheusRecord, decode_record};
use serde_json::{Value, json};

use super::{cases, float_histogram, int_histogram};

fn rows(record: PrometheusRecord) -> Value {
    let labels = |l: &Labels| json!(l.iter().collect::<Vec<_>>());
    let value = |v: &HeadValue| match v.split_start().0 {
        HeadValue::Float(v) => json!(v.to_bits()),
        HeadValue::Histogram(h) => int_histogram(h),
        HeadValue::FloatHistogram(h) => float_histogram(h),
        other => panic!("{other:?}"),
    };
    let kind = |name: &str| (0..8).find(|n| MetricKind::from_u8(*n).unwrap().as_str() == name);
    match record {
        PrometheusRecord::Series(all) => all.iter().map(|(r, l)| json!([r, labels(l)])).collect(),
        PrometheusRecord::Samples(all) => {
            all.iter().map(|(r, t, v)| json!([r, v.split_start().1, t, value(v)])).collect()
        }
        PrometheusRecord::Tombstones(all) => json!(all),
        PrometheusRecord::Exemplars(all) => {
            all.iter().map(|(r, t, v, l)| json!([r, t, v.to_bits(), labels(l)])).collect()
        }
        PrometheusRecord::Markers(all) => json!(all),
        PrometheusRecord::Metadata(all) => {
            all.iter().map(|(r, f)| json!([r, kind(&f[0].1), f[1].1, f[2].1])).collect()
        }
        PrometheusRecord::Unknown(kind) => panic!("type {kind}"),
    }
}

/// The 64 bits of a number.
fn int(v: &Value) -> i64 {
    v.as_i64().unwrap_or_else(|| v.as_u64().unwrap() as i64)
}

/// The bytes of a record.
struct Encoder(Vec<u8>);

type Put = for<'a> fn(&'a mut Encoder, &Value) -> &'a mut Encoder;

impl Encoder {
    fn fixed(&mut self, v: &Value) -> &mut Self {
        self.0.extend(int(v).to_be_bytes());
        self
    }

    fn unsigned(&mut self, v: &Value) -> &mut Self {
        put_uvarint(&mut self.0, int(v) as u64);
        self
    }

    fn signed(&mut self, v: &Value) -> &mut Self {
        self.difference(v, 0)
    }

    fn difference(&mut self, v: &Value, base: i64) -> &mut Self {
        put_varint(&mut self.0, int(v).wrapping_sub(base));
        self
    }

    fn text(&mut self, v: &Value) -> &mut Self {
        let text = v.as_str().unwrap();
        self.unsigned(&json!(text.len())).0.extend(text.bytes());
        self
    }

    fn list(&mut self, v: &Value, put: Put) -> &mut Self {
        let items = v.as_array().unwrap();
        items.iter().fold(self.unsigned(&json!(items.len())), put)
    }

    fn pairs(&mut self, v: &Value) -> &mut Self {
        self.list(v, |e, pair| e.text(&pair[0]).text(&pair[1]))
    }

    fn value(&mut self, v: &Value) -> &mut Self {
        let (count, bucket): (Put, Put) = match self.0[0] {
            2 | 11 => return self.fixed(v),
            7 | 9 | 12 => (Self::unsigned, Self::signed),
            _ => (Self::fixed, Self::fixed),
        };
        let span: Put = |e, span| e.signed(&span[0]).unsigned(&span[1]);
        self.unsigned(&v["counter_reset_hint"]).signed(&v["schema"]).fixed(&v["zero_threshold"]);
        count(self, &v["zero_count"]);
        count(self, &v["count"]).fixed(&v["sum"]);
        self.list(&v["positive_spans"], span).list(&v["negative_spans"], span);
        self.list(&v["positive_buckets"], bucket).list(&v["negative_buckets"], bucket);
        if v["schema"] == -53 { self.list(&v["custom_values"], Self::fixed) } else { self }
    }

    /// Reference, time and start timestamp in the types 11 to 13.
    fn row_with_start(&mut self, row: &Value, before: &[Value]) -> &mut Self {
        let Some((first, previous)) = before.first().zip(before.last()) else {
            return self.signed(&row[0]).signed(&row[2]).signed(&row[1]);
        };
        self.difference(&row[0], int(&previous[0])).difference(&row[2], int(&first[2]));
        match int(&row[1]) {
            0 => self.unsigned(&json!(0)),
            start if start == int(&previous[1]) => self.unsigned(&json!(1)),
            _ => self.unsigned(&json!(2)).difference(&row[1], int(&first[1])),
        }
    }
}

/// Encodes rows after `header`: the type, and in older types the base reference and time, which need not be those of
/// any row.
fn encode(header: &[u8], rows: &[Value]) -> Vec<u8> {
    let base = |at: usize| i64::from_be_bytes(*header[at..].first_chunk().unwrap());
    let mut e = Encoder(header.to_vec());
    for (i, r) in rows.iter().enumerate() {
        match header[0] {
            1 => e.fixed(&r[0]).pairs(&r[1]),
            3 => e.fixed(&r[0]).signed(&r[1]).signed(&r[2]),
            4 => e.difference(&r[0], base(1)).difference(&r[1], base(9)).fixed(&r[2]).pairs(&r[3]),
            5 => e.fixed(&r[0]).fixed(&r[1]),
            6 => e.unsigned(&r[0]).unsigned(&r[1]).pairs(&json!([["UNIT", r[2]], ["HELP", r[3]]])),
            11..=13 => e.row_with_start(r, &rows[..i]).value(&r[3]),
            _ => e.difference(&r[0], base(1)).difference(&r[2], base(9)).value(&r[3]),
        };
    }
    e.0
}

#[test]
fn records_decode_exactly_and_encode_to_the_same_bytes() {
    let all = cases("golden-records.jsonl");
    assert!(all.len() >= 30);
    for (case, bytes) in all {
        let got = rows(decode_record(&bytes).unwrap());
        assert_eq!(Some(&got), case["decoded"].as_object().unwrap().values().next(), "{}", case["name"]);
        let header = if matches!(bytes[0], 2 | 4 | 7..=10) { bytes.len().min(17) } else { 1 };
        assert_eq!(encode(&bytes[..header], got.as_array().unwrap()), bytes, "{}", case["name"]);
        assert!(decode_record(&bytes[..bytes.len() - 1]).is_err(), "{}", case["name"]);
    }
}
