//! The identity of a cluster, and this node's membership in it.
//!
//! A cluster gets its identity when it is founded. A node learns it when it joins, and stores it in
//! `cluster/cluster-id` below its storage directory. Handshakes carry the identity, and each gossip frame carries it as
//! a number of 32 bits. So clusters with the same name that meet because of a wrong seed receive nothing from each
//! other. Nodes with static peers only have no identity, and are accepted by all.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::error::{ClusterError, ParseError};
use crate::join::identity::{read_trimmed, replace_file};

/// The first word of `cluster/cluster-id`. A program that knows only format version 1 cannot parse it, and shows it in its error.
pub const FORMAT_NOTICE: &str =
    "format-version-2:this-directory-needs-Koios-0.5.0-or-later;do-not-delete-this-file";

/// Identity of a cluster. Identities sort by the time of founding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId {
    /// When the cluster was founded, wall-clock milliseconds; 0 for an identity that follows from its name.
    pub founded_ms: u64,
    random: u32,
    /// Digest of the seed list that the founding node was started with; 0 without seeds.
    seeds: u32,
}

impl ClusterId {
    /// A new identity, founded by a node with these seeds.
    ///
    /// # Errors
    /// When the operating system gives no random numbers.
    pub fn found(now_ms: i64, seeds: &[String]) -> Result<Self, ClusterError> {
        let mut random = [0u8; 4];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| ClusterError::Gossip("the operating system provides no random numbers".into()))?;
        let founded_ms = u64::try_from(now_ms).unwrap_or(0).max(1);
        Ok(Self { founded_ms, random: u32::from_be_bytes(random), seeds: digest(seeds) })
    }

    /// The identity that nodes agree on which have run together without one.
    pub fn of_name(cluster: &str) -> Self {
        Self { founded_ms: 0, random: xxh64(cluster.as_bytes(), 0) as u32, seeds: 0 }
    }

    /// Whether both clusters were founded by nodes with the same seed list. Then they are meant to be one.
    pub fn has_seeds_of(&self, other: &Self) -> bool {
        self.seeds != 0 && self.seeds == other.seeds
    }

    /// The number that gossip frames carry; never 0, which stands for no identity.
    pub fn tag(&self) -> u32 {
        (xxh64(self.to_string().as_bytes(), 0) as u32).max(1)
    }
}

fn digest(seeds: &[String]) -> u32 {
    let mut seeds: Vec<String> = seeds.iter().map(|s| crate::join::with_port(s)).collect();
    seeds.sort();
    seeds.dedup();
    if seeds.is_empty() { 0 } else { (xxh64(seeds.join(",").as_bytes(), 0) as u32).max(1) }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:08x}-{:08x}", self.founded_ms, self.random, self.seeds)
    }
}

impl FromStr for ClusterId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let bad = || ParseError::ClusterId(text.to_owned());
        let parts: Vec<&str> = text.split('-').collect();
        let [founded, random, seeds] = parts[..] else { return Err(bad()) };
        let short = |part: &str| u32::from_str_radix(part, 16).map_err(|_| bad());
        let founded_ms = u64::from_str_radix(founded, 16).map_err(|_| bad())?;
        Ok(Self { founded_ms, random: short(random)?, seeds: short(seeds)? })
    }
}

impl Serialize for ClusterId {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ClusterId {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A node's relation to its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Membership {
    /// It has static peers only, and needs no identity.
    #[default]
    Unsaid,
    /// It looks for a cluster and may not found one.
    Waiting,
    /// It looks for a cluster and may found one.
    Candidate,
    /// It has a cluster but has met no other member yet.
    Alone(ClusterId),
    /// It has a cluster with other members.
    Member(ClusterId),
}

impl Membership {
    /// The cluster that the node belongs to.
    pub fn cluster(&self) -> Option<ClusterId> {
        match self {
            Membership::Alone(id) | Membership::Member(id) => Some(*id),
            _ => None,
        }
    }
}

/// The file that stores a node's membership.
#[derive(Clone, Debug)]
pub struct MembershipFile {
    path: PathBuf,
}

impl MembershipFile {
    /// The file in the state directory `state_dir`.
    pub fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join("cluster-id") }
    }

    /// Path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the membership; `None` if the node has had none, or the file was deleted.
    ///
    /// # Errors
    /// When the file cannot be read or is damaged.
    pub fn read(&self) -> Result<Option<Membership>, ClusterError> {
        let text = read_trimmed(&self.path)?.unwrap_or_default();
        let mut words = text.split(' ').filter(|word| !["", FORMAT_NOTICE].contains(word));
        let Some(id) = words.next() else { return Ok(None) };
        if id == "waiting" {
            return Ok(Some(Membership::Waiting));
        }
        let id = ClusterId::from_str(id).map_err(|detail| ClusterError::State {
            path: self.path.display().to_string(),
            detail: format!("{detail}; delete it to join by the seeds"),
        })?;
        Ok(Some(if words.next() == Some("alone") { Membership::Alone(id) } else { Membership::Member(id) }))
    }

    /// Stores the membership.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, membership: Membership) -> Result<(), ClusterError> {
        let text = match membership {
            Membership::Alone(id) => format!("{id} alone"),
            Membership::Member(id) => id.to_string(),
            _ => "waiting".to_owned(),
        };
        replace_file(&self.path, &format!("{FORMAT_NOTICE} {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_kept_and_told() {
        let seeds = ["a".to_owned(), "b:7946".to_owned()];
        let id = ClusterId::found(1_700_000_000_000, &seeds).unwrap();
        let same_list = ClusterId::found(1, &["b".to_owned(), "a".to_owned(), "a:7946".to_owned()]).unwrap();
        let lone = ClusterId::found(1, &[]).unwrap();
        assert!(id.has_seeds_of(&same_list) && !id.has_seeds_of(&lone) && !lone.has_seeds_of(&lone));
        assert!(same_list < id && ClusterId::of_name("c") < lone);
        assert_eq!(ClusterId::of_name("c"), ClusterId::of_name("c"));
        let dir = tempfile::tempdir().unwrap();
        let file = MembershipFile::new(dir.path());
        assert_eq!(file.read().unwrap(), None);
        for membership in [Membership::Waiting, Membership::Alone(id), Membership::Member(id)] {
            file.write(membership).unwrap();
            assert_eq!(file.read().unwrap(), Some(membership));
            let text = serde_json::to_string(&membership).unwrap();
            assert_eq!(serde_json::from_str::<Membership>(&text).unwrap(), membership, "{text}");
        }
        std::fs::write(file.path(), "x-y").unwrap();
        assert!(file.read().unwrap_err().to_string().contains("delete it"));
    }
}
