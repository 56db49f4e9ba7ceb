//! Replaces state files in the background, so that its owner holds neither a lock nor a shared thread while the disk works.
//!
//! Bounds for each writer: one thread, which ends when all is written, and one waiting text for each file. A newer text replaces it.

use std::collections::BTreeMap;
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
    /// By the position of the file.
    waiting: BTreeMap<usize, String>,
    /// Number of the newest text.
    version: u64,
    has_thread: bool,
}

/// The last write that has ended.
#[derive(Debug, Default)]
struct Outcome {
    version: u64,
    /// The position of the file that could not be written, and why.
    error: Option<(usize, String)>,
}

#[derive(Debug)]
struct StateFile {
    paths: Vec<PathBuf>,
    queue: Mutex<Queue>,
    outcome: watch::Sender<Outcome>,
}

impl StateFile {
    fn write_waiting(&self) {
        while let Some((version, mut texts)) = self.take() {
            let mut error = None;
            while error.is_none()
                && let Some((file, text)) = texts.pop_first()
            {
                let written = write_state(&self.paths[file], &text);
                crate::state_file::log_write(&self.paths[file], written.as_ref().err());
                if let Err(e) = written {
                    error = Some((file, e.to_string()));
                    texts.insert(file, text);
                }
            }
            // What is left goes with the next write, so that no file overtakes an earlier one.
            let mut queue = self.queue.lock();
            texts.append(&mut queue.waiting);
            queue.waiting = texts;
            self.outcome.send_replace(Outcome { version, error });
        }
    }

    fn take(&self) -> Option<(u64, BTreeMap<usize, String>)> {
        let mut queue = self.queue.lock();
        queue.has_thread = self.outcome.borrow().version < queue.version;
        queue.has_thread.then(|| (queue.version, std::mem::take(&mut queue.waiting)))
    }
}

/// The only writer of some files. It logs failures.
#[derive(Clone, Debug)]
pub struct StateWriter(Arc<StateFile>);

impl StateWriter {
    /// Writes nothing yet.
    pub fn new(path: PathBuf) -> Self {
        Self::of_files(vec![path])
    }

    /// A writer of several files. It writes them in this order, and stops at a failure.
    pub fn of_files(paths: Vec<PathBuf>) -> Self {
        Self(Arc::new(StateFile { paths, queue: Mutex::default(), outcome: watch::Sender::default() }))
    }

    /// Begins to replace the first file. That goes on if the result is dropped.
    pub fn write(&self, text: String) -> PendingWrite {
        self.write_files([(0, text)])
    }

    /// The same for the files at these positions, and for those that a failure has left.
    pub fn write_files(&self, texts: impl IntoIterator<Item = (usize, String)>) -> PendingWrite {
        let mut queue = self.0.queue.lock();
        queue.waiting.extend(texts);
        queue.version += 1;
        if !queue.has_thread {
            let file = self.0.clone();
            match std::thread::Builder::new().name("state-file".into()).spawn(move || file.write_waiting()) {
                Ok(_) => queue.has_thread = true,
                Err(error) => {
                    crate::state_file::log_write(&self.0.paths[0], Some(&error));
                    self.0.outcome.send_replace(Outcome {
                        version: queue.version,
                        error: Some((0, error.to_string())),
                    });
                }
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
#[derive(Clone, Debug)]
pub struct PendingWrite {
    file: Arc<StateFile>,
    version: u64,
}

impl PendingWrite {
    /// Whether this text or a newer one is on disk.
    pub fn has_succeeded(&self) -> bool {
        let outcome = self.file.outcome.borrow();
        outcome.version >= self.version && outcome.error.is_none()
    }

    /// Waits until this text or a newer one is on disk.
    ///
    /// # Errors
    /// When the file cannot be written, or not within `TIMEOUT`.
    pub async fn saved(self) -> Result<(), ClusterError> {
        let late = |_| Err(state_error(&self.file.paths[0], "the disk does not respond"));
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
        outcome
            .error
            .as_ref()
            .map_or(Ok(()), |(file, error)| Err(state_error(&self.file.paths[*file], error)))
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
