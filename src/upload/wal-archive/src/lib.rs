//! The copy of a WAL in the bucket, and the recovery from it.
//!
//! `archiver` uploads a WAL, and `recovery` turns one into blocks. Format and order of steps:
//! `docs/internals/formats/wal-archive.md`.

pub mod archive_object;
pub mod archive_state;
pub mod archiver;
pub mod copied_archive;
pub mod coverage_file;
pub mod decisions;
pub mod file_key;
pub mod make_blocks;
pub mod metrics;
pub mod recovery;
pub mod recovery_scan;
pub mod restore;
mod restored_disk;
pub mod scan_schedule;

pub use archiver::WalArchiverSetup;
pub use metrics::WalArchivingStats;
pub use recovery::WalRecovery;
