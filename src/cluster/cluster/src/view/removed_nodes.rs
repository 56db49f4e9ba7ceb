//! Nodes, and disks of nodes, that never come back.
//!
//! Usually one absent node takes nothing away, because a second node has its data. Nodes that are removed for good
//! would add up: with two of them, some data could have no copy. So every node takes over the time range of a removed
//! one: it declares that it may be the only one that still holds its data of that range (`unreplicated`), and copies it
//! to another node. From then on it no longer counts the removed node. It lists the removed node in gossip, so that
//! nodes which are down now, or join later, do the same. Until a node lists it, the others treat that node as if it had
//! declared the range.
//!
//! Pure except for loading and saving. Bounds: `REMOVED_MAX` removed nodes, the latest ones; 14 days.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use koios_model::BlockId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::error::ClusterError;
use crate::gossip::gossip_keys::{NodeRecord, TimeRange};
use crate::join::identity::replace_file;
use crate::join::peer_book::PEER_AGE_MS_MAX;
use crate::ownership::replica_placement::RING_GRACE_MS;
use crate::view::cluster_view::{ClusterView, Liveness, Member};

/// Maximum number of removed nodes that a node lists. Their text fits into one gossip value.
pub const REMOVED_MAX: usize = 8;
const SECOND_MS: i64 = 1000;
/// How much the times of one loss may differ between nodes. What a node may have held is published with more slack.
const SLACK_MS: i64 = 600_000;
/// A node that is dead for this long is removed in any case, a day before the peer books drop it. Milliseconds.
const DEAD_MS_MAX: i64 = PEER_AGE_MS_MAX - 86_400_000;
/// How long a lost disk waits for missing nodes, whose data would be copied in vain. Milliseconds.
const DISK_WAIT_MS: i64 = 600_000;
const FILE: &str = "removed.json";

/// A node that the cluster has given up for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    /// Hash of its name, 48 bits.
    pub key: u64,
    /// Its last generation. A process with a higher one is another start of the node and is welcome.
    pub generation: u64,
    /// First time of the data that it had, milliseconds, rounded down to seconds.
    pub from: i64,
    /// Last time of that data, rounded up to seconds.
    pub until: i64,
}

/// Single copies that a node still has to copy to another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyBacklog {
    /// Bytes of blocks.
    pub bytes: u64,
    /// Estimated time until all of it has a second copy, seconds.
    pub seconds: u64,
}

impl CopyBacklog {
    /// An estimate for `bytes` at a rate, with two significant digits, so that the published value rarely changes.
    pub fn estimate(bytes: u64, bytes_per_second: u64) -> Self {
        let unit = 10u64.pow(bytes.checked_ilog10().unwrap_or(0).saturating_sub(1));
        let bytes = bytes.div_ceil(unit).saturating_mul(unit);
        Self { bytes, seconds: bytes / bytes_per_second.max(1) + 1 }
    }
}

/// Second copies that a node has uploaded to its shared bucket. They count only for nodes that see them there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadedCopies {
    /// The block that was uploaded last.
    pub last: BlockId,
    /// Covers the times of all of them.
    pub range: TimeRange,
}

/// What a node publishes about data with one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyRecord {
    /// Removed nodes whose time range this node has taken over.
    pub removed: Vec<RemovedNode>,
    /// What it copies now; `None` when it copies nothing.
    pub backlog: Option<CopyBacklog>,
    /// What this process has copied to its shared bucket.
    pub uploaded: Option<UploadedCopies>,
}

fn name_key(name: &str) -> u64 {
    xxh64(name.as_bytes(), 0) >> 16
}

impl RemovedNode {
    /// A node that is down and will not return.
    pub fn from_dead(m: &Member, now_ms: i64) -> Self {
        let last = match m.liveness {
            Liveness::Dead { since } => since.saturating_add(RING_GRACE_MS).min(now_ms),
            Liveness::Alive => now_ms,
        };
        let range = TimeRange { from: m.record.may_hold_from().unwrap_or(last), until: last };
        Self::new(&m.name, m.generation, range)
    }

    /// The processes on earlier disks of a node that runs again; `None` when it has lost nothing.
    pub fn from_lost_disk(m: &Member) -> Option<Self> {
        let lost = &m.record.head.lost;
        let range = TimeRange {
            from: lost.iter().map(|r| r.from).min()?,
            until: lost.iter().map(|r| r.until).max()?,
        };
        Some(Self::new(&m.name, m.record.born.saturating_sub(1), range))
    }

    fn new(name: &str, generation: u64, range: TimeRange) -> Self {
        let from = range.from.max(0) / SECOND_MS * SECOND_MS;
        let until =
            range.until.clamp(0, i64::MAX - SECOND_MS).saturating_add(SECOND_MS - 1) / SECOND_MS * SECOND_MS;
        Self { key: name_key(name), generation, from, until }
    }

    /// The time of its data.
    pub fn range(&self) -> TimeRange {
        TimeRange { from: self.from, until: self.until }
    }

    /// Whether this is the node `m`, in a process that was removed.
    pub fn is(&self, m: &Member) -> bool {
        self.is_process(&m.name, m.generation)
    }

    /// Whether this is a process of the node `name` with this generation.
    pub fn is_process(&self, name: &str, generation: u64) -> bool {
        self.is_named(name) && generation <= self.generation
    }

    /// Whether the removed node had this name.
    pub fn is_named(&self, name: &str) -> bool {
        self.key == name_key(name)
    }

    /// Whether both are the same removal. Nodes may have recorded slightly different times.
    fn is_same(&self, other: &Self) -> bool {
        let is_near = self.until.abs_diff(other.until) <= SLACK_MS.unsigned_abs();
        (self.key, self.generation) == (other.key, other.generation) && is_near
    }

    /// Whether this covers all that the node has lost.
    fn covers_losses(&self, name: &str, record: &NodeRecord) -> bool {
        let covers =
            |r: &TimeRange| self.from - SLACK_MS <= r.from.max(0) && r.until - SLACK_MS <= self.until;
        let is_disk = self.is_named(name) && self.generation >= record.born.saturating_sub(1);
        is_disk && record.head.lost.iter().all(covers)
    }
}

impl CopyRecord {
    /// The value in gossip.
    pub fn to_text(&self) -> String {
        let node = |r: &RemovedNode| {
            format!("{:x}.{:x}.{:x}.{:x}", r.key, r.generation, r.from / SECOND_MS, r.until / SECOND_MS)
        };
        let removed: Vec<String> = self.removed.iter().take(REMOVED_MAX).map(node).collect();
        let backlog = self.backlog.map_or_else(String::new, |b| format!("{}.{}", b.bytes, b.seconds));
        let uploaded = self.uploaded.map(|u| format!("|{}.{:x}.{:x}", u.last, u.range.from, u.range.until));
        format!("1|{}|{backlog}{}", removed.join(","), uploaded.unwrap_or_default())
    }

    /// Records that `block` is in the shared bucket as a copy of `range`.
    pub fn add_upload(&mut self, block: BlockId, range: TimeRange) {
        let before = self.uploaded.map_or(range, |u| u.range);
        let range = TimeRange { from: before.from.min(range.from), until: before.until.max(range.until) };
        self.uploaded = Some(UploadedCopies { last: block, range });
    }

    /// Parses the fields after the version. Ignores entries that it does not understand.
    pub fn from_fields(fields: &[&str]) -> Self {
        let node = |text: &str| {
            let mut numbers = text.split('.').map(|n| u64::from_str_radix(n, 16).ok());
            let mut next = || numbers.next().flatten();
            let (key, generation) = (next()?, next()?);
            let mut time = || i64::try_from(next()?).ok()?.checked_mul(SECOND_MS);
            Some(RemovedNode { key, generation, from: time()?, until: time()? })
        };
        let removed = fields.first().into_iter().flat_map(|f| f.split(',')).filter_map(node);
        let backlog = fields.get(1).and_then(|f| f.split_once('.')).and_then(|(bytes, seconds)| {
            Some(CopyBacklog { bytes: bytes.parse().ok()?, seconds: seconds.parse().ok()? })
        });
        let uploaded = fields.get(2).and_then(|f| {
            let mut parts = f.split('.');
            let last = parts.next()?.parse().ok()?;
            // Negative times are written in two's complement.
            let mut time = || u64::from_str_radix(parts.next()?, 16).ok().map(|t| t as i64);
            Some(UploadedCopies { last, range: TimeRange { from: time()?, until: time()? } })
        });
        Self { removed: removed.take(REMOVED_MAX).collect(), backlog, uploaded }
    }
}

/// Whether the node with this record has taken over the time of a removed one.
pub(crate) fn lists(holder: &NodeRecord, removed: &RemovedNode) -> bool {
    holder.copies.iter().flat_map(|c| &c.removed).any(|r| r.is_same(removed))
}

/// Whether `holder` has taken over all that the node with this name and record has lost.
pub fn has_taken_over(holder: &NodeRecord, name: &str, record: &NodeRecord) -> bool {
    record.head.lost.is_empty()
        || holder.copies.iter().flat_map(|c| &c.removed).any(|r| r.covers_losses(name, record))
}

/// The removed nodes stored in `dir`. Without a readable file there are none; peers list them again.
pub fn load(dir: &Path) -> Vec<RemovedNode> {
    crate::state_file::read(&dir.join(FILE)).unwrap_or_default()
}

/// Stores the removed nodes in `dir`.
///
/// # Errors
/// When the file cannot be written.
pub fn save(dir: &Path, removed: &[RemovedNode]) -> Result<(), ClusterError> {
    replace_file(&dir.join(FILE), &serde_json::to_string(removed).unwrap_or_default())
}

/// Adds `new` to the removed nodes, without those that are too old or too many. Returns whether it is listed now and
/// was not before.
pub fn add(list: &mut Vec<RemovedNode>, new: RemovedNode, now_ms: i64) -> bool {
    if list.iter().any(|r| r.is_same(&new)) {
        return false;
    }
    list.push(new);
    list.retain(|r| now_ms - r.until < PEER_AGE_MS_MAX);
    list.sort_by_key(|r| (std::cmp::Reverse(r.until), r.key, r.generation));
    list.truncate(REMOVED_MAX);
    list.contains(&new)
}

/// Removed nodes that others list and this node does not, except for those that this node sees alive.
pub fn listed_by_others(view: &ClusterView, own: &[RemovedNode], now_ms: i64) -> Vec<RemovedNode> {
    let mut all = own.to_vec();
    let others = view.living_peers();
    let listed = others.flat_map(|m| m.record.copies.iter().flat_map(|c| &c.removed));
    let unlisted = listed.filter(|r| !own.iter().any(|listed| listed.is_same(r)));
    unlisted.filter(|r| !is_alive(view, r) && add(&mut all, **r, now_ms)).copied().collect()
}

/// Whether a removed process is alive after all, for example behind a partition that has ended.
pub fn is_alive(view: &ClusterView, removed: &RemovedNode) -> bool {
    view.members.values().any(|m| m.is_alive() && removed.is(m))
}

/// Removals that this node should begin by itself: lost disks, and dead nodes after `after_ms` if others have all their data.
/// Neither waits until its record expires, because nobody would make new copies then. `dead_ms_max`: see `ClockVerdict`.
pub fn due(
    view: &ClusterView,
    own: &[RemovedNode],
    now_ms: i64,
    after_ms: i64,
    dead_ms_max: i64,
) -> Vec<RemovedNode> {
    let holders = || view.members.values().filter(|m| m.record.may_hold_from().is_some());
    if view.local_member().is_none_or(|me| !me.is_ready()) {
        return Vec::new();
    }
    let are_all_ready = holders().all(|m| m.is_ready());
    let has_waited =
        |r: &RemovedNode| now_ms - r.until.max((r.generation / 1_000_000) as i64) >= DISK_WAIT_MS;
    let lost = view.members.values().filter(|m| !own.iter().any(|r| r.covers_losses(&m.name, &m.record)));
    let lost = lost.filter_map(|m| RemovedNode::from_lost_disk(m)).filter(|r| are_all_ready || has_waited(r));
    let dead_for = |m: &Member, ms| matches!(m.liveness, Liveness::Dead { since } if dead_ms_max.min(now_ms - since) >= ms);
    let is_first = view.members.values().find(|m| m.is_ready()).is_some_and(|m| m.name == view.me);
    let dead = holders()
        .filter(|m| dead_for(m, DEAD_MS_MAX) || is_first && dead_for(m, after_ms) && is_covered(view, m));
    let due = lost.chain(dead.map(|m| RemovedNode::from_dead(m, now_ms)));
    // One that does not fit into the list would be taken over again and again.
    due.filter(|r| add(&mut own.to_vec(), *r, now_ms)).collect()
}

/// Whether ready nodes have all that a dead one had.
fn is_covered(view: &ClusterView, dead: &Member) -> bool {
    let has_its_part = |m: &Arc<Member>| {
        (m.is_ready() || m.record.may_hold_from().is_none())
            && has_taken_over(&dead.record, &m.name, &m.record)
    };
    dead.record.head.unreplicated.is_empty()
        && dead.record.head.lost_unreplicated.is_empty()
        && view.members.values().filter(|m| m.name != dead.name).all(has_its_part)
        && view.unserved_buckets(&|_| false).is_empty()
}

/// Applies the removed nodes that this node lists to the members of its view.
pub fn apply(own: &[RemovedNode], members: &mut BTreeMap<String, Arc<Member>>, me: &str) {
    if own.is_empty() {
        return;
    }
    members.retain(|_, m| m.is_alive() || !own.iter().any(|r| r.is(m)));
    let taken_over: Vec<String> = members
        .values()
        .filter(|m| !m.record.head.lost.is_empty())
        .filter(|m| {
            let removal = own.iter().find(|r| r.covers_losses(&m.name, &m.record));
            let others =
                || members.values().filter(|o| o.name != m.name && o.record.may_hold_from().is_some());
            removal.is_some_and(|r| others().all(|o| lists(&o.record, r)))
        })
        .map(|m| m.name.clone())
        .collect();
    for (name, m) in members.iter_mut() {
        let untold: Vec<TimeRange> = own
            .iter()
            .filter(|r| !r.is_named(name) && name != me && !lists(&m.record, r))
            .map(RemovedNode::range)
            .collect();
        if !untold.is_empty() && m.record.may_hold_from().is_some() {
            let head = &mut Arc::make_mut(m).record.head;
            head.unreplicated.extend(untold);
            head.unreplicated = TimeRange::merged(std::mem::take(&mut head.unreplicated));
        }
        if taken_over.contains(name) {
            // The others answer for the rest, alone if need be. What had no replica stays lost.
            let head = &mut Arc::make_mut(m).record.head;
            head.lost = head.lost_unreplicated.clone();
        }
    }
}

#[cfg(test)]
mod tests;
