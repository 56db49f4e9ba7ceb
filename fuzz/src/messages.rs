//! Targets for messages: gossip, the protobuf exposition format, remote write and remote read.

use std::net::SocketAddr;
use std::sync::LazyLock;

use koios_cluster::gossip::gossip_frame::{FrameReassembler, seal};
use koios_cluster::{KeyRing, NodeRecord, TimeRange};
use koios_model::Matcher;
use koios_remote_api::read::client::{FrameReader, ReadResponseLimits, decode_sampled, encode_request};
use koios_remote_api::read::{ReadQuery, ReadRequest, ResponseType, SampledResponseWriter};
use koios_remote_api::{PushBatch, PushSample, PushSeries, PushValue, WriteLimits};
use koios_remote_api::{decode_v1, decode_v2, encode_v2, replica_messages};
use koios_scrape::parse::ExpositionFormat;

use crate::storage::{histogram, labels, samples};

static RING: LazyLock<KeyRing> = LazyLock::new(|| KeyRing::new("c", &[]));

fn address() -> SocketAddr {
    ([127, 0, 0, 1], 1).into()
}

/// A frame, and a record as lines of key and value.
pub fn gossip_seeds() -> Vec<Vec<u8>> {
    let mut record = NodeRecord::new("z", address(), address());
    let ranges = || vec![TimeRange { from: 1, until: 20 }, TimeRange { from: 300, until: i64::MAX }];
    (record.head.unreplicated, record.head.lost) = (ranges(), ranges());
    let lines: String = record.encode().iter().map(|(key, value)| format!("{key}\t{value}\n")).collect();
    [seal(&RING, b"message", 1, 0).expect("a frame"), vec![lines.into()]].concat()
}

pub fn gossip(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let record =
        NodeRecord::decode(|key| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('\t')));
    FrameReassembler::default().accept(&RING, address(), input, 0, 0).is_ok()
        | record.map(|r| r.encode()).is_some()
}

/// A field with a length, which must be below 128.
fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    [vec![number << 3 | 2, parts.concat().len() as u8], parts.concat()].concat()
}

fn label(name: &[u8]) -> Vec<u8> {
    field(1, &[&field(1, &[name]), &field(2, &[b"x"])])
}

/// Field 1 with the double 1.
const ONE: &[u8] = b"\x09\0\0\0\0\0\0\xf0\x3f";

/// A counter with an exemplar, and a histogram with a classic and a native bucket.
pub fn protobuf_seeds() -> Vec<Vec<u8>> {
    let counter = field(3, &[ONE, &field(2, &[&label(b"id")])]);
    let histogram = field(
        7,
        &[b"\x08\x02\x28\x02", &field(3, &[b"\x08\x01"]), &field(12, &[b"\x08\x02\x10\x01"]), b"\x68\x04"],
    );
    let family = |(kind, value): (u8, Vec<u8>)| {
        field(1, &[&field(1, &[b"m"]), &[0x18, kind], &field(4, &[&label(b"a"), &value])])[1..].to_vec()
    };
    [(0, counter), (4, histogram)].map(family).into()
}

pub fn protobuf(input: &[u8]) -> bool {
    crate::texts::scrape(ExpositionFormat::Protobuf, input)
}

pub fn write_seeds() -> Vec<Vec<u8>> {
    let values = [PushValue::Float(1.0), PushValue::FloatHistogram(histogram(3.0))];
    let (series, samples) =
        (vec![PushSeries::new(labels("b"), 0..2)], values.map(|v| PushSample { t: 9, v, start: 1 }).into());
    let integers = field(4, &[b"\x08\x02", &field(11, &[b"\x10\x01"]), &field(12, &[b"\x04"])]);
    let v1 = field(
        1,
        &[&label(b"__name__"), &field(2, &[ONE, b"\x10\x09"]), &field(3, &[&label(b"id")]), &integers],
    );
    vec![v1, encode_v2::encode(&PushBatch { series, samples, ..PushBatch::default() }, &[0, 1], &[]).0]
}

pub fn remote_write(input: &[u8]) -> bool {
    let limits = WriteLimits::default();
    let _ = (replica_messages::read_batch(input, &limits), replica_messages::read_outcome(input, 9));
    [decode_v1::decode(input, &limits), decode_v2::decode(input, &limits)]
        .iter()
        .flatten()
        .any(|d| !d.batch.is_empty())
}

/// A request and both kinds of response, without compression and frames.
pub fn read_seeds() -> Vec<Vec<u8>> {
    let unpack = |packed: Vec<u8>| snap::raw::Decoder::new().decompress_vec(&packed).expect("snappy");
    let query = ReadQuery {
        mint: -5,
        maxt: 7000,
        matchers: vec![Matcher::equal("a", "b|c+")],
        ..ReadQuery::default()
    };
    let mut sampled = SampledResponseWriter::new(100, 1 << 20);
    sampled.push(&labels("b"), &samples(7, 0)).expect("room");
    sampled.end_query();
    let chunk = field(
        2,
        &[b"\x08\x01\x10\x7f\x18\x01", &field(4, &[&koios_chunk::encode(&samples(2, 0), 120)[0].data])],
    );
    vec![
        unpack(encode_request(&query, ResponseType::Chunks)),
        unpack(sampled.finish().expect("room")),
        field(1, &[&label(b"a"), &chunk]),
    ]
}

pub fn forwarded_seeds() -> Vec<Vec<u8>> {
    let series = field(1, &[&label(b"__name__"), &field(2, &[ONE, b"\x10\x07"])]);
    vec![[&series[..], &field(2, &[b"shop"]), b"\x18\x01"].concat()]
}

pub fn forwarded_write(input: &[u8]) -> bool {
    koios_remote_api::forwarded::ForwardedWrite::decode(input).is_ok_and(|write| {
        assert!(write.body.len() <= input.len());
        koios_remote_api::decode_v1::decode(&write.body, &koios_remote_api::WriteLimits::default()).is_ok()
    })
}

pub fn remote_read(input: &[u8]) -> bool {
    const LIMITS: ReadResponseLimits = ReadResponseLimits { series: 100, bytes: 1 << 20 };
    let length = [input.len() as u8 | 0x80, (input.len() >> 7) as u8];
    let frame = [&length[..], &koios_block::crc32c(input).to_be_bytes(), input].concat();
    let [_, framed] = [input, &frame].map(|bytes| {
        let mut reader = FrameReader::new(LIMITS);
        bytes.chunks(7).all(|piece| reader.push(piece).is_ok()) && reader.finish().is_ok()
    });
    let packed = snap::raw::Encoder::new().compress_vec(input).expect("snappy");
    framed
        | decode_sampled(&packed, &LIMITS, Some(&Default::default())).is_ok()
        | ReadRequest::open(&packed).is_ok()
}
