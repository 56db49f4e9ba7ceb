//! Finds the data and the programs that tests need.
//!
//! A test never passes without running. So nothing here offers to skip: what is missing fails the test. A test that
//! needs more than a clone of the repository is marked as ignored, with what it needs as the reason.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

pub mod certs;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the root of the repository")
}

/// Path of a file or directory in `cluster-tests/data`.
#[track_caller]
pub fn data(name: &str) -> PathBuf {
    let path = repository().join("cluster-tests/data").join(name);
    assert!(path.exists(), "{} is missing", path.display());
    path
}

/// Path of a file or directory in `../shared`, or in `KOIOS_SHARED`: data that is too large for the repository, or
/// that is not ours.
#[track_caller]
pub fn shared(name: &str) -> PathBuf {
    let dir = env::var_os("KOIOS_SHARED").map_or_else(|| repository().join("../shared"), PathBuf::from);
    let path = dir.join(name);
    assert!(path.exists(), "this test needs {}, see docs/internals/testing.md", path.display());
    path
}

/// `PATH`, and the directory where Debian puts servers, which is not in the `PATH` of ordinary users.
pub fn search_path() -> String {
    format!("{}:/usr/sbin", env::var("PATH").unwrap_or_default())
}

/// Whether a program, or a file with an absolute path, is installed. For benchmarks, which measure the peers that are
/// there. Tests use [`require`].
pub fn is_installed(program: &str) -> bool {
    env::split_paths(&search_path()).any(|dir| dir.join(program).is_file())
}

/// Fails the test unless all these programs are installed.
#[track_caller]
pub fn require(programs: &[&str]) {
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !is_installed(program)).collect();
    assert!(missing.is_empty(), "this test needs {}, see docs/internals/testing.md", missing.join(", "));
}

/// Fails the test unless `unshare` can create the namespaces of these flags.
#[track_caller]
pub fn require_namespaces(flags: &[&str]) {
    require(&["unshare"]);
    let tried = Command::new("unshare").args(flags).arg("true").output().expect("unshare runs");
    let why = String::from_utf8_lossy(&tried.stderr);
    assert!(tried.status.success(), "this test needs root, see docs/internals/testing.md: {why}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "this test needs no-such-program, see")]
    fn a_missing_program_fails_the_test() {
        require(&["sh", "no-such-program"]);
    }

    #[test]
    #[should_panic(expected = "no-such-fixture, see")]
    fn missing_data_fails_the_test() {
        shared("no-such-fixture");
    }
}
