//! Every sample counts once, wherever its copies are, by every way out of a cluster.
//!
//! The reference is the true series, which is also stored plainly as `truth`. Allowed errors: for the count one sample at
//! each change between replicas with different timestamps, and for the sum and the maximum the value of such a sample.
//! For `increase` also the growth of one window at each end of the series and at each reset, if data is downsampled.

mod layout;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use koios_chunk::replicas::{HOUR, ReadOptions, Replicas};
use koios_cluster_tests::push::{Push, series};
use koios_cluster_tests::store_api_client::{StoreApiClient, matcher};
use koios_cluster_tests::test_blocks::START_MS;
use koios_cluster_tests::{Node, NodeSpec, all_cases, scratch, until};
use koios_model::{ReplicaSlot, SampleColumns};
use koios_proto::thanos::query_client::QueryClient;
use koios_proto::{prometheus as wire, thanos as pb};
use koios_simulator::rng::Rng;
use koios_store::storeapi::series_frames::{chunk_from_pb, frame_labels};
use prost::Message;

use layout::{Case, END_MS, INTERVAL_MS, Layout, STEP_MAX};

const TIMEOUT: Duration = Duration::from_secs(90);
const CASES: usize = 36;
const REPLICA_LABELS: [&str; 2] = ["replica", "prometheus_replica"];
const FUNCTIONS: [&str; 4] = ["count_over_time", "sum_over_time", "max_over_time", "increase"];

/// A value for each case.
type Values = BTreeMap<usize, f64>;

/// The function over the whole series. A histogram counts as its number of observations.
fn expression(function: &str, selector: &str) -> String {
    let call = format!("{function}({selector}[{}s])", (END_MS - START_MS) / 1000);
    format!("sum by (case) (histogram_count({call}) or {call})")
}

struct Expected {
    cases: Vec<Case>,
    increase: Values,
    /// The coarsest resolution, milliseconds; 0 if all is raw.
    window_ms: i64,
    seed: u64,
}

impl Expected {
    fn check(&self, way: &str, function: &str, got: &Values) {
        for (number, case) in self.cases.iter().enumerate() {
            let values = || case.samples.iter().map(|(_, v)| *v);
            let (switches, highest) = (case.switches as f64, values().fold(0.0, f64::max));
            let resets = case.samples.windows(2).filter(|pair| pair[1].1 < pair[0].1).count() as f64;
            let (want, error) = match function {
                "count_over_time" => (case.samples.len() as f64, switches),
                "sum_over_time" => (values().sum(), switches * highest),
                "max_over_time" if case.is_histogram => continue,
                "max_over_time" => (highest, switches.min(1.0) * STEP_MAX as f64),
                _ => {
                    let window = (self.window_ms / INTERVAL_MS * STEP_MAX as i64) as f64;
                    (
                        self.increase[&number],
                        (2.0 + resets.min(1.0)) * window + 2.0 * switches * STEP_MAX as f64,
                    )
                }
            };
            let (got, seed) = (got.get(&number).copied().unwrap_or(f64::NAN), self.seed);
            assert!(
                (got - want).abs() <= error + want * 1e-9,
                "seed {seed}, case {number}, {function} by {way}: {got}, not {want} ± {error}"
            );
        }
    }
}

async fn over_http(node: &Node, path: &str, query: &str, more: &[(&str, &str)]) -> Result<Values, String> {
    let (end, start) = ((END_MS / 1000).to_string(), (END_MS / 1000 - 1200).to_string());
    let times = [("query", query), ("time", &end), ("start", &start), ("end", &end), ("step", "600")];
    // Other warnings are expected: about the resolution, and about resets in sums of histograms.
    let (status, body) =
        node.api().get(path, &[&times[..], more, &[("partial_response", "false")]].concat()).await?;
    if status != 200 {
        return Err(body);
    }
    let data = serde_json::from_str::<serde_json::Value>(&body).unwrap()["data"].take();
    let one = |series: &serde_json::Value| {
        let point = series["values"].as_array().and_then(|all| all.last()).unwrap_or(&series["value"]);
        (
            series["metric"]["case"].as_str().unwrap().parse().unwrap(),
            point[1].as_str().unwrap().parse().unwrap(),
        )
    };
    Ok(data["result"].as_array().unwrap().iter().map(one).collect())
}

fn case_of(labels: &[wire::Label]) -> usize {
    labels.iter().find(|label| label.name == "case").unwrap().value.parse().unwrap()
}

async fn over_query_api(node: &Node, query: String) -> Values {
    let request =
        pb::QueryRequest { query, time_seconds: END_MS / 1000, enable_dedup: true, ..Default::default() };
    let mut client = QueryClient::new(StoreApiClient::to(node).await.channel);
    let (mut stream, mut values) = (client.query(request).await.unwrap().into_inner(), Values::new());
    while let Some(message) = stream.message().await.unwrap() {
        if let Some(pb::query_response::Result::Timeseries(one)) = message.result {
            values.insert(case_of(&one.labels), one.samples[0].value);
        }
    }
    values
}

/// The number of samples in the chunks that a Thanos Querier gets. No two of them may overlap.
async fn count_over_store_api(node: &Node, max_resolution_window: i64) -> Values {
    let request = pb::SeriesRequest {
        min_time: START_MS,
        max_time: END_MS,
        matchers: vec![matcher(pb::label_matcher::Type::Eq, "__name__", "m")],
        aggregates: vec![pb::Aggr::Count.into(), pb::Aggr::Sum.into()],
        without_replica_labels: REPLICA_LABELS.map(str::to_owned).into(),
        max_resolution_window,
        ..Default::default()
    };
    let mut counts = Values::new();
    for one in StoreApiClient::to(node).await.series(request).await.unwrap().series {
        let labels = frame_labels(&one).unwrap();
        assert!(
            one.chunks.windows(2).all(|pair| pair[0].max_time < pair[1].min_time),
            "{labels}: chunks overlap"
        );
        let chunks = one.chunks.into_iter().filter_map(|chunk| chunk_from_pb(chunk).unwrap()).collect();
        let (options, mut samples) =
            (ReadOptions { is_weighted: true, ..Default::default() }, SampleColumns::default());
        Replicas::new(ReplicaSlot(0).into(), chunks)
            .read(false, &options, START_MS, END_MS, &mut samples)
            .unwrap();
        *counts.entry(labels.value("case").parse().unwrap()).or_default() +=
            (0..samples.len()).map(|i| samples.weight(i)).sum::<f64>();
    }
    counts
}

/// What a Prometheus computes from the samples that it reads for this function.
async fn over_remote_read(node: &Node, function: &str) -> Values {
    let query = wire::Query {
        start_timestamp_ms: START_MS,
        end_timestamp_ms: END_MS,
        matchers: vec![wire::LabelMatcher { r#type: 0, name: "__name__".into(), value: "m".into() }],
        hints: Some(wire::ReadHints {
            func: function.into(),
            range_ms: END_MS - START_MS,
            ..Default::default()
        }),
    };
    let request = wire::ReadRequest { queries: vec![query], accepted_response_types: Vec::new() };
    let body = snap::raw::Encoder::new().compress_vec(&request.encode_to_vec()).unwrap();
    let client = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build().unwrap();
    let response =
        client.post(format!("http://{}/api/v1/read", node.spec.http())).body(body).send().await.unwrap();
    let message = snap::raw::Decoder::new().decompress_vec(&response.bytes().await.unwrap()).unwrap();
    let evaluate = |one: &wire::TimeSeries| {
        let values = one.samples.iter().map(|s| s.value).chain(one.histograms.iter().map(|h| h.sum));
        let result = match function {
            "count_over_time" => values.count() as f64,
            "sum_over_time" => values.sum(),
            _ => values.fold(0.0, f64::max),
        };
        (case_of(&one.labels), result)
    };
    wire::ReadResponse::decode(&message[..]).unwrap().results[0].timeseries.iter().map(evaluate).collect()
}

fn spec(name: &str, root: &Path, config: &str) -> NodeSpec {
    let file = root.join(format!("{name}.yml"));
    std::fs::write(&file, format!("scrape_configs: []\n{config}\n")).unwrap();
    let spec = NodeSpec::new(name, root).config(&file).without_block_checks();
    REPLICA_LABELS.iter().fold(spec, |spec, label| spec.arg(format!("--query.replica-label={label}")))
}

/// Where the blocks lie, and in which resolutions.
#[derive(Clone, Copy, PartialEq)]
enum Storage {
    Raw,
    Downsampled,
    /// Each node has a bucket of its own.
    DownsampledApart,
}

/// Two nodes with the blocks, and a cluster of its own that has them as its endpoint.
async fn start(root: &Path, layout: &Layout, rng: &mut Rng, storage: Storage) -> [Node; 3] {
    let config = "global: {external_labels: {cluster: eu}}\nkoios: {compact: {enabled: false}}";
    let mut specs = ["a", "b"].map(|name| spec(name, root, config));
    let mut buckets = Vec::from_iter(specs.iter().map(|spec| spec.dir.join("bucket")));
    if storage != Storage::DownsampledApart {
        buckets = vec![root.join("store")];
        let store = buckets[0].display();
        let flag = format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {store}}}}}");
        specs = specs.map(|spec| spec.arg(&flag));
    }
    layout.write(rng, &buckets, storage != Storage::Raw);
    let [first, second] = specs;
    let second = second.join(&first);
    let above = spec("above", root, "").arg(format!("--endpoint={}:{}", first.ip, first.ports[1]));
    let nodes = [first, second, above].map(|spec| spec.start());
    for api in nodes[..2].iter().map(Node::api) {
        until("both nodes are ready", TIMEOUT, || api.all_ready(2)).await;
    }
    let pushed = layout.pushed.iter().map(|(case, replica, samples)| {
        let labels = [("__name__", "m"), ("case", &case.to_string()), ("prometheus_replica", replica)];
        series(&labels[..if replica.is_empty() { 2 } else { 3 }], samples)
    });
    let reply = Push::v1(pushed.collect()).to(nodes[0].spec.http()).await.unwrap();
    assert_eq!(reply.status, 204, "{reply:?}");
    for node in &nodes {
        until("the blocks and the heads are served", TIMEOUT, || async {
            let found =
                over_http(node, "/api/v1/query", "count by (case) (m and on (case) truth)", &[]).await?;
            if found.is_empty() { Err("no series".to_owned()) } else { Ok(()) }
        })
        .await;
    }
    nodes
}

/// Short ranges of a series that some node has raw are answered from the raw samples, whatever else there is.
async fn check_short_ranges(node: &Node, cases: &[Case], rng: &mut Rng) {
    for _ in 0..20 {
        let end = START_MS / 1000 + rng.below((END_MS - START_MS) as u64 / 1000) as i64;
        let query = format!("sum by (case) (count_over_time(truth[100s] @ {end}))");
        let count = |case: &Case| {
            case.samples.iter().filter(|(t, _)| (0..100_000).contains(&(end * 1000 - t))).count()
        };
        let want = cases.iter().map(|case| count(case) as f64).enumerate().filter(|(_, count)| *count > 0.0);
        assert_eq!(over_http(node, "/api/v1/query", &query, &[]).await, Ok(want.collect()), "{query}");
    }
}

async fn check_seed(seed: u64, storage: Storage) {
    let (root, mut rng, is_downsampled) = (scratch(), Rng::new(seed), storage != Storage::Raw);
    let layout = Layout::new(&mut rng, CASES);
    let [a, b, above] = &start(root.path(), &layout, &mut rng, storage).await;
    check_short_ranges(b, &layout.cases, &mut rng).await;
    let increase = over_http(a, "/api/v1/query", &expression("increase", "truth"), &[]).await.unwrap();
    let expected =
        Expected { cases: layout.cases, increase, window_ms: if is_downsampled { HOUR } else { 0 }, seed };
    for function in FUNCTIONS {
        let query = expression(function, "m");
        for (way, node, path) in [
            ("an instant query", a, "/api/v1/query"),
            ("a range query", b, "/api/v1/query_range"),
            ("a cached range query", b, "/api/v1/query_range"),
            ("another cluster", above, "/api/v1/query"),
        ] {
            for resolution in ["", "5m", "1h"] {
                let more = [("max_source_resolution", resolution)];
                let got = over_http(node, path, &query, &more[..usize::from(!resolution.is_empty())])
                    .await
                    .unwrap();
                expected.check(&format!("{way} at resolution {resolution:?}"), function, &got);
            }
        }
        let got = over_query_api(b, expression(function, r#"m{cluster="eu"}"#)).await;
        expected.check("the Query API", function, &got);
        if function != "increase" {
            expected.check("remote read", function, &over_remote_read(a, function).await);
        }
    }
    for resolution in [0, HOUR] {
        expected.check("the StoreAPI", "count_over_time", &count_over_store_api(b, resolution).await);
    }
}

#[tokio::test]
async fn raw_samples_count_once() {
    for seed in 1..=if all_cases() { 20 } else { 2 } {
        check_seed(seed, Storage::Raw).await;
    }
}

#[tokio::test]
async fn samples_count_once_at_all_resolutions() {
    for seed in 1..=if all_cases() { 20 } else { 3 } {
        check_seed(seed, Storage::Downsampled).await;
    }
}

#[tokio::test]
async fn samples_count_once_where_each_node_has_other_resolutions() {
    for seed in 1..=if all_cases() { 20 } else { 2 } {
        check_seed(seed, Storage::DownsampledApart).await;
    }
}
