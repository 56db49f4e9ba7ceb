//! The last changes of the configuration of this node, for `/config`: when, and which parts. It has no values.
//!
//! They are saved in `cluster/configuration-changes.json`. Bound: `CHANGES_MAX` changes. The functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use koios_cluster::state_file;
use koios_config::Config;
use koios_model::timestamp::rfc3339;
use koios_rules::RuleText;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use crate::differences::{differences, shorten_list};

const CHANGES_MAX: usize = 20;

/// One load that has changed something.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Change {
    /// RFC 3339.
    time: String,
    /// Of the configuration afterwards, hexadecimal.
    digest: String,
    what: String,
}

#[derive(Default, Serialize, Deserialize)]
struct SavedChanges {
    /// The digests of the parts after the last change.
    parts: BTreeMap<String, u64>,
    /// The newest comes first.
    changes: Vec<Change>,
}

pub(crate) struct ChangeLog(PathBuf);

impl ChangeLog {
    pub fn below(storage: &Path) -> Self {
        Self(storage.join("cluster").join("configuration-changes.json"))
    }

    /// Takes a configuration that was loaded, and returns all changes.
    pub fn record(&self, config: &Config, rules: &[RuleText], digest: u64, now_ms: i64) -> Vec<Change> {
        let shared = config.cluster_part();
        let of_rules = rules.iter().map(|rules| (format!("rule file {}", rules.file), rules.text.as_str()));
        let texts = shared.shown().chain(shared.shown_sections()).chain(of_rules);
        let parts = BTreeMap::from_iter(texts.map(|(name, text)| (name, xxh64(text.as_bytes(), 0))));
        let mut saved: SavedChanges = state_file::read(&self.0).unwrap_or_default();
        let changed = differences(&saved.parts, &parts);
        if changed.is_empty() {
            return saved.changes;
        }
        let of_kind = |(how, verb)| {
            let names = changed.iter().filter(|(_, kind)| *kind == how).map(|(part, _)| part.as_str());
            Some(format!("{verb} {}", shorten_list(names.collect())?))
        };
        let kinds = [("changed", "changed"), ("additional", "added"), ("missing", "removed")];
        let what = Vec::from_iter(kinds.into_iter().filter_map(of_kind)).join("; ");
        saved.changes.insert(0, Change { time: rfc3339(now_ms), digest: format!("{digest:016x}"), what });
        saved.changes.truncate(CHANGES_MAX);
        saved.parts = parts;
        let _ = state_file::write(&self.0, &saved);
        saved.changes
    }
}
