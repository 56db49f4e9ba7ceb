//! The targets of a node as it tells them to its peers: digests, versions and the time at which each begins.
//!
//! A list has parts, and only those travel that the caller lacks. Equal parts of several lists are in memory once.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::{TargetEnd, Version};

/// With 100,000 targets, one that changes has 25 others travel with it.
const PARTS: u64 = 4_096;

/// What tells whether two targets are the same, or may not be scraped both. It reveals neither labels nor URLs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TargetMark {
    /// `Target::key`.
    pub key: u64,
    /// Digest of the settings that change its series or their times, and not its key.
    pub form: u64,
    /// Digest of its labels.
    pub labels: u64,
    /// Digest of its URL, and of its machine if that is a loopback address.
    pub url: u64,
    /// The same with its label `instance`.
    pub url_and_instance: u64,
    /// Milliseconds.
    pub interval_ms: i64,
    /// Milliseconds.
    pub timeout_ms: i64,
    /// Whether its series may have other labels than the target.
    pub honors_labels: bool,
    /// Whether each machine has its own source, so that one address may mean another target on each.
    pub has_local_source: bool,
    /// Of its job.
    pub job: Version,
    /// Of its target file.
    pub file: Option<Version>,
}

impl TargetMark {
    /// Equal if two nodes would store the same.
    pub(crate) fn id(&self) -> u64 {
        self.key ^ self.form
    }

    /// The job counts first. Otherwise a target file that changes during a rollout would bring the old settings back.
    pub(crate) fn rank(&self) -> (i64, i64) {
        (self.job.rank, self.file.map_or(0, |file| file.rank))
    }

    /// The versions that it has come from.
    pub fn versions(&self) -> impl Iterator<Item = Version> {
        std::iter::once(self.job).chain(self.file)
    }
}

/// A target in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ListEntry {
    /// Which one.
    pub mark: TargetMark,
    /// It is scraped after this time, until one with its URL or its labels begins later. `None` while it is left out. Unix
    /// milliseconds.
    pub begin_ms: Option<i64>,
    /// False for one that the node no longer has, and scrapes only until another one begins.
    pub is_wanted: bool,
    /// Whether no peer scrapes it, and one has a target with its URL or its labels instead.
    pub is_alone: bool,
    /// The end of such a target. Like `is_alone`, it is for the next process of the node.
    pub end: Option<TargetEnd>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ListPart {
    number: u64,
    digest: u64,
    /// By id.
    entries: Vec<ListEntry>,
}

/// The targets of one node.
#[derive(Debug, Default)]
pub struct TargetList {
    parts: BTreeMap<u64, Arc<ListPart>>,
    digest: u64,
}

/// A list for a node that has some of its parts.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListChanges {
    /// The digests of these.
    kept: Vec<u64>,
    new: Vec<Arc<ListPart>>,
}

impl TargetList {
    /// The entries must be in the order of their ids.
    pub(crate) fn new(entries: impl Iterator<Item = ListEntry>, last: &Self) -> Self {
        let mut parts = BTreeMap::<u64, Vec<ListEntry>>::new();
        entries.for_each(|entry| parts.entry(entry.mark.id() % PARTS).or_default().push(entry));
        Self::of_parts(parts.into_iter().map(|(number, mut entries)| {
            last.parts.get(&number).filter(|part| part.entries == entries).cloned().unwrap_or_else(|| {
                let mut hasher = Xxh3::new();
                entries.hash(&mut hasher);
                entries.shrink_to_fit();
                Arc::new(ListPart { number, digest: hasher.finish(), entries })
            })
        }))
    }

    fn of_parts(parts: impl Iterator<Item = Arc<ListPart>>) -> Self {
        let parts = BTreeMap::from_iter(parts.map(|part| (part.number, part)));
        Self { digest: parts.values().fold(0, |sum, part| sum.wrapping_add(part.digest)), parts }
    }

    /// Equal for equal lists.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// All targets.
    pub fn entries(&self) -> impl Iterator<Item = &ListEntry> {
        self.parts.values().flat_map(|part| &part.entries)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&ListEntry> {
        let entries = &self.parts.get(&(id % PARTS))?.entries;
        entries.binary_search_by_key(&id, |entry| entry.mark.id()).ok().map(|position| &entries[position])
    }

    /// The entries that `other` lacks, and some that it has.
    pub(crate) fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a ListEntry> {
        let differs =
            |part: &&Arc<ListPart>| other.parts.get(&part.number).is_none_or(|p| p.digest != part.digest);
        self.parts.values().filter(differs).flat_map(|part| &part.entries)
    }

    /// The request of a node that has these lists.
    pub fn request(known: &[Arc<Self>]) -> HashSet<u64> {
        known.iter().flat_map(|list| list.parts.values()).map(|part| part.digest).collect()
    }

    /// The response to a `request`.
    pub fn changes(&self, request: &HashSet<u64>) -> ListChanges {
        let (kept, new): (Vec<_>, _) =
            self.parts.values().cloned().partition(|part| request.contains(&part.digest));
        ListChanges { kept: kept.iter().map(|part| part.digest).collect(), new }
    }
}

impl ListChanges {
    /// The list of the peer. `None` if it was not asked with these lists.
    pub fn apply(self, known: &[Arc<TargetList>]) -> Option<TargetList> {
        let known: HashMap<_, _> =
            known.iter().flat_map(|list| list.parts.values()).map(|part| (part.digest, part)).collect();
        let kept: Option<Vec<_>> =
            self.kept.iter().map(|digest| known.get(digest).copied().cloned()).collect();
        Some(TargetList::of_parts(kept?.into_iter().chain(self.new)))
    }
}
