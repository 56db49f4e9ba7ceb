//! `koios bucket verify --repair`: writes a block again with valid labels, without repeated chunks, and without samples outside of
//! its times. The new block replaces the old one, which compaction then removes.

use std::path::Path;

use koios_block::{Block, Interval};
use koios_compact::{MergeOptions, merge_blocks};
use koios_model::{BlockId, SystemClock};
use koios_objstore::Bucket;
use koios_store::block_import::{BlockSource, Check, ImportTarget, Labelling, import_block};

use crate::ToolResult;

/// Repairs the block in `dir`. Returns the ids of what was uploaded.
pub(super) async fn repair(bucket: &Bucket, dir: &Path, scratch: &Path) -> ToolResult<Vec<BlockId>> {
    std::fs::create_dir_all(scratch).map_err(|e| format!("{}: {e}", scratch.display()))?;
    let from = dir.to_owned();
    let parent = scratch.to_owned();
    let write = move || write_again(&from, &parent).map_err(|why| why.to_string());
    let made = tokio::task::spawn_blocking(write).await??;
    for id in &made {
        let dir = scratch.join(id.to_string());
        let source = BlockSource::Directory(&dir, Check::Samples);
        let uploaded = import_block(source, Labelling::Keep, ImportTarget::Plain(bucket)).await;
        let _ = std::fs::remove_dir_all(&dir);
        uploaded?;
    }
    Ok(made)
}

fn write_again(dir: &Path, parent: &Path) -> ToolResult<Vec<BlockId>> {
    let mut block = Block::open(dir)?.for_merge(parent)?;
    let meta = block.meta();
    let mut tombstones = block.tombstones().clone();
    for number in block.index().all_series()? {
        let chunks = block.index().series(number)?.chunks;
        let outside = [
            Interval { mint: i64::MIN, maxt: meta.min_time - 1 },
            Interval { mint: meta.max_time, maxt: i64::MAX },
        ];
        for times in outside {
            if chunks.iter().any(|at| at.min_time <= times.maxt && times.mint <= at.max_time) {
                tombstones.add(number.into(), times);
            }
        }
    }
    let id = BlockId::from_parts(SystemClock::shared().now_ms() as u64, meta.ulid.to_u128() << 8);
    block.set_tombstones(tombstones);
    let made = merge_blocks(&[block], &MergeOptions::new(parent, id, &|| false))?;
    Ok(made.iter().map(|meta| meta.ulid).collect())
}
