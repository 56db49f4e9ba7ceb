//! The node's side of `koios import`: stores a part, and says what will become of its samples.

use std::collections::VecDeque;
use std::sync::Arc;

use koios_bucket_compaction::policy::{compaction_policy, local_policy};
use koios_bucket_compaction::series_retention::SeriesRetention;
use koios_compact::bucket_plan::CompactionPolicy;
use koios_compact::disk_usage::{dir_bytes, file_system_bytes};
use koios_compact::retention::Retention;
use koios_compact::series_changes::RetentionPlan;
use koios_config::Config;
use koios_heads::write_limits;
use koios_ledger::repair::receivers;
use koios_model::duration::format_duration;
use koios_model::{ErrorCode, HasErrorCode, Reloadable};
use koios_node_storage::StorageError;
use koios_node_storage::catalogue_handle::peers_have_catalogue;
use koios_remote_api::import::{
    ImportError, ImportRequest, SKIP_REASONS, UnsentSamples, decode_part, label_limits, time_range,
};
use koios_remote_api::read::checked_chunks::count_samples;
use koios_remote_api::{SampleAccount, WriteLimits};
use koios_tenant::TenantScope;
use parking_lot::Mutex;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use crate::series_importer::SeriesImporter;

/// A part counts as a repeat if it is among this many before it.
const RECENT_PARTS: usize = 256;
/// The greatest number of samples that a client is believed, so that sums do not overflow.
const UNSENT_MAX: u64 = 1 << 40;

/// Why a part is not stored.
#[derive(Debug, thiserror::Error)]
pub enum HistoryImportError {
    /// It is invalid.
    #[error(transparent)]
    Refused(#[from] ImportError),
    /// The disk or the bucket has failed. It is safe to repeat the request.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl HasErrorCode for HistoryImportError {
    fn code(&self) -> ErrorCode {
        if let Self::Refused(_) = self { ErrorCode::BadData } else { ErrorCode::Unavailable }
    }
}

/// Takes the parts of imports.
pub struct HistoryImport {
    importer: SeriesImporter,
    limits: WriteLimits,
    /// How the bucket is compacted.
    policy: CompactionPolicy,
    by_time: Arc<SeriesRetention>,
    /// Has the limit of size of the node's own bucket.
    retention: Reloadable<Retention>,
    account: SampleAccount,
    recent_parts: Mutex<VecDeque<u128>>,
}

impl HistoryImport {
    /// For a node with this configuration and these retentions.
    pub fn new(
        importer: SeriesImporter,
        config: &Config,
        retention: Reloadable<Retention>,
        by_time: Arc<SeriesRetention>,
        account: SampleAccount,
    ) -> Self {
        let policy = if importer.storage.own_bucket {
            local_policy(config, retention.get().time_ms)
        } else {
            compaction_policy(config).unwrap_or_default()
        };
        let limits = write_limits(&config.koios.receive);
        Self { importer, limits, policy, by_time, retention, account, recent_parts: Mutex::default() }
    }

    /// Stores the series of the request. Returns `data` and `warnings` of the response.
    ///
    /// # Errors
    /// See `HistoryImportError`.
    pub async fn import(&self, request: ImportRequest) -> Result<(Value, Vec<String>), HistoryImportError> {
        let ImportRequest { job, scope, body, range, unsent } = request;
        let storage = &self.importer.storage;
        storage.bucket.check_writable().map_err(StorageError::from)?;
        let (limits, now_ms, owner) =
            (label_limits(self.limits, scope.as_ref()), storage.clock.now_ms(), scope.clone());
        let decode =
            move || decode_part(&body, &limits, owner.as_ref(), now_ms).map(|part| (part, xxh3_128(&body)));
        let (series, digest) = storage.pool.run(decode).await.map_err(StorageError::from)??;
        let (range, tenant) = (time_range(&series).or(range), scope.as_ref().and_then(TenantScope::mark));
        let samples = series.iter().map(|(_, chunks)| count_samples(chunks)).sum();
        let series_count = series.len();
        self.importer.import(&format!("{job} {digest}"), tenant.map(str::to_owned), series).await?;
        self.count(digest ^ xxh3_128(job.as_bytes()), samples, unsent);
        let mut warnings = Vec::new();
        if let Some((first, _)) = range {
            warnings.extend(self.age_warnings(tenant, first));
            warnings.extend(self.size_warning().await?);
        }
        let data = json!({
            // A block that crosses no multiple of this time is compacted like those that are cut from the head.
            "blockMilliseconds": self.policy.ranges_ms.last(),
            "labelLimits": [limits.labels, limits.name_bytes, limits.value_bytes, limits.info_labels],
            "series": series_count,
            "tenant": scope.as_ref().and_then(TenantScope::single),
            "storage": self.storage_identity(),
            "isReplicated": range.is_none_or(|range| self.is_replicated(range)),
        });
        Ok((data, warnings))
    }

    fn count(&self, part: u128, samples: u64, (repeated, skipped): UnsentSamples) {
        let mut recent = self.recent_parts.lock();
        let stored = if recent.contains(&part) { 0 } else { samples };
        if stored > 0 {
            recent.push_front(part);
            recent.truncate(RECENT_PARTS);
        }
        let repeated = repeated.min(UNSENT_MAX) + samples - stored;
        self.account.count(stored + repeated, stored, repeated);
        for (name, samples, times) in skipped {
            let other =
                koios_remote_api::DropReason::rejected("other", "other", "see the output of koios import");
            let reason = SKIP_REASONS.into_iter().find(|reason| reason.name == name).unwrap_or(other);
            self.account.count(samples.min(UNSENT_MAX), 0, 0);
            self.account.count_dropped(reason, samples.min(UNSENT_MAX), times, String::new);
        }
    }

    /// Changes when earlier parts may be gone, so that a client does not go on in an empty cluster.
    fn storage_identity(&self) -> String {
        let storage = &self.importer.storage;
        let cluster = storage.own_blocks().cluster().filter(|id| !id.is_empty());
        cluster.unwrap_or_else(|| format!("{}/{}", storage.node, self.importer.gossip.record().born))
    }

    /// Whether the other nodes can answer for the blocks that this node has of these times.
    fn is_replicated(&self, (first, last): (i64, i64)) -> bool {
        let (storage, view) = (&self.importer.storage, self.importer.gossip.view());
        if !storage.own_bucket {
            return peers_have_catalogue(&view, storage.view().digest());
        }
        let unreplicated = storage.ledger.lock().unreplicated().node;
        receivers(&view).is_empty() || unreplicated.iter().all(|r| r.until < first || r.from > last)
    }

    /// One sentence for each retention by time that has ended for a sample of the time `t`.
    fn age_warnings(&self, tenant: Option<&str>, t: i64) -> Vec<String> {
        let plan = self.by_time.plan();
        let age_ms = self.importer.storage.clock.now_ms().saturating_sub(t);
        let parts = if plan.rules.is_empty() {
            let none =
                RetentionPlan { external_labels: plan.external_labels.clone(), ..RetentionPlan::default() };
            vec![
                (
                    RetentionPlan { local_ms: plan.local_ms, ..none.clone() },
                    "samples",
                    "--storage.tsdb.retention.time on all nodes",
                ),
                (
                    RetentionPlan { of_blocks: plan.of_blocks.clone(), ..none.clone() },
                    "raw samples",
                    "retention_raw in koios.compact on all nodes",
                ),
                (
                    RetentionPlan { tenants: plan.tenants.clone(), ..none },
                    "samples",
                    "the retention of the tenant in its limits",
                ),
            ]
        } else {
            vec![(
                (*plan).clone(),
                "samples of some series",
                "their entry of retention_by_series in koios.compact on all nodes",
            )]
        };
        let limits = parts.into_iter().map(|(part, what, setting)| (part.shortest_ms(tenant), what, setting));
        Vec::from_iter(limits.filter(|(keep_ms, ..)| *keep_ms < age_ms).map(|(keep_ms, what, setting)| {
            let keep = format_duration(keep_ms);
            format!(
                "the retention will delete the imported {what} that are older than {keep}. To keep them, raise {setting} and \
                 import again"
            )
        }))
    }

    async fn size_warning(&self) -> Result<Option<String>, StorageError> {
        let (storage, retention) = (&self.importer.storage, self.retention.get());
        let Some(root) = storage.own_root().map(std::path::Path::to_owned) else { return Ok(None) };
        let head = storage.head_dir();
        let is_full = move || {
            let bytes_max = retention.bytes_max(file_system_bytes(&root).unwrap_or(u64::MAX));
            bytes_max > 0 && dir_bytes(&root) + dir_bytes(&head) > bytes_max
        };
        let warning = "the storage is above its retention by size, which will delete the oldest samples, imported or \
            not. To keep them, raise --storage.tsdb.retention.size on all nodes and import again";
        Ok(storage.pool.run(is_full).await?.then(|| warning.to_owned()))
    }
}
