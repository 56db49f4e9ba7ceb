//! A real target: node_exporter on loopback, scraped in every format that it offers. The results must agree with each
//! other, with a simple parser for the same text, and with the scrape cache over several scrapes. If node_exporter is
//! not installed, the test is skipped, except in CI.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use koios_model::SystemClock;
use koios_model::format::parse_go_float;
use koios_scrape::parse::{ExpositionFormat, ParsedSample, labels_of_series, parse};
use koios_scrape::{Fetcher, IngestSettings, ScrapeBody, ScrapeLoopState};

use crate::hostile::{job, target};

struct Exporter(Child);

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start() -> (Exporter, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    for name in ["prometheus-node-exporter", "node_exporter"] {
        let child = Command::new(name)
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        if let Ok(child) = child {
            return (Exporter(child), address);
        }
    }
    panic!("this test needs prometheus-node-exporter or node_exporter");
}

async fn fetch(protocol: &str, address: &str) -> (Vec<u8>, ExpositionFormat) {
    let job = job(&format!("scrape_protocols: [{protocol}]"));
    let fetcher = Fetcher::new(&job, SystemClock::shared());
    let target = target(&job, address);
    let mut last = None;
    for _ in 0..200 {
        match fetcher.fetch(&target, target.timeout_ms).await.body {
            Ok(page) => return (page.bytes.clone(), page.format),
            Err(e) => last = Some(e),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("node_exporter does not answer: {last:?}");
}

/// Series, each with the bits of its value.
fn read(body: &[u8], format: ExpositionFormat) -> BTreeMap<String, u64> {
    let mut out = BTreeMap::new();
    let mut sink = |s: ParsedSample<'_>| {
        let labels = labels_of_series(s.series, s.kind).unwrap();
        assert!(out.insert(labels.build().to_string(), s.value.to_bits()).is_none());
    };
    parse(format, body, Default::default(), &mut sink).unwrap();
    out
}

/// Sorted values of a plain text body, read by splitting lines at the last space. Works only for node_exporter's text,
/// which has neither timestamps nor spaces after values.
fn naive(body: &[u8]) -> Vec<u64> {
    let text = std::str::from_utf8(body).unwrap();
    let lines = text.lines().filter(|l| !l.starts_with('#') && !l.is_empty());
    lines.map(|l| parse_go_float(l.rsplit_once(' ').unwrap().1).unwrap().to_bits()).collect()
}

/// Names of series that exist as long as the process runs, whatever the machine does.
fn steady(read: &BTreeMap<String, u64>) -> BTreeSet<&str> {
    let names = read.keys().map(String::as_str);
    names
        .filter(|n| !n.starts_with("go_") && !n.starts_with("process_") && !n.starts_with("promhttp_"))
        .collect()
}

#[tokio::test]
#[ignore = "needs prometheus-node-exporter"]
async fn formats_agree_on_a_real_target() {
    let (_exporter, address) = start();
    let (text, format) = fetch("PrometheusText0.0.4", &address).await;
    assert_eq!(format, ExpositionFormat::Text);
    let from_text = read(&text, format);
    assert!(from_text.len() > 100, "{} series", from_text.len());
    let mut values: Vec<u64> = from_text.values().copied().collect();
    let mut naive = naive(&text);
    values.sort_unstable();
    naive.sort_unstable();
    assert_eq!(values, naive);

    let (proto, format) = fetch("PrometheusProto", &address).await;
    assert_eq!(format, ExpositionFormat::Protobuf);
    let from_proto = read(&proto, format);
    let (a, b) = (steady(&from_text), steady(&from_proto));
    let differing = a.symmetric_difference(&b).count();
    // Network interfaces, mounts and softnet CPUs may come and go between two scrapes.
    assert!(differing * 20 <= a.len(), "{differing} of {} series differ", a.len());

    let job = job("");
    let mut state = ScrapeLoopState::new(target(&job, &address).labels, IngestSettings::from_job(&job));
    let mut out = Vec::new();
    for round in 0..3 {
        let (body, format) = fetch("PrometheusText0.0.4", &address).await;
        out.clear();
        let report = state.ingest(round * 1000, Ok(ScrapeBody { bytes: &body, format }), 0.0, &mut out);
        assert!(report.up, "{:?}", report.error);
        let fresh: BTreeMap<String, u64> = read(&body, format);
        assert_eq!(report.scraped as usize, fresh.len());
        assert_eq!(out.len(), fresh.len() + 5);
        if round > 0 {
            assert!(report.series_added < 50, "{} series added", report.series_added);
        }
    }
}
