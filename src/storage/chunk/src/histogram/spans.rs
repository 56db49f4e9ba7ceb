//! Makes the buckets of two histograms equal, so that both have the same layout.
//!
//! A chunk has one list of spans. When a sample has new buckets, or lacks empty ones, empty buckets are added to
//! the chunk or to the sample. The resulting spans are visible in the chunk's bytes, so they follow Prometheus
//! (`tsdb/chunkenc/histogram.go`): the sample's own spans if it lacks no bucket, otherwise the shortest form of the
//! union.

use koios_model::histogram::BucketSpan;

use super::layout::count;

/// Bucket indexes of spans, ascending if the spans are valid.
pub(crate) fn indexes(spans: &[BucketSpan]) -> impl Iterator<Item = i32> + '_ {
    let mut end = 0i32;
    spans.iter().flat_map(move |s| {
        let from = end.wrapping_add(s.offset);
        end = from.wrapping_add(s.length as i32);
        (0..s.length).map(move |i| from.wrapping_add(i as i32))
    })
}

/// Differences between the buckets of a sample and those of a chunk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketDifference {
    /// The sample has buckets that the chunk lacks.
    pub(crate) forward: bool,
    /// The chunk has (empty) buckets that the sample lacks.
    pub(crate) backward: bool,
    /// A bucket has a smaller count or is missing: the counter was reset.
    pub(crate) shrunk: bool,
}

/// Compares the buckets of a chunk's last sample with those of the next one.
pub(crate) fn compare<C: PartialOrd + Copy + Default>(
    ours: (&[BucketSpan], impl IntoIterator<Item = C>),
    theirs: (&[BucketSpan], impl IntoIterator<Item = C>),
) -> BucketDifference {
    let mut out = BucketDifference::default();
    if ours.0 == theirs.0 {
        ours.1.into_iter().zip(theirs.1).for_each(|(before, now)| out.shrunk |= before > now);
        return out;
    }
    let mut a = indexes(ours.0).zip(ours.1).peekable();
    let mut b = indexes(theirs.0).zip(theirs.1).peekable();
    loop {
        match (a.peek().copied(), b.peek().copied()) {
            (None, None) => return out,
            (Some((x, before)), Some((y, now))) if x == y => {
                out.shrunk |= before > now;
                a.next();
                b.next();
            }
            (Some((x, before)), other) if other.is_none_or(|(y, _)| x < y) => {
                out.backward = true;
                out.shrunk |= before > C::default();
                a.next();
            }
            _ => {
                out.forward = true;
                b.next();
            }
        }
    }
}

/// The buckets of both as the shortest list of spans.
pub(crate) fn union(a: &[BucketSpan], b: &[BucketSpan]) -> Vec<BucketSpan> {
    let mut all: Vec<i32> = indexes(a).chain(indexes(b)).collect();
    all.sort_unstable();
    all.dedup();
    super::pack_buckets(all.into_iter().map(|index| (index, 1))).0
}

/// Moves counts from some spans to others that contain all their buckets.
pub(crate) struct Expansion {
    /// The new position of each count.
    positions: Vec<usize>,
    len: usize,
}

impl Expansion {
    pub(crate) fn new(from: &[BucketSpan], to: &[BucketSpan]) -> Self {
        let (mut have, mut positions) = (indexes(from).peekable(), Vec::with_capacity(count(from)));
        indexes(to).enumerate().for_each(|(at, index)| positions.extend(have.next_if_eq(&index).map(|_| at)));
        Self { positions, len: count(to) }
    }

    pub(crate) fn apply<C: Copy + Default>(&self, counts: impl IntoIterator<Item = C>) -> Vec<C> {
        let mut moved = vec![C::default(); self.len];
        self.positions.iter().zip(counts).for_each(|(at, count)| moved[*at] = count);
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(list: &[(i32, u32)]) -> Vec<BucketSpan> {
        list.iter().map(|&(offset, length)| BucketSpan { offset, length }).collect()
    }

    #[test]
    fn union_and_expansion() {
        let (a, b) = (spans(&[(0, 2), (2, 1)]), spans(&[(-1, 1), (2, 2)]));
        assert_eq!(indexes(&a).collect::<Vec<_>>(), [0, 1, 4]);
        assert_eq!(indexes(&b).collect::<Vec<_>>(), [-1, 2, 3]);
        let both = union(&a, &b);
        assert_eq!(both, spans(&[(-1, 6)]));
        assert_eq!(Expansion::new(&a, &both).apply([7, 8, 9]), [0, 7, 8, 0, 0, 9]);
        assert_eq!(Expansion::new(&b, &both).apply([7, 8, 9]), [7, 0, 0, 8, 9, 0]);
    }

    #[test]
    fn differences_say_what_must_change() {
        let (a, b) = (spans(&[(0, 3)]), spans(&[(0, 1), (1, 2)]));
        let diff = |x: [i64; 3], y: [i64; 3]| compare((&a, x), (&b, y));
        assert_eq!(
            diff([1, 0, 1], [1, 1, 9]),
            BucketDifference { forward: true, backward: true, shrunk: false }
        );
        assert!(diff([1, 1, 1], [1, 1, 9]).shrunk, "a full bucket vanished");
        assert!(diff([1, 0, 2], [1, 1, 9]).shrunk, "a bucket shrank");
        assert_eq!(compare((&a, [1, 2, 3]), (&a, [1, 2, 4])), BucketDifference::default());
        assert!(compare((&a, [1, 2, 3]), (&a, [1, 1, 9])).shrunk, "with equal spans too");
    }
}
