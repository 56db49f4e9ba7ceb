//! Runs the commands of a script.

use crate::api::{
    EngineOptions, EvalError, QueryControl, QueryOutput, QueryParams, QueryValue, SampleValue, VectorSample,
};
use crate::plan::QueryPlan;
use crate::syntax::ast::{AtModifier, Expr, ExprKind};
use crate::syntax::parse;

use super::compare;
use super::parse::{CommandKind, EvalCommand, EvalTimes, ExpectedText, ScriptCommand, parse_script};
use super::store::{ScriptStore, custom_buckets};

/// Maximum number of samples of a query, as in Prometheus.
const SAMPLES_MAX: u64 = 10_000;

/// Functions whose value may change with the evaluation time even if their arguments do not.
const TIME_DEPENDENT: [&str; 17] = [
    "days_in_month",
    "day_of_month",
    "day_of_week",
    "day_of_year",
    "hour",
    "minute",
    "month",
    "year",
    "predict_linear",
    "time",
    "timestamp",
    "start_timestamp",
    "start",
    "end",
    "step",
    "range",
    "end()",
];

/// An evaluation with an unexpected result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptFailure {
    /// Line of the command, from 1.
    pub line: usize,
    /// The query, or the invalid command.
    pub query: String,
    /// The variant of the query that was run.
    pub expected: String,
    /// What was wrong.
    pub got: String,
}

/// Results of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptReport {
    /// Name of the script.
    pub name: String,
    /// Number of evaluations that passed with all their repetitions.
    pub passed: usize,
    /// Failed evaluations, and commands that could not be parsed.
    pub failed: Vec<ScriptFailure>,
}

/// Runs a script with an empty store.
pub fn run_script(name: &str, text: &str) -> ScriptReport {
    let mut report = ScriptReport { name: name.to_owned(), ..ScriptReport::default() };
    let mut store = ScriptStore::default();
    for ScriptCommand { line, kind } in parse_script(text) {
        match kind {
            CommandKind::Clear => store.clear(),
            CommandKind::Load { interval, with_nhcb, series } => {
                for s in &series {
                    store.add(&s.labels, interval, &s.values, &s.starts);
                }
                if with_nhcb {
                    let classic: Vec<_> = series.into_iter().map(|s| (s.labels, s.values)).collect();
                    for (labels, values) in custom_buckets(&classic) {
                        store.add(&labels, interval, &values, &[]);
                    }
                }
                store.commit();
            }
            CommandKind::Eval(e) => match run_eval(&e, &store) {
                Ok(()) => report.passed += 1,
                Err((expected, got)) => {
                    report.failed.push(ScriptFailure { line, query: e.query.clone(), expected, got });
                }
            },
            CommandKind::Broken(got) => report.failed.push(ScriptFailure {
                line,
                query: String::new(),
                expected: "a valid command".to_owned(),
                got,
            }),
        }
    }
    report
}

/// The failed variant of the query, and the reason.
type EvalOutcome = Result<(), (String, String)>;

fn run_eval(e: &EvalCommand, store: &ScriptStore) -> EvalOutcome {
    let Some(times) = e.times else {
        return Err(("times".to_owned(), "missing".to_owned()));
    };
    if !e.is_instant() {
        return run_once(e, store, &e.query, times).map_err(|got| ("range".to_owned(), got));
    }
    let mut runs = vec![(e.query.clone(), times)];
    runs.extend(repetitions(&e.query, times.start));
    for (query, times) in runs {
        let form = format!("{query} @ {}ms", times.start);
        run_once(e, store, &query, times).map_err(|got| (form.clone(), got))?;
        as_range(e, store, &query, times).map_err(|got| (format!("{form} in range mode"), got))?;
    }
    Ok(())
}

fn params(times: EvalTimes) -> QueryParams {
    let mut p = QueryParams::range(times.start, times.end, times.step);
    p.options = EngineOptions { type_and_unit_labels: false, ..EngineOptions::all() };
    p.limits.samples_max = SAMPLES_MAX;
    p
}

fn query(store: &ScriptStore, text: &str, times: EvalTimes) -> Result<QueryOutput, String> {
    let expr = parse(text).map_err(|e| e.to_string())?;
    let plan = QueryPlan::new(&expr, &params(times)).map_err(|e| e.to_string())?;
    let inputs = plan.inputs_from(store.series(), None);
    plan.evaluate(inputs, &QueryControl::new()).map_err(|e: EvalError| e.to_string())
}

fn run_once(e: &EvalCommand, store: &ScriptStore, text: &str, times: EvalTimes) -> Result<(), String> {
    match (query(store, text, times), &e.fail) {
        (Err(got), Some(want)) => failure(want, &got),
        (Err(got), None) => Err(format!("error: {got}")),
        (Ok(_), Some(want)) => Err(format!("expected an error ({want:?}), got none")),
        (Ok(output), None) => {
            compare::annotations(e, &output)?;
            compare::value(e, &output.value, times)
        }
    }
}

fn failure(want: &ExpectedText, got: &str) -> Result<(), String> {
    if compare::text_matches(want, got) {
        Ok(())
    } else {
        Err(format!("expected error {want:?}, got {got:?}"))
    }
}

/// Repeats an instant query as the middle step of a range query.
fn as_range(e: &EvalCommand, store: &ScriptStore, text: &str, times: EvalTimes) -> Result<(), String> {
    const MINUTE: i64 = 60_000;
    let skipped =
        ["start()", "end()", "range()", "step()"].iter().any(|f| text.to_ascii_lowercase().contains(f));
    if skipped || e.ordered || e.string.is_some() || e.matrix.is_some() {
        return Ok(());
    }
    let around = EvalTimes { start: times.start - MINUTE, end: times.start + MINUTE, step: MINUTE };
    let output = match (query(store, text, around), &e.fail) {
        (Err(_), Some(_)) => return Ok(()),
        (Err(got), None) => return Err(format!("error: {got}")),
        (Ok(_), Some(_)) => return Ok(()),
        (Ok(output), None) => output,
    };
    let QueryValue::Matrix(series) = output.value else {
        return Err("range query gave no matrix".to_owned());
    };
    compare::sorted(&series)?;
    let mut samples = Vec::new();
    for s in &series {
        let float = s.floats.iter().find(|p| p.0 == times.start).map(|p| SampleValue::Float(p.1));
        let hist =
            s.histograms.iter().find(|p| p.0 == times.start).map(|p| SampleValue::Histogram(p.1.clone()));
        if let Some(value) = float.or(hist) {
            samples.push(VectorSample { labels: s.labels.clone(), t_ms: times.start, value });
        }
    }
    if e.scalar.is_some()
        && let [VectorSample { value: SampleValue::Float(v), .. }] = samples.as_slice()
    {
        return compare::scalar(e, *v);
    }
    compare::vector(e, &samples)
}

/// The query with `@ t` on every selector, evaluated at other times.
fn repetitions(text: &str, t: i64) -> Vec<(String, EvalTimes)> {
    let Ok(mut expr) = parse(text) else {
        return Vec::new();
    };
    if depends_on_time(&expr) {
        return Vec::new();
    }
    set_at_modifier(&mut expr, t);
    let pinned = expr.to_string();
    let times = if t == 0 { vec![-1000, 0, 1000] } else { vec![-10 * t, 0, t / 5, t, 10 * t] };
    times.into_iter().map(|t| (pinned.clone(), EvalTimes { start: t, end: t, step: 0 })).collect()
}

fn depends_on_time(expr: &Expr) -> bool {
    if let ExprKind::Call(c) = &expr.kind
        && TIME_DEPENDENT.contains(&c.func.name)
    {
        return true;
    }
    // Inside a subquery with a fixed time, nothing depends on the evaluation time.
    if matches!(&expr.kind, ExprKind::Subquery(_)) {
        return false;
    }
    expr.children().into_iter().any(depends_on_time)
}

fn set_at_modifier(expr: &mut Expr, t: i64) {
    let at = match &mut expr.kind {
        ExprKind::Vector(v) => Some(&mut v.at),
        ExprKind::Matrix(m) => Some(&mut m.selector.at),
        ExprKind::Subquery(s) => Some(&mut s.at),
        _ => None,
    };
    if let Some(at) = at {
        if !matches!(at, Some(AtModifier::Time(_))) {
            *at = Some(AtModifier::Time(t));
        }
        return;
    }
    for child in expr.children_mut() {
        set_at_modifier(child, t);
    }
}
