//! Random changes, mistakes and rollbacks reach the nodes one after the other, and the cluster stays like one Prometheus.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::netns::lab;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, Node, NodeSpec, all_cases, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(120);
/// All versions have these targets, and some have one more.
const LASTING_TARGETS: usize = 6;
const BROKEN_DISCOVERY: &str = "dns_sd_configs: [{nmaes: [a.test]}], ";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Version {
    team: usize,
    path: usize,
    has_extra_target: bool,
    has_extra_rule: bool,
}

struct Rollouts {
    random: QueryRng,
    dir: PathBuf,
    targets: Vec<Exporter>,
    nodes: Vec<Node>,
    /// The first nodes have a file, and the others follow.
    with_files: usize,
    /// Without a secret, followers get no job that names a file.
    has_target_files: bool,
}

fn rules(version: Version) -> String {
    let extra = if version.has_extra_rule { ", {alert: Extra, expr: vector(1)}" } else { "" };
    format!("groups: [{{name: all, interval: 2s, rules: [{{alert: Lasting, expr: vector(1)}}{extra}]}}]")
}

/// The label `team` and the URL of each target, by instance.
async fn shown_targets(api: &Api) -> Result<BTreeMap<String, Vec<String>>, String> {
    // A mistake in a file is a warning here.
    let (_, body) = api.get("/api/v1/targets", &[("state", "active")]).await?;
    let data = &serde_json::from_str::<serde_json::Value>(&body).map_err(|e| e.to_string())?["data"];
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for target in data["activeTargets"].as_array().into_iter().flatten().filter(|t| t["health"] == "up") {
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let shown = format!("{} {}", text(&target["labels"]["team"]), text(&target["scrapeUrl"]));
        all.entry(text(&target["labels"]["instance"])).or_default().push(shown);
    }
    Ok(all)
}

/// The name and the start of each firing alert.
async fn alerts(api: &Api) -> Result<BTreeMap<String, String>, String> {
    let data = api.data("/api/v1/alerts", &[]).await?;
    let of =
        |alert: &serde_json::Value| (alert["labels"]["alertname"].to_string(), alert["activeAt"].to_string());
    Ok(data["alerts"].as_array().into_iter().flatten().map(of).collect())
}

impl Rollouts {
    fn addresses(&self, version: Version) -> Vec<String> {
        let targets = &self.targets[..LASTING_TARGETS + usize::from(version.has_extra_target)];
        targets.iter().map(|target| target.addr.to_string()).collect()
    }

    /// Writes the files of one node. The rule file has one path for all, as on machines of their own.
    fn write(&self, dir: &Path, name: &str, version: Version, mistake: &str) -> PathBuf {
        let Version { team, path, .. } = version;
        let groups = format!("[{{\"targets\": {:?}}}]", self.addresses(version));
        let targets = if self.has_target_files {
            format!("file_sd_configs: [{{files: [{name}.json]}}]")
        } else {
            format!("static_configs: {groups}")
        };
        let job = format!(
            "{{job_name: probe, metrics_path: /m{path}, {mistake}{targets}, \
             relabel_configs: [{{target_label: team, replacement: t{team}}}]}}"
        );
        let file = dir.join(format!("{name}.yml"));
        let global = "global: {scrape_interval: 3s, scrape_timeout: 3s}";
        let replace = |path: &Path, text: String| {
            fs::write(dir.join("next"), text)
                .and_then(|()| fs::rename(dir.join("next"), path))
                .expect("a file");
        };
        replace(&dir.join(format!("{name}.json")), groups);
        replace(&dir.join("rules.yml"), rules(version));
        replace(&file, format!("{global}\nrule_files: [rules.yml]\nscrape_configs: [{job}]"));
        file
    }

    async fn reload(&self, n: usize) -> u16 {
        println!("at {:.1}: n{n} reloads", now());
        self.nodes[n].api().post_form("/-/reload", "").await.expect("a response").0
    }

    async fn restart(&mut self, n: usize) {
        println!("at {:.1}: n{n} restarts", now());
        self.nodes[n].terminate();
        assert!(self.nodes[n].wait(TIMEOUT).is_some_and(|status| status.success()));
        self.nodes[n] = self.nodes[n].spec.start();
        lab::all_ready(&self.nodes).await;
    }

    async fn until_in_force(&self, version: Version) {
        let shown = |address: String| {
            (address.clone(), vec![format!("t{} http://{address}/m{}", version.team, version.path)])
        };
        let expected = BTreeMap::from_iter(self.addresses(version).into_iter().map(shown));
        for api in self.nodes.iter().map(Node::api) {
            until_equal(expected.clone(), async || shown_targets(&api).await).await;
            until_equal(1 + usize::from(version.has_extra_rule), async || Ok(alerts(&api).await?.len()))
                .await;
        }
    }

    /// The exit status of `config plan`, and the titles of its sections.
    fn plan(&self, version: Version, mistake: &str) -> (Option<i32>, Vec<String>) {
        let dir = self.dir.join("planned");
        fs::create_dir_all(&dir).expect("a directory");
        let url = format!("--url=http://{}", self.nodes[2].spec.http());
        let file = self.write(&dir, "planned", version, mistake);
        let output =
            Command::new(koios()).args(["config", "plan", &url]).arg(file).output().expect("koios runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let titles = text.lines().filter(|line| !line.starts_with(' ') && line.contains(": "));
        (output.status.code(), titles.map(str::to_owned).collect())
    }

    fn check_plan(&self, old: Version, new: Version) {
        let comes = new.has_extra_target & !old.has_extra_target;
        let goes = old.has_extra_target & !new.has_extra_target;
        let kept = LASTING_TARGETS + usize::from(old.has_extra_target && new.has_extra_target);
        let ends = old.has_extra_rule && !new.has_extra_rule;
        let counts = [
            ("Targets that come", usize::from(comes)),
            ("Targets that go", usize::from(goes)),
            (
                "Targets that get other labels or another URL",
                if (old.team, old.path) == (new.team, new.path) { 0 } else { kept },
            ),
            ("Rules that end", usize::from(ends)),
            ("Firing alerts that end", usize::from(ends)),
        ];
        let titles =
            counts.iter().filter(|(_, count)| *count > 0).map(|(title, count)| format!("{title}: {count}"));
        assert_eq!(
            self.plan(new, ""),
            (Some(if goes || ends { 3 } else { 0 }), titles.collect()),
            "{old:?} to {new:?}"
        );
    }

    /// One node gets a broken job or rule file, refuses it, starts with it all the same, and gets its files back.
    async fn make_mistake(&mut self, version: Version) {
        let n = self.random.below(self.with_files);
        if self.random.below(2) == 0 {
            assert_eq!(self.plan(version, BROKEN_DISCOVERY).0, Some(1));
            self.write(&self.dir, &format!("n{n}"), version, BROKEN_DISCOVERY);
        } else {
            fs::write(
                self.dir.join("rules.yml"),
                "groups: [{name: all, rules: [{alert: Lasting, expr: '('}]}]",
            )
            .expect("a file");
        }
        assert_eq!(self.reload(n).await, 500);
        self.restart(n).await;
        let api = self.nodes[n].api();
        let invalid = "koios_configuration_problems{kind=\"invalid\"}";
        until_equal(true, async || Ok(api.metric(invalid).await? > 0.0)).await;
        self.until_in_force(version).await;
        self.write(&self.dir, &format!("n{n}"), version, "");
        assert_eq!(self.reload(n).await, 200);
        until_equal(0.0, async || api.metric(invalid).await).await;
        // Without a secret, followers do not get a job with an unknown key, which may be a misspelt password.
        for api in self.nodes.iter().map(Node::api) {
            until_equal(true, async || Ok(api.get("/api/v1/status/config", &[]).await?.1.contains("probe")))
                .await;
        }
    }

    async fn roll_out(&mut self, version: Version) {
        let mut waiting = Vec::from_iter(0..self.with_files);
        while !waiting.is_empty() {
            let n = waiting.swap_remove(self.random.below(waiting.len()));
            self.write(&self.dir, &format!("n{n}"), version, "");
            if self.random.below(3) == 0 {
                self.restart(n).await;
            } else {
                assert_eq!(self.reload(n).await, 200);
            }
            // Between none and three scrapes of a target pass before the next node.
            let scrapes = self.targets[0].scrapes() + self.random.below(4) as u64;
            until_equal(true, async || Ok(self.targets[0].scrapes() >= scrapes)).await;
        }
        self.until_in_force(version).await;
    }
}

/// The values of each series of a query, every quarter of a second.
async fn steps(api: &Api, query: &str, start: f64, end: f64) -> Result<Vec<Vec<f64>>, String> {
    let start = format!("{start:.0}");
    let end = format!("{end:.0}");
    let data = api
        .data("/api/v1/query_range", &[("query", query), ("start", &start), ("end", &end), ("step", "0.25")])
        .await?;
    let values = |series: &serde_json::Value| {
        series["values"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|value| value[1].as_str()?.parse().ok())
            .collect()
    };
    Ok(data["result"].as_array().into_iter().flatten().map(values).collect())
}

/// A target that gets both other labels and another URL is another target, so only one of them changes.
fn random_version(old: Version, random: &mut QueryRng) -> Version {
    let (team, path) =
        if random.below(3) == 0 { (old.team, 1 - old.path) } else { (random.below(3), old.path) };
    Version { team, path, has_extra_target: random.below(2) == 0, has_extra_rule: random.below(2) == 0 }
}

async fn run(seed: u64, with_files: usize, has_secret: bool) {
    let dir = scratch();
    let mut targets = Vec::new();
    for name in (0..LASTING_TARGETS).map(|n| format!("t{n}")).chain(["extra".to_owned()]) {
        targets.push(Exporter::start(&name, Behaviour::Series(1)).await);
    }
    let mut cluster = Rollouts {
        random: QueryRng::new(seed),
        dir: dir.path().to_owned(),
        targets,
        nodes: Vec::new(),
        with_files,
        has_target_files: has_secret || with_files == 3,
    };
    fs::write(dir.path().join("secret"), "the secret of the cluster of this test").expect("a file");
    let mut versions = vec![Version::default()];
    for n in 0..3 {
        let mut spec = NodeSpec::new(&format!("n{n}"), dir.path()).arg("--web.enable-lifecycle");
        if n < with_files {
            spec = spec.config(&cluster.write(dir.path(), &format!("n{n}"), versions[0], ""));
        }
        if has_secret {
            spec = spec.arg("--cluster.secret-file=secret");
        }
        if let Some(first) = cluster.nodes.first() {
            spec = spec.join(&first.spec);
        }
        cluster.nodes.push(spec.start());
    }
    lab::all_ready(&cluster.nodes).await;
    cluster.until_in_force(versions[0]).await;
    let api = cluster.nodes[0].api().uncached();
    let begun = now() + 1.0;
    let lasting = alerts(&api).await.expect("alerts");

    for step in 0..4 {
        let old = versions[step];
        let new = match cluster.random.below(4) {
            0 if step > 0 => versions[step - 1],
            _ => random_version(old, &mut cluster.random),
        };
        println!("seed {seed}, at {:.1}: {new:?}", now());
        cluster.check_plan(old, new);
        cluster.roll_out(new).await;
        if step % 2 == 1 {
            cluster.make_mistake(new).await;
        }
        versions.push(new);
    }

    let ended = now() - 6.0;
    let whole = async |query| until("a whole answer", TIMEOUT, || steps(&api, query, begun, ended)).await;
    let moments = whole("vector(1)").await.remove(0);
    let counts = whole("count by (target) (probe_value{target!='extra'})").await;
    let samples = api.query(&format!("probe_value[{:.0}s]", now() - begun), now()).await;
    assert_eq!(
        counts,
        vec![moments.clone(); LASTING_TARGETS],
        "seed {seed}, from {begun}: {}",
        samples.unwrap_or_default()
    );
    assert!(whole("count(probe_value{target='extra'}) > 1").await.is_empty(), "seed {seed}");
    assert!(whole("resets(probe_value[1m]) > 0").await.is_empty(), "seed {seed}");
    assert_eq!(whole("ALERTS{alertname='Lasting',alertstate='firing'}").await, [moments], "seed {seed}");
    assert_eq!(alerts(&api).await.expect("alerts").last_key_value(), lasting.last_key_value(), "seed {seed}");
}

/// The first seed of a kind of cluster, or the first four.
fn seeds(first: u64) -> std::ops::Range<u64> {
    let chosen = std::env::var("KOIOS_TEST_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let first = first + chosen.unwrap_or(0);
    first..first + if all_cases() { 4 } else { 1 }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn nodes_with_files_of_their_own() {
    for seed in seeds(1) {
        run(seed, 3, seed % 2 == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn nodes_with_followers() {
    for seed in seeds(101) {
        run(seed, 1 + seed as usize % 2, seed % 4 < 2).await;
    }
}
