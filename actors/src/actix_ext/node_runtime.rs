//! The clock, the threads and the actors of one node.
//!
//! The registries of actix are global to a system or a thread. This one is passed as a value, so several nodes can run
//! in one process.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;

use actix::{Actor, Context};
use koios_model::{Clock, RequestMemory};
use koios_remote_api::SampleAccounts;
use koios_runtime::Tasks;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{Arbiters, ExitGuard, Mailbox, Supervisor};
use koios_scheduler::ComputePool;

/// Maximum number of jobs that wait for a compute thread.
const COMPUTE_QUEUE: usize = 1024;

struct StartedActor {
    name: &'static str,
    depth: Box<dyn Fn() -> usize + Send>,
    bound: usize,
    supervisor: Supervisor,
}

/// What every part of a node runs on.
pub struct NodeRuntime {
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Runtime for network and files.
    pub net: Handle,
    /// Supervises the loops on `net`.
    pub tasks: Tasks,
    /// Threads of the actors.
    pub arbiters: Arbiters,
    /// Threads for work that needs a processor.
    pub pool: ComputePool,
    /// Memory that queries, remote write and other requests share.
    pub memory: Arc<RequestMemory>,
    /// What became of the samples on each path in and out.
    pub accounts: Arc<SampleAccounts>,
    /// How far the node has come with starting or stopping.
    pub readiness: Arc<AtomicU8>,
    actors: Mutex<Vec<StartedActor>>,
}

impl NodeRuntime {
    /// Creates a compute thread for each of the `cores`, and no actors.
    pub fn new(clock: Arc<dyn Clock>, net: Handle, memory: Arc<RequestMemory>, cores: usize) -> Self {
        Self {
            accounts: Arc::new(SampleAccounts::new(clock.clone())),
            clock,
            tasks: Tasks::new(net.clone()),
            net,
            arbiters: Arbiters::default(),
            pool: ComputePool::new(cores, COMPUTE_QUEUE),
            memory,
            readiness: Arc::default(),
            actors: Mutex::default(),
        }
    }

    /// Starts a supervised actor that runs until `stop_actors`, on the thread with the name `arbiter`.
    pub fn start_actor<A: Actor<Context = Context<A>>>(
        &self,
        mailbox: &Mailbox<A>,
        arbiter: &str,
        factory: impl Fn(ExitGuard) -> A + Send + Sync + 'static,
    ) {
        let arbiter = self.arbiters.arbiter(arbiter);
        let supervisor = Supervisor::start(&self.tasks, mailbox.clone(), arbiter, factory);
        let observed = mailbox.clone();
        let depth = Box::new(move || observed.depth());
        self.actors.lock().push(StartedActor {
            name: mailbox.name(),
            depth,
            bound: mailbox.bound(),
            supervisor,
        });
    }

    /// Messages that wait for the actors with this name or are being handled.
    pub fn mailbox_depth(&self, name: &str) -> usize {
        self.actors.lock().iter().filter(|actor| actor.name == name).map(|actor| (actor.depth)()).sum()
    }

    /// Most messages that the actors with this name take at a time; 0 for loops, and for actors that others have started.
    pub fn mailbox_capacity(&self, name: &str) -> usize {
        self.actors.lock().iter().filter(|actor| actor.name == name).map(|actor| actor.bound).sum()
    }

    /// Stops each actor after its last message.
    pub fn stop_actors(&self) {
        self.actors.lock().iter().for_each(|actor| actor.supervisor.stop());
    }
}
