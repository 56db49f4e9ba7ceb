//! What a catalogue knows of its bucket, and how it learns that from a peer instead of a listing.
//!
//! A peer only names blocks. This node reads the `meta.json` of each block about which the two differ, so any peer
//! will do, however old its list. Marks are taken as they are, if the peer's search for them began later than this
//! node's. They only hide a block after its delay, and have tombstones read again. No clocks are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_model::BlockId;
use koios_objstore::bucket::KOIOS_FOLDER;
use koios_objstore::{Bucket, ObjstoreError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::{Catalogue, CatalogueView};
use crate::block_visibility::BlockMarks;
use crate::meta_cache::BucketListing;

/// All blocks of a bucket, also those that views hide.
#[derive(Debug, Default)]
pub struct Listing {
    /// Blocks with a readable `meta.json`.
    pub blocks: BTreeMap<BlockId, Arc<BlockMeta>>,
    /// The marks of those that have any.
    pub marks: Arc<BTreeMap<BlockId, BlockMarks>>,
    /// Equal for equal blocks and marks.
    pub digest: u64,
    pub(super) damaged: BTreeMap<BlockId, String>,
    /// When the search for the marks began, monotonic nanoseconds.
    marks_ns: Option<u64>,
}

/// A `Listing` as it is sent to a peer.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeerListing {
    blocks: Vec<String>,
    marks: Vec<(String, BlockMarks)>,
    /// Time since the search for the marks began; `None` without a search.
    marks_age_ns: Option<u64>,
}

impl Listing {
    pub(super) fn new(
        (blocks, damaged): BucketListing,
        marks: &BTreeMap<BlockId, BlockMarks>,
        marks_ns: Option<u64>,
    ) -> Self {
        let mut marks = marks.clone();
        marks.retain(|id, _| blocks.contains_key(id));
        let mut digest = Xxh3::new();
        for id in blocks.keys() {
            digest.update(&id.to_u128().to_le_bytes());
            if let Some(marks) = marks.get(id) {
                digest.update(&serde_json::to_vec(marks).unwrap_or_default());
            }
        }
        damaged.keys().for_each(|id| digest.update(&id.to_u128().to_be_bytes()));
        Self { blocks, marks: Arc::new(marks), digest: digest.digest(), damaged, marks_ns }
    }

    /// The form for a peer, at `now_ns` of the monotonic clock.
    pub fn for_peer(&self, now_ns: u64) -> PeerListing {
        PeerListing {
            blocks: self.blocks.keys().chain(self.damaged.keys()).map(BlockId::to_string).collect(),
            marks: self.marks.iter().map(|(id, marks)| (id.to_string(), marks.clone())).collect(),
            marks_age_ns: self.marks_ns.map(|at_ns| now_ns.saturating_sub(at_ns)),
        }
    }
}

impl Catalogue {
    /// What the latest view was made of.
    pub fn listing(&self) -> Arc<Listing> {
        self.listing.clone()
    }

    /// Spares the next refresh the `meta.json` files that another catalogue of this process has read.
    pub fn recall(&mut self, listing: &Listing) {
        self.known.recall(&listing.blocks);
    }

    /// Takes the listing of a peer, which was requested at `asked_ns` of the monotonic clock. Returns the new view;
    /// `None` if the bucket does not confirm it, and must be listed.
    pub async fn take_listing(&mut self, told: PeerListing, asked_ns: u64) -> Option<Arc<CatalogueView>> {
        let marks_ns = told.marks_age_ns.map(|age_ns| asked_ns.saturating_sub(age_ns));
        if marks_ns > self.marks_ns {
            let marks = told.marks.into_iter().filter_map(|(id, marks)| Some((id.parse().ok()?, marks)));
            (self.marks, self.marks_ns) = (Arc::new(marks.collect()), marks_ns);
        }
        let ids: BTreeSet<BlockId> = told.blocks.iter().filter_map(|id| id.parse().ok()).collect();
        let damaged = Vec::from_iter(self.listing.damaged.keys().copied());
        let listed = self.known.follow(&self.bucket, &ids, damaged, self.clock.mono_ns()).await?;
        Some(self.set_listing(listed))
    }
}

/// Whether the bucket can be read, by one request that is no listing.
pub async fn is_bucket_there(bucket: &Bucket) -> bool {
    // This finds a directory that is not mounted. A bucket that is only read is `Closed` for writes.
    matches!(bucket.check_writable(), Ok(()) | Err(ObjstoreError::Closed(_)))
        && bucket
            .find(&format!("{KOIOS_FOLDER}/bucket-id"))
            .await
            .is_ok_and(|identity| identity.is_some() || !bucket.has_identity())
}

#[cfg(test)]
mod tests {
    use koios_model::{Clock, ManualClock};
    use koios_objstore::BucketConfig;

    use super::*;
    use crate::VisibilityDelays;
    use crate::block_visibility::NO_COMPACT_MARK;
    use crate::meta_cache::NEW_BLOCK_NS;
    use crate::testing::{id, meta};

    /// Two catalogues of one bucket, which have listed the blocks 1 and 2.
    struct Pair {
        dir: tempfile::TempDir,
        bucket: Bucket,
        clock: Arc<ManualClock>,
        lister: Catalogue,
        follower: Catalogue,
    }

    impl Pair {
        async fn new() -> Self {
            let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(0));
            let bucket = Bucket::open(&BucketConfig::directory(dir.path().join("b")), id(99)).await.unwrap();
            let new = || Catalogue::new(bucket.clone(), clock.clone(), VisibilityDelays::default());
            let mut pair = Self { lister: new(), follower: new(), dir, bucket, clock };
            pair.upload(1).await;
            pair.upload(2).await;
            pair.lister.refresh().await.unwrap();
            pair.follower.refresh().await.unwrap();
            pair
        }

        async fn upload(&self, n: u64) {
            let json = meta(n, (0, 10), "test", &[]).to_json();
            self.bucket.put(&format!("{}/meta.json", id(n)), json).await.unwrap();
        }

        fn remove(&self, n: u64) {
            std::fs::remove_dir_all(self.bucket.local_block_dir(id(n)).unwrap()).unwrap();
        }

        async fn follow(&mut self) -> Option<Vec<BlockId>> {
            let now_ns = self.clock.mono_ns();
            let view = self.follower.take_listing(self.lister.listing().for_peer(now_ns), now_ns).await?;
            Some(view.blocks().keys().copied().collect())
        }
    }

    #[tokio::test]
    async fn a_follower_comes_to_the_same_listing() {
        let mut pair = Pair::new().await;
        pair.clock.advance_ms(NEW_BLOCK_NS / 1_000_000);
        pair.remove(1);
        pair.upload(3).await;
        pair.bucket.put(&format!("{}/meta.json", id(4)), "{").await.unwrap();
        pair.bucket.put(&format!("{}/{NO_COMPACT_MARK}", id(2)), "{}").await.unwrap();
        pair.lister.refresh().await.unwrap();
        assert_ne!(pair.follower.listing().digest, pair.lister.listing().digest);
        pair.upload(5).await;
        assert_eq!(pair.follow().await, Some(vec![id(2), id(3)]), "it has not listed");
        assert_eq!(pair.follower.listing().digest, pair.lister.listing().digest);
        let view = pair.follower.review();
        assert!(view.marks(id(2)).is_some() && view.damaged_blocks().contains_key(&id(4)));
    }

    #[tokio::test]
    async fn an_old_listing_takes_nothing_away() {
        let mut pair = Pair::new().await;
        pair.upload(3).await;
        pair.bucket.put(&format!("{}/{NO_COMPACT_MARK}", id(2)), "{}").await.unwrap();
        pair.clock.advance_ms(NEW_BLOCK_NS / 1_000_000);
        assert!(pair.follower.refresh_blocks().await.unwrap().marks(id(2)).is_none(), "left to the peer");
        pair.follower.refresh().await.unwrap();
        assert_eq!(pair.follow().await, Some(vec![id(1), id(2), id(3)]));
        assert!(pair.follower.view().marks(id(2)).is_some());
    }

    #[tokio::test]
    async fn what_is_in_doubt_needs_a_listing() {
        let mut pair = Pair::new().await;
        pair.remove(1);
        pair.lister.refresh().await.unwrap();
        assert_eq!(pair.follow().await, None, "the peer may not know a block this new");

        pair.clock.advance_ms(NEW_BLOCK_NS / 1_000_000);
        let (here, away) = (pair.dir.path().join("b"), pair.dir.path().join("away"));
        std::fs::rename(&here, &away).unwrap();
        assert_eq!(pair.follow().await, None, "nothing is found in a directory that is not mounted");
        std::fs::rename(&away, &here).unwrap();
        assert_eq!(pair.follow().await, Some(vec![id(2)]));

        pair.upload(3).await;
        pair.lister.refresh().await.unwrap();
        pair.remove(3);
        assert_eq!(pair.follow().await, None, "the peer names a block that is not there");
    }
}
