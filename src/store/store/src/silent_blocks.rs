//! Blocks for which the object store does not answer, or that it refuses, as those in an archive class.
//!
//! The status page names them. A query waits only briefly for a block whose last read failed. A refusal is shown
//! until the scrub has read the block, because a query may need other files of it, or find them in the cache. Bound: 10,000 blocks.

use std::collections::BTreeMap;

use koios_model::BlockId;
use koios_objstore::ObjstoreError::{self, NoAnswer, NotFound, Store};
use parking_lot::Mutex;

use crate::error::StoreError;

const SILENT_MAX: usize = 10_000;

/// The blocks that the object store did not send.
#[derive(Debug, Default)]
pub(crate) struct SilentBlocks {
    reads: Mutex<BTreeMap<BlockId, FailedRead>>,
}

#[derive(Debug)]
struct FailedRead {
    error: ObjstoreError,
    /// No read of the block has succeeded since.
    is_last: bool,
}

impl SilentBlocks {
    /// Records the result of reading a block.
    pub fn record<T>(&self, id: BlockId, read: &Result<T, StoreError>) {
        let mut reads = self.reads.lock();
        match read {
            Ok(_) => match reads.get_mut(&id) {
                Some(FailedRead { error: NoAnswer { .. }, .. }) => drop(reads.remove(&id)),
                Some(refused) => refused.is_last = false,
                None => {}
            },
            Err(StoreError::Bucket(e @ (NoAnswer { .. } | Store { .. } | NotFound(_))))
                if reads.len() < SILENT_MAX || reads.contains_key(&id) =>
            {
                reads.insert(id, FailedRead { error: e.clone(), is_last: true });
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

    /// The error of the last read of a block, if that may take long again. An error such as 503 is retried for seconds.
    pub fn get(&self, id: BlockId) -> Option<ObjstoreError> {
        self.reads
            .lock()
            .get(&id)
            .filter(|read| read.is_last && !matches!(read.error, NotFound(_)))
            .map(|read| read.error.clone())
    }

    /// All of them, each with the reason.
    pub fn reasons(&self) -> BTreeMap<BlockId, String> {
        self.reads.lock().iter().map(|(id, read)| (*id, read.error.to_string())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    #[test]
    fn a_failure_shortens_the_wait_until_a_read_succeeds() {
        let refusal = Store { op: "get", path: String::new(), detail: "503".to_owned(), is_denied: true };
        let silence = NoAnswer { path: String::new(), store: "s".into(), seconds: 10 };
        for (error, still_shown) in [(refusal, 1), (silence, 0)] {
            let blocks = SilentBlocks::default();
            blocks.record::<()>(id(1), &Err(error.into()));
            assert!(blocks.get(id(1)).is_some() && blocks.get(id(2)).is_none());
            blocks.record(id(1), &Ok(()));
            assert!(blocks.get(id(1)).is_none() && blocks.reasons().len() == still_shown);
        }
    }
}
