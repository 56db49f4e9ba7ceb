//! Parses the raw bytes of a series, `name{label="value",…}`: finds their end and reads the labels.
//!
//! `scan` finds the end without building anything; `labels_of_series` builds the labels. Both accept a quoted metric
//! name inside the braces and quoted label names (text 1.0.0, OpenMetrics with UTF-8 names).

use std::borrow::Cow;

use koios_model::{Labels, METRIC_NAME};

use super::number::{open_metrics_float, parse_value};
use super::{Kind, excerpt};
use crate::ScrapeFailure;

/// Number of labels that most series do not exceed, with those of their target.
const USUAL_LABELS: usize = 20;

/// A syntax error: byte position and message.
pub(super) type SeriesTextError = (usize, String);

const fn is_name_start(b: u8) -> bool {
    b.is_ascii_alphabetic() || b == b'_' || b == b':'
}

fn is_name(b: u8) -> bool {
    // Comparisons would be mispredicted at each underscore and digit.
    static IS_NAME: [bool; 256] = {
        let (mut table, mut b) = ([false; _], 0u8);
        while b.is_ascii() {
            table[b as usize] = is_name_start(b) || b.is_ascii_digit();
            b += 1;
        }
        table
    };
    IS_NAME[usize::from(b)]
}

pub(super) fn is_blank(b: u8) -> bool {
    b == b' ' || b == b'\t'
}

/// End of the bytes from `at` on that are in `class`.
pub(super) fn run(body: &[u8], at: usize, class: impl Fn(u8) -> bool) -> usize {
    body[at..].iter().position(|b| !class(*b)).map_or(body.len(), |n| at + n)
}

/// End of a quoted string whose opening quote is at `at`. A raw line end is accepted, as in Prometheus' text lexer;
/// OpenMetrics passes one line at a time.
fn quoted(body: &[u8], at: usize) -> Result<usize, SeriesTextError> {
    let mut i = at + 1;
    while let Some(n) = body.get(i..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        i += n;
        if body[i] == b'"' {
            return Ok(i + 1);
        }
        i += 2;
    }
    Err((at, "the quote that opens here is never closed".to_owned()))
}

/// The metric name at `at` in a metadata line, without its quotes, and its end. `None` if no name starts there.
pub(super) fn family_name(line: &[u8], at: usize) -> Result<Option<(&[u8], usize)>, SeriesTextError> {
    Ok(match line.get(at) {
        Some(b'"') => quoted(line, at).map(|end| Some((&line[at + 1..end - 1], end)))?,
        Some(b) if is_name_start(*b) => Some(run(line, at, is_name)).map(|end| (&line[at..end], end)),
        _ => None,
    })
}

/// Start and end of a range of bytes.
pub(super) type Range = (usize, usize);

/// A name without its quotes, if it has any.
pub(super) fn unquoted(name: &[u8]) -> &[u8] {
    if let [b'"', inner @ .., b'"'] = name { inner } else { name }
}

/// Walks a series that starts at `at` and calls `pair` with the ranges of each label name (with quotes) and its value
/// (without quotes); the name is `None` for the metric name. Returns the end of the series. `blanks` allows white space
/// between tokens.
pub(super) fn walk(
    body: &[u8],
    at: usize,
    blanks: bool,
    pair: &mut impl FnMut(Range, Option<Range>),
) -> Result<usize, SeriesTextError> {
    let skip = |i| if blanks { run(body, i, is_blank) } else { i };
    let mut i = at;
    let mut named = false;
    if body.get(i).copied().is_some_and(is_name_start) {
        i = run(body, i, is_name);
        pair((at, i), None);
        named = true;
    }
    let after_name = i;
    i = skip(i);
    if body.get(i) != Some(&b'{') {
        let no_name = || (at, format!("expected a metric name, got {}", excerpt(&body[at..])));
        return if named { Ok(after_name) } else { Err(no_name()) };
    }
    i += 1;
    loop {
        i = skip(i);
        if body.get(i) == Some(&b'}') {
            return if named { Ok(i + 1) } else { Err((at, "the series has no metric name".to_owned())) };
        }
        let name = label_name(body, i)?;
        i = skip(name.1);
        match body.get(i) {
            Some(b'=') => {
                i = skip(i + 1);
                if body.get(i) != Some(&b'"') {
                    return Err((i, format!("expected a quoted label value, got {}", excerpt(&body[i..]))));
                }
                let end = quoted(body, i)?;
                pair(name, Some((i + 1, end - 1)));
                i = end;
            }
            _ if body[name.0] == b'"' && !named => {
                pair(name, None);
                named = true;
            }
            _ => return Err((i, format!("expected `=` after the label name, got {}", excerpt(&body[i..])))),
        }
        i = skip(i);
        match body.get(i) {
            Some(b',') => i += 1,
            Some(b'}') => {}
            _ => return Err((i, format!("expected `,` or `}}` after a label, got {}", excerpt(&body[i..])))),
        }
    }
}

/// Range of a label name, plain or quoted.
fn label_name(body: &[u8], at: usize) -> Result<Range, SeriesTextError> {
    match body.get(at) {
        Some(b'"') => Ok((at, quoted(body, at)?)),
        Some(b) if b.is_ascii_alphabetic() || *b == b'_' => {
            Ok((at, run(body, at, |b| is_name(b) && b != b':')))
        }
        _ => {
            Err((at, format!("expected a label name or `}}`, got {}", excerpt(&body[at.min(body.len())..]))))
        }
    }
}

/// End of the series that starts at `at`.
pub(super) fn scan(body: &[u8], at: usize, blanks: bool) -> Result<usize, SeriesTextError> {
    walk(body, at, blanks, &mut |_, _| {})
}

/// End of a label list in braces that starts at `at`, as in exemplars.
pub(super) fn scan_labels(body: &[u8], at: usize) -> Result<usize, SeriesTextError> {
    // A label list has the syntax of a series without a name.
    let mut i = at;
    if body.get(i) != Some(&b'{') {
        return Err((i, format!("expected exemplar labels in braces, got {}", excerpt(&body[i..]))));
    }
    i += 1;
    loop {
        match body.get(i) {
            Some(b'}') => return Ok(i + 1),
            Some(b',') => i += 1,
            Some(b'"') => i = quoted(body, i)?,
            Some(b'\n') | None => return Err((at, "the braces that open here are never closed".to_owned())),
            Some(_) => i += 1,
        }
    }
}

/// Resolves the escapes `\\`, `\"` and `\n`; others stay as written.
pub(super) fn unescape(raw: &str) -> Cow<'_, str> {
    if memchr::memchr(b'\\', raw.as_bytes()).is_none() {
        return Cow::Borrowed(raw);
    }
    let mut out = String::with_capacity(raw.len());
    let mut chars = raw.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some(k @ ('\\' | '"')) => out.push(k),
            Some(other) => {
                out.push('\\');
                out.push(other);
            }
            None => out.push('\\'),
        }
    }
    Cow::Owned(out)
}

/// Labels that borrow their text, sorted by name. Unlike `LabelsBuilder` it keeps labels with an empty value.
#[derive(Debug)]
pub struct ExposedLabels<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'a> ExposedLabels<'a> {
    /// The value of a label, empty when absent.
    pub fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |at| &self.0[at].1)
    }

    /// Sets a label and returns its previous value.
    pub fn replace(&mut self, name: Cow<'a, str>, value: Cow<'a, str>) -> Option<Cow<'a, str>> {
        match self.find(&name) {
            Ok(at) => return Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => self.0.insert(at, (name, value)),
        }
        None
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        // Names mostly differ in their first byte, so a call of `memcmp` would cost more than the comparison.
        let order = |other: &str| other.bytes().cmp(name.bytes());
        // Most targets expose labels in order.
        if self.0.last().is_none_or(|(last, _)| order(last).is_lt()) {
            return Err(self.0.len());
        }
        self.0.binary_search_by(|(other, _)| order(other))
    }

    /// The labels that have a value.
    pub fn build(&self) -> Labels {
        Labels::from_sorted(self.0.iter().filter(|(_, v)| !v.is_empty()).map(|(n, v)| (&**n, &**v)))
    }
}

/// The labels of a raw series. Bucket bounds of histograms and quantiles of summaries get their canonical form.
///
/// # Errors
/// Invalid UTF-8, a repeated label name, or a syntax error.
pub fn labels_of_series(raw: &[u8], kind: Kind) -> Result<ExposedLabels<'_>, ScrapeFailure> {
    let text = std::str::from_utf8(raw).map_err(|_| format!("invalid UTF-8 in series {}", excerpt(raw)))?;
    let has_escapes = memchr::memchr(b'\\', raw).is_some();
    let unescape = |text| if has_escapes { unescape(text) } else { Cow::Borrowed(text) };
    let mut labels = ExposedLabels(Vec::with_capacity(USUAL_LABELS));
    let mut twice = None;
    let end = walk(raw, 0, true, &mut |name, value| {
        let written = &text[name.0..name.1];
        let plain = match written.strip_prefix('"').and_then(|w| w.strip_suffix('"')) {
            Some(inner) => unescape(inner),
            None => Cow::Borrowed(written),
        };
        let (name, value) = match value {
            None => (Cow::Borrowed(METRIC_NAME), plain),
            Some((a, b)) => (plain, unescape(&text[a..b])),
        };
        let bound =
            (kind == Kind::Histogram && name == "le") || (kind == Kind::Summary && name == "quantile");
        let value = match bound.then(|| parse_value(value.as_bytes())).flatten() {
            Some(v) => Cow::Owned(open_metrics_float(v)),
            None => value,
        };
        if labels.replace(name.clone(), value).is_some_and(|previous| !previous.is_empty()) {
            twice = Some(name);
        }
    })
    .map_err(|(_, cause)| cause)?;
    match twice {
        Some(name) => Err(format!("label name {name:?} is not unique: invalid sample").into()),
        None if run(raw, end, is_blank) != raw.len() => {
            Err(format!("text after the series {}", excerpt(raw)).into())
        }
        None => Ok(labels),
    }
}
