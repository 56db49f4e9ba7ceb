//! An HA pair and a sender of OTLP deltas against a model, while seeded faults hit real nodes.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::lab::{TIMEOUT, all_ready};
use koios_cluster_tests::netns::{Cut, Lab, Link};
use koios_cluster_tests::push::{Push, ms, series};
use koios_cluster_tests::{Node, until};
use koios_simulator::rng::Rng;
use serde_json::{Value, json};

const INTERVAL_MS: i64 = 5000;
const LAG_MS: i64 = 600_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Kill,
    CutLink,
    CutOff,
    Reload,
    Silent(&'static str),
}

struct Run {
    nodes: Vec<Node>,
    lab: Lab,
    rng: Rng,
    /// The nodes that can take requests.
    serving: Vec<usize>,
    start_ms: i64,
    /// The model: the confirmed delta of each round.
    deltas: Vec<u64>,
}

/// Sends a delta of a counter, of one that lags, of one without start times, and of a histogram. Two scopes have each.
async fn send_deltas(node: &Node, t: i64, n: u64) -> Result<(), String> {
    let metric = |name: &str, kind: &str, from: i64, until: i64| {
        let point = json!({ "startTimeUnixNano": from * 1_000_000, "timeUnixNano": until * 1_000_000,
            "asInt": n, "count": n, "positive": { "offset": n % 7, "bucketCounts": [n] } });
        json!({ "name": name, kind: { "aggregationTemporality": 1, "isMonotonic": true, "dataPoints": [point] } })
    };
    let metrics = [
        metric("steady", "sum", t - INTERVAL_MS, t),
        metric("lagging", "sum", t - LAG_MS - INTERVAL_MS, t - LAG_MS),
        metric("sparse", "sum", 0, t),
        metric("sizes", "exponentialHistogram", t - INTERVAL_MS, t),
    ];
    let scopes = ["a", "b"].map(|name| json!({ "scope": { "name": name }, "metrics": metrics }));
    let client = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(30)).build().unwrap();
    let request = client
        .post(format!("http://{}/v1/metrics", node.spec.http()))
        .header("content-type", "application/json");
    let body = json!({ "resourceMetrics": [{ "scopeMetrics": scopes }] }).to_string();
    let response = request.body(body).send().await.map_err(|e| e.to_string())?;
    let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
    assert!(status == 503 || text == "{}", "{status}: {text}");
    if status == 200 { Ok(()) } else { Err(text) }
}

async fn send_scrape(node: &Node, replica: &str, t: i64, round: f64) -> Result<(), String> {
    let one =
        |name, t| series(&[("__name__", name), ("__replica__", replica), ("cluster", "eu")], &[(t, round)]);
    let reply = Push::v1(vec![one("fresh", t), one("delayed", t - LAG_MS)]).to(node.spec.http()).await?;
    assert!(matches!(reply.status, 204 | 503), "{reply:?}");
    if reply.status == 204 { Ok(()) } else { Err(reply.body) }
}

impl Run {
    fn time(&self) -> i64 {
        self.start_ms + self.deltas.len() as i64 * INTERVAL_MS
    }

    async fn round(&mut self, silent: Option<Fault>) {
        let (t, round, delta) = (self.time(), self.deltas.len() as f64, 1 + self.rng.below(100));
        // A sender that gets no response repeats its request, also while the first one is in progress.
        let [first, second] = [(); 2].map(|()| &self.nodes[self.rng.pick(&self.serving)]);
        let confirmed =
            |node| until("the deltas are confirmed", TIMEOUT, move || send_deltas(node, t, delta));
        tokio::join!(confirmed(first), confirmed(second));
        self.deltas.push(2 * delta);
        for (replica, t) in [("a", t), ("b", t + INTERVAL_MS / 2)] {
            for _ in 0..if silent == Some(Fault::Silent(replica)) { 0 } else { 1 + self.rng.below(2) } {
                let node = &self.nodes[self.rng.pick(&self.serving)];
                until("the scrape is confirmed", TIMEOUT, || send_scrape(node, replica, t, round)).await;
            }
        }
    }

    async fn suffer(&mut self, fault: Fault) {
        let all = Vec::from_iter(0..self.nodes.len());
        let (hit, mut others) = (self.rng.pick(&all), all.clone());
        others.remove(hit);
        println!("round {}: {fault:?} at node {hit}", self.deltas.len());
        match fault {
            Fault::Kill if others.is_empty() => {
                self.nodes[0].kill();
                self.nodes[0] = self.nodes[0].spec.start();
            }
            Fault::Kill => {
                self.nodes[hit].kill();
                self.serving = others;
            }
            Fault::CutLink => self.lab.net.router.between(&[hit], &others[..1], &Link::cut(Cut::All)),
            Fault::CutOff => {
                self.lab.net.router.between(&[hit], &others, &Link::cut(Cut::All));
                self.serving = others;
                // The sender gives up on this one.
                assert!(send_deltas(&self.nodes[hit], self.time() - 100, 1000).await.is_err());
            }
            Fault::Reload => {
                assert_eq!(self.nodes[hit].api().post_form("/-/reload", "").await.unwrap().0, 200)
            }
            Fault::Silent(_) => {}
        }
        for round in 0..7 {
            self.round((round < 4).then_some(fault)).await;
        }
        self.lab.net.router.heal();
        if !self.nodes[hit].running() {
            self.nodes[hit] = self.nodes[hit].spec.start();
        }
        self.serving = all;
        all_ready(&self.nodes).await;
        until("the model holds", TIMEOUT, || self.check()).await;
    }

    /// The values of a series; of histograms their counts.
    async fn values(&self, name: &str) -> Result<Vec<u64>, String> {
        let series = self.nodes[0].api().query(&format!("{name}[1h]"), now()).await?["result"][0].take();
        let samples = series
            .get("values")
            .or(series.get("histograms"))
            .and_then(Value::as_array)
            .ok_or("no samples")?;
        Ok(samples
            .iter()
            .map(|s| s[1].get("count").unwrap_or(&s[1]).as_str().unwrap().parse().unwrap())
            .collect())
    }

    async fn check(&self) -> Result<(), String> {
        for name in ["steady_total", "lagging_total", "sparse_total", "sizes"] {
            let totals = [vec![0], self.values(name).await?].concat();
            let steps = totals.windows(2).filter(|two| two[1] > 0).map(|two| two[1].wrapping_sub(two[0]));
            assert_eq!(Vec::from_iter(steps), self.deltas, "{name}: {totals:?}");
        }
        for name in ["fresh", "delayed"] {
            let rounds = self.values(name).await?;
            let counts = Vec::from_iter(rounds.chunk_by(|a, b| a == b).map(<[u64]>::len));
            assert!(counts.windows(4).all(|four| four.contains(&1)), "{name} has both senders: {rounds:?}");
            if counts.len() != self.deltas.len() {
                return Err(format!("{name} has a gap: {rounds:?}"));
            }
        }
        for node in &self.nodes {
            let metrics = node.api().metrics().await?;
            for path in ["otlp", "ha_pairs", "remote_write"] {
                let [received, stored, repeated] = ["received", "stored", "repeated"].map(|what| {
                    let is_it = |name: &str| {
                        name.starts_with(&format!("koios_samples_{what}_total"))
                            && name.contains(&format!("{path:?}"))
                    };
                    *metrics.iter().find(|(name, _)| is_it(name)).unwrap().1
                });
                // The sums differ while a request is in progress, and for good after a drop.
                if received != stored + repeated {
                    return Err(format!("{path}: {received} received, {stored} stored, {repeated} repeated"));
                }
            }
        }
        Ok(())
    }
}

async fn run(size: usize, seed: u64, more: &[Fault]) {
    let lab = Lab::start(size, seed);
    let config = "scrape_configs: [{job_name: none}]\nkoios: {receive: {accept_ha_samples: true, ha_failover_timeout: 2s}}";
    std::fs::write(lab.config(), config).unwrap();
    let specs =
        Vec::from_iter((0..size).map(|id| {
            lab.spec(id).arg("--web.enable-lifecycle").arg("--enable-feature=otlp-deltatocumulative")
        }));
    let (nodes, serving) = (lab.cluster(&specs).await, (0..size).collect());
    let mut run =
        Run { nodes, lab, rng: Rng::new(seed), serving, start_ms: ms() - 300_000, deltas: Vec::new() };
    let mut faults = [&[Fault::Kill, Fault::Reload, Fault::Silent("a"), Fault::Silent("b")], more].concat();
    for _ in 0..2 {
        run.round(None).await;
    }
    while !faults.is_empty() {
        let fault = faults.remove(run.rng.below(faults.len() as u64) as usize);
        run.suffer(fault).await;
    }
    // A request that is repeated long after counts once too.
    until("a repeat is confirmed", TIMEOUT, || send_deltas(&run.nodes[0], run.start_ms, run.deltas[0] / 2))
        .await;
    until("the model holds", TIMEOUT, || run.check()).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn pairs_and_deltas_count_once_on_one_node() {
    run(1, 1, &[Fault::Kill]).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn pairs_and_deltas_count_once_on_three_nodes() {
    run(3, 2, &[Fault::CutLink, Fault::CutOff]).await;
}
