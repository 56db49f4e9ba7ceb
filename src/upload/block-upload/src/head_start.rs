//! Opens the shards of the head at a start, whatever the size of their WAL.
//!
//! If the series do not fit into the memory, all samples go into blocks of the node's own bucket directory, and the head
//! begins empty. With a shared bucket they are copied from there in the background (`former_buckets`).

use std::sync::Arc;

use koios_model::RequestMemory;
use koios_node_storage::wal_blocks::WalBlocks;
use koios_node_storage::{BlockStorage, StorageError};
use koios_store::block_import::{BlockSource, Check, ImportTarget, Labelling, import_block};
use koios_tsdb::{HEADROOM_BYTES, ReplayReport, Shard, ShardOptions, TsdbError};

use crate::prometheus_import::own_bucket;

type OpenShards = Vec<(Shard, ReplayReport)>;

/// Replays the WAL of all shards. Call it before the former buckets and the catalogue are opened.
///
/// # Errors
/// What could not be read or written.
pub async fn open(
    storage: &Arc<BlockStorage>,
    shards: Vec<ShardOptions>,
    memory: &Arc<RequestMemory>,
) -> Result<OpenShards, StorageError> {
    let (opened, mut reports) = replay(storage, &shards, memory).await?;
    let series: u64 = opened.iter().map(|(_, report)| report.series).sum();
    if opened.len() == shards.len() && memory.request().add(series * HEADROOM_BYTES).is_ok() {
        return Ok(opened);
    }
    drop(opened);
    tracing::warn!("the series of the WAL do not fit into the memory. Writing them to blocks, part by part");
    for (report, cleared) in reports.iter_mut().zip(empty_own_wal(storage, shards.clone(), memory).await?) {
        // A replay that has succeeded has also set its damaged files aside.
        report.get_or_insert(cleared);
    }
    let (opened, _) = replay(storage, &shards, &RequestMemory::unlimited()).await?;
    Ok(opened.into_iter().zip(reports).map(|((shard, new), first)| (shard, first.unwrap_or(new))).collect())
}

/// The shards that fit into the memory, and for each shard its report if it did.
async fn replay(
    storage: &BlockStorage,
    shards: &[ShardOptions],
    memory: &Arc<RequestMemory>,
) -> Result<(OpenShards, Vec<Option<ReplayReport>>), StorageError> {
    let open = |options: &ShardOptions| {
        let (options, clock) =
            (ShardOptions { replay_memory: memory.clone(), ..options.clone() }, storage.clock.clone());
        storage.pool.run(move || Shard::open(options, clock))
    };
    let (mut opened, mut reports) = (Vec::new(), Vec::new());
    for (number, shard) in futures::future::join_all(shards.iter().map(open)).await.into_iter().enumerate() {
        let shard = match shard? {
            Err(TsdbError::NoMemory(_)) => None,
            shard => Some(shard.map_err(|e| StorageError::context(format!("shard {number}"), e))?),
        };
        reports.push(shard.as_ref().map(|(_, report)| report.clone()));
        opened.extend(shard);
    }
    Ok((opened, reports))
}

/// Moves all samples of this node's WAL into blocks of its own bucket directory. No shard may be open. Returns the
/// report of each shard. After an error the WAL still has its samples, or blocks have them.
async fn empty_own_wal(
    storage: &Arc<BlockStorage>,
    shards: Vec<ShardOptions>,
    memory: &Arc<RequestMemory>,
) -> Result<Vec<ReplayReport>, StorageError> {
    let scratch = storage.dir.join("cut").join("wal");
    let first = shards.first().ok_or("the head has no shard")?.clone();
    let wal = WalBlocks {
        storage: Some(storage.clone()),
        clock: storage.clock.clone(),
        shards: shards.iter().map(|options| (options.shard, options.dir.clone())).collect(),
        options: ShardOptions { series_limit: Arc::default(), replay_memory: memory.clone(), ..first },
        scratch: scratch.clone(),
        external: storage.external.get(),
        deletions: Vec::new(),
        attempt: format!("{}\n{}", storage.node, storage.clock.now_ms()),
    };
    let (blocks, _) = storage.pool.run(move || wal.write()).await??;
    let own = own_bucket(storage).await?;
    for (dir, _) in &blocks {
        import_block(
            BlockSource::Directory(dir, Check::Index),
            Labelling::Keep,
            ImportTarget::Directory(&own),
        )
        .await?;
    }
    let samples: u64 = blocks.iter().map(|(_, meta)| meta.stats.num_samples).sum();
    tracing::info!(blocks = blocks.len(), samples, "the samples of the WAL are in blocks now");
    let clock = storage.clock.clone();
    let clear = move || {
        let _ = std::fs::remove_dir_all(&scratch);
        shards.into_iter().map(|options| Shard::clear(options, clock.clone())).collect::<Result<_, _>>()
    };
    Ok(storage.pool.run(clear).await??)
}
