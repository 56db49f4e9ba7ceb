//! Keeps this node's record of which metrics are read: in the file `metric-usage.json`, and on the peers.
//!
//! Each node takes the record of one peer after the other, so that little is lost with a disk. `report` asks all of them.

mod cost;
pub mod report;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Member;
use koios_metric_usage::UsageRecord;
use koios_model::atomic_file;
use koios_peer_calls::{CallError, Json, PeerCalls};
use koios_runtime::Tasks;

use crate::frontend::Frontend;

const FILE: &str = "metric-usage.json";
/// A change is saved within this time, and one more such pause for each `BYTES_PER_PAUSE` of the file.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
const BYTES_PER_PAUSE: usize = 100_000;
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(300);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

koios_peer_calls::peer_call! {
    /// The `UsageRecord` of a node: all of it, or what concerns one tenant.
    Usage = Read("metric_usage", Option<String>) -> Json<UsageRecord>;
}

impl Frontend {
    /// Reads the file, answers peers, and starts the loops that save and exchange the record. `has_run_before` says that
    /// the storage directory is not new.
    pub fn keep_usage(self: &Arc<Self>, tasks: &Tasks, calls: &PeerCalls, has_run_before: bool) {
        let (path, now_ms) = (self.settings.dir.join(FILE), self.clock.now_ms());
        let saved =
            std::fs::read(&path).ok().and_then(|text| serde_json::from_slice::<UsageRecord>(&text).ok());
        // An earlier version has answered queries without a record, or the file is damaged.
        self.querier.usage().merge(&UsageRecord::begun(now_ms, has_run_before && saved.is_none()), now_ms);
        self.querier.usage().merge(&saved.unwrap_or_default(), now_ms);
        let querier = self.querier.clone();
        calls.register_blocking::<Usage>(move |tenant| Json::new(&querier.usage().copy(tenant.as_deref())));
        tasks.supervise("usage-file", (self.clone(), path), |(frontend, path)| frontend.save_usage(path));
        tasks.supervise("usage-exchange", self.clone(), Self::exchange_usage);
    }

    /// Notes how far back a query reads.
    pub(crate) fn note_ages(&self, query: &koios_query::PreparedQuery, dashboard: &str) {
        let (tenants, now_ms) = (query.request.options.tenants.as_ref(), self.clock.now_ms());
        for select in query.plan.selects() {
            // The start of a range is not part of it.
            let from_ms = select.min_time_ms.saturating_sub(1);
            self.querier.usage().note_age(tenants, &select.matchers, dashboard, from_ms, now_ms);
        }
    }

    async fn save_usage(self: Arc<Self>, path: PathBuf) {
        let mut saved = None;
        loop {
            let (revision, mut pauses) = (self.querier.usage().revision(), 1);
            if saved != Some(revision) {
                let (querier, path) = (self.querier.clone(), path.clone());
                let write = move || {
                    let text = serde_json::to_vec(&querier.usage().copy(None)).unwrap_or_default();
                    (text.len(), atomic_file::write(&path, &text))
                };
                let Ok((bytes, written)) = tokio::task::spawn_blocking(write).await else {
                    tokio::time::sleep(SAVE_PAUSE).await;
                    continue;
                };
                koios_telemetry::log_state!(
                    written.as_ref().err(),
                    "cannot save which metrics are read, will retry"
                );
                saved = written.is_ok().then_some(revision);
                pauses += (bytes / BYTES_PER_PAUSE) as u32;
            }
            tokio::time::sleep(SAVE_PAUSE * pauses).await;
        }
    }

    async fn exchange_usage(self: Arc<Self>) {
        let mut round = 0;
        loop {
            tokio::time::sleep(EXCHANGE_INTERVAL).await;
            let view = self.querier.view();
            let peers = Vec::from_iter(view.peers().filter(|peer| peer.can_answer()));
            // Nodes begin with their successors, so that each record is taken about once in a round.
            let successor = peers.iter().filter(|peer| peer.name < view.me).count();
            if let Some(peer) = peers.get((successor + round) % peers.len().max(1)) {
                // The next report names a peer that does not answer.
                let _ = self.take_usage(peer, None).await;
            }
            round += 1;
        }
    }

    /// Merges the record of a peer into that of this node.
    async fn take_usage(&self, peer: &Member, tenant: Option<String>) -> Result<(), CallError> {
        let (querier, clock) = (self.querier.clone(), self.clock.clone());
        let answer = querier.coordinator().peers.call::<Usage>(peer, &tenant, CALL_TIMEOUT).await;
        if let Err(CallError::Unknown(_)) = answer {
            // The peer runs a version that records nothing, and it may be replaced together with its disk.
            querier.usage().merge(&UsageRecord::begun(clock.now_ms(), true), clock.now_ms());
        }
        let answer = answer?;
        let merge = move || answer.parse().map(|record| querier.usage().merge(&record, clock.now_ms()));
        let merged = self.querier.run_on_pool(merge).await.map_err(|e| CallError::Full(e.to_string()))?;
        merged.map_err(|e| CallError::Malformed(e.to_string()))
    }
}
