//! Finds the samples of a block that the cluster lacks: for a restore, an undo, and before an old backup is removed.
//!
//! Each node answers for its head, and one for each bucket. What cannot be read or asked counts as lacking, and so does what
//! is deleted or has expired. Bound: one `SeriesBatch` at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::BlockMeta;
use koios_compact::series_changes::{BlockExpiry, level_of};
use koios_compact::series_holdings::{LackingSamples, SeriesBatch, intersect};
use koios_model::{BlockId, Matcher};
use koios_node_storage::StorageError;
use koios_peer_calls::{CallRefusal, PeerCalls};
use koios_runtime::disk::blocking;
use koios_store::block_import::backup_list::{CompareRequest, CompareResponse};
use koios_store::installations::BlockOwner;
use koios_store::own_blocks::tenant_of;
use koios_store::{ExternalLabelMode, PrefetchDepth, PrefetchRequest};

use crate::Deletions;

koios_peer_calls::peer_call! {
    HeadLacks = Read("head_lacks", CompareRequest) -> CompareResponse;
    BucketLacks = Read("bucket_lacks", CompareRequest) -> CompareResponse;
}

/// A block without external labels becomes one of the cluster that gets it.
fn is_own_data(meta: &BlockMeta) -> bool {
    meta.is_from_koios() || meta.external_labels().is_empty()
}

/// Whether equal series of two blocks are the same in queries.
fn is_same_kind(a: &BlockMeta, b: &BlockMeta) -> bool {
    let has_same_labels = match (is_own_data(a), is_own_data(b)) {
        (true, true) => tenant_of(a) == tenant_of(b),
        _ => a.external_labels() == b.external_labels(),
    };
    has_same_labels && a.resolution() == b.resolution()
}

impl Deletions {
    pub(crate) fn register_comparison(self: &Arc<Self>, calls: &PeerCalls) {
        let deletions = self.clone();
        calls.register_blocking::<HeadLacks>(move |request| {
            deletions.head_lacks(&request).map_err(CallRefusal::failed)
        });
        let deletions = self.clone();
        calls.register::<BucketLacks, _>(move |request| {
            let deletions = deletions.clone();
            async move { deletions.bucket_lacks(&request).await.map_err(CallRefusal::failed) }
        });
    }

    /// Asks all nodes. `calls` are those of this one.
    pub async fn compare(&self, calls: &PeerCalls, request: &CompareRequest) -> CompareResponse {
        // In this order, because samples move from a head to a bucket.
        let (heads, _) = self.ask_nodes::<HeadLacks>(calls, request).await;
        let (buckets, _) = self.ask_buckets::<BucketLacks>(calls, request).await;
        let mut all = CompareResponse {
            lacking: vec![None; request.batch.as_ref().map_or(0, SeriesBatch::len)],
            has_expired: self.setup.retention.has_ended_for(&request.block),
            ..CompareResponse::default()
        };
        for part in heads.into_iter().chain(buckets) {
            intersect(&mut all.lacking, part.lacking);
            all.has_time |= part.has_time;
            all.is_expiring |= part.is_expiring;
        }
        all
    }

    fn head_lacks(&self, request: &CompareRequest) -> Result<CompareResponse, StorageError> {
        let CompareRequest { block, batch } = request;
        let overlaps =
            self.storage.heads.stats().is_some_and(|head| block.overlaps(head.min_time, head.max_time));
        let has_time = overlaps && is_own_data(block) && block.resolution() == 0;
        let mut response = CompareResponse { has_time, ..CompareResponse::default() };
        if let Some(batch) = batch.as_ref().filter(|_| has_time) {
            let mut lacking = LackingSamples::new(batch);
            let of_tenant =
                [Matcher::equal(koios_tenant::STORED_LABEL, tenant_of(block).unwrap_or_default())];
            for head in self.storage.heads.all().map_err(StorageError::other)? {
                for (hash, chunks) in head.select_by_hash(&of_tenant, &|hash| lacking.wanted(hash))? {
                    lacking.add_chunks(hash, &chunks).map_err(StorageError::other)?;
                }
            }
            response.lacking = lacking.finish();
        }
        Ok(response)
    }

    async fn bucket_lacks(&self, request: &CompareRequest) -> Result<CompareResponse, StorageError> {
        let (CompareRequest { block, batch }, storage) = (request, &self.storage);
        let view = if batch.is_none() { storage.catalogue.refresh().await? } else { storage.view() };
        let (first, last) =
            batch.as_ref().and_then(SeriesBatch::times).unwrap_or((block.min_time, block.max_time));
        let counts = |meta: &&Arc<BlockMeta>| {
            is_same_kind(meta, block)
                && meta.overlaps(first, last)
                && storage.own_blocks().owner(meta) != BlockOwner::Other
                && view.marks(meta.ulid).is_none_or(|marks| marks.deletion_ms.is_none())
                && !view.damaged_blocks().contains_key(&meta.ulid)
        };
        let ids = Vec::from_iter(view.active_blocks().filter(counts).map(|meta| meta.ulid));
        let expiry =
            BlockExpiry::hidden(&self.setup.retention.plan(), block, level_of(block), storage.clock.now_ms());
        let removed_until_ms =
            self.setup.compaction.own().map(|own| own.stats.expired_until_ms.load(Ordering::Relaxed));
        let is_expiring =
            expiry.series.is_some() || removed_until_ms.is_some_and(|ms| ms != 0 && block.min_time < ms);
        let mut response =
            CompareResponse { has_time: !ids.is_empty(), is_expiring, ..CompareResponse::default() };
        if let Some(batch) = batch {
            let mut lacking = LackingSamples::new(batch);
            for id in ids {
                if let Err(err) = self.strike_out(&mut lacking, id, (first, last)).await {
                    tracing::debug!(block = %id, %err, "block cannot be read, so its samples count as lacking");
                }
            }
            response.lacking = lacking.finish();
        }
        Ok(response)
    }

    async fn strike_out(
        &self,
        lacking: &mut LackingSamples<'_>,
        id: BlockId,
        times: (i64, i64),
    ) -> Result<(), StorageError> {
        let pool = &self.storage.block_pool;
        let mut request = PrefetchRequest {
            matchers: Arc::default(),
            label_mode: ExternalLabelMode::WithoutClusterLabels,
            depth: PrefetchDepth::Series,
            only: None,
            series_limit: usize::MAX,
            picked_max: u64::MAX,
            series_max: u64::MAX,
            bytes_max: u64::MAX,
        };
        let (index, _) = pool.prefetch(&pool.get(id).await?, &request, (i64::MIN, i64::MAX)).await?;
        let numbers: Arc<[u32]> = blocking(|| lacking.wanted_series(index.block()))?.into();
        if numbers.is_empty() {
            return Ok(());
        }
        (request.depth, request.only) = (PrefetchDepth::Chunks, Some(numbers.clone()));
        let (block, _) = pool.prefetch(&index, &request, times).await?;
        Ok(blocking(|| lacking.add_series(block.block(), &numbers))?)
    }
}
