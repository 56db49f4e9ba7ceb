//! Collects the samples of files by series, and passes them to the sorter as chunks.
//!
//! Invariant: each sample is counted as received, and is in the sorter, a repeat or skipped. Memory: twice the given
//! number of bytes.

use std::collections::HashMap;
use std::fmt::Display;

use koios_chunk::encode_floats;
use koios_chunk::replicas::is_preferred;
use koios_model::Labels;
use koios_model::timestamp::rfc3339;
use koios_remote_api::import::{INVALID_TIME, REFUSED_SERIES, check_labels, check_time};
use koios_remote_api::read::checked_chunks::CONFLICT;
use koios_remote_api::{DropReason, WriteLimits};

use super::{CHUNK_SAMPLES, SLICE_MS};
use crate::sorter::{Record, Sorter};
use crate::{Result, Selection, TransferError};

/// Memory that a series takes besides its text, and that a sample takes in a list that doubles. Bytes.
const SERIES_BYTES: usize = 256;
const SAMPLE_BYTES: usize = 32;

struct Series {
    /// Labels and replica; `None` if the series is not selected.
    name: Option<(Labels, u32)>,
    /// Its first line and why the node would refuse it.
    refusal: Option<String>,
    samples: Vec<(i64, f64)>,
}

/// The series whose samples are not in the sorter yet.
pub(super) struct OpenSeries<'a> {
    selection: &'a Selection,
    limits: WriteLimits,
    now_ms: i64,
    /// The index in `open` of each series as it is written.
    indexes: HashMap<Box<str>, usize>,
    open: Vec<Series>,
    open_bytes: usize,
    memory_bytes: usize,
    sorter: Sorter,
    file: String,
    /// The number of the line that messages name.
    pub line: u64,
}

impl<'a> OpenSeries<'a> {
    pub fn new(selection: &'a Selection, limits: WriteLimits, now_ms: i64, memory_bytes: usize) -> Self {
        let ((indexes, open, open_bytes, file, line), sorter) =
            (Default::default(), Sorter::new(memory_bytes));
        Self { selection, limits, now_ms, indexes, open, open_bytes, memory_bytes, sorter, file, line }
    }

    /// The same text may mean another series in the next file.
    pub fn begin_file(&mut self, name: &str) {
        self.indexes.clear();
        name.clone_into(&mut self.file);
    }

    /// An error in the current line.
    pub fn error(&self, why: impl Display) -> TransferError {
        TransferError::input(format!("{}, line {}", self.file, self.line), why)
    }

    pub fn file_error(&self, why: impl Display) -> TransferError {
        TransferError::input(&self.file, why)
    }

    /// Counts and lists samples of the current line.
    pub fn skip(&mut self, reason: DropReason, samples: u64, why: impl Display) {
        self.sorter.batch.account.count(samples, 0, 0);
        self.sorter.batch.skip(reason, samples, None, || format!("{}, line {}: {why}", self.file, self.line));
    }

    /// The index of the series that is written as `text`. It is valid until `limit_memory`.
    pub fn series_index(
        &mut self,
        text: &str,
        parse: impl FnOnce() -> std::result::Result<Labels, String>,
    ) -> std::result::Result<usize, String> {
        if let Some(series_index) = self.indexes.get(text) {
            return Ok(*series_index);
        }
        let labels = parse()?;
        self.open_bytes += SERIES_BYTES + text.len() + labels.heap_bytes();
        let name = self.selection.matches(&labels).then(|| self.selection.rename(labels));
        let refusal = name.as_ref().and_then(|(labels, _)| check_labels(labels, &self.limits).err());
        let refusal = refusal.map(|why| self.error(why).to_string());
        self.indexes.insert(text.into(), self.open.len());
        self.open.push(Series { name, refusal, samples: Vec::new() });
        Ok(self.open.len() - 1)
    }

    /// Whether the user wants the series, and the time if it is known. Faults of other samples do not matter.
    pub fn is_selected(&self, series_index: usize, t: Option<i64>) -> bool {
        let (start, end) = self.selection.range();
        self.open[series_index].name.is_some() && t.is_none_or(|t| (start..=end).contains(&t))
    }

    pub fn push(&mut self, series_index: usize, t: i64, v: f64) {
        if !self.is_selected(series_index, Some(t)) {
            return;
        }
        if let Err(why) = check_time(t, self.now_ms) {
            let fix = if t > 100 * self.now_ms {
                "OpenMetrics has seconds, and dumps and JSON milliseconds"
            } else {
                "Correct it, or set --end"
            };
            return self.skip(INVALID_TIME, 1, format_args!("{why}. {fix}"));
        }
        self.open[series_index].samples.push((t, v));
        self.open_bytes += SAMPLE_BYTES;
    }

    /// For formats with milliseconds. A time in seconds would be stored in January 1970, where nobody looks for it.
    pub fn push_milliseconds(&mut self, series_index: usize, t: i64, v: f64) {
        let is_asked_for = self.selection.start.as_ref().is_some_and(|start| start.ms <= t);
        if (1_000_000_000..=self.now_ms / 1000).contains(&t) && !is_asked_for {
            self.skip(
                INVALID_TIME,
                1,
                "a time looks like seconds. Write milliseconds, or set --start=0 for 1970",
            );
        } else {
            self.push(series_index, t, v);
        }
    }

    pub fn limit_memory(&mut self) -> Result {
        if self.open_bytes > self.memory_bytes { self.close() } else { Ok(()) }
    }

    /// Moves all samples to the sorter.
    fn close(&mut self) -> Result {
        self.indexes.clear();
        self.open_bytes = 0;
        for Series { name, refusal, mut samples } in self.open.drain(..) {
            let Some((labels, replica)) = name else { continue };
            let (batch, is_up) = (&mut self.sorter.batch, labels.metric_name() == "up");
            batch.account.count(samples.len() as u64, 0, 0);
            samples.sort_by_key(|sample| sample.0);
            if let Some(why) = refusal {
                let times = samples.first().zip(samples.last()).map(|(first, last)| (first.0, last.0));
                batch.skip(REFUSED_SERIES, samples.len() as u64, times, || why);
                continue;
            }
            samples.dedup_by(|&mut (t, v), kept| {
                if t == kept.0 && v.to_bits() == kept.1.to_bits() {
                    batch.account.count(0, 0, 1);
                } else if t == kept.0 {
                    batch.skip(CONFLICT, 1, Some((t, t)), || format!("{labels} at {}", rfc3339(t)));
                    kept.1 = if is_preferred(v, kept.1, is_up) { v } else { kept.1 };
                }
                t == kept.0
            });
            for part in samples.chunk_by(|a, b| a.0.div_euclid(SLICE_MS) == b.0.div_euclid(SLICE_MS)) {
                let (slice, chunks) =
                    (part[0].0.div_euclid(SLICE_MS), encode_floats(part.iter().copied(), CHUNK_SAMPLES));
                self.sorter.push(Record { slice, labels: labels.clone(), replica, chunks })?;
            }
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<Sorter> {
        self.close().map(|()| self.sorter)
    }
}
