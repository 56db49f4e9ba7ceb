//! Decodes chunks into samples and encodes samples into chunks, for samples of any kind.
//!
//! Used where samples are inserted between others or removed: out-of-order samples and deletions. The chunks
//! have the sizes that the head would have given them (rule in `open_chunk`). Invariant: decoding and encoding
//! gives the same samples of the same kinds. Only the counter reset hints of histograms are dropped, because
//! the previous sample may be a new one.

use std::sync::Arc;

use koios_chunk::{Chunk, ChunkError, Encoding, StoredSample, StoredValue, decode_xor, read_samples};
use koios_model::SampleColumns;
use koios_model::histogram::CounterReset;

use super::open_chunk::OpenChunk;
use super::series::ChunkRule;
use crate::types::HeadValue;

/// Time and value of a sample of any kind.
pub(crate) type TimedValue = (i64, HeadValue);

/// Drops the counter reset hint. Only the hint "gauge" does not depend on the previous sample.
fn without_reset_hint(reset_hint: CounterReset) -> CounterReset {
    if reset_hint == CounterReset::Gauge { reset_hint } else { CounterReset::Unknown }
}

/// Decodes every sample of a chunk.
///
/// # Errors
/// `ChunkError` when the chunk does not decode; `Unsupported` for encodings that a head does not write.
pub(crate) fn samples_of(encoding: Encoding, data: &[u8]) -> Result<Vec<TimedValue>, ChunkError> {
    match encoding {
        Encoding::Xor => {
            let mut samples = SampleColumns::default();
            decode_xor(data, &mut samples)?;
            Ok(samples.times.into_iter().zip(samples.values.into_iter().map(HeadValue::Float)).collect())
        }
        _ => Ok(StoredSample::decode(encoding, data)?.into_iter().map(timed_value).collect()),
    }
}

/// Whether a chunk has a sample at this time. One that does not decode has none.
pub(crate) fn has_sample(encoding: Encoding, data: &[u8], t: i64) -> bool {
    let mut samples = SampleColumns::default();
    read_samples(encoding, data, (i64::MIN, i64::MAX), (t, t), &mut samples).is_ok() && !samples.is_empty()
}

/// Sorts samples by time. Of those with one time, the first stays.
pub(crate) fn in_order(mut samples: Vec<TimedValue>) -> Vec<TimedValue> {
    samples.sort_by_key(|(t, _)| *t);
    samples.dedup_by_key(|(t, _)| *t);
    samples
}

fn timed_value(sample: StoredSample) -> TimedValue {
    let v = match sample.v {
        StoredValue::Float(v) => HeadValue::Float(v),
        StoredValue::Histogram(mut h) => {
            h.reset_hint = without_reset_hint(h.reset_hint);
            HeadValue::Histogram(Arc::new(h))
        }
        StoredValue::FloatHistogram(mut h) => {
            h.reset_hint = without_reset_hint(h.reset_hint);
            HeadValue::FloatHistogram(Arc::new(h))
        }
    };
    (sample.t, v.with_start(sample.start))
}

/// Encodes samples with ascending times into chunks.
pub(crate) fn encode_chunks(samples: &[TimedValue], rule: ChunkRule) -> Vec<Chunk> {
    let (mut out, mut open): (Vec<Chunk>, Option<OpenChunk>) = (Vec::new(), None);
    for (t, v) in samples {
        let next = match v.split_start() {
            (HeadValue::Float(f), start) => {
                let fits = open.as_mut().is_some_and(|o| o.append_float(*t, *f, start, rule));
                (!fits).then(|| OpenChunk::of_float(None, *t, *f, start, rule))
            }
            _ => OpenChunk::append_histogram(open.as_mut(), *t, v, rule),
        };
        if let Some(next) = next {
            out.extend(open.replace(next).map(|o| o.to_chunk()));
        }
    }
    out.extend(open.map(|o| o.to_chunk()));
    out
}

/// Inserts samples between those of ordered chunks. Chunks that get none stay unchanged. Where both have a
/// sample at the same time, that of the chunk stays.
///
/// # Errors
/// `ChunkError` when a chunk that gets a sample does not decode.
pub(crate) fn merge(
    chunks: Vec<Chunk>,
    late: Vec<TimedValue>,
    rule: ChunkRule,
) -> Result<Vec<Chunk>, ChunkError> {
    let mut out = Vec::with_capacity(chunks.len() + 1);
    let mut late = late.into_iter().peekable();
    for chunk in chunks {
        let before: Vec<TimedValue> =
            std::iter::from_fn(|| late.next_if(|(t, _)| *t < chunk.min_time)).collect();
        out.extend(encode_chunks(&before, rule));
        let inside: Vec<TimedValue> =
            std::iter::from_fn(|| late.next_if(|(t, _)| *t <= chunk.max_time)).collect();
        if inside.is_empty() {
            out.push(chunk);
            continue;
        }
        let mut all = samples_of(chunk.encoding, &chunk.data)?;
        all.extend(inside);
        out.extend(encode_chunks(&in_order(all), rule));
    }
    let rest: Vec<TimedValue> = late.collect();
    out.extend(encode_chunks(&rest, rule));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: ChunkRule = ChunkRule { range_ms: 1000, samples: 8, xor2: false, histograms_st: false };

    fn floats(times: impl IntoIterator<Item = i64>) -> Vec<TimedValue> {
        times.into_iter().map(|t| (t, HeadValue::Float(t as f64 / 4.0))).collect()
    }

    fn back(chunks: &[Chunk]) -> Vec<TimedValue> {
        chunks.iter().flat_map(|c| samples_of(c.encoding, &c.data).unwrap()).collect()
    }

    #[test]
    fn merges_before_between_inside_and_behind() {
        let chunks: Vec<Chunk> = [floats((10..20).step_by(2)), floats((40..50).step_by(2))]
            .iter()
            .flat_map(|r| encode_chunks(r, RULE))
            .collect();
        let mut late = floats([1, 11, 13, 30, 47, 60, 1200]);
        late.insert(1, (10, HeadValue::Float(-1.0)));
        let merged = merge(chunks.clone(), late, RULE).unwrap();
        assert!(merged.windows(2).all(|w| w[0].max_time < w[1].min_time));
        assert!(merged.iter().all(|c| c.min_time / 1000 == c.max_time / 1000));
        let want = [1, 10, 11, 12, 13, 14, 16, 18, 30, 40, 42, 44, 46, 47, 48, 60, 1200];
        assert_eq!(back(&merged), floats(want));
        assert_eq!(merge(chunks.clone(), Vec::new(), RULE).unwrap(), chunks);
    }

    #[test]
    fn damage_is_an_error_only_where_it_matters() {
        let mut chunks = encode_chunks(&floats([1, 2, 3]), RULE);
        chunks[0].data = chunks[0].data.slice(..5);
        assert!(merge(chunks.clone(), floats([2]), RULE).is_err());
        assert!(merge(chunks, floats([9]), RULE).is_ok());
        assert!(samples_of(Encoding::Aggregate, &[]).is_err());
    }
}
