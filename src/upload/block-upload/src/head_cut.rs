//! Writes a time range of the head to a block and uploads it.
//!
//! The id of a block is derived from its writer, slot, range and a digest of the samples. So a second attempt writes the
//! same block, and samples that came late for a range make another one.

use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_node_storage::block_ids::block_id;
use koios_node_storage::head_parts::HeadPart;
use koios_node_storage::{BlockStorage, NodeStorage, StorageError};
use koios_objstore::block_transfer;
use koios_store::block_import::publish::{BlockOrigin, PublishOutcome, publish};
use koios_tsdb::{CutSeries, HeadView, cut_block, next_cut_range, sample_count_and_digest};
use tokio::sync::Semaphore;

/// Number of ids tried per block. An id cannot be used again after its upload was treated as abandoned.
const ATTEMPTS: u32 = 8;

/// Each tenant has a block, and most of the time of a small one is spent waiting for the bucket.
pub const BLOCKS_AT_ONCE: usize = 64;
/// So many of them are written or opened at a time, or uploaded if they are large. That bounds the memory.
pub const LARGE_BLOCKS_AT_ONCE: usize = 8;
/// The most series and samples of a small block, which has about 2 MB.
const SMALL_SERIES_MAX: u64 = 5_000;
const SMALL_SAMPLES_MAX: u64 = 500_000;

/// The oldest block range of the head, if it is complete.
pub fn next_range(storage: &NodeStorage) -> Option<(i64, i64)> {
    let stats = storage.heads.stats()?;
    // A sample from a fast clock must not end a range for all others.
    let newest = stats.max_time.min(storage.clock.now_ms());
    next_cut_range(stats.min_time, newest, storage.block_range_ms, stats.out_of_order_window_ms)
}

/// Writes and uploads the `wanted` series of a part. Returns the id of the block and its number of new samples.
/// `permits` has `LARGE_BLOCKS_AT_ONCE` for all parts.
pub async fn cut_part(
    storage: &BlockStorage,
    writer: &str,
    views: &[Arc<HeadView>],
    part: &HeadPart,
    wanted: CutSeries,
    (mint, maxt): (i64, i64),
    permits: &Semaphore,
) -> Result<Option<(BlockId, u64)>, StorageError> {
    let mut permit = permits.acquire().await.ok();
    let (counted, series) = (views.to_vec(), wanted.clone());
    let count = storage.pool.run(move || sample_count_and_digest(&counted, series, mint, maxt));
    let (samples, digest) = count.await??;
    if samples == 0 {
        return Ok(None);
    }
    let origin = part.origin(&format!("{writer}/{samples}/{digest}"));
    for attempt in 0..ATTEMPTS {
        let id = block_id(&origin, part.slot, (mint, maxt), attempt);
        // Written before a crash. It may have been compacted since.
        if storage.view().contains_samples_of(id) {
            return Ok(Some((id, 0)));
        }
        let out_dir = storage.dir.join("cut");
        let dir = out_dir.join(id.to_string());
        koios_runtime::disk::remove_dir(&dir);
        koios_runtime::disk::create_dir(&out_dir).map_err(StorageError::file(&out_dir))?;
        let (series, views) = (wanted.clone(), views.to_vec());
        let mut extras = part.extras(&storage.external.get());
        let thanos = extras.thanos.get_or_insert_default();
        storage.own_blocks().describe(thanos, (mint, maxt), &storage.node, storage.view().blocks());
        let cut = storage.pool.run(move || cut_block(&views, series, mint, maxt, &out_dir, id, extras)).await;
        let Some(meta) = cut?? else {
            return Ok(None);
        };
        permit.take_if(|_| meta.stats.num_series <= SMALL_SERIES_MAX && samples <= SMALL_SAMPLES_MAX);
        storage.expect_copy(&meta);
        let outcome = upload(storage, writer, &dir, &meta).await?;
        // Removing large files takes long, and this is a network thread.
        let _ = tokio::fs::remove_dir_all(&dir).await;
        if outcome == PublishOutcome::Published {
            return Ok(Some((id, meta.stats.num_samples)));
        }
    }
    Err(format!(
        "{ATTEMPTS} uploads of this block were aborted from outside. Check which program deletes \
         objects in the bucket"
    )
    .into())
}

async fn upload(
    storage: &BlockStorage,
    writer: &str,
    dir: &Path,
    meta: &BlockMeta,
) -> Result<PublishOutcome, StorageError> {
    if !storage.own_bucket {
        let origin = BlockOrigin::of_node(writer);
        return Ok(publish(&storage.bucket, dir, meta, &origin).await?.0);
    }
    let uploaded = block_transfer::upload_block(&storage.bucket, dir, meta.ulid).await;
    Ok(uploaded.map(|_| PublishOutcome::Published)?)
}

/// Waits until this node can serve the blocks.
pub async fn wait_until_visible(storage: &BlockStorage, ids: &[BlockId]) -> Result<(), StorageError> {
    let mut view = storage.view();
    if !ids.iter().all(|id| view.contains_samples_of(*id)) {
        view = storage.catalogue.refresh().await?;
    }
    if let Some(id) = ids.iter().find(|id| !view.blocks().contains_key(id) && !view.contains_samples_of(**id))
    {
        return Err(format!("uploaded block {id} is not in the bucket").into());
    }
    let opened = Vec::from_iter(
        ids.iter().filter(|id| view.blocks().contains_key(id)).map(|id| storage.block_pool.get(*id)),
    );
    let mut opened = futures::stream::iter(opened).buffered(LARGE_BLOCKS_AT_ONCE);
    while let Some(block) = opened.next().await {
        block.map_err(|e| StorageError::context("uploaded block cannot be opened", e))?;
    }
    Ok(())
}
