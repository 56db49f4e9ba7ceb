//! Tries an alerting rule on the past, also with other thresholds and durations. Pure.
//!
//! The caller runs the range queries that `Backtest::next_query` asks for and passes their results to `add`. Each step of a
//! result goes through the label templates and the state machine of real rules. The evaluations begin early enough
//! for an alert to be firing at the start of the range.

mod threshold;
mod variant;

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_model::duration::format_duration;
use koios_model::{Labels, MemoryUse, NoMemory};
use koios_promql::syntax::ast::ValueType;
use koios_promql::{MatrixSeries, VectorSample};
use serde_json::{Value, json};

use crate::alert_state::{AlertContent, AlertResult};
use crate::alert_templates::alert_labels;
use crate::backfill::{check_range_query, points};
use crate::rule::Rule;
use crate::rule_file::read_rules;
use crate::status::seconds;
use variant::{ALERT_BYTES, Variant};

/// Most combinations of threshold, `for` and `keep_firing_for`.
const VARIANTS_MAX: usize = 36;
/// Most evaluations of one variant: 30 days at 15 s fit.
const EVALUATIONS_MAX: i64 = 200_000;
/// Most samples of all results, each counted for every variant that it goes through.
const SAMPLES_MAX: usize = 20_000_000;
/// Most steps of one range query.
const QUERY_STEPS_MAX: i64 = 1440;
/// Steps that a query may have in all its series if it is as large as the one before. Keeps its result small.
const QUERY_SAMPLES: usize = 1_000_000;

/// Why a backtest cannot be made, and what to change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BacktestError {
    /// The rule, the range or the number of variants must change.
    #[error("{0}")]
    Invalid(String),
    /// Its alerts do not fit into the memory.
    #[error(transparent)]
    NoMemory(#[from] NoMemory),
}

/// The evaluation times, both ends included. Milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct BacktestRange {
    /// The first time.
    pub start_ms: i64,
    /// The last time.
    pub end_ms: i64,
    /// The evaluation interval.
    pub step_ms: i64,
}

impl BacktestRange {
    fn evaluations(self) -> i64 {
        (self.end_ms - self.start_ms) / self.step_ms + 1
    }
}

/// A rule, and what is to be tried with it.
#[derive(Clone, Debug, Default)]
pub struct BacktestRule {
    /// The name of its alerts.
    pub name: String,
    /// Its expression.
    pub expr: String,
    /// Its labels. Their templates decide which results are one alert.
    pub labels: BTreeMap<String, String>,
    /// `limit` of its group; 0 for none.
    pub limit: u64,
    /// Other thresholds than that of the expression.
    pub thresholds: Vec<f64>,
    /// `for` of the rule, then other values. Milliseconds.
    pub for_ms: Vec<i64>,
    /// The same for `keep_firing_for`.
    pub keep_firing_ms: Vec<i64>,
    /// `$externalLabels` and `$externalURL` of templates.
    pub external: (Labels, String),
}

/// The variants that share an expression.
struct Expression {
    threshold: Option<f64>,
    rule: Arc<Rule>,
    variants: Vec<Variant>,
    /// The next evaluation time, and the steps of the next query.
    next_ms: i64,
    steps: i64,
}

/// A backtest in progress.
pub struct Backtest {
    given: BacktestRule,
    range: BacktestRange,
    expressions: Vec<Expression>,
    samples: usize,
    /// The most bytes that were charged for the alerts so far.
    charged: usize,
}

/// Removes repeated values, and keeps the order.
fn distinct<T: PartialEq + Copy>(values: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for value in values {
        if !kept.contains(&value) {
            kept.push(value);
        }
    }
    kept
}

impl BacktestRule {
    /// Reads one variant as a rule file would.
    fn read(&self, expr: &str, for_ms: i64, keep_firing_ms: i64) -> Result<Rule, BacktestError> {
        let [hold, keep] = [for_ms, keep_firing_ms].map(format_duration);
        let rule = json!({ "alert": self.name, "expr": expr, "for": hold, "keep_firing_for": keep, "labels": self.labels });
        let file = koios_config::to_yaml(&json!({ "groups": [{ "name": "backtest", "rules": [rule] }] }));
        let mut groups = read_rules("", &file).map_err(|e| {
            BacktestError::Invalid(
                e.what.split_once("group \"backtest\": ").map_or(&*e.what, |(_, why)| why).to_owned(),
            )
        })?;
        let rule = Arc::into_inner(groups.remove(0).rules.remove(0)).expect("BUG: a new rule has one owner");
        check_range_query(&rule).map_err(|e| BacktestError::Invalid(e.to_string()))?;
        Ok(rule)
    }

    /// The expression for each threshold, that of the rule first.
    fn expressions(&self) -> Result<Vec<(Option<f64>, String)>, BacktestError> {
        let mut parsed =
            koios_promql::parse(&self.expr).map_err(|e| BacktestError::Invalid(e.to_string()))?;
        if !matches!(parsed.value_type(), ValueType::Vector | ValueType::Scalar) {
            return Err(BacktestError::Invalid(
                "the expression of an alert must give an instant vector or a scalar".to_owned(),
            ));
        }
        let own = threshold::find(&mut parsed);
        if own.is_none() && !self.thresholds.is_empty() {
            let why = "the expression has no threshold to replace. It must end in a comparison with a number, like `> 5`";
            return Err(BacktestError::Invalid(why.to_owned()));
        }
        let others = distinct(self.thresholds.iter().copied().filter(|other| Some(*other) != own));
        let others = others.into_iter().take(VARIANTS_MAX).map(|other| {
            let mut changed = parsed.clone();
            threshold::replace(&mut changed, other);
            (Some(other), changed.to_string())
        });
        Ok([(own, self.expr.clone())].into_iter().chain(others).collect())
    }
}

impl Backtest {
    /// Prepares all variants. Each lists its last `firings_max` firings. The evaluation times are the multiples of the
    /// step within `range`.
    ///
    /// # Errors
    /// If the rule is invalid, or there are too many variants or evaluations.
    pub fn new(given: BacktestRule, range: BacktestRange, firings_max: usize) -> Result<Self, BacktestError> {
        let [holds, keeps] = [&given.for_ms, &given.keep_firing_ms].map(|all| distinct(all.iter().copied()));
        let texts = given.expressions()?;
        if texts.len() * holds.len() * keeps.len() > VARIANTS_MAX {
            return Err(BacktestError::Invalid(format!(
                "there are more than {VARIANTS_MAX} combinations. Try fewer values"
            )));
        }
        let step_ms = range.step_ms;
        let steps_of = |ms: i64| (i128::from(ms) + i128::from(step_ms) - 1).div_euclid(step_ms.into());
        let longest = |all: &[i64]| steps_of(all.iter().copied().max().unwrap_or(0));
        let (start, end) = (steps_of(range.start_ms), i128::from(range.end_ms.div_euclid(step_ms)));
        let first = start - longest(&holds) - longest(&keeps) - 1;
        if end < start {
            return Err(BacktestError::Invalid(
                "no evaluation falls between start and end. Choose a longer range".to_owned(),
            ));
        } else if end - first > EVALUATIONS_MAX.into() || i64::try_from(first * i128::from(step_ms)).is_err()
        {
            return Err(BacktestError::Invalid(format!(
                "the range and the durations need more than {EVALUATIONS_MAX} evaluations. Shorten them, or choose a \
                 longer step"
            )));
        }
        let [first_ms, start_ms, end_ms] = [first, start, end].map(|steps| steps as i64 * step_ms);
        let (range, mut expressions) = (BacktestRange { start_ms, end_ms, step_ms }, Vec::new());
        for (threshold, text) in texts {
            let durations = holds.iter().flat_map(|hold| keeps.iter().map(move |keep| (*hold, *keep)));
            let variant = |(hold, keep)| Ok(Variant::new(given.read(&text, hold, keep)?, range, firings_max));
            let variants = durations.map(variant).collect::<Result<_, BacktestError>>()?;
            let rule = Arc::new(given.read(&text, 0, 0)?);
            expressions.push(Expression { threshold, rule, variants, next_ms: first_ms, steps: 60 });
        }
        Ok(Self { given, range, expressions, samples: 0, charged: 0 })
    }

    /// The expression and times of the query whose result `add` needs next; `None` at the end.
    pub fn next_query(&self) -> Option<(&str, BacktestRange)> {
        let BacktestRange { end_ms, step_ms, .. } = self.range;
        let next = self.expressions.iter().find(|e| e.next_ms <= end_ms)?;
        let end_ms = end_ms.min(next.next_ms.saturating_add((next.steps - 1).saturating_mul(step_ms)));
        Some((&next.rule.expr, BacktestRange { start_ms: next.next_ms, end_ms, step_ms }))
    }

    /// Takes the result of `next_query`.
    ///
    /// # Errors
    /// If the results have too many samples in all, or `memory` has no room for the alerts.
    pub fn add(&mut self, result: &[MatrixSeries], memory: &MemoryUse) -> Result<(), BacktestError> {
        let Some((_, part)) = self.next_query() else { return Ok(()) };
        let done = self.expressions.iter().take_while(|e| e.next_ms > part.end_ms);
        let done_bytes: usize = done.flat_map(|e| &e.variants).map(Variant::bytes).sum();
        let Some(next) = self.expressions.iter_mut().find(|e| e.next_ms <= part.end_ms) else {
            return Ok(());
        };
        let samples: usize = result.iter().map(|s| s.floats.iter().count() + s.histograms.len()).sum();
        self.samples += samples * next.variants.len();
        if self.samples > SAMPLES_MAX {
            return Err(BacktestError::Invalid(format!(
                "the alerts are active in more than {SAMPLES_MAX} evaluations of series. Choose a shorter range, a longer \
                 step or fewer variants"
            )));
        }
        let mut charge = |bytes: usize| {
            let new = (done_bytes + bytes).saturating_sub(self.charged);
            self.charged += new;
            memory.add(new as u64)
        };
        let mut cursors = Vec::from_iter(result.iter().map(|s| (&s.labels, points(s).peekable(), None)));
        let are_constant = !next.rule.labels.values().any(|text| may_change(text));
        for t_ms in (0..part.evaluations()).map(|step| part.start_ms + step * part.step_ms) {
            koios_model::cooperative::yield_now();
            let mut bytes =
                next.variants.iter().map(Variant::bytes).sum::<usize>() + size_of_val(&cursors[..]);
            // `None` where two series get the same labels, which fails an evaluation.
            let mut alerts = Some(AlertResult::new());
            for (series, points, last) in &mut cursors {
                let Some((_, value)) = points.next_if(|(t, _)| *t == t_ms) else { continue };
                let sample = || VectorSample { labels: (*series).clone(), t_ms, value };
                let labels: Labels =
                    last.take().unwrap_or_else(|| alert_labels(&next.rule, sample(), &self.given.external));
                bytes += labels.heap_bytes() + ALERT_BYTES * (1 + next.variants.len());
                charge(bytes)?;
                *last = are_constant.then(|| labels.clone());
                alerts.take_if(|alerts| alerts.insert(labels, AlertContent::default()).is_some());
            }
            next.variants
                .iter_mut()
                .for_each(|variant| variant.advance(alerts.clone(), t_ms, self.given.limit));
        }
        next.next_ms = part.end_ms.saturating_add(part.step_ms);
        next.steps = ((QUERY_SAMPLES / result.len().max(1)) as i64).clamp(1, QUERY_STEPS_MAX);
        Ok(())
    }

    /// `data` of the response. The first variant is the rule as it was given.
    ///
    /// # Errors
    /// If `memory` has no room for it.
    pub fn finish(self, memory: &MemoryUse) -> Result<Value, BacktestError> {
        memory.add(
            self.expressions.iter().flat_map(|e| &e.variants).map(Variant::response_bytes).sum::<usize>()
                as u64,
        )?;
        let variants = self.expressions.into_iter().flat_map(|Expression { threshold, variants, .. }| {
            variants.into_iter().map(move |variant| variant.finish(threshold))
        });
        Ok(json!({
            "name": self.given.name,
            "start": seconds(self.range.start_ms),
            "end": seconds(self.range.end_ms),
            "step": seconds(self.range.step_ms),
            "variants": Value::from_iter(variants),
        }))
    }
}

/// Whether a label template may give a series another text at another step.
fn may_change(text: &str) -> bool {
    let mut actions = text.split("{{").skip(1).map(|rest| rest.split("}}").next().unwrap_or(rest).trim());
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    !actions.all(|action| action.strip_prefix("$labels.").is_some_and(is_name))
}
