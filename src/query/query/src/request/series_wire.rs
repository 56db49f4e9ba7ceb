//! Series as bytes between nodes. A label is written out where it first appears, and is a number from then on. What a peer
//! sends is checked.

use hashbrown::HashMap;
use koios_chunk::{Chunk, Encoding, InternedList, InternedSeries};
use koios_model::{ReplicaSlot, cooperative};
use koios_promql::{WireReader, WireWriter};
use tonic::codegen::Bytes;

/// Series whose labels are prefetched at a time.
const PREFETCHED: usize = 32;

/// Writes some series of a list.
pub(crate) fn write_series(w: &mut WireWriter, list: &InternedList, series: &[InternedSeries]) {
    let mut numbers = HashMap::<_, u32>::with_capacity(2 * series.len().min(1 << 12));
    w.number(series.len() as u64);
    for piece in series.chunks(PREFETCHED) {
        cooperative::yield_now();
        let lists = piece.iter().map(|series| list.pairs_of(series));
        lists.for_each(|(table, pairs)| pairs.iter().for_each(|id| table.prefetch_value(*id)));
        for series in piece {
            let (table, pairs) = list.pairs_of(series);
            w.list(pairs, |w, id| {
                let next = numbers.len() as u32;
                let number = *numbers.entry((series.table, *id)).or_insert(next);
                w.number(number.into());
                if number == next {
                    <[&str; 2]>::from(table.text(*id)).iter().for_each(|text| w.bytes(text.as_bytes()));
                }
            });
            w.list(list.chunks_of(series), |w, chunk| {
                w.word(chunk.min_time as u64);
                w.number(chunk.max_time.wrapping_sub(chunk.min_time) as u64);
                w.number(chunk.encoding as u64);
                w.bytes(&chunk.data);
            });
            w.word(series.hash);
            w.number(series.slot.0.into());
        }
    }
}

/// `None` if the bytes are malformed. The chunks refer to `whole`, which `r` reads.
pub(crate) fn read_series(r: &mut WireReader<'_>, whole: &Bytes) -> Option<InternedList> {
    let count: usize = r.number()?;
    let (mut left, mut known, mut pairs) = (count, 0, Vec::new());
    let list = InternedList::build(|table, chunks| {
        left = left.checked_sub(1)?;
        pairs.clear();
        for _ in 0..r.number::<u32>()? {
            let number = r.number::<u32>().filter(|number| *number <= known)?;
            if number == known {
                let (name, value) = (str::from_utf8(r.bytes()?).ok()?, str::from_utf8(r.bytes()?).ok()?);
                known = 1 + table.copy_pair((name, Some(value).filter(|value| !value.is_empty())?));
            }
            pairs.push(number);
        }
        for _ in 0..r.number::<u32>()? {
            let min_time = r.word()? as i64;
            let max_time = min_time.wrapping_add(r.number::<u64>()? as i64);
            let encoding = Encoding::from_u8(r.number()?)?;
            chunks.push(Chunk { min_time, max_time, encoding, data: whole.slice_ref(r.bytes()?) });
        }
        let is_sorted = pairs.iter().map(|id| table.text(*id).0).is_sorted_by(|a, b| a < b);
        Some((is_sorted.then(|| table.add_list(&pairs))?, r.word()?, ReplicaSlot(r.number()?)))
    });
    (list.series.len() == count).then_some(list)
}
