//! Membership over real gossip services on loopback.

use std::net::SocketAddr;
use std::sync::Arc;

use koios_cluster::gossip::gossip_keys::{NodeRecord, TimeRange};
use koios_cluster::{Gossip, GossipOptions, KeyRing, NodeRole};
use koios_heads::HeadViews;
use koios_ledger::{Event, Scope, SharedLedger};
use koios_model::{ManualClock, SystemClock};
use koios_node_storage::CatalogueHandle;
use tokio::sync::watch;

use super::*;
use crate::store::catalogue::CatalogueActor;

const TIMEOUT: Duration = Duration::from_secs(30);
const NOW_MS: i64 = 1_700_000_000_000;

/// An address that was free for UDP a moment ago.
fn free_address() -> SocketAddr {
    std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

pub(crate) async fn gossip(
    dir: &std::path::Path,
    node: &str,
    state: NodeState,
    seeds: &[SocketAddr],
) -> Arc<Gossip> {
    let listen = free_address();
    let options = GossipOptions {
        node: node.into(),
        listen,
        advertise: listen,
        seeds: seeds.to_vec(),
        // A peer counts as dead after six intervals, and a busy machine may stall the test.
        interval: Duration::from_millis(400),
        phi: 8.0,
        dead_grace: Duration::from_secs(600),
        ring: Arc::new(KeyRing::new("test", &["0123456789abcdef".to_owned()])),
        state_dir: dir.join(node),
        clock: SystemClock::shared(),
        generation: 1,
        tasks: koios_runtime::Tasks::current(),
        packet_drop: None,
    };
    let record = NodeRecord { state, ..NodeRecord::new("z", listen, listen) };
    Arc::new(Gossip::start(options, record).await.unwrap())
}

fn setup(dir: &std::path::Path, gossip: &Arc<Gossip>) -> MembershipSetup {
    MembershipSetup {
        gossip: gossip.clone(),
        heads: Arc::new(HeadViews::new(1)),
        catalogue: CatalogueHandle::new(CatalogueActor::mailbox()),
        ledger: SharedLedger::open(dir, 0),
        longest_retention_ms: Arc::new(|| i64::MAX),
        replicas: 2,
        ownership_view: watch::channel(gossip.view()).0,
        warmup_state: Arc::default(),
        settled_ns: 0,
        failures: Arc::default(),
        load: Arc::new(|| None),
        clock: ManualClock::at(NOW_MS),
    }
}

/// The record that a node publishes when it becomes ready, after it has seen `peers` other ready nodes.
async fn first_words_when_ready(peers: usize) -> NodeRecord {
    let dir = tempfile::tempdir().unwrap();
    let mut others = Vec::new();
    let mut seeds = Vec::new();
    for n in 0..peers {
        let other = gossip(dir.path(), &format!("other{n}"), NodeState::Ready, &seeds).await;
        let seen = other.subscribe().wait_for(|v| v.local_member().is_some()).await.unwrap().clone();
        seeds.push(seen.local_member().unwrap().gossip);
        others.push(other);
    }
    let own = gossip(dir.path(), "me", NodeState::Joining, &seeds).await;
    let mut views = own.subscribe();
    let met =
        views.wait_for(|v| v.local_member().is_some() && v.ready_members(NodeRole::Scrape).len() == peers);
    tokio::time::timeout(TIMEOUT, met).await.expect("peers in time").unwrap();
    let runtime = crate::testing::runtime(SystemClock::shared());
    let mailbox = Membership::start(&runtime, setup(dir.path(), &own));
    mailbox.ask(SetState(NodeState::Ready), TIMEOUT).await.unwrap();
    // Before the next regular update, which follows after 500 ms.
    own.record()
}

#[actix::test]
async fn what_a_node_alone_holds_is_said_with_its_readiness() {
    let alone = first_words_when_ready(0).await;
    assert_eq!(alone.state, NodeState::Ready);
    let since = NOW_MS - koios_ledger::FAILURE_DETECTION_MS;
    assert_eq!(alone.head.unreplicated, [TimeRange { from: since, until: i64::MAX }]);
    assert_eq!(alone.head.zone_unreplicated, alone.head.unreplicated);
}

#[actix::test]
async fn a_ready_peer_counts_before_the_own_readiness_is_seen() {
    let second = first_words_when_ready(1).await;
    assert_eq!((second.state, &second.head.unreplicated[..]), (NodeState::Ready, &[][..]));
}

#[actix::test]
async fn a_range_before_the_head_stays_until_the_bucket_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let own = gossip(dir.path(), "me", NodeState::Starting, &[]).await;
    let (setup, runtime) = (setup(dir.path(), &own), crate::testing::runtime(SystemClock::shared()));
    setup.ledger.apply(Event::Declared(Scope::Node, TimeRange { from: 1, until: 2 }));
    Membership::start(&runtime, setup).ask(SetState(NodeState::Joining), TIMEOUT).await.unwrap();
    assert_eq!(own.record().head.unreplicated, [TimeRange { from: 1, until: 2 }]);
}

#[actix::test]
async fn what_is_added_meanwhile_is_said_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let gossip = gossip(dir.path(), "me", NodeState::Ready, &[]).await;
    let ledger = SharedLedger::open(dir.path(), 0);
    ledger.apply(Event::Declared(Scope::Node, TimeRange { from: 1, until: 2 }));
    ledger.apply(Event::Declared(Scope::Zone, TimeRange { from: 3, until: 4 }));
    ledger.publish(&gossip);
    let head = gossip.record().head;
    assert_eq!(head.unreplicated, [TimeRange { from: 1, until: 2 }]);
    assert_eq!(head.zone_unreplicated, [TimeRange { from: 3, until: 4 }]);
}
