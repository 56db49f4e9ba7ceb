//! `koios debug bundle`, and `/debug/pprof` with promtool.

use koios_cluster_tests::{NodeSpec, scratch, until};

use super::{TIMEOUT, output, rewriting_proxy, run, write};

/// Every secret has `Qz7x`.
const CONFIG: &str = "\
scrape_configs:
  - job_name: a
    scrape_interval: 1s
    basic_auth: {username: ann, password: aQz7x}
    proxy_url: http://ann:bQz7x@127.0.0.1:1
    file_sd_configs: [{files: [targets.yml]}]
koios:
  security:
    access:
      anonymous: {roles: [read]}
      principals: [{name: ann, token: dQz7x-0123456789abcdef, roles: [admin]}]
";

#[tokio::test]
#[ignore = "needs tar"]
async fn a_bundle_has_every_living_node_and_no_secret() {
    koios_testing::require(&["tar"]);
    let dir = scratch();
    let dir = dir.path();
    write(dir, "koios.yml", CONFIG);
    write(dir, "targets.yml", "[{targets: ['127.0.0.1:1'], labels: {__meta_note: cQz7x}}]");
    write(dir, "secret", "eQz7x-0123456789abcdef");
    let flags = [
        "--cluster.secret-file=secret",
        "--alertmanagers.url=http://ann:fQz7x@127.0.0.1:1",
        "--log.level=debug",
    ];
    let spec = |name| flags.into_iter().fold(NodeSpec::new(name, dir), NodeSpec::arg);
    let first = spec("n1");
    let mut nodes = [first.start(), spec("n2").join(&first).start(), spec("n3").join(&first).start()];
    let api = nodes[0].api();
    until("three nodes", TIMEOUT, || api.all_ready(3)).await;
    let shows_label = || async {
        let (_, targets) = api.get("/api/v1/targets", &[("state", "active")]).await?;
        if targets.contains("cQz7x") { Ok(()) } else { Err(targets) }
    };
    until("the label that the bundle must leave out", TIMEOUT, shows_label).await;
    let bundle = format!("$K debug bundle --url={} --seconds=1 -o b.tar.gz", first.http());
    let (code, _, errors) = run(dir, &bundle);
    assert!(code == 1 && errors.contains("Unauthorized"), "a reader gets no logs: {errors}");

    nodes[2].kill();
    output(
        dir,
        &format!("{bundle} --header='Authorization: Bearer dQz7x-0123456789abcdef' && tar -xzf b.tar.gz"),
    );
    let read = |name: &str| output(dir, &format!("cd koios-debug && gzip -dcf {name}"));
    for node in ["n1", "n2"] {
        assert!(read(&format!("nodes/{node}/log.txt")).contains(&format!("node={node}")));
        assert!(read(&format!("nodes/{node}/flags.txt")).contains(&format!("--node.name={node}\n")));
        assert!(read(&format!("nodes/{node}/config.yml")).contains("username: ann"));
        assert!(read(&format!("nodes/{node}/cpu.pb.gz")).contains("nanoseconds"));
    }
    let missing = read("missing.txt");
    assert!(
        missing.lines().all(|line| line.starts_with("nodes/n3/")) && missing.contains("log.txt"),
        "{missing}"
    );
    assert!(read("cluster/status.txt").contains("n3"));
    assert_eq!(run(dir, "grep -ra Qz7x koios-debug").1, "");
    assert_eq!(output(dir, "stat -c %a b.tar.gz"), "600\n");
}

#[tokio::test]
#[ignore = "needs promtool, tar"]
async fn promtool_collects_profiles_and_metrics() {
    koios_testing::require(&["promtool", "tar"]);
    let dir = scratch();
    let node = NodeSpec::new("n", dir.path()).start();
    node.ready().await;
    // promtool has no flag for the length of the profile.
    let proxy = rewriting_proxy(node.spec.http(), "?seconds=30", "?seconds=1");
    output(dir.path(), &format!("promtool debug all http://{proxy} && tar -xzf debug.tar.gz"));
    for (file, text) in [
        ("heap.pb", "no heap profile"),
        ("cpu.pb", "nanoseconds"),
        ("threadcreate.pb", "wal-sync"),
        ("metrics.txt", "koios_build_info"),
    ] {
        assert!(output(dir.path(), &format!("cat {file}")).contains(text), "{file}");
    }
    for (path, status) in [
        ("", 200),
        ("/", 200),
        ("/cmdline", 404),
        ("/profile?seconds=0", 400),
        ("/goroutine?node=x", 400),
        ("/heap", 404),
    ] {
        assert_eq!(node.api().get(&format!("/debug/pprof{path}"), &[]).await.unwrap().0, status, "{path}");
    }
}
