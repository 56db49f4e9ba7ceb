//! Appends large batches to a shard in parts, with other messages between them.
//!
//! A scrape of half a million series takes a second. In that time, other targets and remote writes must go
//! on. Readers see all parts at once, when the last one is done. One batch at a time is open; others wait in order.
//! Bound: that of the shard's mailbox.

use koios_tsdb::{AppendBatch, AppendResult, OpenBatch, SampleEntry, SeriesKey, Shard, TsdbError};

/// Most samples that are appended without a pause for other messages: less than a millisecond, or about five when all
/// series are new.
pub const PART: usize = 2048;
/// Most bytes of labels in such a part.
const PART_LABEL_BYTES: usize = 2 << 20;

/// How many of these entries are appended without a pause.
pub fn part_len(entries: &[SampleEntry]) -> usize {
    let mut bytes = 0;
    let has_room = |entry: &&SampleEntry| {
        let had_room = bytes < PART_LABEL_BYTES;
        if let SeriesKey::New(_, labels) = &entry.series {
            bytes += labels.heap_bytes();
        }
        had_room
    };
    entries.iter().take(PART).take_while(has_room).count()
}

/// A batch that is appended in parts.
pub struct LargeAppend {
    /// All its samples.
    pub batch: AppendBatch,
    open: Option<OpenBatch>,
    /// The result of the parts so far.
    pub done: AppendResult,
}

impl LargeAppend {
    /// A batch of which nothing is appended yet.
    pub fn new(batch: AppendBatch) -> Self {
        Self { batch, open: None, done: AppendResult::default() }
    }

    /// Appends the next part. Returns whether it was the last one.
    pub fn step(&mut self, shard: &mut Shard) -> Result<bool, TsdbError> {
        let step = self.append_part(shard);
        if !matches!(step, Ok(false))
            && let Some(open) = self.open.take()
        {
            shard.mark_scraped(&self.batch, &self.done);
            shard.end_parts(open);
        }
        step
    }

    fn append_part(&mut self, shard: &mut Shard) -> Result<bool, TsdbError> {
        let from = self.done.refs.len();
        let to = from + part_len(&self.batch.entries[from..]);
        let open = self.open.get_or_insert_with(|| shard.begin_parts());
        let part = shard.append_part(open, &self.batch, from..to)?;
        self.done.lsn = part.lsn;
        self.done.refs.extend(part.refs);
        self.done.zeros.extend(part.zeros);
        self.done.rejected.extend(part.rejected.into_iter().map(|(at, why)| (from + at, why)));
        Ok(to == self.batch.entries.len())
    }
}

#[cfg(test)]
mod tests {
    use koios_model::{Labels, ReplicaSlot};

    use super::*;

    #[test]
    fn long_labels_make_parts_shorter() {
        let entry = |bytes: usize| SampleEntry {
            series: SeriesKey::New(ReplicaSlot::PUSHED, Labels::from_pairs([("a", "x".repeat(bytes))])),
            t: 0,
            v: koios_tsdb::HeadValue::Float(0.0),
        };
        let part = |bytes, count| part_len(&Vec::from_iter((0..count).map(|_| entry(bytes))));
        assert_eq!([part(100, 3), part(100, 3000), part(1 << 19, 9), part(1 << 22, 2)], [3, PART, 4, 1]);
    }
}
