//! Static and file service discovery: targets in the configuration, or in JSON and YAML files that can change.
//!
//! A file is read when its size, its times or its inode have changed. Unlike notifications of the operating system, that also finds
//! directories that come late or are replaced, links that move, and changes on a network file system. A file that cannot be read or
//! parsed keeps its last valid list and reports the error. Reading is blocking: call it outside of async threads.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use koios_config::{FileSd, ScrapeConfig, StaticGroup, expand_globs};
use koios_model::{Labels, read_text};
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
}

/// Tells whether a file or a directory may have changed.
#[derive(Debug, Default)]
struct ChangeCheck {
    /// Inode, size, and the time of the last change of its content or its inode. `None` if it does not exist.
    stamp: Option<(u64, u64, i64, i64)>,
    /// Whether two looks have found that stamp. File systems have coarse times, so a change just after another may leave it as it is.
    is_settled: bool,
}

impl ChangeCheck {
    fn has_changed(&mut self, path: &Path) -> bool {
        let stamp =
            fs::metadata(path).ok().map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()));
        let is_same = std::mem::replace(&mut self.stamp, stamp) == stamp;
        !(std::mem::replace(&mut self.is_settled, is_same) && is_same)
    }
}

#[derive(Debug, Default)]
struct TargetFile {
    check: ChangeCheck,
    /// The last valid list.
    groups: Vec<TargetGroup>,
    problem: Option<String>,
}

/// File service discovery of one job.
#[derive(Debug, Default)]
pub struct FileDiscovery {
    patterns: Vec<PathBuf>,
    /// Original paths of directories whose files are copies.
    origins: BTreeMap<PathBuf, PathBuf>,
    refresh_ms: i64,
    /// Those of the patterns.
    directories: BTreeMap<PathBuf, ChangeCheck>,
    files: BTreeMap<PathBuf, TargetFile>,
}

impl FileDiscovery {
    /// The state before the first poll.
    pub fn new(configs: &[FileSd]) -> Self {
        let patterns = Vec::from_iter(configs.iter().flat_map(|c| c.files.clone()));
        let directory = |pattern: &PathBuf| {
            (Path::new(".").join(pattern.parent().unwrap_or(pattern)), ChangeCheck::default())
        };
        Self {
            directories: patterns.iter().map(directory).collect(),
            patterns,
            origins: configs.iter().flat_map(|c| c.origins.clone()).collect(),
            refresh_ms: configs.iter().map(|c| c.refresh_ms).min().unwrap_or(i64::MAX),
            ..Self::default()
        }
    }

    /// Time after which all files are read again although they look the same, milliseconds.
    pub fn refresh_ms(&self) -> i64 {
        self.refresh_ms
    }

    /// Reads all files.
    pub fn poll(&mut self) -> FileUpdate {
        self.read_changed(true);
        FileUpdate { groups: self.groups().cloned().collect(), problems: self.problems().collect() }
    }

    /// Reads the files that have changed, or `all`. Returns `None` if there were none, or else whether the groups have changed.
    pub fn read_changed(&mut self, all: bool) -> Option<bool> {
        let mut changes = None;
        if self.directories.iter_mut().fold(all, |changed, (path, check)| check.has_changed(path) | changed) {
            let mut before = std::mem::take(&mut self.files);
            let paths = std::collections::BTreeSet::from_iter(expand_globs(&self.patterns));
            self.files = paths
                .into_iter()
                .map(|path| before.remove_entry(&path).unwrap_or((path, TargetFile::default())))
                .collect();
            changes =
                (all || !before.is_empty()).then(|| before.values().any(|file| !file.groups.is_empty()));
        }
        for (path, file) in &mut self.files {
            if !(file.check.has_changed(path) || all) {
                continue;
            }
            let result = read(path, &shown(path, &self.origins));
            file.problem = result.as_ref().err().cloned();
            // A deleted file loses its targets; an invalid one keeps them.
            let groups = result
                .ok()
                .or_else(|| (!path.exists()).then(Vec::new))
                .filter(|groups| *groups != file.groups);
            changes = changes.max(Some(groups.is_some()));
            file.groups = groups.unwrap_or_else(|| std::mem::take(&mut file.groups));
        }
        changes
    }

    /// The groups of all files; for an invalid file its last valid list.
    pub fn groups(&self) -> impl Iterator<Item = &TargetGroup> {
        self.files.values().flat_map(|file| &file.groups)
    }

    /// The files that cannot be used.
    pub fn problems(&self) -> impl Iterator<Item = FileProblem> {
        self.files
            .iter()
            .filter_map(|(path, file)| Some(FileProblem { cause: file.problem.clone()?, path: path.clone() }))
    }
}

/// Path of a file as shown in the labels of its targets.
fn shown(path: &Path, origins: &BTreeMap<PathBuf, PathBuf>) -> PathBuf {
    let origin = path.parent().and_then(|dir| origins.get(dir));
    origin.zip(path.file_name()).map_or_else(|| path.to_owned(), |(dir, name)| dir.join(name))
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
        assert!(first.problems.is_empty());
        let group = &first.groups[0];
        assert_eq!((group.labels.value("x"), group.labels.value(FILE_PATH)), ("1", json.to_str().unwrap()));
        assert_eq!(d.read_changed(true), Some(false));
        fs::write(&yaml, "- targets: [b:1\n").unwrap();
        fs::write(&json, "[{\"target\":[]}]").unwrap();
        let broken = d.poll();
        assert_eq!(addresses(&broken), ["a:1", "b:1", "b:2"]);
        assert_eq!(broken.problems.len(), 2);
        assert!(broken.problems[0].cause.contains("line 1 column 10"), "{:?}", broken.problems);
        assert!(broken.problems[1].cause.contains("b.yml:"), "{:?}", broken.problems);
        fs::remove_file(&json).unwrap();
        fs::remove_file(&yaml).unwrap();
        assert_eq!((d.read_changed(false), d.groups().count()), (Some(true), 0));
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
    fn changes_are_found_in_directories_that_come_late_or_are_links_and_nothing_else_is_read() {
        let root = tempfile::tempdir().unwrap();
        let (link, mut d) = (root.path().join("link"), discovery(&root.path().join("link")));
        let mut settle = || {
            let changes = [(); 3].map(|()| d.read_changed(false));
            assert_eq!(changes[2], None);
            (changes[0], Vec::from_iter(d.groups().map(|g| g.targets[0].value(ADDRESS).to_owned())).join(" "))
        };
        assert_eq!(settle().1, "");
        for name in ["one", "two"] {
            fs::create_dir(root.path().join(name)).unwrap();
            fs::write(root.path().join(name).join("a.json"), format!("[{{\"targets\": [\"{name}\"]}}]"))
                .unwrap();
            std::os::unix::fs::symlink(name, root.path().join("next")).unwrap();
            fs::rename(root.path().join("next"), &link).unwrap();
            assert_eq!(settle(), (Some(true), name.to_owned()));
        }
        fs::write(link.join("of-another-job.yml"), "[]").unwrap();
        assert_eq!(settle(), (None, "two".to_owned()));
        fs::write(link.join("b.yml"), "[{targets: [three]}]").unwrap();
        assert_eq!(settle(), (Some(true), "two three".to_owned()));
    }
}
