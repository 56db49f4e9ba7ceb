//! Seeded runs against a model: writes, late writes, imported blocks, deletions that are done, refused and repeated, kills
//! and restarts. Every answer without a warning equals the model's. `KOIOS_TEST_ALL_CASES` runs more and longer ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::test_blocks::write_block_at;
use koios_cluster_tests::{Api, Node, NodeSpec, all_cases, scratch, until};
use koios_model::{BlockId, Labels, SampleColumns};

const TIMEOUT: Duration = Duration::from_secs(90);
const NAMES: [&str; 3] = ["a", "b", "c"];
const MINUTE: i64 = 60_000;
const ADMIN: &str = "--web.enable-admin-api";

/// Metric name and timestamp.
type Samples = BTreeSet<(String, i64)>;

#[derive(Clone, Copy, Debug)]
struct Deletion {
    name: &'static str,
    from: i64,
    until: i64,
}

struct Run {
    random: QueryRng,
    nodes: Vec<Node>,
    /// The node that is down.
    away: Option<NodeSpec>,
    bucket: Option<PathBuf>,
    model: Samples,
    last: Deletion,
    /// What was done, for the message of a failure.
    steps: Vec<String>,
}

async fn stored(api: &Api) -> Result<Samples, String> {
    let data = api.data("/api/v1/query", &[("query", "{__name__=~\"a|b|c\"}[1d]")]).await?;
    let mut found = Samples::new();
    for series in data["result"].as_array().into_iter().flatten() {
        let name = series["metric"]["__name__"].as_str().unwrap_or_default();
        let times = series["values"].as_array().into_iter().flatten().filter_map(|sample| sample[0].as_f64());
        found.extend(times.map(|seconds| (name.to_owned(), (seconds * 1000.0).round() as i64)));
    }
    Ok(found)
}

impl Run {
    async fn start(dir: &Path, count: usize, has_bucket: bool, seed: u64) -> Self {
        let (config, bucket) = (dir.join("koios.yml"), has_bucket.then(|| dir.join("bucket")));
        std::fs::write(&config, "scrape_configs: []\n").expect("the configuration");
        let spec = |n: usize| {
            let spec = NodeSpec::new(&format!("n{n}"), dir).config(&config).without_block_checks().arg(ADMIN);
            let Some(bucket) = &bucket else { return spec };
            std::fs::create_dir_all(bucket).expect("the bucket");
            spec.arg(format!(
                "--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}",
                bucket.display()
            ))
        };
        let first = spec(0);
        let nodes = Vec::from_iter(
            [first.start()].into_iter().chain((1..count).map(|n| spec(n).join(&first).start())),
        );
        all_ready(&nodes).await;
        let (last, steps) = (Deletion { name: "a", from: 0, until: ms() }, vec![format!("seed {seed}")]);
        Self { random: QueryRng::new(seed), nodes, away: None, bucket, model: Samples::new(), last, steps }
    }

    fn any_node(&mut self) -> usize {
        self.random.below(self.nodes.len())
    }

    fn time_within(&mut self, minutes: i64) -> i64 {
        ms() - 1 - self.random.below((minutes * MINUTE) as usize) as i64
    }

    /// One sample for each series, at most this old.
    async fn write(&mut self, minutes: i64) {
        let (t, at) = (self.time_within(minutes), self.any_node());
        self.steps.push(format!("write {t}"));
        let http = self.nodes[at].spec.http();
        until("the write is taken", TIMEOUT, || async move {
            let reply = Push::v1(NAMES.map(|name| named(name, &[(t, 1.0)])).to_vec()).to(http).await?;
            if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
        self.model.extend(NAMES.map(|name| (name.to_owned(), t)));
    }

    /// Puts a block with one sample for each series into the storage directory of a node.
    async fn import(&mut self) {
        self.bring_back().await;
        let (t, at) = (self.time_within(60), self.any_node());
        self.steps.push(format!("import {t}"));
        let (dir, mut columns) = (&self.nodes[at].spec.dir, SampleColumns::default());
        columns.push(t, 1.0);
        let (staging, id) = (dir.with_extension("import"), BlockId::from_parts(t as u64, 42));
        write_block_at(
            &staging,
            (t, t + 1),
            NAMES.map(|name| (Labels::from_pairs([("__name__", name)]), columns.clone())),
        );
        std::fs::rename(staging.join(id.to_string()), dir.join(id.to_string())).expect("the block");
        self.model.extend(NAMES.map(|name| (name.to_owned(), t)));
        for node in &self.nodes {
            let api = node.api();
            until("the block is imported", TIMEOUT, || async {
                if stored(&api).await?.contains(&("c".to_owned(), t)) { Ok(()) } else { Err(node.log()) }
            })
            .await;
        }
    }

    async fn send(&self, at: usize, deletion: Deletion) -> (u16, String) {
        let (start, end) = (deletion.from as f64 / 1000.0, deletion.until as f64 / 1000.0);
        let form = format!("match[]={}&start={start:.3}&end={end:.3}", deletion.name);
        self.nodes[at].api().post_form("/api/v1/admin/tsdb/delete_series", &form).await.expect("an answer")
    }

    fn new_deletion(&mut self) -> Deletion {
        let (from, until) = (self.time_within(70) - 10 * MINUTE, self.time_within(15) + 5 * MINUTE);
        Deletion { name: NAMES[self.random.below(NAMES.len())], from, until: until.max(from) }
    }

    /// Repeats the request while it is refused.
    async fn delete(&mut self, deletion: Deletion) {
        let at = self.any_node();
        self.steps.push(format!("{deletion:?} on {}", self.nodes[at].spec.name));
        let run = &*self;
        until("the deletion is done", TIMEOUT, || async move {
            let (status, body) = run.send(at, deletion).await;
            assert!([204, 503].contains(&status), "{status} {body}: {:#?}", run.steps);
            if status == 204 { Ok(()) } else { Err(body) }
        })
        .await;
        self.model.retain(|(name, t)| name != deletion.name || !(deletion.from..=deletion.until).contains(t));
        self.last = deletion;
    }

    /// A node without the admin API obeys a deletion, also one that it has missed.
    async fn delete_without_flag(&mut self) {
        self.bring_back().await;
        let spec = self.nodes.pop().expect("a node").spec.clone();
        let args = spec.args.iter().filter(|arg| *arg != ADMIN).cloned().collect();
        self.steps.push(format!("{} loses the admin API", spec.name));
        let missed = self.new_deletion();
        self.delete(missed).await;
        self.away = Some(NodeSpec { args, ..spec.clone() });
        self.bring_back().await;
        self.compare().await;
        let (without_flag, deletion) = (self.nodes.pop().expect("a node"), self.new_deletion());
        self.delete(deletion).await;
        self.nodes.push(without_flag);
        self.compare().await;
        self.nodes.pop();
        self.away = Some(spec);
        self.bring_back().await;
    }

    /// Requests a deletion while the bucket of a single node is away.
    async fn delete_in_vain(&mut self) {
        let deletion = self.new_deletion();
        self.steps.push(format!("refused {deletion:?}"));
        if let Some(bucket) = &self.bucket {
            std::fs::rename(bucket, bucket.with_extension("away")).expect("the bucket");
            assert_eq!(self.send(0, deletion).await.0, 503, "{:#?}", self.steps);
            std::fs::rename(bucket.with_extension("away"), bucket).expect("the bucket");
        }
    }

    /// Ends a node. The only one starts again at once.
    async fn stop(&mut self, is_clean: bool) {
        self.bring_back().await;
        let at = self.any_node();
        let mut node = self.nodes.remove(at);
        self.steps.push(format!("stop {}, clean: {is_clean}", node.spec.name));
        if is_clean {
            node.terminate();
            assert!(node.wait(TIMEOUT).is_some(), "{}", node.log());
        }
        self.away = Some(node.spec.clone());
        drop(node);
        if self.nodes.is_empty() {
            self.bring_back().await;
        }
    }

    async fn bring_back(&mut self) {
        if let Some(spec) = self.away.take() {
            self.steps.push(format!("start {}", spec.name));
            self.nodes.push(spec.start());
            self.wait_for_all().await;
        }
    }

    /// Waits until all nodes see the running processes: those that were killed may still count as ready.
    async fn wait_for_all(&self) {
        let Some(newest) = self.nodes.last() else { return };
        newest.ready().await;
        all_ready(&self.nodes).await;
        for node in &self.nodes {
            let api = node.api();
            until("all nodes answer", TIMEOUT, || api.data("/api/v1/rules", &[])).await;
            until("all nodes are ready", TIMEOUT, || api.all_ready(self.nodes.len())).await;
        }
    }

    /// While a node is away, what only it has may be missing, and the rest may have a warning.
    async fn compare(&self) {
        for node in &self.nodes {
            let (api, name) = (node.api(), &node.spec.name);
            let found = match self.away {
                None => until("an answer without a warning", TIMEOUT, || stored(&api)).await,
                Some(_) => stored(&api).await.unwrap_or_default(),
            };
            let lacks = Vec::from_iter(self.model.difference(&found).filter(|_| self.away.is_none()));
            let extra = Vec::from_iter(found.difference(&self.model));
            assert!(
                lacks.is_empty() && extra.is_empty(),
                "{name} lacks {lacks:?} and has {extra:?}: {:#?}",
                self.steps
            );
        }
    }
}

async fn run(count: usize, has_bucket: bool) {
    let (seeds, steps) = if all_cases() { (5, 60) } else { (1, if count == 1 { 30 } else { 16 }) };
    for seed in (0..seeds).map(|n| n * 8 + count as u64 * 2 + u64::from(has_bucket)) {
        let dir = scratch();
        let mut run = Run::start(dir.path(), count, has_bucket, seed).await;
        run.import().await;
        for _ in 0..steps {
            match run.random.below(20) {
                0..=2 => run.write(0).await,
                3..=7 => run.write(25).await,
                8..=11 => {
                    let deletion = run.new_deletion();
                    run.delete(deletion).await;
                    run.write(25).await;
                }
                12 | 13 => run.delete(run.last).await,
                14 if count > 1 => run.delete_without_flag().await,
                14 => run.delete_in_vain().await,
                15 => run.import().await,
                16 | 17 => run.stop(false).await,
                // A node of a cluster waits for the copies of its data, which takes long.
                18 => run.stop(count == 1 || all_cases()).await,
                _ => run.bring_back().await,
            }
            run.compare().await;
        }
        run.stop(false).await;
        run.bring_back().await;
        run.compare().await;
        if count > 1 {
            run.write(25).await;
            run.delete_without_flag().await;
        }
    }
}

#[tokio::test]
async fn one_node() {
    run(1, false).await;
}

#[tokio::test]
async fn one_node_with_a_bucket() {
    run(1, true).await;
}

#[tokio::test]
async fn three_nodes() {
    run(3, false).await;
}

#[tokio::test]
async fn three_nodes_with_a_bucket() {
    run(3, true).await;
}
