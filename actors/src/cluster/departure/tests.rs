//! The departure actor over real gossip services on loopback.

use std::sync::Arc;
use std::time::Duration;

use koios_block_copies::departure::{DepartureSetup, VoteCall};
use koios_block_copies::{PlacementSetup, SecondCopies};
use koios_cluster::{Gossip, KeyRing, NodeState, Reachability};
use koios_model::SystemClock;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_placement::stop_permission::{VoteIntent, VoteRequest};

use super::{DepartureHandle, NAME, RESPONSE_TIMEOUT};
use crate::actix_ext::NodeRuntime;
use crate::cluster::membership::tests::gossip;

async fn setup(dir: &std::path::Path, gossip: Arc<Gossip>, runtime: &NodeRuntime) -> DepartureSetup {
    let clock = &runtime.clock;
    let reachability = Arc::new(Reachability::new(clock.clone()));
    let storage = crate::testing::with_head(crate::testing::storage(runtime, dir).await.into());
    DepartureSetup {
        gossip: gossip.clone(),
        peers: Arc::new(PeerClients::new(Arc::new(KeyRing::new("test", &[])), clock.clone(), reachability)),
        generation: 1,
        stops: Arc::default(),
        local: None,
        copies: SecondCopies {
            placement: PlacementSetup {
                storage: storage.clone(),
                out_dir: dir.join("copies"),
                connect: Arc::new(|_| unreachable!("nothing is copied")),
                stats: Arc::default(),
            },
            gossip,
            reports: PeerCalls::default().reports().clone(),
            problems: Arc::default(),
            scrape_late_ms: Arc::new(|| 0),
            shares: true,
        },
        storage,
        warmup_state: Arc::default(),
    }
}

#[actix::test]
#[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
async fn a_vote_outlives_a_restart_of_the_actor() {
    let dir = tempfile::tempdir().unwrap();
    let gossip = gossip(dir.path(), "me", NodeState::Ready, &[]).await;
    gossip.subscribe().wait_for(|view| view.local_member().is_some()).await.unwrap();
    let runtime = crate::testing::runtime(SystemClock::shared());
    let calls = PeerCalls::default();
    DepartureHandle::start(setup(dir.path(), gossip, &runtime).await, &runtime).register(&calls);
    let request = |node: &str, wish| VoteRequest { node: node.to_owned(), generation: 1, round: 1, wish };
    assert_eq!(calls.call::<VoteCall>(&request("me", VoteIntent::Keep)).await.unwrap().holder, "me");

    runtime.tasks.request_panic(NAME);
    let restarted = async {
        while runtime.tasks.statuses().iter().all(|status| status.restarts == 0) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, restarted).await.unwrap();
    assert_eq!(calls.call::<VoteCall>(&request("other", VoteIntent::Vote)).await.unwrap().holder, "me");
    runtime.stop_actors();
    runtime.arbiters.stop();
}
