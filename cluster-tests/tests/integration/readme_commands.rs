//! The README's commands for three nodes, exactly as printed: on three machines of each network type, and on one
//! machine.

use std::path::Path;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::machines::{Machine, Running};
use koios_cluster_tests::netns::{Machines, Network};
use koios_cluster_tests::{Api, until};

const TIMEOUT: Duration = Duration::from_secs(120);
const TARGETS: usize = 100;

/// The commands in the shell blocks of a section of a page.
pub fn printed(page: &str, section: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = std::fs::read_to_string(path).expect(page);
    let (_, rest) = text.split_once(&format!("\n## {section}\n")).expect("the section");
    let section = rest.split("\n## ").next().unwrap_or(rest);
    let blocks = section.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
    let commands = |block: &str| -> Vec<String> {
        let lines = block.replace("\\\n", " ");
        lines.lines().map(str::trim).filter(|l| !l.is_empty()).map(str::to_owned).collect()
    };
    blocks.map(commands).collect()
}

/// Writes a configuration with this many targets, which the three nodes serve. Only `up` is needed of them.
fn configure(machine: &Machine) {
    let target = |n| format!("{{targets: ['koios-{}:9090'], labels: {{n: '{n}'}}}}", 1 + n % 3);
    let targets: Vec<String> = (0..TARGETS).map(target).collect();
    let text = format!(
        "global: {{scrape_interval: 10s}}\nscrape_configs: [{{job_name: many, static_configs: [{}], \
         metric_relabel_configs: [{{source_labels: [n], action: drop}}]}}]\n",
        targets.join(", ")
    );
    std::fs::write(machine.dir.join("secret"), "5f".repeat(32)).expect("secret");
    std::fs::write(machine.dir.join("prometheus.yml"), text).expect("configuration");
}

/// Checks that each target has two slots, scraped by two different nodes.
async fn each_scraped_by_two(api: &Api) -> Result<(), String> {
    let data = api.data("/api/v1/cluster/scrape-assignments", &[]).await?;
    let targets = data["targets"].as_array().ok_or("no targets")?;
    let scrapers = |t: &serde_json::Value| -> Vec<String> {
        let slots = t["slots"].as_array().into_iter().flatten();
        slots.flat_map(|s| s["scrapers"].as_array().into_iter().flatten()).map(ToString::to_string).collect()
    };
    let is_well = |names: &Vec<String>| names.len() == 2 && names[0] != names[1];
    let well = targets.iter().map(scrapers).filter(is_well).count();
    if (targets.len(), well) == (TARGETS, TARGETS) {
        Ok(())
    } else {
        Err(format!("{well} of {}: {data}", targets.len()))
    }
}

async fn three_machines(network: Network) {
    let machines = Machines::start(3, network);
    let blocks = printed("README.md", "Three nodes");
    let [node, look] = &blocks[1][..] else {
        panic!("a command for each machine, and one to look: {blocks:?}")
    };
    machines.all.iter().for_each(configure);
    let _running: Vec<Running> = machines.all.iter().map(|m| m.run(node)).collect();
    for m in &machines.all {
        let api = m.api();
        until("three nodes and all targets", TIMEOUT, || async {
            api.all_ready(3).await?;
            each_scraped_by_two(&api).await?;
            match api.number("count(up == 1)", now()).await? {
                n if n == TARGETS as f64 => Ok(()),
                n => Err(format!("{n} targets are up")),
            }
        })
        .await;
        until("the page", TIMEOUT, || async {
            let page = m.output(look);
            if page.contains("all 3 nodes are ready") { Ok(()) } else { Err(page) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_machines_with_a_default_route() {
    three_machines(Network::DefaultRoute).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_machines_without_a_way_out() {
    three_machines(Network::NoWayOut).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_machines_whose_way_out_is_another_card() {
    three_machines(Network::SecondCard).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_machines_with_ipv6_only() {
    three_machines(Network::V6Only).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_one_machine() {
    let machines = Machines::start(1, Network::NoWayOut);
    let machine = &machines.all[0];
    let blocks = printed("README.md", "Three nodes");
    let (look, nodes) = blocks[2].split_last().expect("commands");
    assert_eq!(nodes.len(), 3, "{blocks:?}");
    let _running: Vec<Running> = nodes.iter().map(|node| machine.run(node)).collect();
    until("three nodes", TIMEOUT, || async {
        let page = machine.output(look);
        if page.contains("all 3 nodes are ready") { Ok(()) } else { Err(page) }
    })
    .await;
}
