//! Mutation fuzzing of parser, printers, planner and engine, with a seed.
//!
//! Inputs come from three sources in turn: random tokens of the whole vocabulary, known queries with parts of
//! others, and known queries with random bytes. A short run is part of every test run; `KOIOS_FUZZ_SECONDS` makes
//! it longer and `KOIOS_FUZZ_SEED` changes it. Nothing may panic. A query that parses must give the same tree after
//! printing and parsing. A query that can be planned must end within its limits.

mod inputs;

use std::sync::Arc;

use inputs::{Inputs, Rng};
use koios_model::{Labels, SampleColumns, SystemClock};
use koios_promql::{
    EngineOptions, EvalLimits, HelperTask, HelperThreads, MemorySeries, QueryControl, QueryOutput,
    QueryParams, QueryPlan, expr_to_json, parse, parse_selector, prettify,
};

/// Default duration of a run, seconds.
const SECONDS: u64 = 2;
/// Deadline of one evaluation, and the time after which it counts as stuck, milliseconds.
const EVALUATION_MS: u64 = 50;
const STUCK_MS: u64 = 30_000;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}

/// Calls `one` with inputs until the time is over. Prints the input if it panics.
fn feed(what: &str, seed: u64, inputs: &Inputs, mut one: impl FnMut(&mut Rng, &str) -> bool) {
    let (seed, seconds) = (number("KOIOS_FUZZ_SEED", seed), number("KOIOS_FUZZ_SECONDS", SECONDS));
    let clock = SystemClock::shared();
    let (mut rng, until) = (Rng::new(seed), clock.mono_ns() + seconds * 1_000_000_000);
    let (mut fed, mut valid) = (0u64, 0u64);
    while clock.mono_ns() < until {
        for _ in 0..64 {
            let input = inputs.next(&mut rng);
            let run = std::panic::AssertUnwindSafe(|| one(&mut rng, &input));
            let ended = std::panic::catch_unwind(run);
            fed += 1;
            valid += u64::from(
                *ended
                    .as_ref()
                    .unwrap_or_else(|_| panic!("{what}: input {fed} of seed {seed} fails: {input:?}")),
            );
        }
    }
    println!("{what}: seed {seed}, {seconds} s, {fed} inputs, {valid} of them valid");
    assert!(valid * 100 > fed, "{what}: only {valid} of {fed} inputs were valid; the fuzzer says nothing");
}

#[test]
#[ignore = "needs ../shared"]
fn changed_queries_of_the_conformance_scripts() {
    let inputs = Inputs::with_conformance_scripts();
    feed_parser(&inputs);
    feed_planner(&inputs);
}

#[test]
fn parser_and_printers() {
    feed_parser(&Inputs::built_in());
}

fn feed_parser(inputs: &Inputs) {
    feed("parser", 1, inputs, |_, input| {
        let _ = parse_selector(input);
        let tree = match parse(input) {
            Ok(tree) => tree,
            Err(e) => {
                assert!(e.start <= e.end && e.end <= input.len(), "{e:?}");
                assert!(!e.to_string().is_empty());
                return false;
            }
        };
        let _ = expr_to_json(&tree);
        for printed in [tree.to_string(), prettify(&tree)] {
            let again = parse(&printed).unwrap_or_else(|e| panic!("printed as {printed}: {e}"));
            assert_eq!(again, tree, "printed as {printed}");
        }
        true
    });
}

/// Helper threads that run their tasks at once.
struct Shards(usize);

impl HelperThreads for Shards {
    fn max_jobs(&self) -> usize {
        self.0
    }

    fn block_series(&self) -> Option<usize> {
        Some(self.0)
    }

    fn spawn(&self, job: HelperTask) {
        job();
    }
}

fn store() -> Vec<Arc<MemorySeries>> {
    let mut all = Vec::new();
    for (i, name) in
        ["metric", "http_requests_total", "m_bucket", "target_info"].into_iter().cycle().take(12).enumerate()
    {
        let mut columns = SampleColumns::default();
        for k in 0..40i64 {
            columns.push(k * 15_000, ((k * 7 + i as i64 * 13) % 23) as f64 - 4.0);
        }
        let le = ["0.1", "1", "+Inf"][i / 4].to_owned();
        let labels = [("__name__", name.to_owned()), ("job", format!("j{}", i % 3)), ("le", le)];
        all.push(Arc::new(MemorySeries { labels: Labels::from_pairs(labels), columns }));
    }
    all
}

fn params(rng: &mut Rng) -> QueryParams {
    let times = [0, 1, -1, 300_000, 599_999, 1 << 60, -(1 << 60), i64::MAX, 1 << 53, 1_700_000_000_000];
    let steps = [0, 1, 15_000, 60_000, i64::MAX, -1, 3_600_000];
    let (start, step) = (times[rng.below(times.len())], steps[rng.below(steps.len())]);
    let end = if rng.below(3) == 0 {
        times[rng.below(times.len())]
    } else {
        start.saturating_add(step.saturating_mul(rng.below(40) as i64))
    };
    let options = if rng.below(2) == 0 { EngineOptions::all() } else { EngineOptions::default() };
    let limits =
        EvalLimits { samples_max: 200_000, bytes_max: 16 << 20, steps_max: 20_000, ..EvalLimits::default() };
    let lookback = [300_000, 1, 1 << 60, 15_000][rng.below(4)];
    QueryParams { lookback_ms: lookback, options, limits, ..QueryParams::range(start, end, step) }
}

#[test]
fn planner_and_engine() {
    feed_planner(&Inputs::built_in());
}

fn feed_planner(inputs: &Inputs) {
    let (store, clock) = (store(), SystemClock::shared());
    feed("planner", 2, inputs, |rng, input| {
        let Ok(tree) = parse(input) else { return false };
        let Ok(plan) = QueryPlan::new(&tree, &params(rng)) else { return false };
        let plan = Arc::new(plan);
        plan.selects()
            .iter()
            .for_each(|s| assert!(s.min_time_ms <= s.max_time_ms.saturating_add(1), "{s:?}"));
        let inputs = || plan.inputs_from(&store, None);
        let (begun, now) = (clock.mono_ns(), clock.clone());
        let control = QueryControl::with_deadline(move || now.mono_ns() > begun + EVALUATION_MS * 1_000_000);
        let alone = plan.evaluate(inputs(), &control);
        let helped =
            plan.evaluate_parallel(inputs(), Vec::new(), &control, Arc::new(Shards(1 + rng.below(3))));
        if let (Ok(alone), Ok(helped)) = (alone, helped) {
            let text = |o: QueryOutput| format!("{:?} {:?} {:?}", o.value, o.warnings, o.infos);
            assert_eq!(text(helped), text(alone), "with helpers: {input}");
        }
        // Much more than the promised limit, because wall time is not reliable on a busy machine. `stopping.rs`
        // checks the exact limit.
        let took = (clock.mono_ns() - begun) / 1_000_000;
        assert!(took < STUCK_MS, "{took} ms");
        true
    });
}
