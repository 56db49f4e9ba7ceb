//! Three nodes and an endpoint with the data of two teams. All names of the hidden team contain `violet`.

use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
use koios_cluster_tests::http_recorder::HttpRecorder;
use koios_cluster_tests::netns::lab::{all_ready, settled};
use koios_cluster_tests::push::{Push, V1, ms, series};
use koios_cluster_tests::test_blocks::{samples, write_block_at, write_foreign_block};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec};
use koios_model::{Labels, SampleColumns};
use koios_proto::prometheus as pb;
use prost::Message;
use serde_json::json;

use crate::tenants::{plain_spec, shared_bucket};

/// The value of all hidden samples.
pub const HIDDEN_VALUE: f64 = 8.765_432_198_765;
/// Enough series of each team for a pushdown.
pub const HEAD_SERIES: usize = 240;
const BLOCK_MS: i64 = 7_200_000;

const POLICY: &str = r#"
koios:
  security:
    access:
      anonymous: {roles: [admin]}
      oidc: {issuer: "https://login.example.org", audience: koios, jwks_file: keys.json}
      principals:
        - {name: a, token: token-of-one-team, roles: [read], selectors: ['{team="ochre"}']}
        - {name: b, token: token-of-all-others, roles: [read], selectors: ['{team!="violet"}']}
        - {name: c, token: token-of-one-site, roles: [read], selectors: ['{site="here"}']}
        - {name: d, oidc_claims: {groups: even}, roles: [read], selectors: ['{team="ochre", n!~".*[13579]"}']}
        - {name: e, oidc_claims: {groups: low}, roles: [read], selectors: ['{owner="ochre", n=~"1.*"}']}
        - {name: f, oidc_claims: {groups: other}, roles: [read]}
"#;

const RULES: &str = r#"
groups:
  - name: violet
    rules:
      - {record: "violet:max", expr: max by (team) (violet_only)}
      - {alert: violet_high, expr: violet_only}
  - name: all
    rules:
      - {alert: overall, expr: max(violet_only)}
      - {alert: failing, expr: "vector(1) + on () load{team='violet'}", labels: {team: ochre, n: "0"}}
      - alert: each
        expr: ochre_only or violet_only
        annotations: {own: "of {{ $labels.team }}", other: "{{ query `violet_only` | first | value }}"}
"#;

pub struct Teams {
    pub nodes: Vec<Node>,
    /// The time of the samples in the heads, seconds.
    pub time: i64,
    /// `Authorization` of a member of the groups `even` and `low`.
    pub member: String,
    _others: (Node, [HttpRecorder; 2]),
}

/// Writes the key of an identity provider, and returns a token that it has signed.
fn oidc_token(dir: &Path) -> String {
    let key = Ed25519KeyPair::generate().unwrap();
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": B64.encode(key.public_key())}]});
    std::fs::write(dir.join("keys.json"), keys.to_string()).unwrap();
    let claims = json!({"iss": "https://login.example.org", "aud": "koios", "exp": ms() / 1000 + 3600, "groups": ["even", "low"]});
    let signed = [json!({"alg": "EdDSA"}), claims].map(|part| B64.encode(part.to_string())).join(".");
    format!("Bearer {signed}.{}", B64.encode(key.sign(signed.as_bytes())))
}

/// `count` series of a metric that all teams have, and one of the team's own.
pub fn of_team(team: &str, place: &str, count: usize) -> Vec<(Labels, f64)> {
    let one = |name: &str, n: usize| {
        let (label, value) =
            (format!("{team}_label"), if team == "violet" { HIDDEN_VALUE } else { n as f64 });
        let pairs = [
            ("__name__", name),
            ("team", team),
            ("owner", team),
            ("place", place),
            (&label, "x"),
            ("n", &n.to_string()),
        ];
        (Labels::from_pairs(pairs), value)
    };
    (0..count).map(|n| one("load", n)).chain([one(&format!("{team}_only"), 0)]).collect()
}

fn of_both(place: &str, count: usize) -> Vec<(Labels, f64)> {
    let mut all = ["ochre", "violet"].map(|team| of_team(team, place, count)).concat();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

/// Sends the series with exemplars and metadata.
pub async fn push(node: &Node, all: &[(Labels, f64)], time: i64) {
    let one = |(labels, value): &(Labels, f64)| {
        let trace = vec![pb::Label { name: "trace".into(), value: labels.value("team").into() }];
        let exemplars = vec![pb::Exemplar { labels: trace, value: *value, timestamp: time * 1000 }];
        pb::TimeSeries { exemplars, ..series(&Vec::from_iter(labels), &[(time * 1000, *value)]) }
    };
    let metadata = ["ochre_only", "violet_only"].map(|name| pb::MetricMetadata {
        r#type: 2,
        metric_family_name: name.into(),
        ..Default::default()
    });
    let request = pb::WriteRequest { timeseries: all.iter().map(one).collect(), metadata: metadata.into() };
    until_equal(204, async || {
        Ok(Push::snappy(V1, &request.encode_to_vec()).to(node.spec.http()).await?.status)
    })
    .await;
}

/// Enough blocks for requests for labels to be cached, and one of another producer.
fn write_blocks(bucket: &Path, time: i64) {
    for start in (4..9).map(|age| (time * 1000 / BLOCK_MS - age) * BLOCK_MS) {
        let with_sample = |(labels, value)| {
            let mut columns = SampleColumns::default();
            columns.push(start + 1000, value);
            (labels, columns)
        };
        write_block_at(bucket, (start, start + BLOCK_MS), of_both("block", 4).into_iter().map(with_sample));
    }
    let load = (Labels::from_pairs([("__name__", "load")]), samples(1, |_| HIDDEN_VALUE));
    write_foreign_block(bucket, &[("team", "violet")], [load]);
}

impl Teams {
    pub async fn start(dir: &Path) -> Self {
        let (time, member) = (ms() / 1000 - 60, oidc_token(dir));
        write_blocks(&dir.join("shared"), time);
        for (name, text) in [
            ("secret", "the secret of the nodes of this test cluster"),
            ("rules.yml", RULES),
            ("far.yml", "global: {external_labels: {zone: far}}"),
        ] {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let far = NodeSpec::new("far", dir).config(&dir.join("far.yml")).arg("--cluster.name=far").start();
        far.ready().await;
        push(&far, &of_both("endpoint", 4), time).await;
        let target = async |team| {
            HttpRecorder::start(200, &format!("# TYPE {team}_scraped gauge\n{team}_scraped 1\n")).await
        };
        let targets = [target("ochre").await, target("violet").await];
        let job = |team: &str, at: usize, action: &str| {
            json!({
                "job_name": format!("{team}-{action}"),
                "fallback_scrape_protocol": "PrometheusText0.0.4",
                "static_configs": [{"targets": [targets[at].addr.to_string()], "labels": {"team": team, "n": "0"}}],
                "relabel_configs": [{"source_labels": ["team"], "action": action}],
            })
        };
        let jobs = json!([job("ochre", 0, "keep"), job("violet", 1, "keep"), job("violet", 1, "drop")]);
        let config = format!("rule_files: [rules.yml]\nscrape_configs: {jobs}{POLICY}");
        let (bucket, endpoint) =
            (shared_bucket(dir), format!("--endpoint={}:{}", far.spec.ip, far.spec.ports[1]));
        let flags = [
            "--cluster.secret-file=secret",
            "--compact.disable",
            "--enable-feature=exemplar-storage",
            "--label=site=here",
            "--query.cache-min-samples=0",
            "--rules.all-sites",
            &bucket,
            &endpoint,
        ];
        let [a, b, c] = ["n0", "n1", "n2"]
            .map(|name| flags.into_iter().fold(plain_spec(name, dir, &config), NodeSpec::arg));
        let nodes = vec![a.start(), b.join(&a).start(), c.join(&a).start()];
        all_ready(&nodes).await;
        // A target has no metadata between its handover and the next scrape.
        settled(&nodes).await;
        push(&nodes[0], &of_both("head", HEAD_SERIES), time).await;
        let places = "count(count by (place) (last_over_time(load[30y])))";
        for node in &nodes {
            until_equal(4.0, async || node.api().number(places, time as f64).await).await;
        }
        let api = nodes[0].api();
        for (query, count) in
            [("count(ALERTS)", 7.0), ("count({__name__=~'[a-z]+_scraped|violet:max'})", 3.0)]
        {
            until_equal(count, async || api.number(query, ms() as f64 / 1000.0).await).await;
        }
        Self { nodes, time, member, _others: (far, targets) }
    }
}
