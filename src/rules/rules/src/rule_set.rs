//! The rule files of one source as they were last loaded. A file that became invalid keeps its last valid content.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use koios_model::{Labels, read_text};
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh64::xxh64;

use crate::partial_response::PartialStrategy;
use crate::rule::RuleGroup;
use crate::rule_file::{Dialect, RuleError, ignored_documents, read_dialect};

/// Largest rule file, bytes.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The content of a rule file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleText {
    /// Its path or name, as the API shows it.
    pub file: String,
    /// YAML.
    pub text: String,
    /// Not read here, but nodes of the previous release need it. 0 for a file, else the time of the last change, Unix milliseconds.
    pub modified_ms: i64,
}

impl RuleText {
    /// Reads a file in any usual encoding.
    ///
    /// # Errors
    /// Why it cannot be read.
    pub fn read(path: &Path) -> Result<Self, RuleError> {
        let file = path.display().to_string();
        let fault = |what: String| RuleError { file: file.clone(), what };
        let metadata = std::fs::metadata(path).map_err(|e| fault(e.to_string()))?;
        if metadata.len() > FILE_BYTES_MAX {
            let limit_mb = FILE_BYTES_MAX >> 20;
            return Err(fault(format!("it has more than {limit_mb} MB. Split it into several files")));
        }
        let text = read_text(path).map_err(|e| fault(e.to_string()))?;
        Ok(Self { file, text, modified_ms: 0 })
    }
}

/// `evaluation_interval` and `rule_query_offset` of `global`, milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct GroupDefaults {
    /// For groups without `interval`.
    pub interval_ms: i64,
    /// For groups without `query_offset`.
    pub offset_ms: i64,
}

/// A group with its defaults applied and its identity in the cluster.
#[derive(Clone, Debug)]
pub struct LoadedGroup {
    /// The group as written.
    pub group: Arc<RuleGroup>,
    /// Its identity: a hash of its source, the whole name of its file and its own name.
    pub key: u64,
    /// Its number in messages between nodes: the same without the directory,
    /// and with the position among the groups that this makes equal. It may change with each load.
    pub short_key: u64,
    /// Changes with everything that changes its results.
    pub digest: u64,
    /// That of this version in the register of the group.
    pub rank: i64,
    /// Evaluation interval, milliseconds. At least 1.
    pub interval_ms: i64,
    /// Query offset, milliseconds.
    pub offset_ms: i64,
}

impl LoadedGroup {
    /// A group without an identity in a cluster.
    pub fn new(group: Arc<RuleGroup>, defaults: GroupDefaults) -> Self {
        let interval_ms = group.interval_ms.unwrap_or(defaults.interval_ms).max(1);
        let offset_ms = group.offset_ms.unwrap_or(defaults.offset_ms);
        let head = json!([interval_ms, offset_ms, group.limit, group.partial == PartialStrategy::Warn]);
        let rules = group
            .rules
            .iter()
            .map(|r| json!([r.alert, r.name, r.expr, r.labels, r.annotations, r.for_ms, r.keep_firing_ms]));
        let parts = rules.chain([head]).chain(group.is_aligned.then(|| json!("aligned")));
        let digest = parts.fold(0, |seed, part| xxh64(part.to_string().as_bytes(), seed));
        Self { group, key: 0, short_key: 0, digest, rank: 0, interval_ms, offset_ms }
    }

    /// Of two versions of a group, the greater one is evaluated.
    pub fn version(&self) -> (i64, u64) {
        (self.rank, self.digest)
    }

    /// The hash from which Prometheus takes the evaluation times.
    pub fn schedule_hash(&self) -> u64 {
        Labels::from_pairs([("file", &self.group.file), ("name", &self.group.name)]).hash64()
    }

    pub(crate) fn without_alerts(&self) -> Self {
        let mut loaded = self.clone();
        Arc::make_mut(&mut loaded.group).rules.retain(|rule| !rule.alert);
        loaded
    }
}

/// The parsed files of one source of rules.
#[derive(Default)]
pub struct RuleSet {
    files: BTreeMap<String, (RuleText, Vec<Arc<RuleGroup>>)>,
    /// Why files were refused at the last load.
    pub errors: Vec<RuleError>,
    dialect: Dialect,
}

impl RuleSet {
    /// No files yet.
    pub fn new(dialect: Dialect) -> Self {
        Self { dialect, ..Self::default() }
    }

    /// Replaces the files. Those that are unchanged are not parsed again.
    pub fn load(&mut self, texts: impl IntoIterator<Item = Result<RuleText, RuleError>>) {
        let old = std::mem::replace(self, Self::new(self.dialect)).files;
        for text in texts {
            let parsed = text.and_then(|new| match old.get(&new.file) {
                Some(same) if same.0.text == new.text => Ok(same.clone()),
                _ => {
                    if let Some(warning) = ignored_documents(&new.text) {
                        tracing::warn!(file = new.file, "{warning}");
                    }
                    let groups = read_dialect(&new.file, &new.text, self.dialect)?;
                    Ok((new, groups.into_iter().map(Arc::new).collect()))
                }
            });
            let kept = parsed.map(Some).unwrap_or_else(|error| {
                let kept = old.get(&error.file).cloned();
                self.errors.push(error);
                kept
            });
            self.files.extend(kept.map(|file| (file.0.file.clone(), file)));
        }
    }

    /// The files whose groups are in force.
    pub fn texts(&self) -> Vec<RuleText> {
        self.files.values().map(|(text, _)| text.clone()).collect()
    }

    /// All groups, with the keys that they have in this `source`.
    pub fn groups(&self, source: &str, defaults: GroupDefaults) -> Vec<Arc<LoadedGroup>> {
        let (mut all, mut repeats) = (Vec::new(), BTreeMap::new());
        for (text, groups) in self.files.values() {
            let file_name = match koios_tenant::names::split_name(&text.file) {
                // Otherwise the group of another tenant could take over its key, and with it its alerts.
                (Some(_), _) => &text.file,
                (None, _) => text.file.rsplit('/').next().unwrap_or_default(),
            };
            for group in groups {
                let name = format!("{source}\n{file_name}\n{}", group.name);
                let repeat = *repeats.entry(name.clone()).and_modify(|n| *n += 1).or_insert(0);
                all.push(Arc::new(LoadedGroup {
                    key: xxh64(format!("{source}\n{}\n{}", text.file, group.name).as_bytes(), 0),
                    short_key: xxh64(name.as_bytes(), repeat),
                    ..LoadedGroup::new(group.clone(), defaults)
                }));
            }
        }
        all
    }
}
