//! The formats in which each line names its series: OpenMetrics, `promtool tsdb dump`, and the export of VictoriaMetrics.
//!
//! Takes more than their specifications allow: any white space between tokens, empty lines, comments, and files that were
//! joined. OpenMetrics must end with `# EOF`, which shows that it is whole. Its exemplars and metadata are skipped. As in
//! a scrape, `le` of a histogram and `quantile` of a summary get their canonical form.

use koios_model::format::counted;
use koios_model::sample::normal_nan;
use koios_model::{Labels, MatchType, stale_nan};
use koios_remote_api::import::{DUMPED_HISTOGRAM, UNREADABLE};
use koios_scrape::parse::{Kind, labels_of_series};

use super::open_series::OpenSeries;
use super::{invalid, parse_number};
use crate::source::victoria_metrics::{ExportLine, parse_line};

/// Maximum number of quotes in a series. Labels are sorted one by one, which would take long for all that fit a line.
const QUOTES_MAX: usize = 8000;
/// The parser of PromQL puts characters from this one on for bytes that are not UTF-8.
const FIRST_STRAY_BYTE: char = '\u{10ff80}';
const NO_EXPORT_LINE: &str = "expected JSON with `metric`, and as many `values` as `timestamps`";

/// The format of a file, with what its earlier lines have said.
pub(super) enum SampleLines {
    OpenMetrics { kind: Kind, has_end: bool },
    Dump(Dump),
    Json,
}

#[derive(Default)]
pub(super) struct Dump {
    /// The series of the last line, unless its value was NaN.
    live_series: String,
    /// Length of the timestamp in the last line.
    time_digits: usize,
    markers: u64,
}

impl SampleLines {
    /// The format of which this is a valid line.
    pub fn recognize(line: &str) -> Option<Self> {
        let open_metrics = Self::OpenMetrics { kind: Kind::Unknown, has_end: false };
        if let Some(comment) = line.strip_prefix('#') {
            let word = comment.split_whitespace().next()?;
            return ["EOF", "TYPE"]
                .iter()
                .any(|known| word.eq_ignore_ascii_case(known))
                .then_some(open_metrics);
        }
        if line.starts_with('{') && parse_line(line).is_some() {
            return Some(Self::Json);
        }
        let (series, rest) = line.split_at(series_end(line).ok()?);
        if labels_of_series(series.as_bytes(), Kind::Unknown).is_ok() {
            return time_and_value(rest).is_ok().then_some(open_metrics);
        }
        let is_dump = series.contains("__name__") && rest.starts_with(char::is_whitespace);
        (is_dump && printed_labels(series).is_ok()).then(|| Self::Dump(Dump::default()))
    }

    /// Why a line is not recognized.
    pub fn fault(line: &str) -> String {
        let why = series_end(line).and_then(|end| time_and_value(&line[end..])).err();
        let why = if line.contains("\"timestamps\"") { Some(NO_EXPORT_LINE.to_owned()) } else { why };
        why.unwrap_or_else(|| invalid(line, "a sample"))
    }

    pub fn add(&mut self, line: &str, is_ended: bool, all: &mut OpenSeries<'_>) {
        let read = match self {
            _ if line.is_empty() => return,
            _ if line.starts_with('#') => return self.comment(&line[1..]),
            Self::OpenMetrics { kind, has_end } => {
                *has_end = false;
                add_open_metrics(line, *kind, all)
            }
            Self::Dump(dump) => dump.add(line, is_ended, all),
            Self::Json => add_json(line, all),
        };
        if let Err(why) = read {
            all.skip(UNREADABLE, 1, why);
        }
    }

    fn comment(&mut self, text: &str) {
        let Self::OpenMetrics { kind, has_end } = self else { return };
        let mut words = text.split_whitespace();
        match (words.next(), words.next_back()) {
            (Some(word), None) if word.eq_ignore_ascii_case("EOF") => {
                (*kind, *has_end) = (Kind::Unknown, true)
            }
            (Some(word), Some(name)) if word.eq_ignore_ascii_case("TYPE") => {
                *kind = Kind::ALL
                    .into_iter()
                    .find(|kind| kind.as_str().eq_ignore_ascii_case(name))
                    .unwrap_or_default();
            }
            _ => {}
        }
    }

    /// A note for the user, or why the file is refused.
    pub fn finish(self) -> Result<Option<String>, &'static str> {
        match self {
            Self::OpenMetrics { has_end: false, .. } => {
                Err("the file does not end with `# EOF`, so it may be cut off. If it is whole, add that line")
            }
            Self::Dump(Dump { markers: markers @ 1.., .. }) => Ok(Some(format!(
                "NaN after a number is read as a staleness marker, in {}",
                counted(markers, "line")
            ))),
            _ => Ok(None),
        }
    }
}

fn add_open_metrics(line: &str, kind: Kind, all: &mut OpenSeries<'_>) -> Result<(), String> {
    let (series, rest) = line.split_at(series_end(line)?);
    let series_index = all.series_index(series, || {
        Ok(labels_of_series(series.as_bytes(), kind).map_err(|e| e.cause)?.build())
    })?;
    if all.is_selected(series_index, None) {
        let (t, v) = time_and_value(rest)?;
        all.push(series_index, t, v);
    }
    Ok(())
}

fn add_json(line: &str, all: &mut OpenSeries<'_>) -> Result<(), String> {
    let ExportLine { labels, samples, invalid } = parse_line(line).ok_or(NO_EXPORT_LINE)?;
    let series_index = all.series_index(&labels.to_string(), || Ok(labels))?;
    if all.is_selected(series_index, None) {
        samples.iter().for_each(|sample| all.push_milliseconds(series_index, sample.t, sample.v));
        all.skip(UNREADABLE, invalid, "a value or a timestamp is not a number");
    }
    Ok(())
}

impl Dump {
    fn add(&mut self, line: &str, is_ended: bool, all: &mut OpenSeries<'_>) -> Result<(), String> {
        let (series, rest) = line.split_at(series_end(line)?);
        let series_index = all.series_index(series, || printed_labels(series))?;
        let (value, time) = rest
            .trim()
            .rsplit_once(char::is_whitespace)
            .ok_or("expected a value and a timestamp after the series")?;
        let t = time.parse().map_err(|_| invalid(time, "a timestamp in milliseconds"))?;
        if std::mem::replace(&mut self.time_digits, time.len()) > time.len() && !is_ended {
            return Err("the file is cut off in this line".to_owned());
        }
        // A dump prints a staleness marker as NaN. One follows a sample, and quantiles are often really NaN.
        let (v, was_live) = (parse_number(value.trim()), self.live_series == series);
        self.live_series.clear();
        self.live_series += if v.is_some_and(f64::is_nan) { "" } else { series };
        match v {
            _ if !all.is_selected(series_index, Some(t)) => {}
            None if value.starts_with("{count:") => all.skip(DUMPED_HISTOGRAM, 1, series),
            None => return Err(invalid(value, "a number")),
            Some(v) if v.is_nan() && was_live && !series.contains("quantile=\"") => {
                self.markers += 1;
                all.push_milliseconds(series_index, t, stale_nan());
            }
            Some(v) => all.push_milliseconds(series_index, t, if v.is_nan() { normal_nan() } else { v }),
        }
        Ok(())
    }
}

/// Reads a series as Prometheus and Grafana print it, which is a selector with the escapes of Go.
pub(super) fn printed_labels(series: &str) -> Result<Labels, String> {
    series_end(series)?;
    let matchers =
        koios_promql::parse_selector(&series.replace('\u{fffd}', "\\ufffd")).map_err(|e| e.message)?;
    let text = |text: &str| {
        // The escape stays as text, because one replacement for all bytes would merge series.
        let shown =
            |c: char| if c < FIRST_STRAY_BYTE { c.to_string() } else { format!("\\x{:02x}", c as u8) };
        String::from_iter(text.chars().map(shown))
    };
    let labels = Labels::from_pairs(matchers.iter().map(|m| (text(&m.name), text(&m.value))));
    let is_series =
        matchers.iter().all(|m| m.kind == MatchType::Equal && labels.value(&text(&m.name)) == text(&m.value));
    if is_series { Ok(labels) } else { Err(invalid(series, "a series with one value for each label")) }
}

/// Length of the name and the labels with which a line begins.
fn series_end(line: &str) -> Result<usize, String> {
    let name_end = line.find(|c: char| c == '{' || c.is_whitespace()).unwrap_or(line.len());
    if !line[name_end..].trim_start().starts_with('{') {
        return Ok(name_end);
    }
    let (mut is_quoted, mut quotes, mut bytes) = (false, 0, line.bytes().enumerate().skip(name_end));
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' if is_quoted => _ = bytes.next(),
            b'"' => (is_quoted, quotes) = (!is_quoted, quotes + 1),
            b'}' if !is_quoted && quotes > QUOTES_MAX => {
                return Err("the series has thousands of labels".to_owned());
            }
            b'}' if !is_quoted => return Ok(at + 1),
            _ => {}
        }
    }
    Err(format!("a {} is never closed", if is_quoted { "quote" } else { "brace" }))
}

/// Reads what follows the series in a line.
fn time_and_value(rest: &str) -> Result<(i64, f64), String> {
    let mut tokens = rest.split_whitespace().take_while(|token| !token.starts_with('#'));
    let (Some(value), Some(time)) = (tokens.next(), tokens.next()) else {
        return Err("expected a value and a timestamp in seconds after the series".to_owned());
    };
    let v = parse_number(value).ok_or_else(|| invalid(value, "a number"))?;
    let ms = parse_number(time).map(|seconds| seconds * 1000.0).filter(|ms| ms.abs() < 9.2e18);
    let ms = ms.ok_or_else(|| invalid(time, "a timestamp in seconds"))?;
    if let Some(more) = tokens.next() {
        return Err(invalid(more, "expected after the timestamp"));
    }
    // Parts of a millisecond are cut off, as in Prometheus, but not those that only the float lacks.
    let t = if (ms - ms.round()).abs() < 0.01 { ms.round() } else { ms.trunc() };
    Ok((t as i64, if v.is_nan() { normal_nan() } else { v }))
}
