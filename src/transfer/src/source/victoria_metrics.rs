//! Reads from VictoriaMetrics by `/api/v1/export`, which sends lines of labels, values and timestamps.
//!
//! The lines look like JSON, but version 1.79 writes `NaN` and `+Inf` without quotes. VictoriaMetrics stores no NaN but
//! the staleness marker, so `null` and `NaN` are such markers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use koios_chunk::encode_floats;
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, Matcher, stale_nan};

use super::Collector;
use crate::selection::selector_text;
use crate::server::{Server, content_type};
use crate::text::{CHUNK_SAMPLES, parse_number};
use crate::{Fault, Result, one_line};

/// Media type of the response.
const CONTENT_TYPE: &str = "application/stream+json";
/// A longer series comes in several lines.
const LINE_SAMPLES: usize = 50 * CHUNK_SAMPLES;
/// Maximum length of a line, bytes. A value has up to 330 digits.
const LINE_BYTES_MAX: usize = 8 << 20;
/// Characters of an invalid line that are shown. It may be the message of a server that has failed.
const SHOWN_CHARS: usize = 300;

/// Whether the server is a VictoriaMetrics. An error means that it cannot be reached.
pub(super) async fn is_server(server: &Server) -> Result<bool> {
    let params = [("match[]", "koios_probe".to_owned()), ("start", "1".to_owned()), ("end", "2".to_owned())];
    match server.get("/export", &params).await {
        Ok(response) => Ok(content_type(&response).starts_with(CONTENT_TYPE)),
        Err(error) if error.fault() == Fault::Temporary => Err(error),
        Err(_) => Ok(false),
    }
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
                let (labels, mut samples) = parse_line(&line).ok_or_else(|| invalid(&line))?;
                samples.retain(|(t, _)| (first..=last).contains(t));
                collector.add(labels, encode_floats(samples, CHUNK_SAMPLES))?;
                line.clear();
            }
        }
    }
    if line.is_empty() { Ok(()) } else { Err(invalid(&line)) }
}

/// The labels of a line and its samples, whose times ascend. Bytes of labels that are not UTF-8 become U+FFFD.
pub fn parse_line(line: &[u8]) -> Option<(Labels, Vec<(i64, f64)>)> {
    let line = String::from_utf8_lossy(line);
    let rest = line.trim_end().strip_prefix("{\"metric\":")?.strip_suffix("]}")?;
    let (rest, times) = rest.rsplit_once("],\"timestamps\":[")?;
    let (metric, values) = rest.rsplit_once(",\"values\":[")?;
    let pairs: BTreeMap<Cow<'_, str>, Cow<'_, str>> = serde_json::from_str(metric).ok()?;
    let value = |text: &str| match text.trim_matches('"') {
        "null" | "NaN" => Some(stale_nan()),
        number => parse_number(number),
    };
    let (mut times, mut samples) = (times.split(','), Vec::new());
    for text in values.split(',') {
        samples.push((times.next()?.parse().ok()?, value(text)?));
    }
    // Without deduplication, the server keeps all samples of one time. Its queries take the last one.
    samples.reverse();
    samples.sort_by_key(|(t, _): &(i64, f64)| *t);
    samples.dedup_by_key(|(t, _)| *t);
    times.next().is_none().then(|| (Labels::from_pairs(pairs), samples))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_old_and_new_versions() {
        let line = |values: &str| {
            let metric = r#"{"__name__":"m","a":"],\"timestamps\":[\u003c"}"#;
            parse_line(
                format!(r#"{{"metric":{metric},"values":[{values}],"timestamps":[1,2,3,3]}}"#).as_bytes(),
            )
        };
        for values in ["NaN,+Inf,7,-Inf", r#"null,"Infinity",7,"-Infinity""#] {
            let (labels, samples) = line(values).unwrap();
            assert_eq!(labels.value("a"), "],\"timestamps\":[<");
            assert!(koios_model::is_stale(samples[0].1));
            assert_eq!(samples[1..], [(2, f64::INFINITY), (3, f64::NEG_INFINITY)]);
        }
        for invalid in ["1,2,3", "1,2,3,4,5", "1,2,3,x", ""] {
            assert!(line(invalid).is_none(), "{invalid}");
        }
    }
}
