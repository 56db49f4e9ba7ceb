//! Which targets each node knows, as part of a view.
//!
//! Nodes gossip one digest of all their targets (`gossip_keys`), never the list. `learner` fetches the list behind a
//! digest. Only a node that knows a target can own it (`scrape_handover::candidates`). A node without a
//! digest counts as knowing every target. Bound: `TARGETS_MAX` targets per node; a node with more publishes no digest.
//! Pure.

mod learner;
mod own_history;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

use crate::NodeRole;
use crate::view::cluster_view::{ClusterView, Member};

pub use learner::{TargetFetch, TargetLearner};
use own_history::EarlierTargets;

/// Maximum number of targets per node that peers learn. As text that many fit into one message.
pub const TARGETS_MAX: usize = 900_000;
/// Hexadecimal digits of a target hash.
const DIGITS: usize = 16;

/// The upper 24 bits of the key of a target that only the nodes of one machine can scrape.
const MACHINE_BOUND: u64 = 0x7f_0001;

/// The key that tells all nodes that a target belongs to one machine. No other one is expected to know or to replace it.
pub fn machine_bound_key(key: u64) -> u64 {
    MACHINE_BOUND << 40 | key >> 24
}

/// Whether a key is the result of `machine_bound_key`.
pub fn is_machine_bound(key: u64) -> bool {
    key >> 40 == MACHINE_BOUND
}

/// A set of target hashes, sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetKeys {
    keys: Vec<u64>,
    digest: u64,
}

impl FromIterator<u64> for TargetKeys {
    fn from_iter<I: IntoIterator<Item = u64>>(keys: I) -> Self {
        let mut keys: Vec<u64> = keys.into_iter().collect();
        keys.sort_unstable();
        keys.dedup();
        let bytes: Vec<u8> = keys.iter().flat_map(|k| k.to_le_bytes()).collect();
        let digest = if keys.is_empty() { 0 } else { xxh64(&bytes, 0).max(1) };
        Self { keys, digest }
    }
}

impl TargetKeys {
    /// Digest of the set: equal for equal sets, 0 for the empty set.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Number of targets.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether the set contains the target with hash `key`.
    pub fn contains(&self, key: u64) -> bool {
        self.keys.binary_search(&key).is_ok()
    }

    /// The target hashes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.keys.iter().copied()
    }

    /// The targets that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        self.iter().filter(|k| !other.contains(*k)).collect()
    }

    /// All hashes in hexadecimal, without separators.
    pub fn to_text(&self) -> String {
        use std::fmt::Write as _;
        let mut text = String::with_capacity(self.len() * DIGITS);
        for key in &self.keys {
            let _ = write!(text, "{key:016x}");
        }
        text
    }

    /// Parses the result of `to_text`.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, crate::ParseError> {
        if !text.len().is_multiple_of(DIGITS) || text.len() / DIGITS > TARGETS_MAX {
            return Err(crate::ParseError::TargetListLength(text.len()));
        }
        let key = |digits: &[u8]| {
            let digits = std::str::from_utf8(digits).ok()?;
            u64::from_str_radix(digits, 16).ok()
        };
        let keys: Option<Self> = text.as_bytes().chunks(DIGITS).map(key).collect();
        keys.ok_or(crate::ParseError::TargetKey)
    }
}

/// Targets that some node knows but no ready node may scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnscrapedTarget {
    /// The nodes that know them, each with the reason why it does not scrape them.
    pub known_to: Vec<(String, String)>,
    /// Number of targets.
    pub count: usize,
}

/// Known targets of one node.
#[derive(Clone, Debug)]
struct NodeTargets {
    keys: Arc<TargetKeys>,
    /// Whether the set belongs to the digest that the node publishes now.
    is_current: bool,
}

/// The known targets of all nodes of a view. Immutable.
#[derive(Clone, Debug, Default)]
pub struct KnownTargets {
    nodes: BTreeMap<String, NodeTargets>,
    unscraped: Vec<UnscrapedTarget>,
    lone: SingleOwnerTargets,
    differs_from_peers: bool,
    /// Without them, no target is new.
    earlier: Option<EarlierTargets>,
}

/// Whether any target of this node has no second possible owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SingleOwnerTargets {
    /// No other ready node may scrape it.
    pub node: bool,
    /// No ready node of another zone may scrape it.
    pub zone: bool,
}

impl KnownTargets {
    /// Nodes with their current targets.
    pub fn of<'a>(nodes: impl IntoIterator<Item = (&'a str, Arc<TargetKeys>)>) -> Self {
        let node = |(name, keys): (&str, _)| (name.to_owned(), NodeTargets { keys, is_current: true });
        Self { nodes: nodes.into_iter().map(node).collect(), ..Self::default() }
    }

    /// Whether a node may own a target. True if the node publishes no digest.
    pub fn may_own(&self, node: &str, key: u64) -> bool {
        self.nodes.get(node).is_none_or(|n| n.keys.contains(key))
    }

    /// Like `may_own`, for a target of this node. One that is new here is probably reaching the other node too.
    pub fn may_own_soon(&self, node: &str, key: u64, interval_ms: i64) -> bool {
        if is_machine_bound(key) {
            return self.has(node, key);
        }
        self.may_own(node, key) || self.earlier.as_ref().is_some_and(|e| e.is_new(key, interval_ms))
    }

    /// Whether a node has published that it knows a target.
    pub fn has(&self, node: &str, key: u64) -> bool {
        self.nodes.get(node).is_some_and(|n| n.keys.contains(key))
    }

    /// Whether the current target list of a node has not arrived yet.
    pub fn is_pending(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|n| !n.is_current)
    }

    /// Targets that nobody scrapes, grouped by the nodes that know them.
    pub fn unscraped(&self) -> &[UnscrapedTarget] {
        &self.unscraped
    }

    /// Whether any target of this node has had no second possible owner for some seconds.
    pub fn lone(&self) -> SingleOwnerTargets {
        self.lone
    }

    /// Whether the other ready nodes have lacked a target of this node for some seconds. Unlike with `lone`, the time
    /// in which there was no such node does not count, because nodes that have just joined probably have the target.
    pub fn differs_from_peers(&self) -> bool {
        self.differs_from_peers
    }

    /// Hashes of targets that living nodes know and that are not in `scraped`, at most `limit`.
    pub fn missing(&self, view: &ClusterView, scraped: &TargetKeys, limit: usize) -> TargetKeys {
        let mut seen: Vec<&Arc<TargetKeys>> = Vec::new();
        for (name, node) in &self.nodes {
            let is_alive = view.members.get(name).is_some_and(|m| m.is_alive());
            if is_alive && !seen.iter().any(|s| Arc::ptr_eq(s, &node.keys)) {
                seen.push(&node.keys);
            }
        }
        seen.into_iter().flat_map(|keys| keys.iter()).filter(|k| !scraped.contains(*k)).take(limit).collect()
    }

    /// Whether any target of this node has no second possible owner at this moment.
    fn find_lone(&self, view: &ClusterView) -> SingleOwnerTargets {
        let (Some(me), Some(own)) = (view.local_member(), self.nodes.get(&view.me)) else {
            return SingleOwnerTargets::default();
        };
        let is_whole = |also: &dyn Fn(&Member) -> bool| {
            let ready =
                view.members.values().filter(|m| m.is_ready() && m.record.roles.has(NodeRole::Scrape));
            let others: Vec<_> = ready.filter(|m| m.name != me.name && also(m)).collect();
            let sets: Vec<_> = others.iter().map(|m| self.nodes.get(&m.name).map(|n| &n.keys)).collect();
            let has_all = |keys: &Option<&Arc<TargetKeys>>| keys.is_none_or(|k| Arc::ptr_eq(k, &own.keys));
            let has =
                |key: u64| is_machine_bound(key) || sets.iter().flatten().any(|keys| keys.contains(key));
            sets.iter().any(has_all) || own.keys.iter().all(has)
        };
        let zone = &me.record.zone;
        SingleOwnerTargets { node: !is_whole(&|_| true), zone: !is_whole(&|m| m.record.zone != *zone) }
    }

    /// Finds the targets that no ready node may scrape, except those in `dropped`, which this node has dropped since.
    /// Equal sets are checked once.
    fn find_unscraped(&mut self, view: &ClusterView, dropped: &BTreeSet<u64>) {
        let scrapes = |m: &Member| m.is_ready() && m.record.roles.has(NodeRole::Scrape);
        let mut covered: Vec<&Arc<TargetKeys>> = Vec::new();
        for m in view.members.values().filter(|m| scrapes(m)) {
            match self.nodes.get(&m.name) {
                // A node without a known list may have any of them.
                None => return,
                Some(n) if !covered.iter().any(|c| Arc::ptr_eq(c, &n.keys)) => covered.push(&n.keys),
                Some(_) => {}
            }
        }
        if !view.members.values().any(|m| m.is_ready()) {
            return;
        }
        let mut found: BTreeMap<u64, Vec<(String, String)>> = BTreeMap::new();
        for m in view.members.values().filter(|m| !scrapes(m)) {
            let Some(node) = self.nodes.get(&m.name) else { continue };
            let why = match m.shown_state() {
                // It will scrape them when it is ready.
                "starting" | "joining" => continue,
                "left" => "has left".to_owned(),
                "ready" => "does not scrape".to_owned(),
                state => format!("is {state}"),
            };
            if covered.iter().any(|c| Arc::ptr_eq(c, &node.keys)) {
                continue;
            }
            let is_wanted = |k: &u64| {
                !is_machine_bound(*k) && !dropped.contains(k) && !covered.iter().any(|c| c.contains(*k))
            };
            for key in node.keys.iter().filter(is_wanted) {
                found.entry(key).or_default().push((m.name.clone(), why.clone()));
            }
        }
        let mut groups: BTreeMap<Vec<(String, String)>, usize> = BTreeMap::new();
        found.into_values().for_each(|known_to| *groups.entry(known_to).or_default() += 1);
        self.unscraped =
            groups.into_iter().map(|(known_to, count)| UnscrapedTarget { known_to, count }).collect();
    }
}

#[cfg(test)]
mod tests;
