//! Sequences of several scrapes of one target.

use super::*;
use koios_model::format::float_f;
use koios_model::metadata::MetricMetadata;

fn state(job_lines: &str) -> ScrapeLoopState {
    let target = Labels::from_pairs([("instance", "i"), ("job", "j")]);
    ScrapeLoopState::new(target, IngestSettings::from_job(&crate::target::tests::job(job_lines)))
}

fn ingest(s: &mut ScrapeLoopState, t: i64, text: &str) -> (Vec<ScrapedSample>, ScrapeReport) {
    let mut out = Vec::new();
    let format =
        if text.ends_with("# EOF\n") { ExpositionFormat::OpenMetrics } else { ExpositionFormat::Text };
    let report = s.ingest(t, Ok(ScrapeBody { bytes: text.as_bytes(), format }), 0.25, &mut out);
    (out, report)
}

/// Scrapes `text` at `t`. Returns the samples without the report series, and the report.
fn scrape(s: &mut ScrapeLoopState, t: i64, text: &str) -> (Vec<String>, ScrapeReport) {
    let (out, report) = ingest(s, t, text);
    (show(s, &out, false), report)
}

fn show(s: &ScrapeLoopState, out: &[ScrapedSample], reports: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for o in out {
        let labels = s.labels_of(o.series);
        let name = labels.metric_name();
        if !reports && (name == "up" || name.starts_with("scrape_")) {
            continue;
        }
        let labels = labels.without(&["job", "instance"]).to_string();
        lines.push(format!("{labels} {} @{}", float_f(o.v), o.t));
    }
    lines
}

#[test]
fn report_series_carry_target_labels() {
    let mut s = state("extra_scrape_metrics: true\nsample_limit: 7\nscrape_interval: 10s");
    let (out, _) = ingest(&mut s, 1000, "a 1\nb 2\n");
    let all: Vec<String> =
        out[2..].iter().map(|o| format!("{} {}", s.labels_of(o.series), float_f(o.v))).collect();
    let l = "{instance=\"i\", job=\"j\"}";
    let want = [
        format!("up{l} 1"),
        format!("scrape_duration_seconds{l} 0.25"),
        format!("scrape_samples_scraped{l} 2"),
        format!("scrape_samples_post_metric_relabeling{l} 2"),
        format!("scrape_series_added{l} 2"),
        format!("scrape_timeout_seconds{l} 10"),
        format!("scrape_sample_limit{l} 7"),
        format!("scrape_body_size_bytes{l} 8"),
    ];
    assert_eq!(all, want);
}

#[test]
fn a_series_that_returns_is_added_again() {
    let mut s = state("");
    assert_eq!(scrape(&mut s, 1, "a 1\nb 2\n").0, ["a 1 @1", "b 2 @1"]);
    assert_eq!(scrape(&mut s, 2, "b 3\n").0, ["b 3 @2"]);
    assert_eq!(scrape(&mut s, 3, "b 4\n").0, ["b 4 @3"]);
    let (samples, report) = scrape(&mut s, 4, "a 5\nb 5\n");
    assert_eq!(samples, ["a 5 @4", "b 5 @4"]);
    assert_eq!(report.series_added, 1);
}

#[test]
fn failed_scrape_rolls_back() {
    let mut s = state("");
    scrape(&mut s, 1, "a 1\nb 2\n");
    let (samples, report) = scrape(&mut s, 2, "a 1\nc 7\nnot a metric\n");
    assert!(samples.is_empty());
    assert_eq!(report.error.as_deref(), Some("line 3, column 5: \"a\" is not a number"));
    assert_eq!((report.up, report.scraped, report.post_relabel, report.series_added), (false, 2, 2, 1));
    // After recovery the series are back, and `c` never existed.
    let failed = ScrapeFailure::of_fetch("connection refused".into(), false);
    let mut out = Vec::new();
    let report = s.ingest(3, Err(failed), 0.0, &mut out);
    assert_eq!(show(&s, &out, true)[0], "up 0 @3");
    assert_eq!((out.len(), report.scraped), (5, 0));
    assert_eq!(scrape(&mut s, 4, "a 1\nb 2\n").0, ["a 1 @4", "b 2 @4"]);
    assert_eq!(scrape(&mut s, 5, "a 1\nb 2\n").1.series_added, 0);
}

#[test]
fn body_size_of_failures() {
    let mut s = state("extra_scrape_metrics: true");
    for (too_big, want) in [(true, "scrape_body_size_bytes -1 @1"), (false, "scrape_body_size_bytes 0 @1")] {
        let mut out = Vec::new();
        s.ingest(1, Err(ScrapeFailure::of_fetch("x".into(), too_big)), 0.0, &mut out);
        assert_eq!(show(&s, &out, true).last().unwrap(), want);
    }
}

#[test]
fn order_does_not_matter() {
    let mut s = state("");
    scrape(&mut s, 1, "a 1\nb 2\nc 3\nd 4\n");
    assert_eq!(
        scrape(&mut s, 2, "d 1\na 2\nnew 9\nb 3\nc 4\n").0,
        ["d 1 @2", "a 2 @2", "new 9 @2", "b 3 @2", "c 4 @2"]
    );
    let (samples, report) = scrape(&mut s, 3, "c 1\nb 1\na 1\n");
    assert_eq!(samples, ["c 1 @3", "b 1 @3", "a 1 @3"]);
    assert_eq!(report.series_added, 0);
}

#[test]
fn explicit_timestamps() {
    let mut s = state("");
    assert_eq!(scrape(&mut s, 10, "a 1 5\nb 1\n").0, ["a 1 @5", "b 1 @10"]);
    let mut s = state("honor_timestamps: false");
    assert_eq!(scrape(&mut s, 10, "a 1 5\n").0, ["a 1 @10"]);
    // A series at two timestamps is two samples; without timestamps the second one is a duplicate.
    let mut s = state("");
    assert_eq!(scrape(&mut s, 10, "a 1 5\na 2 6\n").0, ["a 1 @5", "a 2 @6"]);
    let (samples, report) = scrape(&mut s, 20, "a 1\na 2\n");
    assert_eq!((samples, report.duplicates), (vec!["a 1 @20".to_owned()], 1));
}

#[test]
fn two_rows_of_one_series() {
    let mut s = state("metric_relabel_configs: [{regex: x, action: labeldrop}]");
    let (samples, report) = scrape(&mut s, 1, "a{x=\"1\"} 1\na{x=\"2\"} 2\n");
    assert_eq!((samples, report.duplicates), (vec!["a 1 @1".to_owned()], 1));
    // If one of the two rows is gone, the series continues.
    assert_eq!(scrape(&mut s, 2, "a{x=\"2\"} 2\n").0, ["a 2 @2"]);
}

#[test]
fn label_conflicts() {
    for (job, series, want) in [
        (
            "",
            r#"a{job="x",exported_job="y",instance="z"}"#,
            r#"a{exported_exported_job="x", exported_instance="z", exported_job="y", instance="i", job="j"}"#,
        ),
        ("honor_labels: true", r#"a{job="x"}"#, r#"a{instance="i", job="x"}"#),
        ("honor_labels: true", r#"a{instance=""}"#, r#"a{job="j"}"#),
        ("honor_labels: true", r#"a{d=""}"#, r#"a{instance="i", job="j"}"#),
    ] {
        let mut s = state(job);
        let (out, _) = ingest(&mut s, 1, &format!("{series} 1\n"));
        assert_eq!(s.labels_of(out[0].series).to_string(), want);
    }
}

#[test]
fn a_converted_histogram_does_not_shift_the_line_that_ends_it() {
    let mut s = state("convert_classic_histograms_to_nhcb: true\nalways_scrape_classic_histograms: true");
    let page = |t: i64| format!("# TYPE h histogram\nh_count 1 5\nh_sum 2 {t}\n# TYPE g gauge\ng 3\n");
    scrape(&mut s, 10, &page(5));
    assert_eq!(scrape(&mut s, 20, &page(6)).0, ["h_count 1 @5", "h_sum 2 @6", "h 0 @5", "g 3 @20"]);
}

#[test]
fn a_histogram_that_cannot_be_converted_is_counted() {
    let page = "# TYPE h histogram\nh_bucket{le=\"1\"} 3\nh_count 2\nh_count{a=\"b\"} 1\n\
                h_bucket{a=\"c\",le=\"1\"} 1\nh_bucket{a=\"c\",le=\"NaN\"} 1\n";
    let (_, report) = ingest(&mut state("convert_classic_histograms_to_nhcb: true"), 1, page);
    assert_eq!((report.up, report.scraped, report.inconsistent), (true, 1, 2));
}

#[test]
fn a_repeated_label_fails_a_scrape_also_in_a_histogram_that_cannot_be_converted() {
    for labels in [r#"a="1",a="2""#, r#"a="1",a="""#, r#"le="1",le="""#, r#"__name__="""#, r#"__name__="x""#]
    {
        let page = format!("# TYPE h histogram\nh_sum{{{labels}}} 1\n");
        let (_, report) = ingest(&mut state("convert_classic_histograms_to_nhcb: true"), 1, &page);
        assert!(report.error.unwrap().contains("not unique"));
    }
}

/// The times of the new exemplars in a page, whose series then have references.
fn exemplar_times(s: &mut ScrapeLoopState, page: &str, are_stored: bool) -> Vec<i64> {
    for sample in ingest(s, 1, page).0 {
        s.set_reference(sample.series, &s.labels_of(sample.series), Some(sample.series.0.into()));
    }
    let times = s.exemplars().iter().map(|(_, exemplar, _)| exemplar.t / 1000).collect();
    if are_stored {
        s.set_exemplars_stored();
    }
    times
}

#[test]
fn the_exemplars_of_a_histogram_are_new_until_they_are_stored() {
    let s = &mut state("convert_classic_histograms_to_nhcb: true");
    let line = |(le, t)| format!("h_bucket{{le=\"{le}\"}} 1 # {{id=\"{t}\"}} {le} {t}\n");
    let page = |times: [i64; 3]| {
        format!("# TYPE h histogram\n{}# EOF\n", String::from_iter((1..).zip(times).map(line)))
    };
    for are_stored in [true, false, true] {
        assert_eq!(exemplar_times(s, &page([9, 7, 8]), are_stored), [9, 7, 8]);
    }
    assert_eq!(exemplar_times(s, &page([11, 7, 10]), true), [11, 10]);
    assert!(exemplar_times(s, &page([11, 7, 10]), true).is_empty());
}

#[test]
fn repeated_exemplars_leave_room_for_those_at_the_end_of_a_page() {
    let page = String::from_iter((0..10_002).map(|n| format!("a{n} 1 # {{id=\"x\"}} 1 5\n"))) + "# EOF\n";
    let s = &mut state("");
    assert_eq!([(); 4].map(|()| exemplar_times(s, &page, true).len()), [10_000, 10_000, 2, 0]);
}

#[test]
fn limits_fail_the_scrape_and_say_why() {
    for (job, body, cause, post) in [
        ("sample_limit: 2", "a 1\nb 1\nc 1\nd 1\n", "sample limit exceeded", 4),
        (
            "label_limit: 3",
            "a{x=\"1\"} 1\n",
            "label_limit exceeded (metric: a, number of labels: 4, limit: 3)",
            0,
        ),
        (
            "label_name_length_limit: 8",
            "a{toolonglong=\"1\"} 1\n",
            "label_name_length_limit exceeded (metric: a, label name: toolonglong, length: 11, limit: 8)",
            0,
        ),
        (
            "label_value_length_limit: 3",
            "a{x=\"1234\"} 1\n",
            "label_value_length_limit exceeded (metric: a, label name: \"x\", value: \"1234\", length: 4, limit: 3)",
            0,
        ),
        (
            "metric_relabel_configs: [{target_label: __name__, replacement: ''}]",
            "a 1\n",
            "missing metric name (__name__ label)",
            0,
        ),
        (
            "metric_name_validation_scheme: legacy",
            "{\"a.b\"} 1\n",
            "invalid metric name or label names: {__name__=\"a.b\", instance=\"i\", job=\"j\"}",
            0,
        ),
        (
            "",
            "a{\"\"=\"1\"} 1\n",
            "invalid metric name or label names: a{\"\"=\"1\", instance=\"i\", job=\"j\"}",
            0,
        ),
        ("", "a{x=\"1\",x=\"2\"} 1\n", "label name \"x\" is not unique: invalid sample", 0),
    ] {
        let mut s = state(job);
        let (samples, report) = scrape(&mut s, 1, body);
        assert_eq!(
            (samples.len(), report.error.as_deref(), report.post_relabel),
            (0, Some(cause), post),
            "{job}"
        );
        let limit = [("sample_", ScrapeLimit::Samples), ("label_", ScrapeLimit::Labels)]
            .into_iter()
            .find(|(key, _)| job.starts_with(key));
        assert_eq!(report.limit, limit.map(|(_, limit)| limit), "{job}");
    }
    let mut s = state(
        "sample_limit: 2\nmetric_relabel_configs: [{source_labels: [__name__], regex: b, action: drop}]",
    );
    let (samples, report) = scrape(&mut s, 1, "a 1\nb 1\nc 1\n");
    assert_eq!((samples.len(), report.up, report.scraped, report.post_relabel), (2, true, 3, 2));
}

#[test]
fn the_cache_does_not_grow_by_refused_samples() {
    let mut s = state("sample_limit: 10");
    for round in 0..50 {
        let body: String = (0..500).map(|i| format!("a{{x=\"{round}-{i}\"}} 1\n")).collect();
        let (_, report) = scrape(&mut s, round, &body);
        assert_eq!((report.scraped, report.post_relabel), (500, 500));
    }
    assert!(s.cached() <= 1100, "{} rows", s.cached());
    // Series that change in every successful scrape leave nothing behind either.
    let mut s = state("");
    for round in 0..20 {
        let body: String = (0..100).map(|i| format!("a{{x=\"{round}-{i}\"}} 1\n")).collect();
        scrape(&mut s, round, &body);
    }
    assert!(s.cached() <= 200, "{} rows", s.cached());
}

#[test]
fn references_survive_and_an_index_that_is_used_again_gets_none_of_its_former_series() {
    let mut s = state("");
    let (first, _) = ingest(&mut s, 1, "a 1\nb 1\n");
    let (a, labels) = (first[0].series, s.labels_of(first[0].series));
    for (i, o) in first.iter().enumerate() {
        assert_eq!(s.reference(o.series), None);
        s.set_reference(o.series, &s.labels_of(o.series), Some(100 + i as u64));
    }
    assert_eq!(s.labels_with_reference(a, 100), Some(labels.clone()));
    let (out, _) = ingest(&mut s, 2, "b 1\n");
    assert_eq!(
        out.iter().map(|o| s.reference(o.series).unwrap()).collect::<Vec<_>>(),
        [101, 102, 103, 104, 105, 106]
    );
    assert_eq!(ingest(&mut s, 3, "c 1\n").0[0].series, a);
    s.set_reference(a, &labels, Some(100));
    assert_eq!((s.reference(a), s.labels_with_reference(a, 100)), (None, None));
}

#[test]
fn new_relabelling_applies_to_known_series() {
    let mut s = state("");
    scrape(&mut s, 1, "a 1\nb 1\n");
    let dropping = state("metric_relabel_configs: [{source_labels: [__name__], regex: a, action: drop}]");
    s.reconfigure(dropping.settings().clone().into());
    assert_eq!(scrape(&mut s, 2, "a 1\nb 1\n").0, ["b 1 @2"]);
    s.reconfigure(state("").settings().clone().into());
    assert_eq!(scrape(&mut s, 4, "a 1\nb 1\n").0, ["a 1 @4", "b 1 @4"]);
}

#[test]
fn metadata_and_exemplars() {
    let mut s = state("");
    let body = "# HELP a_seconds words\n# TYPE a_seconds counter\n# UNIT a_seconds seconds\na_seconds_total 1 # {id=\"7\"} 0.5 3\n# EOF\n";
    let (out, _) = ingest(&mut s, 1, body);
    let families = s.families.clone();
    let family = |name| {
        let show = |(_, f): (_, &MetricMetadata)| format!("{} {} {}", f.kind.as_str(), f.help, f.unit);
        families.lock().select(Some(name)).map(show).collect::<String>()
    };
    assert_eq!(family("a_seconds"), "counter words seconds");
    let want = Exemplar { labels: Labels::from_pairs([("id", "7")]), t: 3000, v: 0.5 };
    assert_eq!(s.exemplars(), [(out[0].series, want, true)]);
    // Changed metadata is updated, and unchanged metadata keeps its family from being removed.
    for t in 2..30 {
        scrape(&mut s, t, "# HELP b one\n# TYPE b gauge\n# HELP c same\n");
    }
    scrape(&mut s, 30, "# HELP b two\n# TYPE b counter\n# HELP c same\n");
    assert_eq!(["b", "a_seconds", "c"].map(family), ["counter two ", "", "unknown same "]);
    assert_eq!(families.lock().len(), 2);
    for t in 31..55 {
        scrape(&mut s, t, "");
    }
    assert!(families.lock().is_empty());
}

#[test]
fn of_a_refused_metric_few_new_series_are_offered_again() {
    let (mut s, ids) = (state(""), String::from_iter((0..5000).map(|id| format!("a{{id=\"{id}\"}} 1\n"))));
    s.limit_new_series(3000);
    let (out, report) = ingest(&mut s, 1000, &ids);
    assert_eq!((report.up, report.post_relabel, out.len(), s.skipped().unwrap().0), (true, 5000, 3005, 2000));
    out[10..3000].iter().for_each(|sample| s.forget(sample.series, &s.labels_of(sample.series)));
    let (lines, _) = scrape(&mut s, 2000, &format!("{ids}b 2\n"));
    assert_eq!((lines.len(), lines[1010].as_str(), s.cached()), (1011, "b 2 @2000", 1011));
    assert_eq!(scrape(&mut s, 3000, &ids).0.len(), 4010, "all were taken this time");
}

#[test]
fn type_and_unit_become_labels_with_the_feature() {
    let job = ScrapeConfig { type_and_unit_labels: true, ..crate::target::tests::job("") };
    let mut s = ScrapeLoopState::new(Labels::empty(), IngestSettings::from_job(&job));
    let page = "# TYPE a_bytes counter\n# UNIT a_bytes bytes\na_bytes_total 1\n# TYPE a_bytes_free gauge\na_bytes_free 2\n# EOF\n";
    let (out, _) = ingest(&mut s, 1, page);
    s.set_reference(out[0].series, &s.labels_of(out[0].series), Some(1));
    let want = [
        "a_bytes_total{__type__=\"counter\", __unit__=\"bytes\"} 1 @2",
        "a_bytes_free{__type__=\"gauge\"} 2 @2",
    ];
    assert_eq!(scrape(&mut s, 2, page).0, want);
}
