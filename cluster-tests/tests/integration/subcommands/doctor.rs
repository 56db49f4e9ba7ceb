//! `koios doctor` names planted faults, before a start and in a running cluster, and leaves nothing behind.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use koios_cluster_tests::{NodeSpec, free_ports, peers, scratch, until};
use serde_json::Value;

use super::{TIMEOUT, rewriting_proxy, run, write};

/// `koios doctor --json` with the flags of a node.
fn doctor(spec: &NodeSpec) -> String {
    let command = spec.command();
    format!(
        "$K doctor --json {}",
        Vec::from_iter(command.get_args().map(|arg| arg.to_string_lossy())).join(" ")
    )
}

/// All files and directories, but those of the node `seed`.
fn paths_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries.filter(|entry| entry.file_name() != "seed").map(|entry| entry.path());
    let mut all = Vec::from_iter(paths.flat_map(|path| [paths_below(&path), vec![path]].concat()));
    all.sort();
    all
}

/// The failures, each as `subject node: message. fix`. The exit status must fit them.
fn failures(dir: &Path, line: &str) -> Vec<String> {
    let (code, out, errors) = run(dir, line);
    let findings: Vec<Value> = serde_json::from_str(&out).expect(&errors);
    let describe = |finding: &Value| {
        let [subject, node, message, fix] =
            ["subject", "node", "message", "fix"].map(|key| finding[key].as_str().unwrap());
        assert!(!fix.is_empty(), "{finding}");
        format!("{subject} {node}: {message}. {fix}")
    };
    let found = Vec::from_iter(findings.iter().filter(|finding| finding["level"] == "failure").map(describe));
    assert_eq!(code, i32::from(!found.is_empty()), "{out}");
    found
}

/// Each failure must begin with the first text of a pair, and contain the second.
fn assert_named(found: &[String], want: &[(&str, &str)]) {
    let fits = |(failure, (start, text)): (&String, &(&str, &str))| {
        failure.starts_with(start) && failure.contains(text)
    };
    assert!(found.len() == want.len() && found.iter().zip(want).all(fits), "{found:#?}");
}

#[tokio::test]
async fn six_planted_faults_are_named_with_their_fixes() {
    let (dir, [closed]) = (scratch(), free_ports());
    let dir = dir.path();
    let seed = NodeSpec::new("seed", dir).start();
    seed.ready().await;
    let bucket = "--objstore.config-file=bucket.yml";
    write(dir, "bucket.yml", "{type: FILESYSTEM, config: {directory: bucket}}");
    std::fs::create_dir(dir.join("bucket")).unwrap();
    let sound = NodeSpec::new("n", dir).arg(bucket);
    let before = paths_below(dir);
    assert_named(&failures(dir, &doctor(&sound.clone().join(&seed.spec))), &[]);
    assert_eq!(paths_below(dir), before);

    let _taken = TcpListener::bind(sound.http()).unwrap();
    let wrong_clock =
        rewriting_proxy(SocketAddr::new(seed.spec.ip, seed.spec.ports[2]), "\"now\":", "\"now\":1");
    // Files in place of directories also stop root.
    write(dir, "n", "");
    write(dir, "bucket/_koios", "");
    let faulty = sound
        .arg(format!("--join={wrong_clock}"))
        .arg(format!("--alertmanagers.url=http://127.0.0.1:{closed}"));
    let line = format!("ulimit -n 200; {}", doctor(&faulty));
    let want = [
        ("ports", "--web.listen-address"),
        ("clock", "behind that of seed"),
        ("disk", "--storage.path"),
        ("limits", "only 200 files"),
        ("bucket", "write to it"),
        ("alertmanagers", &format!("127.0.0.1:{closed}")),
    ];
    assert_named(&failures(dir, &line), &want);
    let text = run(dir, &line.replace("--json", "")).1;
    assert!(text.matches("FAIL").count() == 6 && text.contains("\n6 failures"), "{text}");

    write(dir, "secret", "0123456789abcdef");
    let other = NodeSpec::new("other", dir).join(&seed.spec).arg("--cluster.secret-file=secret");
    let _taken = UdpSocket::bind((other.ip, other.ports[2])).unwrap();
    assert_named(
        &failures(dir, &doctor(&other)),
        &[("ports", "for UDP"), ("seeds", "--cluster.secret-file")],
    );
    assert_named(&failures(dir, "$K doctor --json --config.file=absent.yml"), &[("settings", "absent.yml")]);
}

#[tokio::test]
async fn each_node_of_a_running_cluster_checks_itself() {
    let (dir, [closed]) = (scratch(), free_ports());
    let dir = dir.path();
    write(dir, "bucket.yml", "{type: FILESYSTEM, config: {directory: bucket}}");
    let spec = |name| NodeSpec::new(name, dir).arg("--objstore.config-file=bucket.yml");
    let first = spec("n1").start();
    let mut second =
        spec("n2").join(&first.spec).arg(format!("--alertmanagers.url=http://127.0.0.1:{closed}")).start();
    let api = first.api();
    until("two nodes", TIMEOUT, || api.all_ready(2)).await;
    let line = format!("$K doctor --json --url={}", first.spec.http());
    // The cluster has issues of its own for some seconds after a start.
    let of_nodes =
        |line: &str| Vec::from_iter(failures(dir, line).into_iter().filter(|f| !f.starts_with("cluster :")));
    assert_named(&of_nodes(&line), &[("alertmanagers n2:", "takes no alerts")]);
    assert_named(&of_nodes(&doctor(&first.spec)), &[("alertmanagers n2:", "takes no alerts")]);
    let in_bucket = paths_below(&dir.join("bucket"));
    assert!(
        !in_bucket.iter().any(|path| path.is_file() && path.to_string_lossy().contains("doctor")),
        "{in_bucket:?}"
    );
    second.kill();
    assert_named(&of_nodes(&line), &[("cluster n2:", "not checked")]);
}

#[tokio::test]
#[ignore = "needs moto_server, prometheus-alertmanager"]
async fn a_real_store_and_a_real_alertmanager_pass_unless_they_refuse() {
    koios_testing::require(&["moto_server", "prometheus-alertmanager"]);
    let (dir, [port]) = (scratch(), free_ports());
    let dir = dir.path();
    let (_alertmanager, s3) = (peers::lone_alertmanager(port, dir, &[]), peers::s3().await);
    let check = |store: u16, path: &str| {
        write(dir, "bucket.yml", &peers::s3_yaml(store, "p"));
        let spec = NodeSpec::new("n", dir).arg("--objstore.config-file=bucket.yml");
        let line = doctor(&spec.arg(format!("--alertmanagers.url=http://127.0.0.1:{port}{path}")));
        failures(dir, &format!("{}={} {line}", peers::S3_SECRET.0, peers::S3_SECRET.1))
    };
    let is_sound = || async {
        Some(check(s3.port, "")).filter(|found| !found.is_empty()).map_or(Ok(()), |f| Err(f.concat()))
    };
    until("no failure", TIMEOUT, is_sound).await;
    let listed = reqwest::Client::builder()
        .no_proxy()
        .build()
        .unwrap()
        .get(format!("http://127.0.0.1:{}/koios", s3.port));
    assert!(!listed.send().await.unwrap().text().await.unwrap().contains("<Key>"));
    let read_only = rewriting_proxy(([127, 0, 0, 1], s3.port).into(), "PUT /koios", "PUT /other");
    assert_named(&check(read_only.port(), "/wrong"), &[("bucket", "s3:PutObject"), ("alertmanagers", "404")]);
}

#[tokio::test]
async fn a_node_that_has_left_is_not_checked() {
    let dir = scratch();
    let first = NodeSpec::new("n1", dir.path());
    let (node, old) = (
        first.start(),
        NodeSpec::new("old", dir.path()).arg(format!("--join=http://{}/", first.http())).start(),
    );
    let api = node.api();
    until("two nodes", TIMEOUT, || api.all_ready(2)).await;
    old.terminate();
    until("the node has left", TIMEOUT, async || {
        let state = api.data("/api/v1/cluster", &[]).await?["nodes"][1]["state"].to_string();
        if state == "\"left\"" { Ok(()) } else { Err(state) }
    })
    .await;
    let (_, text, _) = run(dir.path(), &format!("$K doctor --url={}", first.http()));
    assert!(text.contains("n1: ") && !text.contains("not checked"), "{text}");
}
