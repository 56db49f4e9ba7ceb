//! Reads files whose series and times come in any order. The content tells the format.
//!
//! `sample_lines` reads OpenMetrics, dumps and the JSON lines of VictoriaMetrics, and `csv` tables. `open_series` collects
//! their samples. A line that cannot be read is skipped and counted. What concerns a whole file is an error.

mod csv;
mod open_series;
mod sample_lines;

use std::io::Read;

use encoding_rs::Encoding;
use koios_model::format::parse_go_float;
use koios_remote_api::WriteLimits;
use koios_remote_api::import::UNREADABLE;
use xxhash_rust::xxh3::Xxh3;

pub use self::csv::CsvOptions;
use self::csv::Table;
use self::open_series::OpenSeries;
use self::sample_lines::SampleLines;
use crate::lines::Lines;
use crate::sorter::Sorter;
use crate::{Result, Selection, TransferError, one_line};

/// Maximum length of a line in bytes. VictoriaMetrics writes all samples of a series into one.
const LINE_BYTES_MAX: usize = 60 << 20;
/// Length of the time slices into which samples are sorted, milliseconds: that of a block.
pub(crate) const SLICE_MS: i64 = 7_200_000;
/// As in the head.
pub(crate) const CHUNK_SAMPLES: usize = 120;
/// The progress is reported after this many lines.
const REPORT_LINES: u64 = 1 << 14;
/// Maximum number of lines before the one that shows the format.
const TITLE_LINES_MAX: usize = 100;
/// Characters of a token in a message.
const SHOWN_CHARS: usize = 40;
const UNKNOWN_FORMAT: &str = "it is not OpenMetrics with timestamps, a dump of promtool, the JSON lines of \
    VictoriaMetrics or CSV. CSV needs a header with a column `time`, or with the one that --csv.time names";
const ENCODING_ADVICE: &str =
    "Name the encoding of the file, as in --encoding=windows-1252 or --encoding=utf-16le";

/// What the content of a file may leave open.
#[derive(Debug, Default)]
pub struct FileOptions {
    /// The name of the encoding of files without a byte order mark. Default: UTF-8.
    pub encoding: Option<String>,
    /// For tables.
    pub csv: CsvOptions,
}

/// Collects the samples of one or several files.
pub struct TextReader<'a> {
    options: &'a FileOptions,
    series: OpenSeries<'a>,
    digest: Xxh3,
}

/// All that was read.
pub struct Text {
    pub(crate) sorter: Sorter,
    /// Equal for the same lines.
    pub(crate) digest: u128,
}

enum Format<'a> {
    Lines(SampleLines),
    Table(Box<Table<'a>>),
}

impl<'a> TextReader<'a> {
    /// A reader that keeps about `memory_bytes` of samples, and as much of chunks, before it uses a temporary file.
    pub fn new(
        selection: &'a Selection,
        options: &'a FileOptions,
        limits: WriteLimits,
        now_ms: i64,
        memory_bytes: usize,
    ) -> Self {
        Self {
            options,
            series: OpenSeries::new(selection, limits, now_ms, memory_bytes),
            digest: Xxh3::new(),
        }
    }

    /// Reads a file to its end. `report` gets the number of bytes that were read of it. Returns what the user should know
    /// about the way in which it was read.
    ///
    /// # Errors
    /// The file cannot be read, is not text, has no known format, may be cut off, or is ambiguous.
    pub fn read(&mut self, name: &str, input: impl Read, report: impl Fn(u64)) -> Result<Vec<String>> {
        let label = self.options.encoding.as_deref().unwrap_or("utf-8");
        let unknown =
            || TransferError::input("--encoding", "write a name like windows-1251, shift_jis or gbk");
        let encoding = Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(unknown)?;
        let mut lines = Lines::open_as(name, input, LINE_BYTES_MAX, encoding, ENCODING_ADVICE)?;
        self.series.begin_file(lines.name());
        let mut format = self.find_format(&mut lines)?;
        loop {
            self.series.line = lines.number();
            match &mut format {
                _ if is_fence(lines.line()) => {}
                Format::Lines(reader) => reader.add(lines.line().trim(), lines.is_ended(), &mut self.series),
                Format::Table(table) => table.add(&lines)?,
            }
            self.digest.update(lines.line().as_bytes());
            self.digest.update(b"\n");
            self.series.limit_memory()?;
            if lines.number().is_multiple_of(REPORT_LINES) {
                report(lines.file_bytes());
            }
            if !lines.advance()? {
                break;
            }
        }
        let notes = match format {
            Format::Lines(reader) => Vec::from_iter(reader.finish().map_err(|why| lines.error(why))?),
            Format::Table(table) => table.finish(&mut self.series)?,
        };
        Ok(notes.iter().map(|note| format!("{}: {note}", lines.name())).collect())
    }

    /// Goes to the first line that shows the format. Lines above a header are its title; other formats have none.
    fn find_format(&mut self, lines: &mut Lines<'_>) -> Result<Format<'a>> {
        // The title `Sales 2025 2026` is a line of OpenMetrics too.
        let name = lines.name().to_lowercase();
        let is_table = [".csv", ".tsv"].iter().any(|end| name.trim_end_matches(".gz").ends_with(end));
        let mut above = Vec::new();
        while above.len() < TITLE_LINES_MAX && lines.advance()? {
            let line = lines.line().trim();
            if let Some(reader) = SampleLines::recognize(line).filter(|_| !is_table) {
                for (number, why) in above {
                    self.series.line = number;
                    self.series.skip(UNREADABLE, 1, why);
                }
                return Ok(Format::Lines(reader));
            }
            // Zero bytes are valid UTF-8, but only a label may have them.
            if line.contains('\0') {
                return Err(lines.not_text());
            }
            if line.is_empty() || line.starts_with("# ") || is_fence(line) {
                continue;
            }
            if let Some(table) = Table::recognize(lines.line(), &self.options.csv) {
                return Ok(Format::Table(table.into()));
            }
            above.extend((!line.starts_with('#')).then(|| (lines.number(), SampleLines::fault(line))));
        }
        let why = if above.is_empty() { "it is empty, so it may be cut off" } else { UNKNOWN_FORMAT };
        Err(TransferError::input(lines.name(), why))
    }

    /// Ends the reading.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn finish(self) -> Result<Text> {
        Ok(Text { sorter: self.series.finish()?, digest: self.digest.digest128() })
    }
}

/// Text that was copied from Markdown has such lines around it.
fn is_fence(line: &str) -> bool {
    line.strip_prefix("```").is_some_and(|language| language.chars().all(char::is_alphanumeric))
}

/// The message about a token that is not `what`.
fn invalid(token: &str, what: &str) -> String {
    format!("{:?} is not {what}", one_line(token, SHOWN_CHARS))
}

/// Parses a float as Go does, and usual ones faster.
pub(crate) fn parse_number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|v: &f64| v.is_finite()).or_else(|| parse_go_float(text))
}

#[cfg(test)]
pub(crate) mod tests;
