//! Shows how the configurations of the nodes differ, as seen by this node. Differences may be temporary,
//! because a new configuration reaches one node after the other.
//!
//! Gossip tells which nodes have another configuration. This node requests the digests of its parts from
//! them, once per change. Limits: requests to `CALLS_MAX` nodes at a time, and `NAMED_MAX` names of parts in
//! a line.

use std::collections::BTreeMap;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationRecord, ConfigurationSource};
use koios_peer_calls::PeerClients;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NodeConfiguration;
use super::calls::ConfigurationState;
use super::content::OmittedPart;
use super::state::State;

const CALLS_MAX: usize = 8;
const NAMED_MAX: usize = 10;
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);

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
pub struct PeerConfigurations(BTreeMap<String, (ConfigurationRecord, ConfigurationSummary)>);

impl State {
    pub(super) fn summary(&self) -> ConfigurationSummary {
        let problem = self.problem.clone().or_else(|| self.restart.map(str::to_owned));
        ConfigurationSummary { parts: self.parts.clone(), left_out: self.left_out().to_vec(), problem }
    }
}

impl NodeConfiguration {
    /// Requests the summary from peers whose configuration differs or is incomplete.
    pub(super) async fn compare(&self, view: &ClusterView, peers: &PeerClients) {
        let own = self.record();
        let open: Vec<_> = {
            let others = &mut self.others.lock().0;
            let is_notable = |r: &ConfigurationRecord| {
                r.is_partial || (is_configured(own) && is_configured(*r) && r.digest != own.digest)
            };
            let alive = view.living_peers();
            let notable: BTreeMap<_, _> = alive
                .filter_map(|m| {
                    Some((m.name.clone(), (m.clone(), m.record.configuration.filter(is_notable)?)))
                })
                .collect();
            others.retain(|name, (record, _)| notable.get(name).is_some_and(|(_, now)| now == record));
            notable.into_iter().filter(|(name, _)| !others.contains_key(name)).take(CALLS_MAX).collect()
        };
        let calls = open.into_iter().map(|(name, (m, record))| async move {
            let summary = peers.call::<ConfigurationState>(&m, &(), SUMMARY_TIMEOUT).await.ok()?;
            Some((name, (record, summary)))
        });
        let summaries = futures::future::join_all(calls).await;
        self.others.lock().0.extend(summaries.into_iter().flatten());
    }

    /// The comparison for `/cluster` and its API.
    pub(super) fn compared(&self) -> Value {
        let record = self.record();
        let from = self.described();
        let own = self.state.lock().summary();
        let others = self.others.lock();
        let list = |reported: &ConfigurationSummary| json!({ "leftOut": reported.left_out, "problem": reported.problem });
        let node = |(name, (r, reported)): (&String, &(ConfigurationRecord, ConfigurationSummary))| {
            let differs = if is_configured(record) { differences(&own, reported) } else { Vec::new() };
            let mut node = list(reported);
            node["node"] = json!(name);
            node["source"] = json!(r.source.as_str());
            node["differs"] =
                differs.into_iter().map(|(part, how)| json!({ "part": part, "how": how })).collect();
            node
        };
        let mut all = list(&own);
        all["source"] = json!(record.source.as_str());
        all["from"] = json!(from);
        all["digest"] = json!(format!("{:016x}", record.digest));
        all["others"] = others.0.iter().map(node).collect();
        all["lines"] = json!(lines(&own, is_configured(record), &others));
        all
    }
}

fn is_configured(record: ConfigurationRecord) -> bool {
    record.source != ConfigurationSource::None
}

/// The parts in which another configuration differs, and how.
fn differences(own: &ConfigurationSummary, other: &ConfigurationSummary) -> Vec<(String, &'static str)> {
    let missing = own.parts.keys().filter(|p| !other.parts.contains_key(*p)).map(|p| (p.clone(), "missing"));
    let there = other.parts.iter().filter_map(|(part, digest)| match own.parts.get(part) {
        None => Some((part.clone(), "additional")),
        Some(own) if own != digest => Some((part.clone(), "changed")),
        Some(_) => None,
    });
    there.chain(missing).collect()
}

/// Sentences for users: which nodes differ from this one, grouped by difference, and the problems of each
/// node.
fn lines(own: &ConfigurationSummary, has_one: bool, others: &PeerConfigurations) -> Vec<String> {
    let mut same: BTreeMap<Vec<(String, &str)>, Vec<&str>> = BTreeMap::new();
    for (name, (_, reported)) in others.0.iter().filter(|_| has_one) {
        same.entry(differences(own, reported)).or_default().push(name);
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
pub(super) fn shorten_list(names: Vec<&str>) -> Option<String> {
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
