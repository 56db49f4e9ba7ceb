//! The documents of a running node: their drivers get its peers, its storage directory and its clock.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::document::{Document, DocumentCell};
use koios_cluster::{ClusterError, ClusterView, Gossip, Member, state_file};
use koios_model::Clock;
use koios_peer_calls::{CallError, Json, NodeReports, PeerCalls, PeerClients};
use koios_runtime::Tasks;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::driver::{Driver, Environment, Fetch, Pace, Sources};

/// The `Environment` of a running node.
pub struct NodeEnvironment {
    /// The storage directory.
    pub storage: PathBuf,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Connections to the peers.
    pub peers: Arc<PeerClients>,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
}

impl Environment for NodeEnvironment {
    fn view(&self) -> Arc<ClusterView> {
        self.gossip.view()
    }

    fn reports(&self) -> &NodeReports {
        self.peers.reports()
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    async fn sleep(&self, pause: Duration) {
        tokio::time::sleep(pause).await;
    }

    async fn tick(&self, interval: Duration) {
        koios_runtime::next_tick(interval).await;
    }

    async fn fetch<D: Document>(
        &self,
        peer: &Member,
        timeout: Duration,
    ) -> Result<Json<Option<D::Shared>>, CallError> {
        self.peers.call::<Fetch<D>>(peer, &D::Request::default(), timeout).await
    }

    fn write<D: Document>(&self, content: &D) -> Result<usize, ClusterError> {
        state_file::write(&self.storage.join(D::FILE), content)
    }
}

/// All documents of a node.
pub struct Documents {
    environment: Arc<NodeEnvironment>,
    calls: PeerCalls,
    tasks: Tasks,
    has_joined: watch::Sender<bool>,
    caught_up: Mutex<Vec<watch::Receiver<bool>>>,
}

impl Documents {
    /// None yet. Their calls will be answered through `calls`.
    pub fn new(environment: NodeEnvironment, calls: PeerCalls, tasks: Tasks) -> Self {
        let (environment, has_joined) = (Arc::new(environment), watch::Sender::new(false));
        Self { environment, calls, tasks, has_joined, caught_up: Mutex::default() }
    }

    /// Path of the file of a document.
    pub fn path<D: Document>(&self) -> PathBuf {
        self.environment.storage.join(D::FILE)
    }

    /// The saved copy of a document. One that cannot be read is set aside; the other copies replace it.
    pub fn read<D: Document>(&self) -> Option<D> {
        state_file::read(&self.path::<D>())
    }

    /// Answers the peers, and starts the driver as a loop that has the name of the report.
    pub fn follow<D: Document>(&self, cell: Arc<DocumentCell<D>>, sources: Sources) -> Arc<Driver<D>> {
        let driver = Arc::new(Driver::new(self.environment.clone(), cell.clone(), sources));
        self.calls.register_blocking::<Fetch<D>>(move |request| {
            let shared = cell.read().respond(request);
            Json::new(&Some(shared))
        });
        self.caught_up.lock().push(driver.caught_up());
        self.tasks.supervise(D::REPORT, (driver.clone(), self.has_joined.subscribe()), run);
        driver
    }

    /// `follow` for a document that begins as it was saved, is needed at the start, and has no copy in the bucket.
    pub fn follow_peers<D: Document>(&self) -> Arc<Driver<D>> {
        let saved = DocumentCell::new(self.read().unwrap_or_default());
        self.follow(saved.into(), Sources { peers: Pace::Prompt, mirror: None })
    }

    /// Reads the other copies from now on. Returns when each document has what they had, as far as they answer.
    pub async fn catch_up(&self) {
        self.has_joined.send_replace(true);
        let all = self.caught_up.lock().clone();
        for mut caught_up in all {
            let _ = caught_up.wait_for(|done| *done).await;
        }
    }
}

async fn run<D: Document>((driver, mut has_joined): (Arc<Driver<D>>, watch::Receiver<bool>)) {
    driver.run(async move { drop(has_joined.wait_for(|joined| *joined).await) }).await;
}
