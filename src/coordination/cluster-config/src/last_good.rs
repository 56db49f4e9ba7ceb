//! Keeps the last good version of the parts of a file in which a start tolerates mistakes.
//!
//! They are in `cluster/last-good.yml`, with their secrets, so only the owner can read it. The functions block.

use std::path::{Path, PathBuf};

use koios_config::Config;
use koios_model::atomic_file;

/// The file.
pub(crate) struct LastGood(PathBuf);

impl LastGood {
    pub fn below(storage: &Path) -> Self {
        Self(storage.join("cluster").join("last-good.yml"))
    }

    /// Gives the parts of `config` that have mistakes their saved version.
    pub fn restore(&self, config: &mut Config) {
        if config.discovery_mistakes().is_empty() {
            return;
        }
        let text = std::fs::read_to_string(&self.0).ok();
        if let Some(good) = text.and_then(|text| koios_config::parse(&text, "").ok()) {
            config.restore_from(&good);
        }
    }

    /// Saves the parts of the active configuration.
    pub fn save(&self, config: &Config) {
        let text = if config.file.is_some() { config.last_good_text() } else { None };
        let error = match text {
            _ if text == std::fs::read_to_string(&self.0).ok() => None,
            Some(text) => atomic_file::write_private(&self.0, text.as_bytes()).err().map(|e| e.to_string()),
            None => std::fs::remove_file(&self.0).err().map(|e| e.to_string()),
        };
        koios_telemetry::log_state!(error, "cannot save the last good version of the configuration");
    }
}
