//! A token for each block that changes when its tombstones were read again, so that cached query results can be checked.
//!
//! Tokens are random. After a restart, each block that has tombstones gets a new one when the bucket is first read. A
//! token outlives its block in the list, because the block may come back.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use koios_model::BlockId;

use crate::catalogue::BLOCKS_MAX;

#[derive(Default)]
pub(super) struct TombstoneTokens {
    tokens: HashMap<BlockId, u64>,
    /// The token of all other blocks, once there were too many.
    others: Option<u64>,
}

impl TombstoneTokens {
    pub(super) fn renew(&mut self, id: BlockId) {
        let token = RandomState::new().hash_one(id);
        if self.tokens.len() >= 2 * BLOCKS_MAX {
            *self = Self { tokens: HashMap::new(), others: Some(token) };
        }
        self.tokens.insert(id, token);
    }

    pub(super) fn get(&self, id: BlockId) -> Option<u64> {
        self.tokens.get(&id).copied().or(self.others)
    }
}
