//! Three sites and a global node. A seed draws who names whom, the rules, breaks of links, restarts, and where errors are.
//!
//! Every answer has all sites once, or is refused. An alert about a site that can be reached is sent, and none about a lost one ends.

use std::collections::BTreeSet;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::{Cut, Lab, Link, lab};
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, all_cases, until};
use koios_simulator::rng::Rng;
use serde_json::{Value, json};

const SITES: usize = 3;
/// The global node, which names all sites.
const HUB: usize = SITES;
const STEPS: usize = 6;
/// A check that finds a link broken, the wait of an evaluation for it, and room for a busy machine.
const ON_TIME: Duration = Duration::from_secs(45);
/// Each site has errors of its own job. The first rule keeps the sites apart, and the others mix them.
const RULES: [&str; 3] =
    ["sum by (site, job) (errors) > 0", "sum by (job) (errors) > 0", "max by (job) (errors) == 1"];

struct World {
    seed: u64,
    /// They end before their directory in `lab` goes.
    nodes: Vec<Node>,
    lab: Lab,
    /// For each node, the sites that it names.
    names: Vec<Vec<usize>>,
    has_errors: [bool; SITES],
    /// The site that no other node reaches.
    lost: Option<usize>,
}

impl World {
    async fn start(seed: u64, rng: &mut Rng) -> Self {
        let lab = Lab::start(SITES + 1, seed);
        let mut nodes = Vec::new();
        let mut names = Vec::new();
        for id in 0..=SITES {
            let file = |name: &str, content: Value| {
                let path = lab.dir.path().join(format!("{name}{id}.yml"));
                std::fs::write(&path, content.to_string()).unwrap();
                path
            };
            let rules = [json!({ "alert": format!("Errors{id}"), "expr": rng.pick(&RULES) })];
            let rules =
                file("rules", json!({ "groups": [{ "name": "g", "interval": "1s", "rules": rules }] }));
            let labels = if id == HUB { json!({}) } else { json!({ "site": id.to_string() }) };
            let config =
                file("config", json!({ "global": { "external_labels": labels }, "rule_files": [rules] }));
            let mut spec = lab.lone(id).arg("--rules.all-sites");
            spec.args.retain(|arg| !arg.starts_with("--config.file"));
            let named =
                Vec::from_iter((0..SITES).filter(|site| id == HUB || (*site != id && rng.chance(40))));
            for site in &named {
                let flag = rng.pick(&["--endpoint", "--endpoint-strict"]);
                spec = spec.arg(format!("{flag}={}:{}", lab.hosts[*site].v4(), lab.lone(*site).ports[1]));
            }
            nodes.push(spec.config(&config).start());
            names.push(named);
        }
        let world = Self { seed, lab, nodes, names, has_errors: [false; SITES], lost: None };
        for node in &world.nodes {
            node.ready().await;
        }
        world.push().await;
        for id in 0..=SITES {
            let api = world.nodes[id].api();
            let wanted = world.weight(id);
            until_equal(wanted, async || api.number("sum(weight)", now()).await).await;
        }
        world
    }

    /// The sites that a node reads, also through others.
    fn sites_of(&self, id: usize) -> BTreeSet<usize> {
        let mut all = BTreeSet::from([id]);
        for _ in 0..SITES {
            all.extend(all.clone().into_iter().flat_map(|site| self.names[site].clone()));
        }
        all.remove(&HUB);
        all
    }

    /// A digit for each of them.
    fn weight(&self, id: usize) -> f64 {
        self.sites_of(id).into_iter().map(|site| 10f64.powi(site as i32)).sum()
    }

    async fn push(&self) {
        for site in 0..SITES {
            let one =
                |name, value| series(&[("__name__", name), ("job", &site.to_string())], &[(ms(), value)]);
            let all =
                vec![one("weight", 10f64.powi(site as i32)), one("errors", self.has_errors[site].into())];
            assert_eq!(Push::v1(all).to(self.nodes[site].spec.http()).await.unwrap().status, 204);
        }
    }

    async fn firing(&self, id: usize) -> Result<BTreeSet<usize>, String> {
        let (_, body) = self.nodes[id].api().get("/api/v1/alerts", &[]).await?;
        let data = serde_json::from_str::<Value>(&body).map_err(|_| body.clone())?["data"].take();
        let firing = data["alerts"].as_array().into_iter().flatten().filter(|alert| {
            alert["state"] == "firing" && alert["labels"]["alertname"] == format!("Errors{id}")
        });
        Ok(firing.filter_map(|alert| alert["labels"]["job"].as_str()?.parse().ok()).collect())
    }

    /// Waits for the alerts that a node must have, and checks its answers.
    async fn check(&self, id: usize) {
        let what = format!("seed {}, node {id}, names {:?}, lost {:?}", self.seed, self.names, self.lost);
        // A site keeps its errors while it is lost, so its alert must stay.
        let mut wanted =
            if self.lost == Some(id) { BTreeSet::new() } else { BTreeSet::from_iter(self.names[id].clone()) };
        wanted.insert(id);
        wanted.retain(|site| self.has_errors.get(*site) == Some(&true));
        let possible =
            BTreeSet::from_iter(self.sites_of(id).into_iter().filter(|site| self.has_errors[*site]));
        until(&what, ON_TIME, || async {
            let firing = self.firing(id).await?;
            let is_right = if self.lost.is_some() { firing.is_superset(&wanted) } else { firing == possible };
            if is_right {
                Ok(())
            } else {
                Err(format!("{firing:?} fire, and {:?} have errors", self.has_errors))
            }
        })
        .await;
        // A cluster without endpoints does not show its external labels.
        let by_site = (!self.names[id].is_empty()).then_some("sum(weight{site=~'0|1|2'})");
        for query in ["sum(weight)", "sum(max by (site) (weight))"].into_iter().chain(by_site) {
            match self.nodes[id].api().number(query, now()).await {
                Ok(sum) => assert_eq!(sum, self.weight(id), "{what}: {query}"),
                Err(why) => assert!(why.contains("incomplete result"), "{what}: {query}: {why}"),
            }
        }
    }

    async fn step(&mut self, rng: &mut Rng) {
        match (rng.below(3), self.lost) {
            (0, _) => {
                let node = &mut self.nodes[HUB];
                node.kill();
                *node = node.spec.start();
                node.ready().await;
            }
            (_, None) => {
                let site = rng.below(SITES as u64) as usize;
                let others = Vec::from_iter((0..=SITES).filter(|id| *id != site));
                self.lab.net.router.between(&[site], &others, &Link::cut(Cut::All));
                self.lost = Some(site);
            }
            (1, Some(_)) => {
                self.lab.net.router.heal();
                self.lost = None;
            }
            _ => {}
        }
        for site in (0..SITES).filter(|site| self.lost != Some(*site)) {
            self.has_errors[site] = rng.chance(50);
        }
        self.push().await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn answers_are_whole_or_refused_and_alerts_go_on() {
    for seed in 1..=if all_cases() { 6 } else { 1 } {
        let rng = &mut Rng::new(seed);
        let mut world = World::start(seed, rng).await;
        for _ in 0..STEPS {
            world.step(rng).await;
            futures::future::join_all((0..=SITES).map(|id| world.check(id))).await;
        }
        world.lab.net.router.heal();
        let api = world.nodes[HUB].api();
        let wanted = Ok(world.weight(HUB));
        until("the hub has all sites again", lab::TIMEOUT, || async {
            let sum = api.number("sum(weight)", now()).await;
            if sum == wanted { Ok(()) } else { Err(format!("seed {seed}: {sum:?}")) }
        })
        .await;
    }
}
