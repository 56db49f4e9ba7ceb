//! Nested expressions give the same with few labels, without order and on three nodes as with all labels in order.

use super::*;

const PER_SERIES: [&str; 14] = [
    "($)",
    "-($)",
    "($) * 8",
    "2 < ($)",
    "($) == bool 1",
    "time() - timestamp($)",
    "start_timestamp($)",
    "clamp_max($, 2)",
    "histogram_sum($)",
    "max_over_time(($)[1m:20s])",
    "last_over_time(($)[10s:25s] offset 5s)",
    "quantile_over_time(0.5, ($)[1m:20s] @ 200)",
    "($) > scalar(avg(one))",
    "round($, time())",
];

const OTHERS: [&str; 30] = [
    "sum($)",
    "sum by (ns, pod) ($)",
    "avg without (id) ($)",
    "count by (__name__) ($)",
    "group by (Zone, ns) ($)",
    "max by (pod) ($)",
    "min($)",
    "stddev by (ns) ($)",
    "quantile by (ns) (0.3, $)",
    "count_values by (ns) ('pod', $)",
    "topk(3, $)",
    "bottomk by (ns) (2, $)",
    "topk(time() % 3, $)",
    "topk(scalar(count($)) % 4, one)",
    "limitk(2, $)",
    "limit_ratio(0.5, $)",
    "sort($)",
    "absent($)",
    "absent_over_time(($)[30s:10s])",
    "vector(scalar($))",
    "label_replace($, 'ns', 'a', 'pod', 'p[0-3]')",
    "info($)",
    "sum by (ns) (($) * on (pod) group_left () one)",
    "avg by (node) (one > on (pod) group_right (node) ($))",
    "one / on (pod) ($)",
    "($) - ignoring (node) one",
    "($) + on (pod) fill (1) max by (pod) (one)",
    "one unless on (pod) ($)",
    "($) and on (ns) one > 1",
    "($) or one",
];

#[test]
fn nested_expressions_give_the_same_in_every_way() {
    let (count, mut results, mut parts) = (Arc::new(AtomicUsize::new(0)), 0, 0);
    for seed in 0..100 {
        let n = &mut Numbers(seed << 32);
        let store = store(n, 9);
        for _ in 0..50 {
            let mut query =
                n.pick(&["{MANY}", "{MANY}", "rate({MANY}[1m])", "{MANY} @ 100", "{id='1'}"]).to_owned();
            for level in 0..1 + n.below(5) {
                let forms = if n.below(3 + level) < 2 { &PER_SERIES[..] } else { &OTHERS };
                query = n.pick(forms).replace('$', &query);
            }
            let params = params(n);
            // The planner does not know that a regular expression selects one metric.
            let [short, general] =
                ["= ", "=~"].map(|is| plan(&query.replace("MANY", &format!("__name__{is}'many'")), &params));
            let (want, case) = (shown(listed(&store, &general)), format!("{query}, seed {seed}, {params:?}"));
            assert_eq!(pruned(&store, &short, &count), want, "{case}");
            let pushed = pushed_down(&store, &short, &count);
            let is_evaluated_again = pushed.starts_with("Err(Source") && want.starts_with("Err");
            assert!(pushed == want || is_evaluated_again, "{case}:\n{pushed}\n{want}");
            results += usize::from(want.contains("labels"));
            parts += short.pushdown_parts().len();
        }
    }
    assert!(results > 2500 && parts > 5000, "{results} results, {parts} parts");
}

#[test]
fn parts_are_found_anywhere_in_a_query() {
    for (query, want) in [
        ("max_over_time(sum(rate(a[5m]))[10m:1m])", "19 partial"),
        ("sum(max_over_time(rate(a[5m])[10m:1m]))", "10 partial"),
        ("a > 2 * scalar(avg(b))", "10 rows, 10 partial"),
        ("sum(a @ 60) / count(time() - timestamp(b) > 1)", "1 partial, 10 partial"),
        ("sum(histogram_count(rate(a[5m])))", "10 partial"),
        ("absent(a) or histogram_quantile(0.9, rate(b[5m]))", "10 rows, 10 rows"),
        ("info(topk by (x) (1, a))", "10 partial"),
        ("timestamp({x='a'})", ""),
    ] {
        let parts = plan(query, &QueryParams::range(0, 540_000, 60_000)).pushdown_parts();
        let texts = parts
            .iter()
            .map(|part| format!("{} {}", part.steps, if part.partial { "partial" } else { "rows" }));
        assert_eq!(Vec::from_iter(texts).join(", "), want, "{query}");
    }
}

#[test]
fn an_error_above_aggregations_needs_no_second_evaluation() {
    let store = store(&mut Numbers(1), 9);
    let plan = plan(
        "count by (ns) (many) / on (ns) count by (ns, pod) (one)",
        &QueryParams::range(0, 60_000, 30_000),
    );
    let error = pushed_down(&store, &plan, &Arc::default());
    assert!(error.contains("found duplicate series"), "{error}");
    assert_eq!(error, shown(listed(&store, &plan)));
}
