//! `koios config plan` against what happens: a random part of a configuration changes, is planned, and is then reloaded. The
//! plan must exit with 3 exactly if a target, a series, an alert, a notification or a sent metric is lost, and name that.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use koios_cluster_tests::api::now;
use koios_cluster_tests::binary::koios;
use koios_cluster_tests::exporter::{Behaviour, Exporter};
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, NodeSpec, all_cases, scratch};
use serde_json::{Value, json};

/// Nothing listens there.
const DOWN: &str = "127.0.0.1:1";
const SERIES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    FewerTargets,
    RenamedJob,
    OtherTeam,
    DroppedSeries,
    LowLimit,
    HighLimit,
    IncludedJob,
    FewerRules,
    NoAlerting,
    DroppedAlert,
    NoQueue,
    UnsentMetric,
    OtherSite,
    LongerRetention,
}
use Change::*;

const CHANGES: [Change; 14] = [
    FewerTargets,
    RenamedJob,
    OtherTeam,
    DroppedSeries,
    LowLimit,
    HighLimit,
    IncludedJob,
    FewerRules,
    NoAlerting,
    DroppedAlert,
    NoQueue,
    UnsentMetric,
    OtherSite,
    LongerRetention,
];

/// Each thing that a cluster has, by the words with which the plan names its loss, and its name.
type State = BTreeSet<(&'static str, String)>;

struct Setup {
    changes: BTreeSet<Change>,
    targets: [Exporter; 2],
    alertmanager: HttpRecorder,
    receiver: HttpRecorder,
}

impl Setup {
    fn choose<T>(&self, change: Change, with: T, without: T) -> T {
        if self.changes.contains(&change) { with } else { without }
    }

    fn addresses(&self) -> Vec<String> {
        self.targets[..self.choose(FewerTargets, 1, 2)].iter().map(|target| target.addr.to_string()).collect()
    }

    fn write(&self, dir: &Path) {
        let drop = |change, label: &str, regex: &str| {
            self.choose(
                change,
                json!([{ "source_labels": [label], "regex": regex, "action": "drop" }]),
                json!([]),
            )
        };
        let jobs = json!([{
            "job_name": self.choose(RenamedJob, "store", "shop"),
            "static_configs": [{
                "targets": ([self.addresses(), vec![DOWN.to_owned()]].concat()),
                "labels": { "team": self.choose(OtherTeam, "b", "a") },
            }],
            "metric_relabel_configs": drop(DroppedSeries, "n", "0"),
            "sample_limit": self.choose(LowLimit, 1, 0),
            "label_limit": self.choose(HighLimit, 50, 0),
        }]);
        let alerting = json!({
            "alertmanagers": [{ "static_configs": [{ "targets": [self.alertmanager.addr] }] }],
            "alert_relabel_configs": drop(DroppedAlert, "alertname", "Down"),
        });
        let queues = json!([{
            "url": format!("http://{}", self.receiver.addr),
            "queue_config": { "batch_send_deadline": "200ms" },
            "write_relabel_configs": drop(UnsentMetric, "__name__", "scrape_series_added"),
        }]);
        let config = json!({
            "global": {
                "scrape_interval": "1s", "evaluation_interval": "1s",
                "external_labels": { "site": self.choose(OtherSite, "west", "east") },
            },
            "rule_files": ["rules.yml"],
            "scrape_config_files": ["jobs.yml"],
            "scrape_configs": self.choose(IncludedJob, json!([]), jobs.clone()),
            "alerting": self.choose(NoAlerting, json!({}), alerting),
            "remote_write": self.choose(NoQueue, json!([]), queues),
            "storage": { "tsdb": { "retention": { "time": self.choose(LongerRetention, "1y", "30d") } } },
        });
        let rules = [("Down", "up{job=\"shop\"} == 0"), ("Always", "vector(1)"), ("Extra", "vector(1)")];
        let rules = rules[..self.choose(FewerRules, 2, 3)]
            .iter()
            .map(|(name, expr)| json!({ "alert": name, "expr": expr }));
        std::fs::create_dir_all(dir).unwrap();
        for (name, content) in [
            ("koios.yml", config),
            ("jobs.yml", json!({ "scrape_configs": self.choose(IncludedJob, jobs, json!([])) })),
            ("rules.yml", json!({ "groups": [{ "name": "all", "rules": Value::from_iter(rules) }] })),
        ] {
            std::fs::write(dir.join(name), content.to_string()).unwrap();
        }
    }

    /// The labels that all series must have, and all else.
    fn expected(&self) -> (BTreeSet<String>, State) {
        let mut state = State::new();
        for address in self.addresses() {
            let numbers = self.choose(LowLimit, 0..0, self.choose(DroppedSeries, 1, 0)..SERIES);
            state.extend(numbers.map(|n| ("series", format!("{address} {n}"))));
            state.insert(("target", address));
        }
        let has = |change| self.changes.contains(&change);
        for (kind, name, is_there) in [
            ("target", DOWN, true),
            ("alert", "Always", true),
            ("alert", "Down", !has(RenamedJob)),
            ("alert", "Extra", !has(FewerRules)),
            ("notification", "Always", !has(NoAlerting)),
            ("notification", "Down", !has(NoAlerting) && !has(DroppedAlert)),
            ("sending", "scrape_samples_scraped", !has(NoQueue)),
            ("sending", "scrape_series_added", !has(NoQueue) && !has(UnsentMetric)),
        ] {
            state.extend(is_there.then(|| (kind, name.to_owned())));
        }
        (
            [format!("{} {}", self.choose(RenamedJob, "store", "shop"), self.choose(OtherTeam, "b", "a"))]
                .into(),
            state,
        )
    }

    async fn observed(&self, api: &Api) -> Result<(BTreeSet<String>, State), String> {
        self.receiver.requests.lock().clear();
        let begun = now();
        // What is not sent shows only after two further scrapes.
        until_equal(true, async || {
            Ok(api.number("min(timestamp(up))", now()).await.is_ok_and(|t| t > begun + 1.0))
        })
        .await;
        let (mut labels, mut state) = (BTreeSet::new(), State::new());
        let data = api.query(&format!("up or probe_value or ALERTS{{instance=~\"|{DOWN}\"}}"), now()).await?;
        for row in data["result"].as_array().unwrap() {
            let label = |name: &str| row["metric"][name].as_str().unwrap_or_default();
            labels.extend(
                (label("__name__") != "ALERTS").then(|| format!("{} {}", label("job"), label("team"))),
            );
            state.insert(match label("__name__") {
                "up" => ("target", label("instance").to_owned()),
                "ALERTS" => ("alert", label("alertname").to_owned()),
                _ => ("series", format!("{} {}", label("instance"), label("n"))),
            });
        }
        for name in ["Always", "Down"] {
            let alert = json!({ "alertname": name }).to_string();
            let (_, body) = api.get("/api/v1/alertmanagers/recipients", &[("labels", &alert)]).await?;
            state.extend(
                body.contains(&self.alertmanager.addr.to_string()).then(|| ("notification", name.to_owned())),
            );
        }
        for (_, request) in self.receiver.requests.lock().iter() {
            let body = snap::raw::Decoder::new().decompress_vec(&request.body).unwrap();
            // Metadata has the names too.
            let names = ["scrape_samples_scraped", "scrape_series_added"].into_iter().filter(|name| {
                String::from_utf8_lossy(&body)
                    .contains(&format!("__name__\x12{}{name}", name.len() as u8 as char))
            });
            state.extend(names.map(|name| ("sending", name.to_owned())));
        }
        Ok((labels, state))
    }
}

/// The titles of the plan that may name a loss of this kind.
fn titles(kind: &str) -> &[&str] {
    match kind {
        "target" => &["Targets that go"],
        "series" => &["Series that go", "Targets that would fail", "Targets that go"],
        "alert" => &["Firing alerts that end", "Firing alerts that lose their input"],
        "notification" => &["Alerts that would reach no Alertmanager"],
        _ => &["Queues of remote write that go", "Series that are no longer sent"],
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_names_each_loss_and_no_other() {
    let (root, mut random) = (scratch(), QueryRng::new(109));
    let mut setup = Setup {
        changes: BTreeSet::new(),
        targets: [
            Exporter::start("a", Behaviour::Series(SERIES)).await,
            Exporter::start("b", Behaviour::Series(SERIES)).await,
        ],
        alertmanager: HttpRecorder::start(200, "{}").await,
        receiver: HttpRecorder::start(204, "").await,
    };
    let (running, planned) = (root.path().join("running"), root.path().join("planned"));
    setup.write(&running);
    let node = NodeSpec::new("n", root.path())
        .config(&running.join("koios.yml"))
        .arg("--web.enable-lifecycle")
        .start();
    node.ready().await;
    let api = node.api();
    until_equal(setup.expected(), async || setup.observed(&api).await).await;
    let mut steps = CHANGES.repeat(if all_cases() { 8 } else { 1 });
    for at in 1..steps.len() {
        steps.swap(at, random.below(at + 1));
    }
    for change in steps {
        let (_, before) = setup.expected();
        setup.changes = &setup.changes ^ &BTreeSet::from([change]);
        setup.write(&planned);
        let url = format!("--url={}", node.spec.http());
        let output = Command::new(koios())
            .args(["config", "plan", &url])
            .arg(planned.join("koios.yml"))
            .output()
            .unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("{change:?} gives {:?}:\n{said}", setup.changes);

        setup.write(&running);
        assert_eq!(api.post_form("/-/reload", "").await.unwrap().0, 200);
        until_equal(setup.expected(), async || setup.observed(&api).await).await;
        let lost = &before - &setup.expected().1;
        assert_eq!(output.status.code(), Some(if lost.is_empty() { 0 } else { 3 }), "{lost:?}");
        for (kind, name) in lost {
            assert!(titles(kind).iter().any(|title| said.contains(title)), "{kind} {name} is not named");
        }
    }
}
