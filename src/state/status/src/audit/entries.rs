//! The entries that a node has, and the rules by which they are added, counted, compared and dropped. Pure.
//!
//! What is kept depends only on the entries and the time, so nodes that have exchanged theirs have the same ones.
//!
//! Bounds: `KEPT_MS`, and for each action `CHANGES_MAX` entries, and `ATTEMPTS_MAX` failed and as many refused ones. So
//! nothing that is frequent or open to strangers pushes out something else. A node begins at most `REFUSALS_PER_MINUTE`
//! refused entries of an action, and counts further attempts in one entry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh64::xxh64;

use super::entry::{AuditEntry, AuditFilter, AuditList, AuditResult};

const MINUTE_MS: i64 = 60_000;
const KEPT_MS: i64 = 365 * 24 * 60 * MINUTE_MS;
const CHANGES_MAX: usize = 1000;
const ATTEMPTS_MAX: usize = 200;
const REFUSALS_PER_MINUTE: u32 = 10;
/// A repetition is counted in an entry that was changed and begun no longer ago than this, milliseconds.
const REPEAT_PAUSE_MS: i64 = 5 * MINUTE_MS;
const REPEAT_MS: i64 = 60 * MINUTE_MS;
/// Nodes compare their entries in this many groups, and send only the groups that differ.
const GROUPS: usize = 64;
/// `who` of the entry that counts the refusals beyond the rate.
const OTHERS: &str = "others";

/// See the module documentation.
#[derive(Default)]
pub(super) struct AuditEntries {
    by_id: BTreeMap<String, AuditEntry>,
    /// The ids of those that the file has not in their present form.
    unsaved: BTreeSet<String>,
    /// The ids of this process's entries that count repetitions, by `repeat_key`.
    repeated: BTreeMap<u64, String>,
    /// For each action, the minute of its last refusal and the entries begun in it.
    refusals: BTreeMap<String, (i64, u32)>,
    /// Name of this node, the beginning of its ids, and the number of the last one.
    node: String,
    process: String,
    last_id: u64,
}

fn group(id: &str) -> usize {
    (xxh64(id.as_bytes(), 0) % GROUPS as u64) as usize
}

/// What the repetitions of an entry have in common. The steps of one run fail for different reasons.
fn repeat_key(entry: &AuditEntry, is_step: bool) -> u64 {
    let AuditEntry { who, address, tenant, action, what, result, .. } = entry;
    let why = if is_step { "" } else { &entry.why };
    xxh64([who, address, tenant, action, what, result.as_str(), why].join("\n").as_bytes(), 0)
}

fn counts_repeats(entry: &AuditEntry, now_ms: i64) -> bool {
    now_ms - entry.until <= REPEAT_PAUSE_MS && (0..=REPEAT_MS).contains(&(now_ms - entry.at))
}

impl AuditEntries {
    /// Those of a process, which has read `saved` from its file.
    pub(super) fn new(node: &str, generation: u64, saved: Vec<AuditEntry>) -> Self {
        let process = format!("{node}/{generation}");
        let mut entries = Self { node: node.to_owned(), process, ..Self::default() };
        entries.merge(saved);
        entries.unsaved.clear();
        entries
    }

    /// Adds an entry of this node, replaces the one with its id, or counts it in an equal one. Only steps of a longer run,
    /// failures and refusals are counted. Returns the entry as it is kept.
    pub(super) fn record(&mut self, mut entry: AuditEntry, is_step: bool, now_ms: i64) -> AuditEntry {
        if let Some(begun) = self.by_id.get(&entry.id) {
            let (revision, at, node) = (begun.revision + 1, begun.at, begun.node.clone());
            return self.put(AuditEntry { revision, at, until: now_ms, count: 1, node, ..entry });
        }
        let is_counted = is_step || matches!(entry.result, AuditResult::Failed | AuditResult::Refused);
        let key = is_counted.then(|| repeat_key(&entry, is_step));
        let first = key.and_then(|key| self.by_id.get(self.repeated.get(&key)?));
        if let Some(first) = first.filter(|first| counts_repeats(first, now_ms)) {
            let series = first.series.into_iter().chain(entry.series).reduce(u64::saturating_add);
            let (revision, count) = (first.revision + 1, first.count + 1);
            return self.put(AuditEntry { revision, until: now_ms, count, series, ..first.clone() });
        }
        if entry.result == AuditResult::Refused && !is_step && !self.admits_refusal(&entry.action, now_ms) {
            let (action, result) = (entry.action, entry.result);
            let why = "too many different attempts to list each".to_owned();
            let others = AuditEntry { who: OTHERS.to_owned(), action, result, why, ..AuditEntry::default() };
            return self.record(others, true, now_ms);
        }
        self.last_id += 1;
        // With leading zeros, so that the entries of one millisecond keep their order.
        entry.id = format!("{}/{:06}", self.process, self.last_id);
        self.repeated.extend(key.map(|key| (key, entry.id.clone())));
        self.put(AuditEntry {
            revision: 0,
            at: now_ms,
            until: now_ms,
            count: 1,
            node: self.node.clone(),
            ..entry
        })
    }

    fn admits_refusal(&mut self, action: &str, now_ms: i64) -> bool {
        let (minute, begun) = self.refusals.entry(action.to_owned()).or_default();
        if *minute != now_ms / MINUTE_MS {
            (*minute, *begun) = (now_ms / MINUTE_MS, 0);
        }
        *begun = begun.saturating_add(1);
        *begun <= REFUSALS_PER_MINUTE
    }

    fn put(&mut self, entry: AuditEntry) -> AuditEntry {
        self.unsaved.insert(entry.id.clone());
        self.by_id.insert(entry.id.clone(), entry.clone());
        entry
    }

    /// Adds the entries that are new or have changed. Returns whether there was one.
    pub(super) fn merge(&mut self, entries: impl IntoIterator<Item = AuditEntry>) -> bool {
        let mut has_new = false;
        for entry in entries {
            if self.by_id.get(&entry.id).is_none_or(|known| known.revision < entry.revision) {
                self.put(entry.cleaned());
                has_new = true;
            }
        }
        has_new
    }

    fn newest_first(&self) -> Vec<&AuditEntry> {
        let mut all = Vec::from_iter(self.by_id.values());
        all.sort_unstable_by_key(|&entry| Reverse((entry.at, &entry.id)));
        all
    }

    /// Drops what is beyond the bounds.
    pub(super) fn trim(&mut self, now_ms: i64) {
        let (mut counts, mut dropped) = (BTreeMap::<_, usize>::new(), Vec::new());
        for entry in self.newest_first() {
            let is_attempt = matches!(entry.result, AuditResult::Failed | AuditResult::Refused);
            let count = counts.entry((&entry.action, is_attempt.then_some(entry.result))).or_default();
            *count += 1;
            if entry.at < now_ms - KEPT_MS || *count > if is_attempt { ATTEMPTS_MAX } else { CHANGES_MAX } {
                dropped.push(entry.id.clone());
            }
        }
        for id in dropped {
            self.by_id.remove(&id);
            self.unsaved.remove(&id);
        }
        self.repeated.retain(|_, id| self.by_id.get(id).is_some_and(|entry| counts_repeats(entry, now_ms)));
    }

    /// The digest of each group.
    pub(super) fn digests(&self) -> Vec<u64> {
        let mut digests = vec![0; GROUPS];
        for (id, entry) in &self.by_id {
            // The seed 0 has chosen the group.
            digests[group(id)] ^= xxh64(id.as_bytes(), entry.revision.wrapping_add(1));
        }
        digests
    }

    /// The entries of the groups in which a peer has other digests.
    pub(super) fn differing(&self, theirs: &[u64]) -> Vec<AuditEntry> {
        let own = self.digests();
        let differs = |entry: &&AuditEntry| theirs.get(group(&entry.id)) != own.get(group(&entry.id));
        self.by_id.values().filter(differs).cloned().collect()
    }

    pub(super) fn all(&self) -> impl ExactSizeIterator<Item = &AuditEntry> {
        self.by_id.values()
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(super) fn take_unsaved(&mut self) -> Vec<AuditEntry> {
        std::mem::take(&mut self.unsaved).iter().filter_map(|id| self.by_id.get(id).cloned()).collect()
    }

    pub(super) fn list(&self, filter: &AuditFilter) -> AuditList {
        let mut found = self.newest_first();
        found.retain(|entry| filter.matches(entry));
        AuditList { total: found.len(), entries: found.into_iter().take(filter.limit).cloned().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(who: impl ToString, action: &str, result: AuditResult) -> AuditEntry {
        AuditEntry { who: who.to_string(), action: action.to_owned(), result, ..AuditEntry::default() }
    }

    fn count(entries: &AuditEntries, action: &str, result: AuditResult) -> usize {
        entries.all().filter(|entry| entry.action == action && entry.result == result).count()
    }

    #[test]
    fn nothing_frequent_pushes_out_a_deletion_but_its_age() {
        let mut entries = AuditEntries::new("a", 1, Vec::new());
        entries.record(entry("ann", "delete", AuditResult::Done), false, 0);
        for n in 1..=1500 {
            for (action, result) in [
                ("delete", AuditResult::Refused),
                ("delete", AuditResult::Failed),
                ("reload", AuditResult::Done),
            ] {
                entries.record(entry(n, action, result), false, n * MINUTE_MS);
            }
        }
        entries.trim(KEPT_MS);
        assert_eq!(count(&entries, "delete", AuditResult::Done), 1);
        assert_eq!(entries.all().len(), 1 + 2 * ATTEMPTS_MAX + CHANGES_MAX);
        assert!(entries.repeated.is_empty());
        entries.trim(KEPT_MS + 1);
        assert_eq!(count(&entries, "delete", AuditResult::Done), 0);
    }

    #[test]
    fn all_refusals_are_counted_in_a_few_entries() {
        let mut entries = AuditEntries::new("a", 1, Vec::new());
        for n in 0..5000 {
            entries.record(entry(n % 100, "request", AuditResult::Refused), false, n);
        }
        assert_eq!(entries.all().len(), REFUSALS_PER_MINUTE as usize + 1);
        assert_eq!(entries.all().map(|entry| entry.count).sum::<u64>(), 5000);
        assert_eq!(entries.record(entry("eve", "delete", AuditResult::Refused), false, 5000).who, "eve");
    }

    #[test]
    fn the_steps_of_a_run_are_one_entry() {
        let mut entries = AuditEntries::new("a", 1, Vec::new());
        let step = |series| AuditEntry { series, ..entry("ann", "restore", AuditResult::Done) };
        for (at, series) in [None, Some(3), None, Some(4)].into_iter().enumerate() {
            entries.record(step(series), true, at as i64);
        }
        let later = entries.record(step(None), true, REPEAT_PAUSE_MS + 4);
        let first = entries.all().next().unwrap();
        assert_eq!((first.count, first.series, first.until, later.count), (4, Some(7), 3, 1));
    }

    #[test]
    fn nodes_that_exchange_their_entries_have_the_same() {
        let [mut a, mut b] = ["a", "b"].map(|node| AuditEntries::new(node, 1, Vec::new()));
        let begun = a.record(entry("ann", "delete", AuditResult::Unfinished), false, 0);
        b.merge([begun.clone()]);
        a.record(AuditEntry { result: AuditResult::Done, ..begun.clone() }, false, 1);
        for at in 0..700 {
            a.record(entry("ann", "reload", AuditResult::Done), false, at);
            b.record(entry("bob", "reload", AuditResult::Done), false, at);
        }
        assert!(b.merge(a.differing(&b.digests())) && !b.merge([begun]));
        b.trim(0);
        a.merge(b.differing(&a.digests()));
        a.trim(0);
        assert!(a.all().eq(b.all()) && a.differing(&b.digests()).is_empty());
        assert_eq!(count(&b, "delete", AuditResult::Done), 1);
    }
}
