//! Sorts chunks, and divides them into groups that overlap and into lanes that do not.

use crate::Chunk;

/// Sorts by time and drops duplicates, for example of a chunk that came from a head and from its block.
pub(super) fn sort(chunks: &mut Vec<Chunk>) {
    // At equal times the greater bytes come first, as in Thanos.
    chunks.sort_by(|a, b| {
        let times = |c: &Chunk| (c.min_time, c.max_time);
        times(a).cmp(&times(b)).then_with(|| b.data.cmp(&a.data))
    });
    chunks.dedup_by(|a, b| a.min_time == b.min_time && a.max_time == b.max_time && a.data == b.data);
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
    let mut lanes: Vec<Vec<&Chunk>> = Vec::new();
    for chunk in chunks {
        let follows = |lane: &&mut Vec<&Chunk>| lane.last().is_none_or(|c| c.max_time < chunk.min_time);
        match lanes.iter_mut().find(follows) {
            Some(lane) => lane.push(chunk),
            None => lanes.push(vec![chunk]),
        }
    }
    lanes
}
