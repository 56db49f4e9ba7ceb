//! An empty file that says that the archived WALs had no samples which answers lack. A process that starts without its bucket relies
//! on it.

use std::path::Path;

use koios_placement::archived_wals::ArchiveCoverage;

const FILE: &str = "cluster/archives-complete";

/// What a process knows before it has listed the archived WALs. `storage` is its storage directory.
pub fn at_start(storage: &Path, now_ms: i64) -> ArchiveCoverage {
    let was_complete = storage.join(FILE).exists();
    ArchiveCoverage { unlisted_until: Some(now_ms), was_complete, ..ArchiveCoverage::default() }
}

/// Notes the result of a listing. Without the file, the next process only doubts more.
pub(crate) fn save(storage: &Path, coverage: &ArchiveCoverage) {
    let path = storage.join(FILE);
    let _ = koios_runtime::disk::blocking(|| {
        if coverage.is_complete() { std::fs::write(&path, "") } else { std::fs::remove_file(&path) }
    });
}
