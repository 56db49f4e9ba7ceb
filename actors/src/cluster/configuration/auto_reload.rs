//! Reloads the configuration when its files change: `--config.auto-reload`, as in Prometheus.
//!
//! The files are the configuration file, its overlays, and those that its `rule_files` and `scrape_config_files` and the flags name.
//! They are compared by content. A reload that fails is repeated at each check, because its cause may be in another file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::EventLog;
use koios_config::{Config, digest_files, expand_globs, parse_files};
use koios_runtime::Tasks;

use super::ConfigLoaderHandle;

/// Changed files must stay the same for this long, so that one that is being written is not loaded.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// The files of a configuration, as they were when it was loaded.
#[derive(Clone)]
pub struct AutoReload {
    interval: Duration,
    /// The configuration file and its overlays.
    own: Vec<PathBuf>,
    of_flags: Vec<PathBuf>,
    /// The patterns in the configuration file, and the digest of the file in which they were found.
    of_file: (u64, Vec<PathBuf>),
    loaded: u64,
}

fn patterns(config: &Config) -> Vec<PathBuf> {
    [&config.rule_files[..], &config.scrape_config_files[..]].concat()
}

impl AutoReload {
    /// Notes the files of `config`, which has just been read. `of_flags` are further patterns. Blocks.
    pub fn new(config: &Config, overlays: &[PathBuf], of_flags: &[PathBuf], interval: Duration) -> Self {
        let (own, of_flags) = ([config.file.as_slice(), overlays].concat(), of_flags.to_vec());
        let of_file = (digest_files(&own), if own.is_empty() { Vec::new() } else { patterns(config) });
        let mut files = Self { interval, own, of_flags, of_file, loaded: 0 };
        files.loaded = files.digest();
        files
    }

    /// Starts the checks.
    pub fn start(self, tasks: &Tasks, loader: ConfigLoaderHandle, events: Arc<EventLog>) {
        let started =
            tasks.supervise_on_thread("auto-reload", (self, loader, events), |(files, loader, events)| {
                files.follow(loader, events)
            });
        if let Err(why) = started {
            tracing::error!(err = %why, "the configuration is not reloaded automatically");
        }
    }

    /// The digest of all files as they are now.
    fn digest(&mut self) -> u64 {
        let own = digest_files(&self.own);
        if own != self.of_file.0 {
            let config = self.own.split_first().and_then(|(file, overlays)| parse_files(file, overlays).ok());
            self.of_file = (own, config.as_ref().map(patterns).unwrap_or_default());
        }
        own ^ digest_files(&expand_globs(&[&self.of_file.1[..], &self.of_flags[..]].concat()))
    }

    async fn follow(mut self, loader: ConfigLoaderHandle, events: Arc<EventLog>) {
        let mut has_failed = false;
        loop {
            tokio::time::sleep(self.interval).await;
            let digest = self.digest();
            // After a failure the status must be put right, also if the files are the old ones again.
            if digest == self.loaded && !has_failed {
                continue;
            }
            tokio::time::sleep(SETTLE_TIME).await;
            if self.digest() == digest {
                tracing::info!("a file of the configuration has changed; reloading");
                // The loader logs the result.
                let error = loader.reload().await.err().map(|why| why.to_string());
                has_failed = error.is_some();
                events.audit("reload", "auto-reload", "", error);
                self.loaded = digest;
            }
        }
    }
}
