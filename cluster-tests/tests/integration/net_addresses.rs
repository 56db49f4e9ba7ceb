//! Advertised addresses are found automatically: when they appear late, when they change, and with several network
//! cards. Where that is impossible, the node reports it.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::machines::{Machine, Running};
use koios_cluster_tests::netns::{Machines, Network};
use koios_cluster_tests::until;
use koios_cluster_tests::wait::until_equal;

const TIMEOUT: Duration = Duration::from_secs(40);
const CONFIG: &str = "global: {scrape_interval: 1s}\n\
    scrape_configs: [{job_name: own, static_configs: [{targets: ['127.0.0.1:9090']}]}]\n";

fn start(machine: &Machine, flags: &str) -> Running {
    std::fs::write(machine.dir.join("prometheus.yml"), CONFIG).expect("configuration");
    machine.run(&format!("./target/release/koios --cluster.insecure --node.name=$(basename $PWD) {flags}"))
}

/// Checks that every machine sees all nodes as ready at their addresses and can query all of them.
async fn at_their_addresses(machines: &[Machine]) {
    for m in machines {
        until(&format!("{} has the others' addresses and answers", m.ip), TIMEOUT, || async {
            let api = m.api();
            api.all_ready(machines.len()).await?;
            let nodes = api.data("/api/v1/cluster/nodes", &[]).await?.to_string();
            let missing = machines.iter().find(|o| !nodes.contains(&format!("\"{}:7946\"", o.ip)));
            match missing {
                None => api.number("count(up == 1)", now()).await.map(|_| ()),
                Some(other) => Err(format!("{} is not in {nodes}", other.ip)),
            }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_that_comes_late_or_changes_is_told_within_seconds() {
    let mut machines = Machines::start(3, Network::NoWayOut);
    machines.all.iter().for_each(|m| m.has_no_address().unwrap());
    let flags = ["", "--join=10.99.0.1", "--join=10.99.0.1"];
    let running: Vec<Running> = machines.all.iter().zip(flags).map(|(m, flags)| start(m, flags)).collect();
    until("the first one runs without a network", TIMEOUT, || async {
        if running[0].log().contains("127.0.0.1:7946") { Ok(()) } else { Err(running[0].log()) }
    })
    .await;
    machines.all.iter().for_each(|m| m.has_address(m.ip).unwrap());
    at_their_addresses(&machines.all).await;
    for (at, ip) in [(1, "10.99.0.77"), (0, "10.99.0.88")] {
        machines.all[at].moves_to(ip.parse().unwrap()).unwrap();
        at_their_addresses(&machines.all).await;
    }
    let events = machines.all[2].api().data("/api/v1/cluster/events", &[]).await.unwrap().to_string();
    let wrong = events.split('{').find(|event| event.contains("→ dead") || event.contains("started again"));
    assert_eq!(wrong, None, "it is the same process:\n{events}");
}

/// As when a scheduler moves all nodes: they keep their disks and names, and no address that they know is valid.
#[tokio::test]
#[ignore = "needs root"]
async fn all_nodes_return_at_new_addresses() {
    let mut machines = Machines::start(3, Network::NoWayOut);
    let start_all =
        |all: &[Machine]| all.iter().map(|m| start(m, "--join=koios-1,koios-2,koios-3")).collect::<Vec<_>>();
    let running = start_all(&machines.all);
    at_their_addresses(&machines.all).await;
    // Each machine's file names the loopback target, so each has a series of its own.
    until_equal(3.0, async || machines.all[2].api().number("count(up)", now() - 2.0).await).await;
    let before = now() - 2.0;
    drop(running);
    for (machine, n) in machines.all.iter_mut().zip(71..) {
        machine.moves_to([10, 99, 0, n].into()).unwrap();
    }
    let _running = start_all(&machines.all);
    let api = machines.all[2].api();
    until("a node looks for its peers", TIMEOUT, || api.nodes()).await;
    machines.all.iter().for_each(|m| m.knows(&machines.names()));
    at_their_addresses(&machines.all).await;
    assert_eq!(api.number("count(up)", before).await, Ok(3.0));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_card_of_the_peers_is_told_although_the_way_out_is_another() {
    let machines = Machines::start(3, Network::SecondCard);
    let _first = start(&machines.all[0], "");
    until("the first one", TIMEOUT, || async { machines.all[0].api().all_ready(1).await }).await;
    let _others = [start(&machines.all[1], "--join=koios-1"), start(&machines.all[2], "--join=koios-1")];
    at_their_addresses(&machines.all).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_that_leads_nowhere_is_named_with_the_flag() {
    let machines = Machines::start(2, Network::NoWayOut);
    let _first = start(&machines.all[0], "");
    let wrong = start(&machines.all[1], "--join=koios-1 --cluster.advertise-address=10.99.0.200:7946");
    until("the line in the log and on the page", TIMEOUT, || async {
        let (_, page) = machines.all[1].api().get("/cluster", &[]).await?;
        let is_said =
            |text: &str| text.contains("10.99.0.200:7946") && text.contains("--cluster.advertise-address");
        if is_said(&page) && is_said(&wrong.log()) { Ok(()) } else { Err(format!("{page}\n{}", wrong.log())) }
    })
    .await;
}
