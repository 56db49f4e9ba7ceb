//! Imports the data of a Prometheus if `--storage.path` is its data directory.
//!
//! This happens once, before the node serves requests. Blocks get a Koios meta.json and are linked into the
//! node's own bucket directory. If an object store is configured, they are copied from there in the
//! background (`bucket::former`), so the start does not wait for it. The WAL goes into the head shards, without
//! what blocks have, and late samples go into blocks. The files of Prometheus are not changed. A marker file
//! records the import. After a crash during the import, the next start deletes the incomplete head and imports
//! again.

use std::path::{Path, PathBuf};

use koios_actors::upload::block_uploader::block_meta_extras;
use koios_block::meta::ThanosMeta;
use koios_block::{BlockEntry, BlockMetaExtras, sync_dir};
use koios_model::{BlockId, Labels, ReplicaSlot};
use koios_objstore::{Bucket, BucketConfig};
use koios_tsdb::Shard;
use koios_tsdb::prometheus_import::{
    BlockTimes, PrometheusWal, WalImport, import_block, importable_blocks, is_prometheus_dir,
};

use crate::backfill::imported_blocks::ImportedBlocks;
use crate::components::{IngestComponents, NodeComponents, shard_options};
use crate::settings::Settings;

/// File with the state of the import.
pub const MARKER: &str = "moved-in";
const BEGUN: &str = "begun\n";
const DONE: &str = "done\n";

/// Imports the directory if it belongs to a Prometheus and was not imported before.
///
/// # Errors
/// What could not be read or written. The next start tries again.
pub async fn run(settings: &Settings, components: &NodeComponents) -> Result<(), String> {
    let root = settings.args.storage_path.clone();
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
        std::fs::remove_dir_all(&head).map_err(|e| format!("{}: {e}", head.display()))?;
    }
    if head.exists() {
        return Err(format!(
            "{} has data of a Prometheus and samples of Koios, so an import would mix them. Move wal, wbl and \
             chunks_head elsewhere to import only the blocks, or use an empty --storage.path",
            root.display()
        ));
    }
    write_marker(&root, BEGUN)?;
    let staging = root.join("cut");
    std::fs::create_dir_all(&staging).map_err(|e| format!("{}: {e}", staging.display()))?;
    let thanos = thanos_section(&components.blocks.external.get());
    let (sound, damaged) = importable_blocks(&root).map_err(|e| e.to_string())?;
    let times = BlockTimes::new(&sound, &damaged);
    for (block, why) in damaged {
        tracing::error!(block = %block.id, err = %why, "block cannot be read and is not imported");
    }
    let adopted = sound.len();
    let own = own_bucket(settings, components).await?;
    for block in &sound {
        import_block(block, &own, &thanos).map_err(|e| e.to_string())?;
    }
    let late = import_wal(settings, &components.ingest, &staging, (&thanos, times)).await?;
    for block in &late {
        koios_block::link_block(block, &own).map_err(|e| e.to_string())?;
        std::fs::remove_dir_all(&block.path).map_err(|e| format!("{}: {e}", block.path.display()))?;
    }
    ImportedBlocks::of(&root, &sound).save()?;
    write_marker(&root, DONE)?;
    tracing::info!(
        blocks = adopted,
        late_blocks = late.len(),
        "import finished; the original files are unchanged"
    );
    Ok(())
}

/// What an imported block gets to count as own data.
pub fn thanos_section(external: &Labels) -> ThanosMeta {
    block_meta_extras(external, ReplicaSlot(0)).thanos.unwrap_or_default()
}

/// The directory of the node's own bucket, which becomes a bucket if it is none.
async fn own_bucket(settings: &Settings, components: &NodeComponents) -> Result<PathBuf, String> {
    let config = BucketConfig::directory(settings.args.storage_path.join("bucket"));
    let fresh = BlockId::from_parts(components.runtime.clock.now_ms().max(0) as u64, 0);
    let bucket = match settings.own_bucket {
        true => components.blocks.bucket.clone(),
        false => {
            let open = async move { Bucket::open(&config, fresh).await.map_err(|e| e.to_string()) };
            components.runtime.net.spawn(open).await.map_err(|e| e.to_string())??
        }
    };
    bucket.check_writable().map_err(|e| e.to_string())?;
    bucket
        .local_root()
        .map(Path::to_path_buf)
        .ok_or_else(|| "the node's own bucket is no directory".to_owned())
}

/// Imports the WAL into the shards, without what the blocks have or had. Returns the blocks with late
/// samples.
async fn import_wal(
    settings: &Settings,
    ingest: &IngestComponents,
    staging: &Path,
    (thanos, times): (&ThanosMeta, BlockTimes),
) -> Result<Vec<BlockEntry>, String> {
    let (root, out_dir): (PathBuf, PathBuf) = (settings.args.storage_path.clone(), staging.to_path_buf());
    let options: Vec<_> = (0..ingest.heads.shards()).map(|n| shard_options(settings, n)).collect();
    let extras = BlockMetaExtras {
        thanos: Some(thanos.clone()),
        hints: vec!["from-out-of-order".to_owned()],
        ..BlockMetaExtras::default()
    };
    let (clock, distributor) = (ingest.runtime.clock.clone(), ingest.distributor.clone());
    let range_ms = settings.config.koios.storage.block_range_ms;
    let work = move || -> Result<Vec<BlockEntry>, String> {
        let mut log = PrometheusWal::open(&root).map_err(|e| e.to_string())?.without_blocks(times);
        let open = |o| Shard::open(o, clock.clone()).map(|(s, _)| s).map_err(|e| e.to_string());
        let mut shards = options.into_iter().map(open).collect::<Result<Vec<Shard>, String>>()?;
        let report = WalImport {
            shards: &mut shards,
            route: &|slot, labels| distributor.shard_of(slot, labels),
            out_dir: &out_dir,
            range_ms,
            extras,
        }
        .run(&mut log)
        .map_err(|e| e.to_string())?;
        for shard in &mut shards {
            shard.begin_checkpoint().and_then(|job| job.run()).map_err(|e| e.to_string())?;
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
    ingest.runtime.pool.run(work).await.map_err(|e| e.to_string())?
}

/// Writes the marker file durably.
fn write_marker(root: &Path, state: &str) -> Result<(), String> {
    let tmp = root.join("moved-in.tmp");
    let write = || -> std::io::Result<()> {
        std::fs::write(&tmp, state)?;
        std::fs::File::open(&tmp)?.sync_all()?;
        std::fs::rename(&tmp, root.join(MARKER))
    };
    write().map_err(|e| format!("{}: {e}", tmp.display()))?;
    sync_dir(root).map_err(|e| e.to_string())
}
