//! The files of the events and of the audit trail: a line with the version, and then one event on each line, as JSON.
//!
//! Lines that cannot be read are skipped. Bound: about twice the events in memory.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::path::PathBuf;

use koios_model::atomic_file;
use serde::Serialize;
use serde::de::DeserializeOwned;

const HEADER: &str = "{\"version\":1}\n";
/// A file with fewer outdated lines is not written again.
const SPARE_LINES: usize = 1000;

pub(crate) struct EventFile<T> {
    path: PathBuf,
    /// Number of events in the file; `None` if nothing can be appended to it.
    lines: Option<usize>,
    is_durable: bool,
    /// Whether a file is there that could not be read, or has another version.
    is_unread: bool,
    event: PhantomData<T>,
}

fn to_lines(events: &[impl Serialize]) -> String {
    events.iter().filter_map(|event| serde_json::to_string(event).ok()).map(|line| line + "\n").collect()
}

impl<T: Serialize + DeserializeOwned> EventFile<T> {
    /// A file that is a hint, and is not synced.
    pub(crate) fn open(path: PathBuf) -> (Self, Vec<T>) {
        let read = std::fs::read(&path);
        let is_unread = match &read {
            Ok(bytes) => !bytes.starts_with(HEADER.as_bytes()),
            Err(why) => why.kind() != io::ErrorKind::NotFound,
        };
        let bytes = read.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.strip_prefix(HEADER);
        let events =
            lines.unwrap_or_default().lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let lines = lines.filter(|_| text.ends_with('\n')).map(|lines| lines.lines().count());
        (Self { path, lines, is_durable: false, is_unread, event: PhantomData }, events)
    }

    /// Syncs each write, lets only the owner read the file, and keeps the last file that could not be read.
    pub(crate) fn durable(self) -> Self {
        Self { is_durable: true, ..self }
    }

    /// Whether it is better to write all `kept` events than to append the new ones.
    pub(crate) fn needs_rewrite(&self, kept: usize) -> bool {
        self.lines.is_none_or(|lines| lines > 2 * kept + SPARE_LINES)
    }

    pub(crate) fn rewrite(&mut self, events: &[T]) -> io::Result<()> {
        self.lines = None;
        if self.is_durable && self.is_unread && self.path.try_exists()? {
            let kept = self.path.with_added_extension("unread");
            std::fs::rename(&self.path, &kept)?;
            tracing::warn!(file = %kept.display(), "a file could not be read, and is kept beside the new one");
        }
        self.is_unread = false;
        let write = if self.is_durable { atomic_file::write_private } else { atomic_file::write_unsynced };
        write(&self.path, (HEADER.to_owned() + &to_lines(events)).as_bytes())?;
        self.lines = Some(events.len());
        Ok(())
    }

    pub(crate) fn append(&mut self, events: &[T]) -> io::Result<()> {
        let before = self.lines.take();
        let mut file = OpenOptions::new().append(true).open(&self.path)?;
        file.write_all(to_lines(events).as_bytes())?;
        if self.is_durable {
            file.sync_data()?;
        }
        self.lines = before.map(|lines| lines + events.len());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_durable_file_that_could_not_be_read_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let (path, later) = (dir.path().join("audit.jsonl"), "{\"version\":2}\n7\n");
        std::fs::write(&path, later).unwrap();
        for events in [[1], [2]] {
            EventFile::<u8>::open(path.clone()).0.durable().rewrite(&events).unwrap();
            assert_eq!(EventFile::<u8>::open(path.clone()).1, events);
            assert_eq!(std::fs::read_to_string(dir.path().join("audit.jsonl.unread")).unwrap(), later);
        }
    }
}
