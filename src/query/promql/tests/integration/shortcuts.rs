//! The shortcuts of the engine give what its general paths give: the same bits, order, annotations and errors.
//!
//! The series are generated from seeds, with gaps, staleness markers, equal values, histograms and missing labels.

mod histograms;
mod nested;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use koios_model::histogram::Buckets;
use koios_model::{FloatHistogram, Labels, SampleColumns, stale_nan};
use koios_promql::{
    EngineOptions, EvalError, HelperTask, HelperThreads, MemorySeries, MemorySet, QueryControl, QueryOutput,
    QueryParams, QueryPlan, SeriesReader, SeriesSet, parse,
};

const INTERVAL_MS: i64 = 15_000;
const ROUNDS: i64 = 24;

/// A sequence of numbers that depends only on its seed.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        (xxhash_rust::xxh64::xxh64(&self.0.to_le_bytes(), 0) % end as u64) as usize
    }

    fn pick<'a>(&mut self, texts: &[&'a str]) -> &'a str {
        texts[self.below(texts.len())]
    }
}

/// Samples in these rounds. Most series end with a staleness marker.
fn samples(n: &mut Numbers, rounds: std::ops::Range<i64>, has_histograms: bool) -> SampleColumns {
    let (mut columns, is_histogram) = (SampleColumns::default(), has_histograms && n.below(4) == 0);
    for round in rounds.clone() {
        let v = match n.below(40) {
            0 => stale_nan(),
            1 => f64::NAN,
            2..=20 => n.below(3) as f64,
            _ => n.below(1000) as f64 / 7.0,
        };
        if is_histogram && v.is_finite() {
            let positive = Buckets::from_sorted([(1, v)]);
            let h = FloatHistogram { count: v, sum: v, positive, ..FloatHistogram::default() };
            columns.push_histogram(round * INTERVAL_MS, Arc::new(h));
        } else {
            columns.push(round * INTERVAL_MS, v);
        }
    }
    if n.below(12) > 0 {
        columns.push(rounds.end * INTERVAL_MS, stale_nan());
    }
    columns
}

/// The metrics `many` and `one`. Some pods move to another node, and with some seeds `many` has the node too.
fn store(n: &mut Numbers, pods: usize) -> Vec<Arc<MemorySeries>> {
    let (has_histograms, many_has_node, mut all) = (n.below(4) == 0, n.below(3) == 0, Vec::new());
    for pod in 0..pods {
        let (pod, ns, zone) = (format!("p{pod}"), n.pick(&["a", "b", "c", ""]), n.pick(&["", "", "x"]));
        for (name, id) in [("many", "1"), ("many", "2"), ("one", "1")] {
            let moved = if n.below(5) == 0 { n.below(ROUNDS as usize) as i64 } else { ROUNDS };
            let spans = [("n1", 0..moved), ("n2", moved..ROUNDS)];
            for (node, rounds) in spans.into_iter().filter(|(_, rounds)| !rounds.is_empty()) {
                let (node, id) = if name == "one" || many_has_node {
                    (node, id.into())
                } else {
                    ("", format!("{id}{node}"))
                };
                let pairs = [
                    ("Zone", zone),
                    ("__name__", name),
                    ("id", &id),
                    ("node", node),
                    ("ns", ns),
                    ("pod", &pod),
                ];
                let columns = samples(n, rounds, has_histograms);
                all.extend(
                    (n.below(8) > 0)
                        .then(|| Arc::new(MemorySeries { labels: Labels::from_pairs(pairs), columns })),
                );
            }
        }
    }
    (1..all.len()).for_each(|at| all.swap(at, n.below(at + 1)));
    all
}

/// Series that give only the labels that are asked for, and count how often that left some out.
struct Pruning {
    list: MemorySet,
    /// Whether the engine is told that the series are sorted, although they are not.
    is_unordered: bool,
    pruned: Arc<AtomicUsize>,
}

struct PruningReader<'a>(&'a Pruning, Option<&'a [String]>);

impl SeriesSet for Pruning {
    fn len(&self) -> usize {
        self.list.len()
    }

    fn is_sorted(&self) -> bool {
        self.is_unordered || self.list.is_sorted()
    }

    fn compare(&self, a: usize, b: usize) -> std::cmp::Ordering {
        self.list.series[a].labels.cmp(&self.list.series[b].labels)
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(PruningReader(self, labels))
    }
}

impl SeriesReader for PruningReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        let labels = &self.0.list.series[at].labels;
        let Some(names) = self.1 else { return Ok(labels.clone()) };
        self.0.pruned.fetch_add(usize::from(labels.metric_name() == "many"), Ordering::Relaxed);
        Ok(labels.keep(names))
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        (&self.0.list).read(at, mint, maxt, out)?;
        self.labels(at)
    }
}

/// One helper that computes a few series at a time, at once.
struct Helper;

impl HelperThreads for Helper {
    fn max_jobs(&self) -> usize {
        1
    }

    fn block_series(&self) -> Option<usize> {
        Some(7)
    }

    fn spawn(&self, job: HelperTask) {
        job();
    }
}

fn plan(query: &str, params: &QueryParams) -> Arc<QueryPlan> {
    Arc::new(QueryPlan::new(&parse(query).unwrap_or_else(|e| panic!("{query}: {e}")), params).unwrap())
}

fn shown(output: Result<QueryOutput, EvalError>) -> String {
    format!(
        "{:?}",
        output.map(|o| (o.value, o.warnings, o.infos, o.stats.samples_read, o.stats.samples_queryable))
    )
}

/// Evaluates a query with a helper, and with as few labels and as little order as it asks for.
fn pruned(store: &[Arc<MemorySeries>], plan: &Arc<QueryPlan>, pruned: &Arc<AtomicUsize>) -> String {
    let inputs = plan.selects().iter().map(|select| {
        let series = store.iter().filter(|s| select.matches(&s.labels)).cloned().collect();
        Box::new(Pruning {
            list: MemorySet { series, until_ms: None },
            is_unordered: select.is_unordered,
            pruned: pruned.clone(),
        }) as _
    });
    shown(plan.evaluate_parallel(inputs.collect(), Vec::new(), &QueryControl::new(), Arc::new(Helper)))
}

/// Evaluates a query over sorted series with all their labels.
fn listed(store: &[Arc<MemorySeries>], plan: &QueryPlan) -> Result<QueryOutput, EvalError> {
    plan.evaluate(plan.inputs_from(store, None), &QueryControl::new())
}

fn params(n: &mut Numbers) -> QueryParams {
    let options = EngineOptions { delayed_name_removal: n.below(4) == 0, ..EngineOptions::default() };
    let (end, at) = (ROUNDS * INTERVAL_MS, n.below(ROUNDS as usize) as i64 * INTERVAL_MS);
    let times =
        if n.below(2) == 0 { QueryParams::instant(at) } else { QueryParams::range(at / 2, end, 29_000) };
    QueryParams { options, ..times }
}

/// A join with `MANY` in the place of the matcher of its "many" side.
fn join(n: &mut Numbers) -> String {
    let many =
        n.pick(&["{MANY}", "({MANY})", "rate({MANY}[1m])", "last_over_time({MANY}[20s])", "{MANY} @ 100"]);
    let one = n.pick(&["one", "one", "irate(one[1m])", "max by (pod, node) (one)", "one{pod=~\"p1.*\"}"]);
    let op = n.pick(&["*", "*", "-", "/", ">", "== bool", "+", "</"]);
    let on = n.pick(&["on (pod)", "on (pod)", "on (ns, pod)", "on (ns)", "ignoring (id, node)"]);
    let include = n.pick(&["()", "()", "(node)", "(Zone, node)"]);
    match n.below(2) {
        0 => format!("{many} {op} {on} group_left {include} {one}"),
        _ => format!("{one} {op} {on} group_right {include} {many}"),
    }
}

/// Like `pruned`, with the parts evaluated on three nodes.
fn pushed_down(store: &[Arc<MemorySeries>], plan: &Arc<QueryPlan>, pruned: &Arc<AtomicUsize>) -> String {
    let (mut inputs, mut pushed, control) = (plan.inputs_from(store, None), Vec::new(), QueryControl::new());
    for part in plan.pushdown_parts() {
        let select = &plan.selects()[part.input];
        let of_node = |node: usize| {
            let series = store.iter().filter(|s| select.matches(&s.labels)).skip(node).step_by(3);
            let list = MemorySet { series: series.cloned().collect(), until_ms: None };
            let set = Pruning { list, is_unordered: select.is_unordered, pruned: pruned.clone() };
            plan.evaluate_parts(&part, Box::new(set), &control).unwrap()
        };
        let rows: Option<Vec<_>> = (0..3).map(of_node).collect();
        if let Some(rows) = rows {
            inputs[part.input] = Box::<MemorySet>::default();
            pushed.push((part, rows));
        }
    }
    shown(plan.evaluate_parallel(inputs, pushed, &control, Arc::new(Helper)))
}

#[test]
fn aggregated_joins_are_pushed_down_with_few_labels() {
    let count = Arc::new(AtomicUsize::new(0));
    for seed in 0..30 {
        let n = &mut Numbers(seed << 32);
        let mut store = store(n, 14);
        store.retain(|series| series.columns.histograms.is_none());
        for _ in 0..20 {
            let op = n.pick(&["sum", "sum by (ns)", "avg by (node, ns)", "count by (ns)"]);
            let query = format!("{op} ({})", join(n)).replace("MANY", "__name__=\"many\"");
            let plan = plan(&query, &params(n));
            let want = listed(&store, &plan);
            if want.is_ok() {
                assert_eq!(pushed_down(&store, &plan, &count), shown(want), "{query}, seed {seed}");
            }
        }
    }
    assert!(count.load(Ordering::Relaxed) > 100);
}

#[test]
fn joins_that_are_only_aggregated_give_what_others_give() {
    let (count, mut errors, mut results) = (Arc::new(AtomicUsize::new(0)), 0, 0);
    for seed in 0..60 {
        let n = &mut Numbers(seed << 32);
        let store = store(n, 14);
        for _ in 0..40 {
            let op = n.pick(&["sum", "sum", "avg", "count", "max", "stddev"]);
            let by = n.pick(&["by (ns)", "by (node, ns)", "", "by (__name__)", "without (id)"]);
            let (query, params) = (format!("{op} {by} ({})", join(n)), params(n));
            // The planner does not know that a regular expression selects one metric.
            let [short, general] =
                ["= ", "=~"].map(|is| query.replace("MANY", &format!("__name__{is}\"many\"")));
            let want = shown(listed(&store, &plan(&general, &params)));
            assert_eq!(pruned(&store, &plan(&short, &params), &count), want, "{short}, seed {seed}");
            errors += usize::from(want.starts_with("Err"));
            results += usize::from(want.contains("labels"));
        }
    }
    let count = count.load(Ordering::Relaxed);
    assert!(
        errors > 200 && results > 800 && count > 10_000,
        "{errors} errors, {results} results, {count} pruned"
    );
}

#[test]
fn the_memory_of_an_aggregated_join_does_not_follow_its_many_side() {
    let store = store(&mut Numbers(1), 300);
    let peak = |matcher: &str| {
        let query = format!("count by (ns) ({{{matcher}}} * on () group_left () vector(2))");
        listed(&store, &plan(&query, &QueryParams::range(0, ROUNDS * INTERVAL_MS, 1000)))
            .unwrap()
            .stats
            .samples_peak
    };
    let (streamed, collected) = (peak("__name__=\"many\""), peak("__name__=~\"many\""));
    assert!(streamed * 20 < collected, "{streamed} and {collected} samples");
}

#[test]
fn rankings_of_many_series_are_the_first_of_all_in_order() {
    let count = Arc::new(AtomicUsize::new(0));
    for seed in 0..12 {
        let n = &mut Numbers(seed << 32);
        let store = store(n, 200);
        for _ in 0..12 {
            let (op, sort) = [("topk", "sort_desc"), ("bottomk", "sort")][n.below(2)];
            let (k, arg) =
                (1 + n.below(12), n.pick(&["many", "changes(many[1m])", "last_over_time(many[1m])"]));
            let params = QueryParams::instant((1 + n.below(ROUNDS as usize - 1)) as i64 * INTERVAL_MS);
            let got = pruned(&store, &plan(&format!("{op}({k}, {arg})"), &params), &count);
            let want = listed(&store, &plan(&format!("limitk({k}, {sort}({arg}))"), &params)).unwrap().value;
            assert!(
                got.starts_with(&format!("Ok(({want:?},")),
                "{op}({k}, {arg}), seed {seed}: {got} {want:?}"
            );
        }
    }
    assert!(count.load(Ordering::Relaxed) > 10_000);
}

#[test]
fn unordered_series_give_what_sorted_ones_give() {
    let (count, mut unordered, mut errors) = (Arc::new(AtomicUsize::new(0)), 0, 0);
    for seed in 0..40 {
        let n = &mut Numbers(seed << 32);
        let store = store(n, [5, 60][seed as usize % 2]);
        for _ in 0..40 {
            let arg = n.pick(&[
                "many",
                "(one)",
                "delta(many[1m])",
                "{id=\"1\"}",
                "many offset 1m",
                "many @ 60",
                "delta({id=\"1\"}[1m])",
            ]);
            let by = n.pick(&["", "by (ns)", "by (pod, Zone)", "without (id, pod)", "by (__name__)"]);
            let on = n.pick(&["on (pod)", "on (ns)", "on (pod, id)", "ignoring (node)"]);
            let query = match n.below(6) {
                0..=2 => format!("{} {by} ({arg})", n.pick(&["sum", "avg", "count", "group"])),
                3 => format!("{}({}, {arg})", n.pick(&["topk", "bottomk"]), 1 + n.below(4)),
                _ => format!("one {} {on} {arg}", n.pick(&["and", "unless", "/", "<"])),
            };
            // These show the order of the groups.
            let query = match n.below(4) {
                0 => format!("limitk(2, {query})"),
                1 => format!("topk(1, last_over_time(({query})[1m:20s]))"),
                _ => query,
            };
            let range = params(n);
            for params in [QueryParams { end_ms: range.start_ms, step_ms: 0, ..range.clone() }, range] {
                let plan = plan(&query, &params);
                let want = shown(listed(&store, &plan));
                assert_eq!(pruned(&store, &plan, &count), want, "{query}, seed {seed}");
                unordered += plan.selects().iter().filter(|select| select.is_unordered).count();
                errors += usize::from(want.starts_with("Err"));
            }
        }
    }
    assert!(unordered > 1800 && errors > 50, "{unordered} unordered selects, {errors} errors");
}
