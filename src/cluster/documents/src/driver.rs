//! Keeps one document equal on this node, on its disk and on its peers.
//!
//! A copy travels only from a peer whose summary has changed and differs from that of this node, so documents that agree
//! cost no call. What is merged is used at once and saved soon; it comes again if a crash is faster. What a user is told
//! to be stored is saved first (`commit`).

use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use koios_cluster::document::{Document, DocumentCell};
use koios_cluster::{ClusterError, ClusterView, Member};
use koios_model::Clock;
use koios_peer_calls::{CallError, CallKind, Json, NodeReports, PeerCall, PeerStates, Report};
use koios_runtime::disk::blocking;
use parking_lot::{Mutex, RwLockReadGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::mirror::{Mirror, MirrorError, MirrorState};
use crate::node::NodeEnvironment;

/// A change is noticed within this time.
const TICK: Duration = Duration::from_secs(1);
/// After a file is written, the next change waits one more tick for this many of its bytes.
const BYTES_PER_TICK: usize = 100_000;
/// Peers that are asked at a time. A node that starts asks as many whatever they report, which may be some seconds old.
const PEERS_AT_ONCE: usize = 8;
/// Timeout for a peer or the bucket while others wait for the document.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The same while nothing does.
const SLOW_TIMEOUT: Duration = Duration::from_secs(30);
const SLOW_INTERVAL: Duration = Duration::from_secs(300);
/// Requests to a peer that does not answer, before the node starts without its copy.
const TRIES: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The call that fetches a document. A peer may respond with `None` if it has nothing.
pub struct Fetch<D>(PhantomData<D>);

impl<D: Document> PeerCall for Fetch<D> {
    const NAME: &'static str = D::CALL;
    const KIND: CallKind = CallKind::Read;
    type Request = D::Request;
    type Response = Json<Option<D::Shared>>;
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Summary<D: Document>(D::Summary);

impl<D: Document> Report for Summary<D> {
    const NAME: &'static str = D::REPORT;
}

/// The peers, the disk and the time of a node.
pub trait Environment: Send + Sync + 'static {
    /// The members of the cluster.
    fn view(&self) -> Arc<ClusterView>;

    /// The reports of all of them.
    fn reports(&self) -> &NodeReports;

    /// The clock of the node.
    fn clock(&self) -> &dyn Clock;

    /// Waits for this long.
    fn sleep(&self, pause: Duration) -> impl Future<Output = ()> + Send;

    /// Waits for the next multiple of `interval`, so that idle loops wake the process together.
    fn tick(&self, interval: Duration) -> impl Future<Output = ()> + Send;

    /// Asks a peer for its whole copy.
    fn fetch<D: Document>(
        &self,
        peer: &Member,
        timeout: Duration,
    ) -> impl Future<Output = Result<Json<Option<D::Shared>>, CallError>> + Send;

    /// Replaces the file of a document, and returns its size in bytes. Blocks.
    ///
    /// # Errors
    /// When the file cannot be written.
    fn write<D: Document>(&self, content: &D) -> Result<usize, ClusterError>;
}

/// How a node takes the copies of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Before it is ready, and then within seconds.
    Prompt,
    /// From one peer every few minutes: the document is large, and changes all the time.
    Slow,
    /// Not at all. The peers still get its own.
    Never,
}

/// Where the other copies of a document are.
pub struct Sources {
    /// Those of the peers.
    pub peers: Pace,
    /// That in a shared bucket, for a node that returns when its peers are gone.
    pub mirror: Option<Box<dyn Mirror>>,
}

/// The revision that is saved, and the size of the file in bytes.
#[derive(Default)]
struct FileState {
    saved: u64,
    bytes: usize,
}

/// A document of this node, and what keeps it equal to the other copies.
pub struct Driver<D: Document, E = NodeEnvironment> {
    pub(crate) environment: Arc<E>,
    pub(crate) cell: Arc<DocumentCell<D>>,
    sources: Sources,
    /// Locked while the file is written.
    file: Mutex<FileState>,
    /// Locked for a whole synchronization.
    pub(crate) mirrored: tokio::sync::Mutex<MirrorState>,
    caught_up: watch::Sender<bool>,
}

impl<D: Document, E: Environment> Driver<D, E> {
    /// Reports the document in `cell`, whose revision 0 is what the file has.
    pub fn new(environment: Arc<E>, cell: Arc<DocumentCell<D>>, sources: Sources) -> Self {
        environment.reports().publish(Some(&Summary::<D>(cell.read().summary())));
        Self {
            environment,
            cell,
            sources,
            file: Mutex::default(),
            mirrored: tokio::sync::Mutex::default(),
            caught_up: watch::Sender::new(false),
        }
    }

    /// The document.
    pub fn read(&self) -> RwLockReadGuard<'_, D> {
        self.cell.read()
    }

    /// Grows with each change.
    pub fn revision(&self) -> u64 {
        self.cell.revision()
    }

    /// Applies a change, which returns whether it has changed anything. It is saved and reported soon.
    pub fn change(&self, change: impl FnOnce(&mut D) -> bool) {
        self.cell.change(change);
    }

    /// Takes what is new in another copy.
    pub fn take(&self, other: D::Shared) {
        self.change(|content| content.take(other, self.environment.clock().now_ms()));
    }

    /// Saves a change, and only then applies it. Blocks.
    ///
    /// # Errors
    /// When the file cannot be written. Nothing is changed then.
    pub fn commit(&self, change: impl Fn(&mut D) -> bool) -> Result<(), ClusterError> {
        blocking(|| {
            let mut file = self.file.lock();
            let mut changed = self.read().clone();
            change(&mut changed);
            file.bytes = self.environment.write(&changed)?;
            // Once more, because the document may have had other changes meanwhile.
            self.change(change);
            self.environment.reports().publish(Some(&Summary::<D>(changed.summary())));
            Ok(())
        })
    }

    /// Reports and saves all changes now. Blocks.
    ///
    /// # Errors
    /// When the file cannot be written. That is logged, and tried again.
    pub fn save(&self) -> Result<(), ClusterError> {
        if self.file.try_lock().is_some_and(|file| file.saved == self.revision()) {
            return Ok(());
        }
        blocking(|| {
            let mut file = self.file.lock();
            let revision = self.revision();
            let content = self.read().clone();
            // First, so that the peers get the change also if this disk is full.
            self.environment.reports().publish(Some(&Summary::<D>(content.summary())));
            file.bytes = self.environment.write(&content)?;
            file.saved = revision;
            Ok(())
        })
    }

    /// Brings the copy in the bucket up to date, if there is one.
    ///
    /// # Errors
    /// Why the bucket may lack the last change. It is tried again.
    pub async fn sync_mirror(&self, timeout: Duration) -> Result<(), MirrorError> {
        let Some(mirror) = &self.sources.mirror else { return Ok(()) };
        match select(pin!(self.sync_if_due(&**mirror)), pin!(self.environment.sleep(timeout))).await {
            Either::Left((synced, _)) => synced,
            Either::Right(_) => Err(MirrorError::Late(timeout)),
        }
    }

    /// Becomes true when the node has what the peers and the bucket had at its start, as far as they answer.
    pub fn caught_up(&self) -> watch::Receiver<bool> {
        self.caught_up.subscribe()
    }

    /// Never returns. The other copies are read from the time when `joined` ends.
    pub async fn run(&self, joined: impl Future<Output = ()>) {
        let follow = async {
            joined.await;
            let mut taken = PeerStates::default();
            // A bucket that is away is read later.
            let _ = futures::join!(self.catch_up(&mut taken), self.sync_mirror(PROMPT_TIMEOUT));
            self.caught_up.send_replace(true);
            futures::join!(self.follow_peers(taken), self.follow_mirror());
        };
        futures::join!(self.save_changes(), follow);
    }

    async fn save_changes(&self) {
        loop {
            self.environment.tick(TICK).await;
            let revision = self.revision();
            if self.file.try_lock().is_some_and(|file| file.saved != revision) && self.save().is_ok() {
                let ticks = self.file.try_lock().map_or(0, |file| file.bytes / BYTES_PER_TICK);
                self.environment.sleep(TICK * ticks as u32).await;
            }
        }
    }

    async fn catch_up(&self, taken: &mut PeerStates<Summary<D>>) {
        // A peer that starts refuses the call for a moment.
        for _ in 0..TRIES {
            if self.sources.peers != Pace::Prompt
                || self.take_changed(taken, usize::MAX, PROMPT_TIMEOUT).await
            {
                break;
            }
            self.environment.sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow_peers(&self, mut taken: PeerStates<Summary<D>>) {
        let (interval, peers, timeout) = match self.sources.peers {
            Pace::Prompt => (TICK, usize::MAX, PROMPT_TIMEOUT),
            Pace::Slow => (SLOW_INTERVAL, 1, SLOW_TIMEOUT),
            Pace::Never => return,
        };
        loop {
            self.environment.tick(interval).await;
            self.take_changed(&mut taken, peers, timeout).await;
        }
    }

    async fn follow_mirror(&self) {
        let Some(mirror) = &self.sources.mirror else { return };
        loop {
            self.environment.tick(2 * TICK).await;
            let synced = self.sync_mirror(SLOW_TIMEOUT).await;
            // A bucket that is not open has its own line.
            if mirror.check_writable().is_ok() {
                koios_telemetry::log_state!(
                    advice: "allow access to this object. Until then, the bucket may lack stored rules or deletions",
                    synced.err(),
                    "cannot synchronize with the bucket, will retry",
                    object = mirror.key()
                );
            }
        }
    }

    /// Takes the copies of at most `limit` peers that have changed. Returns whether all have answered.
    async fn take_changed(
        &self,
        taken: &mut PeerStates<Summary<D>>,
        limit: usize,
        timeout: Duration,
    ) -> bool {
        let changed = taken.changed(&self.environment.view(), self.environment.reports(), limit);
        if changed.is_empty() {
            return true;
        }
        let own = &blocking(|| self.read().summary());
        let unreported = if *self.caught_up.borrow() { 0 } else { PEERS_AT_ONCE };
        let fetches = changed.into_iter().enumerate().map(|(position, (peer, reported))| async move {
            let reported = reported.map(|summary| summary.0);
            if let Some(shared) = reported.as_ref().and_then(D::in_summary) {
                self.take(shared);
            } else if position < unreported || reported.as_ref() != Some(own) {
                return self.fetch(&peer, timeout).await.is_err().then_some(peer);
            }
            None
        });
        let fetches = futures::stream::iter(Vec::from_iter(fetches)).buffer_unordered(PEERS_AT_ONCE);
        let silent = Vec::from_iter(fetches.collect::<Vec<_>>().await.into_iter().flatten());
        silent.iter().for_each(|peer| taken.forget(peer));
        silent.is_empty()
    }

    async fn fetch(&self, peer: &Member, timeout: Duration) -> Result<(), CallError> {
        let response = self.environment.fetch::<D>(peer, timeout).await?;
        let taken = blocking(|| response.parse().map(|shared| self.take(shared.unwrap_or_default())));
        koios_telemetry::log_state!(
            taken.as_ref().err(),
            "cannot read the copy that a peer has of a shared document",
            node = peer.name,
            document = D::REPORT
        );
        taken.map_err(|e| CallError::Malformed(e.to_string()))
    }
}
