//! A peer that gossip calls alive and that does not answer health calls: asked last, owner of what it owned, waited for by
//! nobody, and back with its first answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, KeyRing, Member, Reachability};
use koios_model::BlockId;
use koios_model::clock::SystemClock;
use koios_peer_calls::Binary;
use koios_peer_calls::CallError;
use koios_peer_calls::api_calls::CleanTombstones;
use koios_peer_calls::health_calls;
use koios_peer_calls::{Addressee, PeerCalls, PeerClients, PeerService};
use koios_placement::scrape_handover::slot_owners;
use koios_query::coordinator::fragment_plan::block_candidates;
use koios_runtime::Tasks;
use koios_scheduler::request_admission::RequestAdmission;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use crate::nodes::{self, NoPushdown};

const TIMEOUT: Duration = Duration::from_millis(400);

fn member(name: &str, rpc: SocketAddr) -> Member {
    nodes::member(name, name, rpc)
}

fn view(members: &[Member]) -> ClusterView {
    let members = members.iter().map(|m| (m.name.clone(), Arc::new(m.clone()))).collect();
    ClusterView { seq: 1, me: "a".into(), cluster: "test".into(), members, ..ClusterView::default() }
}

koios_peer_calls::peer_call! {
    Members = Read("members", ()) -> Binary;
}

/// Has `peers` find out about everybody in `view`, until the sender is dropped.
fn calls(peers: &Arc<PeerClients>, view: &ClusterView) -> watch::Sender<Arc<ClusterView>> {
    let (views, seen) = watch::channel(Arc::new(view.clone()));
    health_calls::start(&Tasks::current(), peers.clone(), seen);
    views
}

async fn within<T>(what: &str, limit: Duration, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| panic!("{what} within {limit:?}"))
}

#[tokio::test]
async fn who_does_not_answer_health_calls_is_asked_last_and_keeps_what_it_owns() {
    let clock = SystemClock::shared();
    let reach = Arc::new(Reachability::new(clock.clone()));
    let peers = Arc::new(PeerClients::new(Arc::new(KeyRing::new("test", &[])), clock.clone(), reach.clone()));
    // Takes connections and stays silent, as a node behind a broken path or with a full disk does.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = member("silent", mute.local_addr().unwrap());
    let well = member("well", serve(None).await);
    let view = view(&[silent.clone(), well.clone()]);
    let key = (0..).find(|k| slot_owners(&view, *k, 1)[0].name == "silent").unwrap();
    let ejected = |m: &Member| reach.is_ejected(&m.name, m.generation);
    let best = |id| block_candidates(&view, id, "B", &ejected)[0].name.clone();
    let block = (0..1_000).map(|i| BlockId::from_parts(i, 1)).find(|id| best(*id) == "silent").unwrap();
    let hash = view.ring_hash();

    let answer = peers.call::<Members>(&silent, &(), TIMEOUT).await;
    assert!(matches!(answer, Err(CallError::Late(_))), "{answer:?}");
    assert_eq!(best(block), "silent", "what becomes of a request ejects nobody");
    let _views = calls(&peers, &view);
    let waiting = peers.call::<Members>(&silent, &(), Duration::from_secs(60));
    let answer = within("who waits is released", Duration::from_secs(10), waiting).await;
    assert!(
        matches!(&answer, Err(CallError::Unreachable(why)) if why.contains("health calls")),
        "{answer:?}"
    );
    assert!(!ejected(&well) && best(block) == "well");
    let both = block_candidates(&view, block, "B", &ejected);
    assert_eq!(both.len(), 2, "and the silent one still last");
    assert_eq!(slot_owners(&view, key, 1)[0].name, "silent", "whether it scrapes, gossip decides");
    assert_eq!(view.ring_hash(), hash);
    let restarted = Member { generation: 2, ..silent.clone() };
    assert!(!ejected(&restarted), "another process may be well");
}

/// A peer that answers `Members`, on a free port or on the given one.
async fn serve(addr: Option<SocketAddr>) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind(addr.unwrap_or(([127, 0, 0, 1], 0).into())).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let (calls, clock) = (PeerCalls::default(), SystemClock::shared());
    calls.register_blocking::<Members>(|()| Ok(Binary(b"[]".to_vec())));
    let service = PeerService {
        addressee: Addressee { node: "b".to_owned(), generation: 1 },
        ring: Arc::new(KeyRing::new("test", &[])),
        clock: clock.clone(),
        queries: Arc::new(NoPushdown(None)),
        calls,
        replica_writer: None,
        writes: RequestAdmission::new(1, 1, clock),
    };
    let server = tonic::transport::Server::builder().add_service(service.into_server());
    tokio::spawn(server.serve_with_incoming(incoming));
    addr
}

#[tokio::test]
async fn an_answer_brings_a_peer_back_at_once() {
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let clock = SystemClock::shared();
    let reach = Arc::new(Reachability::new(clock.clone()));
    let peers = Arc::new(PeerClients::new(Arc::new(KeyRing::new("test", &[])), clock, reach.clone()));
    let b = member("b", free);
    let _views = calls(&peers, &view(std::slice::from_ref(&b)));
    within("a refused connection ejects", Duration::from_secs(5), reach.until_ejected("b", 1)).await;
    serve(Some(free)).await;
    let back = async {
        while reach.is_ejected("b", 1) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within("it is back", Duration::from_secs(5), back).await;
    assert_eq!(peers.call::<Members>(&b, &(), Duration::from_secs(5)).await, Ok(Binary(b"[]".to_vec())));
    let refused = peers.call::<CleanTombstones>(&b, &(), Duration::from_secs(5)).await;
    assert!(matches!(refused, Err(CallError::Unknown(_))), "{refused:?}");
}

/// An address whose first connection is closed at the first request, as HTTP/2 servers do when other requests on it
/// annoyed them. Later ones lead to `server`.
async fn closes_the_first(server: SocketAddr) -> SocketAddr {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 11];
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut first, _) = listener.accept().await.unwrap();
        first.write_all(&SETTINGS).await.unwrap();
        let _ = first.read(&mut [0; 4096]).await;
        first.write_all(&GOAWAY).await.unwrap();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = tokio::net::TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    addr
}

#[tokio::test]
async fn a_request_survives_the_end_of_its_connection() {
    let clock = SystemClock::shared();
    let reach = Arc::new(Reachability::new(clock.clone()));
    let peers = PeerClients::new(Arc::new(KeyRing::new("test", &[])), clock, reach);
    let b = member("b", closes_the_first(serve(None).await).await);
    assert_eq!(peers.call::<Members>(&b, &(), Duration::from_secs(5)).await, Ok(Binary(b"[]".to_vec())));
}
