//! Finds out whether a block can be read, before a query needs it, and records the result in the pool.
//!
//! Of a block in an object store one byte of each file is fetched: the store has checksums of its own, and traffic costs
//! money. A block in a directory is read whole. Invariant: a store or machine that fails never makes a block damaged.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use koios_block::{Block, BlockError};
use koios_model::BlockId;
use koios_objstore::ObjstoreError;

use super::{BlockPool, DAMAGED_MAX, DamageRecord};
use crate::error::StoreError;

const BUFFER_BYTES: usize = 256 << 10;
/// The error number of a sector that cannot be read.
const EIO: i32 = 5;

impl BlockPool {
    /// Fetches the first byte of the index and of each chunk segment. Returns whether that worked.
    pub async fn probe(&self, id: BlockId) -> bool {
        let bucket = &self.fetcher.bucket;
        let read = async {
            let mut paths = vec![format!("{id}/index"), format!("{id}/chunks/000001")];
            let more = bucket.list(&format!("{id}/chunks")).await?.into_iter().map(|(path, _)| path);
            paths.extend(more.filter(|path| !path.ends_with("/000001")));
            for path in paths {
                bucket.get_range(&path, 0..1).await?;
            }
            Ok::<_, StoreError>(())
        };
        let read = read.await;
        match &read {
            Ok(()) => self.silent.remove(id),
            Err(_) => self.silent.record(id, &read),
        }
        read.is_ok()
    }

    /// Reads a block of a directory and compares all its checksums. Returns whether it is sound. Calls `pace` with the
    /// bytes read since the last call. Blocks.
    pub fn scrub(&self, id: BlockId, pace: &mut dyn FnMut(usize)) -> bool {
        let Some(dir) = self.fetcher.bucket.local_block_dir(id) else { return false };
        // Without a mapping first, in which a bad sector would end the process.
        let read = read_files(&dir, pace).and_then(|()| Block::open(&dir)?.compare_checksums(pace));
        let Err(error) = read else {
            self.silent.remove(id);
            // What a merge has found is not about checksums.
            self.damaged.lock().retain(|block, damage| *block != id || !damage.is_from_scrub);
            return true;
        };
        let is_lost = |e: &std::io::Error| e.kind() == ErrorKind::NotFound || e.raw_os_error() == Some(EIO);
        match error {
            // It was deleted meanwhile, or the volume is gone. The next listing tells which.
            _ if !dir.join(koios_block::meta::META_FILE).exists() => {}
            BlockError::Io { ref source, .. } if !is_lost(source) => {
                let path = dir.display().to_string();
                let refused =
                    ObjstoreError::Store { op: "read", path, detail: error.to_string(), is_denied: false };
                self.silent.record::<()>(id, &Err(refused.into()));
            }
            _ => {
                let mut damaged = self.damaged.lock();
                if damaged.len() < DAMAGED_MAX {
                    damaged.insert(
                        id,
                        DamageRecord { why: error.to_string(), until_ns: 0, is_from_scrub: true },
                    );
                }
            }
        }
        false
    }

    /// Forgets what is known of a block whose files were replaced.
    pub fn forget(&self, id: BlockId) {
        self.damaged.lock().remove(&id);
        self.silent.remove(id);
        self.close_for_reload(id);
    }
}

fn read_files(dir: &Path, pace: &mut dyn FnMut(usize)) -> Result<(), BlockError> {
    let segments = std::fs::read_dir(dir.join("chunks")).into_iter().flatten().flatten().map(|e| e.path());
    let mut buffer = vec![0; BUFFER_BYTES];
    for path in segments.filter(|path| path.is_file()).chain([dir.join("index")]) {
        let failed = |source| BlockError::Io { what: "read", path: path.clone(), source };
        let mut file = File::open(&path).map_err(failed)?;
        while let bytes @ 1.. = file.read(&mut buffer).map_err(failed)? {
            pace(bytes);
        }
    }
    Ok(())
}
