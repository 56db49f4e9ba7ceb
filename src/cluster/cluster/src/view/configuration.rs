//! Chooses the cluster's configuration for nodes that have no configuration file.
//!
//! Owns what a node publishes about its configuration (`ConfigurationRecord`), and the choice among those that nodes
//! have as files. Pure: it takes a view and the configuration followed so far. It sees only digests, never the
//! contents.
//!
//! Invariants: a node that joins with another file does not change what others follow. Neither does the death of a
//! node, however long it lasts. Only more nodes with the same file, or a changed file, do. Bound: `HOLDERS_MAX` names.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::view::cluster_view::{ClusterView, Liveness, Member};

/// Maximum number of remembered names of nodes that have a configuration as a file.
pub const HOLDERS_MAX: usize = 64;
/// Accepted clock difference between nodes when a change is compared with a death, milliseconds.
const SKEW_MS: i64 = 60_000;

/// Where the configuration of a node comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfigurationSource {
    /// The node has no configuration.
    #[default]
    None,
    /// Its own file.
    File,
    /// Other nodes of the cluster.
    Cluster,
}

impl ConfigurationSource {
    const NAMES: [(Self, &'static str); 3] =
        [(Self::None, "none"), (Self::File, "file"), (Self::Cluster, "cluster")];

    /// Name of the source in gossip and in the API.
    pub fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(s, _)| *s == self).map_or("none", |(_, n)| n)
    }
}

/// What a node publishes about its configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfigurationRecord {
    /// Source of the configuration.
    pub source: ConfigurationSource,
    /// Digest of the configuration, without its secrets.
    pub digest: u64,
    /// Since when the node, or the node that it follows, has had exactly this configuration, wall-clock milliseconds.
    pub since: i64,
    /// Whether the node could apply only a part of it.
    pub is_partial: bool,
}

impl ConfigurationRecord {
    /// The gossiped value.
    pub fn to_text(self) -> String {
        let partial = if self.is_partial { "|partial" } else { "" };
        format!("1|{}|{:016x}|{}{partial}", self.source.as_str(), self.digest, self.since)
    }

    /// Parses the fields of a gossiped value.
    pub fn from_fields(fields: &[&str]) -> Option<Self> {
        let word = fields.first()?;
        Some(Self {
            source: ConfigurationSource::NAMES.iter().find(|(_, n)| n == word)?.0,
            digest: u64::from_str_radix(fields.get(1)?, 16).ok()?,
            since: fields.get(2)?.parse().ok()?,
            is_partial: fields.get(3) == Some(&"partial"),
        })
    }
}

/// The configuration that a node without its own file follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followed {
    /// Digest of the configuration.
    pub digest: u64,
    /// The last known nodes that had it as a file.
    pub holders: BTreeSet<String>,
    /// When the last of them died, wall-clock milliseconds; `None` while one is alive, and when one has left in order
    /// or has another file now.
    pub orphaned_ms: Option<i64>,
    /// Those that had it as a file, and have another one now.
    #[serde(default)]
    pub former: BTreeSet<String>,
}

impl Followed {
    /// Updates which nodes have the configuration as a file.
    pub fn update(&mut self, view: &ClusterView) {
        let had_it = |m: &Member| self.holders.contains(&m.name) || self.former.contains(&m.name);
        let former = files(view).filter(|(m, r)| r.digest != self.digest && had_it(m));
        self.former = former.map(|(m, _)| m.name.clone()).take(HOLDERS_MAX).collect();
        let holders: Vec<&Member> =
            files(view).filter(|(_, r)| r.digest == self.digest).map(|(m, _)| m).collect();
        if holders.is_empty() {
            // A node that is back with another file has changed it. For a node that gossip has forgotten, the last
            // known state counts.
            if files(view).any(|(m, _)| self.holders.contains(&m.name)) {
                self.orphaned_ms = None;
            }
            return;
        }
        let died = |m: &&Member| match m.liveness {
            Liveness::Dead { since } if m.shown_state() == "dead" => Some(since),
            _ => None,
        };
        let all_died: Option<Vec<i64>> = holders.iter().map(died).collect();
        self.orphaned_ms = all_died.and_then(|times| times.into_iter().max());
        self.holders = holders.iter().map(|m| m.name.clone()).take(HOLDERS_MAX).collect();
    }
}

/// Nodes that have a configuration file, including dead ones.
fn files(view: &ClusterView) -> impl Iterator<Item = (&Member, ConfigurationRecord)> {
    announced(view, ConfigurationSource::File)
}

fn announced(
    view: &ClusterView,
    source: ConfigurationSource,
) -> impl Iterator<Item = (&Member, ConfigurationRecord)> {
    let all = view.members.values().filter_map(|m| Some((&**m, m.record.configuration?)));
    all.filter(move |(_, r)| r.source == source)
}

/// The digest of the configuration that most other living nodes without a file follow.
pub fn followed_by_others(view: &ClusterView) -> Option<u64> {
    let others = announced(view, ConfigurationSource::Cluster);
    most_frequent(others.filter(|(m, _)| m.is_alive() && m.name != view.me), &Followed::default())
}

/// Criteria that rank a configuration, the most important first.
type Votes = (usize, bool, usize, i64, Reverse<u64>);

/// The digest of the cluster's configuration for the node that owns `view`; `None` when no node has any.
///
/// It is the one that most nodes have as a file. On a tie the one already followed wins, then the one that its former
/// holders have now, then the newest. A node that follows none yet takes the one that others follow.
pub fn choose(view: &ClusterView, followed: Option<&Followed>) -> Option<u64> {
    let Some(followed) = followed else {
        return followed_by_others(view).or_else(|| most_frequent(files(view), &Followed::default()));
    };
    // A version that a node has replaced gets no votes from nodes that are away.
    let is_replaced = !followed.former.is_empty();
    let files =
        |view| files(view).filter(move |(m, r)| m.is_alive() || !is_replaced || r.digest != followed.digest);
    let is_held = files(view).any(|(_, r)| r.digest == followed.digest);
    // The last holder died: a different file that existed at that time does not succeed it.
    let changed_after = match followed.orphaned_ms {
        Some(t) if !is_held && !is_replaced => t - SKEW_MS,
        _ => i64::MIN,
    };
    most_frequent(files(view).filter(|(_, r)| r.since > changed_after), followed).or(Some(followed.digest))
}

fn most_frequent<'a>(
    candidates: impl Iterator<Item = (&'a Member, ConfigurationRecord)>,
    followed: &Followed,
) -> Option<u64> {
    let mut votes: BTreeMap<u64, Votes> = BTreeMap::new();
    for (m, r) in candidates {
        let v = votes.entry(r.digest).or_insert((0, false, 0, i64::MIN, Reverse(r.digest)));
        v.0 += 1;
        v.1 = r.digest == followed.digest;
        v.2 += usize::from(followed.holders.contains(&m.name) || followed.former.contains(&m.name));
        v.3 = v.3.max(r.since);
    }
    votes.into_iter().max_by_key(|(_, v)| *v).map(|(digest, _)| digest)
}

#[cfg(test)]
mod tests;
