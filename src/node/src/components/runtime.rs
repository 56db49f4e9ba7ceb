//! Clock, threads and actor registry, shared by all components of a node.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;

use koios_actors::actix_ext::{ActorRegistry, Arbiters, ComputePool, Mailbox, Supervisor};
use koios_actors::scrape::polled_sources::{LEADER_TIMEOUT, RequestReport};
use koios_model::{Clock, RequestMemory};
use koios_query::PeerClients;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::free_memory::FreeMemory;

/// Maximum number of jobs that wait for a compute thread.
const COMPUTE_QUEUE: usize = 1024;

/// Clock, threads and actors of a node.
pub struct NodeRuntime {
    pub clock: Arc<dyn Clock>,
    pub net: Handle,
    pub arbiters: Arc<Arbiters>,
    pub registry: ActorRegistry,
    pub pool: ComputePool,
    /// Memory that queries, remote write and other requests share.
    pub memory: Arc<RequestMemory>,
    pub readiness: Arc<AtomicU8>,
    supervisors: Mutex<Vec<Arc<Supervisor>>>,
}

impl NodeRuntime {
    /// Creates a thread pool with one thread per core, and no actors. Requests leave `reserved` bytes of
    /// memory for the node itself; 0 means a share of all memory.
    pub fn new(clock: Arc<dyn Clock>, net: Handle, reserved: u64) -> Self {
        let free = FreeMemory::detect(reserved);
        Self {
            memory: RequestMemory::new(Box::new(move || free.available()), clock.clone()),
            clock,
            net,
            arbiters: Arc::new(Arbiters::new()),
            registry: ActorRegistry::new(),
            pool: ComputePool::new(super::cores(), COMPUTE_QUEUE),
            readiness: Arc::default(),
            supervisors: Mutex::default(),
        }
    }

    /// Adds an actor to the registry and keeps its supervisor.
    pub(crate) fn register_actor<A: actix::Actor<Context = actix::Context<A>>>(
        &self,
        mailbox: &Mailbox<A>,
        supervisor: Supervisor,
    ) {
        let supervisor = Arc::new(supervisor);
        let (observed, seen) = (mailbox.clone(), supervisor.clone());
        self.registry.register(move || koios_actors::actix_ext::actor_registry::ActorStatus {
            name: observed.name().to_owned(),
            up: observed.is_running(),
            depth: observed.depth(),
            bound: observed.bound(),
            restarts: seen.restarts(),
        });
        self.supervisors.lock().push(supervisor);
    }

    pub fn stop_actors(&self) {
        self.supervisors.lock().iter().for_each(|w| w.stop());
    }
}

/// Returns a function that requests a report from a node.
pub fn report_requester(peers: &Arc<PeerClients>) -> RequestReport {
    let peers = peers.clone();
    Arc::new(move |member, kind| {
        let peers = peers.clone();
        Box::pin(async move {
            peers.report(&member, &kind, LEADER_TIMEOUT).await.map_err(|e| e.message().to_owned())
        })
    })
}
