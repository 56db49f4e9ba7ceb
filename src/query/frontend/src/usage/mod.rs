//! Keeps this node's record of which metrics are read as a shared document, so that little is lost with a disk.
//!
//! `report` asks all peers for theirs.

mod cost;
pub mod report;

use std::time::Duration;

use koios_cluster::Member;
use koios_documents::{Documents, Fetch, Pace, Sources};
use koios_metric_usage::UsageRecord;
use koios_peer_calls::CallError;

use crate::frontend::Frontend;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl Frontend {
    /// Reads the file, and follows the records of the peers. `has_run_before` says that the storage directory is not new.
    pub fn keep_usage(&self, documents: &Documents, has_run_before: bool) {
        let (usage, now_ms) = (self.querier.usage(), self.clock.now_ms());
        let saved = documents.read::<UsageRecord>();
        // Queries were answered whose record is lost.
        usage.merge(UsageRecord::begun(now_ms, has_run_before && saved.is_none()), now_ms);
        usage.merge(saved.unwrap_or_default(), now_ms);
        documents.follow(usage.record.clone(), Sources { peers: Pace::Slow, mirror: None });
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

    /// Merges what a peer has recorded of a tenant into the record of this node.
    async fn take_usage(&self, peer: &Member, tenant: Option<String>) -> Result<(), CallError> {
        let (querier, clock) = (self.querier.clone(), self.clock.clone());
        let answer =
            querier.coordinator().peers.call::<Fetch<UsageRecord>>(peer, &tenant, CALL_TIMEOUT).await?;
        let merge = move || {
            answer.parse().map(|record| querier.usage().merge(record.unwrap_or_default(), clock.now_ms()))
        };
        let merged = self.querier.run_on_pool(merge).await.map_err(|e| CallError::Full(e.to_string()))?;
        merged.map_err(|e| CallError::Malformed(e.to_string()))
    }
}
