//! The blocks of a bucket get new owners while queries run: a node joins, another one dies.
//!
//! The joining node reaches the S3 server (moto) over a slow connection, so it needs some time to load its blocks. Two
//! tasks run queries all the time. An incomplete or different result, or a warning, fails the test.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_cluster_tests::api::Vector;
use koios_cluster_tests::peers::{S3_SECRET, s3_yaml};
use koios_cluster_tests::{Api, Node, NodeSpec, peers, scratch, until};
use koios_model::{BlockId, Labels, SampleColumns};
use koios_objstore::{Bucket, BucketConfig, block_transfer};
use koios_testing::require;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCKS: i64 = 12;
const RANGE_MS: i64 = 7_200_000;
const START_MS: i64 = 1_700_006_400_000 / RANGE_MS * RANGE_MS;
/// A query over the whole day that the blocks contain.
const QUESTION: &str = "sum by (n) (sum_over_time(old[1d]))";
/// How long the nodes must have been the same before a block is unloaded.
const SETTLE: Duration = Duration::from_secs(10);
/// Delay of each piece of data on the slow connection.
const SLOW: Duration = Duration::from_millis(150);

/// Writes two series with a sample per minute, in two-hour blocks.
async fn fill(yaml: &str, dir: &Path) {
    let env = |name: &str| (name == S3_SECRET.0).then(|| S3_SECRET.1.to_owned());
    let config = BucketConfig::parse(yaml, Path::new("."), &env).expect("a good file");
    let bucket = Bucket::open(&config, BlockId::from_parts(1, 1)).await.expect("the bucket opens");
    std::fs::create_dir_all(dir).expect("a directory");
    for n in 0..BLOCKS {
        let mint = START_MS + n * RANGE_MS;
        let id = BlockId::from_parts(mint as u64, n as u128);
        let mut w = BlockWriter::create(dir, id).expect("block writer");
        for series in ["0", "1"] {
            let mut samples = SampleColumns::default();
            (0..120).for_each(|k| samples.push(mint + k * 60_000, (n * 120 + k) as f64));
            let labels = Labels::from_pairs([("__name__", "old"), ("n", series)]);
            w.add_series(&labels, &encode_xor(&samples, 120)).expect("series");
        }
        let labels = [("replica".to_owned(), "0".to_owned())].into();
        let thanos = ThanosMeta { labels, source: "test".into(), ..ThanosMeta::default() };
        let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
        w.finish(mint, mint + RANGE_MS, extras).expect("finished block");
        block_transfer::upload_block(&bucket, &dir.join(id.to_string()), id).await.expect("uploaded");
    }
}

/// Opens a port that forwards to `to` and delays everything sent there by `SLOW`.
async fn slow_way(to: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("its address").port();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(carry(near, to));
        }
    });
    port
}

async fn carry(near: TcpStream, to: u16) -> std::io::Result<()> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let (mut near_in, mut near_out) = near.into_split();
    let (mut far_in, mut far_out) = TcpStream::connect(("127.0.0.1", to)).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut far_in, &mut near_out).await });
    let mut bytes = vec![0; 64 << 10];
    loop {
        let n = near_in.read(&mut bytes).await?;
        if n == 0 {
            return far_out.shutdown().await;
        }
        tokio::time::sleep(SLOW).await;
        far_out.write_all(&bytes[..n]).await?;
    }
}

fn expected() -> Vector {
    let sum: i64 = (0..BLOCKS * 120).sum();
    ["0", "1"].map(|n| (format!("{{\"n\":\"{n}\"}}"), sum.to_string())).into()
}

/// Runs queries on one node until it is told to stop.
struct Asker {
    asked: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Asker {
    fn of(node: &Node) -> Self {
        let (asked, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, stopped, api) = (asked.clone(), stop.clone(), node.api());
        let name = node.spec.name.clone();
        let task = tokio::spawn(async move {
            let end = (START_MS + BLOCKS * RANGE_MS) as f64 / 1000.0 - 1.0;
            while !stopped.load(Ordering::Relaxed) {
                let answer = api.vector(QUESTION, end).await;
                assert_eq!(answer, Ok(expected()), "{name} answers whole and equal at any time");
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { asked, stop, task }
    }

    /// Waits for some more results.
    async fn more(&self) {
        let before = self.asked.load(Ordering::Relaxed);
        until("more answers", TIMEOUT, || async {
            assert!(!self.task.is_finished(), "the asker met a wrong answer");
            let now = self.asked.load(Ordering::Relaxed);
            if now > before + 20 { Ok(()) } else { Err(format!("{now} after {before}")) }
        })
        .await;
    }

    async fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("all answers were whole and equal");
        assert!(self.asked.load(Ordering::Relaxed) > 0);
    }
}

/// Numbers of loaded blocks, unloaded blocks and fragment requests of a node at one time.
#[derive(Clone, Copy, Debug)]
struct BlockMetrics {
    loaded: f64,
    dropped: f64,
    fragments: f64,
}

async fn block_metrics(api: &Api) -> Result<BlockMetrics, String> {
    let all = api.metrics().await?;
    let of = |name: &str| all.get(name).copied().ok_or_else(|| format!("no {name}"));
    Ok(BlockMetrics {
        loaded: of("thanos_bucket_store_blocks_loaded")?,
        dropped: of("thanos_bucket_store_block_drops_total")?,
        fragments: of("koios_fragment_requests_total")?,
    })
}

async fn has_all_loaded(node: &Node) {
    until(&format!("{} has all blocks loaded", node.spec.name), TIMEOUT, || async {
        let s = block_metrics(&node.api()).await?;
        if s.loaded == BLOCKS as f64 { Ok(()) } else { Err(format!("{s:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs moto_server"]
async fn blocks_change_hands_while_questions_are_answered() {
    require(&["moto_server"]);
    let (dir, server) = (scratch(), peers::s3().await);
    fill(&s3_yaml(server.port, "blocks"), &dir.path().join("made")).await;
    let config = dir.path().join("koios.yml");
    let text = format!(
        "koios: {{store: {{rebalance_delay: {}s}}, query: {{push_down: false, self_check_interval: 0s}}}}\n",
        SETTLE.as_secs()
    );
    // Pushdown would open all blocks on all nodes, whoever owns them, so it is off. Self checks would count as fragments.
    std::fs::write(&config, text).expect("configuration");
    let secret = [(S3_SECRET.0, S3_SECRET.1.to_owned())];
    let spec = |name: &str, port: u16| {
        let file = dir.path().join(format!("{name}.bucket.yml"));
        std::fs::write(&file, s3_yaml(port, "blocks")).expect("bucket file");
        NodeSpec::new(name, dir.path())
            .config(&config)
            .arg(format!("--objstore.config-file={}", file.display()))
    };
    let first = spec("a", server.port);
    let a = first.start_with(&secret);
    a.ready().await;
    let mut b = spec("b", server.port).join(&first).start_with(&secret);
    b.ready().await;
    // With two nodes, both own every block.
    has_all_loaded(&a).await;
    has_all_loaded(&b).await;
    let askers = [Asker::of(&a), Asker::of(&b)];

    let joined = Instant::now();
    let c = spec("c", slow_way(server.port).await).join(&first).start_with(&secret);
    let seen = watch(&[&a, &b], &c, joined).await;
    let owned = block_metrics(&c.api()).await.expect("metrics").loaded;
    assert!((1.0..BLOCKS as f64).contains(&owned), "{owned} of {BLOCKS} blocks");
    assert!(seen.iter().any(|s| s.loaded < owned && s.fragments == 0.0), "it took a while: {seen:?}");
    for s in seen {
        assert!(s.fragments == 0.0 || s.loaded == owned, "asked before it had loaded all {owned}: {s:?}");
    }

    let [of_a, of_b] = askers;
    of_b.end().await;
    let of_c = Asker::of(&c);
    b.kill();
    of_a.more().await;
    of_c.more().await;
    // With two nodes left, both own every block again, including those that they had unloaded.
    has_all_loaded(&a).await;
    has_all_loaded(&c).await;
    of_a.more().await;
    of_a.end().await;
    of_c.end().await;
}

/// Watches until the joining node gets fragment requests and another node has unloaded a block. No block may be
/// unloaded before the nodes have been the same for a while and the new node has loaded its blocks.
async fn watch(old: &[&Node], new: &Node, joined: Instant) -> Vec<BlockMetrics> {
    let mut seen = Vec::new();
    loop {
        assert!(joined.elapsed() < 2 * TIMEOUT, "nothing changes hands; last {:?}", seen.last());
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut closed = 0.0;
        for node in old {
            closed += block_metrics(&node.api()).await.expect("metrics").dropped;
        }
        let Ok(now) = block_metrics(&new.api()).await else { continue };
        seen.push(now);
        if closed > 0.0 {
            assert!(joined.elapsed() >= SETTLE, "closed after {:?}", joined.elapsed());
            assert!(now.fragments > 0.0, "closed before the new owner serves: {now:?}");
            return seen;
        }
    }
}
