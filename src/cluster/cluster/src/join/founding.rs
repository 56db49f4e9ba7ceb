//! Decides which node founds a new cluster, and what happens when two clusters meet. Pure logic without I/O.
//!
//! A node that was never in a cluster contacts its seeds. If a seed has a cluster, the node joins it. Otherwise one of
//! the nodes without a cluster founds one: the node that was started first, provided that its seed list contains
//! itself, or that it and another node list each other. It waits for seeds that do not answer, but not for ever: if
//! nodes are started one after the other, the first must be able to begin alone. A node whose seed list contains only
//! others (`--join HOST`) never founds a cluster. It waits, because the cluster exists and is only unreachable.
//!
//! DNS names and networks may become available late, so several nodes may each found a cluster. `compare_clusters`
//! merges them again: a node that is alone in its cluster joins the cluster of a seed, and young clusters with the same
//! seed list join the oldest one. All other clusters stay apart.

use std::time::Duration;

use crate::join::cluster_id::{ClusterId, Membership};

/// How long a node that may found a cluster waits for seeds that do not answer.
pub const FOUNDING_TIMEOUT: Duration = Duration::from_secs(6);
/// How long after its founding a cluster counts as young, milliseconds.
pub const YOUNG_MS: u64 = 3_600_000;

/// What was found at one address of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeedResult {
    /// The name does not resolve, or nothing answers.
    Absent,
    /// A node that cannot fit: it has another cluster name or secret.
    Unfit,
    /// This node itself.
    Myself,
    /// A node that fits.
    Node(SeedNode),
}

/// A seed that answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedNode {
    /// Its name.
    pub node: String,
    /// Generation of its process.
    pub generation: u64,
    /// Its cluster membership.
    pub membership: Membership,
    /// Whether it contacted this node recently because its seed list contains it.
    pub calls_me: bool,
    /// Whether its cluster remembers a node with this node's name.
    pub remembers_me: bool,
}

/// What a node without a cluster does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingAction {
    /// Become a member of the cluster with this identity.
    Join(ClusterId),
    /// Founds a cluster.
    Found,
    /// Waits for a seed, because it may not found a cluster.
    WaitForSeed,
    /// Waits a limited time for seeds that do not answer.
    WaitForAbsent,
    /// Waits for this node, which will found the cluster.
    WaitForFounder(String),
}

/// Whether a node with these seeds may found a cluster: its seed list contains itself, or it and another node list each
/// other.
pub fn may_found(heard: &[SeedResult]) -> bool {
    heard.is_empty()
        || heard.iter().any(|h| match h {
            SeedResult::Myself => true,
            SeedResult::Node(a) => a.calls_me && a.membership.cluster().is_none(),
            _ => false,
        })
}

/// The next step of node `me` with `generation`, which has looked for a cluster for `waited`. `is_complete` means that
/// `heard` is final: no name in the seed list can still resolve to further addresses.
pub fn decide(
    me: &str,
    generation: u64,
    heard: &[SeedResult],
    waited: Duration,
    is_complete: bool,
) -> FoundingAction {
    let nodes = || {
        heard.iter().filter_map(|h| match h {
            SeedResult::Node(a) => Some(a),
            _ => None,
        })
    };
    let clusters = nodes().filter_map(|a| {
        let is_alone = matches!(a.membership, Membership::Alone(_));
        Some((!a.remembers_me, is_alone, a.membership.cluster()?))
    });
    if let Some((_, _, id)) = clusters.min() {
        return FoundingAction::Join(id);
    }
    if !may_found(heard) {
        return FoundingAction::WaitForSeed;
    }
    let candidates = nodes().filter(|a| a.membership == Membership::Candidate);
    let first = candidates.map(|a| (a.generation, a.node.as_str())).min();
    if let Some((_, founder)) = first.filter(|f| *f < (generation, me)) {
        return FoundingAction::WaitForFounder(founder.to_owned());
    }
    let all_answer = !heard.contains(&SeedResult::Absent) && (is_complete || nodes().next().is_some());
    if all_answer || waited >= FOUNDING_TIMEOUT {
        FoundingAction::Found
    } else {
        FoundingAction::WaitForAbsent
    }
}

/// What happens when this node's cluster meets another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeetingResult {
    /// Nothing: it is the same cluster, or the other node has none.
    Same,
    /// This node joins the other cluster.
    Join(ClusterId),
    /// The other node will join this cluster.
    IsJoined,
    /// The two clusters stay apart.
    Apart(ClusterId),
}

/// Compares this node's cluster with that of a node that answered at one of its seeds (`is_seed`), or that gossips to
/// it from another cluster.
pub fn compare_clusters(own: Membership, other: &SeedNode, is_seed: bool, now_ms: i64) -> MeetingResult {
    let (Some(mine), Some(theirs)) = (own.cluster(), other.membership.cluster()) else {
        return MeetingResult::Same;
    };
    if mine == theirs {
        return MeetingResult::Same;
    }
    let is_alone = |m: Membership| matches!(m, Membership::Alone(_));
    let now_ms = u64::try_from(now_ms).unwrap_or(0);
    if mine.has_seeds_of(&theirs) {
        // Both are meant to be one cluster. The younger one joins the older, unless it has existed for long and has
        // several members.
        let (younger, older) = (mine.max(theirs), mine.min(theirs));
        let younger_is_alone = if younger == mine { is_alone(own) } else { is_alone(other.membership) };
        if !younger_is_alone && now_ms.saturating_sub(younger.founded_ms) >= YOUNG_MS {
            return MeetingResult::Apart(theirs);
        }
        return if younger == mine { MeetingResult::Join(older) } else { MeetingResult::IsJoined };
    }
    match (is_alone(own), is_alone(other.membership)) {
        (true, false) if is_seed || other.remembers_me => MeetingResult::Join(theirs),
        // Both nodes are alone: the younger one joins, if it looks for the other at all.
        (true, true) if is_seed && (theirs < mine || !other.calls_me) => MeetingResult::Join(theirs),
        (_, true) if other.calls_me => MeetingResult::IsJoined,
        _ => MeetingResult::Apart(theirs),
    }
}

#[cfg(test)]
#[path = "founding/tests.rs"]
mod tests;
