//! Exact sums of the counts of native histograms with the same bucket bounds.
//!
//! Rates leave out empty buckets, so hardly two have the same ones. Sums are therefore kept for **pages** of eight
//! consecutive buckets: a new page is rare, and a page is added with vector instructions.

use koios_model::FloatHistogram;
use koios_model::histogram::Buckets;

use super::sums::ExactSums;
use crate::api::{WireReader, WireWriter};

/// Sums before those of the buckets: the zero bucket, the count and the sum.
const FIELDS: usize = 3;
const PAGE: usize = 8;
/// Added to the index of a negative bucket, so that one number identifies a bucket.
const NEGATIVE: i64 = 1 << 32;

/// The fields and buckets of some histograms.
#[derive(Clone)]
pub(super) struct BucketSums {
    /// The number of the first bucket of each, ascending.
    pages: Vec<i64>,
    sums: ExactSums,
}

/// The page of a bucket, and its position there.
#[inline]
fn page_of(bucket: i64) -> (i64, usize) {
    let at = bucket.rem_euclid(PAGE as i64);
    (bucket - at, at as usize)
}

fn is_negative(bucket: i64) -> bool {
    bucket > i32::MAX.into()
}

/// Calls `visit` with each page in which a histogram has buckets, and their counts.
#[inline]
fn each_page(h: &FloatHistogram, mut visit: impl FnMut(i64, &[f64; PAGE])) {
    let (mut open, mut terms) = (None, [0.0; PAGE]);
    for (base, side) in [(0, &h.positive), (NEGATIVE, &h.negative)] {
        for (first, counts) in side.runs() {
            for (index, count) in (i64::from(first)..).zip(counts) {
                let (page, at) = page_of(base + index.min(i32::MAX.into()));
                if let Some(full) = open.replace(page).filter(|before| *before != page) {
                    visit(full, &std::mem::take(&mut terms));
                }
                terms[at] += count;
            }
        }
    }
    open.into_iter().for_each(|last| visit(last, &terms));
}

impl BucketSums {
    pub fn new() -> Self {
        Self { pages: Vec::new(), sums: ExactSums::new(FIELDS) }
    }

    pub fn add(&mut self, h: &FloatHistogram) {
        let mut at = 0;
        each_page(h, |page, terms| {
            at = self.find(page, at, |pages| each_page(h, |page, _| pages.push(page)));
            self.sums.add_lanes(FIELDS + at * PAGE, terms);
            at += 1;
        });
        self.sums.add_lanes(0, &[h.zero_count, h.count, h.sum]);
    }

    /// The position of a page, which is probably `guess`. If it is new, `needed` appends it and all others that will be
    /// looked for, so that the sums move only once.
    #[inline]
    fn find(&mut self, page: i64, guess: usize, needed: impl FnOnce(&mut Vec<i64>)) -> usize {
        if self.pages.get(guess) == Some(&page) {
            return guess;
        }
        self.pages.binary_search(&page).unwrap_or_else(|_| {
            self.add_pages(needed);
            self.position(page)
        })
    }

    #[inline(never)]
    fn add_pages(&mut self, needed: impl FnOnce(&mut Vec<i64>)) {
        let mut pages = Vec::with_capacity(2 * self.pages.len() + 16);
        pages.extend(&self.pages);
        needed(&mut pages);
        pages.sort();
        pages.dedup();
        if pages.len() > self.pages.len() {
            let before = std::mem::replace(&mut self.pages, pages.to_vec());
            let moved = before.iter().map(|page| (FIELDS + PAGE * self.position(*page), PAGE));
            self.sums =
                self.sums.widened(FIELDS + PAGE * pages.len(), [(0, FIELDS)].into_iter().chain(moved));
        }
    }

    fn position(&self, page: i64) -> usize {
        self.pages.partition_point(|own| *own < page)
    }

    /// The position of each sum of a bucket, and its number.
    fn buckets(&self) -> impl Iterator<Item = (usize, i64)> {
        (0..PAGE * self.pages.len()).map(|at| (FIELDS + at, self.pages[at / PAGE] + (at % PAGE) as i64))
    }

    /// The sum, or with a count the share of these histograms in a mean. `layout` has their bounds.
    pub fn histogram(&self, layout: &FloatHistogram, count: Option<f64>) -> FloatHistogram {
        let value = |at| count.map_or_else(|| self.sums.sum(at), |count| self.sums.mean(at, count));
        let mut buckets = self.buckets().map(|(at, bucket)| (bucket as i32, value(at)));
        let positive = PAGE * self.pages.partition_point(|page| !is_negative(*page));
        FloatHistogram {
            zero_count: value(0),
            count: value(1),
            sum: value(2),
            positive: Buckets::from_sorted(buckets.by_ref().take(positive)),
            negative: Buckets::from_sorted(buckets),
            ..layout.clone()
        }
    }

    pub fn heap_bytes(&self) -> usize {
        8 * (self.pages.len() + self.sums.floats())
    }

    /// Writes the buckets that are not empty, and then the sums.
    pub fn write(&self, w: &mut WireWriter) {
        let mut used = self.sums.used();
        used[..FIELDS].fill(true);
        w.number(used[FIELDS..].iter().filter(|is_used| **is_used).count() as u64);
        for (_, bucket) in self.buckets().filter(|(at, _)| used[*at]) {
            w.number(u64::from(bucket as u32) << 1 | u64::from(is_negative(bucket)));
        }
        self.sums.write_some(&used, w);
    }

    /// Adds what `write` has written. `None` if it is malformed.
    pub fn merge(&mut self, r: &mut WireReader<'_>) -> Option<()> {
        let bucket = |n: u64| page_of(i64::from((n >> 1) as i32) + NEGATIVE * (n & 1) as i64);
        let buckets = r.list(|r| r.number().map(bucket))?;
        let sums = ExactSums::read(r, FIELDS + buckets.len())?;
        let by_page = || buckets.chunk_by(|a, b| a.0 == b.0);
        self.add_pages(|pages| pages.extend(by_page().map(|same| same[0].0)));
        let mut positions = Vec::with_capacity(FIELDS + buckets.len());
        positions.extend(0..FIELDS);
        for same in by_page() {
            let first = FIELDS + PAGE * self.position(same[0].0);
            positions.extend(same.iter().map(|(_, at)| first + at));
        }
        self.sums.merge(&sums, |at| positions[at]);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn side() -> impl Strategy<Value = Buckets> {
        let index = prop_oneof![9 => -20..40, 1 => select(&[-1 << 29, 1 << 29][..])];
        let count = prop_oneof![9 => -9.0..9.0, 1 => select(&[1e300, -1e300, 1e-30, f64::INFINITY][..])];
        btree_map(index, count, 0..12).prop_map(Buckets::from_sorted)
    }

    proptest! {
        #[test]
        fn each_bucket_has_the_sum_of_its_counts_also_through_other_nodes(nodes in vec(vec([side(), side()], 0..4), 1..4)) {
            let (mut here, mut merged) = (BucketSums::new(), BucketSums::new());
            let (mut model, mut count) = ([BTreeMap::new(), BTreeMap::new()], 0.0);
            for histograms in nodes {
                let (mut there, mut w) = (BucketSums::new(), WireWriter::default());
                for [positive, negative] in histograms {
                    for (sums, side) in model.iter_mut().zip([&positive, &negative]) {
                        side.indexed().into_iter().for_each(|(i, v)| sums.entry(i).or_insert(ExactSums::new(1)).add(0, v));
                    }
                    let h = FloatHistogram { positive, negative, count: 1.0, ..FloatHistogram::default() };
                    count += 1.0;
                    here.add(&h);
                    there.add(&h);
                }
                there.write(&mut w);
                merged.merge(&mut WireReader::new(&w.0)).unwrap();
            }
            let sides = model.map(|sums| Buckets::from_sorted(sums.iter().map(|(i, sum)| (*i, sum.sum(0)))));
            for h in [here, merged].map(|sums| sums.histogram(&FloatHistogram::default(), None)) {
                prop_assert_eq!((h.count, &[h.positive, h.negative]), (count, &sides));
            }
        }
    }
}
