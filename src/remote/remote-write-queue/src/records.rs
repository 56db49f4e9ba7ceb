//! The bytes of the batches in a log, and of the other data that a node gives a sender. Nothing of it is stored.
//!
//! Numbers are varints, floats have 8 bytes, and texts begin with their length. A float sample takes about 11 bytes. A
//! histogram has the fields of its protobuf message, which pass into requests unparsed. Decoders return `None` for bytes
//! that no encoder makes.

use std::sync::Arc;

use hashbrown::HashMap;
use koios_chunk::IntHistogram;
use koios_chunk::varint::{get_uvarint, get_varint, put_bytes, put_uvarint, put_varint};
use koios_model::histogram::CUSTOM_SCHEMA;
use koios_model::metadata::{MetricKind, MetricMetadata};
use koios_model::{Exemplar, FloatHistogram, Labels, ReplicaSlot};
use koios_remote_api::encode_v2::{put_float_histogram, put_int_histogram};
use koios_tsdb::{AppendResult, HeadValue, SampleEntry};
use xxhash_rust::xxh64::xxh64;

use crate::TimeRange;

/// The first byte of a batch.
const SAMPLES: u8 = 0;
const EXEMPLARS: u8 = 1;

/// The bits of the first byte of a sample.
const HAS_START: u8 = 1;
const IS_HISTOGRAM: u8 = 2;
const HAS_CUSTOM_BUCKETS: u8 = 4;
/// The bits from this one on have the reserve slot of a scrape.
const SLOT_SHIFT: u32 = 3;

/// A reference in a log is the series' reference in its shard, followed by this many bits with the shard's number.
pub(crate) const SHARD_BITS: u32 = 16;

/// A native histogram as both protocol versions send it.
#[derive(Debug)]
pub(crate) struct EncodedHistogram {
    /// All fields but the two timestamps.
    pub fields: Vec<u8>,
    pub has_custom_buckets: bool,
}

impl EncodedHistogram {
    pub fn of_integers(histogram: &IntHistogram) -> Self {
        let mut fields = Vec::new();
        put_int_histogram(&mut fields, histogram);
        Self { fields, has_custom_buckets: histogram.schema == CUSTOM_SCHEMA }
    }

    pub fn of_floats(histogram: &FloatHistogram) -> Self {
        let mut fields = Vec::new();
        put_float_histogram(&mut fields, histogram);
        Self { fields, has_custom_buckets: histogram.schema == CUSTOM_SCHEMA }
    }
}

/// A sample on its way to a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// Number in the `SeriesTable`.
    pub series: u32,
    pub slot: ReplicaSlot,
    /// Whether the exemplars of the series go with this sample.
    pub has_exemplars: bool,
    pub t: i64,
    /// Start timestamp, 0 if unknown.
    pub start: i64,
    /// The float, or the sum of the histogram.
    pub v: f64,
    pub histogram: Option<Arc<EncodedHistogram>>,
}

/// One entry of a batch.
pub(crate) enum Record {
    /// With the reference of its series. The series is not set, and the slot only if it is a reserve slot.
    Sample(u64, Sample),
    /// With the labels of its series.
    Exemplar(Labels, Exemplar),
}

/// The batch of the samples that a shard has accepted, and their times. `None` without any.
pub(crate) fn encode_samples(
    shard: u16,
    slot: ReplicaSlot,
    entries: &[SampleEntry],
    result: &AppendResult,
) -> Option<(Vec<u8>, TimeRange)> {
    let mut out = Vec::with_capacity(16 + 11 * entries.len());
    out.push(SAMPLES);
    put_uvarint(&mut out, shard.into());
    let mut rejected = result.rejected.iter().map(|(at, _)| *at).peekable();
    let (mut last_id, mut last_t, mut times) = (0u64, 0i64, (i64::MAX, i64::MIN));
    for (at, (entry, id)) in entries.iter().zip(&result.refs).enumerate() {
        if rejected.next_if_eq(&at).is_some() {
            continue;
        }
        let (value, start) = entry.v.split_start();
        let (v, histogram) = match value {
            HeadValue::Float(v) => (*v, None),
            HeadValue::Histogram(h) => (h.sum, Some(EncodedHistogram::of_integers(h))),
            HeadValue::FloatHistogram(h) => (h.sum, Some(EncodedHistogram::of_floats(h))),
            // Shards reject a second start timestamp.
            HeadValue::WithStart(_) => continue,
        };
        let bits =
            |h: &EncodedHistogram| IS_HISTOGRAM | (HAS_CUSTOM_BUCKETS * u8::from(h.has_custom_buckets));
        out.push(
            slot.0 << SLOT_SHIFT | (HAS_START * u8::from(start != 0)) | histogram.as_ref().map_or(0, bits),
        );
        put_varint(&mut out, id.0.wrapping_sub(last_id) as i64);
        put_varint(&mut out, entry.t.wrapping_sub(last_t));
        out.extend_from_slice(&v.to_le_bytes());
        if start != 0 {
            put_varint(&mut out, entry.t.wrapping_sub(start));
        }
        if let Some(histogram) = histogram {
            put_bytes(&mut out, &histogram.fields);
        }
        (last_id, last_t, times) = (id.0, entry.t, (times.0.min(entry.t), times.1.max(entry.t)));
    }
    (times.0 <= times.1).then_some((out, times))
}

/// The batch of these exemplars, each with the labels of its series.
pub(crate) fn encode_exemplars(exemplars: &[(Labels, Exemplar)]) -> Vec<u8> {
    let mut out = vec![EXEMPLARS];
    for (series, exemplar) in exemplars {
        put_labels(&mut out, series);
        put_labels(&mut out, &exemplar.labels);
        put_varint(&mut out, exemplar.t);
        out.extend_from_slice(&exemplar.v.to_le_bytes());
    }
    out
}

pub(crate) fn decode_batch(mut bytes: &[u8], mut visit: impl FnMut(Record)) -> Option<()> {
    let input = &mut bytes;
    let kind = *input.split_off_first()?;
    if kind == EXEMPLARS {
        while !input.is_empty() {
            let (series, labels) = (get_labels(input)?, get_labels(input)?);
            visit(Record::Exemplar(series, Exemplar { labels, t: get_varint(input)?, v: get_float(input)? }));
        }
        return Some(());
    }
    let (shard, mut id, mut t) = (get_uvarint(input).filter(|_| kind == SAMPLES)?, 0u64, 0i64);
    while let Some(&bits) = input.split_off_first() {
        id = id.wrapping_add(get_varint(input)? as u64);
        t = t.wrapping_add(get_varint(input)?);
        let slot = ReplicaSlot(bits >> SLOT_SHIFT);
        let mut sample = Sample { slot, t, v: get_float(input)?, ..Sample::default() };
        if bits & HAS_START != 0 {
            sample.start = t.wrapping_sub(get_varint(input)?);
        }
        if bits & IS_HISTOGRAM != 0 {
            let (fields, has_custom_buckets) = (get_part(input)?.to_vec(), bits & HAS_CUSTOM_BUCKETS != 0);
            sample.histogram = Some(Arc::new(EncodedHistogram { fields, has_custom_buckets }));
        }
        visit(Record::Sample(id << SHARD_BITS | shard, sample));
    }
    Some(())
}

/// Appends a batch of a log, which arrived this many milliseconds ago.
pub(crate) fn put_batch(out: &mut Vec<u8>, age_ms: u64, batch: &[u8]) {
    put_uvarint(out, age_ms);
    put_bytes(out, batch);
}

/// Age and bytes of the batches of `put_batch`.
pub(crate) fn batches(mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || Some((get_uvarint(&mut bytes)?, get_part(&mut bytes)?)))
}

/// Slot and labels of series. One that the head no longer has gets no labels.
pub(crate) fn put_series(out: &mut Vec<u8>, series: Option<(ReplicaSlot, Labels)>) {
    let (slot, labels) = series.unwrap_or_default();
    out.push(slot.0);
    put_labels(out, &labels);
}

pub(crate) fn get_series(input: &mut &[u8]) -> Option<(ReplicaSlot, Labels)> {
    Some((ReplicaSlot(*input.split_off_first()?), get_labels(input)?))
}

pub(crate) fn put_metadata(out: &mut Vec<u8>, family: &str, metadata: &MetricMetadata) {
    out.push(metadata.kind as u8);
    [family, &metadata.help, &metadata.unit].iter().for_each(|text| put_bytes(out, text.as_bytes()));
}

pub(crate) fn get_metadata<'a>(input: &mut &'a [u8]) -> Option<(&'a str, MetricMetadata)> {
    let kind = MetricKind::from_u8(*input.split_off_first()?).unwrap_or_default();
    let (family, help, unit) = (get_text(input)?, get_text(input)?.to_owned(), get_text(input)?.to_owned());
    Some((family, MetricMetadata { kind, help, unit }))
}

/// What a series has in common with its target.
pub(crate) fn source_of(labels: &Labels) -> u64 {
    xxh64(labels.value("instance").as_bytes(), xxh64(labels.value("job").as_bytes(), 0))
}

/// The metric families of the targets of a node. A family that many targets expose is there once.
#[derive(Default)]
pub struct TargetMetadata {
    /// The `source_of` each target.
    sources: Vec<u64>,
    /// Positions in `sources`, by the bytes of a family.
    families: HashMap<Vec<u8>, Vec<u8>>,
}

impl TargetMetadata {
    /// Adds a target with these labels.
    pub fn add<'a>(
        &mut self,
        target: &Labels,
        families: impl Iterator<Item = (&'a str, &'a MetricMetadata)>,
    ) {
        let mut family = Vec::new();
        for (name, metadata) in families {
            family.clear();
            put_metadata(&mut family, name, metadata);
            put_uvarint(self.families.entry_ref(&family[..]).or_default(), self.sources.len() as u64);
        }
        self.sources.push(source_of(target));
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_uvarint(out, self.sources.len() as u64);
        self.sources.iter().for_each(|source| put_uvarint(out, *source));
        for (family, targets) in &self.families {
            out.extend_from_slice(family);
            put_bytes(out, targets);
        }
    }
}

/// Visits each family with the sources of its targets. Returns the sources of all targets.
pub(crate) fn decode_target_metadata(
    mut bytes: &[u8],
    mut visit: impl FnMut(&str, MetricMetadata, Vec<u64>),
) -> Option<Vec<u64>> {
    let input = &mut bytes;
    let sources: Vec<u64> = (0..get_uvarint(input)?).map(|_| get_uvarint(input)).collect::<Option<_>>()?;
    while let Some((name, metadata)) = get_metadata(input) {
        let mut positions = get_part(input)?;
        let targets = std::iter::from_fn(|| sources.get(get_uvarint(&mut positions)? as usize).copied());
        visit(name, metadata, targets.collect());
    }
    Some(sources)
}

fn put_labels(out: &mut Vec<u8>, labels: &Labels) {
    put_uvarint(out, labels.len() as u64);
    labels.iter().flat_map(|(name, value)| [name, value]).for_each(|text| put_bytes(out, text.as_bytes()));
}

fn get_labels(input: &mut &[u8]) -> Option<Labels> {
    let pairs = (0..get_uvarint(input)?).map(|_| Some((get_text(input)?, get_text(input)?)));
    Some(Labels::from_pairs(pairs.collect::<Option<Vec<_>>>()?))
}

fn get_part<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(get_uvarint(input)?).ok()?;
    input.split_off(..length)
}

fn get_text<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    std::str::from_utf8(get_part(input)?).ok()
}

fn get_float(input: &mut &[u8]) -> Option<f64> {
    Some(f64::from_le_bytes(input.split_off(..8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use koios_tsdb::{RejectReason, SeriesKey, SeriesRef};

    use super::*;

    #[test]
    fn accepted_samples_come_back_and_damaged_bytes_cause_no_panic() {
        let entry = |t, v: HeadValue| SampleEntry { series: SeriesKey::Ref(SeriesRef(1)), t, v };
        let custom = FloatHistogram { schema: CUSTOM_SCHEMA, sum: 2.5, ..FloatHistogram::default() };
        let entries = [
            entry(70, HeadValue::Float(1.5).with_start(3)),
            entry(1, 0.0.into()),
            entry(-5, HeadValue::FloatHistogram(Arc::new(custom))),
        ];
        let (refs, rejected) = ([9, 0, 4].map(SeriesRef).to_vec(), vec![(1, RejectReason::TooOld)]);
        let (bytes, times) = encode_samples(
            3,
            ReplicaSlot(6),
            &entries,
            &AppendResult { refs, rejected, ..Default::default() },
        )
        .unwrap();
        let mut found = Vec::new();
        decode_batch(&bytes, |record| {
            let Record::Sample(reference, s) = record else { panic!("an exemplar") };
            assert_eq!(s.slot, ReplicaSlot(6));
            found.push((reference, s.t, s.start, s.v, s.histogram.map(|h| h.has_custom_buckets)));
        });
        assert_eq!(found, [(9 << 16 | 3, 70, 3, 1.5, None), (4 << 16 | 3, -5, 0, 2.5, Some(true))]);
        assert_eq!(times, (-5, 70));
        assert!(decode_batch(&bytes[..bytes.len() - 1], drop).is_none());
        for (at, byte) in (0..bytes.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            decode_batch(&damaged, drop);
        }
    }
}
