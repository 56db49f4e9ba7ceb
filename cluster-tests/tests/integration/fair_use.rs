//! Fair use of the processors: expensive queries do not delay small ones, and a target that is large or hangs only costs
//! its own scrapes.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::test_blocks::{START_MS, samples, served, serving, write_block};
use koios_cluster_tests::{Api, Exporter, NodeSpec, scratch, until};
use koios_model::Labels;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn small_queries_pass_expensive_ones() {
    let dir = scratch();
    let bucket = dir.path().join("bucket");
    let series = |i: i64| {
        let labels = [("__name__", "load".to_owned()), ("i", format!("{i:03}"))];
        (Labels::from_pairs(labels), samples(480, move |k| ((k * 7 + i) % 101) as f64))
    };
    write_block(&bucket, (0..500).map(series));
    let node = serving(dir.path(), &bucket, "").start();
    served(&node, "count(load)").await;
    let api = node.api();
    let at = START_MS as f64 / 1000.0 + 7000.0;
    let expensive = || {
        let api = api.uncached();
        tokio::spawn(async move {
            let (from, to) = ((at - 5000.0).to_string(), at.to_string());
            let query = "sum(quantile_over_time(0.5, (load)[2h:1s]))";
            let params =
                [("query", query), ("start", &from), ("end", &to), ("step", "1"), ("timeout", "20s")];
            api.get("/api/v1/query_range", &params).await
        })
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let expensive: Vec<_> = (0..3 * threads).map(|_| expensive()).collect();
    let before = api.metric("process_cpu_seconds_total").await.expect("metrics");
    let running = || async {
        let used = api.metric("process_cpu_seconds_total").await? - before;
        if used > 1.0 { Ok(()) } else { Err(format!("{used} s of CPU time")) }
    };
    until("the expensive queries run", TIMEOUT, running).await;
    for i in 0..20 {
        let small = format!("load{{i=\"{i:03}\"}}");
        assert!(api.number(&small, at).await.is_ok(), "{small}");
    }
    let ended = expensive.iter().filter(|query| query.is_finished()).count();
    assert_eq!(ended, 0, "small queries waited until expensive ones had ended");
    expensive.iter().for_each(tokio::task::JoinHandle::abort);
}

/// Nothing that the node knows of is wrong, but no query gets its turn.
#[tokio::test(flavor = "multi_thread")]
async fn the_self_check_finds_that_queries_get_no_answer() {
    let dir = scratch();
    let bucket = dir.path().join("bucket");
    write_block(&bucket, [(Labels::from_pairs([("__name__", "load")]), samples(480, |k| k as f64))]);
    let koios = "query: {max_concurrency: 1, self_check_interval: 200ms}";
    let node = serving(dir.path(), &bucket, koios).start();
    served(&node, "load").await;
    let (api, query) = (node.api(), "max_over_time(mad_over_time(load[1h:10ms])[1h:100ms])");
    let client = tokio::spawn(async move { api.query(query, START_MS as f64 / 1000.0 + 7000.0).await });
    let says = async |words: &str| {
        let (_, page) = node.api().get("/cluster", &[]).await?;
        if page.contains(words) { Ok(()) } else { Err(page) }
    };
    until("the problem is shown", TIMEOUT, || says("does not answer a small query")).await;
    client.abort();
    until("it is over", TIMEOUT, || says("healthy")).await;
}

/// Times and values of the series `up` of a job in the last 30 s, milliseconds.
async fn ups(api: &Api, job: &str) -> Result<Vec<(i64, String)>, String> {
    let data = api.query(&format!("up{{job=\"{job}\"}}[30s]"), now()).await?;
    let points = data["result"][0]["values"].as_array().ok_or("not scraped yet")?;
    let read = |p: &serde_json::Value| {
        let ms = (p[0].as_f64().unwrap_or(0.0) * 1000.0).round() as i64;
        (ms, p[1].as_str().unwrap_or("").to_owned())
    };
    Ok(points.iter().map(read).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_hangs_or_is_large_costs_only_its_own_scrapes() {
    let root = scratch();
    let (hangs, small) = (
        Exporter::start("hangs", Behaviour::Stuck).await,
        Exporter::start("small", Behaviour::Series(5)).await,
    );
    let large = Exporter::start("large", Behaviour::Series(100_000)).await;
    let config = root.path().join("prometheus.yml");
    let job = |name: &str, target: &Exporter| {
        format!("- {{job_name: {name}, static_configs: [{{targets: ['{}']}}]}}\n", target.addr)
    };
    let jobs = [job("hangs", &hangs), job("small", &small), job("large", &large)].concat();
    std::fs::write(&config, format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{jobs}")).unwrap();
    let node = NodeSpec::new("solo", root.path()).config(&config).start();
    node.ready().await;
    let api = node.api();
    let scraped = || async {
        let (large, hangs) = (ups(&api, "large").await?, ups(&api, "hangs").await?);
        let up = large.iter().filter(|(_, up)| up == "1").count();
        if up > 2 && hangs.len() > 8 { Ok(()) } else { Err(format!("large {large:?}, hanging {hangs:?}")) }
    };
    until("both were scraped several times", TIMEOUT, scraped).await;
    for (job, up) in [("hangs", "0"), ("small", "1")] {
        let seen = ups(&api, job).await.expect("scraped");
        assert!(seen.iter().all(|(_, value)| value == up), "{job}: {seen:?}");
        assert!(seen.windows(2).all(|pair| pair[1].0 - pair[0].0 == 1000), "{job}: a gap in {seen:?}");
    }
}
