//! The project's rules for its structure: a node crate that only wires, small folders, and no loop without a supervisor.

use std::collections::BTreeMap;

use super::tidy::{functions, report, sources};

const NODE_LINES_MAX: usize = 7000;
/// With comments, without tests.
const ACTORS_LINES_MAX: usize = 8000;
const FOLDER_FILES_MAX: usize = 25;

/// Files that may keep all components of the node. Others are given what they use.
const KEEP_COMPONENTS: [&str; 3] =
    ["src/node/src/start.rs", "src/node/src/start/join_steps.rs", "src/node/src/metrics/mod.rs"];

/// Files that spawn a loop themselves, each with what ends or restarts the loop.
const SPAWN_LOOPS: &[(&str, &str)] = &[
    ("actors/src/actix_ext/supervisor.rs", "the supervisor of actors"),
    (
        "src/compaction/bucket-compaction/src/shared_bucket/leases.rs",
        "a lease is renewed until its guard is dropped, or it expires",
    ),
    ("actors/src/rules/manager.rs", "the actor starts the task of a group again"),
    ("src/cluster/peer-calls/src/health_calls.rs", "the panic of a call ends the supervised loop"),
];

/// Files that start a thread themselves, each with what ends its work. A loop needs `Tasks::supervise_on_thread`.
const START_THREADS: &[(&str, &str)] = &[
    ("src/common/runtime/src/tasks.rs", "the supervisor of loops"),
    ("src/query/promql/src/deep_recursion.rs", "the caller waits for one computation"),
    ("actors/src/ingest/shard.rs", "one repair of a WAL"),
    ("src/cluster/cluster/src/state_writer.rs", "it ends when one file is written"),
];

const REMOVAL_GATE: &str = "src/compaction/bucket-compaction/src/removal_gate/";
/// What deletes a block or marks it for deletion, and the files outside the gate that may name it, each with the reason.
const REMOVALS: &[(&str, &[(&str, &str)])] = &[
    (
        "delete_block(",
        &[
            ("src/store/objstore/src/block_transfer.rs", "defines it"),
            ("src/store/store/src/block_import/publish.rs", "an own upload that has not become a block"),
            ("src/compaction/bucket-compaction/src/shared_bucket/cleanup.rs", "files without a meta.json"),
            ("src/tools/import-export/src/backup/destination.rs", "old backups, not a bucket"),
        ],
    ),
    (
        "remove_block(",
        &[
            ("src/storage/block/src/block_dir.rs", "defines it"),
            (
                "src/coordination/node-bucket/src/former_buckets.rs",
                "blocks that have moved to the present bucket",
            ),
        ],
    ),
    (".retire(", &[]),
    (".withdraw(", &[]),
    ("mark(BlockMark::Deletion", &[]),
];

/// The files of the product, without their tests.
pub fn product_sources() -> impl Iterator<Item = (String, String)> {
    let is_product = |path: &str| {
        (path.starts_with("src/") || path.starts_with("actors/"))
            && !["/tests/", "/tests.rs", "/benches/"].iter().any(|part| path.contains(part))
    };
    let without_tests = |text: &str| text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned();
    sources()
        .into_iter()
        .filter(move |(path, _)| is_product(path))
        .map(move |(p, text)| (p, without_tests(&text)))
}

#[test]
fn the_node_crate_only_wires() {
    let node = Vec::from_iter(sources().into_iter().filter(|(path, _)| path.starts_with("src/node/src/")));
    let lines: usize = node.iter().map(|(_, text)| text.lines().count()).sum();
    assert!(
        lines <= NODE_LINES_MAX,
        "src/node has {lines} lines, at most {NODE_LINES_MAX}: move logic to a library"
    );
    let keepers = node
        .iter()
        .filter(|(path, text)| text.contains("Arc<NodeComponents>") && !KEEP_COMPONENTS.contains(&&**path));
    report(keepers.map(|(path, _)| format!("{path}: keep only the components that it uses")).collect());
}

#[test]
fn actors_are_thin() {
    let actors = product_sources().filter(|(path, _)| path.starts_with("actors/") && !path.contains("test"));
    let lines: usize = actors.map(|(_, text)| text.lines().count()).sum();
    assert!(
        lines <= ACTORS_LINES_MAX,
        "actors has {lines} lines, at most {ACTORS_LINES_MAX}: move protocols and formats to the crates of their duty"
    );
}

#[test]
fn folders_of_the_product_are_small() {
    let mut folders = BTreeMap::<String, usize>::new();
    for (path, _) in product_sources() {
        *folders.entry(path.rsplit_once('/').unwrap().0.to_owned()).or_default() += 1;
    }
    let large = folders.into_iter().filter(|(_, files)| *files > FOLDER_FILES_MAX);
    report(
        large.map(|(folder, files)| format!("{folder}: {files} files, at most {FOLDER_FILES_MAX}")).collect(),
    );
}

/// Names of the asynchronous functions that return nothing and have a `loop` as one of their own statements.
fn looping_functions(text: &str) -> Vec<String> {
    let lines = Vec::from_iter(text.lines());
    let loops = |(start, _, length): &(usize, String, usize)| {
        let body = &lines[start - 1..start - 1 + length];
        let head = body.iter().position(|line| line.ends_with('{')).unwrap_or(0);
        let own_loop = format!("{}    loop {{", &body[0][..body[0].len() - body[0].trim_start().len()]);
        body[0].contains("async fn")
            && !body[..=head].iter().any(|line| line.contains(") ->"))
            && body.contains(&&*own_loop)
    };
    functions(&lines).into_iter().filter(loops).map(|(_, name, _)| name).collect()
}

/// Lines on which a task is spawned that has a `loop` or calls one of these functions.
fn spawned_loops(text: &str, looping: &[String]) -> Vec<usize> {
    let spawns_loop = |(at, _): &(usize, &str)| {
        let mut depth = 0;
        let end = text[*at..].find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            c == ')' && depth == 0
        });
        let task = &text[*at..at + end.unwrap_or(0)];
        let calls =
            |name: &String| ["(", ".", " "].iter().any(|before| task.contains(&format!("{before}{name}(")));
        !task.contains(".supervise(") && (task.contains("loop {") || looping.iter().any(calls))
    };
    text.match_indices("spawn(").filter(spawns_loop).map(|(at, _)| text[..=at].lines().count()).collect()
}

#[test]
fn no_loop_is_spawned_without_a_supervisor() {
    let crate_of = |path: &str| path.split_once("/src/").unwrap_or_default().0.to_owned();
    let mut looping = BTreeMap::<String, Vec<String>>::new();
    for (path, text) in product_sources() {
        looping.entry(crate_of(&path)).or_default().extend(looping_functions(&text));
    }
    let mut broken = Vec::new();
    for (path, text) in product_sources().filter(|(path, _)| !path.starts_with("src/tools/tools/")) {
        let lines = spawned_loops(&text, &looping[&crate_of(&path)]);
        match SPAWN_LOOPS.iter().find(|(allowed, _)| *allowed == path) {
            Some(_) if lines.is_empty() => broken.push(format!("{path} needs no exception any more")),
            Some(_) => {}
            None => broken.extend(lines.iter().map(|line| format!("{path}:{line}: use Tasks::supervise"))),
        }
    }
    report(broken);
}

#[test]
fn no_thread_is_started_without_a_supervisor() {
    let mut broken = Vec::new();
    for (path, text) in product_sources().filter(|(path, _)| !path.starts_with("src/tools/tools/")) {
        let starts_thread =
            ["thread::spawn", "thread::Builder", "thread::{"].iter().any(|call| text.contains(call));
        let is_allowed = START_THREADS.iter().any(|(allowed, _)| *allowed == path);
        if starts_thread && !is_allowed {
            broken.push(format!("{path}: use Tasks::supervise_on_thread"));
        } else if is_allowed && !starts_thread {
            broken.push(format!("{path} needs no exception any more"));
        }
    }
    report(broken);
}

#[test]
fn spawned_loops_are_found() {
    let text = "async fn follow() {\n    loop {\n    }\n}\nspawn(a.follow());\nspawn(once());\nspawn(async { loop {} });";
    assert_eq!(spawned_loops(text, &looping_functions(text)), [5, 7]);
}

#[test]
fn only_the_gate_marks_or_removes_blocks() {
    let mut faults = Vec::new();
    for (call, allowed) in REMOVALS {
        let users =
            Vec::from_iter(product_sources().filter(|(_, text)| text.contains(call)).map(|(path, _)| path));
        assert!(users.iter().any(|path| path.starts_with(REMOVAL_GATE)), "the gate no longer has `{call}`");
        let others = users
            .iter()
            .filter(|path| !path.starts_with(REMOVAL_GATE) && allowed.iter().all(|(file, _)| file != path));
        faults.extend(others.map(|path| format!("{path}: `{call}` belongs in {REMOVAL_GATE}")));
    }
    report(faults);
}
