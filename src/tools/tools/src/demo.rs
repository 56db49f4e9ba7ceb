//! `koios demo`: three nodes on loopback with a month of history, targets and alerts.
//!
//! The nodes are child processes (`nodes`) with a shared bucket in a temporary directory. `shop` makes up the samples,
//! and `server` plays the targets and the Alertmanager. Every end but SIGKILL stops the nodes and deletes the directory.
//! After SIGKILL the kernel ends the nodes, and the next demo deletes the directory.

mod directory;
mod nodes;
mod server;
mod shop;
mod system;

use std::time::Duration;

use koios_model::SystemClock;
use reqwest::Url;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::ToolResult;
use crate::client::{ClientArgs, ToolClient};
use crate::progress::ProgressLine;
use directory::DemoDirectory;
use nodes::DemoNode;
use shop::{SCRAPE_MS, Shop};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Only a fault takes this long.
const START_TIMEOUT: Duration = Duration::from_secs(120);

const GRAPH: &str = "sum by (job) (rate(shop_requests_total[5m]))";

const RULES: &str = "\
groups:
  - name: shop
    rules:
      - alert: ManyErrors
        expr: sum by (instance) (rate(shop_requests_total{code=\"500\"}[5m])) / sum by (instance) (rate(shop_requests_total[5m])) > 0.03
        labels: {severity: page}
        annotations: {summary: '{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail'}
      - alert: TargetDown
        expr: up == 0
        labels: {severity: ticket}
        annotations: {summary: '{{ $labels.instance }} does not answer'}
";

#[derive(clap::Args, Debug)]
pub struct DemoArgs {
    /// HTTP port of the first node. The nodes take the next ports that are free.
    #[arg(long, default_value_t = 9090, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
}

pub(crate) async fn run(args: &DemoArgs) -> ToolResult<bool> {
    // First, so that no signal ends the process while it has something to clean up.
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    let mut signals = kinds.into_iter().map(signal).collect::<Result<Vec<_>, _>>()?;
    let any_signal = futures::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv())));
    tokio::select! {
        _ = any_signal => {}
        ended = demo(args) => ended?,
    }
    println!("The demo has ended. Its nodes and files are gone.");
    Ok(true)
}

/// Dropping this future cleans up: first the nodes, then their directory.
async fn demo(args: &DemoArgs) -> ToolResult {
    let progress = ProgressLine::new("starting three nodes", None);
    let directory = DemoDirectory::create()?;
    let shop = Shop::new(SystemClock::shared().now_ms());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let mut nodes = DemoNode::plan(directory.path(), args.port)?;
    let files = [
        ("prometheus.yml", configuration(&listener.local_addr()?.to_string(), &nodes)),
        ("rules.yml", RULES.to_owned()),
        ("bucket.yml", "type: FILESYSTEM\nconfig: {directory: bucket}\n".to_owned()),
    ];
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text).map_err(|e| directory.cannot_write(&e))?;
    }
    shop.write_history(&directory.path().join("bucket")).map_err(|e| directory.cannot_write(&*e))?;
    let (_server, mut alerts) = server::start(listener, shop);
    nodes.iter_mut().try_for_each(DemoNode::start)?;
    let client = ClientArgs::default().open(false)?;
    let started = tokio::time::timeout(START_TIMEOUT, wait_for_graphs(&client, &mut nodes)).await;
    started.map_err(|_| {
        format!("the nodes are not ready after {} s: {}", START_TIMEOUT.as_secs(), nodes[0].last_log_line())
    })??;
    drop(progress);

    let (_mode, mut keys) = system::read_keys()?;
    print_addresses(&nodes, &directory)?;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    while !crate::output::is_closed() {
        tokio::select! {
            Some(key) = keys.recv() => match key {
                b'1'..=b'3' => toggle(&mut nodes, usize::from(key - b'1')),
                b'q' | b'Q' | system::END_OF_INPUT => break,
                _ => {}
            },
            Some(alert) = alerts.recv() => println!("{alert}"),
            _ = ticks.tick() => {
                for (node, key) in nodes.iter_mut().zip(1..) {
                    if let Some(why) = node.unexpected_end() {
                        println!("{why}\nPress {key} to start it again.");
                    }
                }
            }
        }
    }
    Ok(())
}

fn configuration(server: &str, nodes: &[DemoNode]) -> String {
    let mut text = format!(
        "global: {{scrape_interval: {SCRAPE_MS}ms, evaluation_interval: 5s}}\nrule_files: [rules.yml]\n\
         alerting:\n  alertmanagers: [{{static_configs: [{{targets: ['{server}']}}]}}]\nscrape_configs:\n"
    );
    for job in shop::JOBS {
        text += &format!("  - job_name: {job}\n    static_configs:\n");
        for instance in shop::INSTANCES.iter().filter(|instance| instance.starts_with(job)) {
            text += &format!(
                "      - {{targets: ['{server}'], labels: {{instance: {instance}, __metrics_path__: /{instance}}}}}\n"
            );
        }
    }
    text += "  - job_name: koios\n    static_configs:\n";
    for node in nodes {
        text += &format!("      - {{targets: ['{}'], labels: {{instance: {}}}}}\n", node.http, node.name);
    }
    text
}

/// Waits until every node is ready and answers for the first day of the history.
async fn wait_for_graphs(client: &ToolClient, nodes: &mut [DemoNode]) -> ToolResult {
    let params = [("query", "shop_requests_total offset 29d".to_owned())];
    for at in 0..nodes.len() {
        loop {
            if let Some(why) = nodes.iter_mut().find_map(DemoNode::unexpected_end) {
                return Err(why.into());
            }
            let body = client.get(&nodes[at].http, "/api/v1/query", &params, RESPONSE_TIMEOUT).await;
            let response: Value = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
            // A node warns until it has met the others, whose WALs it finds in the bucket.
            if response["data"]["result"][0].is_object() && response["warnings"].is_null() {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn print_addresses(nodes: &[DemoNode], directory: &DemoDirectory) -> ToolResult {
    let url = format!("http://{}", nodes[0].http);
    let graph = [("g0.expr", GRAPH), ("g0.tab", "graph"), ("g0.range_input", "30d")];
    println!("Three nodes are running, with a month of made-up data from a web shop.\n");
    println!("  graph    {}", Url::parse_with_params(&format!("{url}/query"), graph)?);
    println!("  alerts   {url}/alerts");
    println!("  cluster  {url}/cluster");
    println!(
        "  nodes    {}",
        Vec::from_iter(nodes.iter().map(|n| format!("{} http://{}", n.name, n.http))).join("  ")
    );
    println!("  files    {}\n", directory.path().display());
    println!(
        "In another terminal, try:\n\n  koios query range --url={} --start=7d '{GRAPH}'\n",
        nodes[0].http
    );
    println!(
        "Press 1, 2 or 3 to kill that node, and again to start it. Press q to end the demo and delete its files.\n"
    );
    Ok(())
}

fn toggle(nodes: &mut [DemoNode], at: usize) {
    let node = &mut nodes[at];
    if !node.is_running() {
        match node.start() {
            Ok(()) => println!("{} starts again at http://{}", node.name, node.http),
            Err(why) => println!("{why}"),
        }
        return;
    }
    node.kill();
    let watch = nodes
        .iter()
        .find(|node| node.is_running())
        .map(|node| format!(" Watch http://{}/cluster", node.http));
    println!("{} is killed.{}", nodes[at].name, watch.unwrap_or_default());
}
