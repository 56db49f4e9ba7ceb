//! Keeps the rule files in force in `cluster/rule-files.json`, so that a start with a broken file ends no rules.
//!
//! The functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use koios_cluster::state_file;
use koios_rules::{RuleError, RuleText};

/// Rule files by the pattern that names them.
pub(crate) type FilesByPattern = BTreeMap<String, Vec<RuleText>>;

pub(crate) struct SavedFiles {
    path: PathBuf,
    files: FilesByPattern,
    /// Whether they are those of the process before.
    pub is_of_last_process: bool,
}

impl SavedFiles {
    pub fn open(storage: &Path) -> Self {
        let path = storage.join("cluster").join("rule-files.json");
        Self { files: state_file::read(&path).unwrap_or_default(), path, is_of_last_process: true }
    }

    pub fn texts(&self) -> impl Iterator<Item = RuleText> {
        self.files.values().flatten().cloned()
    }

    /// The files of a pattern that matches nothing, if their directory may not be mounted yet at a start.
    pub fn awaited(&self, pattern: &Path) -> Vec<RuleError> {
        let is_absent = |text: &&RuleText| {
            let directory = Path::new(&text.file).parent().filter(|path| !path.as_os_str().is_empty());
            directory.is_some_and(|path| !path.read_dir().is_ok_and(|mut entries| entries.next().is_some()))
        };
        let what =
            "its directory was missing or empty at the start. Reload when it is back, or to end these rules";
        let files = if self.is_of_last_process { self.files.get(&*pattern.to_string_lossy()) } else { None };
        let absent = files.into_iter().flatten().filter(is_absent);
        absent.map(|text| RuleError { file: text.file.clone(), what: what.to_owned() }).collect()
    }

    pub fn save(&mut self, mut files: FilesByPattern) {
        self.is_of_last_process = false;
        files.retain(|_, texts| !texts.is_empty());
        if files != self.files && state_file::write(&self.path, &files).is_ok() {
            self.files = files;
        }
    }
}
