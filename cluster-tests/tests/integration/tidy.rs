//! The project's rules as a test: dependencies between crates, banned calls, sizes, comments, shipped files.
//!
//! Reads the sources as text. An error names the file and the line.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 600;
const FUNCTION_LINES_MAX: usize = 70;

/// The folders of `src`, lowest first. A crate uses only its own folder and lower ones.
const FOLDERS: [&str; 15] = [
    "common",
    "storage",
    "cluster",
    "store",
    "query",
    "remote",
    "state",
    "ingest",
    "compaction",
    "upload",
    "rules",
    "coordination",
    "server",
    "tools",
    "node",
];

/// Level of each crate, and the crates on its own level that it may use.
const LEVELS: &[(&str, u8, &[&str])] = &[
    ("model", 0, &[]),
    ("config", 0, &["model"]),
    ("telemetry", 0, &["model"]),
    ("proto", 0, &[]),
    ("runtime", 1, &[]),
    ("chunk", 1, &[]),
    ("block", 1, &["chunk"]),
    ("flags", 1, &[]),
    ("tls", 1, &[]),
    ("tenant", 1, &[]),
    ("template", 1, &[]),
    ("tsdb", 2, &[]),
    ("compact", 2, &[]),
    ("promql", 2, &[]),
    ("scrape", 2, &["http-client"]),
    ("auth", 2, &["http-client", "promql"]),
    ("dns", 2, &[]),
    ("discovery", 2, &["http-client", "dns"]),
    ("kubernetes", 2, &["http-client", "promql", "scrape"]),
    ("objstore", 2, &["http-client"]),
    ("http-client", 2, &[]),
    ("scheduler", 2, &[]),
    ("profile", 2, &[]),
    ("cluster", 3, &[]),
    ("notifier", 3, &[]),
    ("traces", 3, &[]),
    ("placement", 4, &[]),
    ("versions", 4, &[]),
    ("peer-calls", 4, &[]),
    ("metric-usage", 4, &[]),
    ("documents", 5, &[]),
    ("store", 5, &[]),
    ("rules", 5, &[]),
    ("remote-api", 5, &[]),
    ("ledger", 6, &[]),
    ("import-export", 6, &[]),
    ("query", 6, &[]),
    ("remote-write-queue", 6, &[]),
    ("otlp", 6, &[]),
    ("remote-query", 6, &[]),
    ("migration", 7, &[]),
    ("heads", 7, &[]),
    ("targets", 7, &["heads"]),
    ("ruler", 7, &["block-upload", "frontend", "heads", "node-storage", "targets"]),
    ("cluster-config", 7, &["ruler", "targets"]),
    ("membership", 7, &["heads", "node-storage"]),
    ("distributor", 7, &["heads"]),
    ("frontend", 7, &[]),
    ("node-storage", 7, &["heads"]),
    ("bucket-compaction", 7, &["node-storage", "status"]),
    ("deletion", 7, &["bucket-compaction", "heads", "node-storage"]),
    ("block-copies", 7, &["bucket-compaction", "deletion", "heads", "node-storage"]),
    ("wal-archive", 7, &["deletion", "node-storage"]),
    ("block-upload", 7, &["bucket-compaction", "heads", "node-storage"]),
    ("node-bucket", 7, &["node-storage", "wal-archive"]),
    ("sidecar", 7, &[]),
    ("status", 7, &[]),
    ("actors", 8, &[]),
    ("http", 8, &[]),
    ("scheduled-backup", 8, &[]),
    ("security", 9, &[]),
    ("tools", 10, &[]),
    ("node", 11, &[]),
    ("simulator", 11, &["test-members"]),
    ("faulty-store", 11, &[]),
    ("test-members", 11, &[]),
    ("testing", 11, &[]),
    ("cluster-tests", 12, &[]),
];

/// Modules of the query crate, lowest first, each with the other modules that it may use.
const QUERY_MODULES: &[(&str, &[&str])] = &[
    ("samples", &[]),
    ("request", &["samples"]),
    ("traits", &["request"]),
    ("stats", &["request"]),
    ("old_samples", &["traits"]),
    ("target_leases", &["request"]),
    ("leaf", &["samples", "request", "traits", "stats", "old_samples"]),
    ("coordinator", &["samples", "request", "traits", "stats", "old_samples", "target_leases", "leaf"]),
    ("thanos", &["samples", "request", "coordinator"]),
];

/// Libraries that only some crates may name in their manifest.
const LIBRARIES: [(&str, &[&str]); 6] = [
    ("actix", &["actors", "node"]),
    ("actix-rt", &["actors", "security"]),
    ("actix-web", &["http", "security", "node"]),
    ("chitchat", &["cluster"]),
    ("object_store", &["objstore", "faulty-store"]),
    (
        "tonic",
        &[
            "frontend",
            "proto",
            "peer-calls",
            "store",
            "import-export",
            "otlp",
            "query",
            "sidecar",
            "http",
            "security",
            "node",
            "cluster-tests",
        ],
    ),
];

/// Texts that may appear only below these paths.
const CALLS: [(&str, &[&str]); 8] = [
    ("do_send(", &["actors/src/actix_ext/"]),
    ("SyncArbiter", &["actors/src/actix_ext/"]),
    ("run_interval", &["actors/src/actix_ext/"]),
    ("actix::Supervisor", &["actors/src/actix_ext/"]),
    ("unbounded_channel", &["actors/src/actix_ext/"]),
    ("Instant::now", &["src/common/model/src/clock.rs", "src/common/runtime/", "actors/src/actix_ext/"]),
    ("SystemTime::now", &["src/common/model/src/clock.rs"]),
    ("self_node_state", &["src/cluster/cluster/src/gossip/task.rs"]),
];

const REGISTRIES: [&str; 4] = ["crates.io", "pypi.org", "npmjs.org", "deb.debian.org"];
/// Where people keep their checkouts. A path below these is valid on one machine only.
const PERSONAL_DIRECTORIES: [&str; 3] = ["/Users/", "/root/", "/work/"];

const UNFINISHED: [&str; 4] = ["todo!(", "unimplemented!(", "FIXME", "assert!(true"];

pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("workspace root")
}

/// All files below `dir`, without build output.
pub fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> =
        fs::read_dir(dir).expect("directory").map(|e| e.expect("entry").path()).collect();
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if ["target", ".git", "node_modules", "gen", "data"].contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            files(&path, found);
        } else {
            found.push(path);
        }
    }
}

pub fn sources() -> Vec<(String, String)> {
    let root = root();
    let mut all = Vec::new();
    for top in ["src", "actors", "proto", "cluster-tests", "fuzz"] {
        files(&root.join(top), &mut all);
    }
    all.into_iter()
        .filter(|p| p.extension().is_some_and(|e| e == "rs"))
        .map(|p| {
            let text = fs::read_to_string(&p).expect("source");
            (p.strip_prefix(&root).expect("below the root").display().to_string(), text)
        })
        .collect()
}

fn manifests() -> BTreeMap<String, Vec<String>> {
    let root = root();
    let mut crates = BTreeMap::new();
    let inside = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|e| e.expect("entry").path());
    let mut dirs = Vec::from_iter(inside(root.join("src")).flat_map(inside));
    dirs.extend(
        [
            "src/node",
            "actors",
            "proto",
            "cluster-tests",
            "cluster-tests/faulty-store",
            "cluster-tests/simulator",
            "cluster-tests/test-members",
            "cluster-tests/testing",
        ]
        .map(|d| root.join(d)),
    );
    for dir in dirs.into_iter().filter(|d| d.join("Cargo.toml").exists()) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let text = fs::read_to_string(dir.join("Cargo.toml")).expect("manifest");
        let mut section = "";
        let mut deps = Vec::new();
        for line in text.lines() {
            if let Some(s) = line.strip_prefix('[') {
                section = if s.starts_with("dependencies") { "dependencies" } else { "" };
            } else if section == "dependencies"
                && let Some((dep, _)) = line.split_once('=')
            {
                deps.push(dep.trim().trim_end_matches(".workspace").to_owned());
            }
        }
        crates.insert(name, deps);
    }
    crates
}

pub fn report(broken: Vec<String>) {
    assert!(broken.is_empty(), "project rules broken:\n  {}", broken.join("\n  "));
}

#[test]
fn dependencies_point_down() {
    let level = |name: &str| LEVELS.iter().find(|(n, _, _)| *n == name);
    let mut broken = Vec::new();
    for (name, deps) in manifests() {
        let Some((_, own, neighbours)) = level(&name) else {
            broken.push(format!("crate {name} has no level in this test"));
            continue;
        };
        for dep in deps.iter().filter_map(|d| d.strip_prefix("koios-")) {
            match level(dep) {
                Some((_, theirs, _)) if theirs < own || neighbours.contains(&dep) => {}
                _ => broken.push(format!("{name} (L{own}) must not use {dep}")),
            }
        }
        for (library, allowed) in LIBRARIES {
            if deps.iter().any(|d| d == library) && !allowed.contains(&name.as_str()) {
                broken.push(format!("{name} must not use {library}"));
            }
        }
        if *own <= 1 && name != "runtime" && deps.iter().any(|d| d == "tokio") {
            broken.push(format!("{name} (L{own}) must not use tokio"));
        }
    }
    report(broken);
}

#[test]
fn folders_point_down_in_the_order_of_the_architecture_page() {
    let root = root();
    let crates = manifests();
    let position = |name: &str| {
        let has_crate = |folder: &&str| root.join("src").join(folder).join(name).join("Cargo.toml").exists();
        FOLDERS.iter().position(has_crate)
    };
    let mut broken = Vec::new();
    for (name, deps) in &crates {
        let Some(own) = position(name) else { continue };
        for dep in deps.iter().filter_map(|dep| dep.strip_prefix("koios-")) {
            if let Some(higher) = position(dep).filter(|theirs| *theirs > own) {
                broken.push(format!("{}/{name} must not use {}/{dep}", FOLDERS[own], FOLDERS[higher]));
            }
        }
    }
    report(broken);
    let entries = fs::read_dir(root.join("src")).expect("directory").map(|entry| entry.expect("entry"));
    for folder in entries.filter(|entry| entry.path().is_dir()).map(|entry| entry.file_name()) {
        assert!(FOLDERS.iter().any(|known| folder == *known), "{folder:?} has no place in this test");
    }
    let page = fs::read_to_string(root.join("docs/internals/architecture.md")).expect("the page");
    let rows = page.lines().filter_map(|line| line.trim_start_matches(['|', ' ', '[']).strip_prefix("`src/"));
    let listed = Vec::from_iter(rows.filter_map(|row| row.split('`').next()).rev());
    assert_eq!(listed, FOLDERS);
}

#[test]
fn modules_of_the_query_crate_point_down() {
    let top = "src/query/query/src/";
    let mut broken = Vec::new();
    for (path, text) in sources() {
        let Some(inside) = path.strip_prefix(top).filter(|p| !["lib.rs", "testing.rs"].contains(p)) else {
            continue;
        };
        let own = inside.split(['/', '.']).next().unwrap_or("");
        let Some((_, allowed)) = QUERY_MODULES.iter().find(|(name, _)| *name == own) else {
            broken.push(format!("{path}: module {own} is not in this test"));
            continue;
        };
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            for used in code.split("crate::").skip(1) {
                let used = used.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("");
                // Types that `lib.rs` exports could hide a dependency, so the module must be named.
                if used != own && used != "testing" && !allowed.contains(&used) {
                    broken.push(format!("{path}:{}: {own} must not use crate::{used}", number + 1));
                }
            }
        }
    }
    report(broken);
}

#[test]
fn banned_calls_stay_where_they_belong() {
    let mut broken = Vec::new();
    for (path, text) in sources().iter().filter(|(p, _)| !p.starts_with("cluster-tests/")) {
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            for (call, allowed) in CALLS {
                if code.contains(call) && !allowed.iter().any(|a| path.starts_with(a)) {
                    broken.push(format!("{path}:{}: {call} is not allowed here", number + 1));
                }
            }
            for mark in UNFINISHED {
                if code.contains(mark) {
                    broken.push(format!("{path}:{}: {mark} marks unfinished work", number + 1));
                }
            }
        }
    }
    report(broken);
}

#[test]
fn files_and_functions_are_short_and_open_with_a_comment() {
    let mut broken = Vec::new();
    for (path, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        if lines.len() > LINES_MAX {
            broken.push(format!("{path}: {} lines, at most {LINES_MAX}", lines.len()));
        }
        if !text.starts_with("//!") {
            broken.push(format!("{path}: does not open with //! and what it owns"));
        }
        for (start, name, length) in functions(&lines) {
            if length > FUNCTION_LINES_MAX {
                broken.push(format!(
                    "{path}:{start}: fn {name} has {length} lines, at most {FUNCTION_LINES_MAX}"
                ));
            }
        }
    }
    report(broken);
}

/// Line, name and length of every function. In formatted code, a function's closing brace has the function's own
/// indentation.
pub fn functions(lines: &[&str]) -> Vec<(usize, String, usize)> {
    let mut found = Vec::new();
    for (i, line) in lines.iter().enumerate() {
        let trimmed = line.trim_start();
        let words: Vec<&str> = trimmed.split_whitespace().collect();
        let Some(at) = words.iter().position(|w| *w == "fn") else { continue };
        let known =
            ["pub", "pub(crate)", "pub(super)", "async", "const", "unsafe", "extern", "\"C\"", "default"];
        if !words[..at].iter().all(|w| known.contains(w)) {
            continue;
        }
        let name = words.get(at + 1).unwrap_or(&"").split(['(', '<']).next().unwrap_or("").to_owned();
        let indent = &line[..line.len() - trimmed.len()];
        let close = format!("{indent}}}");
        let end = lines[i..].iter().position(|l| *l == close);
        if let Some(end) = end.filter(|_| !line.trim_end().ends_with(';') && !line.trim_end().ends_with('}'))
        {
            found.push((i + 1, name, end + 1));
        }
    }
    found
}

#[test]
fn the_function_counter_counts() {
    let text = "impl A {\n    pub fn one(&self) {\n        1;\n    }\n    fn two();\n}\nasync fn three(\n    a: u8,\n) {\n    if a {\n    }\n}";
    let lines: Vec<&str> = text.lines().collect();
    let names: Vec<(String, usize)> = functions(&lines).into_iter().map(|(_, n, l)| (n, l)).collect();
    assert_eq!(names, [("one".to_owned(), 3), ("three".to_owned(), 6)]);
}

#[test]
fn nothing_names_a_package_registry_or_a_personal_directory() {
    let root = root();
    let mut all = Vec::new();
    files(&root, &mut all);
    let mut broken = Vec::new();
    for path in all {
        let shown = path.strip_prefix(&root).expect("below the root").display().to_string();
        if shown == "Cargo.lock" || shown.ends_with("tidy.rs") || shown.ends_with("package-lock.json") {
            continue;
        }
        let Ok(text) = fs::read_to_string(&path) else { continue };
        for (number, line) in text.lines().enumerate() {
            for name in REGISTRIES.into_iter().chain(PERSONAL_DIRECTORIES) {
                if line.contains(name) {
                    broken.push(format!("{shown}:{}: names {name}", number + 1));
                }
            }
        }
    }
    report(broken);
}

#[test]
fn shipped_configurations_load_and_promised_documents_exist() {
    let root = root();
    let mut shipped = 0;
    for entry in fs::read_dir(root.join("config")).expect("config") {
        let path = entry.expect("entry").path();
        if path.extension().is_some_and(|e| e == "yml") {
            koios_config::load(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            shipped += 1;
        }
    }
    assert!(shipped >= 2, "config/ ships {shipped} files");
    for doc in [
        "README.md",
        "docs/internals/architecture.md",
        "docs/internals/life-of-a-sample.md",
        "docs/internals/life-of-a-query.md",
        "docs/internals/formats/wal.md",
        "docs/internals/formats/block.md",
    ] {
        assert!(root.join(doc).exists(), "{doc} is missing");
    }
}

#[test]
fn documents_name_files_that_exist() {
    let root = root();
    let mut all = Vec::new();
    files(&root, &mut all);
    let is_source = |name: &str| all.iter().any(|p| p.ends_with(name));
    let mut broken = Vec::new();
    for path in all.iter().filter(|p| p.extension().is_some_and(|e| e == "md")) {
        let shown = path.strip_prefix(&root).expect("below the root").display().to_string();
        let text = fs::read_to_string(path).expect("a document");
        for (number, line) in text.lines().enumerate() {
            let words = line.split('`').skip(1).step_by(2);
            for name in words.filter(|w| w.ends_with(".rs") && !w.contains([' ', '*'])) {
                if !is_source(name) {
                    broken.push(format!("{shown}:{}: names {name}, which is not there", number + 1));
                }
            }
        }
    }
    report(broken);
}

#[test]
fn comments_have_no_tests() {
    let mut broken = Vec::new();
    for (path, text) in sources() {
        let comments = || text.lines().map(str::trim_start).filter(|line| line.starts_with("//"));
        let ends = comments().filter(|line| line.trim_start_matches(['/', '!']).trim() == "```").count();
        if ends != comments().filter(|line| line.ends_with("```text")).count() {
            broken
                .push(format!("{path}: documentation tests are off (`doctest = false`); write a unit test"));
        }
    }
    report(broken);
}
