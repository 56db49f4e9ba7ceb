//! Imports the data of a Prometheus if `--storage.path` is its data directory.
//!
//! This happens once, before the node serves requests. Blocks get a Koios meta.json and are linked into the
//! node's own bucket directory. If an object store is configured, they are copied from there in the
//! background (`former_buckets`), so the start does not wait for it. The WAL goes into the head shards, without
//! what blocks have, and late samples go into blocks. The files of Prometheus are not changed. A marker file
//! records the import. After a crash during the import, the next start deletes the incomplete head and imports
//! again.

use std::path::PathBuf;
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{BlockEntry, BlockMetaExtras};
use koios_model::{BlockId, Labels, ReplicaSlot, atomic_file};
use koios_objstore::{Bucket, BucketConfig};
use koios_tsdb::prometheus_import::{
    BlockTimes, PrometheusWal, WalImport, import_block, importable_blocks, is_prometheus_dir,
};
use koios_tsdb::{Shard, ShardOptions};

use super::ImportedBlocks;
use super::block_uploader::block_meta_extras;
use crate::store::{NodeStorage, StorageError};

/// File with the state of the import.
pub(super) const MARKER: &str = "moved-in";
const BEGUN: &str = "begun\n";
const DONE: &str = "done\n";

/// Imports the directory if it belongs to a Prometheus and was not imported before. `shards` has the options of all
/// shards, none of which is open yet.
///
/// # Errors
/// What could not be read or written. The next start tries again.
pub async fn run(storage: &Arc<NodeStorage>, shards: Vec<ShardOptions>) -> Result<(), StorageError> {
    let root = storage.dir.clone();
    let state = std::fs::read_to_string(root.join(MARKER)).unwrap_or_default();
    if state == DONE || !is_prometheus_dir(&root) {
        return Ok(());
    }
    let head = root.join("head");
    // Blocks without a WAL beside samples of this node are for `backfill`.
    if state != BEGUN && head.exists() && !root.join("wal").is_dir() {
        return Ok(());
    }
    tracing::info!(path = %root.display(), "found the data of a Prometheus; importing it");
    if state == BEGUN && head.exists() {
        std::fs::remove_dir_all(&head).map_err(StorageError::file(&head))?;
    }
    if head.exists() {
        return Err(format!(
            "{} has data of a Prometheus and samples of Koios, so an import would mix them. Move wal, wbl and \
             chunks_head elsewhere to import only the blocks, or use an empty --storage.path",
            root.display()
        ).into());
    }
    atomic_file::write(&root.join(MARKER), BEGUN.as_bytes())?;
    let staging = root.join("cut");
    std::fs::create_dir_all(&staging).map_err(StorageError::file(&staging))?;
    let thanos = thanos_section(&storage.external.get());
    let (sound, damaged) = importable_blocks(&root)?;
    let times = BlockTimes::new(&sound, &damaged);
    for (block, why) in damaged {
        tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
    }
    let adopted = sound.len();
    let own = own_bucket(storage).await?;
    for block in &sound {
        import_block(block, &own, &thanos)?;
    }
    let late = import_wal(storage.clone(), shards, staging, thanos, times).await?;
    for block in &late {
        koios_block::link_block(block, &own)?;
        std::fs::remove_dir_all(&block.path).map_err(StorageError::file(&block.path))?;
    }
    ImportedBlocks::of(&root, &sound).save()?;
    atomic_file::write(&root.join(MARKER), DONE.as_bytes())?;
    tracing::info!(
        blocks = adopted,
        late_blocks = late.len(),
        "import finished; the original files are unchanged"
    );
    Ok(())
}

/// What an imported block gets to count as own data.
pub(super) fn thanos_section(external: &Labels) -> ThanosMeta {
    block_meta_extras(external, ReplicaSlot(0)).thanos.unwrap_or_default()
}

/// The directory of the node's own bucket, which becomes a bucket if it is none.
async fn own_bucket(storage: &NodeStorage) -> Result<PathBuf, StorageError> {
    let config = BucketConfig::directory(storage.dir.join("bucket"));
    let fresh = BlockId::from_parts(storage.clock.now_ms().max(0) as u64, 0);
    let bucket = if storage.own_bucket {
        storage.bucket.clone()
    } else {
        storage.net.spawn(async move { Bucket::open(&config, fresh).await }).await??
    };
    bucket.check_writable()?;
    let root = bucket.local_root().ok_or("the node's own bucket is no directory")?;
    Ok(root.to_path_buf())
}

/// Imports the WAL into the shards, without what the blocks have or had. Returns the blocks with late
/// samples.
async fn import_wal(
    storage: Arc<NodeStorage>,
    shards: Vec<ShardOptions>,
    out_dir: PathBuf,
    thanos: ThanosMeta,
    times: BlockTimes,
) -> Result<Vec<BlockEntry>, StorageError> {
    let extras = BlockMetaExtras {
        thanos: Some(thanos),
        hints: vec!["from-out-of-order".to_owned()],
        ..BlockMetaExtras::default()
    };
    let pool = storage.pool.clone();
    let work = move || -> Result<Vec<BlockEntry>, StorageError> {
        let mut log = PrometheusWal::open(&storage.dir)?.without_blocks(times);
        let open = |o| Shard::open(o, storage.clock.clone()).map(|(shard, _)| shard);
        let mut shards = shards.into_iter().map(open).collect::<Result<Vec<Shard>, _>>()?;
        let report = WalImport {
            shards: &mut shards,
            route: &|slot, labels| storage.router.shard_of(slot, labels),
            out_dir: &out_dir,
            range_ms: storage.block_range_ms,
            extras,
        }
        .run(&mut log)?;
        for shard in &mut shards {
            shard.begin_checkpoint().and_then(|job| job.run())?;
        }
        let found = &log.report;
        tracing::info!(
            samples = report.into_head,
            late = report.into_blocks,
            contradictions = report.contradictions,
            deleted = found.deleted,
            in_blocks = found.in_blocks,
            exemplars = report.exemplars,
            exemplars_left = found.exemplars - report.exemplars.min(found.exemplars),
            unknown_samples = found.unknown_samples,
            torn = found.torn,
            "Prometheus WAL imported into the head"
        );
        for d in &found.damaged {
            tracing::error!(
                file = d.file,
                offset = d.offset,
                problem = d.what,
                "skipped a corrupted part of the Prometheus WAL"
            );
        }
        Ok(report.blocks.iter().map(|&id| BlockEntry { id, path: out_dir.join(id.to_string()) }).collect())
    };
    pool.run(work).await?
}
