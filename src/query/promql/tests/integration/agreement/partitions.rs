//! A query over partitions gives the same bits, order and annotations as over all series.

use koios_promql::QueryInputs;

use super::*;

/// Each partition has the series of one `le`, so their orders are interleaved. With `has_nodes` it is on two nodes.
fn over_partitions(plan: &Arc<QueryPlan>, all: &Lists, has_nodes: bool) -> Option<QueryOutput> {
    let (by, control) = (plan.partitioning(vec!["le".to_owned()]), QueryControl::new());
    let subset = |id: usize, keep: &dyn Fn(&Labels) -> bool| {
        let mut list = all[id].clone();
        list.series.retain(|series| keep(&series.labels));
        Box::new(Lazy { list, pruned: Arc::default() }) as Box<dyn SeriesSet>
    };
    let mut partitions = Vec::new();
    for le in ["0.5", "+Inf", "none", "0.1"] {
        let series =
            (0..all.len()).map(|id| subset(id, &|labels| by.is_inside[id] && labels.value("le") == le));
        let mut inputs = QueryInputs { series: series.collect(), pushed: Vec::new() };
        for what in plan.pushdown_parts().into_iter().filter(|what| has_nodes && by.is_inside[what.input]) {
            let on =
                |job| subset(what.input, &|labels| labels.value("le") == le && labels.value("job") == job);
            let rows = ["j1", "j0"].map(|job| plan.evaluate_parts(&what, on(job), &control).ok()?);
            inputs.series[what.input] = Box::<MemorySet>::default();
            inputs.pushed.push((what, rows.into_iter().collect::<Option<_>>()?));
        }
        partitions.push(plan.evaluate_partition(inputs, &by.names, &control, Arc::new(Alone)).ok()??);
    }
    let series = (0..all.len()).map(|id| subset(id, &|_| by.is_outside[id])).collect();
    plan.evaluate_partitions(
        QueryInputs { series, pushed: Vec::new() },
        &by.names,
        partitions,
        &control,
        Arc::new(Alone),
    )
    .ok()
}

fn compare(queries: &[String]) {
    let (store, mut compared, mut declined) = (store(), 0, 0);
    let shown = |output: QueryOutput| format!("{:?} {:?} {:?}", output.value, output.warnings, output.infos);
    for (n, query) in queries.iter().enumerate() {
        let Ok(expr) = parse(query) else { continue };
        for params in [QueryParams::instant(END), QueryParams::range(END - 3 * STEP, END, STEP)] {
            let options = if n % 3 == 0 { EngineOptions::all() } else { EngineOptions::default() };
            let Ok(plan) = QueryPlan::new(&expr, &QueryParams { options, ..params }).map(Arc::new) else {
                continue;
            };
            let matching =
                |s: &koios_promql::Select| store.iter().filter(|m| s.matches(&m.labels)).cloned().collect();
            let all = Vec::from_iter(
                plan.selects().iter().map(|s| MemorySet { series: matching(s), until_ms: None }),
            );
            let whole = plan.evaluate(boxed(all.clone()), &QueryControl::new()).map(shown);
            for has_nodes in [false, true] {
                match over_partitions(&plan, &all, has_nodes) {
                    Some(output) => assert_eq!(Ok(shown(output)), whole, "{query}, nodes: {has_nodes}"),
                    None => declined += usize::from(whole.is_ok()),
                }
                compared += usize::from(whole.is_ok());
            }
        }
    }
    assert!(compared > 2 * queries.len() && declined < compared / 20, "{declined} of {compared} declined");
}

#[test]
fn nested_operators_give_the_same() {
    let forms = [
        "$",
        "sum($)",
        "avg by (i) ($)",
        "stddev($)",
        "stddev by (le) ($)",
        "max without (i) ($)",
        "topk(2, $ > bool 0)",
        "topk by (job) (1, $)",
        "bottomk by (le) (1, $)",
        "limitk(3, $)",
        "sort(round($, 50))",
        "$ / foo",
        "$ * on (le, i) group_left (job) bar",
        "bar - on (le) group_right () $",
        "$ + on (i) group_left () data",
        "$ and on (le) topk by (le) (1, up)",
        "$ or series",
        "sum by (le) ($) / scalar(sum($))",
        "$ - on (le) group_left () avg by (le) ($)",
        "max_over_time(($)[3m:1m])",
        "timestamp($)",
        "label_replace($, 'a', 'b', 'i', '[0-3]')",
        "histogram_quantile(0.5, $)",
        "scalar(sum($)) * y",
        "absent($)",
        "info($)",
    ];
    let pairs = forms.iter().flat_map(|outer| forms.map(|inner| outer.replace('$', &format!("({inner})"))));
    compare(&Vec::from_iter(
        pairs.flat_map(|form| ["x", "rate(x[5m])", "x @ 4000"].map(|leaf| form.replace('$', leaf))),
    ));
}

#[test]
fn scalars_of_vectors_without_series_give_the_same() {
    let forms = ["x * $", "sum(clamp_min(x, $))", "topk($, x)", "predict_linear(x[5m], $)"];
    let scalars = ["scalar(vector(2))", "scalar(hour())", "time()"];
    compare(&Vec::from_iter(forms.iter().flat_map(|form| scalars.map(|scalar| form.replace('$', scalar)))));
}

#[test]
fn expressions_around_the_limit_of_depth_give_the_same() {
    let nested = |open: &str, depth| format!("abs({}x{})", open.repeat(depth), ")".repeat(depth));
    compare(&Vec::from_iter((28..36).flat_map(|depth| ["(", "abs("].map(|open| nested(open, depth)))));
}

#[test]
#[ignore = "needs ../shared"]
fn conformance_queries_give_the_same() {
    compare(&queries());
}
