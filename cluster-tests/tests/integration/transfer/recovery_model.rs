//! Seeded runs of three nodes against a model: deletions, rewrites, undo, backups, restores, damaged backups, replaced nodes,
//! lost disks and a move of the bucket. After each command with status 0, cluster and backup have exactly what the model says.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use koios_cluster_tests::api::now;
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Api, Node, all_cases, scratch, until};
use koios_model::SampleColumns;

use super::*;

const SHOPS: [&str; 3] = ["a", "b", "c"];
const SETTLED: Duration = Duration::from_secs(120);

/// Metric, shop and time.
type Sample = (String, String, i64);
type Samples = BTreeSet<Sample>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Delete,
    Rewrite,
    Undo,
    Backup,
    Restore,
    Damage,
    Replace,
    LoseDisk,
    MoveBucket,
}

struct Run {
    random: QueryRng,
    root: PathBuf,
    nodes: Vec<Node>,
    /// The number of the shared bucket.
    bucket: Option<usize>,
    /// Numbers nodes and metrics.
    count: usize,
    /// Each sample that was stored or restored, with the changes that hide it.
    model: Vec<(Sample, BTreeSet<String>)>,
    /// By their times.
    backups: BTreeMap<String, Samples>,
}

async fn stored(api: &Api) -> Result<Samples, String> {
    let (data, mut found) = (api.query("{shop!=\"\"}[3d]", now()).await?, Samples::new());
    for series in data["result"].as_array().into_iter().flatten() {
        let label = |name: &str| series["metric"][name].as_str().unwrap().to_owned();
        let times = series["values"].as_array().unwrap().iter().map(|sample| sample[0].as_f64().unwrap());
        found.extend(times.map(|t| (label("__name__"), label("shop"), (t * 1000.0).round() as i64)));
    }
    Ok(found)
}

fn in_blocks(dir: &Path) -> Samples {
    let mut found = Samples::new();
    for entry in koios_block::list_blocks(dir).unwrap() {
        let block = koios_block::Block::open(&entry.path).unwrap();
        for number in block.index().all_series().unwrap() {
            let ((labels, chunks), mut columns) =
                (block.series_chunks(number).unwrap(), SampleColumns::default());
            chunks.iter().for_each(|chunk| chunk.read(i64::MIN, i64::MAX, &mut columns).unwrap());
            let sample = |t: &i64| (labels.metric_name().to_owned(), labels.value("shop").to_owned(), *t);
            found.extend(columns.times.iter().map(sample));
        }
    }
    found
}

impl Run {
    fn with_bucket(&self, mut spec: NodeSpec) -> NodeSpec {
        spec.args.retain(|arg| !arg.starts_with("--objstore"));
        let Some(dir) = self.bucket.map(|number| self.root.join(format!("bucket{number}"))) else {
            return spec;
        };
        std::fs::create_dir_all(&dir).unwrap();
        spec.arg(format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", dir.display()))
    }

    async fn add_node(&mut self) {
        self.count += 1;
        // A former bucket counts until the queries that may read it have ended.
        let config = "koios: {query: {timeout: 20s}}";
        let mut spec =
            self.with_bucket(spec(&format!("n{}", self.count), &self.root, config).without_block_checks());
        for node in &self.nodes {
            spec = spec.join(&node.spec);
        }
        self.nodes.push(spec.start());
        self.nodes.last().unwrap().ready().await;
    }

    async fn settle(&self) {
        for api in self.nodes.iter().map(Node::api) {
            until("all are ready", SETTLED, || async {
                let ready = api.nodes().await?.into_values().filter(|state| state == "ready").count();
                if ready == self.nodes.len() {
                    api.has_two_copies().await
                } else {
                    Err(format!("{ready} are"))
                }
            })
            .await;
        }
    }

    fn url(&mut self) -> String {
        format!("--url={}", self.nodes[self.random.below(self.nodes.len())].spec.http())
    }

    fn visible(&self) -> Samples {
        self.model.iter().filter(|(_, hidden)| hidden.is_empty()).map(|(sample, _)| sample.clone()).collect()
    }

    fn add(&mut self, samples: impl IntoIterator<Item = Sample>) {
        self.model.extend(samples.into_iter().map(|sample| (sample, BTreeSet::new())));
    }

    /// Imports a new metric with four samples for each shop.
    fn import(&mut self) -> (String, Vec<Sample>) {
        self.count += 1;
        let (name, end_s) =
            (format!("m{}", self.count), now() as i64 - 20_000 - self.random.below(20_000) as i64);
        let of_shop = |shop: &str| {
            (0..4).map(|n| (name.clone(), shop.to_owned(), (end_s + n * 600) * 1000)).collect::<Vec<_>>()
        };
        let samples = Vec::from_iter(SHOPS.into_iter().flat_map(of_shop));
        let lines =
            samples.iter().map(|(name, shop, t)| format!("{name}{{shop=\"{shop}\"}} 1 {}\n", t / 1000));
        std::fs::write(self.root.join("history.om"), String::from_iter(lines) + "# EOF\n").unwrap();
        let url = self.url();
        run(&self.root, &format!("import history.om {url}"), 0);
        (name, samples)
    }

    async fn write(&mut self) {
        let (_, imported) = self.import();
        self.add(imported);
        let (t, http) = (ms(), self.nodes[0].spec.http());
        let all = SHOPS.map(|shop| series(&[("__name__", "recent"), ("shop", shop)], &[(t, 1.0)]));
        until("the write is taken", SETTLED, || async {
            let reply = Push::v1(all.to_vec()).to(http).await?;
            if reply.status == 204 { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
        self.add(SHOPS.map(|shop| ("recent".to_owned(), shop.to_owned(), t)));
    }

    /// The id of the last deletion or rewrite.
    async fn last_change(&self, api: &Api) -> String {
        let trail = api.get("/api/v1/cluster/audit", &[]).await.unwrap().1;
        let ids = trail.split("\"change\":\"").skip(1).filter_map(|rest| rest.split('"').next());
        ids.max().unwrap().to_owned()
    }

    async fn delete(&mut self) {
        let shops = [&SHOPS[..1], &SHOPS[1..2], &SHOPS[..2], &SHOPS[1..]][self.random.below(4)];
        let (api, selector) =
            (self.nodes[self.random.below(3)].api(), format!("{{shop=~\"{}\"}}", shops.join("|")));
        until("the deletion is done", SETTLED, || async {
            let (status, why) = api
                .request("POST", "/api/v1/admin/tsdb/delete_series", &[("match[]", &selector)], &[])
                .await?;
            assert!([204, 503].contains(&status), "{why}");
            if status == 204 { Ok(()) } else { Err(why) }
        })
        .await;
        let id = self.last_change(&api).await;
        println!("deletion {id}: {selector}");
        for (_, hidden) in self.model.iter_mut().filter(|((_, shop, _), _)| shops.contains(&&**shop)) {
            hidden.insert(id.clone());
        }
    }

    async fn rewrite(&mut self) {
        let (name, samples) = self.import();
        self.settle().await;
        let rules = format!("[{{\"target_label\":\"__name__\",\"replacement\":\"new_{name}\"}}]");
        let url = format!("--url={}", self.nodes[0].spec.http());
        run(
            &self.root,
            &format!("cluster rewrite --match={name} --relabel-config={rules} --no-dry-run {url}"),
            0,
        );
        let id = self.last_change(&self.nodes[0].api()).await;
        self.add(samples.iter().map(|(name, shop, t)| (format!("new_{name}"), shop.clone(), *t)));
        self.model.extend(samples.into_iter().map(|sample| (sample, [id.clone()].into())));
    }

    /// Each change that alone hides a sample must be offered.
    fn undo(&mut self) {
        let url = self.url();
        let list = run(&self.root, &format!("cluster undo {url}"), 0);
        let alone = self.model.iter().filter(|(_, hidden)| hidden.len() == 1).flat_map(|(_, hidden)| hidden);
        assert!(alone.clone().all(|id| list.contains(id)) && !list.contains("in part"), "{list}");
        let all = BTreeSet::from_iter(self.model.iter().flat_map(|(_, hidden)| hidden));
        let offered = Vec::from_iter(all.into_iter().filter(|id| list.contains(*id)).cloned());
        let Some(id) = offered.get(self.random.below(offered.len().max(1))) else { return };
        let before = self.visible();
        let said = run(&self.root, &format!("cluster undo {id} {url}"), 0);
        println!("undo {id}: {said}");
        self.model.iter_mut().for_each(|(_, hidden)| _ = hidden.remove(id));
        let returned = &self.visible() - &before;
        let series = BTreeSet::from_iter(returned.iter().map(|(name, shop, _)| (name, shop))).len();
        let plural = if returned.len() == 1 { "" } else { "s" };
        assert_has(&said, &[&format!(": {} sample{plural} of {series} series", returned.len())]);
    }

    fn complete_backups(&self) -> Vec<String> {
        let list = run(&self.root, "restore backups --list", 0);
        list.lines()
            .filter(|line| line.contains("  complete"))
            .map(|line| line.split(' ').next().unwrap().to_owned())
            .collect()
    }

    fn backup(&mut self) {
        let url = self.url();
        let said = run(&self.root, &format!("backup backups --keep=2 {url}"), 0);
        let complete = self.complete_backups();
        assert!(complete.len() <= 2, "nothing was lost, so old backups go: {said}");
        self.backups.insert(complete.last().unwrap().clone(), self.visible());
        for time in complete {
            let _ = std::fs::remove_dir_all(self.root.join("trial"));
            let line = format!("restore backups --backup={time} --output=trial");
            if self.backups[&time].is_empty() {
                assert_has(&run(&self.root, &line, 1), &["no samples were restored"]);
                continue;
            }
            run(&self.root, &line, 0);
            assert_eq!(in_blocks(&self.root.join("trial")), self.backups[&time], "backup {time}");
        }
    }

    fn restore(&mut self) {
        let (complete, url) = (self.complete_backups(), self.url());
        let time = &complete[self.random.below(complete.len())];
        let line = format!("restore backups --backup={time} {url}");
        if self.backups[time].is_empty() {
            return assert_has(&run(&self.root, &line, 1), &["no samples were restored"]);
        }
        run(&self.root, &line, 0);
        self.add(&self.backups[time] - &self.visible());
        assert_has(&run(&self.root, &line, 0), &["0 blocks restored"]);
    }

    /// The next backup replaces the block, or says that an earlier one is not complete.
    fn damage(&mut self) {
        let blocks = koios_block::list_blocks(&self.root.join("backups")).unwrap();
        let file = blocks[self.random.below(blocks.len())]
            .path
            .join(["chunks/000001", "index"][self.random.below(2)]);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[14] ^= 0xff;
        std::fs::write(&file, bytes).unwrap();
        self.backup();
    }

    async fn stop(&mut self, at: usize) -> NodeSpec {
        let mut node = self.nodes.remove(at);
        node.terminate();
        assert!(node.wait(SETTLED).is_some_and(|status| status.success()), "{}", node.log());
        node.spec.clone()
    }

    async fn replace(&mut self) {
        self.add_node().await;
        self.settle().await;
        let at = self.random.below(3);
        run(&self.root, &format!("cluster safe-to-stop --wait=2m --url={}", self.nodes[at].spec.http()), 0);
        self.stop(at).await;
        self.settle().await;
    }

    async fn lose_disk(&mut self) {
        self.settle().await;
        let spec = self.nodes.remove(self.random.below(3)).spec.clone();
        std::fs::remove_dir_all(&spec.dir).unwrap();
        let spec = self.nodes.iter().fold(spec, |spec, node| spec.join(&node.spec));
        self.nodes.push(spec.start());
        self.nodes[2].ready().await;
        self.settle().await;
    }

    /// Nodes without a shared bucket get one.
    async fn move_bucket(&mut self) {
        self.bucket = Some(self.bucket.map_or(0, |number| number + 1));
        self.nodes.iter().for_each(Node::terminate);
        self.nodes.iter_mut().for_each(|node| assert!(node.wait(SETTLED).is_some()));
        self.nodes = self.nodes.iter().map(|node| self.with_bucket(node.spec.clone()).start()).collect();
        for node in &self.nodes {
            node.ready().await;
            until("the blocks have moved", SETTLED, || async {
                node.api().data("/api/v1/admin/tsdb/undo", &[]).await?;
                let page = node.api().get("/cluster", &[]).await?.1;
                if page.contains("former bucket") { Err(page) } else { Ok(()) }
            })
            .await;
        }
        self.settle().await;
    }

    async fn take(&mut self, step: Step) {
        println!("at {:.1}: {step:?}", now());
        match step {
            Step::Write => self.write().await,
            Step::Delete => self.delete().await,
            Step::Rewrite => self.rewrite().await,
            Step::Undo => self.undo(),
            Step::Backup => self.backup(),
            Step::Restore => self.restore(),
            Step::Damage => self.damage(),
            Step::Replace => self.replace().await,
            Step::LoseDisk => self.lose_disk().await,
            Step::MoveBucket => self.move_bucket().await,
        }
        let wanted = &self.visible();
        for api in self.nodes.iter().map(Node::api) {
            until("the samples of the model", Duration::from_secs(40), || async {
                let found = stored(&api).await?;
                if found == *wanted {
                    Ok(())
                } else {
                    Err(format!("lacks {:?}, has {:?}", wanted - &found, &found - wanted))
                }
            })
            .await;
        }
    }
}

async fn follow_the_model(is_shared: bool) {
    use Step::*;
    for seed in (0..if all_cases() { 8 } else { 1 }).map(|n| 2 * n + u64::from(is_shared)) {
        println!("seed {seed}");
        let (dir, random, bucket) = (scratch(), QueryRng::new(seed), is_shared.then_some(0));
        let (root, nodes, model, backups) = (dir.path().to_owned(), Vec::new(), Vec::new(), BTreeMap::new());
        let mut run = Run { random, root, nodes, bucket, count: 0, model, backups };
        for _ in 0..3 {
            run.add_node().await;
        }
        all_ready(&run.nodes).await;
        let mut steps = vec![
            Write, Delete, Delete, Rewrite, Undo, Backup, Backup, Restore, Damage, Replace, LoseDisk,
            MoveBucket,
        ];
        for at in 1..steps.len() {
            steps.swap(at, run.random.below(at + 1));
        }
        for step in [Write, Backup, Delete].into_iter().chain(steps).chain([Undo; 4]) {
            run.take(step).await;
        }
    }
}

#[tokio::test]
async fn nodes_with_their_own_buckets() {
    follow_the_model(false).await;
}

#[tokio::test]
async fn nodes_with_a_shared_bucket() {
    follow_the_model(true).await;
}
