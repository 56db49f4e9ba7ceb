//! Writes a state file in the background, so that its owner holds neither a lock nor a shared thread while the disk works.
//!
//! A file may have a large base that seldom changes, and after it lines of which the last one counts. A new line is then appended.
//!
//! Bounds for each writer: one thread, which ends when all is written, and one waiting text, which a newer one replaces. The
//! appended lines are together no longer than the base.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::ClusterError;
use crate::join::identity::{state_error, write_state};

/// Longest wait of a request for a write.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Text {
    base: Arc<str>,
    rest: String,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Option<Text>,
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
    /// The base of the last write if it has succeeded, and the bytes that may still be appended. Only the thread locks it.
    appendable: Mutex<Option<(Arc<str>, usize)>>,
    outcome: watch::Sender<Outcome>,
}

impl StateFile {
    fn write_waiting(&self) {
        while let Some((version, text)) = self.take() {
            self.end(version, self.write(text).err());
        }
    }

    fn take(&self) -> Option<(u64, Text)> {
        let mut queue = self.queue.lock();
        queue.has_thread = queue.waiting.is_some();
        Some((queue.version, queue.waiting.take()?))
    }

    fn write(&self, Text { base, rest }: Text) -> io::Result<()> {
        let mut appendable = self.appendable.lock();
        let same = appendable.take().filter(|(written, _)| !base.is_empty() && Arc::ptr_eq(written, &base));
        let room = match same.and_then(|(_, room)| room.checked_sub(rest.len())) {
            Some(room) if self.append(&rest).is_ok() => room,
            _ => write_state(&self.path, &format!("{base}{rest}")).map(|()| base.len())?,
        };
        *appendable = Some((base, room));
        Ok(())
    }

    fn append(&self, line: &str) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(line.as_bytes())?;
        file.sync_data()
    }

    fn end(&self, version: u64, error: Option<io::Error>) {
        crate::state_file::log_write(&self.path, error.as_ref());
        self.outcome.send_replace(Outcome { version, error: error.map(|e| e.to_string()) });
    }
}

/// The two parts that count in a file of `StateWriter::write_line`. A crash can leave the last line without its end or with
/// zeros in it. That write was not confirmed, so the line before it counts.
pub fn base_and_last_line(file: &[u8]) -> (&[u8], &[u8]) {
    let mut lines = file.split_inclusive(|byte| *byte == b'\n');
    let base = lines.next().unwrap_or_default();
    let last = lines.next_back().filter(|line| line.ends_with(b"\n") && !line.contains(&0));
    (base, last.or_else(|| lines.next_back()).unwrap_or_default())
}

/// The only writer of a file. It logs failures.
#[derive(Clone, Debug)]
pub struct StateWriter(Arc<StateFile>);

impl StateWriter {
    /// Writes nothing yet.
    pub fn new(path: PathBuf) -> Self {
        let outcome = watch::Sender::default();
        Self(Arc::new(StateFile { path, queue: Mutex::default(), appendable: Mutex::default(), outcome }))
    }

    /// Begins to replace the file. That goes on if the result is dropped.
    pub fn write(&self, text: String) -> PendingWrite {
        self.write_line(Arc::default(), text)
    }

    /// The same for a file of two lines, both with their line feed. While `base` is the same allocation, only `line` is written.
    pub fn write_line(&self, base: Arc<str>, line: String) -> PendingWrite {
        let mut queue = self.0.queue.lock();
        queue.waiting = Some(Text { base, rest: line });
        queue.version += 1;
        if !queue.has_thread {
            let file = self.0.clone();
            match std::thread::Builder::new().name("state-file".into()).spawn(move || file.write_waiting()) {
                Ok(_) => queue.has_thread = true,
                Err(error) => self.0.end(queue.version, Some(error)),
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

    #[test]
    fn lines_are_appended_until_they_are_as_long_as_the_base() {
        let dir = tempfile::tempdir().unwrap();
        let (path, base) = (dir.path().join("file"), Arc::<str>::from("base\n"));
        let writer = StateWriter::new(path.clone());
        let after = |base: &Arc<str>, line: &str| {
            writer.write_line(base.clone(), format!("{line}\n")).wait().unwrap();
            std::fs::read_to_string(&path).unwrap().replace('\n', " ")
        };
        assert_eq!(
            ["1", "2", "3", "4"].map(|n| after(&base, n)),
            ["base 1 ", "base 1 2 ", "base 1 2 3 ", "base 4 "]
        );
        std::fs::remove_file(&path).unwrap();
        assert_eq!([after(&base, "5"), after(&"next\n".into(), "6")], ["base 5 ", "next 6 "]);
    }

    #[test]
    fn only_an_append_that_a_crash_has_interrupted_is_skipped() {
        for (file, line) in [
            ("b\n1\n2\n", "2\n"),
            ("b\n1\n2", "1\n"),
            ("b\n1\n\0\0 2\n", "1\n"),
            ("b\n1\ndamaged\n", "damaged\n"),
            ("b\n1", ""),
        ] {
            assert_eq!(base_and_last_line(file.as_bytes()), (&b"b\n"[..], line.as_bytes()), "{file:?}");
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
