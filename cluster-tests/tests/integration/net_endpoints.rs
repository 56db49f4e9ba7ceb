//! Endpoints on several machines behind one name.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::netns::{Machines, Network};
use koios_cluster_tests::push::{Push, ms, named};
use koios_cluster_tests::until;

const TIMEOUT: Duration = Duration::from_secs(40);
/// Without a pushdown a node is asked as an endpoint of Thanos is.
const MEMBER: &str = "scrape_configs: []\nkoios: {query: {push_down: false}}\n";

#[tokio::test]
#[ignore = "needs root"]
async fn results_are_complete_while_one_member_of_a_group_answers() {
    let machines = Machines::start(3, Network::NoWayOut);
    let (querier, members) = machines.all.split_first().unwrap();
    let (mut running, samples) = (Vec::new(), [(ms() - 600_000, 7.0), (ms(), 7.0)]);
    for member in members {
        std::fs::write(member.dir.join("prometheus.yml"), MEMBER).unwrap();
        running.push(member.run("./target/release/koios"));
        until("a member", TIMEOUT, || async { member.api().all_ready(1).await }).await;
        let sent = Push::v1(vec![named("m", &samples)]).to((member.ip, 9090).into()).await.unwrap();
        assert_eq!(sent.status, 204);
    }
    querier.knows(&Vec::from_iter(members.iter().map(|member| ("stores".to_owned(), member.ip))));
    let _querier = querier.run("./target/release/koios --endpoint-group=stores:10901");
    let api = querier.api();
    let shows = async |words: &str| {
        let page = api.data("/api/v1/cluster", &[]).await?.to_string();
        if page.contains(words) { Ok(()) } else { Err(page) }
    };
    let is_complete = async || {
        assert_eq!(api.number("sum(m)", now()).await, Ok(7.0));
        assert_eq!(api.data("/api/v1/rules", &[]).await.err(), None);
    };
    until("the group", TIMEOUT, || api.number("sum(m)", now())).await;
    running.pop();
    is_complete().await;
    until("a check has failed", TIMEOUT, || shows("its replica answers")).await;
    is_complete().await;
    running.pop();
    assert!(api.number("sum(m)", now()).await.unwrap_err().contains("does not respond"));
}
