//! The external labels that the Prometheus had earlier, as far as this node has seen them.
//!
//! Needed only without access to the data directory: the blocks of the Prometheus are then known by their labels. Stored
//! in `sidecar-labels.json` below the storage directory, for one URL: another URL may be another Prometheus. Bound:
//! `FORMER_MAX` label sets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use koios_model::{Labels, atomic_file};
use serde::{Deserialize, Serialize};

/// Name of the file.
const FILE: &str = "sidecar-labels.json";
/// Maximum number of label sets. Beyond that the oldest are dropped.
const FORMER_MAX: usize = 64;

type Pairs = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    url: String,
    current: Pairs,
    former: Vec<Former>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Former {
    labels: Pairs,
    /// When the change was noticed, wall-clock milliseconds.
    until_ms: i64,
}

/// The current and former external labels of the Prometheus, kept on disk.
pub struct FormerLabels {
    path: PathBuf,
    record: Record,
}

impl FormerLabels {
    /// Reads the file. One that is missing, damaged or for another URL counts as empty.
    pub fn open(storage: &Path, url: &str) -> Self {
        let path = storage.join(FILE);
        let read = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
        let record = read.filter(|r| r.url == url);
        let empty = || Record { url: url.to_owned(), ..Record::default() };
        Self { path, record: record.unwrap_or_else(empty) }
    }

    /// Records the labels that the Prometheus has at `now_ms`. Returns whether they have changed.
    pub fn observe(&mut self, labels: &Labels, now_ms: i64) -> bool {
        let now: Pairs = labels.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        if now == self.record.current {
            return false;
        }
        let before = std::mem::replace(&mut self.record.current, now);
        if !before.is_empty() {
            self.record.former.push(Former { labels: before, until_ms: now_ms });
        }
        let excess = self.record.former.len().saturating_sub(FORMER_MAX);
        self.record.former.drain(..excess);
        let text = serde_json::to_string_pretty(&self.record).expect("BUG: the record is always valid JSON");
        if let Err(e) = atomic_file::write(&self.path, text.as_bytes()) {
            tracing::warn!(err = %e, "could not save the external labels of the Prometheus");
        }
        true
    }

    /// Whether a block with these external labels, which ends at `max_time`, is from this Prometheus. A compactor of
    /// Thanos may have removed labels that distinguish replicas.
    pub fn has_block(&self, labels: &Pairs, max_time: i64, compacted: bool) -> bool {
        let same = |own: &Pairs| {
            if compacted {
                !labels.is_empty() && labels.iter().all(|pair| own.get(pair.0) == Some(pair.1))
            } else {
                labels == own
            }
        };
        same(&self.record.current)
            || self.record.former.iter().any(|f| max_time <= f.until_ms && same(&f.labels))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_known_by_earlier_labels_until_the_change() {
        let dir = tempfile::tempdir().unwrap();
        let labels = |site: &str| Labels::from_pairs([("site", site), ("replica", "a")]);
        let pairs = |site: &str| Pairs::from([("site".into(), site.into()), ("replica".into(), "a".into())]);
        let mut known = FormerLabels::open(dir.path(), "http://p");
        assert!(known.observe(&labels("old"), 100) && !known.observe(&labels("old"), 200));
        assert!(known.observe(&labels("new"), 300));
        let mut known = FormerLabels::open(dir.path(), "http://p");
        assert!(!known.observe(&labels("new"), 400), "it was saved");
        assert!(known.has_block(&pairs("old"), 300, false) && known.has_block(&pairs("new"), 900, false));
        assert!(!known.has_block(&pairs("old"), 301, false), "another Prometheus has the labels now");
        let merged = Pairs::from([("site".into(), "old".into())]);
        assert!(known.has_block(&merged, 300, true) && !known.has_block(&merged, 300, false));
        assert!(!known.has_block(&Pairs::new(), 300, true));
        let other = FormerLabels::open(dir.path(), "http://q");
        assert!(!other.has_block(&pairs("old"), 300, false), "another Prometheus");
    }
}
