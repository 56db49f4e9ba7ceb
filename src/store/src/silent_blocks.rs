//! Blocks for which the object store does not answer.
//!
//! Owns since when each of them is silent, until the store answers for it again. A query that needs such a block waits
//! for it only briefly, and the status page names the store. Bound: 10,000 blocks.

use std::collections::BTreeMap;

use koios_model::BlockId;
use koios_objstore::ObjstoreError;
use parking_lot::Mutex;

use crate::error::StoreError;

const SILENT_MAX: usize = 10_000;

/// The blocks for which the object store did not answer.
#[derive(Debug, Default)]
pub(crate) struct SilentBlocks {
    /// The error of the last read of each.
    reads: Mutex<BTreeMap<BlockId, ObjstoreError>>,
}

impl SilentBlocks {
    /// Records the result of reading a block.
    pub fn record<T>(&self, id: BlockId, read: &Result<T, StoreError>) {
        match read {
            Ok(_) => self.remove(id),
            Err(StoreError::Bucket(e @ ObjstoreError::NoAnswer { .. })) => {
                let mut reads = self.reads.lock();
                if reads.len() < SILENT_MAX || reads.contains_key(&id) {
                    reads.insert(id, e.clone());
                }
            }
            Err(_) => {}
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
        self.reads.lock().get(&id).cloned()
    }

    /// All of them, each with the reason.
    pub fn reasons(&self) -> BTreeMap<BlockId, String> {
        self.reads.lock().iter().map(|(id, e)| (*id, e.to_string())).collect()
    }

    /// Some blocks, each with the object that was read last.
    pub fn some(&self, count: usize) -> Vec<(BlockId, String)> {
        let path = |(id, e): (&BlockId, &ObjstoreError)| match e {
            ObjstoreError::NoAnswer { path, .. } => Some((*id, path.clone())),
            _ => None,
        };
        self.reads.lock().iter().filter_map(path).take(count).collect()
    }
}
