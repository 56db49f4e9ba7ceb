//! The handshake: a short exchange over TCP on the cluster port that tells a joining node whether it fits, and if not,
//! why.
//!
//! Gossip frames that do not fit are dropped silently, for security. The handshake gives a clear answer instead: which
//! node this is, which cluster, whether a secret is needed, and whether it is the same one. Each side proves the secret
//! over the other's nonce; the secret itself is never sent. The response also says where another node with the caller's
//! name was seen (`duplicate_name`) and the responder's cluster membership (`cluster_id`). If the caller names the
//! addresses that it advertises, the response says whether they can be reached from here. A caller that is not admitted
//! learns only the names of node and cluster, and why. Bounds: one line of 512 bytes each way, 3 s, 32 callers at a time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_model::format::hex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::error::{JoinProblem, machines_need_secret, set_secret};
use crate::gossip::dual_stack::canonical;
use crate::gossip::key_ring::KeyRing;
use crate::join::cluster_id::Membership;
use crate::join::identity::check_name;
use crate::join::received_calls::{Callers, ReceivedCall};
use crate::view::events::{EventDetails, EventKind};

/// Maximum length of a line in either direction, in bytes.
pub const LINE_BYTES_MAX: u64 = 512;
/// Time limit of one exchange.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for an address of the caller to answer.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1_500);
const CALLERS_MAX: usize = 32;

/// The node that starts a handshake.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// Its name.
    pub node: String,
    /// Generation of its process.
    pub generation: u64,
    /// Whether it calls because its seed list contains the other node.
    pub by_seed: bool,
    /// Its advertised cluster and gRPC addresses, if they are to be tested.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
}

impl Caller {
    /// A caller without addresses to test.
    pub fn new(node: &str, generation: u64) -> Self {
        Self { node: node.to_owned(), generation, ..Self::default() }
    }
}

/// What the caller sends.
#[derive(Serialize, Deserialize)]
struct HandshakeRequest {
    koios: u32,
    nonce: String,
    #[serde(default)]
    node: String,
    #[serde(default)]
    generation: u64,
    #[serde(default)]
    by_seed: bool,
    #[serde(default)]
    membership: Membership,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    addresses: Option<(SocketAddr, SocketAddr)>,
    /// Proof of the cluster's secret, over the other fields.
    #[serde(default)]
    proof: String,
}

impl HandshakeRequest {
    fn signed(caller: &Caller, nonce: &str, keys: &KeyRing) -> Self {
        let mut request = Self {
            koios: 1,
            nonce: nonce.to_owned(),
            node: caller.node.clone(),
            generation: caller.generation,
            by_seed: caller.by_seed,
            membership: keys.membership(),
            addresses: caller.addresses,
            proof: String::new(),
        };
        request.proof = keys.proof(&[b"caller", request.text().as_bytes()]);
        request
    }

    fn is_proven(&self, keys: &KeyRing) -> bool {
        keys.verify_proof(&[b"caller", self.text().as_bytes()], &self.proof)
    }

    fn text(&self) -> String {
        let (membership, addresses) = (&self.membership, &self.addresses);
        format!(
            "{} {} {} {} {membership:?} {addresses:?}",
            self.nonce, self.node, self.generation, self.by_seed
        )
    }
}

/// What the other node replies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HandshakeResponse {
    koios: u32,
    /// Node name.
    pub node: String,
    /// Cluster name.
    pub cluster: String,
    /// Whether the cluster requires a secret.
    pub secret: bool,
    /// Whether the caller is refused only because it is on another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    other_machine: bool,
    /// Generation of the node's process; 0 when it does not send it.
    #[serde(default)]
    pub generation: u64,
    /// Last known address of a node with the caller's name.
    #[serde(default, rename = "namesake")]
    pub name_holder: Option<SocketAddr>,
    /// Its cluster membership.
    #[serde(default)]
    pub membership: Membership,
    /// Whether the caller's addresses were tested.
    #[serde(default)]
    pub tried: bool,
    /// The caller's address that does not answer.
    #[serde(default)]
    pub unreached: Option<SocketAddr>,
    /// Its gRPC port, if it accepts only nodes with a certificate. Left out when addresses were tested, for lack of room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_port: Option<u16>,
    /// Its clock in Unix milliseconds, for `koios doctor`. Left out like `tls_port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub now: Option<i64>,
    proof: String,
}

/// Finds the last known address of a node by its name.
pub type NodeAddressLookup = Arc<dyn Fn(&str) -> Option<SocketAddr> + Send + Sync>;

/// The node that answers handshakes.
#[derive(Clone)]
pub struct Host {
    /// Its name.
    pub node: String,
    /// Generation of its process.
    pub generation: u64,
    /// Its cluster name and keys.
    pub ring: Arc<KeyRing>,
    /// Finds addresses of nodes that it knows.
    pub known: NodeAddressLookup,
    /// Records who called.
    pub callers: Arc<Callers>,
    /// Gives `HandshakeResponse::tls_port`.
    pub tls_port: Arc<dyn Fn() -> Option<u16> + Send + Sync>,
    /// Called for each caller that is refused, with an event unless there are too many.
    pub refused: Arc<dyn Fn(Option<EventDetails>) + Send + Sync>,
}

/// Answers handshakes until the task of the listener is dropped.
pub async fn serve(listener: TcpListener, host: Host) {
    let permits = Arc::new(Semaphore::new(CALLERS_MAX));
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let Ok(permit) = permits.clone().try_acquire_owned() else { continue };
        let host = host.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, respond(stream, canonical(from), &host)).await;
        });
    }
}

async fn respond(stream: TcpStream, from: SocketAddr, host: &Host) -> Option<()> {
    let here = canonical(stream.local_addr().ok()?);
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    BufReader::new(read.take(LINE_BYTES_MAX)).read_line(&mut line).await.ok()?;
    let request: HandshakeRequest = serde_json::from_str(&line).ok()?;
    let ring = &host.ring;
    let is_admitted = ring.admits(from.ip());
    // In a few seconds the secret alone decides, and the caller tries again.
    if !is_admitted && ring.has_secret() {
        return None;
    }
    let names = HandshakeResponse {
        koios: 1,
        node: host.node.clone(),
        cluster: ring.cluster().to_owned(),
        secret: ring.has_secret() || !is_admitted,
        other_machine: !is_admitted,
        ..HandshakeResponse::default()
    };
    let answer = if is_admitted && request.is_proven(ring) {
        let proof = ring.proof(&[b"doorbell", request.nonce.as_bytes(), host.node.as_bytes()]);
        HandshakeResponse { proof, ..admit(host, &request, here, names).await }
    } else {
        (host.refused)(host.callers.note_refusal(from.ip()).then(|| refusal(ring, &request, from, here)));
        names
    };
    let mut text = serde_json::to_string(&answer).ok()?;
    text.push('\n');
    write.write_all(text.as_bytes()).await.ok()
}

/// The response to a caller that has proved the key.
async fn admit(
    host: &Host,
    request: &HandshakeRequest,
    here: SocketAddr,
    names: HandshakeResponse,
) -> HandshakeResponse {
    let is_peer = request.node != host.node;
    let mut unreached = None;
    if is_peer {
        let (generation, membership, by_seed) = (request.generation, request.membership, request.by_seed);
        host.callers.note(&request.node, ReceivedCall { here: here.ip(), generation, membership, by_seed });
        if let Some((gossip, rpc)) = request.addresses {
            unreached = try_back(host, request, gossip, rpc).await;
        }
    }
    HandshakeResponse {
        generation: host.generation,
        name_holder: (host.known)(&request.node),
        membership: host.ring.membership(),
        tried: is_peer && request.addresses.is_some(),
        unreached,
        tls_port: (host.tls_port)().filter(|_| request.addresses.is_none()),
        now: request.addresses.is_none().then(|| host.callers.clock.now_ms()),
        ..names
    }
}

fn refusal(ring: &KeyRing, request: &HandshakeRequest, from: SocketAddr, here: SocketAddr) -> EventDetails {
    let why = if ring.is_random() {
        format!("this node has logins and no cluster secret. {}", set_secret(here))
    } else if !ring.admits(from.ip()) {
        machines_need_secret(here)
    } else if ring.has_secret() {
        let cluster = ring.cluster();
        format!(
            "it lacks the secret or the name of this cluster. Start it with the same file: koios \
             --cluster.name={cluster} --cluster.secret-file=secret --join={here}"
        )
    } else {
        "it has another cluster name, or a cluster secret that this node lacks".to_owned()
    };
    // The name is whatever the caller has sent.
    let name = if check_name("name", &request.node).is_ok() { &request.node } else { "a node" };
    let what = format!("{name} at {} may not join", from.ip());
    EventDetails { kind: EventKind::Refusal, node: from.ip().to_string(), what, why }
}

/// Connects to the caller's advertised addresses and returns the one that does not lead to the caller.
async fn try_back(
    host: &Host,
    request: &HandshakeRequest,
    gossip: SocketAddr,
    rpc: SocketAddr,
) -> Option<SocketAddr> {
    let me = Caller::new(&host.node, host.generation);
    let leads_there = async {
        let answer = Box::pin(handshake(gossip, "", &me, &host.ring)).await;
        answer.is_ok_and(|a| a.node == request.node && a.generation == request.generation)
    };
    let answers = |a: SocketAddr| TcpStream::connect(a);
    if !host.ring.admits(gossip.ip())
        || !tokio::time::timeout(CHECK_TIMEOUT, leads_there).await.unwrap_or(false)
    {
        return Some(gossip);
    }
    // The cluster port has proved that the caller owns this IP address. Never connect to another IP address because a
    // caller names it.
    let is_elsewhere = rpc.ip() != gossip.ip();
    let is_reached =
        is_elsewhere || tokio::time::timeout(CHECK_TIMEOUT, answers(rpc)).await.is_ok_and(|r| r.is_ok());
    (!is_reached).then_some(rpc)
}

/// Does a handshake with the node at `addr` and checks that the caller fits into its cluster.
///
/// # Errors
/// The step that failed, as a `JoinProblem`.
pub async fn handshake(
    addr: SocketAddr,
    seed: &str,
    caller: &Caller,
    keys: &KeyRing,
) -> Result<HandshakeResponse, JoinProblem> {
    let connect = |detail: String| JoinProblem::Connect { seed: seed.to_owned(), addr, detail };
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, TcpStream::connect(addr))
        .await
        .map_err(|_| connect("no answer within 3s".into()))?
        .map_err(|e| connect(e.to_string()))?;
    let mut nonce = [0u8; 16];
    aws_lc_rs::rand::fill(&mut nonce)
        .map_err(|_| connect("the operating system provides no random numbers".into()))?;
    let nonce = hex(&nonce);
    let stranger = |detail: &str| JoinProblem::NotKoios { addr, detail: detail.to_owned() };
    let line = tokio::time::timeout(
        HANDSHAKE_TIMEOUT,
        exchange(stream, HandshakeRequest::signed(caller, &nonce, keys)),
    )
    .await
    // A node that is paused or overloaded accepts connections too, and may answer later.
    .map_err(|_| connect("it accepts the connection, but does not respond within 3s".into()))?;
    let line = match line {
        Ok(line) if !line.is_empty() => line,
        Err(e) if e.kind() == std::io::ErrorKind::InvalidData => {
            return Err(stranger("it uses another protocol"));
        }
        // So does a node that has too many callers, or that stops.
        _ => return Err(connect("it closes the connection without a response, and may be busy".into())),
    };
    let answer: HandshakeResponse =
        serde_json::from_str(&line).map_err(|_| stranger("it uses another protocol"))?;
    verify_response(addr, &answer, &nonce, keys)?;
    Ok(answer)
}

async fn exchange(stream: TcpStream, request: HandshakeRequest) -> std::io::Result<String> {
    let (read, mut write) = stream.into_split();
    let mut request = serde_json::to_string(&request)?;
    request.push('\n');
    write.write_all(request.as_bytes()).await?;
    let mut line = String::new();
    BufReader::new(read.take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    Ok(line)
}

fn verify_response(
    addr: SocketAddr,
    answer: &HandshakeResponse,
    nonce: &str,
    keys: &KeyRing,
) -> Result<(), JoinProblem> {
    let cluster = answer.cluster.clone();
    if answer.cluster != keys.cluster() {
        return Err(JoinProblem::WrongCluster { addr, ours: keys.cluster().to_owned(), theirs: cluster });
    }
    let is_proven =
        keys.verify_proof(&[b"doorbell", nonce.as_bytes(), answer.node.as_bytes()], &answer.proof);
    match (answer.secret, keys.knows_secret()) {
        _ if is_proven && keys.admits(addr.ip()) => Ok(()),
        _ if is_proven || answer.other_machine => Err(JoinProblem::OtherMachine { addr }),
        (true, false) => Err(JoinProblem::SecretMissing { addr, cluster }),
        (false, true) => Err(JoinProblem::SecretUnexpected { addr, cluster }),
        _ => Err(JoinProblem::WrongSecret { addr, cluster }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn me() -> Caller {
        Caller::new("me", 1)
    }

    fn host(node: &str, ring: Arc<KeyRing>) -> Host {
        let callers = Arc::new(Callers::new(koios_model::SystemClock::shared()));
        Host {
            node: node.into(),
            generation: 1,
            ring,
            known: Arc::new(|_: &str| None),
            callers,
            tls_port: Arc::new(|| None),
            refused: Arc::new(drop),
        }
    }

    async fn start_server(cluster: &str, secrets: &[&str]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let secrets: Vec<String> = secrets.iter().map(|s| (*s).to_owned()).collect();
        tokio::spawn(serve(listener, host("host", Arc::new(KeyRing::new(cluster, &secrets)))));
        addr
    }

    #[tokio::test]
    async fn every_misfit_is_named() {
        let good = "0123456789abcdef".to_owned();
        let addr = start_server("prod", &[&good]).await;
        let ring_with = |cluster: &str, secret: &[String]| KeyRing::new(cluster, secret);
        assert_eq!(
            handshake(addr, "s", &me(), &ring_with("prod", std::slice::from_ref(&good))).await.unwrap().node,
            "host"
        );
        let e =
            handshake(addr, "s", &me(), &ring_with("test", std::slice::from_ref(&good))).await.unwrap_err();
        assert!(e.to_string().contains("--cluster.name=prod"), "{e}");
        let e = handshake(addr, "s", &me(), &ring_with("prod", &[])).await.unwrap_err();
        assert!(matches!(e, JoinProblem::SecretMissing { .. }), "{e}");
        let e =
            handshake(addr, "s", &me(), &ring_with("prod", &["another secret 16".into()])).await.unwrap_err();
        assert!(matches!(e, JoinProblem::WrongSecret { .. }) && !e.may_heal(), "{e}");
        let open = start_server("prod", &[]).await;
        let e = handshake(open, "s", &me(), &ring_with("prod", &[good])).await.unwrap_err();
        assert!(matches!(e, JoinProblem::SecretUnexpected { .. }), "{e}");
    }

    #[tokio::test]
    async fn the_addresses_of_a_caller_are_tried() {
        let keys = Arc::new(KeyRing::new("prod", &[]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mine = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, host("me", keys.clone())));
        let other = start_server("prod", &[]).await;
        let nobody = "127.0.0.1:1".parse().unwrap();
        for (gossip, rpc, unreached) in [
            (mine, mine, None),
            (mine, nobody, Some(nobody)),
            (nobody, mine, Some(nobody)),
            (other, mine, Some(other)),
        ] {
            let caller = Caller { addresses: Some((gossip, rpc)), ..me() };
            let answer = handshake(other, "s", &caller, &keys).await.unwrap();
            assert_eq!((answer.tried, answer.unreached), (true, unreached), "{gossip} {rpc}");
        }
        assert!(!handshake(other, "s", &me(), &keys).await.unwrap().tried);
    }

    #[test]
    fn lines_fit_into_what_peers_read() {
        let (long, wide) =
            ("n".repeat(63), "[fd77:1111:2222:3333:4444:5555:6666:7777]:65535".parse().unwrap());
        let keys = KeyRing::new(&long, &["0123456789abcdef".into()]);
        let id = crate::ClusterId::found(i64::MAX >> 20, std::slice::from_ref(&long)).unwrap();
        keys.set_membership(Membership::Member(id));
        let caller = Caller { by_seed: true, addresses: Some((wide, wide)), ..Caller::new(&long, u64::MAX) };
        let request = HandshakeRequest::signed(&caller, &"0".repeat(32), &keys);
        assert!(request.is_proven(&keys) && !request.is_proven(&KeyRing::new(&long, &[])));
        let answer = HandshakeResponse {
            koios: 1,
            node: long.clone(),
            cluster: long,
            secret: false,
            other_machine: false,
            generation: u64::MAX,
            name_holder: Some(wide),
            membership: keys.membership(),
            tried: false,
            unreached: Some(wide),
            tls_port: None,
            now: None,
            proof: request.proof.clone(),
        };
        let untested = HandshakeResponse {
            unreached: None,
            tls_port: Some(u16::MAX),
            now: Some(i64::MAX >> 20),
            ..answer.clone()
        };
        let lines = [
            serde_json::to_string(&request),
            serde_json::to_string(&answer),
            serde_json::to_string(&untested),
        ];
        let lengths = lines.map(|line| line.unwrap().len());
        assert!(lengths.iter().all(|l| *l < LINE_BYTES_MAX as usize), "{lengths:?}");
    }

    #[tokio::test]
    async fn a_silent_seed_is_tried_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let keys = KeyRing::new("prod", &[]);
        assert!(handshake(listener.local_addr().unwrap(), "s", &me(), &keys).await.unwrap_err().may_heal());
    }

    #[tokio::test]
    async fn a_seed_that_closes_the_connection_is_asked_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (addr, caller, keys) = (listener.local_addr().unwrap(), me(), KeyRing::new("prod", &[]));
        let close = async { drop(listener.accept().await) };
        let (result, ()) = tokio::join!(handshake(addr, "s", &caller, &keys), close);
        assert!(result.unwrap_err().may_heal());
    }

    #[tokio::test]
    async fn strangers_and_absent_seeds_are_named() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let stranger = tokio::spawn(async move {
            let (mut s, _) = listener.accept().await.unwrap();
            let _ = s.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        });
        let keys = KeyRing::new("prod", &[]);
        let e = handshake(addr, "s", &me(), &keys).await.unwrap_err();
        assert!(matches!(e, JoinProblem::NotKoios { .. }), "{e}");
        stranger.await.unwrap();
        let e = handshake(addr, "s", &me(), &keys).await.unwrap_err();
        assert!(matches!(e, JoinProblem::Connect { .. }) && e.may_heal(), "{e}");
    }
}
