//! Tables as spreadsheets and Grafana save them.
//!
//! Any row may be the first to show what a column holds and how it writes numbers and dates. So the rows are read twice:
//! `columns` learns from all of them while they go to a temporary file, and then turns them into samples. `numbers` and
//! `times` read cells. Invariant: what can mean two things is never guessed.

mod columns;
mod numbers;
mod times;

use std::io::{BufRead, BufReader, BufWriter, Seek, Write};

use tempfile::SpooledTempFile;

use self::columns::{Columns, is_header};
use super::open_series::OpenSeries;
use crate::Result;
use crate::lines::Lines;
use crate::sorter::file_error;

const SEPARATORS: [char; 4] = ['|', ',', ';', '\t'];
/// Limits of a row. A quoted cell may have line breaks.
const ROW_BYTES_MAX: usize = 4 << 20;
const ROW_LINES_MAX: u64 = 100;
/// As in a spreadsheet.
const COLUMNS_MAX: usize = 16_384;
/// Rows beyond this many bytes go to the disk.
const MEMORY_BYTES: usize = 8 << 20;
const OPEN_QUOTE: &str = "a quote is never closed. Write a quote inside a cell twice";

/// What the content of a table may leave open.
#[derive(Debug, Default)]
pub struct CsvOptions {
    /// The name of the column with the times.
    pub time: Option<String>,
    /// The metric name of values that have none.
    pub metric: Option<String>,
    /// Columns that are labels although they have numbers.
    pub labels: Vec<String>,
    /// Whether `1,234` is less than 2.
    pub has_decimal_comma: Option<bool>,
    /// Whether `01/02/2026` is in January.
    pub is_month_first: Option<bool>,
    /// Whether times without a zone are in that of this process, and not in UTC.
    pub is_local_time: bool,
}

/// Takes the lines of a table, from its header on.
pub(super) struct Table<'a> {
    options: &'a CsvOptions,
    separator: char,
    columns: Columns<'a>,
    /// The first line and the text of a row that goes on in the next line.
    unfinished: Option<(u64, String)>,
    /// The number of the line and the cells of each row, as lines of JSON.
    rows: BufWriter<SpooledTempFile>,
}

impl<'a> Table<'a> {
    /// The table of which this line is the header.
    pub fn recognize(line: &str, options: &'a CsvOptions) -> Option<Self> {
        if line.len() > ROW_BYTES_MAX || line.starts_with(['{', '[']) {
            return None;
        }
        let splits =
            SEPARATORS.into_iter().filter_map(|separator| Some((separator, split(line, separator)?)));
        let (separator, header) =
            splits.filter(|(_, cells)| is_header(cells, options)).max_by_key(|(_, cells)| cells.len())?;
        let rows = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES));
        Some(Self { options, separator, columns: Columns::new(header, options), unfinished: None, rows })
    }

    pub fn add(&mut self, lines: &Lines<'_>) -> Result {
        // What looked like the header may have been a part of the title.
        if !self.columns.has_rows()
            && let Some(table) = Self::recognize(lines.line(), self.options)
        {
            *self = table;
            return Ok(());
        }
        let (number, mut row) = self.unfinished.take().unwrap_or((lines.number(), String::new()));
        row += lines.line();
        if row.len() > ROW_BYTES_MAX {
            return Err(lines.error(format!("the row has more than {ROW_BYTES_MAX} bytes")));
        }
        let Some(cells) = split(&row, self.separator) else {
            self.unfinished = Some((number, row + "\n"));
            let is_endless = lines.number() - number > ROW_LINES_MAX;
            return if is_endless {
                Err(lines.error(format!("since line {number}, {OPEN_QUOTE}")))
            } else {
                Ok(())
            };
        };
        if cells.iter().all(String::is_empty)
            || !self.columns.learn(&cells).map_err(|why| lines.error(why))?
        {
            return Ok(());
        }
        serde_json::to_writer(&mut self.rows, &(number, cells)).map_err(|e| file_error(e.into()))?;
        self.rows.write_all(b"\n").map_err(file_error)
    }

    /// Passes the samples on. Returns how the table was read, for the user.
    pub fn finish(mut self, series: &mut OpenSeries<'_>) -> Result<Vec<String>> {
        if let Some((number, _)) = self.unfinished {
            series.line = number;
            return Err(series.error(OPEN_QUOTE));
        }
        let notes = self.columns.decide(self.separator).map_err(|why| series.file_error(why))?;
        let mut rows = self.rows.into_inner().map_err(|e| file_error(e.into_error()))?;
        rows.rewind().map_err(file_error)?;
        for row in BufReader::new(rows).lines() {
            let row = serde_json::from_str(&row.map_err(file_error)?);
            let (number, cells): (u64, Vec<String>) = row.map_err(|e| file_error(e.into()))?;
            series.line = number;
            self.columns.add(&cells, series).map_err(|why| series.error(why))?;
            series.limit_memory()?;
        }
        Ok(notes)
    }
}

/// The cells of a row (RFC 4180), without the spaces around them. `None` if a quote is open.
fn split(row: &str, separator: char) -> Option<Vec<String>> {
    let (mut cells, mut rest) = (Vec::new(), row);
    while cells.len() < COLUMNS_MAX {
        let mut cell = String::new();
        rest = rest.trim_start_matches(' ');
        while let Some(quoted) = rest.strip_prefix('"') {
            let (text, after) = quoted.split_once('"')?;
            cell.extend([text, if after.starts_with('"') { "\"" } else { "" }]);
            rest = after;
        }
        let (text, after) =
            rest.split_once(separator).map_or((rest, None), |(text, after)| (text, Some(after)));
        // This quote has opened a cell of a later row.
        if cell.contains('\n') && !text.trim().is_empty() {
            return None;
        }
        cells.push((cell + text).trim().to_owned());
        let Some(after) = after else { return Some(cells) };
        rest = after;
    }
    cells.push(rest.to_owned());
    Some(cells)
}

/// What a cell means in each of two conventions: point or comma, day first or month first.
type Readings<T> = [Option<T>; 2];

/// Which conventions cells have needed.
#[derive(Clone, Copy, Default)]
struct Convention {
    needed: [bool; 2],
}

impl Convention {
    fn learn<T>(&mut self, readings: &Readings<T>) {
        if readings[0].is_some() != readings[1].is_some() {
            self.needed[usize::from(readings[1].is_some())] = true;
        }
    }

    /// The meaning of a cell, if it has one. `given` is the choice of the user. An error is the advice.
    fn choose<T: PartialEq + Copy>(
        self,
        readings: Readings<T>,
        given: Option<bool>,
        advice: &'static str,
    ) -> std::result::Result<Option<T>, &'static str> {
        match (given, readings, self.needed) {
            (Some(is_second), ..) => Ok(readings[usize::from(is_second)]),
            (_, [Some(a), Some(b)], [first, second]) if a != b && first == second => Err(advice),
            (_, [a, b], [_, true]) => Ok(b.or(a)),
            (_, [a, b], _) => Ok(a.or(b)),
        }
    }
}
