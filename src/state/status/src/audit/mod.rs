//! The audit trail: who has changed data or settings, and who was refused.
//!
//! It is kept like the events of `/cluster`: every node has all `entries`, in memory and in a file. The file and the calls
//! are not those of the events, which every reader may see, also on a node of the previous release.
//!
//! A node sends its entry to all peers before it answers the client. It also publishes a digest of all that it has, and
//! a peer with another digest fetches what differs. That is how a node that joins or returns gets the entries.

mod entries;
mod entry;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::view::events::OwnAction;
use koios_cluster::{ClusterView, EventLog, Member};
use koios_model::Clock;
use koios_peer_calls::{CallError, PeerCalls, PeerClients, Report};
use koios_query::Querier;
use koios_runtime::{Tasks, next_tick};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::overview::event_file::EventFile;
use entries::AuditEntries;
pub use entry::{AuditEntry, AuditFilter, AuditList, AuditResult};

const FILE: &str = "audit.jsonl";
/// Longest wait of a client for the disk and the peers. What misses an entry then gets it later.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for the entries of a peer: of a reader, and of the loop.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// An entry whose count has grown is saved and published this often, so that a flood of refusals costs little.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

koios_peer_calls::peer_call! {
    /// Gives a node an entry. It answers when that is on its disk.
    KeepEntry = Read("audit_keep", AuditEntry) -> ();
    /// The entries of the groups in which a node has other digests than these.
    FetchEntries = Read("audit_fetch", Vec<u64>) -> Vec<AuditEntry>;
}

/// The digest of all entries of a node.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct TrailDigest(u64);

impl Report for TrailDigest {
    const NAME: &'static str = "audit_digest";
}

impl TrailDigest {
    fn of(entries: &AuditEntries) -> Self {
        Self(entries.digests().into_iter().fold(0, |all, one| all ^ one))
    }
}

/// See the module documentation.
pub struct AuditTrail {
    entries: Mutex<AuditEntries>,
    file: Mutex<EventFile<AuditEntry>>,
    /// Asks for a write of the file at once.
    must_save: Notify,
    /// Numbers of the writes that have begun and that have ended.
    saves: watch::Sender<(u64, u64)>,
    querier: Arc<Querier>,
    clock: Arc<dyn Clock>,
}

impl AuditTrail {
    /// Reads the entries of earlier processes from the state directory of the node. `generation` is that of this process.
    pub fn open(
        directory: &Path,
        generation: u64,
        querier: Arc<Querier>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let (file, saved) = EventFile::open(directory.join(FILE));
        Arc::new(Self {
            entries: Mutex::new(AuditEntries::new(&querier.view().me, generation, saved)),
            file: Mutex::new(file.durable()),
            must_save: Notify::new(),
            saves: watch::Sender::new((0, 0)),
            querier,
            clock,
        })
    }

    /// Answers the calls of peers, follows them, and records the actions in `log`.
    pub fn start(self: &Arc<Self>, tasks: &Tasks, calls: &PeerCalls, log: Arc<EventLog>) {
        let shared = self.clone();
        calls.register::<KeepEntry, _>(move |entry| {
            let trail = shared.clone();
            async move {
                trail.merge([entry]);
                trail.wait_for_disk().await;
                Ok(())
            }
        });
        let shared = self.clone();
        calls.register_blocking::<FetchEntries>(move |digests| Ok(shared.trimmed().differing(&digests)));
        tasks.supervise("audit-saver", self.clone(), Self::save_changes);
        tasks.supervise("audit-follower", self.clone(), Self::follow_peers);
        tasks.supervise("audit-recorder", (self.clone(), log), |(trail, log)| trail.record_own_actions(log));
    }

    /// Records an entry without waiting, or replaces the one with its id. `is_step`: it is one of many requests of a run, such as
    /// a restore, which are counted in one entry. Returns the entry as it is kept.
    pub fn record(&self, entry: AuditEntry, is_step: bool) -> AuditEntry {
        let entry = entry.cleaned();
        let kept = self.entries.lock().record(entry, is_step, self.clock.now_ms());
        if kept.count == 1 {
            let AuditEntry { action, who, address, tenant, what, series, result, why, .. } = &kept;
            let [address, tenant, what, why] =
                [address, tenant, what, why].map(|text| Some(text.as_str()).filter(|text| !text.is_empty()));
            let result = result.as_str();
            tracing::info!(action, who, address, tenant, what, series, result, reason = why, "audit");
            self.must_save.notify_one();
        }
        kept
    }

    /// Waits until a recorded entry is on the disks of this node and of its peers, but no longer than `CONFIRM_TIMEOUT`.
    /// Belongs on the network runtime.
    pub async fn confirm(self: Arc<Self>, entry: AuditEntry) {
        let view = self.querier.view();
        let calls = answering(&view).map(|m| self.peers().call::<KeepEntry>(m, &entry, CONFIRM_TIMEOUT));
        let calls = Vec::from_iter(calls);
        tokio::join!(self.wait_for_disk(), join_all(calls));
    }

    /// Number of the series of a deletion or a rewrite.
    pub fn series_of(&self, change: &str) -> Option<u64> {
        self.entries.lock().all().filter(|entry| entry.change == change).find_map(|entry| entry.series)
    }

    /// The entries of the whole cluster, and a warning for each node that may have others. Belongs on the network runtime.
    pub async fn list(&self, filter: &AuditFilter) -> (AuditList, Vec<String>) {
        let view = self.querier.view();
        let digests = self.trimmed().digests();
        let calls = answering(&view).map(|m| self.peers().call::<FetchEntries>(m, &digests, READ_TIMEOUT));
        let calls = Vec::from_iter(calls);
        let results = join_all(calls).await;
        let mut warnings = Vec::new();
        for (m, result) in answering(&view).zip(results) {
            match result {
                Ok(entries) => self.merge(entries),
                Err(CallError::Unknown(_)) => {
                    warnings
                        .push(format!("{} records nothing, because its version has no audit trail", m.name));
                }
                Err(why) => warnings.push(format!("the last entries of {} may be missing: {why}", m.name)),
            }
        }
        self.merge(view.members.values().map(|m| joined(m)));
        (self.trimmed().list(filter), warnings)
    }

    fn peers(&self) -> &PeerClients {
        &self.querier.coordinator().peers
    }

    fn trimmed(&self) -> parking_lot::MutexGuard<'_, AuditEntries> {
        let mut entries = self.entries.lock();
        entries.trim(self.clock.now_ms());
        entries
    }

    fn merge(&self, entries: impl IntoIterator<Item = AuditEntry>) {
        if self.entries.lock().merge(entries) {
            self.must_save.notify_one();
        }
    }

    /// Only one loop writes, so that a disk that hangs takes one thread.
    async fn wait_for_disk(&self) {
        let mut saves = self.saves.subscribe();
        let (begun, _) = *saves.borrow();
        self.must_save.notify_one();
        let _ = tokio::time::timeout(CONFIRM_TIMEOUT, saves.wait_for(|(_, ended)| *ended > begun)).await;
    }

    async fn save_changes(self: Arc<Self>) {
        let mut has_failed = false;
        self.publish();
        loop {
            self.saves.send_modify(|(begun, _)| *begun += 1);
            if has_failed || self.entries.lock().has_unsaved() {
                self.publish();
                let trail = self.clone();
                let saved = tokio::task::spawn_blocking(move || trail.save()).await;
                let error = saved.unwrap_or_else(|why| Err(why.into())).err();
                has_failed = error.is_some();
                koios_telemetry::log_state!(
                    advice: "make the storage directory writable. Until then, only the memory and the peers have new entries",
                    error,
                    "cannot save the audit trail, will retry"
                );
            }
            self.saves.send_modify(|(begun, ended)| *ended = *begun);
            tokio::select! {
                () = self.must_save.notified() => {}
                () = next_tick(COUNT_INTERVAL) => {}
            }
        }
    }

    fn publish(&self) {
        let digest = TrailDigest::of(&self.trimmed());
        self.peers().reports().publish(Some(&digest));
    }

    fn save(&self) -> std::io::Result<()> {
        let mut file = self.file.lock();
        let mut entries = self.entries.lock();
        let new = entries.take_unsaved();
        let all = file.needs_rewrite(entries.all().len()).then(|| Vec::from_iter(entries.all().cloned()));
        drop(entries);
        match all {
            Some(all) => file.rewrite(&all),
            None => file.append(&new),
        }
    }

    /// Records the processes that join, and fetches from one peer in each round whose digest has not been seen.
    async fn follow_peers(self: Arc<Self>) {
        let (mut processes, mut fetched) = (BTreeSet::new(), BTreeMap::<String, TrailDigest>::new());
        let mut round = 0_usize;
        loop {
            let view = self.querier.view();
            let new = view.members.values().filter(|m| !processes.contains(&m.head_id()));
            self.merge(new.map(|m| joined(m)));
            processes = view.members.values().map(|m| m.head_id()).collect();
            fetched.retain(|name, _| view.members.contains_key(name));
            let digest = |m: &Member| self.peers().reports().get::<TrailDigest>(m);
            let own = view.local_member().and_then(|me| digest(me));
            let is_new = |theirs: &TrailDigest| Some(*theirs) != own && fetched.values().all(|d| d != theirs);
            let differing =
                Vec::from_iter(answering(&view).filter_map(|m| Some((m, digest(m).filter(is_new)?))));
            // In turn, so that a peer that fails does not keep this node from the others.
            round = round.wrapping_add(1);
            if let Some(&(m, theirs)) = differing.get(round % differing.len().max(1)) {
                let digests = self.trimmed().digests();
                if let Ok(entries) = self.peers().call::<FetchEntries>(m, &digests, FETCH_TIMEOUT).await {
                    self.merge(entries);
                    fetched.insert(m.name.clone(), theirs);
                }
            }
            next_tick(view.paced(COMPARE_INTERVAL)).await;
        }
    }

    async fn record_own_actions(self: Arc<Self>, log: Arc<EventLog>) {
        loop {
            let actions = log.own_actions().await;
            let kept = Vec::from_iter(actions.into_iter().map(|a| self.record(a.into(), false)));
            let new = kept.into_iter().filter(|entry| entry.count == 1);
            join_all(Vec::from_iter(new.map(|entry| self.clone().confirm(entry)))).await;
        }
    }
}

fn answering(view: &ClusterView) -> impl Iterator<Item = &Arc<Member>> {
    view.peers().filter(|m| m.can_answer())
}

/// Every node makes the same entry of a process, so the trail does not rely on the one that joins. A generation is the
/// time of the start in nanoseconds.
fn joined(m: &Member) -> AuditEntry {
    let at = (m.generation / 1_000_000) as i64;
    AuditEntry {
        id: m.head_id(),
        at,
        until: at,
        count: 1,
        node: m.name.clone(),
        who: m.name.clone(),
        address: m.gossip.ip().to_canonical().to_string(),
        action: "join".to_owned(),
        what: format!("zone {}, version {}", m.record.zone, m.record.version),
        result: AuditResult::Done,
        ..AuditEntry::default()
    }
}

impl From<OwnAction> for AuditEntry {
    fn from(OwnAction { action, who, what, error, is_refused }: OwnAction) -> Self {
        let result = match error {
            _ if is_refused => AuditResult::Refused,
            Some(_) => AuditResult::Failed,
            None => AuditResult::Done,
        };
        Self {
            who,
            action: action.to_owned(),
            what,
            result,
            why: error.unwrap_or_default(),
            ..Self::default()
        }
    }
}
