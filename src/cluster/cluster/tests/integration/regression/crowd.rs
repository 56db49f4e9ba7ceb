//! More identities than a message can carry, as many restarts in a row cause them, and the cost of a change in a big
//! cluster.

use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatHandle, ChitchatId, DeletionStatus, NodeState, ProtocolVersion, VersionedValue};
use koios_cluster::gossip::IDS_BYTES_MAX;
use koios_cluster::{Gossip, GossipOptions};

use super::hostile::{bare, pairs, sealed};
use crate::support::{TIMEOUT, TestNetwork, Watch, free_address, ready, record, until, within};

const INTERVAL: Duration = Duration::from_millis(100);

/// A member that knows `count` nodes which are gone.
async fn flood(turn: usize, count: usize, seed: SocketAddr) -> ChitchatHandle {
    let flooder = bare(&format!("flooder-{turn}"), (1, seed), ProtocolVersion::V1, &sealed(), pairs()).await;
    flooder
        .with_chitchat(|c| {
            for i in 0..count {
                let port = 1 + (i % 60_000) as u16;
                let id = ChitchatId::new(format!("zombie-{turn}-{i:05}"), 1, ([10, 0, 0, 1], port).into());
                let none = std::iter::empty::<(String, VersionedValue)>();
                c.reset_node_state_if_update(&id, none, 1, 0);
            }
        })
        .await;
    flooder
}

async fn pair(support: &TestNetwork) -> (Gossip, Gossip, SocketAddr) {
    let (a, seed) = support.node("a", 1, &[]).await;
    let options = GossipOptions { seeds: vec![seed], ..support.options("b", free_address(), 1) };
    let b = Gossip::start(options, record("z")).await.unwrap();
    until(&a, "a and b", |v| ready(v) == 2).await;
    (a, b, seed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twelve_hundred_identities_are_borne() {
    let support = TestNetwork::new(INTERVAL);
    let (a, b, seed) = pair(&support).await;
    let flooder = flood(0, 1_200, seed).await;
    for g in [&a, &b] {
        let knows = || {
            if g.health().identity_count() > 1_200 {
                Ok(())
            } else {
                Err(g.health().identity_count().to_string())
            }
        };
        within("all are known", TIMEOUT, knows).await;
    }
    assert!(a.health().identity_bytes() < IDS_BYTES_MAX * 3 / 4, "{}", a.health().identity_bytes());
    b.update_record(|r| r.weight = 5);
    until(&a, "what b says among them", |v| v.members["b"].record.weight == 5 && v.members["b"].is_ready())
        .await;
    assert!(a.view().members.len() <= 3, "who never lived is no member");
    assert_eq!((a.health().generation(), a.health().task_restarts()), (1, 0), "no reason to start afresh");
    drop(flooder);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_thirty_three_hundred_identities_the_dead_are_forgotten_sooner() {
    let mut support = TestNetwork::new(INTERVAL);
    support.grace = Duration::from_secs(30);
    let (a, b, seed) = pair(&support).await;
    let mut most = 0;
    for turn in 0..3 {
        let flooder = flood(turn, 1_100, seed).await;
        let enough = || {
            most = most.max(a.health().identity_count());
            let all = a.health().identity_count() >= 1_100 * (turn as u64 + 1);
            if all || a.health().generation() > 1 {
                Ok(())
            } else {
                Err(a.health().identity_count().to_string())
            }
        };
        within("they are known, or already too many", TIMEOUT, enough).await;
        drop(flooder);
    }
    within("gossip goes on with a short memory", TIMEOUT, || {
        if a.health().generation() > 1 { Ok(()) } else { Err(format!("{} ids", a.health().identity_count())) }
    })
    .await;
    for g in [&a, &b] {
        let few = || {
            if g.health().identity_count() < 100 {
                Ok(())
            } else {
                Err(g.health().identity_count().to_string())
            }
        };
        within("the dead are forgotten", TIMEOUT, few).await;
        until(g, "a and b", |v| ready(v) == 2).await;
    }
    println!("at most {most} identities were known");
    assert_eq!(a.health().task_restarts() + b.health().task_restarts(), 0, "no task ended by itself");
    assert!(a.view().members["b"].generation == 1, "for peers it is the same process");
}

/// When anything changed, the engine copies the state of every living node for its watchers, once per round.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_thousand_states_is_cheap_enough_for_every_round() {
    let node = bare("n", (1, free_address()), ProtocolVersion::V1, &sealed(), pairs()).await;
    let (nodes, bytes, took) = node
        .with_chitchat(|c| {
            for i in 0..1_000u64 {
                let id = ChitchatId::new(format!("node-{i:04}"), 1, ([10, 0, 0, 1], 1).into());
                let value = |k: String, value: String, version| {
                    (k, VersionedValue { value, version, status: DeletionStatus::Set })
                };
                let full = (0..8).map(|k| value(format!("k{k}"), "x".repeat(200), k + 1));
                c.reset_node_state_if_update(&id, full, 8, 0);
            }
            let start = Watch::start();
            let copy: Vec<(ChitchatId, NodeState)> =
                c.node_states().iter().map(|(id, s)| (id.clone(), s.clone())).collect();
            let took = start.elapsed();
            let size = |s: &NodeState| s.key_values().map(|(k, v)| k.len() + v.len()).sum::<usize>();
            (copy.len(), copy.iter().map(|(_, s)| size(s)).sum::<usize>(), took)
        })
        .await;
    println!("a copy of {nodes} states with {bytes} bytes took {took:?}");
    assert!(nodes > 1_000 && bytes > 1_600_000);
    assert!(took < Duration::from_millis(250), "a quarter of a second of every second: {took:?}");
}

/// The number of keys that a member knows of an identity.
async fn keys_of(member: &ChitchatHandle, name: &str, generation: u64) -> Option<usize> {
    let is_meant = |id: &ChitchatId| &*id.node_id == name && id.generation_id == generation;
    let count = |state: &NodeState| state.key_values().count();
    member.with_chitchat(|c| c.node_states().values().find(|s| is_meant(s.chitchat_id())).map(count)).await
}

async fn until_keys(member: &ChitchatHandle, name: &str, generation: u64, ok: fn(usize) -> bool) -> bool {
    for _ in 0..20 {
        if keys_of(member, name, generation).await.is_some_and(ok) {
            return true;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_is_not_sent_the_keys_of_replaced_processes() {
    let support = TestNetwork::new(INTERVAL);
    let (a, b, seed) = pair(&support).await;
    drop(b);
    let (_b, _) = support.node("b", 2, &[seed]).await;
    until(&a, "b again", |v| v.members["b"].generation == 2 && ready(v) == 2).await;
    let began = Watch::start();
    for turn in 0.. {
        let new = bare(&format!("new-{turn}"), (1, seed), ProtocolVersion::V1, &sealed(), Vec::new()).await;
        let knows_b = until_keys(&new, "b", 2, |keys| keys > 0).await;
        let of_replaced = keys_of(&new, "b", 1).await;
        new.shutdown().await.unwrap();
        if knows_b && of_replaced == Some(0) {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "it still gets {of_replaced:?} keys");
    }
    assert!(a.view().members["b"].is_ready());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_living_node_whose_keys_a_peer_has_dropped_writes_them_again() {
    let support = TestNetwork::new(INTERVAL);
    let (_a, seed) = support.node("a", 1, &[]).await;
    let peer = bare("peer", (1, seed), ProtocolVersion::V1, &sealed(), pairs()).await;
    let (id, began) = (ChitchatId::new("a", 1, seed), Watch::start());
    for drops_them in [true, false] {
        while !until_keys(&peer, "a", 1, |keys| keys > pairs().len()).await {
            assert!(began.elapsed() < TIMEOUT, "only {:?} keys", keys_of(&peer, "a", 1).await);
        }
        if drops_them {
            peer.with_chitchat(|c| c.reset_node_state_if_update(&id, std::iter::empty(), 1 << 32, 0)).await;
        }
    }
}
