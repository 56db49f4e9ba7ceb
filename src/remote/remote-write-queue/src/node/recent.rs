//! The batches of the last minute, and what each queue lacks of this node's samples. Pure but for the clock.
//!
//! Batches leave by age and size, whether they are sent or not. Of one that a queue has not sent, the times stay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use koios_model::Clock;

use super::state_file::{StoredQueue, StoredState};
use crate::identity::{KnownQueue, find_ids};
use crate::messages::LogReply;
use crate::{Process, Progress, QueueIdentity, TimeRange, TimeRanges};

const SECOND_NS: u64 = 1_000_000_000;
/// How long a batch stays. The next sender finds in this time what a dead one has sent.
const BATCH_AGE_MAX_NS: u64 = 60 * SECOND_NS;
/// The most bytes of all batches.
const BYTES_MAX: usize = 128 << 20;
/// How long a queue is remembered that no node has.
const UNUSED_QUEUE_NS: u64 = 600 * SECOND_NS;
/// A queue that a node had this recently is waited for at a shutdown.
const USED_QUEUE_NS: u64 = 3 * SECOND_NS;
/// The next samples are expected to be as late or early as those of this time.
const FORECAST_NS: u64 = 20 * SECOND_NS;
/// They may be this much later, milliseconds. After a crash, the samples of that time are sent again.
const LATE_MARGIN_MS: i64 = 2_000;
/// The expected times reach this far into the future, milliseconds. The file is written again halfway there.
const AHEAD_MS: i64 = 10_000;

/// The samples or exemplars of one append.
pub(super) struct Batch {
    pub arrived_ns: u64,
    arrived_ms: i64,
    /// `None` for exemplars.
    times: Option<TimeRange>,
    pub bytes: Vec<u8>,
}

/// What this node knows of one queue.
#[derive(Default)]
struct QueueMark {
    identity: QueueIdentity,
    progress: Option<Progress>,
    /// The batches before this one are older than the queue.
    start: u64,
    /// Times of samples that may not be sent and are in no batch.
    lost: TimeRanges,
    /// A cursor from this batch on shows that the sender has seen all of `lost`.
    lost_until: u64,
    /// When a node last had the queue.
    used_ns: u64,
}

impl QueueMark {
    fn cursor(&self, me: &Process) -> Option<u64> {
        self.progress.as_ref()?.next_batch(me)
    }

    /// Number of the first batch that is not sent.
    fn unsent(&self, me: &Process) -> u64 {
        self.cursor(me).unwrap_or(0).max(self.start)
    }
}

pub(super) struct RecentBatches {
    me: Process,
    clock: Arc<dyn Clock>,
    /// By the monotonic clock, because the wall clock may have been corrected since.
    started_ns: u64,
    batches: VecDeque<Arc<Batch>>,
    /// Number of the first of `batches`.
    first: u64,
    bytes: usize,
    marks: BTreeMap<u64, QueueMark>,
    /// The queues that this node would send.
    own: BTreeSet<u64>,
    /// The times that the file expects, and those of the file that is being written.
    expected: [TimeRanges; 2],
    /// The end of the newest block that the retention has deleted.
    expired_until_ms: Option<i64>,
    is_changed: bool,
    is_closed: bool,
}

impl RecentBatches {
    pub fn new(me: Process, stored: StoredState, clock: Arc<dyn Clock>) -> Self {
        let mark = |(id, StoredQueue { identity, progress, unsent })| {
            let lost = unsent.iter().chain(stored.expected.iter()).collect();
            (id, QueueMark { identity, progress, lost, used_ns: clock.mono_ns(), ..QueueMark::default() })
        };
        Self {
            me,
            started_ns: clock.mono_ns(),
            marks: stored.queues.into_iter().map(mark).collect(),
            clock,
            batches: VecDeque::new(),
            first: 0,
            bytes: 0,
            own: BTreeSet::new(),
            expected: Default::default(),
            expired_until_ms: stored.expired_until_ms,
            is_changed: false,
            is_closed: false,
        }
    }

    fn end(&self) -> u64 {
        self.first + self.batches.len() as u64
    }

    fn from(&self, number: u64) -> impl Iterator<Item = &Arc<Batch>> {
        self.batches.range((number.clamp(self.first, self.end()) - self.first) as usize..)
    }

    pub fn has_queues(&self) -> bool {
        !self.marks.is_empty()
    }

    pub fn would_send(&self, queue: u64) -> bool {
        self.own.contains(&queue)
    }

    pub fn progress(&self, queue: u64) -> Option<&Progress> {
        self.marks.get(&queue)?.progress.as_ref()
    }

    pub fn is_sent(&self) -> bool {
        let is_used = |mark: &&QueueMark| self.clock.mono_ns() < mark.used_ns + USED_QUEUE_NS;
        self.marks.values().filter(is_used).all(|m| m.lost.is_empty() && m.unsent(&self.me) >= self.end())
    }

    pub fn push(&mut self, bytes: Vec<u8>, times: Option<TimeRange>) {
        self.bytes += size_of::<Batch>() + bytes.capacity();
        let (arrived_ns, arrived_ms) = (self.clock.mono_ns(), self.clock.now_ms());
        self.batches.push_back(Arc::new(Batch { arrived_ns, arrived_ms, times, bytes }));
        self.drop_old_batches(arrived_ns);
    }

    fn drop_old_batches(&mut self, now_ns: u64) {
        while let Some(batch) = self
            .batches
            .pop_front_if(|batch| self.bytes > BYTES_MAX || now_ns > batch.arrived_ns + BATCH_AGE_MAX_NS)
        {
            self.bytes -= size_of::<Batch>() + batch.bytes.capacity();
            self.first += 1;
            for mark in self.marks.values_mut().filter(|mark| mark.unsent(&self.me) < self.first) {
                mark.lost.extend(batch.times);
                mark.lost_until = mark.lost_until.max(self.first);
            }
        }
    }

    /// The id that this node has for each entry of one configuration. An unknown queue gets one that is free.
    pub fn ids_of(&self, entries: &[QueueIdentity]) -> Vec<u64> {
        let known = |(id, mark): (&u64, &QueueMark)| KnownQueue {
            id: *id,
            identity: mark.identity,
            is_own: self.own.contains(id),
        };
        let free = |mut id: u64| {
            while self.marks.contains_key(&id) {
                // The first digits are the name of a queue that has none.
                id = id.wrapping_add(1 << 40);
            }
            id
        };
        let found = find_ids(entries, &Vec::from_iter(self.marks.iter().map(known)));
        found.into_iter().zip(entries).map(|(id, entry)| id.unwrap_or_else(|| free(entry.position))).collect()
    }

    pub fn set_queues(&mut self, entries: &[QueueIdentity]) -> Vec<u64> {
        let (start, used_ns, ids) = (self.end(), self.clock.mono_ns(), self.ids_of(entries));
        for (id, identity) in ids.iter().zip(entries) {
            let new = || QueueMark { start, used_ns, ..QueueMark::default() };
            self.marks.entry(*id).or_insert_with(new).identity = *identity;
        }
        self.is_changed |= self.has_queues();
        self.own = ids.iter().copied().collect();
        ids
    }

    pub fn note_expired(&mut self, until_ms: Option<i64>) {
        self.is_changed |= until_ms > self.expired_until_ms;
        self.expired_until_ms = self.expired_until_ms.max(until_ms);
    }

    pub fn expire(&mut self, queues_of_peers: &BTreeSet<u64>) {
        let (now_ns, count) = (self.clock.mono_ns(), self.marks.len());
        self.marks.retain(|queue, mark| {
            if self.own.contains(queue) || queues_of_peers.contains(queue) {
                mark.used_ns = now_ns;
            }
            now_ns < mark.used_ns + UNUSED_QUEUE_NS
        });
        self.is_changed |= self.marks.len() < count;
        self.drop_old_batches(now_ns);
    }

    /// Keeps the progress of a queue, or returns the newer one that this node has.
    pub fn accept(
        &mut self,
        queue: u64,
        identity: QueueIdentity,
        progress: Progress,
        has_samples: bool,
    ) -> Option<Progress> {
        let (start, now_ms) = (self.end(), self.clock.now_ms());
        let started_ms = now_ms - ((self.clock.mono_ns() - self.started_ns) / 1_000_000) as i64;
        let mark = self.marks.entry(queue).or_insert_with(|| {
            // The queue is older than this node's knowledge of it.
            let unlogged = has_samples.then(|| (progress.since_ms.max(started_ms) - LATE_MARGIN_MS, now_ms));
            QueueMark {
                identity,
                start,
                lost: unlogged.into_iter().collect(),
                lost_until: u64::MAX,
                ..QueueMark::default()
            }
        });
        mark.used_ns = self.clock.mono_ns();
        if identity.is_complete() && !self.own.contains(&queue) {
            mark.identity = identity;
        }
        let cursor = progress.next_batch(&self.me);
        match &mark.progress {
            Some(known) if known.is_newer_than(&progress) => return Some(known.clone()),
            Some(known) if *known == progress => return None,
            // Two nodes were sending. The other one has left batches to its backlog, which this one does not know.
            Some(known) if cursor < known.next_batch(&self.me) => {
                mark.lost.extend(known.stored_ranges().chain(known.held.iter()));
                mark.lost_until = mark.lost_until.max(mark.unsent(&self.me));
            }
            _ => {}
        }
        if cursor.is_some_and(|cursor| cursor >= mark.lost_until) {
            mark.lost = TimeRanges::default();
        }
        mark.progress = Some(progress);
        self.is_changed = true;
        None
    }

    /// The batches from the cursor of a queue on, or with `sent_from` those before it. Describes them in `reply`.
    pub fn read(
        &mut self,
        queue: u64,
        sent_from: Option<u64>,
        bytes: usize,
        reply: &mut LogReply,
    ) -> Vec<Arc<Batch>> {
        let (first, end) = (self.first, self.end());
        let Some(mark) = self.marks.get_mut(&queue) else { return Vec::new() };
        let unsent = mark.unsent(&self.me).clamp(first, end);
        (reply.first, reply.end) =
            sent_from.map_or((unsent, end), |from| (from.clamp(first, unsent), unsent));
        if sent_from.is_none() {
            (reply.lost, reply.expired_until_ms) = (mark.lost.clone(), self.expired_until_ms);
            mark.lost_until = mark.lost_until.min(end);
        }
        let wanted = || self.from(reply.first).take((reply.end - reply.first) as usize);
        reply.times = wanted().filter_map(|batch| batch.times).collect();
        let mut taken = 0;
        let has_room = |batch: &&Arc<Batch>| {
            let had_room = taken < bytes;
            taken += batch.bytes.len();
            had_room
        };
        wanted().take_while(has_room).cloned().collect()
    }

    /// Whether the next process would send samples of these times if this one crashed now.
    pub fn is_expected(&self, times: TimeRange) -> bool {
        self.expected.iter().all(|expected| expected.contains(times))
    }

    pub fn needs_saving(&self) -> bool {
        let soon = self.clock.now_ms() + AHEAD_MS / 2;
        self.is_changed || self.has_queues() && !self.is_closed && !self.is_expected((soon, soon))
    }

    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// The content of the next file.
    pub fn begin_saving(&mut self) -> StoredState {
        let queue = |(id, mark): (&u64, &QueueMark)| {
            let logged = self.from(mark.unsent(&self.me)).filter_map(|batch| batch.times);
            (
                *id,
                StoredQueue {
                    identity: mark.identity,
                    progress: mark.progress.clone(),
                    unsent: mark.lost.iter().chain(logged).collect(),
                },
            )
        };
        let expected = TimeRanges::from_iter((!self.is_closed).then(|| self.forecast()));
        let state =
            StoredState::new(self.marks.iter().map(queue).collect(), expected.clone(), self.expired_until_ms);
        (self.expected[1], self.is_changed) = (expected, false);
        state
    }

    pub fn end_saving(&mut self, expected: TimeRanges) {
        self.expected[0] = expected;
    }

    /// The times that the samples of the next seconds will probably have.
    fn forecast(&self) -> TimeRange {
        let (now_ns, now_ms) = (self.clock.mono_ns(), self.clock.now_ms());
        let (mut late, mut early) = (0, 0);
        for batch in self.batches.iter().rev().take_while(|batch| now_ns < batch.arrived_ns + FORECAST_NS) {
            let Some((oldest, newest)) = batch.times else { continue };
            late = batch.arrived_ms.saturating_sub(oldest).max(late);
            early = newest.saturating_sub(batch.arrived_ms).max(early);
        }
        (
            now_ms.saturating_sub(late).saturating_sub(LATE_MARGIN_MS),
            (now_ms + AHEAD_MS).saturating_add(early),
        )
    }
}
