//! What a release has stored opens whole, also after a kill at each step of its migration.
//!
//! `strace` kills the process before its n-th system call of one kind, so the product needs no hooks for this.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use koios_cluster_tests::recorded::{copy, differing, read_json};
use koios_cluster_tests::{Api, NodeSpec, binary, scratch};
use koios_testing::{data, require, shared};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The system calls between which a directory can differ. Architectures have different ones of each kind.
const CHANGES: [&str; 3] = ["write", "/^rename", "/^unlink"];

/// A storage directory with its configuration, and the answers of the release that wrote it.
struct Fixture {
    dir: PathBuf,
    expected: Value,
}

impl Fixture {
    fn at(dir: PathBuf) -> Self {
        Self { expected: read_json(&dir.join("expected.json.gz")), dir }
    }

    /// A node on a copy of the directory.
    fn node(&self, root: &Path) -> NodeSpec {
        let spec = NodeSpec::new("n0", root).config(&self.dir.join("koios.yml"));
        copy(&self.dir.join("data"), &spec.dir);
        let flags = self.expected["flags"].as_array().into_iter().flatten();
        flags.map(|flag| flag.as_str().unwrap()).fold(spec, NodeSpec::arg)
    }

    async fn check(&self, api: &Api, when: &str) {
        if let Some(cases) = self.expected.as_array() {
            let wrong = differing(api, cases).await;
            return assert!(cases.len() == 38 && wrong.is_empty(), "{when}:\n{}", wrong.join("\n"));
        }
        let cases = self.expected["cases"].as_array().unwrap();
        assert!(cases.len() > 10);
        for case in cases {
            let path = case["path"].as_str().unwrap();
            let header = case["tenant"].as_str().map(|tenant| ("X-Scope-OrgID", tenant));
            let (status, body) = api.request("GET", path, &[], header.as_slice()).await.unwrap();
            assert_eq!(json!([status, body]), case["answer"], "{when}: {path} with {header:?}");
        }
    }

    /// Checks the stored files, and again what this version has made of them.
    async fn answers_as_before(&self) {
        let root = scratch();
        let spec = self.node(root.path());
        for when in ["at the first start", "after a restart"] {
            let mut node = spec.start();
            node.ready().await;
            self.check(&node.api(), when).await;
            node.terminate();
            assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", node.log());
            let names = Vec::from_iter(state_files(&spec).into_keys());
            let is_unread = |name: &String| name.ends_with(".unreadable") || name.ends_with("sole.json");
            assert!(!names.iter().any(is_unread), "{names:?}");
        }
    }

    async fn answers_as_before_after_each_kill(&self) {
        require(&["strace"]);
        let zone_ranges = std::fs::read_to_string(self.dir.join("data/cluster/zone-sole.json")).unwrap();
        let mut seen = BTreeSet::new();
        for calls in CHANGES {
            for number in 1.. {
                let root = scratch();
                let spec = self.node(root.path());
                if !is_killed_in_migration(&spec, calls, number).await {
                    break;
                }
                // Many calls change no file, such as the writes of the log.
                if seen.insert(state_files(&spec)) {
                    let node = spec.start();
                    node.ready().await;
                    let when = format!("after a kill at call {number} of {calls}");
                    self.check(&node.api(), &when).await;
                    // The zone's range of a single node never ends, and a new ledger would begin it now.
                    let ledger = std::fs::read_to_string(spec.dir.join("cluster/ledger.jsonl")).unwrap();
                    let zone = format!(r#""zone":{zone_ranges}"#);
                    assert!(ledger.lines().next_back().unwrap().contains(&zone), "{when}: {ledger}");
                }
            }
        }
        // Three files with their empty and their full temporary file, and at least two removals.
        assert!(seen.len() >= 3 * 3 + 2, "only {} states were reached", seen.len());
    }
}

/// The size of each file in `cluster`.
fn state_files(spec: &NodeSpec) -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir(spec.dir.join("cluster")).unwrap().map(|entry| entry.unwrap());
    entries.map(|e| (e.file_name().into_string().unwrap(), e.metadata().unwrap().len())).collect()
}

/// Runs the node up to a call of its main thread. False if the migration has ended before that.
async fn is_killed_in_migration(spec: &NodeSpec, calls: &str, number: u32) -> bool {
    let koios = spec.command();
    let mut strace = Command::new("strace");
    // With -D the node is the child, and can be killed by its id.
    strace.args(["-D", "-o", "/dev/null", &format!("--inject={calls}:signal=KILL:when={number}")]);
    strace.arg(koios.get_program()).args(koios.get_args()).current_dir(spec.dir.parent().unwrap());
    strace.envs(koios.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut child = strace.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let is_migrated = || spec.dir.join("cluster/format-version").exists();
    let ended = tokio::time::timeout(TIMEOUT, async {
        while !is_migrated() && child.try_wait().unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let ended = ended.await;
    child.kill().unwrap();
    let status = child.wait().unwrap();
    assert!(ended.is_ok() && status.code().is_none(), "at call {number} of {calls}: {status}");
    !is_migrated()
}

#[tokio::test]
async fn a_directory_with_imported_blocks_answers_as_before() {
    Fixture::at(data("koios-data-1")).answers_as_before().await;
}

#[tokio::test]
async fn directories_with_tenants_rules_and_a_deletion_answer_as_before() {
    for name in ["koios-data-2", "koios-data-3", "koios-data-5", "koios-data-6"] {
        Fixture::at(data(name)).answers_as_before().await;
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn a_kill_at_each_step_changes_no_answer() {
    for name in ["koios-data-2", "koios-data-3", "koios-data-5"] {
        Fixture::at(data(name)).answers_as_before_after_each_kill().await;
    }
}

#[tokio::test]
#[ignore = "needs ../shared, strace"]
async fn a_kill_at_each_step_changes_no_answer_of_further_directories() {
    for dir in [data("koios-data-1"), shared("fixtures/koios-data-4")] {
        Fixture::at(dir).answers_as_before_after_each_kill().await;
    }
}

#[test]
fn a_later_format_version_is_refused_by_the_node_and_the_commands() {
    let root = scratch();
    let spec = Fixture::at(data("koios-data-5")).node(root.path());
    std::fs::write(spec.dir.join("cluster/format-version"), "3").unwrap();
    let before = state_files(&spec);
    for command in ["", "bucket ls", "bucket accept", "doctor"] {
        let mut koios = Command::new(binary::koios());
        koios.args(command.split_whitespace()).arg(format!("--storage.path={}", spec.dir.display()));
        let output = koios.current_dir(root.path()).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && text.contains("has format version 3"), "{command}: {text}");
    }
    assert_eq!(state_files(&spec), before);
}

#[test]
fn a_start_that_refuses_its_file_leaves_the_directory_to_the_previous_release() {
    let root = scratch();
    let (spec, file) = (NodeSpec::new("n0", root.path()), root.path().join("removed-key.yml"));
    copy(&data("koios-data-5/data"), &spec.dir);
    std::fs::write(&file, "koios: {compact: {retention_of: []}}").unwrap();
    let before = state_files(&spec);
    let (status, log) = spec.clone().config(&file).run_to_end(TIMEOUT);
    assert!(status.is_some_and(|s| !s.success()) && log.contains("unknown field `retention_of`"), "{log}");
    assert_eq!(state_files(&spec), before);
}
