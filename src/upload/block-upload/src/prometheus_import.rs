//! Imports the data of a Prometheus if `--storage.path` is its data directory.
//!
//! This happens once, before the node serves requests. Blocks get a Koios meta.json and are linked into the
//! node's own bucket directory. If an object store is configured, they are copied from there in the
//! background (`former_buckets`), so the start does not wait for it. The WAL goes into the head shards, without
//! what blocks have, and late samples go into blocks. The files of Prometheus are not changed. A marker file
//! records the import. After a crash during the import, the next start deletes the incomplete head and imports
//! again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_block::{BlockEntry, BlockMetaExtras};
use koios_cluster::TimeRange;
use koios_ledger::{Event, Scope};
use koios_model::{BlockId, atomic_file};
use koios_node_storage::{BlockStorage, NodeStorage, StorageError};
use koios_objstore::{Bucket, BucketConfig};
use koios_store::block_import::{BlockSource, Check, ImportTarget, Labelling, import_block};
use koios_tsdb::prometheus_import::{
    BlockTimes, PrometheusWal, WalImport, importable_blocks, is_prometheus_dir,
};
use koios_tsdb::{HeadStats, Shard, ShardOptions};

use crate::imported_blocks::{ImportedBlocks, MARKER};

const BEGUN: &str = "begun\n";
const DONE: &str = "done\n";

/// Imports the directory if it belongs to a Prometheus and was not imported before. `shards` has the options of all
/// shards, none of which is open yet. The ledger gets the time of corrupted data, so that results say what they lack,
/// and that of the head: no scrape or write stands for these samples, so nothing else would copy them.
///
/// # Errors
/// What could not be read or written. The next start tries again.
pub async fn run(storage: &Arc<NodeStorage>, shards: Vec<ShardOptions>) -> Result<(), StorageError> {
    let root = storage.dir.clone();
    if !begin(&root)? {
        return Ok(());
    }
    let staging = root.join("cut");
    std::fs::create_dir_all(&staging).map_err(StorageError::file(&staging))?;
    let (sound, damaged) = importable_blocks(&root)?;
    let times = BlockTimes::new(&sound, &damaged);
    for (block, why) in damaged {
        tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
    }
    let own = own_bucket(storage).await?;
    let view = storage.view();
    let labelling =
        Labelling::Cluster { own: storage.own_blocks(), bucket: view.blocks(), tenant: None, claims: true };
    let ImportedWal { heads, late, is_damaged } =
        import_wal(storage.clone(), shards, staging, times.clone()).await?;
    for head in heads.iter().filter(|head| head.min_time <= head.max_time) {
        let range = TimeRange { from: head.min_time, until: head.max_time };
        storage.ledger.record(Event::Declared(Scope::Node, range)).map_err(StorageError::other)?;
    }
    for block in sound.iter().chain(&late) {
        import_block(
            BlockSource::Directory(&block.path, Check::Index),
            labelling,
            ImportTarget::Directory(&own),
        )
        .await?;
    }
    let missing = times.missing(is_damaged, storage.clock.now_ms());
    if !missing.is_empty() {
        let missing =
            Vec::from_iter(missing.into_iter().map(|(from, until)| TimeRange { from: from.max(0), until }));
        storage
            .ledger
            .record(Event::Lost { all: &missing, unreplicated: &missing })
            .map_err(StorageError::other)?;
    }
    for block in &late {
        std::fs::remove_dir_all(&block.path).map_err(StorageError::file(&block.path))?;
    }
    ImportedBlocks::of(&root, &sound).save()?;
    atomic_file::write(&root.join(MARKER), DONE.as_bytes())?;
    tracing::info!(
        blocks = sound.len(),
        late_blocks = late.len(),
        "import finished; the original files are unchanged"
    );
    Ok(())
}

/// Records that an import begins, if one is due, and deletes the head of an unfinished one.
fn begin(root: &Path) -> Result<bool, StorageError> {
    let marker = root.join(MARKER);
    let state = match std::fs::read_to_string(&marker) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(StorageError::file(&marker))?,
    };
    if state == DONE {
        return Ok(false);
    }
    if !is_prometheus_dir(root)? {
        if state == BEGUN {
            // From now on the head has acknowledged samples, which no later import may delete.
            std::fs::remove_file(&marker).map_err(StorageError::file(&marker))?;
            koios_block::sync_dir(root)?;
        }
        return Ok(false);
    }
    let head = root.join("head");
    // Blocks without a WAL beside samples of this node are for `backfill`.
    let exists = |path: &Path| path.try_exists().map_err(StorageError::file(path));
    if state != BEGUN && exists(&head)? && !exists(&root.join("wal"))? {
        return Ok(false);
    }
    tracing::info!(path = %root.display(), "found the data of a Prometheus; importing it");
    if state == BEGUN && exists(&head)? {
        std::fs::remove_dir_all(&head).map_err(StorageError::file(&head))?;
    }
    if exists(&head)? {
        return Err(format!(
            "{} has data of a Prometheus and samples of Koios, so an import would mix them. Move wal, wbl and \
             chunks_head elsewhere to import only the blocks, or use an empty --storage.path",
            root.display()
        ).into());
    }
    atomic_file::write(&marker, BEGUN.as_bytes())?;
    Ok(true)
}

/// The directory of the node's own bucket, which becomes a bucket if it is none.
pub(crate) async fn own_bucket(storage: &BlockStorage) -> Result<PathBuf, StorageError> {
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

struct ImportedWal {
    /// What each shard holds now.
    heads: Vec<HeadStats>,
    /// The blocks with late samples.
    late: Vec<BlockEntry>,
    /// Whether a part of the WAL is corrupted.
    is_damaged: bool,
}

/// Imports the WAL into the shards, without what the blocks have or had.
async fn import_wal(
    storage: Arc<NodeStorage>,
    shards: Vec<ShardOptions>,
    out_dir: PathBuf,
    times: BlockTimes,
) -> Result<ImportedWal, StorageError> {
    let extras =
        BlockMetaExtras { hints: vec!["from-out-of-order".to_owned()], ..BlockMetaExtras::default() };
    let pool = storage.pool.clone();
    let work = move || -> Result<ImportedWal, StorageError> {
        let mut log = PrometheusWal::open(&storage.dir)?.without_blocks(times);
        let open = |o| Shard::open(o, storage.clock.clone()).map(|(shard, _)| shard);
        let mut shards = shards.into_iter().map(open).collect::<Result<Vec<Shard>, _>>()?;
        let report = WalImport {
            shards: &mut shards,
            route: &|slot, labels| storage.shards.shard_of(slot, labels),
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
        let late = report.blocks.iter().map(|&id| BlockEntry { id, path: out_dir.join(id.to_string()) });
        let heads = shards.iter().map(|shard| shard.view().stats()).collect();
        Ok(ImportedWal { heads, late: late.collect(), is_damaged: !found.damaged.is_empty() })
    };
    pool.run(work).await?
}
