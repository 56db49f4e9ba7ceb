//! The Koios binary under test.
//!
//! Cargo builds it when a test needs it for the first time, in the development profile, so that a test never uses an
//! outdated binary. With `--workspace` it shares all crates with the tests. `KOIOS_BIN` selects another binary, for
//! example a release build.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use serde_json::Value;

/// Environment variable of a debug build: milliseconds until a peer recovers the archived WAL of a silent node.
pub const RECOVER_AFTER_VARIABLE: &str = "KOIOS_ADOPT_AFTER_MS";

/// Path of `koios`.
pub fn koios() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT
        .get_or_init(|| {
            if let Some(given) = std::env::var_os("KOIOS_BIN") {
                return PathBuf::from(given);
            }
            let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
            let workspace = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..");
            let build =
                ["build", "-q", "--workspace", "--bin=koios", "--message-format=json-render-diagnostics"];
            let built =
                Command::new(cargo).args(build).current_dir(workspace).stderr(Stdio::inherit()).output();
            let messages = built.expect("cargo runs").stdout;
            let mut messages = serde_json::Deserializer::from_slice(&messages).into_iter::<Value>().flatten();
            messages
                .find_map(|message| message["executable"].as_str().map(PathBuf::from))
                .expect("koios builds")
        })
        .clone()
}

/// Fails the test unless the binary is a debug build. Only those have failpoints and can shorten waits.
pub fn require_debug_build() {
    static IS_DEBUG: OnceLock<bool> = OnceLock::new();
    let is_debug = IS_DEBUG.get_or_init(|| {
        // No flag tells the profile, but a release build lacks the name of this variable.
        let name = RECOVER_AFTER_VARIABLE.as_bytes();
        std::fs::read(koios()).expect("the binary").windows(name.len()).any(|w| w[0] == name[0] && w == name)
    });
    assert!(is_debug, "this test needs a debug build of the node, and {} is none", koios().display());
}
