//! This node's values of the settings of the cluster, their copy on disk, and what follows from those of the peers.
//!
//! The file `cluster/settings.json` lets a node keep what it follows over restarts. `setting_choice` has the rules.
//! `open` and `save` block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use koios_cluster::join::identity::replace_file;
use koios_cluster::{ClusterError, Problem, state_file};
use koios_compact::retention::RetentionHold;
use koios_config::Config;
use koios_config::cluster_settings::{
    CLUSTER_SETTINGS, ClusterSetting, RETENTION, RETENTION_BY_RESOLUTION, RETENTION_BY_SERIES, TENANT_LIMITS,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::differences::shorten_list;
use crate::setting_choice::{SettingState, ValueSource, keeps};

/// The values of a node, by the name of the setting. It lacks those that concern only that node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SettingStates(BTreeMap<String, SettingState>);

impl SettingStates {
    pub(crate) fn values(&self) -> impl Iterator<Item = (&String, &serde_json::Value)> {
        self.0.iter().map(|(name, state)| (name, &state.value))
    }
}

impl koios_peer_calls::Report for SettingStates {
    const NAME: &'static str = "settings";
}

/// The values of the peers, by node.
pub(crate) type PeerSettings = BTreeMap<String, SettingStates>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct SavedSettings {
    settings: SettingStates,
    /// Whether the node had samples and lacked this file. Then it keeps its retention instead of following a shorter one.
    is_upgraded: bool,
    has_met_peers: bool,
}

/// The settings of the cluster on this node.
#[derive(Clone)]
pub struct NodeSettings {
    file: PathBuf,
    /// File and flags, without what is followed.
    configured: Config,
    state: SavedSettings,
    on_disk: Option<SavedSettings>,
    /// The values that the process has started with.
    at_start: SettingStates,
    /// The values at the last call of `take_changes`, or else those of the last process.
    audited: SettingStates,
}

impl NodeSettings {
    /// Combines the values of file and flags with those that the node has followed so far. Saves nothing.
    pub fn open(configured: Config, storage: &Path, now_ms: i64) -> Self {
        let file = storage.join("cluster").join("settings.json");
        let on_disk: Option<SavedSettings> = state_file::read(&file);
        let first =
            || SavedSettings { is_upgraded: storage.join("head").exists(), ..SavedSettings::default() };
        let state = on_disk.clone().unwrap_or_else(first);
        let (at_start, audited) = (SettingStates::default(), state.settings.clone());
        let mut settings = Self { file, configured, state, on_disk, at_start, audited };
        settings.read_configured(now_ms);
        settings.at_start = settings.states().clone();
        if settings.on_disk.is_none() {
            settings.audited = settings.at_start.clone();
        }
        settings
    }

    /// Takes a change of the files or flags.
    pub(crate) fn configure(&mut self, change: impl FnOnce(&mut Config), now_ms: i64) {
        change(&mut self.configured);
        self.read_configured(now_ms);
    }

    fn read_configured(&mut self, now_ms: i64) {
        let now_ms = self.state.has_met_peers.then_some(now_ms);
        let shared = CLUSTER_SETTINGS.iter().filter(|s| !self.configured.local_settings.contains(s.name));
        let states = shared.map(|setting| {
            let last = self.state.settings.0.get(setting.name);
            (setting.name.to_owned(), SettingState::configured(setting, &self.configured, last, now_ms))
        });
        self.state.settings = SettingStates(states.collect());
    }

    fn each(&self) -> impl Iterator<Item = (&'static ClusterSetting, &SettingState)> {
        CLUSTER_SETTINGS.iter().filter_map(|setting| Some((setting, self.states().0.get(setting.name)?)))
    }

    /// The path of another state file.
    pub(crate) fn file_beside(&self, name: &str) -> PathBuf {
        self.file.with_file_name(name)
    }

    pub(crate) fn states(&self) -> &SettingStates {
        &self.state.settings
    }

    pub(crate) fn configured(&self) -> &Config {
        &self.configured
    }

    /// Whether the node has neither a retention of its own nor heard of the cluster's.
    pub(crate) fn waits_for_peers(&self) -> bool {
        let is_own = |name| self.configured.own_settings.contains(name);
        !self.state.has_met_peers && !is_own(RETENTION) && !is_own(RETENTION_BY_RESOLUTION)
    }

    /// Gives `config` the values that this node follows.
    pub fn apply_followed(&self, config: &mut Config) {
        for (setting, state) in self.each().filter(|(_, state)| state.source == ValueSource::Cluster) {
            setting.set(config, &state.value);
        }
    }

    /// Takes the values of the peers.
    pub(crate) fn follow(&mut self, peers: &PeerSettings, has_own_blocks: bool) {
        let mut next = self.state.clone();
        next.has_met_peers |= !peers.is_empty();
        for (setting, state) in self.each() {
            // In a shared bucket, the retention of one node has always applied to the blocks of all.
            let is_of_bucket = !self.states().0.contains_key(RETENTION) && deletes_blocks(setting);
            let is_new = is_of_bucket || !(self.state.is_upgraded || has_own_blocks);
            let theirs = Vec::from_iter(peers.values().filter_map(|peer| peer.0.get(setting.name)));
            let followed = state.follow(setting, &theirs, (setting.value)(&self.configured), is_new);
            next.settings.0.insert(setting.name.to_owned(), followed);
        }
        self.state = next;
    }

    /// Writes the file if anything has changed.
    pub(crate) fn save(&mut self) -> Result<(), ClusterError> {
        if self.on_disk.as_ref() != Some(&self.state) {
            replace_file(&self.file, &serde_json::to_string(&self.state).unwrap_or_default())?;
            self.on_disk = Some(self.state.clone());
        }
        Ok(())
    }

    /// The action and the text for the audit trail of each value that has changed.
    pub(crate) fn take_changes(&mut self) -> Vec<(&'static str, String)> {
        if self.audited == self.state.settings {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.audited, self.state.settings.clone());
        let change = |(setting, state): (&ClusterSetting, &SettingState)| {
            let old = &before.0.get(setting.name).filter(|old| old.value != state.value)?.value;
            let is_retention =
                [RETENTION, RETENTION_BY_RESOLUTION, RETENTION_BY_SERIES].contains(&setting.name);
            let source = match state.source {
                ValueSource::Own => "set by its file or flags",
                ValueSource::Cluster => "taken from the cluster",
                ValueSource::Default => "the default",
            };
            let both = [old, &state.value];
            // The limits of tenants are whole files, and have no keys.
            let values = match both.map(|value| differing_keys(value, &both)) {
                [old, new] if old.is_empty() && new.is_empty() => String::new(),
                [old, new] => format!(": {new}, before {old}"),
            };
            Some((
                if is_retention { "retention" } else { "setting" },
                format!("{}, {source}{values}", setting.name),
            ))
        };
        self.each().filter_map(change).collect()
    }

    /// The settings whose values take effect only at the next start.
    pub(crate) fn pending(&self) -> Vec<&'static str> {
        let waits = |(setting, state): &(&ClusterSetting, &SettingState)| {
            !setting.is_live && self.at_start.0.get(setting.name).is_some_and(|old| old.value != state.value)
        };
        self.each().filter(waits).map(|(setting, _)| setting.name).collect()
    }

    /// Whether any retention applies to a shared bucket.
    pub(crate) fn deletes_in_bucket(&self) -> bool {
        let mut config = self.configured().clone();
        self.apply_followed(&mut config);
        let compact = &config.koios.compact;
        compact.retention_ms != [0; 3]
            || !(compact.retention_overrides.is_empty() && compact.retention_by_series.is_empty())
            || config.tenant_limits.iter().any(|limits| limits.contains("retention"))
    }

    /// What this node must not delete. `is_known`: `peers` has all nodes whose values count.
    pub(crate) fn hold(&self, peers: &PeerSettings, is_known: bool) -> RetentionHold {
        let theirs = |name: &'static str| peers.values().filter_map(move |peer| peer.0.get(name));
        let own = self.states().0.get(RETENTION);
        let others = theirs(RETENTION).filter(|peer| own.is_none_or(|own| own.value != peer.value));
        let times =
            others.map(|peer| keeps(&CLUSTER_SETTINGS[0], &peer.value).map_or(u64::MAX, |kept| kept[0]));
        let selectors = self.states().0.get(RETENTION_BY_SERIES).map(|own| &own.value);
        let has_same_selectors = theirs(RETENTION_BY_SERIES).all(|peer| Some(&peer.value) == selectors);
        let is_agreed = is_known && has_same_selectors;
        let longest_of_others = times.max().unwrap_or(0);
        let longest = if is_agreed { longest_of_others } else { u64::MAX };
        let pending = self.pending();
        let is_disputed = |(setting, state): (&'static ClusterSetting, &SettingState)| {
            let differs =
                |peer: &SettingState| peer.source != ValueSource::Default && peer.value != state.value;
            deletes_blocks(setting) && (pending.contains(&setting.name) || theirs(setting.name).any(differs))
        };
        let limits = |state: &SettingState| keeps(&CLUSTER_SETTINGS[0], &state.value).unwrap_or_default();
        let has_more_room = |peer: &SettingState| {
            own.is_some_and(|own| {
                limits(peer).into_iter().zip(limits(own)).skip(1).any(|(theirs, own)| theirs > own)
            })
        };
        let keeps_longer =
            own.is_some_and(|own| limits(own).first().is_some_and(|own_ms| *own_ms < longest_of_others));
        let followed = own.filter(|own| own.source != ValueSource::Own);
        RetentionHold {
            latest_ms: None,
            time_ms: i64::try_from(longest).unwrap_or(i64::MAX),
            // A size of its own protects the disk of the node, whatever others want.
            ignores_size: followed.is_some()
                && (!is_known
                    || theirs(RETENTION).any(|peer| peer.source == ValueSource::Own && has_more_room(peer))),
            keeps_resolutions: !is_agreed || self.each().any(is_disputed),
            is_disputed: !has_same_selectors || keeps_longer || self.each().any(is_disputed),
            others_keep_more: theirs(RETENTION).any(has_more_room),
        }
    }

    /// Whether this node has a bucket of its own, and a retention by series.
    pub(crate) fn has_local_selectors(&self) -> bool {
        let mut config = self.configured.clone();
        self.apply_followed(&mut config);
        self.states().0.contains_key(RETENTION) && !config.koios.compact.retention_by_series.is_empty()
    }

    /// The settings in which nodes differ. Every node words this alike, so that `/cluster` shows it once.
    pub(crate) fn differences(&self, me: &str, peers: &PeerSettings) -> Option<Problem> {
        let nodes = peers.iter().map(|(name, states)| (name.as_str(), states)).chain([(me, self.states())]);
        let nodes = BTreeMap::from_iter(nodes);
        let (mut texts, mut is_retention) = (Vec::new(), false);
        for (setting, _) in self.each() {
            let mut groups: Vec<(&Value, Vec<&str>)> = Vec::new();
            for (node, state) in nodes.iter().filter_map(|(node, all)| Some((node, all.0.get(setting.name)?)))
            {
                match groups.iter_mut().find(|(value, _)| **value == state.value) {
                    Some((_, nodes)) => nodes.push(node),
                    None => groups.push((&state.value, vec![node])),
                }
            }
            if groups.len() > 1 {
                is_retention |= setting.name == RETENTION || deletes_blocks(setting);
                texts.push(format!("the {} ({})", setting.name, describe(&groups)));
            }
        }
        let cause = format!("the nodes differ in {}", texts.join(" and in "));
        let advice = "set the same value on these nodes".to_owned();
        if is_retention {
            let advice =
                format!("{advice}. Until then only a limit of size deletes what one of them would keep");
            return Some(Problem::degraded(&cause, &advice));
        }
        (!texts.is_empty()).then(|| Problem::note(&cause, advice))
    }
}

fn deletes_blocks(setting: &ClusterSetting) -> bool {
    [RETENTION_BY_RESOLUTION, RETENTION_BY_SERIES, TENANT_LIMITS].contains(&setting.name)
}

/// The keys of a value in which it differs from one of `all`.
fn differing_keys(value: &Value, all: &[&Value]) -> String {
    let fields = value.as_object().into_iter().flatten();
    let differing = fields.filter(|(key, own)| all.iter().any(|other| other.get(key) != Some(own)));
    let shown = |own: &Value| own.as_str().map_or_else(|| own.to_string(), str::to_owned);
    Vec::from_iter(differing.map(|(key, own)| format!("{key}={}", shown(own)))).join(" ")
}

/// Each group of nodes, with the keys in which the groups differ.
fn describe(groups: &[(&Value, Vec<&str>)]) -> String {
    let all = Vec::from_iter(groups.iter().map(|(value, _)| *value));
    let text = |(value, nodes): &(&Value, Vec<&str>)| {
        let keys = differing_keys(value, &all);
        let nodes = shorten_list(nodes.clone()).unwrap_or_default();
        if keys.is_empty() { nodes } else { format!("{keys} on {nodes}") }
    };
    Vec::from_iter(groups.iter().map(text)).join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn open(text: &str, dir: &Path) -> NodeSettings {
        std::fs::create_dir_all(dir.join("cluster")).unwrap();
        NodeSettings::open(koios_config::parse(text, "p.yml").unwrap(), dir, 1)
    }

    fn peer(text: &str) -> PeerSettings {
        [("b".to_owned(), open(text, tempfile::tempdir().unwrap().path()).states().clone())].into()
    }

    #[test]
    fn an_upgraded_node_keeps_its_retention_and_holds_back_a_shorter_one() {
        let (dir, short) = (tempfile::tempdir().unwrap(), "koios: {storage: {retention: 2d}}");
        std::fs::create_dir(dir.path().join("head")).unwrap();
        for _start in 0..2 {
            let mut node = open("", dir.path());
            node.follow(&peer(short), false);
            node.save().unwrap();
            let problem = node.differences("a", &peer(short)).unwrap();
            assert_eq!(problem.cause, "the nodes differ in the retention (time=15d on a; time=2d on b)");
        }
        let other = open(short, dir.path());
        assert_eq!(other.hold(&peer(""), true).time_ms, 15 * DAY_MS);
        assert_eq!(other.hold(&peer(short), true), RetentionHold::default());
        assert_eq!(other.hold(&peer(short), false).time_ms, i64::MAX);
    }

    #[test]
    fn the_size_of_one_disk_deletes_nothing_on_a_follower_while_another_node_keeps_more() {
        let dir = tempfile::tempdir().unwrap();
        let mut peers = peer("storage: {tsdb: {retention: {size: 1MB}}}");
        let mut node = open("", dir.path());
        node.state.settings = SettingStates(peers["b"].0.clone());
        node.state.settings.0.values_mut().for_each(|state| state.source = ValueSource::Cluster);
        assert!(!node.hold(&peers, true).ignores_size);
        peers.extend(
            peer("storage: {tsdb: {retention: {time: 2y}}}")
                .into_values()
                .map(|states| ("c".to_owned(), states)),
        );
        assert!(node.hold(&peers, true).ignores_size);
    }

    #[test]
    fn a_retention_by_resolution_deletes_only_where_all_agree() {
        let (dir, month) = (tempfile::tempdir().unwrap(), "koios: {compact: {retention_raw: 30d}}");
        let mut node = open("", dir.path());
        node.follow(&peer(month), false);
        node.save().unwrap();
        assert_eq!(node.pending(), [RETENTION_BY_RESOLUTION]);
        let (restarted, mut config) = (open("", dir.path()), Config::default());
        restarted.apply_followed(&mut config);
        assert_eq!((config.koios.compact.retention_ms[0], restarted.pending()), (30 * DAY_MS, vec![]));
        assert!(!restarted.hold(&peer(month), true).keeps_resolutions);
        assert!(restarted.hold(&peer("koios: {compact: {retention_raw: 1y}}"), true).keeps_resolutions);
    }
}
