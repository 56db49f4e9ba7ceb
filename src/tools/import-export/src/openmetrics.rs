//! Writes samples as OpenMetrics text that `promtool tsdb create-blocks-from openmetrics` and `koios import` read.
//!
//! There are no `TYPE` lines, because storage does not know the types. The format has no form for native histograms and
//! staleness markers, so these are left out and counted: a marker would come back as a sample with the value NaN.

use std::fmt::Write as _;
use std::io::{self, Write};

use koios_chunk::Chunk;
use koios_model::format::push_json_float;
use koios_model::labels::{is_legacy_label_name, is_legacy_metric_name};
use koios_model::{Labels, METRIC_NAME, SampleColumns, is_stale};
use koios_remote_api::import::ImportError;
use serde::{Deserialize, Serialize};

/// The last line of a file.
pub const END: &[u8] = b"# EOF\n";

/// Numbers of samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleCounts {
    /// Those that were written or stored.
    pub samples: u64,
    /// Native histograms that were left out.
    pub histograms: u64,
    /// Staleness markers that were left out.
    pub markers: u64,
    /// Samples of series without a metric name, which were left out.
    pub nameless: u64,
}

impl SampleCounts {
    /// A sentence about the samples that were left out, if there are any.
    pub fn left_out(&self) -> Option<String> {
        let kinds = [
            (self.histograms, "native histograms"),
            (self.markers, "staleness markers"),
            (self.nameless, "samples without a metric name"),
        ];
        let named =
            Vec::from_iter(kinds.iter().filter(|kind| kind.0 > 0).map(|(n, what)| format!("{n} {what}")));
        let why = "are left out, because OpenMetrics has no form for them";
        (!named.is_empty()).then(|| format!("{} {why}", named.join(" and ")))
    }
}

/// Writes the samples of a series in the inclusive time range, and adds them to `counts`.
///
/// # Errors
/// That of `out`, or `InvalidData` for a damaged chunk.
pub fn write_series(
    out: &mut dyn Write,
    labels: &Labels,
    chunks: &[Chunk],
    (mint, maxt): (i64, i64),
    counts: &mut SampleCounts,
) -> io::Result<()> {
    let (series, mut line, mut columns) = (series_text(labels), String::new(), SampleColumns::default());
    let is_nameless = labels.metric_name().is_empty();
    for chunk in chunks.iter().filter(|chunk| chunk.overlaps(mint, maxt)) {
        columns.clear();
        let damaged = |e| io::Error::new(io::ErrorKind::InvalidData, ImportError::series(labels, e));
        chunk.read(mint, maxt, &mut columns).map_err(damaged)?;
        for (at, sample) in columns.iter().enumerate() {
            if is_stale(columns.histogram(at).map_or(sample.v, |histogram| histogram.sum)) {
                counts.markers += 1;
            } else if columns.histogram(at).is_some() {
                counts.histograms += 1;
            } else if is_nameless {
                counts.nameless += 1;
            } else {
                counts.samples += 1;
                line.clone_from(&series);
                push_json_float(&mut line, sample.v);
                push_time(&mut line, sample.t);
                line.push('\n');
                out.write_all(line.as_bytes())?;
            }
        }
    }
    Ok(())
}

/// The start of each line of a series, with the space before the value.
fn series_text(labels: &Labels) -> String {
    let quoted =
        |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    let pair = |(name, value): (&str, &str)| {
        format!(
            "{}={}",
            if is_legacy_label_name(name) { name.to_owned() } else { quoted(name) },
            quoted(value)
        )
    };
    let name = labels.metric_name();
    let (plain, inside) = if is_legacy_metric_name(name) { (name, None) } else { ("", Some(quoted(name))) };
    let pairs = labels.iter().filter(|(name, _)| *name != METRIC_NAME).map(pair);
    let inside = Vec::from_iter(inside.into_iter().chain(pairs));
    if inside.is_empty() { format!("{plain} ") } else { format!("{plain}{{{}}} ", inside.join(",")) }
}

fn push_time(line: &mut String, t: i64) {
    let (sign, ms) = (if t < 0 { "-" } else { "" }, t.unsigned_abs());
    let _ = write!(line, " {sign}{}.{:03}", ms / 1000, ms % 1000);
    // Prometheus multiplies the float by 1,000 and cuts the fraction off, which makes 1,000 ms of 1.001 s.
    if (ms as f64 / 1000.0 * 1000.0) < ms as f64 {
        line.push('1');
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::encode_floats;
    use koios_scrape::parse::{ExpositionFormat, ParseOptions, ParsedSample, labels_of_series, parse};
    use proptest::prelude::*;

    use super::*;

    fn text(labels: &Labels, samples: &[(i64, f64)]) -> (String, SampleCounts) {
        let (mut out, mut counts) = (Vec::new(), SampleCounts::default());
        let chunks = encode_floats(samples.iter().copied(), 120);
        write_series(&mut out, labels, &chunks, (i64::MIN, i64::MAX), &mut counts).unwrap();
        (String::from_utf8(out).unwrap(), counts)
    }

    #[test]
    fn lines_have_no_spaces_between_labels_and_only_three_escapes() {
        let labels = Labels::from_pairs([("__name__", "m"), ("a", "\t\"\\\nü"), ("b.c", "d")]);
        let (written, counts) =
            text(&labels, &[(-1500, 1e300), (0, koios_model::stale_nan()), (1001, f64::NAN)]);
        let series = "m{a=\"\t\\\"\\\\\\nü\",\"b.c\"=\"d\"}";
        assert_eq!(written, format!("{series} 1e+300 -1.500\n{series} NaN 1.0011\n"));
        assert_eq!(counts, SampleCounts { samples: 2, markers: 1, ..SampleCounts::default() });
        assert_eq!(text(&Labels::from_pairs([("__name__", "m")]), &[(0, 1.0)]).0, "m 1 0.000\n");
        assert_eq!(text(&Labels::from_pairs([("__name__", "m.n")]), &[(0, 1.0)]).0, "{\"m.n\"} 1 0.000\n");
        assert_eq!(text(&Labels::from_pairs([("a", "b")]), &[(0, 1.0)]).1.nameless, 1);
    }

    proptest! {
        #[test]
        fn the_strict_parser_and_the_import_read_what_was_written(
            name in "[a-b.]{1,3}",
            pairs in prop::collection::vec(("[a-b. ]{1,3}", "[a \t\r\n\"\\\\{}#,ü]{1,6}"), 0..4),
            t in prop_oneof![-100_000..100_000_i64, 1_000_000_000_000..2_300_000_000_000_i64],
            v in prop::num::f64::NORMAL | prop::num::f64::ZERO | prop::num::f64::INFINITE,
        ) {
            let labels = Labels::from_pairs(pairs).with(METRIC_NAME, &name);
            let written = text(&labels, &[(t, v)]).0;
            let mut found = Vec::new();
            let mut sink = |s: ParsedSample<'_>| {
                found.push((labels_of_series(s.series, s.kind).unwrap().build(), s.timestamp_ms, s.value.to_bits()));
            };
            let body = [written.as_bytes(), END].concat();
            parse(ExpositionFormat::OpenMetrics, &body, ParseOptions::default(), &mut sink).unwrap();
            prop_assert_eq!(found, [(labels.clone(), Some(t), v.to_bits())]);
            prop_assert_eq!(crate::text::tests::samples(&body, usize::MAX).unwrap(), [(labels, t, v.to_bits())]);
        }
    }
}
