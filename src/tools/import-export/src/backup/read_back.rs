//! Reads back a share of the blocks in the place of the backups, so that all are verified in turn.
//!
//! A block whose files have changed since its last check is always read. Of the others, those that were checked longest ago
//! are, until a `SHARES`th of all bytes or `BYTES_MIN` is read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use koios_block::Block;
use koios_model::{BlockId, SystemClock};
use koios_objstore::block_transfer::{META, fetch_block};
use xxhash_rust::xxh3::xxh3_64;

use super::destination::{BlockCheck, Destination, Manifest, StoredFiles};
use crate::{Reporter, Result, TransferError};

const SHARES: u64 = 30;
const BYTES_MIN: u64 = 32 << 20;

/// What is known of the blocks that earlier backups name, by their ULIDs.
#[derive(Default)]
pub(super) struct ReadBack {
    pub checks: BTreeMap<String, BlockCheck>,
    /// What is wrong with some.
    pub damaged: BTreeMap<String, String>,
    /// Bytes that were read.
    pub bytes: u64,
}

/// Compares the checksums of the block in `dir`. Returns the digest of its `meta.json`, or what is wrong.
pub(super) fn verify(dir: &Path) -> std::result::Result<u64, String> {
    Block::open(dir).and_then(|block| block.compare_checksums(&mut |_| {})).map_err(|why| why.to_string())?;
    std::fs::read(dir.join(META)).map(|meta| xxh3_64(&meta)).map_err(|why| why.to_string())
}

impl Destination {
    /// Reads a share of the blocks of the `earlier` backups, or `all`. `scratch` has room for one.
    pub async fn read_back(
        &self,
        earlier: &[Manifest],
        all: bool,
        scratch: &Path,
        reporter: &dyn Reporter,
    ) -> Result<ReadBack> {
        let stored = self.files().await?;
        let named = BTreeSet::from_iter(earlier.iter().flat_map(|manifest| manifest.blocks.keys()));
        let mut checks = earlier.last().map(|last| last.checks.clone()).unwrap_or_default();
        checks.retain(|id, _| named.contains(id));
        let size = |id: &String| stored.get(id).map_or(0, |block| block.sizes.values().sum::<u64>());
        let has_changed = |id: &String| {
            let changed_ms = stored.get(id).map(|block| block.changed_ms);
            changed_ms.is_none() || checks.get(id).is_some_and(|check| Some(check.changed_ms) != changed_ms)
        };
        let (mut due, mut others): (Vec<&String>, Vec<_>) =
            named.iter().partition(|id| all || has_changed(id));
        others.sort_by_key(|id| checks.get(*id).map(|check| check.time_ms));
        let mut left = BYTES_MIN.max(named.iter().map(|id| size(id)).sum::<u64>() / SHARES);
        due.extend(others.into_iter().take_while(|id| {
            let is_due = left > 0;
            left = left.saturating_sub(size(id));
            is_due
        }));

        let mut result = ReadBack { checks, ..ReadBack::default() };
        reporter.begin("reading back", Some(due.iter().map(|id| size(id)).sum()), 0);
        for id in due {
            let known = result.checks.get(id).map(|check| check.meta_digest);
            match self.read_block(id, &stored, scratch).await? {
                Ok(check) if known.is_none_or(|digest| digest == check.meta_digest) => {
                    result.checks.insert(id.clone(), check);
                }
                Ok(_) => _ = result.damaged.insert(id.clone(), format!("its {META} has changed")),
                Err(why) => _ = result.damaged.insert(id.clone(), why),
            }
            result.bytes += size(id);
            reporter.advance(result.bytes, format!("{} MiB", result.bytes >> 20));
        }
        Ok(result)
    }

    async fn read_block(
        &self,
        id: &str,
        stored: &StoredFiles,
        scratch: &Path,
    ) -> Result<std::result::Result<BlockCheck, String>> {
        let files = stored.get(id).filter(|block| block.sizes.contains_key(META));
        let Some((files, id)) = files.zip(id.parse::<BlockId>().ok()) else {
            return Ok(Err("it is missing".to_owned()));
        };
        let fetched = tempfile::tempdir_in(scratch).map_err(TransferError::io(scratch.display()))?;
        let dir = match self.bucket.local_block_dir(id) {
            Some(dir) => dir,
            None => fetch_block(&self.bucket, fetched.path(), id).await?,
        };
        let (time_ms, changed_ms) = (SystemClock::shared().now_ms(), files.changed_ms);
        Ok(verify(&dir).map(|meta_digest| BlockCheck { time_ms, changed_ms, meta_digest }))
    }
}
