//! Sorts chunks, and divides them into groups that overlap and into lanes that do not.

use std::borrow::Borrow;
use std::cmp::Ordering;

use crate::Chunk;

/// Sorts by time and drops duplicates, for example of a chunk that came from a head and from its block.
pub(super) fn sort<C: Borrow<Chunk> + PartialEq>(chunks: &mut Vec<C>) {
    chunks.sort_unstable_by(|a, b| order(a.borrow(), b.borrow()));
    chunks.dedup();
}

/// By time. At equal times the greater bytes come first, as in Thanos.
#[inline]
pub(super) fn order(a: &Chunk, b: &Chunk) -> Ordering {
    (a.min_time, a.max_time).cmp(&(b.min_time, b.max_time)).then_with(|| b.data.cmp(&a.data))
}

/// Returns a test of whether a chunk begins after the last one that has passed it.
#[inline]
pub(super) fn follows() -> impl FnMut(&Chunk) -> bool {
    let mut end = None;
    move |chunk| {
        let follows = end.is_none_or(|end| end < chunk.min_time);
        end = if follows { Some(chunk.max_time) } else { end };
        follows
    }
}

/// Divides items that are sorted by their start into groups: no item overlaps one of another group. `span` returns the
/// inclusive times of an item.
pub fn groups<T>(mut items: &[T], span: impl Fn(&T) -> (i64, i64)) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut end = span(items.first()?).1;
        let overlaps = |item: &&T| {
            let (from, until) = span(item);
            let overlaps = from <= end;
            end = end.max(until);
            overlaps
        };
        let (group, rest) = items.split_at(1 + items[1..].iter().take_while(overlaps).count());
        items = rest;
        Some(group)
    })
}

/// Divides chunks in time order into as few lanes without overlap as possible: each goes to the first lane that it can
/// follow. Thanos divides them in the same way.
pub fn lanes<'a>(chunks: impl IntoIterator<Item = &'a Chunk>) -> Vec<Vec<&'a Chunk>> {
    let (mut chunks, mut lane) = (Vec::from_iter(chunks), Vec::new());
    std::iter::from_fn(|| take_lane(&mut chunks, &mut lane).then(|| std::mem::take(&mut lane))).collect()
}

/// Moves the first of the `lanes` of these chunks to `lane`. Returns false when no chunk was left.
pub(super) fn take_lane<C: Borrow<Chunk>>(chunks: &mut Vec<C>, lane: &mut Vec<C>) -> bool {
    let mut follows = follows();
    lane.clear();
    lane.extend(chunks.extract_if(.., |chunk| follows((*chunk).borrow())));
    !lane.is_empty()
}
