//! A node in the place of a Thanos component or beside one: its compactor, its sidecar's list of uploads, the selector of
//! its store gateway, and an environment that was set up for other programs.

use std::fs;
use std::path::Path;
use std::time::Duration;

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::test_blocks::{START_MS, samples, served, serving};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{NodeSpec, peers, scratch, until};
use koios_model::{BlockId, Labels};
use koios_testing::require;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a block whose one series has the value `n`. Returns its id.
fn block(dir: &Path, n: u8, source: &str, site: &str) -> String {
    fs::create_dir_all(dir).unwrap();
    let id = BlockId::from_parts(START_MS as u64, n.into());
    let mut writer = BlockWriter::create(dir, id).unwrap();
    let series = Labels::from_pairs([("__name__", "m"), ("n", &*n.to_string())]);
    writer.add_series(&series, &encode_xor(&samples(480, |_| n.into()), 120)).unwrap();
    let labels = [("site".into(), site.into()), ("replica".into(), "0".into())].into();
    let thanos =
        (!source.is_empty()).then(|| ThanosMeta { labels, source: source.into(), ..ThanosMeta::default() });
    writer
        .finish(START_MS, START_MS + 7_200_000, BlockMetaExtras { thanos, ..BlockMetaExtras::default() })
        .unwrap();
    id.to_string()
}

async fn file_has(file: &Path, text: &str) {
    until(&file.display().to_string(), TIMEOUT, || async {
        let found = fs::read_to_string(file).map_err(|e| e.to_string())?;
        if found.contains(text) { Ok(()) } else { Err(found) }
    })
    .await;
}

#[tokio::test]
async fn own_blocks_in_a_stream_of_a_thanos_compactor_are_left_to_it() {
    let root = scratch();
    let bucket = root.path().join("bucket");
    // Groups are taken by their labels, one at a time: `a` would be done before `b`.
    let [shared, _, own, _] =
        [(1, "a"), (2, "a"), (3, "b"), (4, "b")].map(|(n, site)| block(&bucket, n, "koios", site));
    let theirs = block(&bucket, 5, "compactor", "a");
    let mark = |id: &str| bucket.join(id).join("deletion-mark.json");
    // The labels of the newest block make the bucket that of this installation.
    let start = |compact: &str| {
        let spec = serving(root.path(), &bucket, "");
        let config = format!(
            "{{global: {{external_labels: {{site: b}}}}, koios: {{compact: {{lease: 1s{compact}}}}}}}"
        );
        fs::write(root.path().join("serving.yml"), config).unwrap();
        spec.start()
    };
    let node = start("");
    file_has(&mark(&own), &own).await;
    assert!(!mark(&shared).exists());
    assert!(node.log().lines().any(|l| l.contains("include_thanos_blocks") && l.contains(&theirs)));
    drop(node);
    let _node = start(", include_thanos_blocks: true");
    file_has(&mark(&shared), &shared).await;
}

#[tokio::test]
async fn the_default_replica_label_merges_only_where_it_is_an_external_label() {
    let root = scratch();
    let bucket = root.path().join("bucket");
    fs::create_dir_all(&bucket).unwrap();
    // A pair with the value 100, and another Prometheus whose databases have 1 and 10.
    let (pair, databases) = ([("", 100.0)], [("0", 1.0), ("1", 10.0)]);
    for (n, site, replica, all) in [(1, "a", "0", &pair[..]), (2, "a", "1", &pair), (3, "b", "", &databases)]
    {
        let mut writer = BlockWriter::create(&bucket, BlockId::from_parts(START_MS as u64, n)).unwrap();
        for (stored, value) in all {
            let series = Labels::from_pairs(
                [("__name__", "m"), ("replica", stored)].into_iter().filter(|l| !l.1.is_empty()),
            );
            writer.add_series(&series, &encode_xor(&samples(480, |_| *value), 120)).unwrap();
        }
        let labels = [("site", site), ("replica", replica)].into_iter().filter(|l| !l.1.is_empty());
        let labels = labels.map(|(name, value)| (name.into(), value.into())).collect();
        let thanos = Some(ThanosMeta { labels, source: "sidecar".into(), ..ThanosMeta::default() });
        writer
            .finish(START_MS, START_MS + 7_200_000, BlockMetaExtras { thanos, ..BlockMetaExtras::default() })
            .unwrap();
    }
    let store = serving(root.path(), &bucket, "").start();
    let peer = NodeSpec::new("peer", root.path()).join(&store.spec).start();
    let hub = NodeSpec::new("hub", root.path())
        .arg(format!("--endpoint=127.0.0.1:{}", store.spec.ports[1]))
        .start();
    let at = (START_MS / 1000 + 600) as f64;
    for node in [&store, &peer, &hub] {
        // A site cannot evaluate `info`, so it sends chunks.
        for query in ["sum(m)", "sum(info(m))"] {
            until_equal(111.0, async || node.api().number(query, at).await).await;
        }
    }
}

#[tokio::test]
async fn a_selector_chooses_the_blocks_that_queries_read() {
    let root = scratch();
    let (bucket, file) = (root.path().join("bucket"), root.path().join("selector.yml"));
    let [dropped, ..] = [(1, "a"), (2, "a"), (4, "b")].map(|(n, site)| block(&bucket, n, "sidecar", site));
    block(&bucket, 8, "koios", "b");
    let by_id = format!("- {{action: drop, source_labels: [__block_id], regex: {dropped}}}\n");
    fs::write(&file, by_id + "- {action: keep, source_labels: [site], regex: a}\n").unwrap();
    let node = serving(root.path(), &bucket, "")
        .arg(format!("--selector.relabel-config-file={}", file.display()))
        .start();
    served(&node, "sum(m)").await;
    assert_eq!(node.api().number("sum(m)", START_MS as f64 / 1000.0 + 3600.0).await, Ok(10.0));
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn blocks_in_the_list_of_an_earlier_sidecar_are_not_uploaded_again() {
    require(&["prometheus"]);
    let root = scratch();
    let [data, bucket, config, head] = ["tsdb", "bucket", "p.yml", "head"].map(|name| root.path().join(name));
    let (listed, new) = (block(&data, 1, "", ""), block(&data, 2, "", ""));
    let list = data.join("thanos.shipper.json");
    fs::write(&list, serde_json::json!({"version": 1, "uploaded": [listed]}).to_string()).unwrap();
    fs::write(&config, "global: {external_labels: {site: a}}").unwrap();
    // In another directory, because it would merge the two blocks.
    let prometheus = peers::prometheus(&head, &config);
    let _node = serving(root.path(), &bucket, "")
        .arg(format!("--prometheus.url=http://127.0.0.1:{}", prometheus.port))
        .arg(format!("--tsdb.path={}", data.display()))
        .start();
    file_has(&list, &new).await;
    file_has(&list, &listed).await;
    assert!(bucket.join(new).exists() && !bucket.join(listed).exists());
}

#[tokio::test]
async fn the_environment_does_not_change_a_configured_bucket() {
    let root = scratch();
    let store = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = store.local_addr().unwrap();
    let spec = NodeSpec::new("n", root.path())
        .without_block_checks()
        .arg(format!("--objstore.config={}", peers::s3_yaml(address.port(), "")));
    let mut env = vec![(peers::S3_SECRET.0, peers::S3_SECRET.1.to_owned())];
    env.extend(
        ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"]
            .map(|n| (n, format!("http://{address}/leaked"))),
    );
    env.extend(["AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID", "AWS_REGION"].map(|n| (n, "leaked".to_owned())));
    let _node = spec.start_with(&env);
    let (stream, _) = tokio::time::timeout(TIMEOUT, store.accept()).await.unwrap().unwrap();
    let (mut reader, mut request) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut request).await.unwrap() > "\r\n".len() {}
    assert!(request.starts_with("GET /koios/") && request.contains("Credential=a/"), "{request}");
    assert!(!request.contains("leaked"), "{request}");
}
