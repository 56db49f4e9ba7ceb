//! Deletions of series that a node knows, and how far it has come with each.
//!
//! It is a shared document, so that a node that was away applies what it missed. Pure.
//! Bounds: 30 days, 1,000 deletions, 1 MiB. To make room, only deletions that every node has applied are forgotten;
//! otherwise the new one is refused. A node that is away for more than 30 days brings deleted series back.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::document::{Document, digest};
use serde::{Deserialize, Serialize};

/// How long a deletion is known, milliseconds. Longer than peers remember a dead node.
pub const KEPT_MS: i64 = 30 * 86_400_000;
/// No copy of a block takes longer, milliseconds.
const COPY_MS: i64 = 86_400_000;
/// Maximum number of deletions.
pub const DELETIONS_MAX: usize = 1000;
/// Maximum size of all selectors together, bytes. A single deletion may be larger.
pub const BYTES_MAX: usize = 1 << 20;

/// A deletion, as all nodes know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDeletion {
    /// The same on all nodes.
    pub id: String,
    /// When it was requested, milliseconds.
    pub at: i64,
    /// Selectors of the series; one must match.
    #[serde(rename = "match")]
    pub selectors: Vec<String>,
    /// First deleted time, milliseconds.
    pub mint: i64,
    /// Last deleted time, milliseconds.
    pub maxt: i64,
    /// Set if samples of this range get other labels. `selectors` is empty then, so that no version deletes anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<KnownRewrite>,
}

/// A change of the labels of stored series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRewrite {
    /// Selectors of the series; one must match.
    pub selectors: Vec<String>,
    /// A list of relabel rules, as YAML.
    pub rules: String,
    /// The external labels of the cluster, which the rules see.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub external_labels: BTreeMap<String, String>,
    /// Set if the entry takes back the change with this id. `selectors` is empty then, so that no version rewrites anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
}

impl KnownDeletion {
    /// The id of the change that this entry takes back.
    pub fn undoes(&self) -> Option<&str> {
        self.rewrite.as_ref()?.undoes.as_deref()
    }

    /// Size of the selectors.
    pub fn bytes(&self) -> usize {
        let of_rewrite =
            self.rewrite.iter().flat_map(|rewrite| rewrite.selectors.iter().chain([&rewrite.rules]));
        self.selectors.iter().chain(of_rewrite).map(String::len).sum()
    }
}

/// A deletion on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionEntry {
    /// What is deleted.
    #[serde(flatten)]
    pub deletion: KnownDeletion,
    /// Whether this node has applied it.
    pub done: bool,
    /// When the request reached this node, by its own clock in milliseconds. `None` if it missed the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received_ms: Option<i64>,
    /// Set when the head is done: the source blocks from which the samples are still to be deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocks: Option<BTreeSet<String>>,
    /// Whether it was added by this process.
    #[serde(skip)]
    is_recent: bool,
}

impl DeletionEntry {
    /// A deletion that this node has not begun.
    pub fn new(deletion: KnownDeletion, received_ms: Option<i64>) -> Self {
        Self { deletion, done: false, received_ms, blocks: None, is_recent: true }
    }

    /// Last deleted time on this node, milliseconds. If it begins late, samples with a newer timestamp than the request
    /// stay, because a block does not tell when they arrived.
    pub fn maxt(&self) -> i64 {
        let is_on_time = self.received_ms.is_some() && (self.is_recent || self.blocks.is_some());
        self.deletion.maxt.min(if is_on_time { i64::MAX } else { self.deletion.at })
    }
}

/// The deletions that a node has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedDeletions {
    /// Those that it still knows.
    pub ids: BTreeSet<String>,
    /// And all that were requested until this time, milliseconds.
    pub until_ms: i64,
}

/// What peers compare to see whether two logs have the same deletions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    count: usize,
    newest: Option<String>,
    /// Of all ids. Two sides of a partition may have as many deletions, and the same newest one.
    #[serde(default)]
    digest: u64,
}

/// The deletions that a node knows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeletionLog {
    /// Deletions until this time were applied by all nodes, and are not taken from their lists again. Milliseconds.
    forgotten_until_ms: i64,
    /// By time of the request.
    entries: Vec<DeletionEntry>,
    /// When the storage of the node was first used: earlier deletions find no data here. Milliseconds.
    #[serde(skip)]
    born_ms: i64,
}

impl Document for DeletionLog {
    const FILE: &'static str = "cluster/deletion-log.json";
    const REPORT: &'static str = "deletions";
    const CALL: &'static str = "deletions";
    type Shared = Vec<KnownDeletion>;
    type Summary = LogSummary;
    type Request = LogSummary;

    fn shared(&self) -> Self::Shared {
        self.all().cloned().collect()
    }

    fn summary(&self) -> LogSummary {
        let ids = Vec::from_iter(self.all().map(|d| &d.id));
        LogSummary { count: ids.len(), newest: ids.last().copied().cloned(), digest: digest(&ids) }
    }

    fn merge(&mut self, other: Self::Shared, now_ms: i64) -> bool {
        let (before, oldest_ms) = (self.entries.len(), self.forgotten_until_ms.max(now_ms - KEPT_MS));
        // An entry without content must not take the place of the rewrite with its id.
        for deletion in other.into_iter().filter(|d| d.at > oldest_ms && d.bytes() > 0) {
            let done = deletion.at < self.born_ms;
            self.insert(DeletionEntry { done, ..DeletionEntry::new(deletion, None) });
        }
        self.entries.len() > before
    }

    /// Counts from the newest deletion, so that the clock of this node alone makes it forget nothing.
    fn limit(&mut self, now_ms: i64) -> bool {
        let (before, newest_ms) = (self.entries.len(), self.entries.last().map_or(0, |e| e.deletion.at));
        self.expire(newest_ms.min(now_ms));
        self.entries.len() < before
    }
}

impl DeletionLog {
    /// The same log on a node whose storage was first used at this time, milliseconds.
    pub fn born_at(self, born_ms: i64) -> Self {
        Self { born_ms, ..self }
    }

    fn insert(&mut self, entry: DeletionEntry) {
        let order = |e: &DeletionEntry| (e.deletion.at, e.deletion.id.clone());
        match self.entries.binary_search_by_key(&order(&entry), order) {
            // The list of a peer was faster than the request, which still has to reach a shared bucket.
            Ok(at) if entry.received_ms.is_some() && self.entries[at].received_ms.is_none() => {
                self.entries[at] = entry
            }
            Ok(_) => {}
            Err(at) => self.entries.insert(at, entry),
        }
    }

    fn expire(&mut self, now_ms: i64) {
        self.entries.retain(|e| !e.done || now_ms - e.deletion.at < KEPT_MS);
    }

    /// Forgets the oldest deletions up to `settled_until_ms` while `new` does not fit. Returns whether it fits.
    fn make_room(&mut self, new: &KnownDeletion, settled_until_ms: i64) -> bool {
        self.expire(new.at);
        let mut bytes = new.bytes() + self.entries.iter().map(|e| e.deletion.bytes()).sum::<usize>();
        while !self.entries.is_empty() && (self.entries.len() >= DELETIONS_MAX || bytes > BYTES_MAX) {
            if !self.entries[0].done || self.entries[0].deletion.at > settled_until_ms {
                return false;
            }
            let oldest = self.entries.remove(0).deletion;
            (bytes, self.forgotten_until_ms) =
                (bytes - oldest.bytes(), self.forgotten_until_ms.max(oldest.at));
        }
        true
    }

    /// The time until which this node and all `peers` have applied every deletion, milliseconds.
    pub fn settled_until(&self, peers: &[AppliedDeletions]) -> i64 {
        let is_settled = |e: &&DeletionEntry| {
            e.done && peers.iter().all(|p| e.deletion.at <= p.until_ms || p.ids.contains(&e.deletion.id))
        };
        let open = self.entries.iter().find(|e| !is_settled(e));
        open.map_or(self.all().last().map_or(0, |d| d.at), |e| e.deletion.at - 1)
    }

    /// Whether a new deletion can be remembered without forgetting one that a node still needs.
    pub fn has_room(&self, new: &KnownDeletion, settled_until_ms: i64) -> bool {
        self.clone().make_room(new, settled_until_ms)
    }

    /// Whether a tenant's deletions that a node still needs leave as much room to the other tenants as they take.
    pub fn has_share(
        &self,
        new: &KnownDeletion,
        settled_until_ms: i64,
        is_own: impl Fn(&KnownDeletion) -> bool,
    ) -> bool {
        let needed = || self.entries.iter().map(|e| &e.deletion).filter(|d| d.at > settled_until_ms);
        let size = |d: &KnownDeletion| d.bytes().max(BYTES_MAX / DELETIONS_MAX) as u64;
        let (own, all): (u64, u64) =
            (needed().filter(|d| is_own(d)).map(size).sum(), needed().map(size).sum());
        koios_tenant::is_within_share(own + size(new), all + size(new), BYTES_MAX as u64)
    }

    /// Adds a deletion that was just requested. The node that accepted it has checked `has_room`. Returns true.
    pub fn begin(&mut self, entry: &DeletionEntry, settled_until_ms: i64) -> bool {
        self.make_room(&entry.deletion, settled_until_ms);
        self.insert(entry.clone());
        true
    }

    /// Notes that the head is done, and which source blocks remain. Returns whether the deletion is known.
    pub fn set_blocks(&mut self, id: &str, blocks: BTreeSet<String>) -> bool {
        self.change_entry(id, |entry| entry.blocks = Some(blocks))
    }

    /// Notes that the blocks of a deletion could not be listed at its time (`DeletionEntry::maxt`).
    pub fn set_late(&mut self, id: &str) -> bool {
        self.change_entry(id, |entry| entry.is_recent = false)
    }

    /// Notes that this node has applied a deletion.
    pub fn finish(&mut self, id: &str) -> bool {
        self.change_entry(id, |entry| (entry.done, entry.blocks) = (true, None))
    }

    /// The deletions that a block lacks whose sender had `applied` only some when it read the block. Those that the sender
    /// may have forgotten by their age are left out.
    pub fn missed_by_copy(&self, applied: &BTreeSet<String>, now_ms: i64) -> Vec<KnownDeletion> {
        self.all().filter(|d| !applied.contains(&d.id) && now_ms - d.at < COPY_MS).cloned().collect()
    }

    /// The deletions that this node has applied.
    pub fn applied(&self) -> AppliedDeletions {
        let ids = self.entries.iter().filter(|e| e.done).map(|e| e.deletion.id.clone()).collect();
        AppliedDeletions { ids, until_ms: self.forgotten_until_ms }
    }

    /// Deletions that this node has not applied yet, oldest first.
    pub fn unfinished(&self) -> Vec<DeletionEntry> {
        self.entries.iter().filter(|e| !e.done).cloned().collect()
    }

    /// All deletions, oldest first.
    pub fn all(&self) -> impl Iterator<Item = &KnownDeletion> {
        self.entries.iter().map(|e| &e.deletion)
    }

    fn change_entry(&mut self, id: &str, change: impl FnOnce(&mut DeletionEntry)) -> bool {
        self.entries.iter_mut().find(|e| e.deletion.id == id).map(change).is_some()
    }
}

#[cfg(test)]
mod tests;
