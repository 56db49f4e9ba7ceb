//! What the columns of a table are, and the samples of a row.
//!
//! With a column `value`, a row is one sample and the other columns are its name and labels. Otherwise each column of
//! numbers is a metric, and each column of text a label.

use std::collections::HashSet;

use koios_model::{Labels, LabelsBuilder, METRIC_NAME};
use koios_remote_api::import::{INVALID_TIME, UNREADABLE};

use super::{COLUMNS_MAX, Convention, CsvOptions, numbers, times};
use crate::one_line;
use crate::text::invalid;
use crate::text::open_series::OpenSeries;
use crate::text::sample_lines::printed_labels;

/// Names of columns as `plain_name` gives them. Of several in one table, the first here counts.
const TIME_NAMES: &str =
    "timestamp datetime time ts epoch unixtime date zeitstempel zeit uhrzeit datum fecha hora heure";
const TIME_UNITS: [&str; 10] = ["", "utc", "s", "seconds", "ms", "ns", "unix", "unixs", "unixms", "rfc3339"];
const METRIC_NAMES: [&str; 4] = ["metric", "metricname", "series", "name"];
/// Labels that often have numbers.
const LABEL_NAMES: [&str; 4] = ["instance", "job", "le", "quantile"];
/// The label that tells columns apart which all get the name of `--csv.metric`.
const COLUMN_LABEL: &str = "column";
const SHOWN_CHARS: usize = 200;

#[derive(Clone, Copy, Default, PartialEq)]
enum Role {
    #[default]
    Unused,
    Time,
    Metric,
    Label,
    Value,
}

#[derive(Default)]
struct Column {
    name: String,
    role: Role,
    /// Numbers of cells.
    quantities: u64,
    texts: u64,
    decimals: Convention,
    has_comma: bool,
}

pub(super) struct Columns<'a> {
    options: &'a CsvOptions,
    all: Vec<Column>,
    /// The places of the columns with times, the best first.
    times: Vec<usize>,
    dates: Convention,
    /// Number of rows with a time, and whether one of them has no zone.
    rows: u64,
    lacks_zone: bool,
    /// What the first row has in place of a time.
    no_time: Option<String>,
}

/// A name in lower case, without punctuation and without a remark in brackets.
fn plain_name(name: &str) -> String {
    name.chars()
        .take_while(|c| !"([".contains(*c))
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

fn time_rank(name: &str, options: &CsvOptions) -> Option<usize> {
    if let Some(given) = &options.time {
        return (name.to_lowercase() == given.to_lowercase()).then_some(0);
    }
    let name = plain_name(name);
    TIME_NAMES
        .split(' ')
        .position(|known| name.strip_prefix(known).is_some_and(|unit| TIME_UNITS.contains(&unit)))
}

pub(super) fn is_header(cells: &[String], options: &CsvOptions) -> bool {
    cells.iter().any(|cell| time_rank(cell, options).is_some())
        && cells.iter().any(|cell| !cell.is_empty() && time_rank(cell, options).is_none())
        && cells.iter().all(|cell| times::read(cell) == [None; 2])
}

fn no_time(text: &str) -> String {
    invalid(text, "a time like 2026-01-31 18:00:00, or Unix time with all its digits")
}

impl<'a> Columns<'a> {
    pub fn new(header: Vec<String>, options: &'a CsvOptions) -> Self {
        let mut times =
            Vec::from_iter((0..header.len()).filter(|at| time_rank(&header[*at], options).is_some()));
        times.sort_by_key(|at| time_rank(&header[*at], options));
        let all = header.into_iter().map(|name| Column { name, ..Column::default() }).collect();
        Self { options, all, times, dates: Convention::default(), rows: 0, lacks_zone: false, no_time: None }
    }

    pub fn has_rows(&self) -> bool {
        self.rows > 0
    }

    /// Date and time of day may stand in two columns.
    fn time_text(&self, cells: &[String]) -> String {
        let all = || self.times.iter().map(|at| cells.get(*at).map_or("", String::as_str));
        let date = all().find(|cell| !times::is_clock(cell)).unwrap_or_default();
        let clock =
            all().find(|cell| times::is_clock(cell) && !date.contains(':') && date.parse::<f64>().is_err());
        clock.map_or_else(|| date.to_owned(), |clock| format!("{date} {clock}"))
    }

    /// Looks at a row. Returns false if it is the header again, as in files that were joined.
    pub fn learn(&mut self, cells: &[String]) -> Result<bool, &'static str> {
        let text = self.time_text(cells);
        let readings = times::read(&text);
        let Some(time) = readings[0].or(readings[1]) else {
            self.no_time.get_or_insert(text);
            let is_same = cells.iter().eq(self.all.iter().map(|column| &column.name));
            let is_other = !is_same && is_header(cells, self.options);
            return if is_other {
                Err("another table begins here. Save each one as a file")
            } else {
                Ok(!is_same)
            };
        };
        self.dates.learn(&readings);
        self.rows += 1;
        self.lacks_zone |= !time.has_zone;
        for (column, cell) in self.all.iter_mut().zip(cells).filter(|(_, cell)| !numbers::is_missing(cell)) {
            if numbers::is_quantity(cell) {
                column.quantities += 1;
                column.has_comma |= cell.contains(',');
                column.decimals.learn(&numbers::read(cell));
            } else {
                column.texts += 1;
            }
        }
        Ok(true)
    }

    /// Gives the columns their roles. Returns these as sentences.
    pub fn decide(&mut self, separator: char) -> Result<Vec<String>, String> {
        if self.rows == 0 {
            return Err(self.no_time.as_deref().map_or("the table has no rows".to_owned(), no_time));
        }
        let find = |name: &str| self.all.iter().position(|column| plain_name(&column.name) == name);
        let (value, options) = (find("value").or(find("wert")), self.options);
        let named = || METRIC_NAMES.into_iter().find_map(find).filter(|_| options.metric.is_none());
        let metric = value.and(self.all.iter().position(|column| column.name == METRIC_NAME).or_else(named));
        if value.is_some() && metric.is_none() && options.metric.is_none() {
            return Err(
                "the values of the CSV file have no metric name. Add a column `metric`, or set --csv.metric"
                    .to_owned(),
            );
        }
        for (at, column) in self.all.iter_mut().enumerate() {
            let mut labels = LABEL_NAMES.into_iter().chain(options.labels.iter().map(String::as_str));
            let is_label = value.is_some() || labels.any(|name| name.eq_ignore_ascii_case(&column.name));
            column.role = match Some(at) {
                _ if self.times.contains(&at) => Role::Time,
                _ if column.name.is_empty() => Role::Unused,
                at if at == value => Role::Value,
                at if at == metric => Role::Metric,
                _ if is_label || column.texts > column.quantities => Role::Label,
                _ => Role::Value,
            };
        }
        // A column that shows no convention has that of the others. Between commas, that is the point.
        let mut usual =
            [0, 1].map(|which| self.with(Role::Value).any(|(_, column)| column.decimals.needed[which]));
        let has_commas = self.with(Role::Value).any(|(_, column)| column.has_comma);
        usual[0] |= separator == ',' && !has_commas;
        self.all
            .iter_mut()
            .filter(|c| c.decimals.needed == [false; 2])
            .for_each(|c| c.decimals.needed = usual);
        self.check().map(|()| self.notes())
    }

    fn with(&self, role: Role) -> impl Iterator<Item = (usize, &Column)> {
        self.all.iter().enumerate().filter(move |(_, column)| column.role == role)
    }

    fn check(&self) -> Result<(), String> {
        let mut seen = HashSet::new();
        if let Some((_, twice)) =
            self.with(Role::Label).chain(self.with(Role::Value)).find(|(_, c)| !seen.insert(&c.name))
        {
            return Err(invalid(&twice.name, "the name of only one column. Rename the others"));
        }
        if self.all.len() > COLUMNS_MAX {
            return Err(format!("the table has more than {COLUMNS_MAX} columns"));
        }
        let none = "no column has numbers. Save them without units";
        self.with(Role::Value).next().map(drop).ok_or_else(|| none.to_owned())
    }

    fn notes(&self) -> Vec<String> {
        let roles = [
            (Role::Time, "times"),
            (Role::Metric, "metric names"),
            (Role::Label, "labels"),
            (Role::Value, "values"),
        ];
        let parts = roles.into_iter().filter_map(|(role, what)| {
            let names = Vec::from_iter(self.with(role).map(|(_, column)| &*column.name)).join(", ");
            (!names.is_empty()).then(|| format!("{what} in {}", one_line(&names, SHOWN_CHARS)))
        });
        let mut notes = vec![format!("CSV with {}", Vec::from_iter(parts).join("; "))];
        let unnamed = self.with(Role::Unused).filter(|(_, column)| column.quantities + column.texts > 0);
        notes.extend(unnamed.map(|(at, _)| format!("column {} has no name, and is left out", at + 1)));
        if self.lacks_zone && !self.options.is_local_time {
            notes.push("times without a zone are read as UTC. --csv.local-time changes that".to_owned());
        }
        notes
    }

    /// Passes the samples of a row on. An error means that a cell is ambiguous.
    pub fn add(&self, cells: &[String], series: &mut OpenSeries<'_>) -> Result<(), String> {
        let cell = |at: usize| cells.get(at).map_or("", String::as_str);
        let values = || self.with(Role::Value).filter(|(at, _)| !numbers::is_missing(cell(*at)));
        let names = || self.with(Role::Metric).chain(self.with(Role::Label)).map(|(at, _)| at);
        let ambiguous = |text: &str, advice: &str| format!("{text:?} is ambiguous. Set {advice}");
        let (text, options) = (self.time_text(cells), self.options);
        let time = self.dates.choose(
            times::read(&text),
            options.is_month_first,
            "--csv.date-order=day-first or month-first",
        );
        let is_long = cells.iter().skip(self.all.len()).any(|cell| !cell.is_empty());
        let t = match time.map_err(|advice| ambiguous(&text, advice))? {
            None => Err((UNREADABLE, no_time(&text))),
            Some(_) if is_long || names().any(|at| at >= cells.len()) => Err((
                UNREADABLE,
                format!("the row has {} cells, and the header {}", cells.len(), self.all.len()),
            )),
            Some(time) => time
                .in_zone(options.is_local_time)
                .ok_or_else(|| (INVALID_TIME, format!("the clocks were changed at {text}. Add the offset"))),
        };
        let Ok(t) = t.map_err(|(reason, why)| series.skip(reason, values().count().max(1) as u64, why))
        else {
            return Ok(());
        };
        let key = format!("{:?}", Vec::from_iter(names().map(cell)));
        for (at, column) in values() {
            let series_index = series.series_index(&format!("{at}{key}"), || self.labels(column, cells));
            let series_index = series_index.map_err(|why| series.skip(UNREADABLE, 1, why)).ok();
            let Some(series_index) =
                series_index.filter(|series_index| series.is_selected(*series_index, Some(t)))
            else {
                continue;
            };
            let bits = column.decimals.choose(
                numbers::read(cell(at)),
                options.has_decimal_comma,
                "--csv.decimal=point or comma",
            );
            match bits.map_err(|advice| ambiguous(cell(at), advice))? {
                Some(bits) => series.push(series_index, t, f64::from_bits(bits)),
                None => series.skip(
                    UNREADABLE,
                    1,
                    format!("{}: {}", column.name, invalid(cell(at), "a plain number")),
                ),
            }
        }
        Ok(())
    }

    /// The series of a column of values in this row.
    fn labels(&self, column: &Column, cells: &[String]) -> Result<Labels, String> {
        let in_row = self.with(Role::Metric).next().map(|(at, _)| &cells[at]);
        let (name, mut labels) = (in_row.unwrap_or(&column.name), LabelsBuilder::new());
        let mut set = |name: &str, value: &str| _ = labels.set(name, value);
        let mut printed = Vec::new();
        self.options.metric.iter().for_each(|metric| set(METRIC_NAME, metric));
        if name.ends_with('}') {
            printed.push(printed_labels(name)?);
        } else if self.options.metric.is_none() || in_row.is_some_and(|name| !name.is_empty()) {
            set(METRIC_NAME, name);
        } else if self.with(Role::Value).count() > 1 {
            set(COLUMN_LABEL, name);
        }
        for (at, column) in self.with(Role::Label).filter(|(at, _)| !cells[*at].is_empty()) {
            let list = column.name.eq_ignore_ascii_case("labels").then(|| cells[at].trim_matches(['{', '}']));
            match list.and_then(|list| printed_labels(&format!("{{{list}}}")).ok()) {
                Some(listed) => printed.push(listed),
                None => set(&column.name, &cells[at]),
            }
        }
        printed.iter().flatten().for_each(|(name, value)| set(name, value));
        Ok(labels.build())
    }
}
