//! Brings a storage directory of an earlier release to the present format version, so that all other code knows one form of
//! each file. `docs/internals/formats/README.md` lists the steps.
//!
//! Safety: each step replaces a file atomically, removes an old file only after the new one is on disk, and leaves a converted
//! file as it is. The version is written last, so a start after a crash repeats all steps. They work on JSON values and not on
//! the types of other crates, which may change with a later format version.

mod disk;
mod error;
mod ledger;
mod state_files;
#[cfg(test)]
mod tests;

use std::path::Path;

use koios_cluster::gossip::gossip_keys::FORMAT_VERSION;
use koios_cluster::join::cluster_id::FORMAT_NOTICE;

pub use crate::error::MigrationError;

const VERSION_FILE: &str = "cluster/format-version";
/// Releases up to 0.4.0 know no `VERSION_FILE`. This is the one file that they parse before they gossip, and quote in their error.
const NOTICE_FILE: &str = "cluster/cluster-id";

/// The format version of a storage directory; `None` for a new one, and one of version 1. Changes nothing.
///
/// # Errors
/// If a later release has written the directory, or the version cannot be read.
pub fn check_version(storage: &Path) -> Result<Option<u32>, MigrationError> {
    let path = storage.join(VERSION_FILE);
    // Who opens the directory reports why it cannot be used.
    if !path.exists() {
        return Ok(None);
    }
    match disk::read(&path)?.trim().parse() {
        Ok(version) if version <= FORMAT_VERSION => Ok(Some(version)),
        Ok(version) => Err(MigrationError::LaterVersion { storage: storage.to_owned(), version }),
        Err(_) => Err(MigrationError::DamagedVersion(path)),
    }
}

/// Migrates a storage directory, unless that is done. The caller holds its lock. Blocks.
///
/// # Errors
/// Those of `check_version`, and a file that cannot be read or written. The next call goes on.
pub fn migrate(storage: &Path, now_ms: i64) -> Result<(), MigrationError> {
    let version = check_version(storage)?;
    let (notice_file, version_file) = (storage.join(NOTICE_FILE), storage.join(VERSION_FILE));
    let cluster_id = disk::read(&notice_file)?;
    if !cluster_id.starts_with(FORMAT_NOTICE) {
        // If the operator has deleted the notice, an earlier release may have run here since.
        disk::remove(&version_file)?;
        disk::write(&notice_file, &format!("{FORMAT_NOTICE} {cluster_id}"))?;
    } else if version == Some(FORMAT_VERSION) {
        return Ok(());
    }
    let (state, has_samples) = (storage.join("cluster"), storage.join("head").exists());
    ledger::join_files(&state, has_samples, now_ms)?;
    state_files::deletions(&state)?;
    state_files::cut_blocks(&state.join("moved"))?;
    disk::update_json(&state.join("retention.json"), state_files::retentions)?;
    disk::update_json(&state.join("load.json"), state_files::load_history)?;
    disk::update_json(&storage.join("remote-write.json"), state_files::queues)?;
    // Its digests are of other settings. The versions that the nodes have now become the first in the registers.
    disk::remove(&state.join("job-versions.json"))?;
    disk::write(&version_file, &FORMAT_VERSION.to_string())?;
    if has_samples {
        tracing::info!(format_version = FORMAT_VERSION, "migrated the storage directory");
    }
    Ok(())
}
