//! What the reader of OpenMetrics takes and refuses, and that the order of lines does not matter.

use std::collections::BTreeMap;

use koios_model::SampleColumns;
use proptest::prelude::*;

use super::*;

const NOW: i64 = 2_400_000_000_000;

fn selected(body: &[u8], selection: &Selection, memory_bytes: usize) -> Result<Vec<(Labels, i64, u64)>> {
    let mut reader = TextReader::new(selection, WriteLimits::default(), NOW, memory_bytes);
    reader.read(Lines::open("f", body, LINE_BYTES_MAX)?, |_| {})?;
    let (mut sorted, mut all) = (reader.finish()?.sorter.finish()?, Vec::new());
    while let Some(series) = sorted.next()? {
        let mut columns = SampleColumns::default();
        series.chunks.iter().for_each(|chunk| chunk.read(i64::MIN, i64::MAX, &mut columns).unwrap());
        all.extend(columns.iter().map(|s| (series.labels.clone(), s.t, s.v.to_bits())));
    }
    Ok(all)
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
    let long = format!("m{{a=\"{}\"}} 1 1", "v".repeat(20_000));
    for (line, want) in [
        ("m 1", "expected a value and a timestamp"),
        ("m 1 # {a=\"b\"} 1 2", "expected a value and a timestamp"),
        ("m 1,5 1", "\"1,5\" is not a number"),
        ("m 1e999 1", "is not a number"),
        ("m 1 2024-01-01", "is not a timestamp in seconds"),
        ("m 1 NaN", "is not a timestamp in seconds"),
        ("m 1 1 1", "is not expected after the timestamp"),
        ("m 1 1700000000000", "Write timestamps in seconds"),
        ("m 1 2400000601", "10 minutes in the future"),
        ("m 1 -1e12", "before the year 1"),
        ("m{a=\"b} 1 1", "a quote is never closed"),
        ("m{a=\"b\" 1 1", "a brace is never closed"),
        ("m{a=\"b\",a=\"c\"} 1 1", "not unique"),
        ("{a=\"b\"} 1 1", "no metric name"),
        ("m-n 1 1", "text after the series"),
        (&many, "thousands of labels"),
        (&long, "values of 16384 bytes"),
    ] {
        let why = samples(format!("m 1 1\n{line}\n# EOF\n").as_bytes(), usize::MAX).unwrap_err().to_string();
        assert!(why.starts_with("f, line 2: ") && why.contains(want) && why.len() < 500, "{want}: {why}");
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
