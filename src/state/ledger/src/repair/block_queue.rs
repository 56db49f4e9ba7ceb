//! Which block is compared next.
//!
//! First the one that a declared range waits for, then the unreplicated ones, the newest first. One whose copy is expected
//! waits until all nodes are there and can tell what they have, because it would be copied in vain otherwise.
//! Bounds: one block at a time; those whose copy is expected take at most a fifth of the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_runtime::Backoff;

use super::{REST_SHARE, Situation, receivers};
use crate::blocks::BlockCopies;
use crate::ledger::{Event, Ledger};

/// Pauses before a block is tried again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));

/// The comparison of a block.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockTask {
    /// The block.
    pub meta: Arc<BlockMeta>,
    /// Whether nothing says that it needs a copy. Send none then while a node cannot tell what it has, and apply
    /// `Event::BlockDiffers` before sending samples that no other node has.
    pub is_expected: bool,
    pub(super) revision: u64,
    begun: Duration,
}

/// How a `BlockTask` has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum BlockOutcome {
    /// Other nodes can answer for each sample.
    Compared { is_zone_safe: bool },
    /// A node could not tell what it has.
    Undecided,
    /// It cannot be read, or no node took the copy.
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct BlockQueue {
    is_busy: bool,
    /// The blocks whose last attempt failed, and when they are tried again.
    failed: BTreeMap<BlockId, (Duration, Backoff)>,
    /// Of the ready nodes when they failed. A change may have removed the cause.
    ring_hash: u64,
    /// No block with an expected copy is compared before this.
    rest_until: Duration,
}

impl BlockQueue {
    /// `wanted` is the block that a declared range waits for.
    pub fn next(
        &mut self,
        ledger: &Ledger,
        s: &Situation<'_>,
        wanted: Option<Arc<BlockMeta>>,
    ) -> Option<BlockTask> {
        if self.is_busy {
            return None;
        }
        if std::mem::replace(&mut self.ring_hash, s.view.ring_hash()) != s.view.ring_hash() {
            *self = Self { ring_hash: self.ring_hash, ..Self::default() };
        }
        self.failed.retain(|id, _| s.catalogue.blocks().contains_key(id));
        let (meta, is_expected) = match wanted.filter(|meta| self.may_try(meta, s)) {
            Some(meta) => (meta, false),
            None => self.next_in_ledger(ledger, s)?,
        };
        self.is_busy = true;
        Some(BlockTask { meta, is_expected, revision: ledger.revision(), begun: s.now })
    }

    fn may_try(&self, meta: &BlockMeta, s: &Situation<'_>) -> bool {
        self.failed.get(&meta.ulid).is_none_or(|(next, _)| *next <= s.now)
    }

    fn next_in_ledger(&self, ledger: &Ledger, s: &Situation<'_>) -> Option<(Arc<BlockMeta>, bool)> {
        let nodes = receivers(s.view);
        let stays =
            s.view.local_member().is_some_and(|me| me.is_ready() && me.record.departure.takes_copies());
        if !s.has_own_bucket || !stays || nodes.is_empty() {
            return None;
        }
        let mut holders = s.view.peers().filter(|m| m.record.may_hold_from().is_some());
        let are_all_here = holders.all(|m| nodes.iter().any(|node| node.name == m.name));
        let is_calm = s.shares && are_all_here && self.rest_until <= s.now;
        let declared = ledger.declared().node;
        let is_due = |(meta, copies): &(&Arc<BlockMeta>, BlockCopies)| match copies {
            BlockCopies::Unreplicated => true,
            // A declared range asks for its blocks itself.
            BlockCopies::Expected => is_calm && !declared.iter().any(|r| meta.overlaps(r.from, r.until)),
            BlockCopies::Compared => false,
        };
        let due = ledger.blocks().held().filter(is_due).filter(|(meta, _)| self.may_try(meta, s));
        let (meta, copies) = due.min_by_key(|(meta, copies)| (*copies, std::cmp::Reverse(meta.max_time)))?;
        Some((meta.clone(), copies == BlockCopies::Expected))
    }

    pub fn done(&mut self, ledger: &mut Ledger, task: &BlockTask, outcome: BlockOutcome, now: Duration) {
        self.is_busy = false;
        let id = task.meta.ulid;
        if task.is_expected {
            self.rest_until = now + now.saturating_sub(task.begun) * REST_SHARE;
        }
        if let BlockOutcome::Compared { is_zone_safe } = outcome {
            self.failed.remove(&id);
            return ledger.apply(Event::BlockCompared {
                meta: &task.meta,
                revision: task.revision,
                is_zone_safe,
            });
        }
        let (next, pauses) = self.failed.entry(id).or_insert((now, RETRY));
        *next = now + pauses.next_whole_pause();
        if outcome == BlockOutcome::Undecided {
            // The other blocks would meet the same node.
            self.rest_until = self.rest_until.max(*next);
        }
        if !task.is_expected {
            // From now on it has an entry of its own, and no longer holds up the older blocks of its range.
            ledger.apply(Event::BlockDiffers(id));
        }
    }
}
