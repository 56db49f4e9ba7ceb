//! Reads the WAL of a Prometheus as a whole: newest checkpoint, segments after it, and the out-of-order WAL.
//!
//! It is read twice: first the series and deletions, then the samples. A damaged part costs the records in it and
//! is reported. A torn end of the last segment is normal after a crash.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hashbrown::HashMap;
use koios_model::{Exemplar, Labels};

use super::head_chunks::{HeadChunk, read_head_chunks};
use super::import_blocks::BlockTimes;
use super::wal_pages::{PageItem, RecordReader};
use super::wal_records::{PrometheusRecord, decode_record};
use crate::error::TsdbError;
use crate::shard::WalDamage;
use crate::types::HeadValue;

/// Maximum size of a segment or head chunk file, bytes. Prometheus writes 256 MiB at most.
const FILE_MAX: u64 = 1 << 30;
/// Directory of the WAL of out-of-order samples.
const LATE_DIR: &str = "wbl";

/// Result of reading a WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReadReport {
    /// Samples passed to the visitor.
    pub samples: u64,
    /// Samples in deleted ranges, which are left out.
    pub deleted: u64,
    /// Samples that blocks have or had, which are left out.
    pub in_blocks: u64,
    /// Samples of series without a series record.
    pub unknown_samples: u64,
    /// Number of exemplars in the records that were read.
    pub exemplars: u64,
    /// Records of unknown types.
    pub unknown_records: u64,
    /// Files that end within a record, which is normal after a crash.
    pub torn: u64,
    /// All other unreadable parts.
    pub damaged: Vec<WalDamage>,
}

/// A WAL whose series and deletions were read.
#[derive(Debug)]
pub struct PrometheusWal {
    dir: PathBuf,
    /// Files in reading order. True for the last one of its kind, whose end may be torn.
    files: Vec<(PathBuf, bool)>,
    series: HashMap<u64, Labels>,
    deleted: HashMap<u64, Vec<(i64, i64)>>,
    blocks: BlockTimes,
    /// Counts so far.
    pub report: WalReadReport,
}

/// Called for each sample with labels and reference of its series, time, and value.
pub type SampleVisitor<'a> = dyn FnMut(&Labels, u64, i64, HeadValue) -> Result<(), TsdbError> + 'a;

impl PrometheusWal {
    /// Finds the files of the data directory `dir` and reads series and deletions.
    ///
    /// # Errors
    /// `TsdbError::Io`; `Foreign` when the WAL cannot be imported without silent loss.
    pub fn open(dir: &Path) -> Result<Self, TsdbError> {
        let mut log = Self {
            dir: dir.to_path_buf(),
            files: files(dir)?,
            series: HashMap::new(),
            deleted: HashMap::new(),
            blocks: BlockTimes::default(),
            report: WalReadReport::default(),
        };
        for (path, last) in log.files.clone() {
            log.first_pass(&path, last)?;
        }
        Ok(log)
    }

    /// Leaves out ordinary samples of the times for which blocks count.
    #[must_use]
    pub fn without_blocks(self, blocks: BlockTimes) -> Self {
        Self { blocks, ..self }
    }

    /// Labels of a series.
    pub fn labels(&self, series: u64) -> Option<&Labels> {
        self.series.get(&series)
    }

    fn first_pass(&mut self, path: &Path, last: bool) -> Result<(), TsdbError> {
        let bytes = read(path)?;
        let mut bad: Vec<(usize, &'static str)> = Vec::new();
        for found in RecordReader::new(&bytes) {
            let record = match found {
                PageItem::Bad { offset, what } => {
                    bad.push((offset, what));
                    continue;
                }
                PageItem::Record(r) => r,
            };
            match decode_record(&record) {
                Ok(PrometheusRecord::Series(series)) => self.series.extend(series),
                Ok(PrometheusRecord::Tombstones(tombstones)) => {
                    for (series, mint, maxt) in tombstones {
                        self.deleted.entry(series).or_default().push((mint, maxt));
                    }
                }
                Ok(PrometheusRecord::Exemplars(found)) => self.report.exemplars += found.len() as u64,
                Ok(PrometheusRecord::Unknown(_)) => self.report.unknown_records += 1,
                Ok(_) => {}
                Err(bad) => self.damage(path, 0, bad.0),
            }
        }
        for (i, (offset, what)) in bad.iter().enumerate() {
            if last && i + 1 == bad.len() && bytes.len() - offset <= 2 * (32 << 10) {
                self.report.torn += 1;
            } else {
                self.damage(path, *offset, what);
            }
        }
        Ok(())
    }

    fn damage(&mut self, path: &Path, offset: usize, what: &str) {
        let file = path.strip_prefix(&self.dir).unwrap_or(path).display().to_string();
        tracing::warn!(%file, offset, problem = what, "Prometheus WAL is corrupted here");
        self.report.damaged.push(WalDamage { file, offset: offset as u64, bytes: 0, what: what.to_owned() });
    }

    /// Visits all samples in the order of the WAL, without deleted ones.
    ///
    /// # Errors
    /// `TsdbError::Io`, and errors of `visit`.
    pub fn samples(&mut self, visit: &mut SampleVisitor<'_>) -> Result<(), TsdbError> {
        let late = self.dir.join(LATE_DIR);
        for (path, _) in self.files.clone() {
            let (bytes, is_late) = (read(&path)?, path.starts_with(&late));
            for found in RecordReader::new(&bytes) {
                let PageItem::Record(record) = found else { continue };
                // Records that do not decode were reported by the first pass.
                let Ok(PrometheusRecord::Samples(samples)) = decode_record(&record) else { continue };
                for (series, t, v) in samples {
                    let Some(labels) = self.series.get(&series) else {
                        self.report.unknown_samples += 1;
                        continue;
                    };
                    if is_deleted(&self.deleted, series, t) {
                        self.report.deleted += 1;
                        continue;
                    }
                    if !is_late && self.blocks.include(t) {
                        self.report.in_blocks += 1;
                        continue;
                    }
                    self.report.samples += 1;
                    visit(labels, series, t, v)?;
                }
            }
        }
        Ok(())
    }

    /// Visits all exemplars of known series in the order of the WAL.
    ///
    /// # Errors
    /// `TsdbError::Io`, and errors of `visit`.
    pub fn exemplars(
        &mut self,
        visit: &mut dyn FnMut(&Labels, u64, Exemplar) -> Result<(), TsdbError>,
    ) -> Result<(), TsdbError> {
        if self.report.exemplars == 0 {
            return Ok(());
        }
        for (path, _) in self.files.clone() {
            let bytes = read(&path)?;
            for found in RecordReader::new(&bytes) {
                let PageItem::Record(record) = found else { continue };
                let Ok(PrometheusRecord::Exemplars(exemplars)) = decode_record(&record) else { continue };
                for (series, t, v, labels) in exemplars {
                    if let Some(of) = self.series.get(&series) {
                        visit(of, series, Exemplar { labels, t, v })?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether a sample of a head chunk is left out: it was deleted, or blocks have or had it.
    pub(super) fn leaves_out(&self, chunk: &HeadChunk, t: i64) -> bool {
        is_deleted(&self.deleted, chunk.series, t) || (!chunk.out_of_order && self.blocks.include(t))
    }

    /// Reads the mapped head chunks of the data directory.
    ///
    /// # Errors
    /// `TsdbError::Io`. Damage is added to the report.
    pub fn head_chunks(
        &mut self,
        visit: &mut dyn FnMut(&Self, HeadChunk) -> Result<(), TsdbError>,
    ) -> Result<(), TsdbError> {
        for (_, path) in numbered(&self.dir.join("chunks_head"), "")? {
            let (chunks, bad) = read_head_chunks(&Bytes::from(read(&path)?));
            if let Some(what) = bad {
                self.damage(&path, 0, &what);
            }
            for chunk in chunks {
                visit(self, chunk)?;
            }
        }
        Ok(())
    }
}

fn is_deleted(deleted: &HashMap<u64, Vec<(i64, i64)>>, series: u64, t: i64) -> bool {
    deleted.get(&series).is_some_and(|d| d.iter().any(|(a, b)| (*a..=*b).contains(&t)))
}

fn read(path: &Path) -> Result<Vec<u8>, TsdbError> {
    let size = fs::metadata(path).map_err(TsdbError::io("stat", path))?.len();
    if size > FILE_MAX {
        return Err(TsdbError::Foreign(format!(
            "{} has {size} bytes, more than any log has",
            path.display()
        )));
    }
    fs::read(path).map_err(TsdbError::io("read", path))
}

/// Entries of a directory whose names consist of `prefix` and a number, sorted by number. Empty when the directory
/// is missing.
fn numbered(dir: &Path, prefix: &str) -> Result<Vec<(u64, PathBuf)>, TsdbError> {
    let mut out = Vec::new();
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(out),
        Err(e) => return Err(TsdbError::io("list", dir)(e)),
    };
    for entry in entries {
        let entry = entry.map_err(TsdbError::io("list", dir))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix(prefix).filter(|n| n.bytes().all(|b| b.is_ascii_digit()));
        if let Some(number) = number.and_then(|n| n.parse().ok()) {
            out.push((number, entry.path()));
        }
    }
    out.sort();
    Ok(out)
}

fn files(dir: &Path) -> Result<Vec<(PathBuf, bool)>, TsdbError> {
    let wal = super::log_dir(dir);
    let mut out = Vec::new();
    let checkpoint = numbered(&wal, "checkpoint.")?.pop();
    if let Some((_, path)) = &checkpoint {
        out.extend(numbered(path, "")?.into_iter().map(|(_, p)| (p, false)));
    }
    let from = checkpoint.map_or(0, |(n, _)| n + 1);
    for log in [wal, dir.join(LATE_DIR)] {
        let first = if log.ends_with(LATE_DIR) { 0 } else { from };
        let segments: Vec<_> = numbered(&log, "")?.into_iter().filter(|(n, _)| *n >= first).collect();
        let count = segments.len();
        out.extend(segments.into_iter().enumerate().map(|(i, (_, p))| (p, i + 1 == count)));
    }
    Ok(out)
}
