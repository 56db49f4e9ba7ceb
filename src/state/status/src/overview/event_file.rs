//! The file `cluster/events.jsonl`: a line with the version, and then one event on each line, as JSON.
//!
//! It is a hint: it is not synced, and lines that cannot be read are skipped. Bound: about twice the events in memory.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use koios_model::atomic_file;

use super::events::Event;

const FILE: &str = "events.jsonl";
const HEADER: &str = "{\"version\":1}\n";
/// A file with fewer outdated lines is not written again.
const SPARE_LINES: usize = 1000;

pub(super) struct EventFile {
    path: PathBuf,
    /// Number of events in the file; `None` if nothing can be appended to it.
    lines: Option<usize>,
}

fn to_lines(events: &[Event]) -> String {
    events.iter().filter_map(|event| serde_json::to_string(event).ok()).map(|line| line + "\n").collect()
}

impl EventFile {
    pub(super) fn open(directory: &Path) -> (Self, Vec<Event>) {
        let path = directory.join(FILE);
        let bytes = std::fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.strip_prefix(HEADER);
        let events =
            lines.unwrap_or_default().lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let lines = lines.filter(|_| text.ends_with('\n')).map(|lines| lines.lines().count());
        (Self { path, lines }, events)
    }

    /// Whether it is better to write all `kept` events than to append the new ones.
    pub(super) fn needs_rewrite(&self, kept: usize) -> bool {
        self.lines.is_none_or(|lines| lines > 2 * kept + SPARE_LINES)
    }

    pub(super) fn rewrite(&mut self, events: &[Event]) -> io::Result<()> {
        self.lines = None;
        atomic_file::write_unsynced(&self.path, (HEADER.to_owned() + &to_lines(events)).as_bytes())?;
        self.lines = Some(events.len());
        Ok(())
    }

    pub(super) fn append(&mut self, events: &[Event]) -> io::Result<()> {
        let before = self.lines.take();
        OpenOptions::new().append(true).open(&self.path)?.write_all(to_lines(events).as_bytes())?;
        self.lines = before.map(|lines| lines + events.len());
        Ok(())
    }
}
