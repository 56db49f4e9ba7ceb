//! One register for each job, target file and rule group: the versions that nodes have changed to, and when.
//!
//! The last one is in force. Bounds: `VERSIONS_MAX` versions in a register, and `REGISTERS_MAX` registers, of which `REMOVED_MAX`
//! are of what was removed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use koios_cluster::document::{Document, digest};
use serde::{Deserialize, Serialize};

const VERSIONS_MAX: usize = 16;
const REGISTERS_MAX: usize = 200_000;
const REMOVED_MAX: usize = 4_096;
/// The digest of what was removed.
const REMOVED: u64 = 0;

/// The rank and the digest of a version.
type RankedDigest = (i64, u64);

/// The parts of a node that record their versions, each by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Jobs and target files.
    Scraping,
    /// Rule groups.
    Rules,
}

/// A version of a job, a target file or a rule group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Hash of the name of what has this version.
    pub register: u64,
    /// When a node has last changed to it, Unix milliseconds, but above all ranks that this node knew. So a wrong clock cannot undo
    /// a change. 0 until it is recorded.
    pub rank: i64,
}

/// The registers as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registers {
    /// By register, the highest rank first.
    versions: BTreeMap<u64, Vec<RankedDigest>>,
    /// What this node has, also if the register has forgotten it. Without it, each start would be a change.
    own: BTreeMap<Subject, BTreeMap<u64, RankedDigest>>,
}

impl Registers {
    /// Takes the digests that this node has now, by register. Returns whether any is another one than before.
    ///
    /// A removal comes into force, and so does a version that the cluster has never seen. One that it has replaced does so only `by_reload`.
    pub fn record(
        &mut self,
        subject: Subject,
        digests: &BTreeMap<u64, u64>,
        by_reload: bool,
        now_ms: i64,
    ) -> bool {
        let mut own = self.own.remove(&subject).unwrap_or_default();
        let removed = own.extract_if(.., |register, _| !digests.contains_key(register));
        let mut changes = Vec::from_iter(removed.map(|(register, _)| (register, REMOVED)));
        let is_new = |(register, digest): &(u64, u64)| own.get(register).is_none_or(|own| own.1 != *digest);
        changes.extend(digests.iter().map(|(register, digest)| (*register, *digest)).filter(is_new));
        for &(register, digest) in &changes {
            let highest = self.highest_rank(register);
            let known = self
                .rank(register, digest)
                .filter(|rank| *rank == highest || !(by_reload || digest == REMOVED));
            let rank = known.unwrap_or(now_ms.max(highest.saturating_add(1)));
            self.insert(register, (rank, digest));
            if digests.contains_key(&register) {
                own.insert(register, (rank, digest));
            }
        }
        self.own.insert(subject, own);
        self.limit(now_ms) | !changes.is_empty()
    }

    /// The version that has this digest.
    pub fn version(&self, subject: Subject, register: u64, digest: u64) -> Version {
        let own = self.own.get(&subject).and_then(|own| own.get(&register)).filter(|own| own.1 == digest);
        Version { register, rank: self.rank(register, digest).max(own.map(|own| own.0)).unwrap_or(0) }
    }

    /// The rank of the version in force.
    pub fn highest_rank(&self, register: u64) -> i64 {
        self.versions.get(&register).and_then(|all| all.first()).map_or(0, |(rank, _)| *rank)
    }

    /// Whether no later version is known. Nodes that change to one version together give it different ranks at first, so a rank
    /// only has to be above those of the other versions.
    pub fn is_in_force(&self, version: Version) -> bool {
        let replaced = self.versions.get(&version.register).and_then(|all| all.get(1));
        version.rank >= self.highest_rank(version.register)
            || version.rank > replaced.map_or(0, |(rank, _)| *rank)
    }

    fn rank(&self, register: u64, digest: u64) -> Option<i64> {
        self.versions.get(&register)?.iter().find(|known| known.1 == digest).map(|(rank, _)| *rank)
    }

    /// Returns whether the register has changed.
    fn insert(&mut self, register: u64, new: RankedDigest) -> bool {
        let all = self.versions.entry(register).or_default();
        if all.iter().any(|known| known.1 == new.1 && known.0 >= new.0) {
            return false;
        }
        all.retain(|known| known.1 != new.1);
        let position = all.partition_point(|known| *known > new);
        all.insert(position, new);
        all.truncate(VERSIONS_MAX);
        position < VERSIONS_MAX
    }

    /// Of the registers whose version in force is `counted`, keeps the `limit` that have changed last.
    fn keep_latest(&mut self, limit: usize, counted: impl Fn(RankedDigest) -> bool) {
        if self.versions.len() > limit {
            let in_force =
                self.versions.iter().filter_map(|(register, all)| Some((*all.first()?, *register)));
            let mut in_force = Vec::from_iter(in_force.filter(|(version, _)| counted(*version)));
            in_force.sort_unstable_by_key(|entry| Reverse(*entry));
            in_force.iter().skip(limit).for_each(|(_, register)| _ = self.versions.remove(register));
        }
    }
}

impl Document for Registers {
    const FILE: &'static str = "cluster/versions.json";
    const REPORT: &'static str = "versions";
    const CALL: &'static str = "versions";
    type Shared = BTreeMap<u64, Vec<RankedDigest>>;
    type Summary = u64;
    type Request = ();

    fn shared(&self) -> Self::Shared {
        self.versions.clone()
    }

    fn summary(&self) -> u64 {
        digest(&self.versions)
    }

    fn merge(&mut self, other: Self::Shared, _: i64) -> bool {
        let mut has_changed = false;
        for (register, versions) in other {
            versions.into_iter().for_each(|version| has_changed |= self.insert(register, version));
        }
        has_changed
    }

    fn limit(&mut self, _: i64) -> bool {
        let before = self.versions.len();
        self.keep_latest(REMOVED_MAX, |(_, digest)| digest == REMOVED);
        self.keep_latest(REGISTERS_MAX, |_| true);
        self.versions.len() < before
    }
}
