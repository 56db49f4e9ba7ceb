//! What the reader of files takes, skips and refuses, and that the order of lines does not matter.

use std::collections::BTreeMap;

use koios_model::{Labels, SampleColumns};
use proptest::prelude::*;

use super::*;

const NOW: i64 = 2_400_000_000_000;

type Samples = Vec<(Labels, i64, u64)>;

fn selected(body: &[u8], selection: &Selection, memory_bytes: usize) -> Result<Samples> {
    read(body, selection, &FileOptions::default(), memory_bytes).map(|read| read.0)
}

/// The samples, and the list of what is skipped.
fn read(
    body: &[u8],
    selection: &Selection,
    options: &FileOptions,
    memory_bytes: usize,
) -> Result<(Samples, String)> {
    let mut reader = TextReader::new(selection, options, WriteLimits::default(), NOW, memory_bytes);
    reader.read("f", body, |_| {})?;
    let (mut sorted, mut all) = (reader.finish()?.sorter.finish()?, Vec::new());
    while let Some(series) = sorted.next()? {
        let mut columns = SampleColumns::default();
        series.chunks.iter().for_each(|chunk| chunk.read(i64::MIN, i64::MAX, &mut columns).unwrap());
        all.extend(columns.iter().map(|s| (series.labels.clone(), s.t, s.v.to_bits())));
    }
    let (totals, mut skipped) = (sorted.batch.account.totals(), crate::Skipped::default());
    assert!(totals.is_balanced() && totals.stored == all.len() as u64, "{totals:?}");
    skipped.add(sorted.batch);
    Ok((all, skipped.paragraphs().join("\n")))
}

/// A line for each sample, and then what is skipped; or the error.
fn outcome(body: impl AsRef<[u8]>, options: &FileOptions) -> String {
    let line = |(labels, t, bits): &(Labels, i64, u64)| match f64::from_bits(*bits) {
        v if koios_model::is_stale(v) => format!("{labels} stale {t}\n"),
        v => format!("{labels} {v} {t}\n"),
    };
    let read = read(body.as_ref(), &Selection::default(), options, usize::MAX);
    read.map_or_else(
        |why| why.to_string(),
        |(all, skipped)| String::from_iter(all.iter().map(line)) + &skipped,
    )
}

fn plain(body: impl AsRef<[u8]>) -> String {
    outcome(body, &FileOptions::default())
}

/// Labels, time and bits of the value of each sample, in the order of the sorter.
pub(crate) fn samples(body: &[u8], memory_bytes: usize) -> Result<Vec<(Labels, i64, u64)>> {
    selected(body, &Selection::default(), memory_bytes)
}

fn shown(body: &str, selection: &Selection) -> Vec<String> {
    let all = selected(body.as_bytes(), selection, usize::MAX).unwrap();
    all.iter().map(|(labels, t, bits)| format!("{labels} {} {t}", f64::from_bits(*bits))).collect()
}

#[test]
fn lines_as_people_write_them() {
    let body = "# HELP h x\n# type h Histogram\n\n  h_bucket { le = \"1\", }\t+Inf  1.001 # {id=\"}\"} 1 2\r\n#EOF\n\
        \u{feff}g{le=\"1\",e=\"\"} nan 1.7e9\n# a comment\ng -1E3 -0.0019\n# eof\n\n";
    let want = ["g -1000 -1", "h_bucket{le=\"1.0\"} inf 1001", "g{le=\"1\"} NaN 1700000000000"];
    assert_eq!(shown(body, &Selection::default()), want);
}

#[test]
fn faults_are_named_with_their_line() {
    let many = format!("m{{{}}} 1 1", String::from_iter((0..100_000).rev().map(|n| format!("l{n}=\"v\","))));
    let long = format!("m{{a=\"{}\"}} 1 1", "v".repeat(70_000));
    for (line, want) in [
        ("m 1", "expected a value and a timestamp"),
        ("m 1 # {a=\"b\"} 1 2", "expected a value and a timestamp"),
        ("m 1,5 1", "\"1,5\" is not a number"),
        ("m 1e999 1", "is not a number"),
        ("m 1 2024-01-01", "is not a timestamp in seconds"),
        ("m 1 NaN", "is not a timestamp in seconds"),
        ("m 1 1 1", "is not expected after the timestamp"),
        ("m 1 1700000000000", "OpenMetrics has seconds"),
        ("m 1 2400000601", "10 minutes in the future"),
        ("m 1 -1e12", "before the year 1"),
        ("m{a=\"b} 1 1", "a quote is never closed"),
        ("m{a=\"b\" 1 1", "a brace is never closed"),
        ("m{a=\"b\",a=\"c\"} 1 1", "not unique"),
        ("{a=\"b\"} 1 1", "no metric name"),
        ("m-n 1 1", "text after the series"),
        (&many, "thousands of labels"),
        (&long, "values of 65536 bytes"),
    ] {
        let why = plain(format!("m 1 1\n{line}\nm 2 2\n# EOF\n"));
        assert!(why.starts_with("m 1 1000\nm 2 2000\nskipped 1 sample") && why.len() < 700, "{want}: {why}");
        assert!(why.contains("f, line 2: ") && why.contains(want), "{want}: {why}");
    }
    for cut in ["", "m 1 17", "m 1 1\n# EOF\nm 1 2\n"] {
        assert!(samples(cut.as_bytes(), usize::MAX).unwrap_err().to_string().contains("may be cut off"));
    }
}

#[test]
fn replicas_become_one_series_and_the_selection_holds() {
    let of = |replica: &str, times: &[i64]| {
        String::from_iter(times.iter().map(|t| format!("m{{replica=\"{replica}\"}} 1 {t}\n")))
    };
    let (a, b) = (of("a", &[0, 10, 20, 30]), of("b", &[3, 13, 23, 33, 43, 53, 63, 73, 83, 93]));
    let selection = Selection {
        selectors: vec![vec![koios_model::Matcher::equal("__name__", "m")]],
        end: Some(crate::GivenTime { text: String::new(), ms: 83_000 }),
        dropped_labels: vec!["replica".to_owned()],
        added_labels: Labels::from_pairs([("site", "x")]),
        ..Selection::default()
    };
    let all = shown(&format!("{a}{b}other 1 1\n# EOF"), &selection);
    assert!(all.iter().all(|line| line.starts_with("m{site=\"x\"} 1 ")), "{all:?}");
    assert!((8..=9).contains(&all.len()) && all[all.len() - 1].ends_with(" 83000"), "one for 10 s: {all:?}");
}

#[test]
fn the_same_samples_in_each_format_as_people_save_it() {
    let want = "m{shop=\"Köln\"} 1234.5 1768309200000\nm{shop=\"Köln\"} -1000 1769904000000\n";
    for text in [
        "m{shop=\"Köln\"} 1234.5 1768309200\nm{shop=\"Köln\"} -1e3 1769904000\n# EOF",
        "{__name__=\"m\", shop=\"K\\u00f6ln\"} 1234.5 1768309200000\n{__name__=\"m\", shop=\"Köln\"} -1000 1769904000000",
        r#"{ "timestamps": [1769904000000, 1768309200000], "values": [-1000, 1234.5], "metric": {"shop": "Köln", "__name__": "m"} }"#,
        "time,shop,m\n2026-01-13T14:00:00+01:00,Köln,1234.5\n2026-02-01,Köln,-1000\n2026-02-02,Köln,",
        "Umsatz;;\nDatum;01.03.2026\n\nDatum;Uhrzeit;shop;m;\n13.01.26;13:00;Köln;1.234,5;\n01.02.2026;0:00;Köln;-1.000;\n;;;;",
        "sep=,\nTime (UTC), shop, m\n2/1/2026 12:00 AM, Köln, \"(1,000)\"\n1/13/26 1:00:00 PM, Köln, \"1,234.5\"",
        "Value\tshop\tMetric\ttimestamp_ms\n1 234,5\tKöln\tm\t1768309200000\n−1000\tKöln\tm\t1769904000",
        "\"Time\",\"m{shop=\"\"Köln\"\"}\"\n46035.5416666667,1234.5\n1 Feb 2026,-1.0E+03",
        ",ts,shop,m\n0,01/02/2026,Köln,-1000\n,ts,shop,m\n1,13/01/2026 13:00,Köln,1234.5",
    ] {
        for end in ["\n", "\r\n", "\r"] {
            let text = text.replace('\n', end);
            assert_eq!(plain(&text), want, "{text}");
            assert_eq!(
                plain(Vec::from_iter(
                    format!("\u{feff}{text}{end}").encode_utf16().flat_map(u16::to_le_bytes)
                )),
                want
            );
        }
    }
}

#[test]
fn seconds_in_place_of_milliseconds_are_named() {
    for line in [
        r#"{__name__="m"} 1 1768309200"#,
        r#"{"metric":{"__name__":"m"},"values":[1],"timestamps":[1768309200]}"#,
    ] {
        assert!(plain(line).starts_with("skipped 1") && plain(line).contains("looks like seconds"), "{line}");
    }
}

#[test]
fn a_file_that_is_not_text_is_refused_until_its_encoding_is_named() {
    let named = |name: &str| FileOptions { encoding: Some(name.into()), ..FileOptions::default() };
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| Vec::from_iter("m{a=\"b\"} 1 0\n# EOF".encode_utf16().flat_map(bytes));
    for (body, line, encoding, value) in [
        (&b"# TYPE m gauge\nm{a=\"\xe9\"} 1 0\n# EOF"[..], 2, "latin1", "é"),
        (b"{__name__=\"m\", a=\"\xe8\"} 1 0", 1, "latin1", "è"),
        (b"time;a;m\n\n1970-01-01;Gr\xf6\xdfe;1", 3, "windows-1252", "Größe"),
        (b"time;a;m\n1970-01-01;\xce\xec\xf1\xea;1", 2, "cp1251", "Омск"),
        (&utf16(u16::to_le_bytes), 1, "utf-16le", "b"),
        (&utf16(u16::to_be_bytes), 1, "utf-16be", "b"),
    ] {
        assert_eq!(plain(body), format!("f, line {line}: this is not text in UTF-8. {ENCODING_ADVICE}"));
        assert_eq!(outcome(body, &named(encoding)), format!("m{{a=\"{value}\"}} 1 0\n"));
    }
    assert_eq!(
        outcome(b"time;a;m\n1970-01-01;\x81;1", &named("shift_jis")),
        format!("f, line 2: this is not text in Shift_JIS. {ENCODING_ADVICE}")
    );
    assert_eq!(outcome("\u{feff}time;a;m\n1970-01-01;é;1", &named("cp1251")), "m{a=\"é\"} 1 0\n");
}

#[test]
fn series_of_a_dump_that_differ_in_bytes_that_are_not_utf8_stay_apart() {
    let dump =
        ["\\xe8", "\\xe9", "\u{fffd}"].map(|a| format!("{{__name__=\"m\", a=\"{a}\"}} 1 0\n")).concat();
    let all = samples(dump.as_bytes(), usize::MAX).unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|sample| sample.0.value("a"))), ["\\xe8", "\\xe9", "\u{fffd}"]);
}

#[test]
fn a_dump_with_markers_histograms_and_a_cut() {
    let lines = ["NaN 10", "1 20", "NaN 30", "{count:1, sum:2, (1,2]:1} 40", "7 5"];
    let text = plain(lines.map(|rest| format!("{{A=\"\\t\", __name__=\"m\"}} {rest}")).join("\n"));
    assert!(text.replace("{A=\"\\t\"}", "").starts_with("m NaN 10\nm 1 20\nm stale 30\nskipped"), "{text}");
    assert!(text.contains("line 5: the file is cut off") && text.contains("native histogram"), "{text}");
}

#[test]
fn a_table_is_not_guessed_and_a_bad_cell_costs_only_itself() {
    for (text, want) in [
        ("time;m\n1970-01-01;1.234", "f, line 2: \"1.234\" is ambiguous. Set --csv.decimal"),
        ("time,m\n1970-01-01,\"1,234\"", "--csv.decimal"),
        ("time,m\n1970-01-01,1.234", "m 1.234 0"),
        ("time,m\n01/02/2026,1", "--csv.date-order"),
        ("time,m\n1.76723E+12,1", "with all its digits"),
        ("time,value\n1970-01-01,1", "--csv.metric"),
        ("when,m\n1970-01-01,1", "--csv.time"),
        ("time,m,m\n1970-01-01,1,2", "Rename"),
        ("time,m\n1970-01-01,1\ntime,n\n1970-01-02,1", "line 3: another table"),
        ("time,a,m\n1970-01-01,\"x,1\n1970-01-02,\"y\",1", "line 2: a quote is never closed"),
        (
            "time,a,b,c,m\n1970-01-01,\"x\ny\",007,10.100.100.100,1",
            "m{a=\"x\\ny\", b=\"007\", c=\"10.100.100.100\"} 1 0",
        ),
        ("time,m,n\n1970-01-01,1,2 kB\nTotal,1,2", "m 1 0\nskipped 3 samples"),
        ("time,m\n1970-01-01,1\n1970-01-02,1,5", "line 3: the row has 3 cells"),
        ("time,m\n1970-01-01,1\n1970-01-01,2", "m 2 0\nskipped 1 sample (another value"),
    ] {
        assert!(plain(text).contains(want), "{want}: {}", plain(text));
    }
    let csv = CsvOptions {
        time: Some("When".into()),
        metric: Some("m".into()),
        labels: vec!["code".into()],
        has_decimal_comma: Some(true),
        is_month_first: Some(true),
        is_local_time: false,
    };
    let text = outcome("when;code;a;b\n01/02/1970;200;1.234;", &FileOptions { encoding: None, csv });
    assert_eq!(text, "m{code=\"200\", column=\"a\"} 1234 86400000\n");
}

proptest! {
    #[test]
    fn any_order_and_any_memory_give_each_sample_once(
        lines in prop::collection::vec((0..4_u8, -30..30_i64, 0..3_i32), 0..400),
        memory_bytes in 0..20_000_usize,
    ) {
        let mut model = BTreeMap::<(i64, Labels, i64), i32>::new();
        let mut body = String::new();
        for (series, step, value) in lines {
            body += &format!("m{{s=\"{series}\"}} {value} {}\n", step * 600);
            let labels = Labels::from_pairs([("__name__", "m"), ("s", &series.to_string())]);
            let t = step * 600_000;
            let kept = model.entry((t.div_euclid(SLICE_MS), labels, t)).or_insert(value);
            *kept = value.max(*kept);
        }
        let want = Vec::from_iter(model.into_iter().map(|((_, labels, t), v)| (labels, t, f64::from(v).to_bits())));
        prop_assert_eq!(samples((body + "# EOF").as_bytes(), memory_bytes).unwrap(), want);
    }
}
