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

const OTHERS: [&str; 35] = [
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
    "sum by (ns) ($) / on () group_left () sum($)",
    "($) > scalar(avg($))",
    "topk(2, $) or bottomk by (ns) (1, $) or max by (pod) ($)",
    "count by (pod) ($) and on (pod) ($)",
    "sum by (ns) (($) / on (pod) group_left () sum by (pod) ($))",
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
        ("max_over_time(sum(rate(a[5m]))[10m:1m])", "partial"),
        ("max_over_time(stddev(rate(a[5m]))[10m:1m])", "19 steps"),
        ("sum(max_over_time(rate(a[5m])[10m:1m]))", "partial"),
        ("a > 2 * scalar(avg(b))", "10 steps, partial"),
        ("sum(a @ 60) / count(time() - timestamp(b) > 1)", "partial, partial"),
        ("stddev(a @ 60)", "1 steps"),
        ("sum(histogram_count(rate(a[5m])))", "partial"),
        ("absent(a) or histogram_quantile(0.9, rate(b[5m]))", "10 steps, 10 steps"),
        ("info(topk by (x) (1, a))", "partial"),
        ("sum by (x) (rate(a[5m])) / scalar(sum(rate(a[5m])))", "partial"),
        ("rate(a[5m]) > scalar(avg(rate(a[5m])))", "10 steps"),
        ("a > 1 and a < 5", ""),
        ("sum(quantile_over_time(0.5, a[5m])) + quantile_over_time(scalar(b), a[5m])", "10 steps"),
        ("timestamp({x='a'})", ""),
    ] {
        let parts = plan(query, &QueryParams::range(0, 540_000, 60_000)).pushdown_parts();
        let texts = parts
            .iter()
            .map(|part| if part.partial { "partial".to_owned() } else { format!("{} steps", part.steps) });
        assert_eq!(Vec::from_iter(texts).join(", "), want, "{query}");
    }
}

#[test]
fn the_rows_of_all_parts_count_against_one_limit() {
    let (store, control) = (store(&mut Numbers(1), 9), QueryControl::new());
    let mut params = QueryParams::range(0, 300_000, 10_000);
    params.limits.samples_max = 20_000;
    for (count, fits) in [(1, true), (200, false)] {
        let plan = plan(&vec!["count by (pod) (many)"; count].join(" + "), &params);
        let inputs = || plan.inputs_from(&store, None);
        let on_node = plan.evaluate_parts(&plan.pushdown_parts()[0], inputs().remove(0), &control);
        let inputs = koios_promql::QueryInputs { series: inputs(), pushed: Vec::new() };
        let at_site = plan.evaluate_partition(inputs, &["site".to_owned()], &control, Arc::new(Helper));
        assert_eq!((on_node.is_ok(), at_site.is_ok()), (fits, fits), "{count} parts");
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
