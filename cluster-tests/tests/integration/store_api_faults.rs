//! StoreAPI over gRPC in difficult cases: labels that conflict, missing data, results above the limits, requests
//! compressed with snappy. The rules have the same numbers as in `store_api.rs`.

use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::store_api_client::{StoreApiClient, matcher, shown};
use koios_cluster_tests::test_blocks::{START_MS, samples, serving, write_foreign_block};
use koios_cluster_tests::{Node, free_ports, scratch, until};
use koios_model::Labels;
use koios_proto::thanos as pb;
use pb::PartialResponseStrategy::{Abort, Warn};
use pb::label_matcher::Type;
use prost::Message;
use tonic::Code;

const TIMEOUT: Duration = Duration::from_secs(30);
const SERIES: usize = 3;

/// Writes `m{cluster="inner", n="0"..}` to a block of the producer `{cluster="outer"}`.
fn fill(bucket: &Path) {
    let labels =
        |n: usize| Labels::from_pairs([("__name__", "m"), ("cluster", "inner"), ("n", &n.to_string())]);
    write_foreign_block(
        bucket,
        &[("cluster", "outer")],
        (0..SERIES).map(|n| (labels(n), samples(10, |k| k as f64))),
    );
}

async fn started(root: &Path, koios: &str, flags: &[String]) -> (Node, StoreApiClient) {
    let bucket = root.join("bucket");
    fill(&bucket);
    let spec = flags.iter().fold(serving(root, &bucket, koios), |spec, flag| spec.arg(flag));
    let node = spec.start();
    node.ready().await;
    let store = StoreApiClient::to(&node).await;
    (node, store)
}

fn ask(more: Option<pb::LabelMatcher>) -> pb::SeriesRequest {
    let matchers = [matcher(Type::Eq, "__name__", "m")].into_iter().chain(more).collect();
    pb::SeriesRequest { min_time: START_MS, max_time: START_MS + 7_200_000, matchers, ..Default::default() }
}

#[tokio::test]
async fn rule_2_external_labels_win_over_those_of_series() {
    let root = scratch();
    let (_node, store) = started(root.path(), "", &[]).await;
    let all = store.series(ask(None)).await.expect("series").series;
    let want: Vec<String> = (0..SERIES).map(|n| format!("m{{cluster=\"outer\", n=\"{n}\"}}")).collect();
    assert_eq!(shown(&all), want);
    let with = |value| store.series(ask(Some(matcher(Type::Eq, "cluster", value))));
    assert_eq!(with("outer").await.expect("series").series.len(), SERIES);
    assert!(with("inner").await.expect("no error").series.is_empty());
    let values = pb::LabelValuesRequest {
        label: "cluster".into(),
        start: START_MS,
        end: START_MS + 7_200_000,
        ..Default::default()
    };
    assert_eq!(store.values(values).await.expect("values").values, ["outer"]);
}

#[tokio::test]
async fn rule_8_what_is_missing_is_a_warning_or_the_end() {
    let (root, [nobody]) = (scratch(), free_ports());
    let (_node, store) = started(root.path(), "", &[format!("--endpoint-strict=127.0.0.1:{nobody}")]).await;
    let asked = |strategy: pb::PartialResponseStrategy| pb::SeriesRequest {
        partial_response_strategy: strategy.into(),
        ..ask(None)
    };
    let came = store.series(asked(Warn)).await.expect("what there is");
    assert_eq!(came.series.len(), SERIES);
    assert!(came.warnings.iter().any(|w| w.contains(&nobody.to_string())), "{:?}", came.warnings);
    let refused = store.series(asked(Abort)).await.expect_err("refused");
    assert!(refused.code() == Code::Aborted && refused.message().contains(&nobody.to_string()), "{refused}");
    let disabled = pb::SeriesRequest { partial_response_disabled: true, ..ask(None) };
    assert_eq!(store.series(disabled).await.expect_err("refused").code(), Code::Aborted);

    let (start, end) = (START_MS, START_MS + 7_200_000);
    let names = |strategy: pb::PartialResponseStrategy| pb::LabelNamesRequest {
        start,
        end,
        partial_response_strategy: strategy.into(),
        ..Default::default()
    };
    let came = store.names(names(Warn)).await.expect("what there is");
    assert!(came.names.iter().any(|n| n == "n") && !came.warnings.is_empty(), "{came:?}");
    assert_eq!(store.names(names(Abort)).await.expect_err("refused").code(), Code::Aborted);
    let values = pb::LabelValuesRequest {
        label: "n".into(),
        start,
        end,
        partial_response_strategy: Abort.into(),
        ..Default::default()
    };
    assert_eq!(store.values(values).await.expect_err("refused").code(), Code::Aborted);
}

/// Only some selects of a query are fetched at a time. Without a pushdown the endpoint is asked as one of Thanos is.
#[tokio::test]
async fn later_selects_wait_for_an_endpoint_only_as_long_as_the_query_has_time() {
    let roots = [scratch(), scratch()];
    let endpoint = serving(roots[0].path(), &roots[0].path().join("bucket"), "");
    let other = [(Labels::from_pairs([("__name__", "m")]), samples(10, |k| k as f64))];
    write_foreign_block(&roots[0].path().join("bucket"), &[("cluster", "other")], other);
    let endpoint = endpoint.start();
    endpoint.ready().await;
    let (node, _) = started(
        roots[1].path(),
        "query: {push_down: false}",
        &[format!("--endpoint-strict={}:{}", endpoint.spec.ip, endpoint.spec.ports[1])],
    )
    .await;
    let (api, at) = (node.api(), (START_MS / 1000 + 60) as f64);
    until("the endpoint", TIMEOUT, || api.number("count(m{cluster=\"other\"})", at)).await;
    endpoint.signal("-STOP");
    let query = Vec::from_iter((0..5).map(|n| format!("count(m{{x!=\"{n}\"}})"))).join(" + ");
    let params =
        [("query", &*query), ("time", &at.to_string()), ("timeout", "4"), ("partial_response", "true")];
    let (status, body) = api.get("/api/v1/query", &params).await.expect("an answer");
    assert!(status == 200 && body.contains("\"15\"") && body.contains("incomplete result"), "{body}");
}

#[tokio::test]
async fn rule_10_more_than_the_limits_allow_is_exhausted() {
    let root = scratch();
    let (_node, store) = started(root.path(), "query: {max_series: 2}", &[]).await;
    let refused = store.series(ask(None)).await.expect_err("refused");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let one = ask(Some(matcher(Type::Eq, "n", "1")));
    assert_eq!(store.series(one).await.expect("series").series.len(), 1);
}

/// Sends the request without tonic's client, which does not support snappy. Thanos' querier uses it with
/// `--grpc-compression=snappy`.
#[tokio::test]
async fn questions_in_snappy_are_understood() {
    let root = scratch();
    let (node, _) = started(root.path(), "", &[]).await;
    let mut packed = snap::write::FrameEncoder::new(Vec::new());
    packed.write_all(&ask(None).encode_to_vec()).expect("packed");
    let packed = packed.into_inner().expect("packed");
    let body = [&[1], &(packed.len() as u32).to_be_bytes()[..], &packed].concat();
    let client = reqwest::Client::builder().no_proxy().http2_prior_knowledge().build().expect("a client");
    let url = format!("http://{}:{}/thanos.Store/Series", node.spec.ip, node.spec.ports[1]);
    let answer = until("an answer", TIMEOUT, || async {
        let request = client.post(&url).header("content-type", "application/grpc").header("te", "trailers");
        let request = request.header("grpc-encoding", "snappy").header("grpc-accept-encoding", "snappy");
        request.body(body.clone()).send().await.map_err(|e| e.to_string())
    })
    .await;
    assert!(answer.headers().get("grpc-status").is_none(), "{:?}", answer.headers());
    let encoding = answer.headers().get("grpc-encoding").cloned();
    assert!(encoding.is_none_or(|e| e == "identity"));
    let bytes = answer.bytes().await.expect("a body");
    let (mut rest, mut series) = (&bytes[..], Vec::new());
    while !rest.is_empty() {
        let mut head = [0; 5];
        rest.read_exact(&mut head).expect("a head");
        assert_eq!(head[0], 0, "not compressed");
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let message = pb::SeriesResponse::decode(&rest[..length]).expect("a message");
        rest = &rest[length..];
        if let Some(pb::series_response::Result::Series(one)) = message.result {
            series.push(one);
        }
    }
    assert_eq!(shown(&series).len(), SERIES);
}
