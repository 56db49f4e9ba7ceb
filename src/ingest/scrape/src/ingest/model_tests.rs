//! The scrape cache against a model without any cache, over seeded sequences of scrapes.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::parse::labels_of_series;

const JOBS: [&str; 6] = [
    "",
    "honor_labels: true",
    "track_timestamps_staleness: true\nextra_scrape_metrics: true",
    "sample_limit: 25",
    "metric_relabel_configs: [{regex: pod, action: labeldrop}]",
    "metric_relabel_configs: [{source_labels: [le], regex: '1.*', action: drop}, {target_label: x, replacement: y}]",
];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 += 1;
        (xxh3_64(&self.0.to_le_bytes()) % bound as u64) as usize
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }

    /// Series that are prefixes of each other, share pieces, and are written in several ways.
    fn series(&mut self) -> String {
        let name = self.pick(&["a", "ab", "a_b", "b", "up"]);
        let labels = [
            self.pick(&["", r#"pod="p","#, r#"pod="pp","#, r#"pod="p,le=\"1\"","#, r#"pod="{","#]),
            self.pick(&["", "", r#"job="x","#, r#"job="","#]),
            self.pick(&["", r#"le="1""#, r#"le="1.0""#, r#"le="2""#]),
        ];
        match (labels.concat(), self.below(4)) {
            (labels, 0) => format!("{{\"{name}\",{labels}}}"),
            (labels, 1..=2) if labels.is_empty() => name.to_owned(),
            (labels, _) => format!("{name}{{{labels}}}"),
        }
    }

    /// Changes a page as targets do: mostly not at all, or a little.
    fn change(&mut self, page: &mut Vec<String>) {
        for _ in 0..[0, 0, 1, 3, 30][self.below(5)] {
            let at = self.below(page.len() + 1);
            match self.below(5) {
                0 | 1 if at < page.len() => drop(page.remove(at)),
                2 => page.rotate_left(at),
                _ if page.len() < 40 => page.insert(at, self.series()),
                _ => page.truncate(at),
            }
        }
    }
}

/// Labels, timestamp and value.
type Stored = (Labels, i64, u64);

/// The labels of a line, with `LabelsBuilder`.
fn plain_labels(sample: &ParsedSample<'_>, settings: &IngestSettings) -> Option<Labels> {
    let mut labels =
        LabelsBuilder::from_labels(&labels_of_series(sample.series, sample.kind).unwrap().build());
    let exposed_job = labels.get("job").to_owned();
    if !settings.honor_labels {
        labels.set("exported_job", &exposed_job).set("job", "j");
    } else if !String::from_utf8_lossy(sample.series).contains("job=") {
        labels.set("job", "j");
    }
    koios_config::relabel::process_builder(&mut labels, &settings.metric_relabel).then(|| labels.build())
}

/// What a scrape stores besides the report series.
fn plain_scrape(body: ScrapeBody<'_>, t: i64, settings: &IngestSettings) -> Vec<Stored> {
    let (mut stored, mut seen, mut count) = (Vec::new(), BTreeSet::new(), 0);
    let parsed = parse::parse(body.format, body.bytes, settings.histograms, &mut |s: ParsedSample<'_>| {
        let Some(labels) = plain_labels(&s, settings) else { return };
        count += 1;
        if seen.insert(labels.clone()) || s.timestamp_ms.is_some() {
            stored.push((labels, s.timestamp_ms.unwrap_or(t), s.value as u64));
        }
    });
    if parsed.is_err() || (1..count).contains(&settings.limits.samples) {
        stored.clear();
    }
    stored
}

/// The samples of an output. Like a storage, it gives references to most series and forgets a few.
fn store(
    state: &mut ScrapeLoopState,
    out: &[ScrapedSample],
    known: &mut Vec<Labels>,
    random: &mut Random,
) -> Vec<Stored> {
    let mut stored = Vec::new();
    for sample in out {
        let labels = state.labels_of(sample.series);
        if let Some(reference) = state.reference(sample.series) {
            assert_eq!(known[reference as usize], labels, "a reference leads to another series");
        }
        known.push(labels.clone());
        state.set_reference(sample.series, &labels, (random.below(10) > 0).then_some(known.len() as u64 - 1));
        stored.push((labels, sample.t, sample.v as u64));
    }
    stored
}

#[test]
fn the_cache_changes_no_sample() {
    let jobs = JOBS.map(|lines| IngestSettings::from_job(&crate::target::tests::job(lines)));
    for seed in 0..100 {
        let mut random = Random(seed << 32);
        let mut settings = &jobs[random.below(jobs.len())];
        let mut state = ScrapeLoopState::new(Labels::from_pairs([("job", "j")]), settings.clone());
        let (mut page, mut known) = (Vec::new(), Vec::new());
        let head = random.pick(&["", "# TYPE a histogram\n"]);
        for t in 0..80 {
            if random.below(10) == 0 {
                settings = &jobs[random.below(jobs.len())];
                state.reconfigure(settings.clone());
            }
            random.change(&mut page);
            let line =
                |(i, series)| format!("{series} {i}{}\n", if random.below(20) == 0 { " 7" } else { "" });
            let lines: String = page.iter().enumerate().map(line).collect();
            let text = format!("{head}{lines}{}# EOF\n", if random.below(8) == 0 { "broken\n" } else { "" });
            let format = [ExpositionFormat::Text, ExpositionFormat::OpenMetrics][random.below(2)];
            let (body, mut out) = (ScrapeBody { bytes: text.as_bytes(), format }, Vec::new());
            state.ingest(t, Ok(body), 0.0, &mut out);
            let report = out.split_off(out.len() - settings.report_count());
            let stored = store(&mut state, &out, &mut known, &mut random);
            assert_eq!(stored, plain_scrape(body, t, settings), "seed {seed}, scrape {t}:\n{text}");
            let report = store(&mut state, &report, &mut known, &mut random);
            assert!(
                report.iter().zip(REPORT_SERIES).all(|((labels, ..), name)| labels.metric_name() == name)
            );
        }
    }
}

#[test]
fn stored_series_keep_no_labels_and_ended_ones_keep_nothing() {
    let mut state =
        ScrapeLoopState::new(Labels::empty(), IngestSettings::from_job(&crate::target::tests::job("")));
    for t in 0..20 {
        let text: String = (0..50).map(|i| format!("a{{i=\"{}\"}} 1\n", i + 10 * t)).collect();
        let mut out = Vec::new();
        state.ingest(
            t,
            Ok(ScrapeBody { bytes: text.as_bytes(), format: ExpositionFormat::Text }),
            0.0,
            &mut out,
        );
        for sample in out {
            state.set_reference(sample.series, &state.labels_of(sample.series), Some(0));
        }
        let ended = if t == 0 { 0 } else { 10 };
        assert_eq!(state.cache.slot_counts(), (50 + ended + BASIC_REPORT_SERIES, BASIC_REPORT_SERIES));
    }
}
