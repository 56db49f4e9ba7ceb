//! A range query gives the same values as its instant queries, and the order of series does not matter, bit for
//! bit.
//!
//! The queries are those of the conformance scripts and some others, over two hours of generated data. Queries that
//! use the range itself (`start()`, `end()`, `step()`, `range()`) are left out, because their results differ.

mod partitions;
mod short_lives;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};

use koios_model::histogram::Buckets;
use koios_model::{FloatHistogram, Labels, SampleColumns};
use koios_promql::{
    EngineOptions, EvalError, Expr, HelperTask, HelperThreads, MemorySeries, MemorySet, PushdownRows,
    QueryControl, QueryOutput, QueryParams, QueryPlan, QueryValue, SampleValue, SeriesReader, SeriesSet,
    WireReader, WireWriter, parse,
};

const START: i64 = 3_600_000;
const END: i64 = 5_400_000;
const STEP: i64 = 137_000;

fn queries() -> Vec<String> {
    let own = [
        "sum by (job) (rate(http_requests[5m]))",
        "avg_over_time(testmetric[10m]) / on (job) group_left () max by (job) (http_requests)",
        "stddev_over_time(testmetric[13m:41s])",
        "sum(testhistogram) + histogram_quantile(0.9, testhistogram)",
        "quantile by (job) (0.4, rate(testmetric[7m]))",
        "topk(2, http_requests) or bottomk(1, testmetric)",
        "avg(http_requests * 0.1) without (i)",
        "sum(rate(testhistogram[5m])) by (job)",
    ];
    let mut all: Vec<String> = own.iter().map(|q| (*q).to_owned()).collect();
    let entries = std::fs::read_dir(koios_testing::shared("conformance/promql")).unwrap();
    let mut files: Vec<PathBuf> = entries.flatten().map(|e| e.path()).collect();
    files.sort();
    for text in files.iter().filter_map(|f| std::fs::read_to_string(f).ok()) {
        for line in text.lines().map(str::trim).filter(|l| l.starts_with("eval")) {
            let words = if line.contains(" instant ") { 4 } else { 8 };
            all.extend(line.splitn(words + 1, char::is_whitespace).nth(words).map(str::to_owned));
        }
    }
    let of_range = ["start()", "end()", "step()", "range()"];
    all.retain(|q| !of_range.iter().any(|w| q.to_lowercase().contains(&w[..w.len() - 1])));
    all.sort();
    all.dedup();
    all
}

/// The metric names that the scripts use most, so that most queries have results.
const NAMES: [&str; 16] = [
    "http_requests",
    "http_requests_total",
    "metric",
    "testmetric",
    "testcounter_reset_middle",
    "foo",
    "bar",
    "x",
    "y",
    "testhistogram",
    "request_duration_seconds_bucket",
    "data",
    "series",
    "some_metric",
    "node_cpu",
    "up",
];

fn store() -> Vec<Arc<MemorySeries>> {
    let mut all = Vec::new();
    for (n, name) in NAMES.into_iter().enumerate() {
        for i in 0..6usize {
            let mut columns = SampleColumns::default();
            for k in 0..480i64 {
                if (k + i as i64 * 37) % 101 < 3 {
                    continue;
                }
                let v = (k * 7919 + (i * n) as i64 * 31) % 997;
                if name == "testhistogram" {
                    let counts: Vec<(i32, f64)> =
                        (0..5).map(|b| (b, (k * i64::from(b + 1) + i as i64) as f64)).collect();
                    let h = FloatHistogram {
                        count: (k * 15 + 5 * i as i64) as f64,
                        sum: v as f64 * 0.1,
                        positive: Buckets::from_sorted(counts),
                        ..FloatHistogram::default()
                    };
                    columns.push_histogram(k * 15_000, Arc::new(h));
                } else {
                    columns.push(k * 15_000, v as f64 * 0.1);
                }
            }
            let le = ["0.1", "0.5", "+Inf"][i % 3].to_owned();
            let labels = [
                ("__name__", name.to_owned()),
                ("job", format!("j{}", i / 3)),
                ("i", i.to_string()),
                ("le", le),
            ];
            all.push(Arc::new(MemorySeries { labels: Labels::from_pairs(labels), columns }));
        }
    }
    all
}

/// `labels` → `time` → bits, or the error.
type Answer = Result<BTreeMap<String, BTreeMap<i64, String>>, String>;

fn bits(v: &SampleValue) -> String {
    match v {
        SampleValue::Float(f) => format!("{:x}", f.to_bits()),
        SampleValue::Histogram(h) => format!("{:x} {:x} {h:?}", h.sum.to_bits(), h.count.to_bits()),
    }
}

fn run(store: &[Arc<MemorySeries>], expr: &Expr, params: &QueryParams) -> Answer {
    run_on(store, expr, params, None).0
}

/// The result with all annotations, on as many threads as `helpers` provides.
fn run_on(
    store: &[Arc<MemorySeries>],
    expr: &Expr,
    params: &QueryParams,
    helpers: Option<Arc<dyn HelperThreads>>,
) -> (Answer, Vec<String>) {
    run_as(store, expr, params, |plan, inputs| match helpers {
        None => plan.evaluate(boxed(inputs), &QueryControl::new()),
        Some(helpers) => plan.evaluate_parallel(boxed(inputs), Vec::new(), &QueryControl::new(), helpers),
    })
}

type Lists = Vec<MemorySet>;

fn boxed(sets: Vec<impl SeriesSet + 'static>) -> Vec<Box<dyn SeriesSet>> {
    sets.into_iter().map(|set| Box::new(set) as _).collect()
}

fn run_as(
    store: &[Arc<MemorySeries>],
    expr: &Expr,
    params: &QueryParams,
    evaluate: impl FnOnce(&Arc<QueryPlan>, Lists) -> Result<QueryOutput, EvalError>,
) -> (Answer, Vec<String>) {
    let mut notes = Vec::new();
    let answer = answer(store, expr, params, evaluate, &mut notes);
    (answer, notes)
}

fn answer(
    store: &[Arc<MemorySeries>],
    expr: &Expr,
    params: &QueryParams,
    evaluate: impl FnOnce(&Arc<QueryPlan>, Lists) -> Result<QueryOutput, EvalError>,
    notes: &mut Vec<String>,
) -> Answer {
    let plan = Arc::new(QueryPlan::new(expr, params).map_err(|e| e.to_string())?);
    let inputs = plan.selects().iter().map(|s| MemorySet {
        series: store.iter().filter(|m| s.matches(&m.labels)).cloned().collect(),
        until_ms: None,
    });
    let output = evaluate(&plan, inputs.collect()).map_err(|e| e.to_string())?;
    notes.extend(output.warnings.into_iter().chain(output.infos));
    let mut all: BTreeMap<String, BTreeMap<i64, String>> = BTreeMap::new();
    match output.value {
        QueryValue::Scalar(t, v) => {
            drop(all.entry("{}".to_owned()).or_default().insert(t, bits(&SampleValue::Float(v))))
        }
        QueryValue::Vector(v) => {
            for s in v {
                let before = all.entry(s.labels.to_string()).or_default().insert(s.t_ms, bits(&s.value));
                assert!(before.is_none(), "{} comes twice", s.labels);
            }
        }
        QueryValue::Matrix(m) => {
            for s in m {
                let points = all.entry(s.labels.to_string()).or_default();
                points.extend(s.floats.iter().map(|(t, v)| (t, bits(&SampleValue::Float(v)))));
                points
                    .extend(s.histograms.iter().map(|(t, h)| (*t, bits(&SampleValue::Histogram(h.clone())))));
            }
        }
        QueryValue::String(..) => {}
    }
    Ok(all)
}

#[test]
#[ignore = "needs ../shared"]
fn ranges_are_their_instants_and_order_never_matters() {
    let store = store();
    let mut reversed = store.clone();
    reversed.reverse();
    reversed.rotate_left(17);
    let (mut compared, mut found) = (0, 0);
    for query in queries() {
        let Ok(expr) = parse(&query) else { continue };
        let options = EngineOptions::default();
        let range = QueryParams { options: options.clone(), ..QueryParams::range(START, END, STEP) };
        let Ok(whole) = run(&store, &expr, &range) else { continue };
        assert_eq!(run(&reversed, &expr, &range).as_ref(), Ok(&whole), "another order of series: {query}");
        let mut t = START;
        while t <= END {
            let instant = QueryParams { options: options.clone(), ..QueryParams::instant(t) };
            let one = run(&store, &expr, &instant).unwrap_or_else(|e| panic!("{query} at {t}: {e}"));
            let of_whole: BTreeMap<_, _> = whole
                .iter()
                .filter_map(|(l, points)| Some((l.clone(), BTreeMap::from([(t, points.get(&t)?.clone())]))))
                .collect();
            assert_eq!(one, of_whole, "{query} at {t}");
            (compared, found) = (compared + 1, found + u32::from(!one.is_empty()));
            t += STEP;
        }
    }
    println!("{compared} instants compared, {found} of them with a result");
    assert!(compared > 5000 && found > 1500, "{compared} compared, {found} found");
}

/// Helper threads that run some tasks, run others at once on the caller's thread, and drop the rest.
struct Lent {
    shards: usize,
    jobs: Sender<HelperTask>,
    taken: AtomicUsize,
}

impl Lent {
    fn new(shards: usize) -> Self {
        let (jobs, queue) = channel::<HelperTask>();
        std::thread::spawn(move || queue.into_iter().for_each(|job| job()));
        Self { shards, jobs, taken: AtomicUsize::new(0) }
    }
}

impl HelperThreads for Lent {
    fn max_jobs(&self) -> usize {
        self.shards - 1
    }

    fn block_series(&self) -> Option<usize> {
        Some(1)
    }

    fn spawn(&self, job: HelperTask) {
        match self.taken.fetch_add(1, Ordering::Relaxed) % 5 {
            0 | 1 => job(),
            2 => drop(job),
            _ => drop(self.jobs.send(job)),
        }
    }
}

#[test]
#[ignore = "needs ../shared"]
fn the_number_of_threads_never_matters() {
    let store = store();
    let lent: Vec<Arc<Lent>> = [1, 2, 3, 7].into_iter().map(|shards| Arc::new(Lent::new(shards))).collect();
    let mut compared = 0;
    for query in queries() {
        let Ok(expr) = parse(&query) else { continue };
        for params in [QueryParams::range(START, END, STEP), QueryParams::instant(END)] {
            let params = QueryParams { options: EngineOptions::all(), ..params };
            let alone = run_on(&store, &expr, &params, None);
            for helpers in &lent {
                let helped = run_on(&store, &expr, &params, Some(helpers.clone()));
                assert_eq!(helped, alone, "{query} in {} shards", helpers.shards);
                compared += 1;
            }
        }
    }
    let taken: Vec<usize> = lent.iter().map(|l| l.taken.load(Ordering::Relaxed)).collect();
    println!("{compared} evaluations compared, jobs taken: {taken:?}");
    assert!(compared > 5000 && taken[0] == 0 && taken[1..].iter().all(|n| *n > 1000), "{compared} {taken:?}");
}

/// Series that are read on demand and return only the requested labels.
struct Lazy {
    list: MemorySet,
    pruned: Arc<AtomicUsize>,
}

struct LazyReader<'a>(&'a Lazy, Option<&'a [String]>);

impl SeriesSet for Lazy {
    fn len(&self) -> usize {
        self.list.len()
    }

    fn is_sorted(&self) -> bool {
        self.list.is_sorted()
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(LazyReader(self, labels))
    }
}

impl SeriesReader for LazyReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        (&self.0.list).labels(at)
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        let labels = (&self.0.list).read(at, mint, maxt, out)?;
        let Some(names) = self.1 else { return Ok(labels) };
        let kept = labels.keep(names);
        self.0.pruned.fetch_add(usize::from(kept != labels), Ordering::Relaxed);
        Ok(kept)
    }
}

#[test]
#[ignore = "needs ../shared"]
fn series_that_are_read_late_and_without_unused_labels_give_the_same() {
    let store = store();
    let pruned = Arc::new(AtomicUsize::new(0));
    let helpers = Arc::new(Lent::new(2));
    let mut compared = 0;
    let more = ["sum by (job) (rate(http_requests_total[5m]))", "-sum by (job) (-(-{job=\"j1\"}))"];
    for query in queries().into_iter().chain(more.map(str::to_owned)) {
        let Ok(expr) = parse(&query) else { continue };
        for options in [EngineOptions::default(), EngineOptions::all()] {
            for params in [QueryParams::range(START, END, STEP), QueryParams::instant(END)] {
                let params = QueryParams { options: options.clone(), ..params };
                let listed = run_on(&store, &expr, &params, None);
                let lazy = run_as(&store, &expr, &params, |plan, lists| {
                    let sets = lists.into_iter().map(|mut list| {
                        if compared % 2 == 0 {
                            list.series.sort_by(|a, b| a.labels.cmp(&b.labels));
                        }
                        Lazy { list, pruned: pruned.clone() }
                    });
                    plan.evaluate_parallel(
                        boxed(sets.collect()),
                        Vec::new(),
                        &QueryControl::new(),
                        helpers.clone(),
                    )
                });
                assert_eq!(lazy, listed, "{query}");
                compared += 1;
            }
        }
    }
    let pruned = pruned.load(Ordering::Relaxed);
    println!("{compared} evaluations compared, {pruned} series without some of their labels");
    assert!(compared > 2000 && pruned > 500, "{compared} {pruned}");
}

/// Evaluates parts of the plan over `count` shards of the series, and the rest of the plan with the results. Counts
/// the parts in `pushes`.
fn in_parts(
    plan: &Arc<QueryPlan>,
    mut inputs: Lists,
    count: u64,
    pushes: &AtomicUsize,
) -> Result<QueryOutput, EvalError> {
    let (mut pushed, all) = (Vec::new(), inputs.clone());
    let sent = |rows: PushdownRows| {
        let mut w = WireWriter::default();
        rows.write(&mut w);
        PushdownRows::read(&mut WireReader::new(&w.0)).expect("rows that were just written")
    };
    for what in plan.pushdown_parts() {
        let parts = (0..count).map(|shard| {
            let mut set = inputs[what.input].clone();
            set.series.retain(|s| s.labels.hash64() % count == shard);
            Ok(plan
                .evaluate_parts(&what, Box::new(set), &QueryControl::new())?
                .map(|parts| parts.into_iter().map(sent).collect()))
        });
        if let Some(rows) = parts.collect::<Result<Option<Vec<_>>, EvalError>>()? {
            pushes.fetch_add(1, Ordering::Relaxed);
            inputs[what.input] = MemorySet::default();
            pushed.push((what, rows));
        }
    }
    match plan.evaluate_parallel(boxed(inputs), pushed, &QueryControl::new(), Arc::new(Alone)) {
        Err(EvalError::Source(why)) => {
            let failed = plan.evaluate(boxed(all), &QueryControl::new());
            assert!(failed.is_err(), "only a query that fails is evaluated again: {why}");
            failed
        }
        output => output,
    }
}

#[test]
fn sums_are_always_pushed_down_and_have_the_same_bits() {
    let mut store = store();
    let extremes = [1e100, 1.0, -1e100, f64::MAX, f64::MAX, -f64::MAX, 5e-324, f64::INFINITY, f64::NAN, -0.0];
    for i in 0..24usize {
        let (mut floats, mut histograms) = (SampleColumns::default(), SampleColumns::default());
        for k in 0..480 {
            floats.push(k as i64 * 15_000, extremes[(i * i + k / 9) % (6 + k % 5)] / (1 + i % 3) as f64);
            let h = FloatHistogram {
                schema: i as i32 % 3,
                zero_threshold: [0.0, 0.001][i % 2],
                count: (k + i) as f64 / 7.0,
                sum: extremes[(i + k) % 7],
                positive: Buckets::from_sorted([(i as i32 % 5, k as f64 / 7.0), (9, i as f64 / 7.0)]),
                ..FloatHistogram::default()
            };
            histograms.push_histogram(k as i64 * 15_000, Arc::new(h));
        }
        for (name, columns) in [("extreme", floats), ("layouts", histograms)] {
            let labels =
                [("__name__", name.to_owned()), ("job", format!("j{}", i % 2)), ("i", i.to_string())];
            store.push(Arc::new(MemorySeries { labels: Labels::from_pairs(labels), columns }));
        }
    }
    let arguments =
        ["extreme", "layouts", "rate(layouts[5m])", "{job=\"j1\"}", "rate(testmetric[7m]) * 1e-9"];
    for (op, argument) in
        ["sum", "avg", "sum by (job)", "avg by (__name__)"].iter().flat_map(|op| arguments.map(|a| (op, a)))
    {
        let expr = parse(&format!("{op} ({argument})")).unwrap();
        for params in [QueryParams::instant(END), QueryParams::range(START, END, STEP)] {
            let (whole, pushes) = (run_on(&store, &expr, &params, None), AtomicUsize::new(0));
            assert!(whole.0.as_ref().is_ok_and(|rows| !rows.is_empty() || !whole.1.is_empty()), "{whole:?}");
            for count in [1, 2, 3, 7] {
                let parts =
                    run_as(&store, &expr, &params, |plan, inputs| in_parts(plan, inputs, count, &pushes));
                assert_eq!(parts, whole, "{op} ({argument}) in {count} parts");
            }
            assert_eq!(pushes.into_inner(), 4, "{op} ({argument})");
            assert!(QueryPlan::new(&expr, &params).unwrap().pushdown_parts()[0].partial, "{op} ({argument})");
        }
    }
}

/// No helper threads.
struct Alone;

impl HelperThreads for Alone {
    fn max_jobs(&self) -> usize {
        0
    }

    fn spawn(&self, _: HelperTask) {}
}

#[test]
#[ignore = "needs ../shared"]
fn parts_that_are_evaluated_elsewhere_give_the_same() {
    let store = store();
    let (mut compared, pushes) = (0, AtomicUsize::new(0));
    let mut all = queries();
    all.extend(
        ["-min(x - x)", "max by (job) (-(y - y))", "count by (job) (data) / sum by (job) (data)"]
            .map(str::to_owned),
    );
    for query in all {
        let Ok(expr) = parse(&query) else { continue };
        for params in [QueryParams::instant(END), QueryParams::range(START, END, STEP)] {
            for options in [EngineOptions::default(), EngineOptions::all()] {
                let params = QueryParams { options, ..params.clone() };
                let whole = run_on(&store, &expr, &params, None);
                for count in [1, 2, 3, 7] {
                    let parts =
                        run_as(&store, &expr, &params, |plan, inputs| in_parts(plan, inputs, count, &pushes));
                    assert_eq!(parts, whole, "{query} in {count} parts");
                    compared += 1;
                }
            }
        }
    }
    let pushes = pushes.into_inner();
    assert!(compared > 2000 && pushes > 1000, "{compared} compared, {pushes} parts were evaluated elsewhere");
}

#[test]
fn the_groups_of_a_ranking_keep_their_order_in_parts() {
    let (store, params, pushes) = (store(), QueryParams::instant(END), AtomicUsize::new(0));
    for name in NAMES.into_iter().filter(|name| *name != "testhistogram") {
        for query in [format!("topk by (le) (1, {name})"), format!("bottomk without (i, job) (1, {name})")] {
            let plan = Arc::new(QueryPlan::new(&parse(&query).unwrap(), &params).unwrap());
            let series = store.iter().filter(|m| plan.selects()[0].matches(&m.labels)).cloned().collect();
            let inputs = vec![MemorySet { series, until_ms: None }];
            let order = |output: Result<QueryOutput, EvalError>| match output.unwrap().value {
                QueryValue::Vector(samples) => Vec::from_iter(samples.into_iter().map(|s| s.labels)),
                other => panic!("{other:?}"),
            };
            let whole = order(plan.evaluate(boxed(inputs.clone()), &QueryControl::new()));
            for count in [1, 2, 3, 7] {
                assert_eq!(
                    order(in_parts(&plan, inputs.clone(), count, &pushes)),
                    whole,
                    "{query} in {count}"
                );
            }
        }
    }
    assert!(pushes.into_inner() > 0);
}
