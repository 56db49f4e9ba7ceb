//! The gossip service: keeps chitchat running and publishes its state as immutable views.
//!
//! Owns the only chitchat handle of a node (in `task`) and the watch channel of `ClusterView`s. Other code reads views
//! and never locks chitchat. The node writes its own keys again in every round, so that values written by others do not
//! last. A chitchat task that ends is started again under a new identity; for peers it is the same process. A second
//! process with this node's name is detected by its heartbeats (`heartbeats`). Records that nodes send over TCP
//! connections (`peer_record`) are a second source of the same views.
//!
//! Bounds: see `gossip_keys`. A view is published at most every 100 ms. A node that has just started contacts up to 120
//! peers itself.

pub mod dual_stack;
mod engine;
pub mod gossip_frame;
pub mod gossip_keys;
mod gossip_socket;
mod heartbeats;
pub mod key_ring;
pub mod nonce_cache;
pub mod peer_record;
pub mod protection;
pub mod roles;
pub mod sealed;
mod task;
pub mod transport;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use koios_model::Clock;
use koios_runtime::{TaskHandle, Tasks};
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::error::ClusterError;
use crate::gossip::gossip_keys::NodeRecord;
use crate::gossip::key_ring::KeyRing;
use crate::gossip::peer_record::PeerRecord;
use crate::gossip::transport::{PacketDropRule, TransportStats};
use crate::join::peer_book::BookEntry;
use crate::view::cluster_view::ClusterView;
use crate::view::known_targets::KnownTargets;
use crate::view::notice::Notice;

pub use heartbeats::DuplicateNode;

/// Options of the gossip service.
pub struct GossipOptions {
    /// Name of this node.
    pub node: String,
    /// Address to listen on.
    pub listen: SocketAddr,
    /// Address that peers use.
    pub advertise: SocketAddr,
    /// Addresses to contact at the start.
    pub seeds: Vec<SocketAddr>,
    /// Time between gossip rounds.
    pub interval: Duration,
    /// Suspicion threshold of the failure detector, in mean intervals.
    pub phi: f64,
    /// How long a dead identity is remembered. After half of that it is no longer exchanged.
    pub dead_grace: Duration,
    /// Keys that encrypt gossip.
    pub ring: Arc<KeyRing>,
    /// Directory of the generation file and the peer book.
    pub state_dir: PathBuf,
    /// Source of time.
    pub clock: Arc<dyn Clock>,
    /// Supervises the gossip task.
    pub tasks: Tasks,
    /// Generation of this process.
    pub generation: u64,
    /// Simulated packet loss, for tests.
    pub packet_drop: Option<PacketDropRule>,
}

/// Health counters of the gossip service.
#[derive(Debug, Default)]
pub struct GossipHealth {
    /// What may be done by the clock of this node.
    pub clock: crate::join::clock_verdict::ClockVerdict,
    /// Whether this node confirms writes. Each view has it too.
    pub side: Arc<crate::ownership::write_side::WriteSide>,
    restarts: AtomicU64,
    blocked: AtomicU64,
    identity_count: AtomicU64,
    identity_bytes: AtomicU64,
    duplicate_names: AtomicU64,
    generation: AtomicU64,
    silent: AtomicBool,
    /// Names and generations of the processes whose heartbeats arrive.
    beating: parking_lot::Mutex<Vec<(String, u64)>>,
}

impl GossipHealth {
    /// How many times the gossip task ended by itself and was started again. Any value above 0 should raise an alert.
    pub fn task_restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }

    /// How many values were too long to gossip and were held back. Any value above 0 is a bug.
    pub fn values_blocked(&self) -> u64 {
        self.blocked.load(Ordering::Relaxed)
    }

    /// Gossiped identities of living and recently ended processes.
    pub fn identity_count(&self) -> u64 {
        self.identity_count.load(Ordering::Relaxed)
    }

    /// Estimated bytes that these identities take in each exchange, before any other data. The limit is
    /// `IDS_BYTES_MAX`.
    pub fn identity_bytes(&self) -> u64 {
        self.identity_bytes.load(Ordering::Relaxed)
    }

    /// Node names that two processes use at the same time.
    pub fn duplicate_names(&self) -> u64 {
        self.duplicate_names.load(Ordering::Relaxed)
    }

    /// Generation of the gossip identity: that of the process, or a higher one after the task was started again.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Whether a heartbeat of this process of a peer has come in the last three intervals. A silent peer counts as alive
    /// for some intervals more.
    pub fn hears(&self, peer: &crate::Member) -> bool {
        self.beating.lock().iter().any(|(name, process)| (name, *process) == (&peer.name, peer.generation))
    }

    /// Whether gossip runs at all. While it does not, this node's view of its peers is outdated.
    pub fn is_running(&self) -> bool {
        !self.silent.load(Ordering::Relaxed)
    }
}

/// Estimated size of all identities from which on a message cannot hold them, in bytes. Chitchat's limit is one
/// datagram of 65,507 bytes; beyond that its task panics.
pub const IDS_BYTES_MAX: u64 = 64_000;

/// A running gossip service.
pub struct Gossip {
    views: watch::Receiver<Arc<ClusterView>>,
    record: watch::Sender<NodeRecord>,
    known: watch::Sender<Arc<KnownTargets>>,
    greet: mpsc::Sender<SocketAddr>,
    peer_record: mpsc::Sender<PeerRecord>,
    book: mpsc::Sender<task::BookRequest>,
    stats: Arc<TransportStats>,
    health: Arc<GossipHealth>,
    rival: watch::Receiver<Option<DuplicateNode>>,
    advertise: watch::Sender<SocketAddr>,
    notices: watch::Sender<Vec<Notice>>,
    task: TaskHandle,
}

impl Gossip {
    /// Starts gossip with `record` as this node's record.
    ///
    /// # Errors
    /// `ClusterError::Bind` when the port is taken, `Gossip` when chitchat does not start.
    pub async fn start(options: GossipOptions, record: NodeRecord) -> Result<Self, ClusterError> {
        let stats = Arc::new(TransportStats::default());
        let health = Arc::new(GossipHealth::default());
        let empty = ClusterView {
            me: options.node.clone(),
            cluster: options.ring.cluster().to_owned(),
            ..ClusterView::default()
        };
        let (view_tx, views) = watch::channel(Arc::new(empty));
        let (record_tx, record_rx) = watch::channel(record);
        let (known, known_rx) = watch::channel(Arc::default());
        let (greet_tx, greet_rx) = mpsc::channel(64);
        let (peer_record, peer_record_rx) = mpsc::channel(64);
        let (book, book_rx) = mpsc::channel(64);
        let (rival_tx, rival) = watch::channel(None);
        for seed in options.seeds.iter().take(64) {
            let _ = greet_tx.try_send(*seed);
        }
        let (advertise, advertise_rx) = watch::channel(options.advertise);
        let (notices, notices_rx) = watch::channel(Vec::new());
        let channels = task::GossipChannels {
            view_tx,
            record_rx,
            known_rx,
            greet_rx,
            peer_record_rx,
            book_rx,
            advertise_rx,
            notices_rx,
            rival_tx,
        };
        let tasks = options.tasks.clone();
        let task = task::GossipTask::start(options, channels, stats.clone(), health.clone()).await?;
        // The state outlives a panic, so the task goes on with the same chitchat and the same identity.
        let task = tasks.supervise("gossip", Arc::new(Mutex::new(task)), |task| async move {
            task.lock().await.run().await
        });
        Ok(Self {
            views,
            record: record_tx,
            known,
            greet: greet_tx,
            peer_record,
            book,
            stats,
            health,
            rival,
            advertise,
            notices,
            task,
        })
    }

    /// The current view.
    pub fn view(&self) -> Arc<ClusterView> {
        self.views.borrow().clone()
    }

    /// A channel that delivers each new view.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.views.clone()
    }

    /// Waits until another node is alive.
    pub async fn first_peer(&self) {
        let _ = self.subscribe().wait_for(|view| view.living_peers().next().is_some()).await;
    }

    /// Changes this node's record.
    pub fn update_record(&self, change: impl FnOnce(&mut NodeRecord)) {
        self.record.send_if_modified(|r| {
            let before = r.clone();
            change(r);
            *r != before
        });
    }

    /// This node's current record.
    pub fn record(&self) -> NodeRecord {
        self.record.borrow().clone()
    }

    /// The address that peers use for this node.
    pub fn advertised(&self) -> SocketAddr {
        *self.advertise.borrow()
    }

    /// Publishes another address of this node. Peers still see the same process.
    pub fn readvertise(&self, address: SocketAddr) {
        self.advertise.send_if_modified(|now| std::mem::replace(now, address) != address);
    }

    /// Replaces the notices about this node's own place in the cluster that the view carries.
    pub fn set_notices(&self, notices: Vec<Notice>) {
        self.notices.send_replace(notices);
    }

    /// The current notices.
    pub fn notices(&self) -> Vec<Notice> {
        self.notices.borrow().clone()
    }

    /// Later views carry these known targets.
    pub fn know(&self, known: Arc<KnownTargets>) {
        self.known.send_if_modified(|last| !Arc::ptr_eq(&std::mem::replace(last, known.clone()), &known));
    }

    /// Exchanges state with `seed` now and a few more times.
    pub fn introduce(&self, seed: SocketAddr) {
        let _ = self.greet.try_send(seed);
    }

    /// Takes a record that a node sent over a TCP connection, in case gossip does not reach that node.
    pub fn add_peer_record(&self, peer_record: PeerRecord) {
        let _ = self.peer_record.try_send(peer_record);
    }

    /// The peer book for other nodes; `None` when gossip has stopped.
    pub async fn book_entries(&self) -> Option<Vec<BookEntry>> {
        let (reply, entries) = oneshot::channel();
        self.book.send(task::BookRequest::Read(reply)).await.ok()?;
        entries.await.ok()
    }

    /// Takes the peer book of another node, and waits until the view has its news.
    pub async fn learn(&self, entries: Vec<BookEntry>) {
        let (reply, done) = oneshot::channel();
        let _ = self.book.send(task::BookRequest::Learn(entries, reply)).await;
        let _ = done.await;
    }

    /// See `PeerBook::acknowledge_loss`. Waits until the view shows it.
    pub async fn acknowledge_loss(&self, name: String) {
        let (reply, done) = oneshot::channel();
        let _ = self.book.send(task::BookRequest::AcknowledgeLoss(name, reply)).await;
        let _ = done.await;
    }

    /// Counters of sent, received and dropped frames.
    pub fn stats(&self) -> &TransportStats {
        &self.stats
    }

    /// Health counters of the service.
    pub fn health(&self) -> &GossipHealth {
        &self.health
    }

    /// Another process with this node's name, once one was detected.
    pub fn rival(&self) -> watch::Receiver<Option<DuplicateNode>> {
        self.rival.clone()
    }

    /// Stops gossip. Publish the state `leaving` two intervals earlier.
    pub fn stop(&self) {
        self.task.stop();
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.task.stop();
    }
}
