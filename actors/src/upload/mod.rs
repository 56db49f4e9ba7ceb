//! Gets data into the bucket: blocks that are cut from the head, the archive of the WAL, blocks from elsewhere.
//!
//! | actor | messages from others | on its timer |
//! |---|---|---|
//! | `BlockUploader` | `CutAll` | writes complete ranges of the head to blocks, and ended series when room is short |
//! | `WalArchiver` | `FinishArchive` | uploads what is new in the WAL |
//!
//! `wal_recovery` and `backfill` take no requests and are supervised loops.

pub mod backfill;
pub mod block_uploader;
pub mod sidecar;
pub mod wal_archiver;
pub mod wal_recovery;

pub use block_uploader::{BlockUploader, BlockUploaderSetup, CutAll};
pub use wal_archiver::{FinishArchive, WalArchiver};
