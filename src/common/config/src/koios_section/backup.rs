//! `koios.backup`: the backups that a cluster takes by itself.

use std::path::PathBuf;

use crate::koios_section::{at_least_one, positive};
use crate::reader::section_reader::Section;

/// Where backups go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupPlace {
    /// A directory.
    Directory(PathBuf),
    /// The bucket that this file describes.
    BucketFile(PathBuf),
}

/// `koios.backup`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSection {
    /// Where they go.
    pub place: BackupPlace,
    /// Time between two backups, milliseconds.
    pub interval_ms: i64,
    /// Number of complete backups that stay.
    pub keep: u64,
}

/// `None` for an empty section.
pub(crate) fn read(s: &mut Section<'_>) -> Option<BackupSection> {
    s.exclusive("directory", "objstore_config_file");
    let bucket = s.path("objstore_config_file").map(BackupPlace::BucketFile);
    let place = s.path("directory").map(BackupPlace::Directory).or(bucket);
    if place.is_none() && (s.has("interval") || s.has("keep")) {
        s.missing("directory", "name a directory, or a bucket with `objstore_config_file`");
    }
    let (interval_ms, keep) = (positive(s, "interval", 86_400_000), at_least_one(s, "keep", 30));
    Some(BackupSection { place: place?, interval_ms, keep })
}
