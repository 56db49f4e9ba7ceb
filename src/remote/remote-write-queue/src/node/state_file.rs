//! The file in which a node keeps the progress of the queues, and the times of its samples that they have not sent.
//!
//! The format is in `docs/internals/formats/remote-write.md`. A node without queues has no file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use koios_model::atomic_file;
use serde::{Deserialize, Serialize};

use crate::{Progress, QueueIdentity, TimeRanges};

const VERSION: u32 = 1;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredQueue {
    pub identity: QueueIdentity,
    pub progress: Option<Progress>,
    /// Times of this node's samples that were not sent when the file was written.
    pub unsent: TimeRanges,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredState {
    version: u32,
    pub queues: BTreeMap<u64, StoredQueue>,
    /// Times of the samples that may have arrived after the file was written.
    pub expected: TimeRanges,
    /// The end of the newest block that the retention of this node has deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired_until_ms: Option<i64>,
}

impl StoredState {
    pub fn new(
        queues: BTreeMap<u64, StoredQueue>,
        expected: TimeRanges,
        expired_until_ms: Option<i64>,
    ) -> Self {
        Self { version: VERSION, queues, expected, expired_until_ms }
    }

    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let state: Self = serde_json::from_slice(bytes)?;
        match state.version {
            VERSION => Ok(state),
            other => Err(io::Error::other(format!("it has version {other}, and only {VERSION} is known"))),
        }
    }
}

pub(super) struct StateFile {
    path: PathBuf,
    /// Why the last write has failed.
    pub error: Option<String>,
}

impl StateFile {
    /// A file that cannot be read counts as empty.
    pub fn open(path: PathBuf) -> (Self, StoredState) {
        let read = std::fs::read(&path).and_then(|bytes| StoredState::parse(&bytes));
        if let Some(error) = read.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound) {
            tracing::error!(
                file = %path.display(),
                err = %error,
                "cannot read the progress of remote write. Samples that only this node has and that were not sent yet will not be sent"
            );
        }
        (Self { path, error: None }, read.unwrap_or_default())
    }

    pub fn write(&mut self, state: &StoredState) {
        let error = self.replace(state).err().map(|error| error.to_string());
        koios_telemetry::log_state!(level: ERROR, error.as_ref(), "cannot save the progress of remote write");
        self.error = error;
    }

    fn replace(&self, state: &StoredState) -> io::Result<()> {
        if !state.queues.is_empty() {
            return Ok(atomic_file::write(&self.path, &serde_json::to_vec(state)?)?);
        }
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"version":1,"queues":{"7":{"identity":{"position":7,"destination":null,"details":[0,0,0]},"progress":{"term":2,"sender":{"node":"a","generation":9},"step":5,"since_ms":1000,"read_ms":90000,"newest_sent_ms":19000,"cursors":{"a":{"generation":9,"batch":40}},"window":{"range":[20000,29999],"shards":2,"next":1},"backlog":[[30000,90000]],"held":[],"incomplete":[[1000,2000]]},"unsent":[[89000,91000]]}},"expected":[[88000,101000]]}"#;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let state = StoredState::parse(VERSION_1.as_bytes()).unwrap();
        assert_eq!(state.queues[&7].progress.as_ref().unwrap().reached_ms(), 20_000);
        assert_eq!(serde_json::to_string(&state).unwrap(), VERSION_1);
        let later = StoredState::parse(VERSION_1.replacen(":1,", ":2,", 1).as_bytes());
        assert!(later.unwrap_err().to_string().contains("version 2"));
    }
}
