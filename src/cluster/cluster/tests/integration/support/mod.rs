//! Real gossip services on loopback, for the tests in this directory.
#![allow(dead_code, reason = "each test file uses its own part of it")]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use koios_cluster::{ClusterView, Gossip, GossipOptions, KeyRing, NodeRecord, NodeState};
use koios_model::{Clock, SystemClock};

pub const SECRET: &str = "0123456789abcdef";
/// Time limit of any step on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub fn record(zone: &str) -> NodeRecord {
    let any: SocketAddr = ([127, 0, 0, 1], 1).into();
    NodeRecord { version: "0".into(), state: NodeState::Ready, ..NodeRecord::new(zone, any, any) }
}

pub fn ring(secrets: &[&str]) -> Arc<KeyRing> {
    let secrets: Vec<String> = secrets.iter().map(|s| (*s).to_owned()).collect();
    Arc::new(KeyRing::new("test", &secrets))
}

/// Loopback addresses that are free for UDP. A port is given only once in a process: the peers of a stopped service go on
/// sending to its port, and would meet the service of another test there.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut held = Vec::with_capacity(count);
    for attempt in 0..10_000u32 {
        let mut random = [0u8; 2];
        aws_lc_rs::rand::fill(&mut random).expect("randomness");
        let port = 10_000 + (u16::from_be_bytes(random) ^ attempt as u16) % 22_000;
        if given.insert(port) {
            held.extend(std::net::UdpSocket::bind(("127.0.0.1", port)));
        }
        if held.len() == count {
            return held.iter().map(|s| s.local_addr().expect("its address")).collect();
        }
    }
    panic!("no free ports in ten thousand tries")
}

pub fn free_address() -> SocketAddr {
    free_addresses(1)[0]
}

/// Tests with real nodes hold a read lock. A test that needs the whole machine holds the write lock.
static MACHINE: RwLock<()> = RwLock::new(());

enum Share {
    One(RwLockReadGuard<'static, ()>),
    Whole(RwLockWriteGuard<'static, ()>),
}

pub struct TestNetwork {
    pub dir: tempfile::TempDir,
    pub interval: Duration,
    pub grace: Duration,
    _share: Share,
}

impl TestNetwork {
    pub fn new(interval: Duration) -> Self {
        Self::with(interval, Share::One(MACHINE.read().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Waits until no other test runs nodes and makes other tests wait. For tests that measure times.
    pub fn alone(interval: Duration) -> Self {
        Self::with(interval, Share::Whole(MACHINE.write().unwrap_or_else(PoisonError::into_inner)))
    }

    fn with(interval: Duration, share: Share) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        Self { dir, interval, grace: Duration::from_secs(600), _share: share }
    }

    pub fn options(&self, name: &str, listen: SocketAddr, generation: u64) -> GossipOptions {
        GossipOptions {
            node: name.into(),
            listen,
            advertise: listen,
            seeds: Vec::new(),
            interval: self.interval,
            phi: 8.0,
            dead_grace: self.grace,
            ring: ring(&[SECRET]),
            state_dir: self.dir.path().join(name),
            clock: SystemClock::shared(),
            generation,
            tasks: koios_runtime::Tasks::current(),
            packet_drop: None,
        }
    }

    pub async fn node(&self, name: &str, generation: u64, seeds: &[SocketAddr]) -> (Gossip, SocketAddr) {
        let listen = free_address();
        let options = GossipOptions { seeds: seeds.to_vec(), ..self.options(name, listen, generation) };
        (Gossip::start(options, record("z")).await.expect("gossip starts"), listen)
    }
}

/// A stopwatch.
pub struct Watch {
    clock: Arc<dyn Clock>,
    since_ns: u64,
}

impl Watch {
    pub fn start() -> Self {
        let clock = SystemClock::shared();
        Self { since_ns: clock.mono_ns(), clock }
    }

    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.clock.mono_ns() - self.since_ns)
    }
}

/// Waits until the view of a node meets a condition.
pub async fn until(gossip: &Gossip, what: &str, ok: impl Fn(&ClusterView) -> bool) {
    let mut rx = gossip.subscribe();
    let waited = tokio::time::timeout(TIMEOUT, rx.wait_for(|v| ok(v))).await;
    assert!(waited.is_ok(), "never: {what}; last view: {}", shown(&gossip.view()));
}

/// Waits for a condition and returns how long that took.
pub async fn within(what: &str, timeout: Duration, mut ok: impl FnMut() -> Result<(), String>) -> Duration {
    let start = Watch::start();
    loop {
        match ok() {
            Ok(()) => return start.elapsed(),
            Err(why) => assert!(start.elapsed() < timeout, "not within {timeout:?}: {what}; last: {why}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub fn ready(v: &ClusterView) -> usize {
    v.members.values().filter(|m| m.is_ready()).count()
}

pub fn shown(v: &ClusterView) -> String {
    let line = |m: &koios_cluster::Member| format!("{}@{} {}", m.name, m.generation, m.shown_state());
    v.members.values().map(|m| line(m)).collect::<Vec<_>>().join(", ")
}

pub fn sent_bytes(g: &Gossip) -> u64 {
    g.stats().sent_bytes.load(Ordering::Relaxed)
}
