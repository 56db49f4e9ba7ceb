//! The positive or negative buckets of a histogram: spans of consecutive bucket indexes, and their counts.
//!
//! Invariant: `from_sorted` keeps no empty buckets and merges adjacent spans. Spans from other sources may be split
//! or contain empty buckets, and all readers handle that.

/// A run of consecutive buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BucketSpan {
    /// Distance from the end of the previous span, or the first index for the first span.
    pub offset: i32,
    /// Number of buckets.
    pub length: u32,
}

/// Sparse buckets of positive or of negative observations.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Buckets {
    /// The indexes of the buckets.
    pub spans: Vec<BucketSpan>,
    /// Absolute counts in index order.
    pub counts: Vec<f64>,
}

/// One bucket with its bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HistogramBucket {
    /// Lower bound.
    pub lower: f64,
    /// Upper bound.
    pub upper: f64,
    /// Number of observations.
    pub count: f64,
    /// Index among the buckets of its sign.
    pub index: i32,
    /// Whether the lower bound belongs to the bucket.
    pub lower_inclusive: bool,
    /// Whether the upper bound belongs to the bucket.
    pub upper_inclusive: bool,
}

impl Buckets {
    /// The first index and the counts of each span that has any. Stops without an error where spans and counts do not match.
    #[inline]
    pub fn runs(&self) -> impl Iterator<Item = (i32, &[f64])> {
        let (mut next, mut rest) = (0i32, &self.counts[..]);
        self.spans.iter().filter_map(move |span| {
            let (first, counts) =
                (next.saturating_add(span.offset), rest.split_off(..rest.len().min(span.length as usize))?);
            next = first.saturating_add_unsigned(span.length);
            (!counts.is_empty()).then_some((first, counts))
        })
    }

    /// Index and count of every bucket, ascending.
    pub fn indexed(&self) -> Vec<(i32, f64)> {
        let mut out = Vec::with_capacity(self.counts.len());
        for (first, counts) in self.runs() {
            out.extend(
                counts.iter().enumerate().map(|(at, count)| (first.saturating_add(at as i32), *count)),
            );
        }
        out
    }

    /// Removes empty buckets, and merges adjacent spans.
    pub(super) fn compact(&mut self) {
        let is_apart = |(at, span): (usize, &BucketSpan)| span.length > 0 && (at == 0 || span.offset > 0);
        let empty = self.counts.iter().filter(|count| **count == 0.0).count();
        if empty == 0 && self.spans.iter().enumerate().all(is_apart) {
            return;
        }
        let left = self.counts.len() - empty;
        let spans = Vec::with_capacity(left.min(self.spans.len() + empty));
        let (mut out, mut next) = (Self { spans, counts: Vec::with_capacity(left) }, 0);
        for (first, counts) in self.runs() {
            (0..).zip(counts).for_each(|(at, count)| out.push(first.saturating_add(at), *count, &mut next));
        }
        *self = out;
    }

    /// Appends a bucket unless it is empty. `next` is the index after the last one, and 0 at first.
    #[inline]
    fn push(&mut self, index: i32, count: f64, next: &mut i32) {
        if count == 0.0 {
            return;
        }
        match self.spans.last_mut() {
            Some(span) if *next == index => span.length += 1,
            _ => self.spans.push(BucketSpan { offset: index.saturating_sub(*next), length: 1 }),
        }
        self.counts.push(count);
        *next = index.saturating_add(1);
    }

    /// Replaces all buckets, in the same memory if that is not much too large.
    #[inline]
    pub fn assign(&mut self, spans: &[BucketSpan], counts: impl Iterator<Item = f64>) {
        spans.clone_into(&mut self.spans);
        self.counts.clear();
        self.counts.extend(counts);
        self.spans.shrink_to(2 * spans.len() + 4);
        self.counts.shrink_to(2 * self.counts.len() + 4);
    }

    /// Adds `sign` times the buckets of `other`. Empty ones may stay. The samples of a chunk all have the same spans.
    pub(super) fn add(&mut self, other: &Self, sign: f64) {
        if self.spans == other.spans {
            self.counts.iter_mut().zip(&other.counts).for_each(|(a, b)| *a += sign * b);
            return;
        }
        // A total mostly has all buckets of what is added to it.
        if other.pieces_in(&self.spans).all(|(at, counts)| at.is_some() || counts.iter().all(|n| *n == 0.0)) {
            for (at, counts) in other.pieces_in(&self.spans) {
                let own = at.and_then(|at| self.counts.get_mut(at..)).unwrap_or_default();
                own.iter_mut().zip(counts).for_each(|(a, b)| *a += sign * b);
            }
            return;
        }
        let sum = merge_sorted(&self.indexed(), &other.indexed(), |a| a, |b| sign * b, |a, b| a + sign * b);
        *self = Self::from_sorted(sum);
    }

    /// Whether a bucket has a smaller count than `before`. One that was empty counts only `with_empty`.
    pub(super) fn has_shrunk(&self, before: &Self, with_empty: bool) -> bool {
        before.pieces_in(&self.spans).any(|(at, counts)| match at.and_then(|at| self.counts.get(at..)) {
            Some(now) => {
                now.iter().zip(counts).any(|(now, count)| now < count && (with_empty || *count != 0.0))
            }
            None => counts.iter().any(|count| *count > 0.0),
        })
    }

    /// All counts, in pieces that lie within one of `spans` or outside all. Those within have their position there.
    #[inline]
    fn pieces_in(&self, spans: &[BucketSpan]) -> impl Iterator<Item = (Option<usize>, &[f64])> {
        let ranges = spans.iter().scan((0, 0), |(end, count), span| {
            let (start, position) = (*end + i64::from(span.offset), *count);
            (*end, *count) = (start + i64::from(span.length), position + span.length as usize);
            Some((start, *end, position))
        });
        let (mut ranges, mut runs, mut index, mut rest) = (ranges.peekable(), self.runs(), 0, &[][..]);
        std::iter::from_fn(move || {
            if rest.is_empty() {
                (index, rest) = runs.next().map(|(first, counts)| (i64::from(first), counts))?;
            }
            while ranges.next_if(|(_, end, _)| *end <= index).is_some() {}
            let (at, len) = match ranges.peek() {
                Some(&(start, end, position)) if start <= index => {
                    (Some(position + (index - start) as usize), end - index)
                }
                next => (None, next.map_or(i64::MAX, |(start, ..)| start - index)),
            };
            let len = len.min(rest.len() as i64);
            index += len;
            Some((at, rest.split_off(..len as usize)?))
        })
    }

    /// Creates buckets from ascending `(index, count)` pairs, without empty ones.
    pub fn from_sorted(pairs: impl IntoIterator<Item = (i32, f64)>) -> Self {
        let pairs = pairs.into_iter();
        let mut out = Self { spans: Vec::new(), counts: Vec::with_capacity(pairs.size_hint().0) };
        let mut next = 0;
        pairs.for_each(|(index, count)| out.push(index, count, &mut next));
        // Limits count the buckets that are left.
        out.counts.shrink_to(2 * out.counts.len());
        out
    }

    /// Whether there are no buckets.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Whether both have the same counts. Empty buckets are ignored.
    pub fn same_content(&self, other: &Self) -> bool {
        if self == other {
            return true;
        }
        let full = |b: &Self| -> Vec<(i32, u64)> {
            b.indexed().into_iter().filter(|p| p.1 != 0.0).map(|(i, c)| (i, c.to_bits())).collect()
        };
        full(self) == full(other)
    }
}

/// Merges two ascending lists. `join` combines entries whose index is in both lists, `only_b` converts those that
/// only `b` has.
pub(super) fn merge_sorted<A: Copy, T>(
    a: &[(i32, A)],
    b: &[(i32, f64)],
    mut only_a: impl FnMut(A) -> T,
    mut only_b: impl FnMut(f64) -> T,
    mut join: impl FnMut(A, f64) -> T,
) -> Vec<(i32, T)> {
    let mut out = Vec::with_capacity(a.len().max(b.len()));
    let (mut i, mut j) = (0, 0);
    while i < a.len() || j < b.len() {
        match (a.get(i), b.get(j)) {
            (Some(&(x, va)), Some(&(y, vb))) if x == y => {
                out.push((x, join(va, vb)));
                i += 1;
                j += 1;
            }
            (Some(&(x, va)), other) if other.is_none_or(|&(y, _)| x < y) => {
                out.push((x, only_a(va)));
                i += 1;
            }
            (_, Some(&(y, vb))) => {
                out.push((y, only_b(vb)));
                j += 1;
            }
            _ => break,
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// With split spans, empty spans and empty buckets.
    fn buckets() -> impl Strategy<Value = Buckets> {
        (-3..1, vec((0..3, vec(-1..4, 0..6)), 0..4)).prop_map(|(mut first, runs)| {
            let mut all = Buckets::default();
            for (gap, counts) in runs {
                all.spans.push(BucketSpan {
                    offset: gap + std::mem::take(&mut first),
                    length: counts.len() as u32,
                });
                all.counts.extend(counts.into_iter().map(f64::from));
            }
            all
        })
    }

    proptest! {
        #[test]
        fn sums_and_comparisons_are_those_of_a_map(mut total in buckets(), others in vec(buckets(), 1..6), with_empty: bool) {
            let mut model = BTreeMap::from_iter(total.indexed());
            for other in others {
                let shrunk = other.indexed().iter().any(|(index, n)| (with_empty || *n != 0.0) && model.get(index).unwrap_or(&0.0) < n);
                prop_assert_eq!(total.has_shrunk(&other, with_empty), shrunk);
                other.indexed().into_iter().for_each(|(index, n)| *model.entry(index).or_default() += 2.0 * n);
                total.add(&other, 2.0);
                prop_assert_eq!(Buckets::from_sorted(total.indexed()), Buckets::from_sorted(model.clone()));
            }
        }
    }
}
