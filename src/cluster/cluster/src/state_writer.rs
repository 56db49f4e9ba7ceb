//! Replaces a state file in the background, so that its owner holds neither a lock nor a shared thread while the disk works.
//!
//! Bounds for each file: one thread, which ends when all is written, and one waiting text. A newer text replaces it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ClusterError;
use crate::join::identity::{state_error, write_state};

/// Longest wait of a request for a write.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
struct Queue {
    waiting: Option<String>,
    /// Number of the newest text.
    version: u64,
    has_thread: bool,
}

/// The last write that has ended.
#[derive(Debug, Default)]
struct Outcome {
    version: u64,
    error: Option<String>,
}

#[derive(Debug)]
struct StateFile {
    path: PathBuf,
    queue: Mutex<Queue>,
    outcome: watch::Sender<Outcome>,
}

impl StateFile {
    fn write_waiting(&self) {
        while let Some((version, text)) = self.take() {
            self.finish(version, write_state(&self.path, &text).err());
        }
    }

    fn take(&self) -> Option<(u64, String)> {
        let mut queue = self.queue.lock();
        queue.has_thread = queue.waiting.is_some();
        Some((queue.version, queue.waiting.take()?))
    }

    fn finish(&self, version: u64, error: Option<std::io::Error>) {
        crate::state_file::log_write(&self.path, error.as_ref());
        self.outcome.send_replace(Outcome { version, error: error.map(|e| e.to_string()) });
    }
}

/// The only writer of a file. It logs failures.
#[derive(Debug)]
pub struct StateWriter(Arc<StateFile>);

impl StateWriter {
    /// Writes nothing yet.
    pub fn new(path: PathBuf) -> Self {
        Self(Arc::new(StateFile { path, queue: Mutex::default(), outcome: watch::Sender::default() }))
    }

    /// Begins to replace the file. That goes on if the result is dropped.
    pub fn write(&self, text: String) -> PendingWrite {
        let mut queue = self.0.queue.lock();
        (queue.waiting, queue.version) = (Some(text), queue.version + 1);
        if !queue.has_thread {
            let file = self.0.clone();
            match std::thread::Builder::new().name("state-file".into()).spawn(move || file.write_waiting()) {
                Ok(_) => queue.has_thread = true,
                Err(error) => self.0.finish(queue.version, Some(error)),
            }
        }
        PendingWrite { file: self.0.clone(), version: queue.version }
    }

    /// The newest write, unless it has ended.
    pub fn pending(&self) -> Option<PendingWrite> {
        let version = self.0.queue.lock().version;
        (self.0.outcome.borrow().version < version).then(|| PendingWrite { file: self.0.clone(), version })
    }

    /// Whether the newest write has ended with an error.
    pub fn has_failed(&self) -> bool {
        self.pending().is_none() && self.0.outcome.borrow().error.is_some()
    }
}

/// A text that may not be on disk yet.
#[derive(Debug)]
pub struct PendingWrite {
    file: Arc<StateFile>,
    version: u64,
}

impl PendingWrite {
    /// Waits until this text or a newer one is on disk.
    ///
    /// # Errors
    /// When the file cannot be written, or not within `TIMEOUT`.
    pub async fn saved(self) -> Result<(), ClusterError> {
        let late = |_| Err(state_error(&self.file.path, "the disk does not respond"));
        tokio::time::timeout(TIMEOUT, self.ended()).await.unwrap_or_else(late)
    }

    /// As `saved`, for synchronous code and without a timeout.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn wait(self) -> Result<(), ClusterError> {
        // A task that has used up its budget would never be woken here.
        let ended = tokio::task::coop::unconstrained(self.ended());
        koios_runtime::disk::blocking(|| futures::executor::block_on(ended))
    }

    async fn ended(&self) -> Result<(), ClusterError> {
        let mut outcomes = self.file.outcome.subscribe();
        let outcome = outcomes.wait_for(|outcome| outcome.version >= self.version).await;
        let outcome = outcome.expect("BUG: the file has the sender");
        outcome.error.as_ref().map_or(Ok(()), |error| Err(state_error(&self.file.path, error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_ends_when_its_text_or_a_newer_one_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/file");
        let writer = StateWriter::new(path.clone());
        for round in 0..10 {
            let writes =
                Vec::from_iter((0..50).map(|n| round * 50 + n).map(|n| (n, writer.write(n.to_string()))));
            for (n, write) in writes {
                write.wait().unwrap();
                assert!(crate::state_file::read::<u32>(&path) >= Some(n));
            }
            assert!(writer.pending().is_none() && !writer.has_failed());
        }
    }

    #[tokio::test]
    async fn a_failure_lasts_until_the_next_write() {
        let dir = tempfile::tempdir().unwrap();
        let (writer, temporary) = (StateWriter::new(dir.path().join("file")), dir.path().join("file.tmp"));
        std::fs::create_dir(&temporary).unwrap();
        assert!(writer.write("1".into()).saved().await.is_err() && writer.has_failed());
        std::fs::remove_dir(&temporary).unwrap();
        assert!(writer.write("2".into()).saved().await.is_ok() && !writer.has_failed());
    }
}
