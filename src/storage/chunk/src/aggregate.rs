//! Downsampled chunks: up to five chunks in one, each with one aggregate of the samples in a time window.
//!
//! The layout is Thanos' (`AggrChunk`, `docs/internals/formats/chunk.md`): count, sum, min, max and counter in this order,
//! each as a uvarint of its length (0 when it is missing), a byte of encoding, and the bytes. Owns encoding,
//! decoding without a copy, and removing windows. Queries interpret the aggregates.

use bytes::Bytes;
use koios_model::SampleColumns;

use crate::replicas::{resolution, window_start, windows};
use crate::{Chunk, ChunkError, Encoding, XorEncoder, varint};

/// An aggregate of a time window, in the order of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// Number of samples.
    Count,
    /// Sum of the samples.
    Sum,
    /// The smallest sample.
    Min,
    /// The largest sample.
    Max,
    /// Value of the counter, with the resets removed. The first sample of the chunk is a raw one. The last time
    /// occurs twice: its second value is the last raw one, which shows whether there was a reset before the next
    /// chunk.
    Counter,
}

const ALL: [Aggregate; 5] =
    [Aggregate::Count, Aggregate::Sum, Aggregate::Min, Aggregate::Max, Aggregate::Counter];

impl Chunk {
    /// Returns one aggregate of a downsampled chunk as a chunk with the same time bounds. `None` when it is
    /// missing, like the minimum of histograms.
    ///
    /// # Errors
    /// `ChunkError` when the chunk is damaged or not a downsampled one.
    pub fn aggregate(&self, which: Aggregate) -> Result<Option<Self>, ChunkError> {
        if self.encoding != Encoding::Aggregate {
            return Err(damaged("not a downsampled chunk"));
        }
        let mut rest = &self.data[..];
        for one in ALL {
            let Some(len) = varint::get_uvarint(&mut rest) else {
                return Err(damaged("an aggregate is missing"));
            };
            if len == 0 {
                if one == which {
                    return Ok(None);
                }
                continue;
            }
            let len = usize::try_from(len).ok().filter(|len| *len < rest.len());
            let Some(len) = len else { return Err(damaged("an aggregate is cut short")) };
            let (encoding, data) = (rest[0], &rest[1..=len]);
            if one == which {
                return self.part(encoding, self.data.slice_ref(data)).map(Some);
            }
            rest = &rest[1 + len..];
        }
        Ok(None)
    }

    /// Creates a downsampled chunk from aggregates in the order of the format. `bounds` are its first and last
    /// time.
    pub fn of_aggregates(bounds: (i64, i64), parts: &[Option<Self>; 5]) -> Self {
        let bytes = parts.iter().flatten().map(|p| p.data.len() + 4).sum::<usize>();
        let mut data = Vec::with_capacity(bytes + 5);
        for part in parts {
            varint::put_uvarint(&mut data, part.as_ref().map_or(0, |p| p.data.len() as u64));
            if let Some(part) = part {
                data.push(part.encoding as u8);
                data.extend_from_slice(&part.data);
            }
        }
        Self { min_time: bounds.0, max_time: bounds.1, encoding: Encoding::Aggregate, data: data.into() }
    }

    /// Like `of_aggregates`, from columns of floats. An empty column is a missing aggregate.
    pub fn of_columns(bounds: (i64, i64), columns: &[SampleColumns; 5], encoder: &mut XorEncoder) -> Self {
        let samples = columns.iter().map(SampleColumns::len).sum::<usize>();
        let mut data = Vec::with_capacity(samples * 4 + 64);
        for column in columns {
            if column.is_empty() {
                data.push(0);
                continue;
            }
            let part = encoder.encode(&column.times, &column.values);
            varint::put_uvarint(&mut data, part.len() as u64);
            data.push(Encoding::Xor as u8);
            data.extend_from_slice(part);
        }
        data.shrink_to_fit();
        Self { min_time: bounds.0, max_time: bounds.1, encoding: Encoding::Aggregate, data: data.into() }
    }

    /// Appends all samples of the counter aggregate to `out`. A time may occur twice.
    ///
    /// # Errors
    /// `ChunkError` when the chunk is damaged or not a downsampled one.
    pub fn read_counter(&self, out: &mut SampleColumns) -> Result<(), ChunkError> {
        match self.aggregate(Aggregate::Counter)? {
            None => Ok(()),
            Some(c) if c.encoding == Encoding::Xor => crate::xor_decode::decode(&c.data, true, out),
            Some(c) if c.encoding == Encoding::FloatHistogram => {
                crate::histogram::read_repeating(&c.data, out)
            }
            Some(c) => Err(ChunkError::Unsupported(c.encoding)),
        }
    }

    /// Removes the windows for whose time `keep` is false. Returns no chunk when no window is left.
    ///
    /// If the last window is removed, the counter ends with the value of the window that is the last one now, so
    /// that a reset before the next chunk is detected by that value. If the first one is removed, the counter
    /// still tells where the samples begin. Otherwise those of a finer copy would be counted beside the first window.
    pub(crate) fn retain_aggregates(&self, keep: &dyn Fn(i64) -> bool) -> Result<Vec<Self>, ChunkError> {
        let mut parts: [Option<Self>; 5] = Default::default();
        let mut bounds: Option<(i64, i64)> = None;
        for (part, which) in parts.iter_mut().zip(ALL) {
            let Some(whole) = self.aggregate(which)? else { continue };
            let left = if which == Aggregate::Counter {
                self.retain_counter(keep)?
            } else {
                whole.retain(keep)?.pop()
            };
            if let (Some(left), Aggregate::Count) = (&left, which) {
                bounds = Some((left.min_time, left.max_time));
            }
            *part = left;
        }
        Ok(bounds.map(|bounds| Self::of_aggregates(bounds, &parts)).into_iter().collect())
    }

    fn retain_counter(&self, keep: impl Fn(i64) -> bool) -> Result<Option<Self>, ChunkError> {
        let (mut all, mut kept) = (SampleColumns::default(), SampleColumns::default());
        self.read_counter(&mut all)?;
        let rows = Vec::from_iter((0..all.len()).filter(|at| keep(all.times[*at])));
        let (Some(&first), Some(&last)) = (rows.first(), rows.last()) else { return Ok(None) };
        if first > 0 {
            kept = counter_start(&all, first - 1, all.times[first], resolution(self)?);
        }
        let repeated = Some(&last).filter(|last| **last + 1 < all.len());
        rows.iter().chain(repeated).for_each(|at| kept.push_from(&all, *at));
        Ok(encode_counter(&kept))
    }

    /// Unites the downsampled chunks of series that become one, as queries unite copies: no window is counted twice.
    ///
    /// # Errors
    /// `ChunkError` when a chunk is damaged.
    pub fn unite_windows(chunks: Vec<Self>, resolution: i64) -> Result<Vec<Self>, ChunkError> {
        let (mut united, mut before) = (windows::unite(chunks, &ALL, &mut false)?, SampleColumns::default());
        for chunk in united.iter_mut().filter(|chunk| chunk.encoding == Encoding::Aggregate) {
            let mut counter = SampleColumns::default();
            chunk.read_counter(&mut counter)?;
            let lacks_start =
                matches!(counter.times[..], [first, second, ..] if first == chunk.min_time && first < second);
            if lacks_start && !before.is_empty() {
                let mut whole = counter_start(&before, before.len() - 1, chunk.min_time, resolution);
                (0..counter.len()).for_each(|at| whole.push_from(&counter, at));
                let [count, sum, min, max, old] = ALL.map(|which| chunk.aggregate(which));
                let parts = [count?, sum?, min?, max?, encode_counter(&whole).or(old?)];
                *chunk = Self::of_aggregates((chunk.min_time, chunk.max_time), &parts);
            }
            before = counter;
        }
        Ok(united)
    }

    fn part(&self, encoding: u8, data: Bytes) -> Result<Self, ChunkError> {
        match Encoding::from_u8(encoding) {
            None => Err(ChunkError::UnknownEncoding(encoding)),
            Some(Encoding::Aggregate) => Err(damaged("an aggregate in an aggregate")),
            Some(encoding) => Ok(Self { min_time: self.min_time, max_time: self.max_time, encoding, data }),
        }
    }
}

/// The first sample of a counter whose first window ends at `end`: the value of row `at` of the `earlier` ones.
fn counter_start(earlier: &SampleColumns, at: usize, end: i64, resolution: i64) -> SampleColumns {
    let (mut start, t) =
        (SampleColumns::default(), window_start(end, resolution).max(earlier.times[at].saturating_add(1)));
    if t < end {
        start.push_from(earlier, at);
        start.times[0] = t;
    }
    start
}

/// `None` if histograms do not fit one chunk.
fn encode_counter(samples: &SampleColumns) -> Option<Chunk> {
    if samples.histograms.is_none() {
        return crate::encode_floats(samples.iter().map(|s| (s.t, s.v)), usize::MAX).pop();
    }
    let mut chunks = crate::encode(samples, usize::from(u16::MAX));
    chunks.pop().filter(|_| chunks.is_empty())
}

fn damaged(what: &'static str) -> ChunkError {
    ChunkError::Damaged { sample: 0, what }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn packed(parts: [&[(i64, f64)]; 5]) -> Chunk {
        Chunk::of_aggregates((299, 599), &parts.map(|part| crate::encode_floats(part.to_vec(), 120).pop()))
    }

    #[test]
    fn each_aggregate_is_a_chunk() {
        let counter = [(10, 1.0), (299, 9.0), (599, 12.0), (599, 3.0)];
        let parts = [&[(299, 5.0), (599, 2.0)][..], &[(299, 7.0)], &[], &[], &counter];
        let chunk = packed(parts);
        let columns = parts.map(|samples| {
            let (times, values) = samples.iter().copied().unzip();
            SampleColumns { times, values, ..SampleColumns::default() }
        });
        assert_eq!(Chunk::of_columns((299, 599), &columns, &mut XorEncoder::default()), chunk);
        let read = |which| {
            let mut out = SampleColumns::default();
            let part = chunk.aggregate(which).unwrap()?;
            part.read(i64::MIN, i64::MAX, &mut out).unwrap();
            Some(out.times.into_iter().zip(out.values).collect::<Vec<_>>())
        };
        assert_eq!(read(Aggregate::Count).unwrap(), [(299, 5.0), (599, 2.0)]);
        assert_eq!(read(Aggregate::Sum).unwrap(), [(299, 7.0)]);
        assert_eq!((read(Aggregate::Min), read(Aggregate::Max)), (None, None));
        let mut out = SampleColumns::default();
        chunk.read_counter(&mut out).unwrap();
        assert_eq!(Vec::from_iter(out.times.into_iter().zip(out.values)), counter);
        assert_eq!(chunk.sample_count(), Some(2));
    }

    #[test]
    fn windows_can_be_taken_out() {
        let count = [(299, 5.0), (599, 2.0), (899, 3.0)];
        let counter = [(10, 1.0), (299, 9.0), (599, 12.0), (899, 14.0), (899, 3.0)];
        let chunk = packed([&count, &count, &[], &[], &counter]);
        let left = chunk.retain(|t| t != 899).unwrap().pop().unwrap();
        assert_eq!((left.min_time, left.max_time, left.sample_count()), (299, 599, Some(2)));
        let mut out = SampleColumns::default();
        left.read_counter(&mut out).unwrap();
        assert_eq!((out.times, out.values.len()), (vec![10, 299, 599, 599], 4));
        let ends = chunk.retain(|t| t > 299).unwrap().pop().unwrap();
        let mut out = SampleColumns::default();
        ends.read_counter(&mut out).unwrap();
        assert_eq!(out.times, [300, 599, 899, 899], "it has a start, and the end is as it was");
        assert!(chunk.retain(|_| false).unwrap().is_empty());
    }

    proptest! {
        #[test]
        fn damage_is_an_error_and_no_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let chunk = Chunk { min_time: 0, max_time: 1, encoding: Encoding::Aggregate, data: bytes.into() };
            for which in ALL {
                if let Ok(Some(part)) = chunk.aggregate(which) {
                    let _ = part.read(i64::MIN, i64::MAX, &mut SampleColumns::default());
                }
            }
            let _ = (chunk.sample_count(), chunk.read_counter(&mut SampleColumns::default()));
        }
    }
}
