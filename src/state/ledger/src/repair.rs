//! Decides which samples are compared with other nodes and copied, and when an entry of the ledger ends. Pure.
//!
//! The caller asks for the next `Action` each second and after each `Outcome`. The head and one block may be compared at the same
//! time, so that a large block does not keep new samples waiting. `block_queue` chooses the block.
//!
//! Safety: a range ends only up to the first sample that may have come too late for the copy. When a node or a disk is gone for
//! good, all that is still declared is compared again.
//! Bound: after a comparison of the head, the next one waits four times as long as it took, up to `HEAD_REST_MAX`.

mod block_queue;

use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster::{ClusterView, Member, TimeRange};
use koios_runtime::Backoff;
use koios_store::{BucketIssue, CatalogueView};

use self::block_queue::BlockQueue;
pub use self::block_queue::{BlockOutcome, BlockTask};
use crate::blocks::BlockCopies;
use crate::copy_plan::{CopyPass, CopyStep, compared_together, due_ranges, next_step};
use crate::ledger::{Event, Ledger, UnreplicatedRanges};

/// How often the caller asks.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the head could not be compared.
const RETRY: Duration = Duration::from_secs(10);
/// After work that can wait, the pause is this many times as long as it took.
const REST_SHARE: u32 = 4;
/// Data with one copy waits no longer than this for the rest after a comparison of the head.
const HEAD_REST_MAX: Duration = Duration::from_secs(30);
/// Pauses while samples come that are too late for each copy.
const LATE_PAUSES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(600));
/// Pause before ranges are compared again that got no copy in another zone.
const ZONE_RETRY: Duration = Duration::from_secs(60);
/// Of a shared bucket that no other node reads, only blocks this young go to other nodes, milliseconds. That is
/// enough to change the bucket node by node, and does not fill their disks with its history.
const LONE_BUCKET_AGE_MS: i64 = 6 * 3_600_000;

/// What is true when a decision is made.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// Wall clock, milliseconds.
    pub now_ms: i64,
    /// Monotonic clock.
    pub now: Duration,
    /// The members.
    pub view: &'a ClusterView,
    /// The times in the head. Read them before the list of blocks: samples that leave the head are in a block by then.
    pub head: Option<TimeRange>,
    /// The list of blocks, which the ledger has seen.
    pub catalogue: &'a CatalogueView,
    /// The lowest timestamp that was stored since the last `Action::Settle` or `Action::CompareHead`. Read it while the ledger is
    /// locked: a writer that finds its time declared relies on that.
    pub oldest_since_settled: i64,
    /// How long after its timestamp a scraped sample may be stored, milliseconds.
    pub late_ms: i64,
    /// Whether the bucket belongs to this node alone.
    pub has_own_bucket: bool,
    /// Whether each target is meant to be stored by several nodes.
    pub shares: bool,
}

/// What the caller does.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum Action {
    /// Wait until running appends are in the head, and from then on notice those of samples since `from`.
    Settle { from: i64 },
    /// The same. Then copy what others lack of a part of the head, to the shared bucket or to nodes.
    CompareHead { from: i64, part: TimeRange, is_to_bucket: bool },
    /// Send other nodes what they lack of a block.
    CompareBlock(BlockTask),
    /// The ledger no longer has this range. Save and publish it.
    Publish(TimeRange),
}

/// How an action has ended.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum Outcome {
    /// Other nodes can answer for all samples that were stored by `settled_ms`. Comparing and writing blocks has taken `spent`.
    Head { settled_ms: i64, spent: Duration, is_zone_safe: bool },
    /// `Settle` or `CompareHead` has failed.
    HeadFailed,
    /// That of `CompareBlock`.
    Block(BlockTask, BlockOutcome),
}

/// The work on the head that is under way.
#[derive(Clone, Copy, Debug)]
enum HeadWork {
    Settle,
    Declared(TimeRange),
    Doubt(TimeRange),
}

/// The state of the decisions. Nothing of it outlives the process.
#[derive(Debug)]
pub struct Repair {
    pass: CopyPass,
    /// Of the ledger, before anything in `pass` was compared.
    revision: u64,
    /// When the samples were settled that the pass copies, wall-clock milliseconds.
    settled_ms: Option<i64>,
    /// Start of the earliest range of the pass. Late samples before it are not noticed.
    due_from: i64,
    is_to_bucket: bool,
    is_zone_safe: bool,
    /// Time spent on the head in this pass.
    spent: Duration,
    head_work: Option<HeadWork>,
    /// A time of the head that is compared although it is not declared.
    doubt: Option<TimeRange>,
    paused_until: Duration,
    /// Blocks are compared meanwhile, and what is copied already is ended.
    head_rests_until: Duration,
    zone_paused_until: Duration,
    late_pauses: Backoff,
    blocks: BlockQueue,
}

/// Nodes that accept copies.
pub fn receivers(view: &ClusterView) -> Vec<Arc<Member>> {
    let takes = |m: &&Arc<Member>| m.name != view.me && m.is_ready() && m.record.departure.takes_copies();
    view.members.values().filter(takes).cloned().collect()
}

impl Default for Repair {
    fn default() -> Self {
        Self {
            pass: CopyPass::default(),
            revision: 0,
            settled_ms: None,
            due_from: i64::MIN,
            is_to_bucket: false,
            is_zone_safe: true,
            spent: Duration::ZERO,
            head_work: None,
            doubt: None,
            paused_until: Duration::ZERO,
            head_rests_until: Duration::ZERO,
            zone_paused_until: Duration::ZERO,
            late_pauses: LATE_PAUSES,
            blocks: BlockQueue::default(),
        }
    }
}

impl Repair {
    /// Has a time compared again of which a peer has lost a block.
    pub fn peer_lost_block(&mut self, ledger: &mut Ledger, times: TimeRange) {
        ledger.apply(Event::PeerLostBlock(times));
        self.doubt(times);
    }

    /// The first time of the head that is still to be compared although it is not declared.
    pub(crate) fn doubted_from(&self) -> Option<i64> {
        let running = match self.head_work {
            Some(HeadWork::Doubt(part)) => Some(part),
            _ => None,
        };
        self.doubt.into_iter().chain(running).map(|times| times.from).min()
    }

    /// Has a time of the head compared, which meanwhile counts as copied.
    pub(crate) fn doubt(&mut self, times: TimeRange) {
        let before = self.doubt.unwrap_or(times);
        self.doubt =
            Some(TimeRange { from: before.from.min(times.from), until: before.until.max(times.until) });
    }

    /// The next action; `None` if nothing more is to be done now.
    pub fn next(&mut self, ledger: &mut Ledger, s: &Situation<'_>) -> Option<Action> {
        let mut wanted = None;
        if self.head_work.is_none() && self.paused_until <= s.now {
            match self.next_for_ranges(ledger, s) {
                Some(Ok(action)) => return Some(action),
                Some(Err(block)) => wanted = Some(block),
                None => {}
            }
        }
        self.blocks.next(ledger, s, wanted).map(Action::CompareBlock)
    }

    /// Takes the outcome of an action. `now` is that of the monotonic clock.
    pub fn done(&mut self, ledger: &mut Ledger, outcome: Outcome, now: Duration) {
        match outcome {
            Outcome::Head { settled_ms, spent, is_zone_safe } => {
                self.settled_ms = Some(settled_ms);
                self.spent += spent;
                self.is_zone_safe &= is_zone_safe;
                if let Some(HeadWork::Declared(part)) = self.head_work.take() {
                    self.pass.head = Some(part);
                }
            }
            Outcome::HeadFailed => {
                if let Some(HeadWork::Doubt(part)) = self.head_work.take() {
                    ledger.apply(Event::Declared(crate::Scope::Node, part));
                }
                self.start_pass();
                self.paused_until = now + RETRY;
            }
            Outcome::Block(task, outcome) => {
                self.blocks.done(ledger, &task, outcome, now);
                if let BlockOutcome::Compared { is_zone_safe } = outcome
                    && task.revision == self.revision
                {
                    self.pass.blocks.insert(task.meta.ulid);
                    self.is_zone_safe &= is_zone_safe;
                }
            }
        }
    }

    fn start_pass(&mut self) {
        self.pass.head = None;
        self.settled_ms = None;
        self.spent = Duration::ZERO;
    }

    /// The next action for the declared ranges, or the block for which they wait.
    fn next_for_ranges(
        &mut self,
        ledger: &mut Ledger,
        s: &Situation<'_>,
    ) -> Option<Result<Action, Arc<BlockMeta>>> {
        let due = self.follow(ledger, s)?;
        if let Some(doubt) = self.doubt.take_if(|r| r.until.saturating_add(s.late_ms) <= s.now_ms)
            && let Some(part) = s.head.and_then(|head| head.intersection(doubt))
        {
            self.start_pass();
            self.head_work = Some(HeadWork::Doubt(part));
            return Some(Ok(Action::CompareHead {
                from: self.due_from,
                part,
                is_to_bucket: self.is_to_bucket,
            }));
        }
        let from = due.iter().map(|range| range.from).min()?;
        if from < std::mem::replace(&mut self.due_from, from) {
            self.start_pass();
        }
        if self.settled_ms.is_none() {
            self.head_work = Some(HeadWork::Settle);
            return Some(Ok(Action::Settle { from }));
        }
        if !s.catalogue.was_read() {
            return None;
        }
        let due = compared_together(due, s.now_ms, s.late_ms);
        match next_step(&due, s.head, &self.awaited_blocks(ledger, s), &self.pass) {
            CopyStep::Wait => None,
            CopyStep::Head(_) if s.now < self.head_rests_until => None,
            CopyStep::Head(part) => {
                self.head_work = Some(HeadWork::Declared(part));
                Some(Ok(Action::CompareHead { from, part, is_to_bucket: self.is_to_bucket }))
            }
            CopyStep::Block(meta) => Some(Err(meta)),
            // Blocks that are on their way from a former bucket are not in this list yet.
            CopyStep::Covered(range) if is_moving(s.catalogue, range) => None,
            CopyStep::Covered(range) => match self.end_range(ledger, s, range) {
                None if self.paused_until <= s.now => self.next_for_ranges(ledger, s),
                ended => ended.map(|range| Ok(Action::Publish(range))),
            },
        }
    }

    /// Drops what no longer holds of the pass. Returns the ranges to copy now; `None` while nobody can take copies.
    fn follow(&mut self, ledger: &Ledger, s: &Situation<'_>) -> Option<Vec<TimeRange>> {
        let me = s.view.local_member().filter(|me| me.is_ready());
        let is_reader = |m: &Arc<Member>| m.is_ready() && me.is_some_and(|me| me.shares_bucket_with(m));
        let is_to_bucket = !s.has_own_bucket && s.view.members.values().any(is_reader);
        if std::mem::replace(&mut self.is_to_bucket, is_to_bucket) != is_to_bucket {
            self.start_pass();
        }
        let nodes = receivers(s.view);
        let due = match me {
            Some(me) if is_to_bucket || !nodes.is_empty() => {
                let has_other_zone = nodes.iter().any(|m| m.record.zone != me.record.zone);
                Some(self.due_ranges(ledger, s, is_to_bucket || has_other_zone))
            }
            _ => None,
        };
        let is_void = std::mem::replace(&mut self.revision, ledger.revision()) != ledger.revision();
        if is_void || due.as_ref().is_none_or(Vec::is_empty) {
            self.start_pass();
            self.pass.blocks.clear();
            self.is_zone_safe = true;
        }
        due
    }

    fn due_ranges(&self, ledger: &Ledger, s: &Situation<'_>, can_leave_zone: bool) -> Vec<TimeRange> {
        let UnreplicatedRanges { node: mut ranges, zone } = ledger.declared();
        // While the range of the zone grows, the cluster has too few zones for its loss to be a normal day.
        if can_leave_zone && self.zone_paused_until <= s.now && zone.iter().all(|r| r.until < i64::MAX) {
            ranges.extend(zone);
        }
        let due = due_ranges(&TimeRange::merged(ranges), s.now_ms, s.late_ms, s.shares);
        if s.has_own_bucket || self.is_to_bucket {
            return due;
        }
        let young = TimeRange { from: s.now_ms - LONE_BUCKET_AGE_MS, until: i64::MAX };
        due.into_iter().filter_map(|range| range.intersection(young)).collect()
    }

    /// The blocks that a declared range waits for.
    fn awaited_blocks(&self, ledger: &Ledger, s: &Situation<'_>) -> Vec<Arc<BlockMeta>> {
        if s.has_own_bucket {
            // The others are published as unreplicated anyway.
            let others = ledger.blocks().held().filter(|(_, copies)| *copies != BlockCopies::Unreplicated);
            others.map(|(meta, _)| meta.clone()).collect()
        } else if self.is_to_bucket {
            Vec::new()
        } else {
            let is_sound = |m: &&Arc<BlockMeta>| !s.catalogue.damaged_blocks().contains_key(&m.ulid);
            s.catalogue.active_blocks().filter(is_sound).cloned().collect()
        }
    }

    /// Ends as much of a compared range as no late sample can be in. Returns that.
    fn end_range(&mut self, ledger: &mut Ledger, s: &Situation<'_>, range: TimeRange) -> Option<TimeRange> {
        let settled = self.settled_ms.unwrap_or(i64::MIN);
        let safe = settled.saturating_sub(s.late_ms).min(s.oldest_since_settled.saturating_sub(1));
        if let Some(copied) = &mut self.pass.head
            && (copied.from..copied.until.min(range.from)).contains(&safe)
        {
            // Only the end of the copy came too early. The rest is used before the head is copied again.
            copied.until = safe;
            return None;
        }
        let rest = std::mem::take(&mut self.spent) * REST_SHARE;
        self.head_rests_until = self.head_rests_until.max(s.now + rest.min(HEAD_REST_MAX));
        let pause = if self.pass.head.is_some() { CHECK_INTERVAL } else { Duration::ZERO };
        if safe < range.until {
            // What came too late needs another copy.
            self.start_pass();
        }
        let Some(range) = range.intersection(TimeRange { from: i64::MIN, until: safe }) else {
            self.paused_until = s.now + self.late_pauses.next_whole_pause();
            return None;
        };
        self.late_pauses.reset();
        self.paused_until = s.now + pause;
        let is_zone_safe = self.is_zone_safe || self.is_to_bucket;
        if !is_zone_safe {
            self.zone_paused_until = s.now + ZONE_RETRY;
        }
        ledger.apply(Event::RangeCompared { range, revision: self.revision, is_zone_safe });
        Some(range)
    }
}

fn is_moving(catalogue: &CatalogueView, range: TimeRange) -> bool {
    let status = catalogue.status();
    status.notices().contains_key(&BucketIssue::Moving)
        && !status.former_ranges(range.from, range.until, koios_store::PREFER_RAW).is_empty()
}
