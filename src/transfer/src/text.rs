//! Reads OpenMetrics text whose series and times come in any order.
//!
//! Takes more than the specification allows: any white space between tokens, empty lines, comments, and files that were
//! joined. Each sample needs its timestamp, and a file must end with `# EOF`, because nothing else shows that it is
//! whole. Exemplars and metadata are skipped. As in a scrape, `le` of a histogram and `quantile` of a summary get their
//! canonical form. Memory: twice the given number of bytes.

use std::collections::HashMap;

use koios_chunk::encode_floats;
use koios_chunk::replicas::is_preferred;
use koios_model::Labels;
use koios_model::format::parse_go_float;
use koios_model::sample::normal_nan;
use koios_remote::WriteLimits;
use koios_remote::import::{check_labels, check_time};
use koios_scrape::parse::{Kind, labels_of_series};
use xxhash_rust::xxh3::Xxh3;

use crate::lines::Lines;
use crate::sorter::{Record, Sorter};
use crate::{Result, Selection, one_line};

/// Maximum length of a line in bytes, which is enough for the longest labels.
pub const LINE_BYTES_MAX: usize = 4 << 20;
/// Length of the time slices into which samples are sorted, milliseconds: that of a block.
pub(crate) const SLICE_MS: i64 = 7_200_000;
/// As in the head.
pub(crate) const CHUNK_SAMPLES: usize = 120;
/// Memory that a series takes besides its text, and that a sample takes in a list that doubles. Bytes.
const SERIES_BYTES: usize = 256;
const SAMPLE_BYTES: usize = 32;
/// Maximum number of quotes in a series. Labels are sorted one by one, which would take long for all that fit a line.
const QUOTES_MAX: usize = 8000;
/// The progress is reported after this many lines.
const REPORT_LINES: u64 = 1 << 14;
/// Characters of a token in a message.
const SHOWN_CHARS: usize = 40;

/// The samples of a series that are not in the sorter yet.
struct OpenSeries {
    /// Labels and replica; `None` if the series is not selected.
    name: Option<(Labels, u32)>,
    samples: Vec<(i64, f64)>,
}

/// Collects the samples of one or several files.
pub struct TextReader<'a> {
    selection: &'a Selection,
    limits: WriteLimits,
    now_ms: i64,
    /// The place in `open` of each series as it is written.
    places: HashMap<Box<str>, usize>,
    open: Vec<OpenSeries>,
    open_bytes: usize,
    memory_bytes: usize,
    sorter: Sorter,
    digest: Xxh3,
    samples: u64,
}

/// All that was read.
pub struct Text {
    pub(crate) sorter: Sorter,
    /// Equal for the same lines.
    pub(crate) digest: u128,
    /// Number of selected lines with a sample.
    pub(crate) samples: u64,
}

impl<'a> TextReader<'a> {
    /// A reader that keeps about `memory_bytes` of samples, and as much of chunks, before it uses a temporary file.
    pub fn new(selection: &'a Selection, limits: WriteLimits, now_ms: i64, memory_bytes: usize) -> Self {
        Self {
            selection,
            limits,
            now_ms,
            places: HashMap::new(),
            open: Vec::new(),
            open_bytes: 0,
            memory_bytes,
            sorter: Sorter::new(memory_bytes),
            digest: Xxh3::new(),
            samples: 0,
        }
    }

    /// Reads a file to its end. `report` gets the number of bytes that were read of it.
    ///
    /// # Errors
    /// The first fault, with its line.
    pub fn read(&mut self, mut lines: Lines<'_>, report: impl Fn(u64)) -> Result {
        let (mut kind, mut has_end) = (Kind::Unknown, false);
        while lines.advance()? {
            let line = lines.line().trim();
            if let Some(comment) = line.strip_prefix('#') {
                let mut words = comment.split_whitespace();
                match (words.next(), words.next_back()) {
                    (Some(word), None) if word.eq_ignore_ascii_case("EOF") => {
                        (kind, has_end) = (Kind::Unknown, true)
                    }
                    (Some(word), Some(name)) if word.eq_ignore_ascii_case("TYPE") => {
                        let named =
                            Kind::ALL.into_iter().find(|kind| kind.as_str().eq_ignore_ascii_case(name));
                        kind = named.unwrap_or_default();
                    }
                    _ => {}
                }
            } else if !line.is_empty() {
                has_end = false;
                self.add(line, kind).map_err(|why| lines.error(why))?;
            }
            if !line.is_empty() {
                self.digest.update(line.as_bytes());
                self.digest.update(b"\n");
            }
            if self.open_bytes > self.memory_bytes {
                self.close_series()?;
            }
            if lines.number().is_multiple_of(REPORT_LINES) {
                report(lines.file_bytes());
            }
        }
        let why = "the file does not end with `# EOF`, so it may be cut off. If it is whole, add that line";
        if has_end { Ok(()) } else { Err(lines.error(why)) }
    }

    fn add(&mut self, line: &str, kind: Kind) -> std::result::Result<(), String> {
        let (series, rest) = line.split_at(series_end(line)?);
        let place = match self.places.get(series) {
            Some(place) => *place,
            None => self.open_series(series, kind)?,
        };
        let (t, v) = time_and_value(rest)?;
        let (open, (start, end)) = (&mut self.open[place], self.selection.range());
        if open.name.is_none() || !(start..=end).contains(&t) {
            return Ok(());
        }
        check_time(t, self.now_ms).map_err(|why| {
            let is_in_ms = t > 100 * self.now_ms;
            format!(
                "{why}. {}",
                if is_in_ms { "Write timestamps in seconds" } else { "Correct it, or set --end" }
            )
        })?;
        open.samples.push((t, v));
        self.open_bytes += SAMPLE_BYTES;
        self.samples += 1;
        Ok(())
    }

    fn open_series(&mut self, series: &str, kind: Kind) -> std::result::Result<usize, String> {
        let labels = labels_of_series(series.as_bytes(), kind).map_err(|e| e.cause)?.build();
        let name = self.selection.matches(&labels).then(|| self.selection.rename(labels));
        name.iter()
            .try_for_each(|(labels, _)| check_labels(labels, &self.limits))
            .map_err(|e| e.to_string())?;
        self.places.insert(series.into(), self.open.len());
        self.open.push(OpenSeries { name, samples: Vec::new() });
        self.open_bytes += SERIES_BYTES + 2 * series.len();
        Ok(self.open.len() - 1)
    }

    /// Moves all samples to the sorter.
    fn close_series(&mut self) -> Result {
        self.places.clear();
        self.open_bytes = 0;
        for OpenSeries { name, mut samples } in self.open.drain(..) {
            let Some((labels, replica)) = name else { continue };
            let is_up = labels.metric_name() == "up";
            samples.sort_by_key(|sample| sample.0);
            samples.dedup_by(|later, kept| {
                if later.0 == kept.0 && is_preferred(later.1, kept.1, is_up) {
                    kept.1 = later.1;
                }
                later.0 == kept.0
            });
            for part in samples.chunk_by(|a, b| a.0.div_euclid(SLICE_MS) == b.0.div_euclid(SLICE_MS)) {
                let (slice, chunks) =
                    (part[0].0.div_euclid(SLICE_MS), encode_floats(part.iter().copied(), CHUNK_SAMPLES));
                self.sorter.push(Record { slice, labels: labels.clone(), replica, chunks })?;
            }
        }
        Ok(())
    }

    /// Ends the reading.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn finish(mut self) -> Result<Text> {
        self.close_series()?;
        Ok(Text { sorter: self.sorter, digest: self.digest.digest128(), samples: self.samples })
    }
}

/// Length of the name and the labels with which a line begins.
fn series_end(line: &str) -> std::result::Result<usize, String> {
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
fn time_and_value(rest: &str) -> std::result::Result<(i64, f64), String> {
    let mut tokens = rest.split_whitespace().take_while(|token| !token.starts_with('#'));
    let (Some(value), Some(time)) = (tokens.next(), tokens.next()) else {
        return Err("expected a value and a timestamp in seconds after the series".to_owned());
    };
    let invalid = |token: &str, what: &str| format!("{:?} is not {what}", one_line(token, SHOWN_CHARS));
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

/// Parses a float as Go does, and usual ones faster.
pub(crate) fn parse_number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|v: &f64| v.is_finite()).or_else(|| parse_go_float(text))
}

#[cfg(test)]
pub(crate) mod tests;
