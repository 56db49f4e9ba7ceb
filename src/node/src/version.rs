//! What this binary was built from.

use koios_cluster::gossip::gossip_keys::FORMAT_VERSION;

/// The release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit, or `unknown`; see `build.rs`.
pub const REVISION: &str = env!("KOIOS_REVISION");

/// The start of `REVISION`, for people and for gossip.
pub fn short_revision() -> String {
    REVISION.chars().filter(char::is_ascii_alphanumeric).take(12).collect()
}

/// What `--version` prints after the name of the program.
pub fn describe() -> String {
    format!("{VERSION} (commit {}, format version {FORMAT_VERSION})", short_revision())
}
