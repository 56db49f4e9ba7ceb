//! Start timestamps from a scrape and from remote write reach the engine of another node, also after restarts.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::push::{Push, V2, ms};
use koios_cluster_tests::{Exporter, NodeSpec, scratch, until};
use koios_proto::write_v2 as v2;
use prost::Message;

const TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/openmetrics-text\r\n\r\n\
                        # TYPE jobs counter\njobs_total 3\njobs_created 1234.5\n# EOF\n";

/// One float and one histogram, whose counters began a second earlier.
fn first_samples(timestamp: i64) -> Push {
    let start_timestamp = timestamp - 1000;
    let samples = vec![v2::Sample { value: 5.0, timestamp, start_timestamp }];
    let histograms = vec![v2::Histogram {
        count: Some(v2::histogram::Count::CountInt(4)),
        schema: 20,
        positive_spans: vec![v2::BucketSpan { offset: 7, length: 1 }],
        positive_deltas: vec![4],
        timestamp,
        start_timestamp,
        ..Default::default()
    }];
    let timeseries = vec![
        v2::TimeSeries { labels_refs: vec![1, 2], samples, ..Default::default() },
        v2::TimeSeries { labels_refs: vec![1, 3], histograms, ..Default::default() },
    ];
    let symbols = ["", "__name__", "pushed_total", "sizes"].map(String::from).to_vec();
    Push::snappy(V2, &v2::Request { symbols, timeseries }.encode_to_vec())
}

#[tokio::test]
async fn they_reach_the_engine_from_head_wal_and_block() {
    let root = scratch();
    let target = Exporter::start("jobs", Behaviour::Raw(RESPONSE.into())).await;
    let config = root.path().join("koios.yml");
    let job = format!("job_name: j, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]", target.addr);
    std::fs::write(&config, format!("scrape_configs: [{{{job}}}]")).unwrap();
    let spec = NodeSpec::new("a", root.path())
        .config(&config)
        .arg("--enable-feature=st-storage,histograms-st-encoding");
    let mut storing = spec.start();
    storing.ready().await;
    let t = ms();
    assert_eq!(first_samples(t).to(spec.http()).await.unwrap().status, 204);
    let querier = NodeSpec::new("b", root.path())
        .join(&spec)
        .arg("--roles=query")
        .arg("--enable-feature=use-start-timestamps")
        .start();
    let api = querier.api();
    until("a scrape", TIMEOUT, || api.number("jobs_total", now())).await;
    let at = now();
    for empty in ["jobs_created", "start_timestamp(jobs_total)"] {
        assert!(storing.api().vector(empty, at).await.unwrap().is_empty(), "{empty}");
    }
    let check = async |place: &str| {
        for (query, want) in [
            ("start_timestamp(jobs_total)", 1234.5),
            ("sum(increase(pushed_total[5m]))", 5.0),
            ("histogram_count(increase(sizes[5m]))", 4.0),
        ] {
            assert_eq!(until(place, TIMEOUT, || api.number(query, at)).await, want, "{query} from {place}");
        }
    };
    check("the head").await;
    storing.kill();
    let mut storing = spec.start();
    storing.ready().await;
    check("the WAL").await;
    storing.terminate();
    assert!(storing.wait(TIMEOUT).is_some_and(|status| status.success()));
    let storing = spec.start();
    storing.ready().await;
    check("a block").await;
}
