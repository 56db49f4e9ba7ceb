//! Static and file service discovery: targets in the configuration, or in JSON and YAML files that can change.
//!
//! Files are read after each notification of the operating system and at every refresh. A file that cannot be read or
//! parsed keeps its last valid list and reports the error. Reading is blocking: call it outside of async threads.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use koios_config::{FileSd, ScrapeConfig, StaticGroup, expand_globs};
use koios_model::{Labels, read_text};
use notify::{RecommendedWatcher, RecursiveMode, Watcher};
use serde::de::{Error, MapAccess, Visitor};

use crate::target::{ADDRESS, TargetGroup};

/// Maximum size of a target file, in bytes.
const FILE_MAX: u64 = 64 << 20;
/// Label with the path of the file that contained a target.
pub const FILE_PATH: &str = "__meta_filepath";

/// The target groups in the configuration of a job.
pub fn static_groups(job: &ScrapeConfig) -> Vec<TargetGroup> {
    let groups = job.static_configs.iter().enumerate();
    groups.map(|(i, g)| group(format!("static/{i}"), g, None)).collect()
}

/// Converts a group and adds the label that says where it was found.
pub fn group(source: String, from: &StaticGroup, found: Option<(&str, &str)>) -> TargetGroup {
    let labels =
        found.map_or_else(|| from.labels.clone(), |(name, location)| from.labels.with(name, location));
    let targets = from.targets.iter().map(|t| Labels::from_pairs([(ADDRESS, t.as_str())])).collect();
    TargetGroup { source, labels, targets }
}

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileProblem {
    /// Path of the file.
    pub path: PathBuf,
    /// Reason, with line and column if known.
    pub cause: String,
}

/// Result of reading the files.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FileUpdate {
    /// Groups of all files; for an invalid file its last valid list.
    pub groups: Vec<TargetGroup>,
    /// Files that cannot be used.
    pub problems: Vec<FileProblem>,
    /// Whether the groups differ from those of the last poll.
    pub changed: bool,
}

/// File service discovery of one job.
#[derive(Debug, Default)]
pub struct FileDiscovery {
    patterns: Vec<PathBuf>,
    /// Original paths of directories whose files are copies.
    origins: BTreeMap<PathBuf, PathBuf>,
    refresh_ms: i64,
    good: BTreeMap<PathBuf, Vec<TargetGroup>>,
}

impl FileDiscovery {
    /// The state before the first poll.
    pub fn new(configs: &[FileSd]) -> Self {
        Self {
            patterns: configs.iter().flat_map(|c| c.files.clone()).collect(),
            origins: configs.iter().flat_map(|c| c.origins.clone()).collect(),
            refresh_ms: configs.iter().map(|c| c.refresh_ms).min().unwrap_or(i64::MAX),
            ..Self::default()
        }
    }

    /// Refresh interval for polls without a notification, milliseconds.
    pub fn refresh_ms(&self) -> i64 {
        self.refresh_ms
    }

    /// Reads all files.
    pub fn poll(&mut self) -> FileUpdate {
        let mut update = FileUpdate::default();
        let files = expand_globs(&self.patterns);
        let mut good = BTreeMap::new();
        for path in files {
            match read(&path, &self.shown(&path)) {
                Ok(groups) => {
                    good.insert(path, groups);
                }
                Err(cause) => {
                    // A deleted file loses its targets; an invalid one keeps them.
                    if let Some(groups) = self.good.get(&path).filter(|_| path.exists()) {
                        good.insert(path.clone(), groups.clone());
                    }
                    update.problems.push(FileProblem { path, cause });
                }
            }
        }
        update.groups = good.values().flatten().cloned().collect();
        update.changed = !self.good.values().flatten().eq(&update.groups);
        self.good = good;
        update
    }

    /// Path of a file as shown in the labels of its targets.
    fn shown(&self, path: &Path) -> PathBuf {
        let origin = path.parent().and_then(|dir| self.origins.get(dir));
        origin.zip(path.file_name()).map_or_else(|| path.to_owned(), |(dir, name)| dir.join(name))
    }

    /// Calls `changed` whenever a watched directory changes, from a separate thread, until the returned watch is
    /// dropped. If the operating system refuses to watch, the refresh interval still applies.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn watch(&self, changed: impl Fn() + Send + 'static) -> Result<FileWatch, WatchError> {
        let on_event = move |event: notify::Result<notify::Event>| {
            if event.is_ok_and(|e| !e.kind.is_access()) {
                changed();
            }
        };
        let mut watcher = notify::recommended_watcher(on_event)?;
        let mut dirs: Vec<&Path> = self.patterns.iter().filter_map(|p| p.parent()).collect();
        dirs.sort_unstable();
        dirs.dedup();
        for dir in dirs {
            let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            watcher
                .watch(dir, RecursiveMode::NonRecursive)
                .map_err(|e| WatchError::Directory(dir.to_owned(), e))?;
        }
        Ok(watcher)
    }
}

/// Watches directories until it is dropped.
pub type FileWatch = RecommendedWatcher;

/// Why files cannot be watched.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The operating system gives no notifications.
    #[error(transparent)]
    Start(#[from] notify::Error),
    /// One directory cannot be watched.
    #[error("{}: {}", .0.display(), .1)]
    Directory(PathBuf, #[source] notify::Error),
}

fn read(path: &Path, shown: &Path) -> Result<Vec<TargetGroup>, String> {
    let size = fs::metadata(path).map_err(|e| e.to_string())?.len();
    if size > FILE_MAX {
        return Err(format!("{size} bytes, more than {FILE_MAX}"));
    }
    let text = read_text(path)?;
    let json = path.extension().is_some_and(|e| e.eq_ignore_ascii_case("json"));
    let groups = if json {
        parse_json(&text).map_err(|e| e.to_string())?
    } else {
        koios_config::parse_target_groups(&text, &path.to_string_lossy()).map_err(|e| e.summary())?
    };
    let location = shown.to_string_lossy();
    Ok(groups.iter().map(|g| group(location.to_string(), g, Some((FILE_PATH, &location)))).collect())
}

/// A target group as Go's JSON package reads it: the case of keys does not matter, and `null` is an empty value.
#[derive(Default)]
struct JsonGroup {
    targets: Vec<Option<String>>,
    labels: BTreeMap<String, Option<String>>,
}

impl<'de> serde::Deserialize<'de> for JsonGroup {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = JsonGroup;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a target group: {\"targets\": [\"host:port\"], \"labels\": {\"name\": \"value\"}}",
                )
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonGroup, A::Error> {
                let mut group = JsonGroup::default();
                while let Some(key) = map.next_key::<String>()? {
                    match key.to_ascii_lowercase().as_str() {
                        "targets" => group.targets = map.next_value::<Option<_>>()?.unwrap_or_default(),
                        "labels" => group.labels = map.next_value::<Option<_>>()?.unwrap_or_default(),
                        _ => return Err(A::Error::unknown_field(&key, &["targets", "labels"])),
                    }
                }
                Ok(group)
            }
        }
        d.deserialize_map(Fields)
    }
}

/// Parses groups in the JSON format that target files and HTTP service discovery share.
///
/// # Errors
/// What is wrong, with line and column.
pub fn parse_json(text: &str) -> Result<Vec<StaticGroup>, serde_json::Error> {
    // Programs in Go write an empty list as `null`.
    let groups = serde_json::from_str::<Option<Vec<JsonGroup>>>(text)?.unwrap_or_default();
    let convert = |g: JsonGroup| StaticGroup {
        targets: g.targets.into_iter().flatten().filter(|t| !t.is_empty()).collect(),
        labels: Labels::from_pairs(
            g.labels.into_iter().map(|(name, value)| (name, value.unwrap_or_default())),
        ),
    };
    Ok(groups.into_iter().map(convert).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    fn discovery(dir: &Path) -> FileDiscovery {
        FileDiscovery::new(&[FileSd {
            files: vec![dir.join("*.json"), dir.join("b.yml")],
            refresh_ms: 60_000,
            origins: BTreeMap::new(),
        }])
    }

    fn addresses(update: &FileUpdate) -> Vec<String> {
        update.groups.iter().flat_map(|g| &g.targets).map(|t| t.value(ADDRESS).to_owned()).collect()
    }

    #[test]
    fn json_is_read_as_programs_write_it() {
        let read = |text: &str| {
            parse_json(text).map(|groups| (groups[0].targets.clone(), groups[0].labels.to_string()))
        };
        let one = |labels: &str| (vec!["a:1".to_owned()], labels.to_owned());
        assert_eq!(read(r#"[{"targets":["a:1"],"labels":null}]"#).unwrap(), one("{}"));
        assert_eq!(
            read(r#"[{"Targets":["a:1",null,""],"LABELS":{"b":null,"c":"d"}}]"#).unwrap(),
            one(r#"{c="d"}"#)
        );
        assert_eq!(read(r#"[{"targets":null}]"#).unwrap().0, [""; 0]);
        assert!(read("[{}]").is_ok());
        for bad in ["[null]", r#"[{"targets":"a:1"}]"#, r#"[{"targets":[1]}]"#, r#"[{"target":["a:1"]}]"#] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn reads_keeps_the_last_good_list_and_forgets_deleted_files() {
        let dir = tempfile::tempdir().unwrap();
        let (json, yaml) = (dir.path().join("a.json"), dir.path().join("b.yml"));
        fs::write(&json, "[{\"targets\":[\"a:1\"],\"labels\":{\"x\":\"1\"}},{\"targets\":[]}]").unwrap();
        fs::write(&yaml, "- targets: [b:1, b:2]\n  labels: {y: 2}\n").unwrap();
        let mut d = discovery(dir.path());
        let first = d.poll();
        assert_eq!(addresses(&first), ["a:1", "b:1", "b:2"]);
        assert!(first.changed && first.problems.is_empty());
        let group = &first.groups[0];
        assert_eq!((group.labels.value("x"), group.labels.value(FILE_PATH)), ("1", json.to_str().unwrap()));
        assert!(!d.poll().changed);
        fs::write(&yaml, "- targets: [b:1\n").unwrap();
        fs::write(&json, "[{\"target\":[]}]").unwrap();
        let broken = d.poll();
        assert_eq!(addresses(&broken), ["a:1", "b:1", "b:2"]);
        assert_eq!((broken.changed, broken.problems.len()), (false, 2));
        assert!(broken.problems[0].cause.contains("line 1 column 10"), "{:?}", broken.problems);
        assert!(broken.problems[1].cause.contains("b.yml:"), "{:?}", broken.problems);
        fs::remove_file(&json).unwrap();
        fs::remove_file(&yaml).unwrap();
        let gone = d.poll();
        assert!(gone.changed && gone.groups.is_empty());
    }

    #[test]
    fn copies_are_shown_with_the_paths_of_their_originals() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.json"), "[{\"targets\":[\"a:1\"]}]").unwrap();
        let origins = [(dir.path().to_owned(), PathBuf::from("targets"))].into();
        let files = vec![dir.path().join("*.json")];
        let mut copied = FileDiscovery::new(&[FileSd { files, refresh_ms: 1, origins }]);
        assert_eq!(copied.poll().groups[0].labels.value(FILE_PATH), "targets/a.json");
    }

    #[test]
    fn a_change_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let d = discovery(dir.path());
        let (tx, rx) = mpsc::channel();
        let watch = d.watch(move || {
            let _ = tx.send(());
        });
        let _watch = watch.unwrap();
        fs::write(dir.path().join("a.json"), "[]").unwrap();
        rx.recv_timeout(Duration::from_secs(10)).expect("no notification");
    }
}
