//! Keeps this node's record of which metrics are read: in the file `metric-usage.json`, and on the peers.
//!
//! Each node takes the changed records of its peers, one after the other, so that little is lost with a disk. `report` asks all of them.

mod cost;
pub mod report;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{Member, state_file};
use koios_metric_usage::UsageRecord;
use koios_peer_calls::{CallError, Json, PeerCalls, PeerStates, Report};
use koios_runtime::Tasks;
use serde::{Deserialize, Serialize};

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

/// Changes with the record of a node.
#[derive(Serialize, Deserialize)]
struct UsageRevision(u64);

impl Report for UsageRevision {
    const NAME: &'static str = "metric_usage";
}

impl Frontend {
    /// Reads the file, answers peers, and starts the loops that save and exchange the record. `has_run_before` says that
    /// the storage directory is not new.
    pub fn keep_usage(self: &Arc<Self>, tasks: &Tasks, calls: &PeerCalls, has_run_before: bool) {
        let (path, now_ms) = (self.settings.dir.join(FILE), self.clock.now_ms());
        let saved: Option<UsageRecord> = state_file::read(&path);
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
                self.querier.coordinator().peers.reports().publish(Some(&UsageRevision(revision)));
                let (querier, path) = (self.querier.clone(), path.clone());
                let write = move || state_file::write(&path, &querier.usage().copy(None));
                if let Ok(Ok(bytes)) = tokio::task::spawn_blocking(write).await {
                    saved = Some(revision);
                    pauses += (bytes / BYTES_PER_PAUSE) as u32;
                }
            }
            tokio::time::sleep(SAVE_PAUSE * pauses).await;
        }
    }

    async fn exchange_usage(self: Arc<Self>) {
        let mut taken = PeerStates::<UsageRevision>::default();
        let frontend = &*self;
        let reports = self.querier.coordinator().peers.reports();
        loop {
            tokio::time::sleep(EXCHANGE_INTERVAL).await;
            let fetch = |peer: Arc<Member>, _| async move { frontend.take_usage(&peer, None).await };
            // One record in a round, because it may be large.
            taken.fetch_changed(&self.querier.view(), reports, 1, fetch).await;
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
