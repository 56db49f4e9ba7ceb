//! No thread that serves the network or an actor waits for a file system that the node does not own, such as a shared directory
//! or one with credentials. If that hung, the whole node would.
//!
//! The check reads `async` functions, and the functions of their file that they call. It does not follow calls into other files.

use super::tidy::{functions, report};
use super::tidy_structure::product_sources;

const CALLS: [&str; 10] = [
    "fs::",
    " File::open(",
    " File::create(",
    "OpenOptions::",
    "Block::open(",
    ".exists()",
    ".is_dir()",
    ".is_file()",
    ".canonicalize()",
    ".read_dir()",
];
/// What is inside of these calls runs on another thread.
const ELSEWHERE: [&str; 6] =
    ["spawn_blocking(", "on_thread(", "on_pool(", ".run(", "respond(", "block_in_place("];
/// This moves the other tasks of a network thread away. Actors and HTTP workers have no such thread.
const ON_NET_THREADS: &str = "blocking(";

/// Files whose `async` functions touch only the storage directory, the memory of the kernel, or what is read once at the start.
const OWN_FILES: &str = "
    actors/src/compaction/admin_actions.rs
    actors/src/store/scrub.rs
    actors/src/upload/backfill.rs
    src/common/http-client/src/server_name.rs
    src/compaction/bucket-compaction/src/local_backend.rs
    src/compaction/bucket-compaction/src/local_bucket.rs
    src/compaction/bucket-compaction/src/series_deletion.rs
    src/compaction/bucket-compaction/src/shared_bucket/shared_backend.rs
    src/compaction/deletion/src/undo/bring_back.rs
    src/coordination/block-copies/src/backup.rs
    src/coordination/block-copies/src/holdings.rs
    src/coordination/block-copies/src/kept_copies.rs
    src/coordination/block-copies/src/missed_deletions.rs
    src/coordination/block-copies/src/receiver.rs
    src/coordination/block-copies/src/sender.rs
    src/coordination/membership/src/join.rs
    src/coordination/node-bucket/src/former_buckets.rs
    src/coordination/node-bucket/src/installation/claim.rs
    src/coordination/node-bucket/src/node_bucket.rs
    src/ingest/kubernetes/src/client.rs
    src/ingest/kubernetes/src/own_pod.rs
    src/node/src/components/gossip.rs
    src/node/src/components/runtime.rs
    src/node/src/kubernetes_pod.rs
    src/state/node-storage/src/removed_blocks/in_bucket.rs
    src/state/node-storage/src/removed_blocks/mod.rs
    src/store/objstore/src/block_transfer.rs
    src/store/store/src/block_import/source.rs
    src/store/store/src/sparse_block.rs
    src/store/store/src/sparse_block/fetching.rs
    src/upload/block-upload/src/head_start.rs
    src/upload/block-upload/src/prometheus_import.rs
    src/upload/sidecar/src/reloader.rs
";

/// `code` without the arguments of the `calls`, and without those of tokio, which has threads for files.
fn outside_of(code: &str, calls: &[&str]) -> String {
    let mut code = code.replace("tokio::fs::", "tokio_");
    while let Some((start, call)) = calls.iter().find_map(|call| Some((code.find(call)?, call))) {
        let mut depth = 1;
        let length = code[start + call.len()..].find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        });
        code.replace_range(start..length.map_or(code.len(), |length| start + call.len() + length), "");
    }
    code
}

/// The names of the `async` functions that wait for a file.
fn waiting(path: &str, text: &str) -> Vec<String> {
    let has_net_threads = !path.starts_with("actors/") && !path.starts_with("src/server/http/");
    let elsewhere = Vec::from_iter(ELSEWHERE.into_iter().chain(has_net_threads.then_some(ON_NET_THREADS)));
    let lines = Vec::from_iter(text.lines());
    let all = Vec::from_iter(functions(&lines).into_iter().map(|(line, name, length)| {
        (
            name,
            lines[line - 1].contains("async "),
            outside_of(&lines[line..line + length - 1].join("\n"), &elsewhere),
        )
    }));
    let mut calls = Vec::from_iter(CALLS.map(str::to_owned));
    let has_call = |body: &str, calls: &[String]| calls.iter().any(|call| body.contains(call));
    for _ in 0..all.len().min(4) {
        let helpers = all.iter().filter(|(_, is_async, body)| !is_async && has_call(body, &calls));
        let named =
            |name: &String| [" ", "(", "&", "!", "self.", "Self::"].map(|before| format!("{before}{name}("));
        calls.extend(Vec::from_iter(helpers.flat_map(|(name, ..)| named(name))));
    }
    all.into_iter()
        .filter(|(_, is_async, body)| *is_async && has_call(body, &calls))
        .map(|(name, ..)| name)
        .collect()
}

#[test]
fn no_task_waits_for_a_file_system_of_others() {
    let own = Vec::from_iter(OWN_FILES.split_whitespace());
    let mut broken = Vec::new();
    let is_of_node = |path: &str| {
        ["src/tools/", "actors/src/fault_tests/", "actors/src/testing.rs"]
            .iter()
            .all(|other| !path.starts_with(other))
    };
    for (path, text) in product_sources().filter(|(path, _)| is_of_node(path)) {
        let names = waiting(&path, text.split("#[tokio::test").next().unwrap()).join(", ");
        match (names.is_empty(), own.contains(&path.as_str())) {
            (false, false) => broken.push(format!(
                "{path}: {names}: use tokio::fs or another thread. If the file is in the storage directory, add this to OWN_FILES"
            )),
            (true, true) => broken.push(format!("{path}: remove it from OWN_FILES")),
            _ => {}
        }
    }
    report(broken);
}

#[test]
fn a_task_that_waits_for_a_file_is_found() {
    let found = |path, body: &str| {
        waiting(
            path,
            &format!("fn read() {{\n    std::fs::read(a)\n}}\nasync fn task() {{\n    {body}\n}}\n"),
        ) == ["task"]
    };
    assert!(found("src/a.rs", "a.exists()") && found("src/a.rs", "spawn_blocking(|| f(a)); read()"));
    assert!(
        !found("src/a.rs", "blocking(|| f(a, read()))") && !found("src/a.rs", "tokio::fs::read(a).await")
    );
    assert!(
        found("actors/a.rs", "blocking(|| read())") && !found("actors/a.rs", "spawn_blocking(|| read())")
    );
}
