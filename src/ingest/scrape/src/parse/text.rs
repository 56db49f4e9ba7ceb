//! Parses the Prometheus text format, 0.0.4 and 1.0.0 (prometheus.io, "Exposition formats"). White space between tokens
//! is free, unknown comments and blank lines are skipped, timestamps are integer milliseconds.

use super::number::{parse_millis, parse_value, short_millis, short_prefix};
use super::series_text::{SeriesTextError, family_name, is_blank, run, scan, unescape};
use super::{ExpositionError, Kind, MetadataLine, ParsedSample, SampleSink, excerpt};

pub(super) fn parse(body: &[u8], sink: &mut impl SampleSink) -> Result<(), ExpositionError> {
    let mut kind = Kind::Unknown;
    let mut at = 0;
    while at < body.len() {
        let length = match body[at] {
            b'\n' | b' ' | b'\t' => Ok(1),
            // Firmware sends the byte that ends its buffer. As in Prometheus, the page ends there.
            0 => return Ok(()),
            b'#' => {
                let end = memchr::memchr(b'\n', &body[at..]).map_or(body.len(), |n| at + n);
                comment(&body[at..end], &mut kind, sink).map(|()| end - at)
            }
            _ => sample(&body[at..], kind, sink),
        };
        at += length.map_err(|(i, cause)| ExpositionError::at(body, at + i, cause))?;
    }
    Ok(())
}

/// The next token from `at` on, and its start. It is empty at the end of the line.
fn token(rest: &[u8], at: usize) -> (&[u8], usize) {
    let start = run(rest, at, is_blank);
    (&rest[start..run(rest, start, |b| !is_blank(b) && b != b'\n')], start)
}

/// Parses the sample line at the start of `rest` and returns the position of its line end.
fn sample(rest: &[u8], kind: Kind, sink: &mut impl SampleSink) -> Result<usize, SeriesTextError> {
    let ends_series =
        |end: &usize| matches!(rest[*end..], [b' ', next, ..] if !matches!(next, b'{' | b' ' | b'\t'));
    let predicted = sink.predict(rest).filter(ends_series);
    let end = predicted.map_or_else(|| scan(rest, 0, true), Ok)?;
    let mut sample =
        ParsedSample { series: &rest[..end], kind, guessed: predicted.is_some(), ..Default::default() };
    // Most lines have one space, a short decimal and at most a timestamp. They are read in one pass.
    let line_end = if let [b' ', text @ ..] = &rest[end..]
        && let Some((value, length)) = short_prefix(text)
        && let (timestamp_ms, more) = short_millis(&text[length..])
        && text.get(length + more) == Some(&b'\n')
    {
        (sample.value, sample.timestamp_ms) = (value, timestamp_ms);
        end + 1 + length + more
    } else {
        value_and_timestamp(rest, end, &mut sample)?
    };
    sink.sample(sample);
    Ok(line_end)
}

/// Parses what follows the series into `sample`, and returns the position of the line end.
fn value_and_timestamp(
    rest: &[u8],
    at: usize,
    sample: &mut ParsedSample<'_>,
) -> Result<usize, SeriesTextError> {
    let (text, at) = token(rest, at);
    if text.is_empty() {
        return Err((at, format!("expected a value after the series, got {}", excerpt(&rest[at..]))));
    }
    sample.value = parse_value(text).ok_or_else(|| (at, format!("{} is not a number", excerpt(text))))?;
    let (text, at) = token(rest, at + text.len());
    sample.timestamp_ms = parse_millis(text);
    if sample.timestamp_ms.is_none() && !text.is_empty() {
        return Err((at, format!("{} is not a timestamp in whole milliseconds", excerpt(text))));
    }
    let (text, at) = token(rest, at + text.len());
    if !text.is_empty() {
        return Err((at, format!("expected the end of the line, got {}", excerpt(&rest[at..]))));
    }
    Ok(at)
}

fn comment(line: &[u8], kind: &mut Kind, sink: &mut impl SampleSink) -> Result<(), SeriesTextError> {
    let (word, word_at) = token(line, 1);
    if word_at == 1 || !matches!(word, b"TYPE" | b"HELP") || word_at + word.len() == line.len() {
        return Ok(());
    }
    let name_at = run(line, word_at + word.len(), is_blank);
    let (name, name_end) = family_name(line, name_at)?
        .ok_or_else(|| (name_at, format!("expected a metric name after {}", word.escape_ascii())))?;
    let rest_at = run(line, name_end, is_blank);
    if rest_at == name_end && rest_at < line.len() {
        let got = excerpt(&line[name_end..]);
        return Err((name_end, format!("expected white space after the metric name, got {got}")));
    }
    let utf8 =
        |bytes, at, what| str::from_utf8(bytes).map_err(|_| (at, format!("{what} is not valid UTF-8")));
    let name = unescape(utf8(name, name_at, "the metric name")?);
    let rest = utf8(&line[rest_at..], rest_at, "the help text")?;
    if word == b"HELP" {
        sink.metadata(MetadataLine::Help(&name, &unescape(rest)));
        return Ok(());
    }
    *kind = match rest.trim_end_matches([' ', '\t']) {
        "counter" => Kind::Counter,
        "gauge" => Kind::Gauge,
        "histogram" => Kind::Histogram,
        "summary" => Kind::Summary,
        "untyped" => Kind::Unknown,
        _ => return Err((rest_at, format!("invalid metric type {}", excerpt(rest.as_bytes())))),
    };
    sink.metadata(MetadataLine::Kind(&name, *kind));
    Ok(())
}
