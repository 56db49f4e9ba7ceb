//! Converts series to and from the frames of the StoreAPI.
//!
//! Raw chunks are sent unchanged; of a downsampled chunk only the requested aggregates are sent. The StoreAPI numbers
//! the chunk encodings differently from the chunk format. Frames are cut at `FRAME_BYTES`, so a long series is sent in
//! several. Received bytes are checked, not trusted. Chunks of the encodings 4 to 6 are received as they are, but sent
//! without start timestamps, because a client cannot say that it knows them.

use bytes::Bytes;
use koios_chunk::varint::put_bytes;
use koios_chunk::{Aggregate, Chunk, ChunkError, Encoding};
use koios_model::Labels;
use koios_model::format::escape_invalid;
use koios_model::protobuf::{NAME_KEY, ProtobufError, TEXT_KEY, read_label};
use koios_proto::thanos as pb;
use xxhash_rust::xxh64::xxh64;

/// Approximate number of chunk bytes per frame.
pub const FRAME_BYTES: usize = 1 << 20;

/// The aggregates that can be requested of a downsampled chunk.
const AGGREGATES: [(pb::Aggr, Aggregate); 5] = [
    (pb::Aggr::Count, Aggregate::Count),
    (pb::Aggr::Sum, Aggregate::Sum),
    (pb::Aggr::Min, Aggregate::Min),
    (pb::Aggr::Max, Aggregate::Max),
    (pb::Aggr::Counter, Aggregate::Counter),
];

/// Converts aggregates to protobuf.
pub fn aggregates_to_pb(wanted: &[Aggregate]) -> Vec<i32> {
    AGGREGATES.iter().filter(|(_, a)| wanted.contains(a)).map(|(p, _)| *p as i32).collect()
}

/// Converts aggregates from protobuf. Requests for none, or for raw samples, get all aggregates.
pub fn aggregates_from_pb(requested: &[i32]) -> Vec<Aggregate> {
    let found = |p: &pb::Aggr| requested.contains(&(*p as i32));
    let some: Vec<Aggregate> = AGGREGATES.iter().filter(|(p, _)| found(p)).map(|(_, a)| *a).collect();
    if some.is_empty() { AGGREGATES.iter().map(|(_, a)| *a).collect() } else { some }
}

/// Converts a chunk to protobuf.
///
/// # Errors
/// When a downsampled chunk is damaged, or the StoreAPI has no number for its encoding.
pub fn chunk_to_pb(chunk: &Chunk, wanted: &[Aggregate]) -> Result<pb::AggrChunk, ChunkError> {
    let mut out =
        pb::AggrChunk { min_time: chunk.min_time, max_time: chunk.max_time, ..pb::AggrChunk::default() };
    if chunk.encoding != Encoding::Aggregate {
        out.raw = Some(plain_to_pb(chunk)?);
        return Ok(out);
    }
    for which in wanted {
        let part = chunk.aggregate(*which)?.as_ref().map(plain_to_pb).transpose()?;
        match which {
            Aggregate::Count => out.count = part,
            Aggregate::Sum => out.sum = part,
            Aggregate::Min => out.min = part,
            Aggregate::Max => out.max = part,
            Aggregate::Counter => out.counter = part,
        }
    }
    Ok(out)
}

fn plain_to_pb(chunk: &Chunk) -> Result<pb::Chunk, ChunkError> {
    let kind = match chunk.encoding {
        Encoding::Xor => pb::chunk::Encoding::Xor,
        Encoding::Histogram => pb::chunk::Encoding::Histogram,
        Encoding::FloatHistogram => pb::chunk::Encoding::FloatHistogram,
        other if other.holds_starts() => return plain_to_pb(&chunk.without_starts()?),
        other => return Err(ChunkError::Unsupported(other)),
    };
    Ok(pb::Chunk { r#type: kind.into(), hash: xxh64(&chunk.data, 0), data: chunk.data.clone() })
}

/// What is wrong with a chunk that an endpoint sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChunk {
    /// It ends before it begins.
    #[error("a chunk from {0} to {1}")]
    Bounds(i64, i64),
    /// The number of its encoding is unknown.
    #[error("chunk encoding {0} is unknown")]
    Encoding(i32),
    /// It is too short for a sample.
    #[error("a chunk without samples")]
    Empty,
}

/// Converts a chunk from protobuf; `None` for an empty one.
///
/// # Errors
/// What is wrong with it.
pub fn chunk_from_pb(chunk: pb::AggrChunk) -> Result<Option<Chunk>, InvalidChunk> {
    let bounds = (chunk.min_time, chunk.max_time);
    if bounds.0 > bounds.1 {
        return Err(InvalidChunk::Bounds(bounds.0, bounds.1));
    }
    if let Some(raw) = chunk.raw {
        return plain_from_pb(raw, bounds).map(Some);
    }
    let parts = [chunk.count, chunk.sum, chunk.min, chunk.max, chunk.counter];
    if parts.iter().all(Option::is_none) {
        return Ok(None);
    }
    let mut aggregates = [const { None }; 5];
    for (slot, part) in aggregates.iter_mut().zip(parts) {
        *slot = part.map(|p| plain_from_pb(p, bounds)).transpose()?;
    }
    Ok(Some(Chunk::of_aggregates(bounds, &aggregates)))
}

fn plain_from_pb(chunk: pb::Chunk, (min_time, max_time): (i64, i64)) -> Result<Chunk, InvalidChunk> {
    let encoding = match chunk.r#type {
        0 => Encoding::Xor,
        1 => Encoding::Histogram,
        2 => Encoding::FloatHistogram,
        3 => Encoding::Xor2,
        4 => Encoding::HistogramSt,
        5 => Encoding::FloatHistogramSt,
        other => return Err(InvalidChunk::Encoding(other)),
    };
    if chunk.data.len() < 2 {
        return Err(InvalidChunk::Empty);
    }
    Ok(Chunk { min_time, max_time, encoding, data: chunk.data })
}

/// Converts labels to protobuf.
pub fn labels_to_pb(labels: &Labels) -> Vec<pb::Label> {
    labels.iter().map(|(n, v)| pb::Label { name: n.to_owned(), value: v.to_owned() }).collect()
}

/// Converts labels from protobuf.
pub fn labels_from_pb(labels: &[pb::Label]) -> Labels {
    Labels::from_pairs(labels.iter().map(|l| (l.name.as_str(), l.value.as_str())))
}

/// The labels of a frame, each as an encoded `Label`.
fn encoded_labels(labels: &Labels) -> Vec<Bytes> {
    let count = labels.len();
    let (mut all, mut ranges) =
        (Vec::with_capacity(labels.packed().len() + 2 * count), Vec::with_capacity(count));
    for (name, value) in labels {
        let start = all.len();
        for (key, text) in [(NAME_KEY, name), (TEXT_KEY, value)] {
            all.push(key);
            put_bytes(&mut all, text.as_bytes());
        }
        ranges.push(start..all.len());
    }
    let all = Bytes::from(all);
    ranges.into_iter().map(|range| all.slice(range)).collect()
}

/// The labels of a frame.
///
/// # Errors
/// When one is damaged.
pub fn frame_labels(frame: &pb::Series) -> Result<Labels, ProtobufError> {
    let mut pairs = Vec::with_capacity(frame.labels.len());
    for label in &frame.labels {
        let (name, value) = read_label(label)?;
        pairs.push((escape_invalid(name), escape_invalid(value)));
    }
    Ok(Labels::from_pairs(pairs))
}

/// The frames of one series: at least one, each with a limited number of bytes.
pub fn frames(labels: &Labels, chunks: Vec<pb::AggrChunk>) -> Vec<pb::Series> {
    let size = |c: &pb::AggrChunk| {
        let parts = [&c.raw, &c.count, &c.sum, &c.min, &c.max, &c.counter];
        parts.into_iter().flatten().map(|p| p.data.len() + 16).sum::<usize>()
    };
    let labels = encoded_labels(labels);
    let (mut out, mut frame, mut bytes) = (Vec::new(), Vec::new(), 0);
    for chunk in chunks {
        if bytes >= FRAME_BYTES {
            out.push(pb::Series { labels: labels.clone(), chunks: std::mem::take(&mut frame) });
            bytes = 0;
        }
        bytes += size(&chunk);
        frame.push(chunk);
    }
    out.push(pb::Series { labels, chunks: frame });
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_labels_of_a_frame_are_encoded_like_other_labels() {
        use koios_proto::prost::Message;
        let labels = Labels::from_pairs([("a", "é"), ("b", &"x".repeat(20_000))]);
        let (mut frame, set) =
            (frames(&labels, Vec::new()).remove(0), pb::LabelSet { labels: labels_to_pb(&labels) });
        assert_eq!(frame.encode_to_vec(), set.encode_to_vec());
        frame.labels.reverse();
        assert_eq!(frame_labels(&frame), Ok(labels));
        frame.labels[0] = b"\x0a\x01c\x12\x01\xff"[..].into();
        assert_eq!(frame_labels(&frame).unwrap().get("c"), Some(r"\xff"));
        for damaged in [&b"\x0a\x05a"[..], b"\x08\x01"] {
            frame.labels[0] = damaged.into();
            assert!(frame_labels(&frame).is_err());
        }
    }

    #[test]
    fn xor2_is_received_as_it_is_and_sent_as_xor() {
        let mut samples = koios_model::SampleColumns::default();
        samples.push(10, 1.5);
        let xor = koios_chunk::encode(&samples, 120).pop();
        samples.set_start(3);
        let xor2 = koios_chunk::encode(&samples, 120).remove(0);
        let mut frame = chunk_to_pb(&xor2, &[]).unwrap();
        assert_eq!(chunk_from_pb(frame.clone()), Ok(xor));
        frame.raw = Some(pb::Chunk { r#type: 3, hash: 0, data: xor2.data.clone() });
        assert_eq!(chunk_from_pb(frame), Ok(Some(xor2)));
    }
}
