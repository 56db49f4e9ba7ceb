//! The blocks that the shipper has linked into `thanos/upload`, so that the Prometheus may delete its own.
//!
//! A link stays until its block is in the bucket, through failed uploads and restarts. Thanos' sidecar uses the same
//! directory, and what it has left there is taken over. Bound: `ORPHANS_MAX` blocks that the Prometheus no longer has,
//! because these take room on its disk that its retention does not count.

use std::fs;
use std::path::{Path, PathBuf};

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockEntry, BlockError, BlockMeta, list_blocks};
use koios_model::{ErrorCode, HasErrorCode};
use koios_objstore::block_transfer::META;
use koios_runtime::disk::blocking;
use koios_store::block_import::{BlockSource, Check, ImportError, ImportTarget, Labelling, import_block};

/// Below the data directory.
const STAGING: &str = "thanos/upload";
/// End of the name of a directory that `import_block` is still filling.
const UNFINISHED: &str = ".tmp-for-creation";
/// A day of blocks.
const ORPHANS_MAX: usize = 12;

/// Checks that a block can be opened, and links it with the `thanos` section in its meta.json. Returns the link.
pub(crate) async fn stage(
    data_dir: &Path,
    block: &BlockEntry,
    thanos: &ThanosMeta,
) -> Result<PathBuf, ImportError> {
    let staging = data_dir.join(STAGING);
    let link = staging.join(block.id.to_string());
    // An earlier link is not made again, because the Prometheus may delete the block at that moment.
    let has_labels = |linked: Block| linked.meta().thanos.as_ref().is_some_and(|t| t.labels == thanos.labels);
    if !blocking(|| Block::open(&link)).is_ok_and(has_labels) {
        koios_runtime::disk::remove_dir(&link);
        let source = BlockSource::Directory(&block.path, Check::Index);
        import_block(source, Labelling::Producer(thanos), ImportTarget::Directory(&staging)).await?;
    }
    Ok(link)
}

/// The linked blocks, oldest first. Before that, finishes or removes what a crash has left, and applies the bound.
pub(crate) fn list(data_dir: &Path) -> Vec<BlockEntry> {
    let staging = data_dir.join(STAGING);
    for path in fs::read_dir(&staging).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let Some(finished) = path.to_str().and_then(|path| path.strip_suffix(UNFINISHED)) else { continue };
        // meta.json is written last.
        if !(path.join(META).exists() && fs::rename(&path, finished).is_ok()) {
            let _ = fs::remove_dir_all(&path);
        }
    }
    let mut links = list_blocks(&staging).unwrap_or_default();
    let mut surplus =
        links.iter().filter(|link| is_orphan(data_dir, link)).count().saturating_sub(ORPHANS_MAX);
    links.retain(|link| {
        if surplus == 0 || !is_orphan(data_dir, link) {
            return true;
        }
        surplus -= 1;
        give_up(link, &format!("{ORPHANS_MAX} newer ones wait for the bucket"));
        false
    });
    links
}

/// Whether the Prometheus has deleted the block of a link.
pub(crate) fn is_orphan(data_dir: &Path, link: &BlockEntry) -> bool {
    !data_dir.join(link.id.to_string()).join(META).exists()
}

/// The description of a linked block. One that is corrupted or lacks files is removed.
pub(crate) fn whole_meta(link: &BlockEntry) -> Result<Option<BlockMeta>, BlockError> {
    match Block::open(&link.path) {
        Err(why) if why.is_corruption() || why.code() == ErrorCode::NotFound => {
            give_up(link, &why.to_string())
        }
        block => return Ok(Some(block?.meta().clone())),
    }
    Ok(None)
}

fn give_up(link: &BlockEntry, why: &str) {
    tracing::error!(block = %link.id, err = why, "a block that the Prometheus has deleted is not uploaded, and is lost");
    let _ = fs::remove_dir_all(&link.path);
}

#[cfg(test)]
mod tests {
    use koios_model::BlockId;

    use super::*;

    #[test]
    fn what_a_crash_has_left_is_finished_or_removed_and_orphans_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let id = |n: u64| BlockId::from_parts(n, 0);
        let make = |path: String, has_meta: bool| {
            fs::create_dir_all(dir.path().join(&path)).unwrap();
            if has_meta {
                fs::write(dir.path().join(path).join(META), "").unwrap();
            }
        };
        make(id(1).to_string(), true);
        (1..=14).for_each(|n| make(format!("{STAGING}/{}", id(n)), true));
        make(format!("{STAGING}/{}{UNFINISHED}", id(15)), true);
        make(format!("{STAGING}/{}{UNFINISHED}", id(16)), false);
        let want = Vec::from_iter([1].into_iter().chain(4..=15).map(id));
        assert_eq!(Vec::from_iter(list(dir.path()).iter().map(|link| link.id)), want);
        assert_eq!(fs::read_dir(dir.path().join(STAGING)).unwrap().count(), want.len());
    }
}
