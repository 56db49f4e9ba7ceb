//! One configuration for the cluster: nodes without a configuration file take it from nodes that have one, follow its
//! changes and keep it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::{Api, Node, NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Three jobs that scrape the node `own`: a simple one, one with a password, and one whose targets are in files.
fn configuration(own: &NodeSpec, more: &str) -> String {
    let http = own.http();
    format!(
        "global: {{scrape_interval: 1s, external_labels: {{region: eu}}}}\n\
         scrape_configs:\n\
         - job_name: open\n  static_configs: [{{targets: ['{http}']}}]\n\
         - job_name: password\n  basic_auth: {{username: u, password: hidden}}\n  static_configs: [{{targets: ['{http}']}}]\n\
         - job_name: files\n  file_sd_configs: [{{files: ['targets/*.yml']}}]\n\
        \x20 relabel_configs: [{{source_labels: [__meta_filepath], regex: '.*/(.*).yml', target_label: file}}]\n{more}"
    )
}

/// Checks that a node's configuration contains a text.
async fn has(node: &Node, text: &str) -> Result<(), String> {
    let shown = node.api().data("/api/v1/status/config", &[]).await?["yaml"].to_string();
    assert!(!shown.contains("hidden"), "a secret is shown: {shown}");
    if shown.contains(text) { Ok(()) } else { Err(format!("{text:?} is not in {shown}")) }
}

/// Checks that `/cluster` of a node contains a text.
async fn says(api: &Api, text: &str) -> Result<(), String> {
    let (_, shown) = api.get("/cluster", &[]).await?;
    if shown.contains(text) { Ok(()) } else { Err(format!("{text:?} is not in {shown}")) }
}

/// The parts in which a node finds the configuration of `other` different from its own.
async fn differences(node: &Node, other: &str) -> Result<String, String> {
    let data = node.api().data("/api/v1/cluster", &[]).await?;
    let others = data["configuration"]["others"].as_array().ok_or("no comparison")?;
    Ok(others.iter().filter(|o| o["node"] == other).map(|o| o["differs"].to_string()).collect())
}

/// Checks that exactly these targets of a job are up, by the value of a label.
async fn up(api: &Api, job: &str, label: &str, expected: &[&str]) -> Result<(), String> {
    let targets = api.data("/api/v1/targets", &[("state", "active")]).await?;
    let active = targets["activeTargets"].as_array().ok_or("no targets")?;
    let of_job = active.iter().filter(|t| t["labels"]["job"] == job && t["health"] == "up");
    let mut found: Vec<&str> = of_job.filter_map(|t| t["labels"][label].as_str()).collect();
    found.sort_unstable();
    found.dedup();
    if found == expected { Ok(()) } else { Err(format!("{found:?} are up, expected {expected:?}")) }
}

async fn reload(node: &Node) {
    let answer = node.api().post_form("/-/reload", "").await;
    assert!(answer.as_ref().is_ok_and(|(status, _)| *status == 200), "{answer:?}");
}

/// A node with a configuration file in a separate directory; its target files are beside that file.
fn with_file(root: &Path) -> (NodeSpec, std::path::PathBuf) {
    let dir = root.join("etc");
    fs::create_dir_all(dir.join("targets")).expect("a directory");
    let file = dir.join("prometheus.yml");
    let spec = NodeSpec::new("a", root).config(&file).arg("--web.enable-lifecycle");
    fs::write(&file, configuration(&spec, "")).expect("the configuration");
    fs::write(dir.join("targets/one.yml"), format!("- targets: ['{}']\n", spec.http())).expect("targets");
    (spec, file)
}

#[tokio::test]
async fn a_node_without_a_file_follows_keeps_and_passes_on() {
    let root = scratch();
    let (first, file) = with_file(root.path());
    let mut a = first.start();
    a.ready().await;
    let mut b = NodeSpec::new("b", root.path()).join(&first).start();
    b.ready().await;
    // The line comes a moment after the node is ready.
    until("b has logged its start", TIMEOUT, || async {
        let log = b.log();
        if log.contains("config=\"the cluster's, from a") { Ok(()) } else { Err(log) }
    })
    .await;
    until("b has it", TIMEOUT, || has(&b, "job_name: open")).await;
    // Without encryption, everything that needs a secret or a file stays on the node that has it, and both nodes report
    // that.
    for (api, who) in [(b.api(), "this node"), (a.api(), "b")] {
        let fix = "set --cluster.secret-file";
        let password = format!("{who} does not have job password: it contains a secret; {fix}");
        let files = format!("{who} does not have job files: it refers to files; {fix}");
        until("what is left out is told", TIMEOUT, || says(&api, &password)).await;
        until("what is left out is told", TIMEOUT, || says(&api, &files)).await;
    }
    // A node that joins with another file does not change what others follow, and is reported.
    let other = root.path().join("other.yml");
    fs::write(&other, "scrape_configs: [{job_name: other}]").expect("another configuration");
    let mut c = NodeSpec::new("c", root.path()).join(&first).config(&other).start();
    c.ready().await;
    until("the difference is told", TIMEOUT, || {
        let api = b.api();
        async move {
            says(&api, "another configuration is on c: only there: job other; only here: global, job files")
                .await
        }
    })
    .await;
    has(&b, "job_name: open").await.expect("it stays");
    // A change of the file reaches the other node.
    fs::write(&file, configuration(&first, "- job_name: new\n")).expect("a change");
    reload(&a).await;
    until("b has the change", TIMEOUT, || has(&b, "job_name: new")).await;
    // b may fetch the change before gossip has told that a has it as a file. c learns of it by gossip alone.
    until("gossip has told the change", TIMEOUT, || async {
        let (at_b, at_c) = (differences(&b, "a").await?, differences(&c, "a").await?);
        if at_b.is_empty() && at_c.contains("job new") {
            Ok(())
        } else {
            Err(format!("b: {at_b}; c: {at_c}"))
        }
    })
    .await;
    // The configuration survives the node that had the file, and reaches new nodes.
    a.kill();
    let d = NodeSpec::new("d", root.path()).join(&b.spec).start();
    until("d has it from b", TIMEOUT, || has(&d, "job_name: new")).await;
    drop(d);
    c.kill();
    b.kill();
    let b = b.spec.start();
    until("b goes by what it kept", TIMEOUT, || has(&b, "job_name: new")).await;
}

#[tokio::test]
async fn secrets_and_files_come_along_sealed() {
    let root = scratch();
    let secret = root.path().join("secret");
    fs::write(&secret, "0123456789abcdef\n").expect("the secret");
    let flag = format!("--cluster.secret-file={}", secret.display());
    let (first, file) = with_file(root.path());
    let first = first.arg(&flag);
    let mut a = first.start();
    a.ready().await;
    let b = NodeSpec::new("b", root.path()).join(&first).arg(&flag).start();
    b.ready().await;
    until("b has all of it", TIMEOUT, || has(&b, "job_name: files")).await;
    has(&b, "job_name: password").await.expect("all of it");
    // Its external labels apply from the first response on.
    until("its answers have the external labels", TIMEOUT, || async {
        let (_, series) = b.api().get("/federate", &[("match[]", "up")]).await?;
        let all = series.lines().filter(|l| l.starts_with("up{")).all(|l| l.contains("region=\"eu\""));
        assert!(all, "{series}");
        if series.contains("up{") { Ok(()) } else { Err(series) }
    })
    .await;
    // Its target files are followed too; this one is saved in the style of another operating system.
    let more = format!("\u{feff}- targets: ['{}']\r\n", b.spec.http());
    fs::write(file.with_file_name("targets").join("two.yml"), more).expect("more targets");
    let copies = b.spec.dir.join("cluster/configuration/files");
    until("the new file is there", TIMEOUT, || async {
        let dirs = fs::read_dir(&copies).map_err(|e| e.to_string())?;
        let found = dirs.flatten().any(|d| d.path().join("two.yml").exists());
        if found { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    // The remaining node scrapes all targets, with the labels from the files.
    a.kill();
    let api = b.api();
    until("b scrapes all targets of the files", TIMEOUT, || async {
        let targets = api.data("/api/v1/targets", &[("state", "active")]).await?;
        let active = targets["activeTargets"].as_array().ok_or("no targets")?;
        let files: std::collections::BTreeSet<&str> =
            active.iter().filter_map(|t| t["labels"]["file"].as_str()).collect();
        if files.into_iter().eq(["one", "two"]) { Ok(()) } else { Err(targets.to_string()) }
    })
    .await;
    until("the one that lives is up", TIMEOUT, || up(&api, "files", "file", &["two"])).await;
}
