//! Shows how the configurations of the nodes differ, as seen by this node. Differences may be temporary,
//! because a new configuration reaches one node after the other.
//!
//! Gossip tells which nodes have another configuration. This node requests the digests of its parts from
//! them, once per change (`calls`). Limit: `NAMED_MAX` names of parts in a line.

use std::collections::BTreeMap;

use koios_cluster::ConfigurationRecord;
use serde::{Deserialize, Serialize};

use crate::content::OmittedPart;

const NAMED_MAX: usize = 10;

/// The state of a node's configuration, as reported to peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationSummary {
    /// Digests of the parts by name.
    pub parts: BTreeMap<String, u64>,
    /// Parts that it could not get.
    pub left_out: Vec<OmittedPart>,
    /// Why it does not have the expected configuration.
    pub problem: Option<String>,
}

/// Last response of each peer, with the gossiped state that it belongs to.
#[derive(Default)]
pub struct PeerConfigurations(pub BTreeMap<String, (ConfigurationRecord, ConfigurationSummary)>);

/// The parts in which another configuration differs, and how.
pub(crate) fn differences(
    own: &BTreeMap<String, u64>,
    other: &BTreeMap<String, u64>,
) -> Vec<(String, &'static str)> {
    let missing = own.keys().filter(|p| !other.contains_key(*p)).map(|p| (p.clone(), "missing"));
    let there = other.iter().filter_map(|(part, digest)| match own.get(part) {
        None => Some((part.clone(), "additional")),
        Some(own) if own != digest => Some((part.clone(), "changed")),
        Some(_) => None,
    });
    there.chain(missing).collect()
}

/// Sentences for users: which nodes differ from this one, grouped by difference, and the problems of each
/// node.
pub(crate) fn lines(own: &ConfigurationSummary, has_one: bool, others: &PeerConfigurations) -> Vec<String> {
    let mut same: BTreeMap<Vec<(String, &str)>, Vec<&str>> = BTreeMap::new();
    for (name, (_, reported)) in others.0.iter().filter(|_| has_one) {
        same.entry(differences(&own.parts, &reported.parts)).or_default().push(name);
    }
    same.remove(&Vec::new());
    let differ = same.into_iter().map(|(parts, nodes)| {
        let of = |how: &str| {
            shorten_list(parts.iter().filter(|(_, h)| *h == how).map(|(part, _)| part.as_str()).collect())
        };
        let words = [("changed", ""), ("additional", "only there: "), ("missing", "only here: ")];
        let lists = words.into_iter().filter_map(|(how, word)| Some(format!("{word}{}", of(how)?)));
        let nodes = shorten_list(nodes).unwrap_or_default();
        format!("another configuration is on {nodes}: {}", lists.collect::<Vec<_>>().join("; "))
    });
    let summaries =
        [("this node", own)].into_iter().chain(others.0.iter().map(|(n, (_, other))| (n.as_str(), other)));
    differ.chain(summaries.flat_map(|(name, reported)| problems(name, reported))).collect()
}

fn problems(name: &str, reported: &ConfigurationSummary) -> Vec<String> {
    let mut by_reason: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    reported.left_out.iter().for_each(|l| by_reason.entry((&l.why, &l.advice)).or_default().push(&l.what));
    let left = by_reason.into_iter().map(|((why, advice), what)| {
        format!("{name} does not have {}: {why}; {advice}", shorten_list(what).unwrap_or_default())
    });
    let problem = reported.problem.iter().map(|why| format!("{name}: {why}"));
    left.chain(problem).collect()
}

/// The first names of a list. `None` if it is empty.
pub(crate) fn shorten_list(names: Vec<&str>) -> Option<String> {
    let more =
        names.len().checked_sub(NAMED_MAX + 1).map(|n| format!(" and {} more", n + 1)).unwrap_or_default();
    let shown = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| format!("{shown}{more}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(parts: &[(&str, u64)]) -> ConfigurationSummary {
        let parts = parts.iter().map(|(n, d)| ((*n).to_owned(), *d)).collect();
        ConfigurationSummary { parts, ..ConfigurationSummary::default() }
    }

    #[test]
    fn the_same_difference_is_shown_once() {
        let own = summary(&[("global", 1), ("job a", 1), ("job b", 1)]);
        let other = summary(&[("global", 1), ("job a", 2), ("job c", 1)]);
        let mut partial = own.clone();
        let left = |what: &str| OmittedPart { what: what.into(), why: "why".into(), advice: "do".into() };
        partial.left_out = vec![left("job a"), left("job b")];
        let all = [("n2", other.clone()), ("n3", other), ("n4", partial)];
        let all = all.map(|(n, t)| (n.to_owned(), (ConfigurationRecord::default(), t)));
        let expected = [
            "another configuration is on n2, n3: job a; only there: job c; only here: job b",
            "n4 does not have job a, job b: why; do",
        ];
        assert_eq!(lines(&own, true, &PeerConfigurations(all.into())), expected);
        assert!(lines(&own, true, &PeerConfigurations::default()).is_empty());
    }

    #[test]
    fn long_lists_are_cut() {
        let names: Vec<String> = (0..13).map(|i| i.to_string()).collect();
        let shown = shorten_list(names.iter().map(String::as_str).collect()).unwrap();
        assert_eq!(shown, "0, 1, 2, 3, 4, 5, 6, 7, 8, 9 and 3 more");
        assert_eq!(shorten_list((0..10).map(|_| "x").collect()).unwrap().len(), 28);
    }
}
