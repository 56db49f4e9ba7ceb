//! Parses OpenMetrics text 1.0 (OpenMetrics specification, "Text format"), as strictly as Prometheus does: exactly one
//! space between tokens, no blank lines, no free comments, `# EOF` as the last line. Like Prometheus, it does not
//! enforce the order of families, counter suffixes and monotonic buckets.

use super::number::{parse_seconds, parse_value};
use super::series_text::{SeriesTextError, family_name, run, scan, scan_labels, unescape};
use super::{ExposedExemplar, ExpositionError, Kind, MetadataLine, ParsedSample, SampleSink, excerpt};

pub(super) fn parse(body: &[u8], sink: &mut impl SampleSink) -> Result<(), ExpositionError> {
    let mut kind = Kind::Unknown;
    let mut at = 0;
    while at < body.len() {
        let end = memchr::memchr(b'\n', &body[at..]).map_or(body.len(), |n| at + n);
        let line = &body[at..end];
        if line == b"# EOF" {
            let rest = (end + 1).min(body.len());
            if rest < body.len() {
                return Err(ExpositionError::at(body, rest, "unexpected data after # EOF"));
            }
            return Ok(());
        }
        let read =
            if line.starts_with(b"#") { comment(line, &mut kind, sink) } else { sample(line, kind, sink) };
        read.map_err(|(i, cause)| ExpositionError::at(body, at + i, cause))?;
        at = end + 1;
    }
    Err(ExpositionError::at(body, body.len(), "data does not end with # EOF"))
}

/// The value at `at`, and its end.
fn value(line: &[u8], at: usize) -> Result<(f64, usize), SeriesTextError> {
    let text = &line[at..run(line, at, |b| b != b' ')];
    let value = parse_value(text).ok_or_else(|| (at, format!("{} is not a number", excerpt(text))))?;
    Ok((value, at + text.len()))
}

/// The timestamp at `at` in milliseconds, and its end.
fn timestamp(line: &[u8], at: usize) -> Result<(Option<i64>, usize), SeriesTextError> {
    let text = &line[at..run(line, at, |b| b != b' ')];
    let ms = parse_seconds(text)
        .ok_or_else(|| (at, format!("{} is not a timestamp in seconds", excerpt(text))))?;
    Ok((Some(ms), at + text.len()))
}

fn sample(line: &[u8], kind: Kind, sink: &mut impl SampleSink) -> Result<(), SeriesTextError> {
    let predicted = sink.predict(line).filter(|end| line.get(*end) == Some(&b' '));
    let end = predicted.map_or_else(|| scan(line, 0, false), Ok)?;
    if line.get(end) != Some(&b' ') {
        let got = excerpt(&line[end..]);
        return Err((end, format!("expected one space and a value after the series, got {got}")));
    }
    let mut sample =
        ParsedSample { series: &line[..end], kind, guessed: predicted.is_some(), ..Default::default() };
    let mut i;
    (sample.value, i) = value(line, end + 1)?;
    if line.get(i) == Some(&b' ') && line.get(i + 1) != Some(&b'#') {
        (sample.timestamp_ms, i) = timestamp(line, i + 1)?;
    }
    let mut exemplar: Option<ExposedExemplar> = None;
    if line[i..].starts_with(b" # ") {
        let labels_end = scan_labels(line, i + 3)?;
        if line.get(labels_end) != Some(&b' ') {
            return Err((labels_end, "expected one space and a value after the exemplar labels".into()));
        }
        let exemplar = exemplar.get_or_insert_default();
        exemplar.labels = line[i + 4..labels_end - 1].to_vec();
        (exemplar.value, i) = value(line, labels_end + 1)?;
        if line.get(i) == Some(&b' ') {
            (exemplar.timestamp_ms, i) = timestamp(line, i + 1)?;
        }
    }
    if i < line.len() {
        return Err((i, format!("expected the end of the line, got {}", excerpt(&line[i..]))));
    }
    sink.sample(ParsedSample { exemplars: exemplar.as_slice(), ..sample });
    Ok(())
}

fn comment(line: &[u8], kind: &mut Kind, sink: &mut impl SampleSink) -> Result<(), SeriesTextError> {
    let Some(word @ (b"# TYPE " | b"# HELP " | b"# UNIT ")) = line.get(..7) else {
        return Err((0, format!("expected TYPE, HELP, UNIT or EOF after `# `, got {}", excerpt(line))));
    };
    let (name, name_end) = family_name(line, 7)?.ok_or_else(|| (7, "expected a metric name".to_owned()))?;
    let rest = match &line[name_end..] {
        [] => &[],
        [b' ', rest @ ..] => rest,
        got => {
            return Err((
                name_end,
                format!("expected one space after the metric name, got {}", excerpt(got)),
            ));
        }
    };
    let utf8 = |bytes| str::from_utf8(bytes).map_err(|_| (7, "text is not valid UTF-8".to_owned()));
    let name = unescape(utf8(name)?);
    let rest = utf8(rest)?;
    match word {
        b"# HELP " => sink.metadata(MetadataLine::Help(&name, &unescape(rest))),
        b"# UNIT " => {
            let base = name.strip_suffix(rest).and_then(|n| n.strip_suffix('_'));
            if !rest.is_empty() && base.is_none() {
                return Err((name_end + 1, format!("unit {rest:?} is not a suffix of metric {name:?}")));
            }
            sink.metadata(MetadataLine::Unit(&name, rest));
        }
        _ => {
            let named = Kind::ALL.into_iter().find(|kind| kind.as_str() == rest);
            *kind = named.ok_or_else(|| (name_end + 1, format!("invalid metric type {rest:?}")))?;
            sink.metadata(MetadataLine::Kind(&name, *kind));
        }
    }
    Ok(())
}
