//! Seeded runs of three nodes against a model: random selectors, retentions and rewrites, through merges, downsampling,
//! late blocks, kills and the loss of a node. `KOIOS_TEST_ALL_CASES` runs more seeds.

use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::{all_cases, scratch, until};

use super::*;

pub(super) const RESOLUTIONS: [i64; 3] = [0, 300_000, HOUR];
pub(super) const HOURS: i64 = 96;
const NAMES: [&str; 3] = ["a", "b", "c"];

type Selector = (&'static str, fn(&Labels) -> bool);
pub(super) const SELECTORS: [Selector; 5] = [
    ("a", |l| l.metric_name() == "a"),
    (r#"{__name__=~"b|c",pod!="1"}"#, |l| l.metric_name() != "a" && l.value("pod") != "1"),
    (r#"{env=~"dev.*"}"#, |l| l.value("env").starts_with("dev")),
    (r#"b{env!~"dev.*"}"#, |l| l.metric_name() == "b" && !l.value("env").starts_with("dev")),
    (r#"{pod="1"}"#, |l| l.value("pod") == "1"),
];

type Relabel = (&'static str, fn(&Labels) -> Labels);
pub(super) const RELABELS: [Relabel; 4] = [
    ("[{target_label: __name__, replacement: c}]", |l| l.with("__name__", "c")),
    ("[{action: labeldrop, regex: pod}]", |l| l.without(&["pod"])),
    // Shows a rewrite that is applied twice.
    ("[{source_labels: [env], target_label: env, replacement: '${1}x'}]", |l| {
        l.with("env", &format!("{}x", l.value("env")))
    }),
    ("[{target_label: env, replacement: prod}]", |l| l.with("env", "prod")),
];

pub(super) struct Run {
    pub random: QueryRng,
    pub root: PathBuf,
    pub is_shared: bool,
    pub nodes: Vec<Node>,
    start: i64,
    /// The samples that each resolution stands for.
    pub model: [Samples; 3],
    /// Each selector with the oldest time of each resolution.
    pub rules: Vec<(Selector, [i64; 3])>,
}

/// Compaction looks for work every few seconds.
pub(super) fn config(is_shared: bool, compact: &str, storage: &str) -> String {
    let range = if is_shared { "2h" } else { "10s" };
    format!(
        "koios: {{storage: {{block_range: {range}, {storage}}}, compact: {{lease: 3s, delete_delay: 20s, \
         downsample_5m_min_block_duration: 16h, downsample_1h_min_block_duration: 40h, {compact}}}}}"
    )
}

/// The number of samples in each window, by its start.
fn counts(all: &Samples, window: i64) -> Samples {
    let count = |values: &BTreeMap<i64, i64>| {
        let mut counts = BTreeMap::new();
        values.keys().for_each(|t| *counts.entry(t - t % window).or_default() += 1);
        counts
    };
    all.iter().map(|(labels, values)| (labels.clone(), count(values))).collect()
}

impl Run {
    pub(super) fn new(root: &Path, is_shared: bool, seed: u64) -> Self {
        println!("seed {seed}");
        let (nodes, model, rules) = Default::default();
        Self {
            random: QueryRng::new(seed),
            root: root.into(),
            is_shared,
            nodes,
            start: days_ago(6),
            model,
            rules,
        }
    }

    pub(super) async fn grow_to(&mut self, count: usize) {
        for n in self.nodes.len()..count {
            // The files of a block stay for as long as a query may take.
            let mut spec = node(&format!("n{n}"), &self.root, &config(self.is_shared, "", ""))
                .arg("--query.timeout=10s");
            if self.is_shared {
                spec = spec.arg(bucket_flag(&self.root.join("bucket")));
            }
            if let Some(first) = self.nodes.first() {
                spec = spec.join(&first.spec);
            }
            self.nodes.push(spec.start());
        }
        self.all_ready().await;
    }

    pub(super) async fn all_ready(&self) {
        koios_cluster_tests::netns::lab::all_ready_after_restart(&self.nodes).await;
    }

    pub(super) fn buckets(&self) -> Vec<PathBuf> {
        if self.is_shared {
            vec![self.root.join("bucket")]
        } else {
            self.nodes.iter().map(|n| n.spec.dir.join("bucket")).collect()
        }
    }

    fn any_hour(&mut self) -> i64 {
        self.start + self.random.below(HOURS as usize) as i64 * HOUR
    }

    /// Blocks of 8 hours. Without a shared bucket, each goes to two nodes.
    pub(super) fn write(&mut self, pods: &[&str], hours: std::ops::Range<i64>) {
        let kinds = [("a", "dev"), ("a", "prod"), ("b", "dev"), ("b", "prod")];
        let of_pod = |pod| {
            kinds.map(|(name, env)| Labels::from_pairs([("__name__", name), ("env", env), ("pod", pod)]))
        };
        let series = Vec::from_iter(pods.iter().copied().flat_map(of_pod));
        for hour in hours.step_by(8) {
            let (range, mut buckets) =
                ((self.start + hour * HOUR, self.start + (hour + 8) * HOUR), self.buckets());
            if buckets.len() == 3 {
                buckets.remove(self.random.below(3));
            }
            buckets.iter().for_each(|bucket| _ = write_block(bucket, &series, range));
            for (labels, values) in samples(&series, range) {
                self.model.iter_mut().for_each(|all| add(all, labels.clone(), values.clone()));
            }
        }
    }

    pub(super) async fn configure(&mut self, compact: &str, storage: &str) {
        let text = config(self.is_shared, compact, storage);
        println!("{text}");
        let (status, body) = reload(&self.nodes[0], &text).await;
        assert_eq!(status, 200, "{body}");
    }

    /// Gives one node a new retention, which the others follow.
    async fn set_retention(&mut self, grace: &str) {
        let (compact, storage) = self.choose_retention(grace);
        self.configure(&compact, &storage).await;
    }

    /// Gives the model a new retention. Returns its keys for `config`.
    pub(super) fn choose_retention(&mut self, grace: &str) -> (String, String) {
        self.rules.clear();
        for kind in 0..3 {
            let mut from = [self.any_hour(), self.any_hour(), self.any_hour()];
            from.sort_by_key(|t| -t);
            let from = [from, [from[0], from[1], self.start], [from[1]; 3]][kind];
            self.rules
                .insert(self.random.below(kind + 1), (SELECTORS[self.random.below(SELECTORS.len())], from));
        }
        let entry = |((selector, _), from): &(Selector, [i64; 3])| {
            let [raw, minutes, hour] = from.map(kept_from);
            format!(
                "{{selector: '{selector}', retention_raw: {raw}, retention_5m: {minutes}, retention: {hour}}},"
            )
        };
        let (mut list, others) =
            (String::from_iter(self.rules.iter().map(entry)), self.any_hour().min(self.any_hour()));
        let mut storage = format!("retention: {}", kept_from(others));
        if self.is_shared || grace != "0s" {
            list += &format!("{{selector: '{{}}', {}}}", std::mem::take(&mut storage));
        }
        self.rules.push((("{}", |_| true), [others; 3]));
        (format!("retention_grace_period: {grace}, retention_by_series: [{list}]"), storage)
    }

    fn unexpired(&self, level: usize) -> Samples {
        let mut all = self.model[level].clone();
        for (labels, values) in &mut all {
            let from = self
                .rules
                .iter()
                .find(|((_, matches), _)| matches(labels))
                .map_or(0, |(_, from)| from[level]);
            *values = values.split_off(&from);
        }
        all.retain(|_, values| !values.is_empty());
        all
    }

    /// One node is killed during the rewrite, or is away when it begins.
    pub(super) async fn rewrite(&mut self, (rules, relabel): Relabel) {
        let changing = (0..1000).find_map(|_| {
            let ((selector, matches), from) =
                (SELECTORS[self.random.below(SELECTORS.len())], self.any_hour());
            let range = from..from.max(self.any_hour()) + 12 * HOUR;
            let mut changed =
                self.model[1].iter().filter(|(labels, _)| matches(labels) && relabel(labels) != **labels);
            changed
                .any(|(_, values)| values.range(range.clone()).next().is_some())
                .then_some((selector, matches, range))
        });
        let ((selector, matches, range), away) = (changing.expect("series to change"), self.random.below(3));
        if self.random.below(2) == 0 {
            self.kill_with_copies(away).await;
        }
        let [start, end] = [range.start, range.end - 1].map(|t| (t as f64 / 1000.0).to_string());
        let params = [
            ("match[]", selector),
            ("relabel_configs", rules),
            ("start", &start),
            ("end", &end),
            ("merge", "true"),
            ("apply", "true"),
        ];
        println!("{params:?}");
        let api = self.nodes[(away + 1) % 3].api();
        until("the rewrite begins", TIMEOUT, || async {
            let (status, body) =
                api.request("POST", "/api/v1/admin/tsdb/rewrite", &params, &[]).await.unwrap();
            if status == 200 || body.contains("has begun") { Ok(()) } else { Err(body) }
        })
        .await;
        for all in &mut self.model {
            for (labels, values) in std::mem::take(all) {
                let (moved, left): (Vec<_>, Vec<_>) =
                    values.into_iter().partition(|(t, _)| range.contains(t) && matches(&labels));
                add(all, relabel(&labels), moved);
                add(all, labels, left);
            }
        }
        self.restart(away).await;
    }

    pub(super) async fn kill_with_copies(&mut self, at: usize) {
        for node in &self.nodes {
            until("all has two copies", TIMEOUT, || async { node.api().has_two_copies().await }).await;
        }
        self.nodes[at].kill();
    }

    pub(super) async fn restart(&mut self, at: usize) {
        tokio::time::sleep(Duration::from_millis(self.random.below(3000) as u64)).await;
        self.nodes[at].kill();
        self.nodes[at] = self.nodes[at].spec.start();
        self.all_ready().await;
    }

    /// The samples of each hour, by range queries that the result cache takes.
    async fn hourly(&self, node: &Node, resolution: &str) -> Result<Samples, String> {
        let ([start, end], mut all) =
            ([1, HOURS].map(|hour| ((self.start + hour * HOUR) / 1000).to_string()), Samples::new());
        for name in NAMES {
            let query = format!("count_over_time({name}[1h])");
            let params = [
                ("query", &*query),
                ("start", &start),
                ("end", &end),
                ("step", "3600"),
                ("max_source_resolution", resolution),
            ];
            let (status, body) = node.api().get("/api/v1/query_range", &params).await?;
            let answer: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
            let mut warnings = answer["warnings"].as_array().into_iter().flatten();
            if status != 200 || warnings.any(|text| !text.to_string().contains("only samples downsampled")) {
                return Err(format!("{status}: {} {}", answer["error"], answer["warnings"]));
            }
            for series in answer["data"]["result"].as_array().unwrap() {
                let labels =
                    series["metric"].as_object().unwrap().iter().map(|(n, v)| (&**n, v.as_str().unwrap()));
                let points = series["values"].as_array().unwrap().iter();
                let points = points
                    .map(|p| (p[0].as_i64().unwrap() * 1000 - HOUR, p[1].as_str().unwrap().parse().unwrap()));
                add(&mut all, Labels::from_pairs(labels.chain([("__name__", name)])), points);
            }
        }
        Ok(all)
    }

    pub(super) async fn check_answers(&self) {
        let wanted = counts(&self.unexpired(2), HOUR);
        for (resolution, node) in ["", "5m", "1h"].into_iter().zip(self.nodes.iter().cycle()) {
            slowly(async || {
                same(&format!("answer at {resolution:?}"), &self.hourly(node, resolution).await?, &wanted)
            })
            .await;
        }
    }

    /// Waits until the blocks have exactly the unexpired raw samples, and no other windows than those of the model.
    pub(super) async fn check_blocks(&mut self) {
        self.model = [0, 1, 2].map(|level| self.unexpired(level));
        slowly(async || same("raw blocks", &stored(&self.buckets(), 0)?, &self.model[0])).await;
        for (all, window) in self.model.iter().zip(RESOLUTIONS).skip(1) {
            let wanted = counts(all, window);
            slowly(async || {
                let mut both = wanted.clone();
                for (labels, values) in stored(&self.buckets(), window)? {
                    add(&mut both, labels, values.into_iter().map(|(t, count)| (t - t % window, count)));
                }
                same(&format!("blocks at {window}"), &both, &wanted)
            })
            .await;
        }
        self.check_answers().await;
    }

    fn read_by_promtool(&self) -> Samples {
        let mut all = Samples::new();
        for (n, block) in self.buckets().iter().flat_map(|bucket| blocks(bucket, 0)).enumerate() {
            let dir = self.root.join(format!("dump-{n}"));
            std::fs::create_dir_all(dir.join("wal")).unwrap();
            koios_block::link_block(
                &koios_block::BlockEntry { id: BlockMeta::read(&block).unwrap().ulid, path: block },
                &dir,
            )
            .unwrap();
            let out =
                std::process::Command::new("promtool").args(["tsdb", "dump"]).arg(dir).output().unwrap();
            assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
            for line in String::from_utf8(out.stdout).unwrap().replace(['{', '"'], "").lines() {
                let (labels, (v, t)) = line
                    .split_once("} ")
                    .and_then(|(labels, rest)| Some((labels, rest.split_once(' ')?)))
                    .unwrap();
                let labels = Labels::from_pairs(labels.split(", ").filter_map(|pair| pair.split_once('=')));
                add(&mut all, labels, [(t.parse().unwrap(), v.parse().unwrap())]);
            }
        }
        all
    }
}

/// Waits for a condition that is costly to check.
pub(super) async fn slowly(check: impl AsyncFn() -> Result<(), String>) {
    until("the cluster agrees with the model", TIMEOUT, || async {
        let result = check().await;
        if let Err(why) = &result {
            println!("waiting: {why}");
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        result
    })
    .await;
}

async fn follow_the_model(is_shared: bool) {
    koios_testing::require(&["promtool"]);
    for seed in (0..if all_cases() { 4 } else { 1 }).map(|n| 2 * n + 1 + usize::from(is_shared)) {
        let root = scratch();
        let mut run = Run::new(root.path(), is_shared, seed as u64);
        run.grow_to(3).await;
        run.write(&["1", "2"], 0..64);
        run.check_answers().await;

        // A retention hides at once, and can be taken back after compaction and a restart.
        run.set_retention("1d").await;
        run.check_answers().await;
        run.restart(0).await;
        run.check_answers().await;
        run.rules.clear();
        run.configure("", "").await;
        run.check_blocks().await;

        run.set_retention("0s").await;
        run.write(&["1", "2"], 64..HOURS);
        run.restart(1 + seed % 2).await;
        run.check_blocks().await;
        // Late samples must not cost those that only downsampled blocks have.
        run.write(&["3"], 24..48);
        run.check_blocks().await;
        for step in 0..3 {
            run.rewrite(RELABELS[(seed + step) % RELABELS.len()]).await;
            run.check_blocks().await;
        }

        run.kill_with_copies(seed % 3).await;
        run.nodes.remove(seed % 3);
        run.check_blocks().await;
        run.nodes.iter_mut().for_each(Node::kill);
        assert!(!run.model[0].is_empty() && run.model[0] != run.model[2], "the seed tests too little");
        same("promtool", &run.read_by_promtool(), &run.model[0]).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn nodes_with_their_own_buckets_follow_the_model() {
    follow_the_model(false).await;
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn nodes_with_a_shared_bucket_follow_the_model() {
    follow_the_model(true).await;
}

#[tokio::test]
async fn series_that_only_downsampled_blocks_have_get_a_second_copy() {
    let root = scratch();
    let mut run = Run::new(root.path(), false, 1);
    run.grow_to(1).await;
    run.write(&["1"], 0..16);
    // Of `a`, the first block keeps windows of an hour, the second also those of five minutes.
    let from = [16, 8, 0].map(|hours| run.start + hours * HOUR);
    let [raw, minutes, hour] = from.map(kept_from);
    let entry = format!("{{selector: a, retention_raw: {raw}, retention_5m: {minutes}, retention: {hour}}}");
    run.rules = vec![(SELECTORS[0], from)];
    run.configure(&format!("retention_grace_period: 0s, retention_by_series: [{entry}]"), "").await;
    run.check_blocks().await;

    run.grow_to(3).await;
    run.kill_with_copies(0).await;
    run.nodes.remove(0);
    run.check_blocks().await;
}
