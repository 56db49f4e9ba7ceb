//! A property: whatever a tenant asks, it gets the answer of a node without tenants that has only its data. That holds for
//! errors and cached answers too, in the head, after a crash, in blocks, and after another tenant has deleted series.

use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::push::{Push, V1, ms, series};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, all_cases, scratch};
use koios_proto::prometheus as v1;
use koios_simulator::rng::Rng;
use prost::Message;

use super::{DEFAULT, HEADER, cluster, get, plain_spec, restart, send, shared_bucket, vector};

const TENANTS: [&str; 3] = ["ochre", "violet", DEFAULT];
/// Enough for pushdown over heads.
const SERIES: usize = 510;
const NAMES: [&str; 8] =
    ["__name__", "owner", "zone", "ochre", "violet", "tenant_id", "__tenant_id__", "__koios_tenant__"];
const VALUES: [&str; 8] = ["ochre", "violet", DEFAULT, "", "1", ".*", ".+", "ochre|violet|"];
const METRICS: [&str; 6] = ["shared", "shared", "few|of_.*", "few", "of_ochre", "of_violet"];
const QUERIES: [&str; 9] = [
    "topk(3, S)",
    "sum(S)",
    "count by (L) (S)",
    "sum without (n) (rate(S[1m]))",
    "max by (L) (max_over_time(S[1m:10s]))",
    "absent(S)",
    "count(S) / on () few",
    "bottomk(2, label_replace(S, 'x', '$1', 'L', '(.*)'))",
    "count(info(S))",
];

/// Series that all tenants have, with other values, and series that claim to be of another tenant.
fn data(at: usize, end_ms: i64) -> Push {
    let (tenant, other, own) = (TENANTS[at], TENANTS[(at + 1) % 3], format!("of_{}", TENANTS[at]));
    let samples = |n: usize| {
        Vec::from_iter((0..4).map(|k| (end_ms - 45_000 + 15_000 * k, (n * (at + 2)) as f64 + k as f64)))
    };
    let shared = |n: usize| {
        series(&[("__name__", "shared"), ("n", &n.to_string()), ("zone", &(n % 3).to_string())], &samples(n))
    };
    let mut timeseries = vec![
        series(&[("__name__", "few"), ("zone", "1")], &samples(1)),
        series(
            &[("__name__", "few"), ("owner", tenant), ("tenant_id", other), ("__tenant_id__", other)],
            &samples(2),
        ),
        series(&[("__name__", &own), (tenant, "1")], &samples(3)),
    ];
    let labels = vec![v1::Label { name: "trace".into(), value: tenant.into() }];
    timeseries[0].exemplars.push(v1::Exemplar { labels, value: 1.0, timestamp: end_ms });
    timeseries.extend((0..SERIES + at).map(shared));
    let family = |name: &str| v1::MetricMetadata {
        r#type: 2,
        metric_family_name: name.into(),
        help: tenant.into(),
        unit: String::new(),
    };
    Push::snappy(
        V1,
        &v1::WriteRequest { timeseries, metadata: vec![family("shared"), family(&own)] }.encode_to_vec(),
    )
}

enum Request {
    Get(String, Vec<(&'static str, String)>),
    Read(Push),
}

fn random_request(rng: &mut Rng, end_ms: i64) -> Request {
    let mut matchers = vec![("__name__", 2, rng.pick(&METRICS))];
    matchers
        .extend((0..rng.below(3)).map(|_| (rng.pick(&NAMES[1..]), rng.below(4) as usize, rng.pick(&VALUES))));
    let texts = matchers
        .iter()
        .map(|(name, kind, value)| format!("{name}{}{value:?}", ["=", "!=", "=~", "!~"][*kind]));
    let (selector, label) = (format!("{{{}}}", Vec::from_iter(texts).join(",")), rng.pick(&NAMES));
    let query = rng.pick(&QUERIES).replace('S', &selector).replace('L', label);
    let time = |back: i64| (end_ms / 1000 - back).to_string();
    let chosen = Vec::from_iter(rng.chance(70).then(|| ("match[]", selector.clone())));
    let (path, mut params) = match rng.below(13) {
        0..3 => ("/api/v1/query", vec![("query", query), ("time", time(rng.within(0, 40)))]),
        3..6 => (
            "/api/v1/query_range",
            vec![("query", query), ("start", time(40)), ("end", time(0)), ("step", "10".into())],
        ),
        6 => (rng.pick(&["/api/v1/series", "/federate"]), chosen),
        7 => (rng.pick(&["/api/v1/labels", "/api/v1/search/label_names"]), chosen),
        8 => ("/api/v1/label/L/values", chosen),
        9 => ("/api/v1/query_exemplars", vec![("query", query)]),
        10 => (
            "/api/v1/metadata",
            vec![("metric", rng.pick(&["", "shared", "of_ochre", "__koios_tenant__:ochre:shared"]).into())],
        ),
        11 => ("/api/v1/search/metric_names", vec![("include_metadata", "true".into())]),
        _ => {
            let matcher = |(name, kind, value): (&str, usize, &str)| v1::LabelMatcher {
                r#type: kind as i32,
                name: name.into(),
                value: value.into(),
            };
            let query = v1::Query {
                end_timestamp_ms: end_ms,
                matchers: matchers.into_iter().map(matcher).collect(),
                ..Default::default()
            };
            let read = v1::ReadRequest { queries: vec![query], ..Default::default() };
            return Request::Read(Push { path: "/api/v1/read", ..Push::snappy(V1, &read.encode_to_vec()) });
        }
    };
    let shard = r#"{"shard_index":1,"total_shards":2}"#;
    let option = rng.pick(&[("dedup", "false"), ("replicaLabels[]", label), ("shard_info", shard)]);
    params.extend(rng.chance(20).then(|| (option.0, option.1.to_owned())));
    Request::Get(path.replace('L', label), params)
}

async fn answer(node: &Node, tenant: &'static str, request: &Request) -> (u16, String) {
    match request {
        Request::Get(path, params) => {
            let (status, body) =
                get(node, tenant, path, &Vec::from_iter(params.iter().map(|(n, v)| (*n, v.as_str())))).await;
            (status, format!("{path} {params:?}: {body}"))
        }
        Request::Read(read) => {
            let reply = send(node, tenant, read.clone()).await;
            (reply.status, reply.body)
        }
    }
}

async fn compare(nodes: &[Node], alone: &[Node], (seed, end_ms): (u64, i64)) {
    all_ready(nodes).await;
    for node in nodes {
        let complete = [("query", "count(shared)"), ("partial_response", "false")];
        until_equal(200, async || Ok(get(node, DEFAULT, "/api/v1/query", &complete).await.0)).await;
    }
    let (mut rng, mut differing, cases) = (Rng::new(seed), 0, if all_cases() { 1000 } else { 40 });
    for _ in 0..cases {
        let (request, mut answers) = (random_request(&mut rng, end_ms), Vec::new());
        for (tenant, reference) in TENANTS.into_iter().zip(alone) {
            let expected = answer(reference, tenant, &request).await;
            // The second node gets a range query from the cache of the first.
            for node in nodes {
                assert_eq!(answer(node, tenant, &request).await, expected, "{tenant}, seed {seed}");
            }
            answers.push(expected);
        }
        differing += usize::from(answers[0] != answers[1]);
    }
    assert!(differing > cases / 5, "only {differing} requests tell the tenants apart");
}

#[tokio::test]
async fn each_tenant_gets_the_answers_of_a_node_with_only_its_data() {
    let (dir, end_ms) = (scratch(), ms());
    let mut nodes =
        cluster(dir.path(), 2, "", &[&shared_bucket(dir.path()), "--query.cache-min-samples=0"]).await;
    let mut alone = TENANTS.map(|tenant| plain_spec(tenant, dir.path(), "")).map(|spec| spec.start());

    for (at, tenant) in TENANTS.into_iter().enumerate() {
        for node in [&nodes[0], &nodes[1], &alone[at]] {
            node.ready().await;
            assert_eq!(send(node, tenant, data(at, end_ms)).await.status, 204);
        }
    }

    compare(&nodes, &alone, (1, end_ms)).await;
    let pushed = nodes[0].api().metric("koios_query_pushdown_fragments_total").await.expect("a metric");
    assert!(pushed > 0.0, "nothing was pushed down");

    let both =
        vector(&nodes[0], "ochre|violet", "count by (__tenant_id__) (shared)").await.expect("a result");
    assert_eq!(both, [r#"{"__tenant_id__":"ochre"} 510"#, r#"{"__tenant_id__":"violet"} 511"#]);
    let others = vector(&nodes[0], "ochre|default-tenant", "count(shared{__tenant_id__!='ochre'})").await;
    assert_eq!(others.expect("a result"), ["{} 512"]);

    for (seed, signal, deleting) in [(2, "-KILL", 0), (3, "-TERM", 2)] {
        restart(&mut nodes, signal).await;
        restart(&mut alone, signal).await;
        all_ready(&nodes).await;
        let params = [("match[]", "shared{zone='1'}"), ("end", &(end_ms / 1000 - 20).to_string())];
        for node in [&nodes[0], &alone[deleting]] {
            let (api, header) = (node.api(), [(HEADER, TENANTS[deleting])]);
            until_equal((204, String::new()), async || {
                api.request("POST", "/api/v1/admin/tsdb/delete_series", &params, &header).await
            })
            .await;
        }
        compare(&nodes, &alone, (seed, end_ms)).await;
        for (tenant, sees) in [("ochre", true), ("violet", false), (DEFAULT, false)] {
            let (_, cost) = get(&nodes[1], tenant, "/api/v1/query_cost", &[("query", "of_ochre")]).await;
            assert_eq!(!cost.contains("\"series\":0"), sees, "{tenant}: {cost}");
        }
    }
}
