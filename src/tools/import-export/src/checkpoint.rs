//! The file in which a transfer remembers how far it has come.
//!
//! It is a hint. A file that is missing, damaged or from another transfer makes the transfer begin again, which costs
//! only time.

use std::path::PathBuf;

use koios_model::timestamp::rfc3339;
use koios_model::{SystemClock, atomic_file};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::openmetrics::SampleCounts;
use crate::{Reporter, Skipped};

/// How far a transfer has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// The hash of all that makes it the same transfer.
    key: String,
    /// Differs between two transfers of the same samples, so that a node stores again what was deleted meanwhile.
    pub job: String,
    /// The time with which the transfer began, and that before which all is done. Milliseconds.
    pub done: Option<(i64, i64)>,
    /// Length of the next window, milliseconds. With the same windows, a repetition sends the same parts.
    pub window_ms: Option<i64>,
    pub counts: SampleCounts,
    #[serde(default)]
    pub skipped: Skipped,
    /// Length of the output file, bytes.
    pub output_bytes: u64,
}

/// The state with its file.
pub(crate) struct Checkpoint {
    /// `None` if nothing is remembered.
    path: Option<PathBuf>,
    pub state: State,
}

impl Checkpoint {
    /// Reads the state of the transfer that `identity` describes. `path` gets a short form of that.
    pub fn open(identity: &str, path: impl FnOnce(&str) -> Option<PathBuf>) -> Self {
        let key = format!("{:016x}", xxh3_64(identity.as_bytes()));
        let path = path(&key);
        let stored = path.as_ref().and_then(|path| serde_json::from_slice(&std::fs::read(path).ok()?).ok());
        let job = format!("{}-{}", SystemClock::shared().now_ms(), std::process::id());
        let state = stored.filter(|state: &State| state.key == key);
        Self { path, state: state.unwrap_or(State { key, job, ..State::default() }) }
    }

    /// Forgets what was done.
    pub fn reset(&mut self) {
        self.state = State { key: self.state.key.clone(), job: self.state.job.clone(), ..State::default() };
    }

    /// Tells the user if the transfer goes on where an earlier run has stopped.
    pub fn announce(&self, reporter: &dyn Reporter) {
        if let (Some(path), Some((_, next))) = (&self.path, self.state.done) {
            reporter.note(&format!(
                "going on at {}. To begin again, delete {}",
                rfc3339(next),
                path.display()
            ));
        }
    }

    pub fn save(&mut self, reporter: &dyn Reporter) {
        let Some(path) = &self.path else { return };
        if let Err(why) = atomic_file::write(path, &serde_json::to_vec(&self.state).unwrap_or_default()) {
            reporter.note(&format!("warning: {why}. After an interruption, the command will begin again"));
            self.path = None;
        }
    }

    pub fn remove_file(&self) {
        if let Some(path) = &self.path {
            let _ = std::fs::remove_file(path);
        }
    }

    /// Ends a transfer that is complete.
    pub fn finish(self) -> State {
        self.remove_file();
        self.state
    }
}
