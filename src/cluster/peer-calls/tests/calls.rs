//! Typed calls over gRPC.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream;
use koios_cluster::{KeyRing, Liveness, Member, NodeRecord, Reachability};
use koios_model::SystemClock;
use koios_peer_calls::{
    Addressee, CallError, CallRefusal, CallStreams, PeerCalls, PeerClients, PeerService, QueryService,
    Replies, WithData,
};
use koios_proto::peer as pb;
use koios_scheduler::request_admission::RequestAdmission;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Status, Streaming};

const TIMEOUT: Duration = Duration::from_secs(10);

koios_peer_calls::peer_call! {
    Halve = Read("vote", u32) -> u32;
    HalveText = Read("vote", String) -> u32;
    HalveToText = Read("vote", u32) -> String;
    Part = Action("part", WithData<usize>) -> ();
    Count = Action("count", usize) -> usize;
    Repeat = Query("repeat", usize) -> String;
    Hang = Query("hang", ()) -> ();
}

struct NoQueries;

#[tonic::async_trait]
impl QueryService for NoQueries {
    async fn select(&self, _: Request<pb::SelectRequest>) -> Result<Replies<pb::SelectReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn evaluate_heads(
        &self,
        _: Request<Streaming<pb::HeadsRequest>>,
    ) -> Result<Replies<pb::HeadsReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn labels(&self, _: Request<pb::LabelsRequest>) -> Result<pb::LabelsReply, Status> {
        Err(Status::unimplemented(""))
    }
}

fn handlers() -> PeerCalls {
    let calls = PeerCalls::default();
    calls.register_blocking::<Halve>(|number| match number {
        0 => Err(CallRefusal::NoAnswer),
        1 => Err(CallRefusal::failed("it is odd")),
        3 => panic!("the handler fails"),
        _ => Ok(number / 2),
    });
    calls.register::<Part, _>(|part| async move {
        if part.header == part.data.len() { Ok(()) } else { Err(CallRefusal::failed("wrong length")) }
    });
    calls.register_stream::<Count, _>(|mut count, mut frames| async move {
        while let Some(frame) = frames.next().await? {
            count += frame.len();
        }
        Ok(count)
    });
    calls
}

/// Serves `calls` on a free port of this machine.
fn serve(calls: PeerCalls) -> (PeerClients, Member) {
    let clock = SystemClock::shared();
    let ring = Arc::new(KeyRing::new("test", &[]));
    let service = PeerService {
        addressee: Addressee { node: "b".to_owned(), generation: 1 },
        ring: ring.clone(),
        clock: clock.clone(),
        queries: Arc::new(NoQueries),
        calls,
        replica_writer: None,
        writes: RequestAdmission::new(1, 1, clock.clone()),
    };
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let rpc = incoming.local_addr().unwrap();
    tokio::spawn(Server::builder().add_service(service.into_server()).serve_with_incoming(incoming));
    let record = NodeRecord::new("z", rpc, rpc);
    let member = Member { name: "b".into(), generation: 1, gossip: rpc, liveness: Liveness::Alive, record };
    (PeerClients::new(ring, clock.clone(), Arc::new(Reachability::new(clock))), member)
}

#[tokio::test]
async fn a_caller_can_tell_failures_apart() {
    let (peers, b) = serve(handlers());
    assert_eq!(peers.call::<Halve>(&b, &8, TIMEOUT).await, Ok(4));
    assert!(matches!(peers.call::<Halve>(&b, &0, TIMEOUT).await, Err(CallError::Unknown(_))));
    assert_eq!(peers.call::<Halve>(&b, &1, TIMEOUT).await, Err(CallError::Refused("b: it is odd".into())));
    assert!(matches!(peers.call::<Halve>(&b, &3, TIMEOUT).await, Err(CallError::Unreachable(_))));
    assert!(matches!(peers.call::<HalveToText>(&b, &8, TIMEOUT).await, Err(CallError::Malformed(_))));
    let invalid = peers.call::<HalveText>(&b, &"8".to_owned(), TIMEOUT).await;
    assert!(matches!(invalid, Err(CallError::Refused(why)) if why.starts_with("b: invalid request: ")));
}

fn streams(calls: PeerCalls) -> (CallStreams, Member) {
    let (peers, b) = serve(calls);
    (CallStreams::new(Arc::new(peers), SystemClock::shared(), tokio::runtime::Handle::current()), b)
}

#[tokio::test]
async fn batched_calls_get_their_own_responses_or_none() {
    let calls = handlers();
    calls.register::<Repeat, _>(|count| async move { Ok("x".repeat(count)) });
    let (streams, b) = streams(calls);
    // The first stream ends with its batch, and the next one stays open.
    for _ in 0..3 {
        let halves = join_all((0..100).map(|n| {
            let (streams, b) = (&streams, &b);
            async move { streams.call::<Halve>(b, &(2 * n), TIMEOUT).await }
        }));
        assert_eq!(halves.await, Vec::from_iter((0..100).map(|n| Ok((n > 0).then_some(n)))));
    }
    assert_eq!(streams.call::<Repeat>(&b, &2, TIMEOUT).await, Ok(Some("xx".to_owned())));
    assert_eq!(streams.call::<Repeat>(&b, &(1 << 20), TIMEOUT).await, Ok(None), "too large");
    assert_eq!(streams.call::<Hang>(&b, &(), TIMEOUT).await, Ok(None), "unknown");
}

#[tokio::test]
async fn a_batched_call_that_hangs_holds_up_no_other_and_ends_with_its_caller() {
    let (calls, (started, mut running)) = (handlers(), tokio::sync::mpsc::channel(1));
    calls.register::<Hang, _>(move |()| {
        let started = started.clone();
        async move {
            let (_alive, ended) = tokio::sync::oneshot::channel::<()>();
            started.send(ended).await.unwrap();
            std::future::pending().await
        }
    });
    let (streams, b) = streams(calls);
    for _ in 0..3 {
        let others = async {
            let ended = running.recv().await.unwrap();
            assert_eq!(streams.call::<Halve>(&b, &8, TIMEOUT).await, Ok(Some(4)));
            Some(ended)
        };
        let ended = tokio::select! {
            response = streams.call::<Hang>(&b, &(), TIMEOUT) => panic!("{response:?}"),
            Some(ended) = others => ended,
        };
        assert!(tokio::time::timeout(TIMEOUT, ended).await.expect("the handler is dropped").is_err());
    }
    let late = streams.call::<Hang>(&b, &(), Duration::from_millis(1)).await;
    assert!(matches!(late, Err(CallError::Late(_))), "{late:?}");
}

#[tokio::test]
async fn frames_follow_the_request_of_a_stream() {
    let frames = || stream::iter([vec![0; 3], vec![0; 1 << 20]]);
    let (peers, b) = serve(handlers());
    assert_eq!(peers.stream::<Count, _>(&b, &1, frames(), TIMEOUT).await, Ok(4 + (1 << 20)));
    let (peers, b) = serve(PeerCalls::default());
    assert!(matches!(peers.stream::<Count, _>(&b, &1, frames(), TIMEOUT).await, Err(CallError::Unknown(_))));
}

#[tokio::test]
async fn data_follows_its_header_unchanged() {
    let (peers, b) = serve(handlers());
    let part = |header| WithData { header, data: b"a\nb".to_vec() };
    assert_eq!(peers.call::<Part>(&b, &part(3), TIMEOUT).await, Ok(()));
    assert!(matches!(peers.call::<Part>(&b, &part(2), TIMEOUT).await, Err(CallError::Refused(_))));
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Round(usize);

impl koios_peer_calls::Report for Round {
    const NAME: &'static str = "round";
}

#[tokio::test]
async fn reports_reach_twelve_nodes_with_two_calls_a_second_from_each() {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    let (answered, clock) = (Arc::new(AtomicU64::new(0)), SystemClock::shared());
    let nodes = Vec::from_iter((0..12).map(|n| {
        let (calls, answered) = (PeerCalls::default(), answered.clone());
        koios_peer_calls::health_calls::register(&calls, move || {
            answered.fetch_add(1, Relaxed);
            koios_cluster::HealthReport::default()
        });
        let (peers, member) = serve(calls.clone());
        (Arc::new(peers.with_handlers(&calls)), Member { name: format!("n{n}"), ..member })
    }));
    let _views = Vec::from_iter(nodes.iter().map(|(peers, me)| {
        let view = koios_test_members::view_of(&me.name, nodes.iter().map(|(_, m)| m.clone()));
        let (sender, views) = tokio::sync::watch::channel(Arc::new(view));
        koios_peer_calls::health_calls::start(&koios_runtime::Tasks::current(), peers.clone(), views);
        sender
    }));
    let spread = async |round: usize| {
        nodes.iter().for_each(|(peers, _)| peers.reports().publish(Some(&Round(round))));
        let has_all =
            |peers: &PeerClients| nodes.iter().all(|(_, m)| peers.reports().get(m) == Some(Round(round)));
        let everywhere = async {
            while !nodes.iter().all(|(peers, _)| has_all(peers)) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(6 * TIMEOUT, everywhere).await.expect("every node has the reports of all");
    };
    // At first each node calls all others.
    spread(0).await;
    spread(1).await;
    let (before, begun_ns) = (answered.load(Relaxed), clock.mono_ns());
    spread(2).await;
    spread(3).await;
    let (calls, turns) = (answered.load(Relaxed) - before, (clock.mono_ns() - begun_ns) / 500_000_000);
    assert!(calls <= 12 * (turns + 4), "{calls} calls in {turns} turns");
}
