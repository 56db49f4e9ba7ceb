//! Series that live for a part of the range: the results are those of instant queries, and only their own steps count as samples.

use koios_model::stale_nan;
use xxhash_rust::xxh64::xxh64;

use super::*;

const LEAVES: [&str; 12] = [
    "foo",
    "foo offset -3m",
    "foo @ 4500",
    "foo smoothed",
    "rate(foo[2m])",
    "rate(foo[1m] smoothed)",
    "avg_over_time(foo[2m] offset 1m)",
    "stddev_over_time(foo[2m])",
    "timestamp(foo)",
    "testhistogram",
    "rate(testhistogram[2m])",
    "max_over_time(foo[3m:20s])",
];

const FORMS: [&str; 32] = [
    "$ * time() > time() * 20",
    "time() - $",
    "sum($)",
    "sum by (le) ($)",
    "avg by (job) ($)",
    "min by (le) ($)",
    "count by (le) ($)",
    "stdvar by (le) ($)",
    "quantile by (job) (time() / 9000, $)",
    "count_values(\"v\", round($, 50))",
    "topk(2, $)",
    "bottomk by (le) (1, $)",
    "limitk by (job) (1, $)",
    "$ / bar",
    "$ > bar",
    "$ - fill (1) bar",
    "$ - on (le) fill_right (1) max by (le) (bar)",
    "$ * on (le) max by (le) (bar)",
    "$ * on (le) group_left (i) topk by (le) (1, bar)",
    "sum by (job) (max by (le) (bar) - on (le) group_right () $)",
    "$ and on (le) bar",
    "$ unless on (le) bar",
    "$ or bar",
    "sum by (le) ($) or sum by (le) (bar)",
    "absent($)",
    "vector(scalar($))",
    "sort($)",
    "histogram_quantile(0.5, $)",
    "histogram_quantile(0.5, sum by (le, job) ($))",
    "histogram_quantiles(sum by (le) ($), \"q\", 0.5, 0.9)",
    "label_replace(topk by (job) (1, $), \"i\", \"\", \"\", \"\")",
    "info($, {__name__=\"bar\", i=\"1\"})",
];

/// Each series of `store` for up to a quarter of an hour, at irregular times. Half of the floats end with a marker.
fn short_lived(seed: u64) -> Vec<Arc<MemorySeries>> {
    let shorten = |series: &Arc<MemorySeries>| {
        let random = |n: usize| xxh64(&n.to_le_bytes(), seed ^ series.labels.hash64()) as usize;
        let (first, mut columns) = (200 + random(0) % 170, SampleColumns::default());
        for at in first..=first + random(1) % 60 {
            columns.push_from(&series.columns, at);
            columns.times[at - first] -= (random(at) % 9 * 1000) as i64;
        }
        if random(2) % 2 == 0 && columns.histograms.is_none() {
            columns.push(columns.times[columns.len() - 1] + 15_000, stale_nan());
        }
        Arc::new(MemorySeries { labels: series.labels.clone(), columns })
    };
    store().iter().map(shorten).collect()
}

/// The number of series in the result, unless the query fails.
fn compare(store: &[Arc<MemorySeries>], query: &str, options: &EngineOptions) -> Option<usize> {
    let (expr, step) = (parse(query).unwrap(), 50_000);
    let range = QueryParams { options: options.clone(), ..QueryParams::range(START, END, step) };
    let (whole, mut instants) = (run(store, &expr, &range), BTreeMap::<_, BTreeMap<_, _>>::new());
    for t in (START..=END).step_by(step as usize) {
        let Ok(one) = run(store, &expr, &QueryParams { options: options.clone(), ..QueryParams::instant(t) })
        else {
            assert!(whole.is_err(), "{query} fails only at {t}");
            return None;
        };
        one.into_iter().for_each(|(labels, points)| instants.entry(labels).or_default().extend(points));
    }
    assert_eq!(whole.as_ref(), Ok(&instants), "{query}");
    let pushed = run_as(store, &expr, &range, |plan, inputs| in_parts(plan, inputs, 3, &AtomicUsize::new(0)));
    assert_eq!(pushed.0, whole, "pushed down: {query}");
    Some(instants.len())
}

#[test]
fn ranges_are_their_instants_also_when_pushed_down() {
    let stores = [1, 2, 3].map(short_lived);
    for form in FORMS {
        let mut series = 0;
        for (n, store) in stores.iter().enumerate() {
            let options = EngineOptions { delayed_name_removal: n == 0, ..EngineOptions::all() };
            series += LEAVES
                .iter()
                .filter_map(|leaf| compare(store, &form.replace('$', leaf), &options))
                .sum::<usize>();
        }
        assert!(series > 0, "{form}");
    }
}

/// 300 jobs, one after the other. Each has a sample at 10 of 3,000 steps.
fn jobs() -> Vec<Arc<MemorySeries>> {
    let job = |n: i64| {
        let mut columns = SampleColumns::default();
        (0..=10).for_each(|k| columns.push((10 * n + k) * 1000, if k < 10 { n as f64 } else { stale_nan() }));
        let labels = [
            ("__name__", "foo".to_owned()),
            ("pod", n.to_string()),
            ("pair", (n % 150).to_string()),
            ("le", "+Inf".to_owned()),
        ];
        Arc::new(MemorySeries { labels: Labels::from_pairs(labels), columns })
    };
    (0..300).map(job).collect()
}

#[test]
fn steps_before_and_after_a_series_are_no_samples_but_those_between_two_are() {
    let (store, mut params) = (jobs(), QueryParams::range(0, 2_999_000, 1000));
    (params.lookback_ms, params.limits.samples_max) = (2000, 60_000);
    let points = |query: &str| {
        let expr = parse(query).unwrap();
        let pushed =
            run_as(&store, &expr, &params, |plan, inputs| in_parts(plan, inputs, 3, &AtomicUsize::new(0))).0;
        assert_eq!(pushed, run(&store, &expr, &params), "{query}");
        pushed.map(|all| all.values().map(BTreeMap::len).sum::<usize>())
    };
    for query in [
        "sum by (pod) (foo) * on (pod) group_left (pair) topk by (pod) (1, foo)",
        "foo >= foo or foo",
        "topk(1, foo)",
        "quantile(0.5, foo)",
        "count_values(\"v\", foo)",
        "histogram_quantile(0.5, foo)",
    ] {
        assert_eq!(points(query), Ok(3000), "{query}");
    }
    for query in
        ["sum by (pair) (foo)", "foo + on (pair) foo", "label_replace(foo, \"pod\", \"\", \"\", \"\")"]
    {
        assert_eq!(points(query), Err(EvalError::TooManySamples.to_string()), "{query}");
    }
}

#[test]
fn a_long_subquery_finds_a_short_series() {
    // Each series has more steps than those whose windows are found at a time, and begins after the first.
    let expr = parse("count_over_time(last_over_time(foo{pod=~\"[56]\"}[20s])[100s:1ms])").unwrap();
    let found = run(&jobs(), &expr, &QueryParams::instant(100_000)).unwrap();
    let want = bits(&SampleValue::Float(29_000.0));
    assert_eq!(Vec::from_iter(found.values().flat_map(BTreeMap::values)), [&want; 2]);
}
