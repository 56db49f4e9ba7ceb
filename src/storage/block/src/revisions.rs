//! Revision ids: entries of `compaction.sources` that name no block.
//!
//! Thanos compares blocks by `sources` alone: it deletes one whose sources another has too, and of two with the same
//! sources the newer one. So a rewritten block and each part of a split merge get one entry more. It follows from the
//! other entries, so two nodes that do the same work write the same list. In memory these entries are kept apart, in
//! `Compaction::revisions`.

use koios_model::{BlockId, Labels};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::meta::Compaction;

/// The upper 80 bits of every revision id: time 0 and the letters `KREV`.
const PREFIX: u128 = 0x4b52_4556;
const HASH_BITS: u32 = 48;

/// The additional entry for a block with these entries, which may be a part: number and count.
pub fn revision_id(entries: &[BlockId], part: Option<(u64, u64)>) -> BlockId {
    let (number, count) = part.unwrap_or((0, 1));
    let start = format!("{number}/{count}");
    let hash = entries
        .iter()
        .fold(0u64, |hash, id| Labels::from_pairs([("revision", &*format!("{start} {hash} {id}"))]).hash64());
    BlockId::from_parts(0, (PREFIX << HASH_BITS) | u128::from(hash >> (64 - HASH_BITS)))
}

impl Compaction {
    /// `sources` as the file has them: with the revision ids.
    pub fn stored_sources(&self) -> Vec<BlockId> {
        [&self.revisions[..], &self.sources].concat()
    }

    /// Moves the revision ids from `sources` to `revisions`.
    #[must_use]
    pub fn with_revisions_apart(mut self) -> Self {
        self.revisions.extend(self.sources.extract_if(.., |id| id.to_u128() >> HASH_BITS == PREFIX));
        self
    }
}

pub(crate) fn serialize<S: Serializer>(compaction: &Compaction, s: S) -> Result<S::Ok, S::Error> {
    Compaction { sources: compaction.stored_sources(), ..compaction.clone() }.serialize(s)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Compaction, D::Error> {
    Compaction::deserialize(d).map(Compaction::with_revisions_apart)
}
