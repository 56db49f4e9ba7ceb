//! Sizes of directories and file systems.

use std::fs;
use std::path::Path;

/// Deepest directory that is looked into.
const DEPTH_MAX: usize = 16;

/// Bytes of all files below `dir`; what cannot be read counts as nothing.
pub fn dir_bytes(dir: &Path) -> u64 {
    walk(dir, 0)
}

fn walk(dir: &Path, depth: usize) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if !file.is_dir() => file.len(),
        Ok(_) if depth < DEPTH_MAX => walk(&entry.path(), depth + 1),
        _ => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).fold(0, u64::saturating_add)
}

/// Size of the file system that holds `path`, bytes.
///
/// # Errors
/// The operating system's.
pub fn file_system_bytes(path: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

/// Used bytes of the file system that holds `path`, and those that this process may still write.
///
/// # Errors
/// The operating system's.
pub fn used_and_available_bytes(path: &Path) -> std::io::Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(path)?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree);
    Ok((used.saturating_mul(stat.f_frsize), stat.f_bavail.saturating_mul(stat.f_frsize)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_files_and_knows_the_file_system() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::write(dir.path().join("x"), [0; 10]).unwrap();
        fs::write(dir.path().join("a/b/y"), [0; 32]).unwrap();
        assert_eq!(dir_bytes(dir.path()), 42);
        assert_eq!(dir_bytes(&dir.path().join("missing")), 0);
        assert!(file_system_bytes(dir.path()).unwrap() > 1 << 20);
        assert!(file_system_bytes(&dir.path().join("missing")).is_err());
    }
}
