//! The versions that the jobs of a node have had. Pure.
//!
//! Two nodes have versions of the same job only if these go back to a common one. Otherwise their files differ on purpose.
//! Of related versions the one counts that a node has changed to last. Bounds: `RELATED_MAX` versions of a job, and
//! `REMOVED_MAX` jobs that no longer exist.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const RELATED_MAX: usize = 16;
const REMOVED_MAX: usize = 256;
/// The digest of the settings of a job that was removed.
const REMOVED: u64 = 0;

/// What decides the targets and series of a job, apart from service discovery over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobDigest {
    /// Of its keys.
    pub settings: u64,
    /// Of its static targets and target files. They may change far more often, so they have a history of their own.
    pub lists: u64,
}

/// A digest, and others that came before or after it. The latest ones come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Lineage {
    current: u64,
    related: Vec<u64>,
    /// Orders related digests: when any node has last changed to this one, but later than all that it knew. Milliseconds.
    rank_ms: i64,
    /// When this node has changed to it, Unix milliseconds; 0 for the first one.
    changed_ms: i64,
}

impl Lineage {
    fn all(&self) -> impl Iterator<Item = u64> {
        self.related.iter().copied().chain([self.current]).filter(|digest| *digest != REMOVED)
    }

    fn has(&self, digest: u64) -> bool {
        self.all().any(|known| known == digest)
    }

    fn relate(&mut self, digest: u64) {
        if digest != REMOVED && !self.has(digest) {
            self.related.insert(0, digest);
            self.related.truncate(RELATED_MAX);
        }
    }

    /// Returns whether the digest is another one.
    fn set(&mut self, digest: u64, ranks: impl Iterator<Item = i64>, now_ms: i64) -> bool {
        let before = std::mem::replace(&mut self.current, digest);
        if before != digest {
            self.relate(before);
            self.rank_ms = now_ms.max(ranks.fold(self.rank_ms, i64::max).saturating_add(1));
            self.changed_ms = now_ms;
        }
        before != digest
    }

    fn learn(&mut self, other: &Self) {
        if self.current != other.current {
            return self.relate(other.current);
        }
        // Only as far as there is room, so that two nodes do not displace each other's past for ever.
        for digest in other.all() {
            if self.related.len() < RELATED_MAX && !self.has(digest) {
                self.related.push(digest);
            }
        }
        self.rank_ms = self.rank_ms.max(other.rank_ms);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JobVersion {
    settings: Lineage,
    lists: Lineage,
}

impl JobVersion {
    fn digest(&self) -> JobDigest {
        JobDigest { settings: self.settings.current, lists: self.lists.current }
    }

    fn changed_ms(&self) -> i64 {
        self.settings.changed_ms.max(self.lists.changed_ms)
    }

    fn is_related(&self, other: &Self) -> bool {
        self.settings.all().any(|digest| other.settings.has(digest))
            && self.lists.all().any(|digest| other.lists.has(digest))
    }

    /// Whether this node has replaced the `other` version. A target file that changes on a node with earlier settings must
    /// not bring these back.
    fn replaces(&self, other: &Self) -> bool {
        let parts = [(&self.settings, &other.settings), (&self.lists, &other.lists)];
        let differing = parts.into_iter().find(|(own, theirs)| own.current != theirs.current);
        differing.is_some_and(|(own, theirs)| own.rank_ms > theirs.rank_ms) && self.is_related(other)
    }
}

/// The versions of one node, by the name of the job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobHistory(BTreeMap<String, JobVersion>);

impl JobHistory {
    /// Takes the jobs as they are now. Returns whether any has another version than before, or is gone.
    pub fn record(&mut self, jobs: &BTreeMap<&str, JobDigest>, peers: &[&Self], now_ms: i64) -> bool {
        let mut has_changed = false;
        for (name, version) in &mut self.0 {
            let removed = JobDigest { settings: REMOVED, ..version.digest() };
            let digest = jobs.get(name.as_str()).copied().unwrap_or(removed);
            let theirs = || peers.iter().filter_map(|peer| peer.0.get(name));
            has_changed |=
                version.settings.set(digest.settings, theirs().map(|v| v.settings.rank_ms), now_ms);
            has_changed |= version.lists.set(digest.lists, theirs().map(|v| v.lists.rank_ms), now_ms);
        }
        for (name, digest) in jobs {
            let first = |current| Lineage { current, ..Lineage::default() };
            let version = || JobVersion { settings: first(digest.settings), lists: first(digest.lists) };
            self.0.entry((*name).to_owned()).or_insert_with(version);
        }
        let removed = self.0.iter().filter(|(_, version)| version.settings.current == REMOVED);
        let mut removed =
            Vec::from_iter(removed.map(|(name, version)| (version.settings.rank_ms, name.clone())));
        removed.sort_unstable();
        for (_, name) in removed.iter().rev().skip(REMOVED_MAX) {
            self.0.remove(name);
        }
        has_changed
    }

    /// Takes what a peer knows of the same jobs, so that it outlives that peer.
    pub fn learn(&mut self, peer: &Self) {
        for (name, own) in &mut self.0 {
            let Some(other) = peer.0.get(name).filter(|other| own.is_related(other)) else { continue };
            own.settings.learn(&other.settings);
            own.lists.learn(&other.lists);
        }
    }

    /// Whether this node has replaced the version of a job that the `other` one has.
    pub fn replaces(&self, other: &Self, job: &str) -> bool {
        self.both(other, job).is_some_and(|(own, other)| own.replaces(other))
    }

    /// Whether both have the same version of a job.
    pub fn shares(&self, other: &Self, job: &str) -> bool {
        self.both(other, job).is_some_and(|(own, other)| own.digest() == other.digest())
    }

    /// Whether both have versions of a job that go back to a common one.
    pub fn is_related(&self, other: &Self, job: &str) -> bool {
        self.both(other, job).is_some_and(|(own, other)| own.is_related(other))
    }

    fn both<'a>(&'a self, other: &'a Self, job: &str) -> Option<(&'a JobVersion, &'a JobVersion)> {
        self.0.get(job).zip(other.0.get(job))
    }

    /// Whether this node has replaced the version of any job that the `other` one has.
    pub fn replaces_any(&self, other: &Self) -> bool {
        self.jobs().any(|job| self.replaces(other, job))
    }

    /// The time of the last change of any job.
    pub fn changed_ms(&self) -> i64 {
        self.0.values().map(JobVersion::changed_ms).max().unwrap_or(0)
    }

    /// Whether this node has changed a job after that time.
    pub fn has_changed_since(&self, job: &str, since_ms: i64) -> bool {
        self.0.get(job).is_some_and(|version| version.changed_ms() > since_ms.max(0))
    }

    /// Equal for nodes that have the same versions now.
    pub fn digest(&self) -> u64 {
        let of = |(name, version): (&String, &JobVersion)| {
            let JobDigest { settings, lists } = version.digest();
            xxh3_64_with_seed(name.as_bytes(), settings ^ lists.rotate_left(1))
        };
        self.0.iter().map(of).fold(0, u64::wrapping_add)
    }

    /// The names of the jobs, also of those that were removed.
    pub fn jobs(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }
}
