//! Reads the data directory of a Prometheus and imports it.
//!
//! `wal_pages` reads segments, `wal_records` decodes their records, and `head_chunks` reads mapped head chunks.
//! `wal_reader` combines the files of the WAL. `import_blocks` finds the blocks, `import_wal` writes everything else
//! into shards and new blocks. Layouts are Prometheus' (`tsdb/docs/format/{wal,head_chunks,tombstones}.md`,
//! `tsdb/record`).
//!
//! Invariants: nothing in the directory is changed, so Prometheus can be started on it again; damage costs only the
//! damaged part and is reported; no file makes a reader panic or allocate more than a multiple of its size.

mod head_chunks;
mod import_blocks;
mod import_wal;
mod wal_pages;
mod wal_reader;
mod wal_records;

use std::path::{Path, PathBuf};

use crate::error::TsdbError;

pub use head_chunks::{HeadChunk, read_head_chunks};
pub use import_blocks::{BlockTimes, DamagedBlock, importable_blocks};
pub use import_wal::{ImportReport, WalImport};
pub use wal_reader::{PrometheusWal, SampleVisitor, WalReadReport};
pub use wal_records::{PrometheusRecord, decode_record};

/// Whether the directory holds data of a Prometheus: a WAL or blocks.
///
/// # Errors
/// When the directory cannot be read.
pub fn is_prometheus_dir(dir: &Path) -> Result<bool, TsdbError> {
    Ok(has_entry(&log_dir(dir))? || !koios_block::list_blocks(dir)?.is_empty())
}

/// Whether a file or directory exists. A failure to find out is an error, or its samples would be left out.
fn has_entry(path: &Path) -> Result<bool, TsdbError> {
    path.try_exists().map_err(TsdbError::io("stat", path))
}

fn log_dir(dir: &Path) -> PathBuf {
    dir.join("wal")
}
