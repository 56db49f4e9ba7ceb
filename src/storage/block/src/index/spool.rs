//! Temporary files of the index writers, and the postings that are collected in them.
//!
//! A spool is written once, then mapped, and has no name from then on. Postings are collected in runs of a limited size.
//! Series come in ascending order, so the list of a label is its lists in all runs, one after the other.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use hashbrown::HashMap;
use koios_chunk::varint::put_uvarint;

use crate::decoder::BlockDecoder;
use crate::error::BlockError;
use crate::mmap::{FileBytes, WINDOW_BYTES};

/// Memory of a label in a run, and of each of its series, with spare capacity.
const LABEL_BYTES: usize = 128;
const SERIES_BYTES: usize = 8;
const POSTINGS_SPOOL: &str = "postings.spool";

/// A temporary file that is being written.
pub(super) struct Spool {
    file: BufWriter<File>,
    path: PathBuf,
}

impl Spool {
    pub(super) fn create(dir: &Path, name: &str) -> Result<Self, BlockError> {
        let path = dir.join(name);
        let file = File::create(&path).map_err(BlockError::io("create", &path))?;
        Ok(Self { file: BufWriter::with_capacity(1 << 16, file), path })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), BlockError> {
        self.file.write_all(bytes).map_err(BlockError::io("write", &self.path))
    }

    /// Maps the file and removes its name.
    pub(super) fn finish(mut self) -> Result<FileBytes, BlockError> {
        self.file.flush().map_err(BlockError::io("write", &self.path))?;
        let bytes = FileBytes::map(&self.path)?;
        fs::remove_file(&self.path).map_err(BlockError::io("remove", &self.path))?;
        Ok(bytes)
    }
}

/// Symbol numbers of a name and a value.
pub(super) type Label = (u32, u32);
/// The label of the list of all series.
pub(super) const ALL_SERIES: Label = (0, 0);

/// Collects the postings lists of an index.
pub(super) struct PostingsSpool {
    dir: PathBuf,
    /// Big-endian series numbers by label.
    run: HashMap<Label, Vec<u8>>,
    run_entries: usize,
    run_bytes_max: usize,
    /// Earlier runs. Each has its labels in order: name, value and length as varints, then the series numbers.
    spooled: Vec<FileBytes>,
    /// Total length of all lists.
    pub(super) entries: u64,
}

impl PostingsSpool {
    pub(super) fn new(dir: &Path, run_bytes_max: usize) -> Self {
        // An index without series still has the list of all series, which is empty.
        let run = HashMap::from([(ALL_SERIES, Vec::new())]);
        Self { dir: dir.to_path_buf(), run, run_entries: 0, run_bytes_max, spooled: Vec::new(), entries: 0 }
    }

    #[inline]
    pub(super) fn push(&mut self, label: Label, series: u32) -> Result<(), BlockError> {
        self.run.entry(label).or_default().extend_from_slice(&series.to_be_bytes());
        self.run_entries += 1;
        self.entries += 1;
        let is_full = self.run.len() * LABEL_BYTES + self.run_entries * SERIES_BYTES >= self.run_bytes_max;
        if is_full { self.end_run() } else { Ok(()) }
    }

    #[cold]
    fn end_run(&mut self) -> Result<(), BlockError> {
        let mut lists = Vec::from_iter(self.run.drain());
        lists.sort_unstable_by_key(|(label, _)| *label);
        let (mut spool, mut head) = (Spool::create(&self.dir, POSTINGS_SPOOL)?, Vec::new());
        for ((name, value), list) in lists {
            head.clear();
            [name.into(), value.into(), list.len() as u64]
                .into_iter()
                .for_each(|n| put_uvarint(&mut head, n));
            spool.write(&head)?;
            spool.write(&list)?;
        }
        self.spooled.push(spool.finish()?);
        self.run_entries = 0;
        Ok(())
    }

    /// Calls `each` with every label in order, and with the parts of its list.
    pub(super) fn for_each(
        mut self,
        mut each: impl FnMut(Label, &[&[u8]]) -> Result<(), BlockError>,
    ) -> Result<(), BlockError> {
        self.end_run()?;
        let next_label = |run: &mut BlockDecoder<'_>| match run.remaining() {
            0 => Ok(None),
            _ => Ok::<_, BlockError>(Some((run.uvarint()? as u32, run.uvarint()? as u32))),
        };
        let mut runs = Vec::new();
        for bytes in &self.spooled {
            let mut run = BlockDecoder::new(bytes.complete(), POSTINGS_SPOOL, 0)?;
            runs.push((next_label(&mut run)?, run));
        }
        let (mut parts, mut read) = (Vec::new(), 0);
        while let Some(label) = runs.iter().filter_map(|(next, _)| *next).min() {
            parts.clear();
            for (next, run) in runs.iter_mut().filter(|(next, _)| *next == Some(label)) {
                let start = run.offset();
                parts.push(run.bytes()?);
                *next = next_label(run)?;
                read += run.offset() - start;
            }
            each(label, &parts)?;
            if read > WINDOW_BYTES {
                self.spooled.iter().for_each(FileBytes::release_all_pages);
                read = 0;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_merged() {
        let dir = tempfile::tempdir().unwrap();
        let label = |series: u32| (series.wrapping_mul(2_654_435_761) % 10, series % 3);
        let mut postings = PostingsSpool::new(dir.path(), 4400);
        (0..210).for_each(|series| postings.push(label(series), series).unwrap());
        assert!(postings.spooled.len() >= 2);
        let mut got = Vec::new();
        let collect = |label, parts: &[&[u8]]| {
            got.extend(
                parts.concat().as_chunks().0.iter().map(|number| (label, u32::from_be_bytes(*number))),
            );
            Ok(())
        };
        postings.for_each(collect).unwrap();
        let mut want = Vec::from_iter((0..210).map(|series| (label(series), series)));
        want.sort_unstable();
        assert_eq!(got, want);
    }
}
