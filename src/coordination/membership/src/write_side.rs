//! Keeps `koios_cluster::ownership::write_side` current: notes silent peers and absences of this node, takes and releases the lease,
//! and saves the state in `cluster/write-side.json`.
//!
//! The lease does not expire: a side that took it over would lack what the holder has confirmed. The holder deletes it when it hears
//! the others again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::join::peer_book::PeerBook;
use koios_cluster::ownership::metric_origins::MetricOrigins;
use koios_cluster::ownership::write_side::{SideState, WriteSide};
use koios_cluster::state_writer::StateWriter;
use koios_cluster::{ClusterView, Gossip, Member, NodeRole, TimeRange, state_file};
use koios_model::Clock;
use koios_objstore::{Bucket, ObjstoreError};
use koios_peer_calls::PeerClients;
use koios_runtime::Tasks;

const INTERVAL: Duration = Duration::from_millis(250);
/// Without a round for this long, the process was paused. Nanoseconds.
const PAUSE_NS: u64 = 5_000_000_000;
/// After a pause, health calls have found the silent peers within this time. Nanoseconds.
const RECOVERY_NS: u64 = 10_000_000_000;
/// The lease is released when all have answered for so many rounds, so that they know what the holder has alone.
const RELEASE_ROUNDS: u32 = 20;
/// Rounds between two reads of a lease that another node has.
const READ_ROUNDS: u32 = 8;

/// What the decision is kept current with.
#[derive(Clone)]
pub struct WriteSideWatcher {
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Knows which peers answer.
    pub peers: Arc<PeerClients>,
    /// The bucket of this node.
    pub bucket: Bucket,
    /// Directory of the state.
    pub state_dir: PathBuf,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl WriteSideWatcher {
    /// Loads the state, records the time for which this node was down, and starts the loops.
    pub fn start(self, tasks: &Tasks, origins: Arc<MetricOrigins>) {
        let mut state: SideState = state_file::read(&self.file()).unwrap_or_default();
        let (book, resumed_ms) = (PeerBook::open(&self.state_dir), self.gossip.record().resumed_ms);
        for (name, peer) in book.iter().filter(|(_, peer)| !peer.removed) {
            let until = self.clock.now_ms();
            let from = resumed_ms.unwrap_or(peer.last_alive).min(until);
            state.record_absence([name].into_iter(), TimeRange { from, until });
        }
        *self.side().state.write() = state;
        self.side().origins.get_or_init(|| origins);
        tasks.supervise("write-side", self, |watcher| async move {
            futures::join!(watcher.follow_peers(), watcher.follow_lease());
        });
    }

    fn file(&self) -> PathBuf {
        self.state_dir.join("write-side.json")
    }

    fn side(&self) -> &WriteSide {
        &self.gossip.health().side
    }

    async fn follow_peers(&self) {
        let (file, mut saved) = (StateWriter::new(self.file()), SideState::default());
        let (mut last_ns, mut current_from_ns, mut has_saved) = (self.clock.mono_ns(), 0, false);
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (view, now_ms, now_ns) = (self.gossip.view(), self.clock.now_ms(), self.clock.mono_ns());
            let passed_ns = now_ns - std::mem::replace(&mut last_ns, now_ns);
            let mut state = self.side().state.write();
            if passed_ns > PAUSE_NS {
                let away = TimeRange { from: now_ms - (passed_ns / 1_000_000) as i64, until: now_ms };
                state.record_absence(view.peers().map(|m| &m.name), away);
                current_from_ns = now_ns + RECOVERY_NS;
            }
            let is_ejected = |m: &&Arc<Member>| self.peers.reachability().is_ejected(&m.name, m.generation);
            let unreached = view.living_peers().filter(is_ejected).map(|m| m.name.clone()).collect();
            state.has_leases = self.bucket.is_conditional();
            state.update(&view, unreached, now_ns >= current_from_ns, now_ms);
            if state.differs_on_disk(&saved) || !has_saved && view.members.len() > 1 {
                (saved, has_saved) = (state.clone(), true);
                file.write(serde_json::to_string(&saved).unwrap_or_default());
            }
        }
    }

    async fn follow_lease(&self) {
        let (mut calm_rounds, mut split_rounds) = (0u32, 0u32);
        loop {
            tokio::time::sleep(INTERVAL).await;
            let view = self.gossip.view();
            // One failed call is enough, so that the lease is there when the peer is ejected.
            let has_failed = |m: &Member| self.peers.reachability().has_failed(&m.name, m.generation);
            let state = self.side().state.read().clone();
            let split = state.split(&view, &has_failed);
            let done = match (split.lease_path(&view, &state), &state.lease) {
                (Some(path), _) => {
                    let is_due = state.lease_holder.is_none() || split_rounds.is_multiple_of(READ_ROUNDS);
                    let is_held =
                        state.lease_holder.as_ref() == Some(&view.me) && state.lease.as_ref() == Some(&path);
                    (calm_rounds, split_rounds) = (0, split_rounds.wrapping_add(1));
                    let may_take = state.was_present(&view, &split);
                    if is_due && !is_held { self.take(&view, path, may_take).await } else { Ok(()) }
                }
                (None, Some(path)) if calm_rounds >= RELEASE_ROUNDS => self.release(&view, path).await,
                (None, _) => {
                    calm_rounds = if split.is_whole() { calm_rounds.saturating_add(1) } else { 0 };
                    self.side().state.write().lease_holder.take_if(|holder| *holder != view.me);
                    Ok(())
                }
            };
            koios_telemetry::log_state!(
                done.err(),
                "cannot use the lease that decides which side confirms writes"
            );
        }
    }

    async fn take(&self, view: &ClusterView, path: String, may_take: bool) -> Result<(), ObjstoreError> {
        let mut holder = self.holder(&path).await?;
        let is_receiver = view.local_member().is_some_and(|me| me.record.roles.has(NodeRole::Receive));
        if holder.is_none() && may_take && is_receiver {
            self.side().state.write().lease = Some(path.clone());
            holder =
                self.bucket.try_create(&path, view.me.clone().into_bytes()).await?.then(|| view.me.clone());
        }
        let mut state = self.side().state.write();
        if holder.as_ref() == Some(&view.me) {
            state.lease = Some(path);
        }
        state.lease_holder = holder;
        Ok(())
    }

    async fn release(&self, view: &ClusterView, path: &str) -> Result<(), ObjstoreError> {
        self.side().state.write().lease_holder = None;
        if self.holder(path).await?.as_ref() == Some(&view.me) {
            self.bucket.delete(path).await?;
        }
        self.side().state.write().lease = None;
        Ok(())
    }

    async fn holder(&self, path: &str) -> Result<Option<String>, ObjstoreError> {
        Ok(self.bucket.find(path).await?.map(|name| String::from_utf8_lossy(&name).into_owned()))
    }
}
