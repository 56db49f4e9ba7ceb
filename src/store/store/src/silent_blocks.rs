//! Blocks for which the object store does not answer, or that it refuses, as those in an archive class.
//!
//! The status page names them. A query waits only briefly for a block for which the store was silent. A refusal ends only
//! when the scrub has read the block, because a query may need other files of it, or find them in the cache. Bound: 10,000 blocks.

use std::collections::BTreeMap;

use koios_model::BlockId;
use koios_objstore::ObjstoreError::{self, NoAnswer, NotFound, Store};
use parking_lot::Mutex;

use crate::error::StoreError;

const SILENT_MAX: usize = 10_000;

/// The blocks that the object store did not send.
#[derive(Debug, Default)]
pub(crate) struct SilentBlocks {
    /// The error of the last read of each.
    reads: Mutex<BTreeMap<BlockId, ObjstoreError>>,
}

impl SilentBlocks {
    /// Records the result of reading a block.
    pub fn record<T>(&self, id: BlockId, read: &Result<T, StoreError>) {
        match read {
            Ok(_) if self.get(id).is_some() => self.remove(id),
            Err(StoreError::Bucket(e @ (NoAnswer { .. } | Store { .. } | NotFound(_)))) => {
                let mut reads = self.reads.lock();
                if reads.len() < SILENT_MAX || reads.contains_key(&id) {
                    reads.insert(id, e.clone());
                }
            }
            _ => {}
        }
    }

    /// Forgets a block.
    pub fn remove(&self, id: BlockId) {
        self.reads.lock().remove(&id);
    }

    /// Forgets all blocks for which `keep` is false.
    pub fn retain(&self, keep: impl Fn(BlockId) -> bool) {
        self.reads.lock().retain(|id, _| keep(*id));
    }

    /// The error of the last read of a block, if the store did not answer.
    pub fn get(&self, id: BlockId) -> Option<ObjstoreError> {
        self.reads.lock().get(&id).filter(|e| matches!(e, NoAnswer { .. })).cloned()
    }

    /// All of them, each with the reason.
    pub fn reasons(&self) -> BTreeMap<BlockId, String> {
        self.reads.lock().iter().map(|(id, e)| (*id, e.to_string())).collect()
    }
}
