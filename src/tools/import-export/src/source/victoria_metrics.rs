//! Reads from VictoriaMetrics by `/api/v1/export`, which sends lines of labels, values and timestamps.
//!
//! The lines look like JSON, but version 1.79 writes `NaN` and `+Inf` without quotes. VictoriaMetrics stores no NaN but
//! the staleness marker, so `null` and `NaN` are such markers.

use std::collections::BTreeMap;

use koios_chunk::encode_xor;
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, Matcher, SampleColumns, SystemClock, stale_nan};
use koios_remote_api::read::checked_chunks::{DAMAGED, each_time_once};
use serde::Deserialize;
use serde_json::Value;

use super::Collector;
use crate::selection::selector_text;
use crate::server::{Server, content_type, retrying};
use crate::text::{CHUNK_SAMPLES, parse_number};
use crate::{Fault, Reporter, Result, one_line};

/// Media type of the response.
const CONTENT_TYPE: &str = "application/stream+json";
/// A longer series comes in several lines.
const LINE_SAMPLES: usize = 50 * CHUNK_SAMPLES;
/// Maximum length of a line, bytes. A value has up to 330 digits.
const LINE_BYTES_MAX: usize = 8 << 20;
/// Characters of an invalid line that are shown. It may be the message of a server that has failed.
const SHOWN_CHARS: usize = 300;
/// The distance from the end of the retention, which moves on, at which a transfer begins. Milliseconds.
const RETENTION_MARGIN_MS: i64 = 60_000;

/// An export of no series, which begins where that of a window from `first` does.
async fn probe(server: &Server, first: i64) -> Result<reqwest::Response> {
    let [start, end] = [first - 1000, first + 1000].map(|t| rfc3339(t.max(0)));
    server.get("/export", &[("match[]", "koios_probe".to_owned()), ("start", start), ("end", end)]).await
}

/// Whether the server is a VictoriaMetrics. An error means that it cannot be reached.
pub(super) async fn is_server(server: &Server) -> Result<bool> {
    match probe(server, SystemClock::shared().now_ms()).await {
        Ok(response) => Ok(content_type(&response).starts_with(CONTENT_TYPE)),
        Err(error) if error.fault() == Fault::Temporary => Err(error),
        Err(error) => Ok(error.fault() == Fault::Expired),
    }
}

/// The first time from `start` on that the server does not refuse as outside its retention.
pub(super) async fn first_accepted(server: &Server, start: i64, reporter: &dyn Reporter) -> Result<i64> {
    let is_expired = async |t: i64| match retrying(reporter, async || probe(server, t).await).await {
        Err(error) if error.fault() == Fault::Temporary => Err(error),
        result => Ok(result.is_err_and(|error| error.fault() == Fault::Expired)),
    };
    let (mut refused, mut accepted) = (start, SystemClock::shared().now_ms());
    if refused >= accepted || !is_expired(start).await? {
        return Ok(start);
    }
    while accepted - refused > 1000 {
        let middle = refused.midpoint(accepted);
        if is_expired(middle).await? { refused = middle } else { accepted = middle }
    }
    let first = accepted + RETENTION_MARGIN_MS;
    reporter.note(&format!(
        "the source refuses times outside its retention, so it is read from {}",
        rfc3339(first)
    ));
    Ok(first)
}

pub(super) async fn read(server: &Server, matchers: &[Matcher], collector: &mut Collector<'_>) -> Result {
    // The range is wider than the window, because the server rounds times.
    let (first, last) = collector.range;
    let params = [
        ("match[]", selector_text(matchers)),
        ("start", rfc3339((first - 1000).max(0))),
        ("end", rfc3339((last + 1000).max(1000))),
        ("max_rows_per_line", LINE_SAMPLES.to_string()),
        ("deny_partial_response", "1".to_owned()),
    ];
    let mut response = server.get("/export", &params).await?;
    let invalid = |line: &[u8]| {
        let shown = one_line(&String::from_utf8_lossy(line), SHOWN_CHARS);
        server.error(Fault::Temporary, format!("the export has an invalid line: {shown}"))
    };
    if !content_type(&response).starts_with(CONTENT_TYPE) {
        return Err(invalid(&server.piece(&mut response).await?.unwrap_or_default()));
    }
    let mut line = Vec::new();
    while let Some(piece) = server.piece(&mut response).await? {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.len() > LINE_BYTES_MAX {
                return Err(invalid(&line));
            }
            if line.ends_with(b"\n") {
                let (text, batch) = (with_escaped_bytes(&line), &mut collector.sorter.batch);
                let damaged = match parse_line(&text) {
                    Some(ExportLine { labels, samples, invalid }) => {
                        // Without deduplication, the server keeps all samples of one time.
                        let samples = batch.of_series(|account| each_time_once(&labels, samples, account));
                        collector.add(labels, encode_xor(&samples, CHUNK_SAMPLES))?;
                        invalid
                    }
                    // A whole line would be the same in the next response.
                    None if text.starts_with("{\"metric\"") && text.ends_with("]}\n") => 1,
                    None => return Err(invalid(&line)),
                };
                collector.sorter.batch.account.count(damaged, 0, 0);
                collector.sorter.batch.skip(DAMAGED, damaged, None, || one_line(&text, SHOWN_CHARS));
                line.clear();
            }
        }
    }
    if line.is_empty() { Ok(()) } else { Err(invalid(&line)) }
}

/// JSON in whose strings a byte that is not UTF-8 reads as `\xNN`, as in a dump. One replacement for all would merge series.
fn with_escaped_bytes(json: &[u8]) -> String {
    let mut text = String::with_capacity(json.len());
    for chunk in json.utf8_chunks() {
        text += chunk.valid();
        text.extend(chunk.invalid().iter().map(|byte| format!("\\\\x{byte:02x}")));
    }
    text
}

/// A line of an export.
pub struct ExportLine {
    /// The series.
    pub labels: Labels,
    /// In the order of the line.
    pub samples: SampleColumns,
    /// Number of further samples, whose value or time is no number.
    pub invalid: u64,
}

/// Reads a line as the server writes it, or else as any JSON with these fields.
pub fn parse_line(line: &str) -> Option<ExportLine> {
    #[derive(Deserialize)]
    struct Metric {
        metric: BTreeMap<String, Value>,
    }
    // The lists are taken out first: they are long, and need not be JSON. Quotes inside a label have a backslash.
    let list = |key: &str| {
        let mut rests = line.match_indices(key).map(|(at, _)| line[at + key.len()..].trim_start());
        let rest = rests.find_map(|rest| rest.strip_prefix(':')?.trim_start().strip_prefix('['))?;
        let start = line.len() - rest.len();
        Some(start..start + rest.find(']')?)
    };
    let (values, times) = (list("\"values\"")?, list("\"timestamps\"")?);
    let (first, second) = if values.start < times.start { (&values, &times) } else { (&times, &values) };
    let rest = [&line[..first.start], line.get(first.end..second.start)?, &line[second.end..]].concat();
    let metric = serde_json::from_str::<Metric>(&rest).ok()?.metric;
    let labels = Labels::from_pairs(metric.into_iter().map(|(name, value)| match value {
        Value::String(text) => (name, text),
        Value::Null => (name, String::new()),
        other => (name, other.to_string()),
    }));
    let [values, mut times] = [values, times]
        .map(|list| line[list].trim().split_terminator(',').map(|item| item.trim().trim_matches('"')));
    let mut parsed = ExportLine { labels, samples: SampleColumns::default(), invalid: 0 };
    for text in values {
        let v = if matches!(text, "null" | "NaN") { Some(stale_nan()) } else { parse_number(text) };
        match parse_number(times.next()?).filter(|ms| ms.abs() < 9e15).zip(v) {
            Some((ms, v)) => parsed.samples.push(ms as i64, v),
            None => parsed.invalid += 1,
        }
    }
    times.next().is_none().then_some(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_utf8_keep_their_value() {
        let line =
            with_escaped_bytes(b"{\"metric\":{\"a\":\"\xc3\xa9\xe9\"},\"values\":[1],\"timestamps\":[1]}");
        assert_eq!(parse_line(&line).unwrap().labels.value("a"), "é\\xe9");
    }

    #[test]
    fn lines_of_old_and_new_versions() {
        let metric = r#"{"__name__":"m","values":"],\"timestamps\":[\u003c"}"#;
        let line = |values: &str| {
            parse_line(&format!(r#"{{"metric":{metric},"values":[{values}],"timestamps":[1,2,3,4]}}"#))
        };
        for values in ["NaN,+Inf,x,-Inf", r#"null,"Infinity",x,"-Infinity""#] {
            let ExportLine { labels, samples, invalid } = line(values).unwrap();
            assert_eq!(labels.value("values"), "],\"timestamps\":[<");
            assert!(koios_model::is_stale(samples.values[0]) && invalid == 1 && samples.times == [1, 2, 4]);
            assert_eq!(samples.values[1..], [f64::INFINITY, f64::NEG_INFINITY]);
        }
        assert!(["1,2,3", "1,2,3,4,5", ""].iter().all(|values| line(values).is_none()));
    }
}
