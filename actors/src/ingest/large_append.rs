//! Appends large batches to a shard in parts, with other messages between them.
//!
//! A scrape of half a million series takes a second. In that time, other targets and remote writes must get their
//! turn. Readers see all parts at once, when the last one is done. One batch at a time is open; others wait in order.
//! Bound: that of the shard's mailbox.

use std::collections::VecDeque;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use koios_heads::IngestError;
use koios_tsdb::{AppendBatch, AppendResult, OpenBatch, SampleEntry, SeriesKey, Shard, TsdbError};
use tokio::sync::oneshot;

use super::shard::ShardActor;

/// Most samples that are appended without a pause for other messages: less than a millisecond, or about five when all
/// series are new.
const PART: usize = 2048;
/// Most bytes of labels in such a part.
const PART_LABEL_BYTES: usize = 2 << 20;

/// How many of these entries are appended without a pause.
pub(super) fn part_len(entries: &[SampleEntry]) -> usize {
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

type Reply = oneshot::Sender<Result<AppendResult, IngestError>>;

/// The batches that are being appended in parts.
#[derive(Default)]
pub(super) struct LargeAppends(VecDeque<LargeAppend>);

impl LargeAppends {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

struct LargeAppend {
    batch: AppendBatch,
    open: Option<OpenBatch>,
    done: AppendResult,
    reply: Reply,
}

impl LargeAppend {
    /// Appends the next part. Returns whether it was the last one.
    fn step(&mut self, shard: &mut Shard) -> Result<bool, TsdbError> {
        let from = self.done.refs.len();
        let to = from + part_len(&self.batch.entries[from..]);
        let open = self.open.get_or_insert_with(|| shard.begin_parts());
        let part = shard.append_part(open, &self.batch.entries[from..to])?;
        self.done.lsn = part.lsn;
        self.done.refs.extend(part.refs);
        self.done.zeros.extend(part.zeros);
        self.done.rejected.extend(part.rejected.into_iter().map(|(at, why)| (from + at, why)));
        Ok(to == self.batch.entries.len())
    }
}

impl ShardActor {
    /// Begins to append a large batch, or puts it behind others. The result comes later.
    pub(super) fn append_in_parts(
        &mut self,
        batch: AppendBatch,
        ctx: &mut Context<Self>,
    ) -> oneshot::Receiver<Result<AppendResult, IngestError>> {
        let (reply, later) = oneshot::channel();
        self.large.0.push_back(LargeAppend { batch, open: None, done: AppendResult::default(), reply });
        if self.large.0.len() == 1 {
            self.append_next_part(ctx);
        }
        later
    }

    fn append_next_part(&mut self, ctx: &mut Context<Self>) {
        let Some(mut large) = self.large.0.pop_front() else { return };
        let step = self.open_shard().and_then(|(shard, _)| {
            let step = large.step(shard);
            if !matches!(step, Ok(false))
                && let Some(open) = large.open.take()
            {
                shard.end_parts(open);
            }
            Ok(step?)
        });
        if !matches!(step, Ok(false)) {
            self.log_arrival(&large.batch, &large.done);
        }
        match step {
            Ok(false) => self.large.0.push_front(large),
            Ok(true) => drop(large.reply.send(Ok(large.done))),
            Err(e) => drop(large.reply.send(Err(e))),
        }
        if !self.large.0.is_empty() {
            // The messages that are waiting come first.
            let next = tokio::task::yield_now().into_actor(self);
            ctx.spawn(next.map(|(), me, ctx| me.append_next_part(ctx)));
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_model::{Labels, ManualClock, MatchType, Matcher, ReplicaSlot};
    use koios_tsdb::ShardOptions;

    use super::super::shard::Append;
    use super::super::shard::tests::{TIMEOUT, start};
    use super::*;

    fn batch(name: &str, series: usize) -> AppendBatch {
        let entry = |i: usize| SampleEntry {
            series: SeriesKey::New(
                ReplicaSlot(0),
                Labels::from_pairs([("__name__", name), ("i", &i.to_string())]),
            ),
            t: 1_000,
            v: 1.0.into(),
        };
        AppendBatch { entries: (0..series).map(entry).collect() }
    }

    #[actix::test]
    async fn small_batches_pass_large_ones_which_appear_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), ManualClock::at(2_000)).unwrap();
        let view = shard.view();
        let seen = |name: &str| {
            let named = Matcher::new(MatchType::Equal, "__name__", name).unwrap();
            view.select(&[named], 0, 5_000).unwrap().len()
        };
        let (mailbox, stop) = start(shard);
        let size = 40 * PART + 1;
        let appends = ["large", "second"].map(|name| {
            let (mailbox, large) = (mailbox.clone(), batch(name, size));
            actix::spawn(async move { mailbox.ask(Append(large), TIMEOUT).await })
        });
        while mailbox.depth() < 2 {
            tokio::task::yield_now().await;
        }
        let mut passed = 0;
        while seen("large") == 0 {
            mailbox.ask(Append(batch(&format!("small_{passed}"), 1)), TIMEOUT).await.unwrap().unwrap();
            assert_eq!(seen(&format!("small_{passed}")), 1, "readable at once");
            assert!([0, size].contains(&seen("large")), "a part of a batch is visible");
            passed += 1;
        }
        assert!(passed > 1, "the small batches waited for the large one");
        for append in appends {
            let appended = append.await.unwrap().unwrap().unwrap();
            assert_eq!((appended.refs.len(), appended.rejected.len()), (size, 0));
        }
        assert_eq!((seen("large"), seen("second")), (size, size));
        stop();
    }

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
