//! Any order of starts leads to one cluster, and two separate clusters stay separate. Uses machines with their own
//! names.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use koios_cluster_tests::netns::machines::{Machine, Running};
use koios_cluster_tests::netns::{Machines, Network};
use koios_cluster_tests::until;

const TIMEOUT: Duration = Duration::from_secs(40);
const KOIOS: &str = "./target/release/koios --cluster.insecure --node.name=$(basename $PWD)";

fn start(machine: &Machine, flags: &str) -> Running {
    machine.run(&format!("{KOIOS} {flags}"))
}

async fn ready(machines: &[Machine], count: usize) {
    for m in machines {
        until(&format!("{} sees {count} ready nodes", m.ip), TIMEOUT, || async {
            m.api().all_ready(count).await
        })
        .await;
    }
}

/// Identities of the machines' clusters, without the rest of the membership file.
fn clusters(machines: &[Machine]) -> BTreeSet<String> {
    let read = |m: &Machine| {
        let text = std::fs::read_to_string(m.dir.join("data/cluster/cluster-id")).expect("an identity");
        text.split(' ').nth(1).unwrap_or("").to_owned()
    };
    machines.iter().map(read).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_first_of_a_common_list_begins_and_the_others_join_it() {
    let machines = Machines::start(3, Network::NoWayOut);
    let list = "--join=koios-1,koios-2,koios-3";
    let mut running = Vec::new();
    // Not in the order of the list: the machine that is started first founds the cluster.
    for (at, count) in [(1, 1), (2, 2), (0, 3)] {
        running.push(start(&machines.all[at], list));
        ready(&machines.all[at..=at], count).await;
    }
    ready(&machines.all, 3).await;
    assert_eq!(clusters(&machines.all).len(), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn names_that_lead_to_all_nodes_late_leave_one_cluster() {
    let machines = Machines::start(3, Network::NoWayOut);
    let all: Vec<(String, IpAddr)> = machines.all.iter().map(|m| ("koios".to_owned(), m.ip)).collect();
    let begin = |(m, own): (&Machine, &(String, IpAddr))| {
        m.knows(std::slice::from_ref(own));
        start(m, "--join=koios")
    };
    let running: Vec<Running> = machines.all.iter().zip(&all).map(begin).collect();
    ready(&machines.all, 1).await;
    assert_eq!(clusters(&machines.all).len(), 3, "nobody could know of anybody");
    machines.all.iter().for_each(|m| m.knows(&all));
    ready(&machines.all, 3).await;
    assert_eq!(clusters(&machines.all).len(), 1);
    let gave_up = running.iter().filter(|r| r.log().contains("gives up the cluster that it founded")).count();
    assert!(gave_up >= 2, "{gave_up} gave theirs up");
}

#[tokio::test]
#[ignore = "needs root"]
async fn two_clusters_that_meet_by_a_wrong_seed_stay_apart_and_say_so() {
    let machines = Machines::start(4, Network::NoWayOut);
    let [a, b, c, d] = &machines.all[..] else { panic!("four machines") };
    let founders = [start(a, ""), start(c, "")];
    let (second, fourth) = (start(b, "--join=koios-1"), start(d, "--join=koios-3"));
    ready(&machines.all, 2).await;
    let before = clusters(&machines.all);
    drop(fourth);
    let fourth = start(d, "--join=koios-1");
    for (who, running) in
        [("the seed koios-1", &fourth), ("koios-4, whose seeds name this node", &founders[0])]
    {
        until("it is said", TIMEOUT, || async {
            let log = running.log();
            let said = log.contains("another cluster") && log.contains(who) && log.contains("--join");
            if said { Ok(()) } else { Err(log) }
        })
        .await;
    }
    ready(&machines.all, 2).await;
    assert_eq!((clusters(&machines.all), before.len()), (before, 2));
    // A node that is alone has no cluster to lose, so it joins the cluster of its seed.
    drop((founders, second, fourth));
    for m in &machines.all[..2] {
        std::fs::remove_dir_all(m.dir.join("data")).expect("storage");
    }
    let _first = start(a, "");
    let lone = start(b, "");
    ready(&machines.all[..2], 1).await;
    drop(lone);
    let _joins = start(b, "--join=koios-1");
    ready(&machines.all[..2], 2).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn who_waits_for_its_seed_says_so() {
    let machines = Machines::start(2, Network::NoWayOut);
    let _waits = start(&machines.all[1], "--join=koios-1");
    until("the reason", TIMEOUT, || async {
        let why = machines.all[1].api().ready().await.expect_err("it must not begin alone");
        if why.contains("waits for its seed koios-1") { Ok(()) } else { Err(why) }
    })
    .await;
    let _seed = start(&machines.all[0], "");
    ready(&machines.all, 2).await;
}
