//! Tables of cases for the three formats, and properties: no input makes a lexer panic, and a correct prediction does
//! not change the result.

use super::*;
use koios_chunk::varint::put_uvarint;
use koios_model::format::float_f;
use proptest::prelude::*;

/// One text `labels value [@timestamp] [# exemplar]` per sample.
fn read(format: ExpositionFormat, body: &[u8]) -> Result<Vec<String>, ExpositionError> {
    let mut out = Vec::new();
    let mut sink = |s: ParsedSample<'_>| {
        let labels = labels_of_series(s.series, s.kind).map(|labels| labels.build().to_string());
        let mut line = format!("{} {}", labels.unwrap_or_else(|e| format!("!{e}")), float_f(s.value));
        if let Some(t) = s.timestamp_ms {
            line.push_str(&format!(" @{t}"));
        }
        if let Some(t) = s.start_ms {
            line.push_str(&format!(" ^{t}"));
        }
        for e in s.exemplars {
            line.push_str(&format!(" # {} {}", String::from_utf8_lossy(&e.labels), float_f(e.value)));
            line.push_str(&e.timestamp_ms.map(|t| format!(" @{t}")).unwrap_or_default());
        }
        out.push(line);
    };
    parse(format, body, ParseOptions::default(), &mut sink)?;
    Ok(out)
}

/// The raw series of a body; for native histograms also the value, the exemplars and the start timestamp.
#[derive(Default)]
pub(super) struct Seen {
    pub classic: Vec<String>,
    pub native: Vec<(String, NativeHistogram, Vec<ExposedExemplar>, Option<i64>)>,
}

impl Seen {
    pub fn of(format: ExpositionFormat, body: &[u8], options: ParseOptions) -> Result<Self, ExpositionError> {
        let mut seen = Self::default();
        parse(format, body, options, &mut |s: ParsedSample<'_>| {
            let series = String::from_utf8_lossy(s.series).into_owned();
            match s.histogram {
                Some(h) => seen.native.push((series, h.clone(), s.exemplars.to_vec(), s.start_ms)),
                None => seen.classic.push(series),
            }
        })?;
        Ok(seen)
    }
}

#[test]
fn text_samples() {
    for (body, want) in [
        ("", vec![]),
        ("\n \n\t\n", vec![]),
        ("a 1", vec!["a 1"]),
        ("a 1\n", vec!["a 1"]),
        ("  a\t 1 \t 1000 \n", vec!["a 1 @1000"]),
        ("a{} 1 -5\n", vec!["a 1 @-5"]),
        ("a { x = \"1\" , y=\"2\", } 3\n", vec!["a{x=\"1\", y=\"2\"} 3"]),
        ("{\"a.b\",x=\"1\"} 1\n{x=\"1\",\"c\"} 2\n", vec!["{__name__=\"a.b\", x=\"1\"} 1", "c{x=\"1\"} 2"]),
        ("{\"a\"} 1\n", vec!["a 1"]),
        ("a{\"x.y\"=\"1\"} 1\n", vec!["a{\"x.y\"=\"1\"} 1"]),
        ("a{x=\"q\\\"b\\\\s\\nn\\q\"} 1\n", vec!["a{x=\"q\\\"b\\\\s\\nn\\\\q\"} 1"]),
        ("a{x=\"two\nlines\"} 1\n", vec!["a{x=\"two\\nlines\"} 1"]),
        ("a{x=\"\",y=\"1\"} 1\n", vec!["a{y=\"1\"} 1"]),
        ("a{x=\"é日\"} NaN\nb +Inf\nc -Inf\n", vec!["a{x=\"é日\"} NaN", "b +Inf", "c -Inf"]),
        (
            "# TYPE h histogram\nh_bucket{le=\"1\"} 1\nh_bucket{le=\"+Inf\"} 2\n",
            vec!["h_bucket{le=\"1.0\"} 1", "h_bucket{le=\"+Inf\"} 2"],
        ),
        (
            "# TYPE s summary\ns{quantile=\"1\"} 1\ns{quantile=\"0.5\"} 1\n",
            vec!["s{quantile=\"1.0\"} 1", "s{quantile=\"0.5\"} 1"],
        ),
        ("h_bucket{le=\"1\"} 1\n", vec!["h_bucket{le=\"1\"} 1"]),
        ("# TYPE h histogram\nh_bucket{le=\"x\"} 1\n", vec!["h_bucket{le=\"x\"} 1"]),
        ("# just words\n#\n#nothing\n# HELPING x\n# TYPES y\n#TYPE z nonsense\na 1\n", vec!["a 1"]),
        ("# HELP a\n# HELP a text \\n with\\\\ escapes\n# TYPE a counter\na 1\n", vec!["a 1"]),
        ("#  \t TYPE \t a \t gauge \t\na 1\n", vec!["a 1"]),
        ("a:b:c 1\n_x 2\n", vec!["a:b:c 1", "_x 2"]),
        ("a 1\na 2\n", vec!["a 1", "a 2"]),
        ("a{x=\"1\",x=\"2\"} 1\n", vec!["!label name \"x\" is not unique: invalid sample 1"]),
    ] {
        assert_eq!(
            read(ExpositionFormat::Text, body.as_bytes()),
            Ok(want.iter().map(|s| (*s).to_owned()).collect()),
            "{body:?}"
        );
    }
}

#[test]
fn a_text_ends_at_a_nul() {
    let all = read(ExpositionFormat::Text, b"a 1\nb 2\n\0rest").unwrap();
    assert_eq!(all, read(ExpositionFormat::Text, b"a 1\nb 2\n").unwrap());
}

#[test]
fn text_mistakes() {
    for (body, line, col, cause) in [
        ("a", 1, 2, "expected a value after the series, got end of line"),
        ("a\n", 1, 2, "expected a value"),
        ("a 1\nb{ 1\n", 2, 4, "expected a label name or `}`, got \"1\""),
        ("a{x} 1\n", 1, 4, "expected `=`"),
        ("a{x=1} 1\n", 1, 5, "expected a quoted label value"),
        ("a{x=\"1} 1\n", 1, 5, "never closed"),
        ("a{x=\"1\\", 1, 5, "never closed"),
        ("a{x=\"1\" y=\"2\"} 1\n", 1, 9, "expected `,` or `}`"),
        ("a{,} 1\n", 1, 3, "expected a label name"),
        ("a{\"x\"} 1\n", 1, 6, "expected `=`"),
        ("{x=\"1\"} 1\n", 1, 1, "no metric name"),
        ("a x\n", 1, 3, "\"x\" is not a number"),
        ("a 0x1p-2\n", 1, 3, "is not a number"),
        ("a 1_000\n", 1, 3, "is not a number"),
        ("a 1\r\n", 1, 3, "is not a number"),
        ("a 1 1.5\n", 1, 5, "not a timestamp"),
        ("a 1 2 3\n", 1, 7, "expected the end of the line"),
        ("a 1 # {} 2\n", 1, 5, "not a timestamp"),
        ("1a 1\n", 1, 1, "expected a metric name"),
        ("<!DOCTYPE html>\n", 1, 1, "expected a metric name, got \"<!DOCTYPE html>\""),
        ("# TYPE a nonsense\n", 1, 10, "invalid metric type \"nonsense\""),
        ("# TYPE 1a counter\n", 1, 8, "expected a metric name after TYPE"),
        ("ok 1\n# HELP \"x\n", 2, 8, "never closed"),
        ("a\u{e9} 1\n", 1, 2, "is not a number"),
    ] {
        let e = read(ExpositionFormat::Text, body.as_bytes()).expect_err(body);
        assert!((e.line, e.col) == (line, col) && e.cause.contains(cause), "{body:?}: {e}");
    }
    let e = read(ExpositionFormat::Text, b"a{x=\"\xff\"} 1\n").unwrap();
    assert!(e[0].starts_with("!invalid UTF-8 in series"), "{e:?}");
    assert!(read(ExpositionFormat::Text, b"# HELP a \xff\n").is_err());
}

#[test]
fn openmetrics_samples() {
    let body = "# HELP go_gc help \\\"text\n# TYPE go_gc summary\n# UNIT go_gc_seconds seconds\n\
                go_gc{quantile=\"0\"} 4.9e-05\ngo_gc{quantile=\"1\"} 1 123.4567\n# TYPE foo counter\n\
                foo_total{a=\"b\"} 17.0 1520879607.789 # {id=\"c\",t=\"\\\"\"} 5 1520879606.1\nfoo_created 1520430000.123\n\
                {\"u.t\",\"l.l\"=\"1\"} 1\n# TYPE gh gaugehistogram\ngh_bucket{le=\"1\"} 1 # {} 2\n# TYPE i info\ni_info{v=\"1\"} 1\n# EOF\n";
    let want = [
        "go_gc{quantile=\"0.0\"} 0.000049",
        "go_gc{quantile=\"1.0\"} 1 @123456",
        "foo_total{a=\"b\"} 17 @1520879607789 # id=\"c\",t=\"\\\"\" 5 @1520879606100",
        "foo_created 1520430000.123",
        "{__name__=\"u.t\", \"l.l\"=\"1\"} 1",
        "gh_bucket{le=\"1\"} 1 #  2",
        "i_info{v=\"1\"} 1",
    ];
    assert_eq!(read(ExpositionFormat::OpenMetrics, body.as_bytes()).unwrap(), want);
    assert_eq!(read(ExpositionFormat::OpenMetrics, b"# EOF").unwrap(), Vec::<String>::new());
}

#[test]
fn openmetrics_mistakes() {
    for (body, line, cause) in [
        ("", 1, "data does not end with # EOF"),
        ("a 1\n", 2, "data does not end with # EOF"),
        ("# EOF\na 1\n", 2, "unexpected data after # EOF"),
        ("\n# EOF\n", 1, "expected a metric name, got end of line"),
        ("# hello\n# EOF\n", 1, "expected TYPE, HELP, UNIT or EOF"),
        ("a  1\n# EOF\n", 1, "is not a number"),
        (" a 1\n# EOF\n", 1, "expected a metric name"),
        ("a 1 \n# EOF\n", 1, "is not a timestamp"),
        ("a 1 NaN\n# EOF\n", 1, "is not a timestamp"),
        ("a{x = \"1\"} 1\n# EOF\n", 1, "expected `=`"),
        ("a 1 # x\n# EOF\n", 1, "exemplar labels in braces"),
        ("a 1 # {x=\"1\n# EOF\n", 1, "never closed"),
        ("a 1 # {x=\"1\"}\n# EOF\n", 1, "value after the exemplar labels"),
        ("# UNIT a_seconds meters\n# EOF\n", 1, "is not a suffix"),
        ("# TYPE a thing\n# EOF\n", 1, "invalid metric type"),
        ("a{x=\"1\n\"} 1\n# EOF\n", 1, "never closed"),
    ] {
        let e = read(ExpositionFormat::OpenMetrics, body.as_bytes()).expect_err(body);
        assert!(e.line == line && e.cause.contains(cause), "{body:?}: {e}");
    }
}

/// Builds protobuf messages field by field.
pub(super) struct Pb(pub(super) Vec<u8>);

impl Pb {
    pub(super) fn int(mut self, field: u64, v: u64) -> Self {
        put_uvarint(&mut self.0, field << 3);
        put_uvarint(&mut self.0, v);
        self
    }
    pub(super) fn double(mut self, field: u64, v: f64) -> Self {
        put_uvarint(&mut self.0, field << 3 | 1);
        self.0.extend_from_slice(&v.to_le_bytes());
        self
    }
    pub(super) fn bytes(mut self, field: u64, v: &[u8]) -> Self {
        put_uvarint(&mut self.0, field << 3 | 2);
        put_uvarint(&mut self.0, v.len() as u64);
        self.0.extend_from_slice(v);
        self
    }
    pub(super) fn msg(self, field: u64, v: Pb) -> Self {
        self.bytes(field, &v.0)
    }
}

pub(super) fn pb() -> Pb {
    Pb(Vec::new())
}

pub(super) fn delimited(families: Vec<Pb>) -> Vec<u8> {
    let mut out = pb();
    for f in families {
        put_uvarint(&mut out.0, f.0.len() as u64);
        out.0.extend_from_slice(&f.0);
    }
    out.0
}

fn pair(n: &str, v: &str) -> Pb {
    pb().bytes(1, n.as_bytes()).bytes(2, v.as_bytes())
}

fn proto_body() -> Vec<u8> {
    let time = |s| pb().int(1, s).int(2, 500_000_000);
    let exemplar = pb().msg(1, pair("id", "x\"y")).double(2, 0.7).msg(3, time(9));
    let counter = pb().bytes(1, b"c_total").bytes(2, b"help").int(3, 0).msg(
        4,
        pb().msg(1, pair("a", "b")).msg(3, pb().double(1, 5.0).msg(2, exemplar).msg(3, time(7))).int(6, 1234),
    );
    let gauge = pb().bytes(1, b"g.dotted").int(3, 1).msg(4, pb().msg(2, pb().double(1, f64::NAN)));
    let summary = pb()
        .bytes(1, b"s")
        .int(3, 2)
        .msg(4, pb().msg(4, pb().int(1, 3).double(2, 1.5).msg(3, pb().double(1, 1.0).double(2, 0.9))));
    let bucket = |n, le| pb().int(1, n).double(2, le);
    let histogram = pb().bytes(1, b"h").int(3, 4).msg(
        4,
        pb().msg(7, pb().int(1, 10).double(2, 4.5).msg(3, bucket(4, 1.0)).int(5, 6).double(6, 0.001)),
    );
    delimited(vec![counter, gauge, summary, histogram])
}

#[test]
fn protobuf_samples() {
    let want = [
        "c_total{a=\"b\"} 5 @1234 ^7500 # \"id\"=\"x\\\"y\" 0.7 @9500",
        "{__name__=\"g.dotted\"} NaN",
        "s_count 3",
        "s_sum 1.5",
        "s{quantile=\"1.0\"} 0.9",
        "h_count 10",
        "h_sum 4.5",
        "h_bucket{le=\"1.0\"} 4",
        "h_bucket{le=\"+Inf\"} 10",
    ];
    assert_eq!(read(ExpositionFormat::Protobuf, &proto_body()).unwrap(), want);
}

#[test]
fn a_converted_histogram_with_its_own_le_label_has_an_invalid_series() {
    let metric = pb().msg(1, pair("le", "1")).msg(7, pb().int(1, 1));
    let body = delimited(vec![pb().bytes(1, b"h").int(3, 4).msg(4, metric)]);
    let options = ParseOptions { convert_classic: true, ..Default::default() };
    let bucket = Seen::of(ExpositionFormat::Protobuf, &body, options).unwrap().classic.pop().unwrap();
    let failure = labels_of_series(bucket.as_bytes(), Kind::Histogram).err().unwrap();
    assert!(failure.cause.contains("not unique"));
}

#[test]
fn protobuf_mistakes() {
    let whole = proto_body();
    for cut in 1..whole.len() {
        // A truncated body is either a shorter list of complete families or an error, never a panic.
        let _ = read(ExpositionFormat::Protobuf, &whole[..cut]);
    }
    for (body, cause) in [
        (vec![0xff; 12], "number longer than ten bytes"),
        (vec![0xff, 0xff, 0xff, 0xff, 0x0f, 1], "cut off inside a field"),
        (delimited(vec![pb().int(3, 1)]), "without a name"),
        (delimited(vec![pb().bytes(1, b"a").int(3, 9)]), "unknown metric type 9"),
        (delimited(vec![pb().bytes(1, b"a").int(3, 1).msg(4, pb())]), "has no gauge value"),
        (delimited(vec![pb().bytes(1, b"\xff").int(3, 1)]), "not valid UTF-8"),
    ] {
        let e = read(ExpositionFormat::Protobuf, &body).unwrap_err();
        assert!(e.cause.contains(cause), "{e}");
    }
}

#[test]
fn content_types() {
    use ScrapeProtocol as P;
    for (written, fallback, want) in [
        (Some("text/plain; version=0.0.4; charset=utf-8"), None, Some(ExpositionFormat::Text)),
        (Some("application/openmetrics-text; version=1.0.0"), None, Some(ExpositionFormat::OpenMetrics)),
        (
            Some(
                "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited",
            ),
            None,
            Some(ExpositionFormat::Protobuf),
        ),
        (Some("text/html"), Some(P::PrometheusText004), Some(ExpositionFormat::Text)),
        (None, Some(P::OpenMetrics100), Some(ExpositionFormat::OpenMetrics)),
        (Some("text/html"), None, None),
        (None, None, None),
    ] {
        assert_eq!(ExpositionFormat::from_content_type(written, fallback).ok(), want, "{written:?}");
    }
    assert_eq!(
        ExpositionFormat::from_content_type(Some("text/html"), None).unwrap_err(),
        "received unsupported Content-Type \"text/html\" and no fallback_scrape_protocol specified for target"
    );
}

/// A sink that always expects the same series.
struct Expecting<'a>(&'a [u8], Vec<(Vec<u8>, u64)>);

impl SampleSink for Expecting<'_> {
    fn predict(&self, text: &[u8]) -> Option<usize> {
        (!self.0.is_empty() && text.starts_with(self.0)).then_some(self.0.len())
    }
    fn sample(&mut self, s: ParsedSample<'_>) {
        assert_eq!(s.guessed, s.series == self.0 && s.guessed);
        self.1.push((s.series.to_vec(), s.value.to_bits()));
    }
}

proptest! {
    #[test]
    fn no_bytes_panic(body in proptest::collection::vec(any::<u8>(), 0..300)) {
        for format in [ExpositionFormat::Text, ExpositionFormat::OpenMetrics, ExpositionFormat::Protobuf] {
            let _ = read(format, &body);
        }
    }

    #[test]
    fn no_likely_text_panics(body in "[a{}=\",\\\\ \n\t#0-9.eTYPEHLUNIO_+-]{0,200}") {
        for format in [ExpositionFormat::Text, ExpositionFormat::OpenMetrics] {
            let _ = read(format, body.as_bytes());
        }
    }

    #[test]
    fn a_guess_changes_nothing(body in "([ab](\\{x=\"[yz]\"\\})? ?[ {]?[0-9]( [0-9])?\n){0,8}", guess in "[ab](\\{x=\"[yz]\"\\})?") {
        for format in [ExpositionFormat::Text, ExpositionFormat::OpenMetrics] {
            let (mut with, mut without) = (Expecting(guess.as_bytes(), vec![]), Expecting(b"", vec![]));
            let read = |sink: &mut Expecting<'_>| parse(format, body.as_bytes(), ParseOptions::default(), sink);
            prop_assert_eq!(read(&mut with), read(&mut without));
            prop_assert_eq!(with.1, without.1);
        }
    }
}
