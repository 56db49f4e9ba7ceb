//! Which value a node has for a setting of the cluster (`koios_config::cluster_settings`). Pure.
//!
//! A node with a value of its own keeps it. Another one follows the nodes that have one, or else their followers; among
//! different values it takes the one that keeps most.
//!
//! Invariant: a node that has something to lose changes to a value that keeps less only after an operator has changed
//! that setting on a member. A node that joins, leaves or is upgraded never causes it.

use koios_config::Config;
use koios_config::cluster_settings::{ClusterSetting, RETENTION, RETENTION_BY_RESOLUTION};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Where a node has a value from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueSource {
    /// Nothing has set it.
    Default,
    /// It follows other nodes.
    Cluster,
    /// Its own file or flags.
    Own,
}

/// The value of one setting on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SettingState {
    /// Where the value is from.
    pub source: ValueSource,
    /// Its keys, as a file has them.
    pub value: Value,
    /// The last change by an operator that this value takes into account, Unix milliseconds; 0 for none.
    pub changed_ms: i64,
}

impl SettingState {
    /// The state after file and flags were read into `config`. `last` is the state before. `now_ms` is `None` while the node
    /// has never had a peer: what was changed then is not meant for a cluster.
    pub fn configured(
        setting: &ClusterSetting,
        config: &Config,
        last: Option<&Self>,
        now_ms: Option<i64>,
    ) -> Self {
        let is_own = config.own_settings.contains(setting.name);
        let source = if is_own { ValueSource::Own } else { ValueSource::Default };
        let changed_ms = last.map_or(0, |last| last.changed_ms);
        let state = Self { source, value: (setting.value)(config), changed_ms };
        let Some((last, now_ms)) = last.zip(now_ms) else { return state };
        let is_retention = [RETENTION, RETENTION_BY_RESOLUTION].contains(&setting.name);
        match (last.source, is_own) {
            (ValueSource::Default, false) => state,
            (ValueSource::Cluster, false) => last.clone(),
            // A forgotten flag must not delete the history of a cluster.
            (ValueSource::Own, false) if is_retention => {
                Self { source: ValueSource::Cluster, ..last.clone() }
            }
            _ if state == *last => state,
            _ => Self { changed_ms: now_ms.max(changed_ms.saturating_add(1)), ..state },
        }
    }

    /// The state after a look at those of the peers. `default` is the node's value if it follows none. `is_new`: the node
    /// has nothing that a first value could delete.
    pub fn follow(&self, setting: &ClusterSetting, peers: &[&Self], default: Value, is_new: bool) -> Self {
        let has_owner = peers.iter().any(|peer| peer.source == ValueSource::Own);
        let sources = peers.iter().filter(|peer| !has_owner || peer.source == ValueSource::Own);
        let latest_ms = sources.clone().map(|peer| peer.changed_ms).max();
        let Some(latest_ms) = latest_ms.filter(|_| self.source != ValueSource::Own) else {
            return self.clone();
        };
        // Followers that have missed a change have nothing to pass on.
        let is_current = |peer: &&&Self| has_owner || peer.changed_ms == latest_ms.max(self.changed_ms);
        let mut offered = Vec::from_iter(
            sources.filter(is_current).filter(|peer| peer.source != ValueSource::Default).map(|p| &p.value),
        );
        offered.sort_by_cached_key(|value| value.to_string());
        offered.dedup();
        // A value that this version cannot read is not followed.
        let readable = offered.iter().filter_map(|value| Some((keeps(setting, value)?, *value)));
        let best = readable.max_by_key(|(kept, value)| (kept.clone(), **value == self.value));
        let (is_changed, is_first) = (latest_ms > self.changed_ms, self.source == ValueSource::Default);
        let changed_ms = latest_ms.max(self.changed_ms);
        let Some((kept, value)) = best else {
            let was_removed = is_changed && offered.is_empty();
            let unset = Self { source: ValueSource::Default, value: default, changed_ms };
            return if was_removed { unset } else { self.clone() };
        };
        let now = keeps(setting, &self.value).unwrap_or_default();
        let loses_nothing = kept.iter().zip(&now).all(|(then, now)| then >= now);
        if is_changed || (is_first && is_new) || (loses_nothing && (is_first || kept != now)) {
            Self { source: ValueSource::Cluster, value: value.clone(), changed_ms }
        } else {
            self.clone()
        }
    }
}

/// How much a value keeps. `None` if it is invalid.
pub fn keeps(setting: &ClusterSetting, value: &Value) -> Option<Vec<u64>> {
    let mut config = Config::default();
    setting.set(&mut config, value).then(|| (setting.keeps)(&config))
}

#[cfg(test)]
mod tests {
    use koios_config::cluster_settings::CLUSTER_SETTINGS;
    use serde_json::json;

    use super::ValueSource::{Cluster, Default, Own};
    use super::*;

    fn state(source: ValueSource, time: &str, changed_ms: i64) -> SettingState {
        SettingState { source, value: json!({ "time": time }), changed_ms }
    }

    fn follow(own: &SettingState, peers: &[SettingState], is_new: bool) -> SettingState {
        own.follow(&CLUSTER_SETTINGS[0], &Vec::from_iter(peers), json!({ "time": "15d" }), is_new)
    }

    #[test]
    fn a_new_node_follows_the_longest_value_or_those_who_followed_it() {
        let (unset, year) = (state(Default, "15d", 0), state(Cluster, "1y", 0));
        assert_eq!(follow(&unset, &[state(Own, "2d", 0), state(Own, "1y", 0)], true), year);
        assert_eq!(follow(&unset, &[unset.clone(), year.clone()], true), year);
        assert_eq!(follow(&unset, &[state(Own, "2d", 0)], true), state(Cluster, "2d", 0));
        assert_eq!(follow(&unset, &[state(Own, "soon", 9)], true), unset);
        assert_eq!(follow(&state(Own, "2d", 0), &[state(Own, "1y", 5)], true), state(Own, "2d", 0));
    }

    #[test]
    fn only_a_change_by_an_operator_shortens() {
        let (unset, year) = (state(Default, "15d", 0), state(Cluster, "1y", 3));
        assert_eq!(follow(&unset, &[state(Own, "2d", 0)], false), unset, "an upgrade, or a node that joins");
        assert_eq!(follow(&unset, &[state(Own, "1y", 0)], false), state(Cluster, "1y", 0));
        assert_eq!(follow(&year, &[state(Own, "2d", 3)], true), year, "the node with a year has left");
        assert_eq!(follow(&year, &[unset], true), year);
        let month = state(Cluster, "30d", 4);
        assert_eq!(follow(&year, &[state(Own, "30d", 4)], false), month);
        assert_eq!(follow(&year, std::slice::from_ref(&month), false), month);
        assert_eq!(follow(&month, &[year], false), month, "that node was down during the change");
    }

    #[test]
    fn a_removed_retention_stays_and_a_removed_limit_goes() {
        let read = |at: usize, text: &str, last: Option<&SettingState>, now_ms| {
            let config = koios_config::parse(text, "p.yml").unwrap();
            SettingState::configured(&CLUSTER_SETTINGS[at], &config, last, now_ms)
        };
        let year = read(0, "koios: {storage: {retention: 1y}}", None, Some(5));
        assert_eq!(year, state(Own, "1y", 0));
        assert_eq!(read(0, "storage: {tsdb: {retention: {time: 365d}}}", Some(&year), Some(5)), year);
        assert_eq!(read(0, "koios: {storage: {retention: 2d}}", Some(&year), Some(5)), state(Own, "2d", 5));
        assert_eq!(read(0, "", Some(&year), Some(5)), state(Cluster, "1y", 0));
        assert_eq!(read(0, "", Some(&year), None), state(Default, "15d", 0), "a single node");

        let limit = read(6, "koios: {storage: {max_head_series: 7}}", None, None);
        let removed = read(6, "", Some(&limit), Some(5));
        let follower = SettingState { source: Cluster, ..limit };
        let peers = [&removed, &follower];
        assert_eq!(follower.follow(&CLUSTER_SETTINGS[6], &peers, removed.value.clone(), false), removed);
    }
}
