//! Access to the blocks in the bucket: which exist, which cover a time range, and reading them.
//!
//! Owns the catalogue (block metadata, and which blocks supersede others), the pool of open blocks and the cache of
//! fetched ones on disk, the external labels of blocks in results, Thanos' StoreAPI as client and server (`storeapi`),
//! and the endpoints that are queried in addition to the cluster (`endpoints`). It also brings finished blocks into a
//! bucket (`block_import`), and says whose they are (`installations`). No PromQL, gossip or schedules: the caller
//! decides when to refresh.
//!
//! Invariants: no block is served whose index fails verification. A block whose sources are all in another block is
//! left out, so no sample counts twice. A damaged block is excluded with its reason, and all others stay available.

pub mod block_import;
mod block_memory;
pub mod block_pool;
pub mod block_ranges;
pub mod block_selector;
pub mod block_visibility;
pub mod bucket_status;
mod cache_file;
pub mod catalogue;
pub mod disk_cache;
pub mod disk_room;
pub mod endpoints;
pub mod error;
pub mod fetch_stats;
pub mod index_cache;
pub mod installations;
mod meta_cache;
pub mod own_blocks;
pub mod prefetch;
mod range_fetcher;
pub mod series_shard;
pub mod served_block;
mod silent_blocks;
pub mod slot_naming;
mod sparse_block;
pub mod storeapi;
mod streaming_block_reader;
#[cfg(test)]
mod testing;
pub mod write_marks;

pub use block_pool::BlockPool;
pub use block_pool::expired_samples::{BlockFilter, ExpiredSamples};
pub use block_ranges::{BlockRanges, PREFER_RAW};
pub use block_selector::BlockSelector;
pub use block_visibility::{BlockMarks, VisibilityDelays};
pub use bucket_status::{BucketIssue, BucketNotice, BucketStatus, FormerBucket};
pub use catalogue::{Catalogue, CatalogueView, Listing, PeerListing};
pub use error::StoreError;
pub use meta_cache::{bucket_of_cache_file, recall_blocks};
pub use own_blocks::OwnBlocks;
pub use prefetch::{PrefetchDepth, PrefetchRequest, PrefetchResult};
pub use range_fetcher::FetchTurn;
pub use series_shard::SeriesShard;
pub use served_block::{ExternalLabelMode, ServedBlock};
pub use streaming_block_reader::{READ_WINDOWS_BYTES, StreamingBlockReader};
