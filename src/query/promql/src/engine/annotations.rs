//! Annotations: warnings and infos that belong to a query result.
//!
//! The texts are Prometheus' and end with their position in the query. The same text for the same position appears
//! once.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use koios_model::format::{float_f, float_g, go_quote};
use koios_model::timestamp::rfc3339;

use crate::syntax::ast::Span;

/// The kind of operation on histograms that an annotation is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HistogramOperation {
    Add,
    Sub,
    Agg,
}

impl HistogramOperation {
    fn text(self) -> &'static str {
        match self {
            HistogramOperation::Add => "addition",
            HistogramOperation::Sub => "subtraction",
            HistogramOperation::Agg => "aggregation",
        }
    }
}

/// Changes that made classic bucket counts monotonic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForcedMonotonicity {
    pub lowest: f64,
    pub highest: f64,
    pub diff: f64,
    pub first_ms: i64,
    pub last_ms: i64,
    pub count: u64,
}

/// Collects the annotations of one evaluation.
#[derive(Default)]
pub(crate) struct Annotations {
    warnings: RefCell<BTreeSet<String>>,
    infos: RefCell<BTreeSet<String>>,
    forced: RefCell<BTreeMap<(String, String), ForcedMonotonicity>>,
}

fn location(span: Span) -> String {
    format!("({}:{})", span.line.max(1), span.col.max(1))
}

/// Returns ` for metric name "x"`, or nothing without a name.
fn for_metric(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" for metric name {}", go_quote(name)) }
}

impl Annotations {
    fn warn(&self, span: Span, text: &str) {
        self.warnings.borrow_mut().insert(format!("PromQL warning: {text} {}", location(span)));
    }

    fn info(&self, span: Span, text: &str) {
        self.infos.borrow_mut().insert(format!("PromQL info: {text} {}", location(span)));
    }

    pub fn invalid_quantile(&self, span: Span, q: f64) {
        self.warn(span, &format!("quantile value should be between 0 and 1, got {}", float_g(q)));
    }

    pub fn invalid_ratio(&self, span: Span, got: f64, to: f64) {
        let (got, to) = (float_g(got), float_g(to));
        self.warn(span, &format!("ratio value should be between -1 and 1, got {got}, capping to {to}"));
    }

    pub fn bad_bucket_label(&self, span: Span, metric: &str, value: &str) {
        let text = format!(
            "bucket label \"le\" is missing or has a malformed value of {}{}",
            go_quote(value),
            for_metric(metric)
        );
        self.warn(span, &text);
    }

    pub fn mixed_floats_histograms(&self, span: Span, metric: &str) {
        self.warn(span, &format!("encountered a mix of histograms and floats{}", for_metric(metric)));
    }

    pub fn mixed_floats_histograms_agg(&self, span: Span) {
        self.warn(span, "encountered a mix of histograms and floats for aggregation");
    }

    pub fn mixed_classic_native(&self, span: Span, metric: &str) {
        let text = format!("vector contains a mix of classic and native histograms{}", for_metric(metric));
        self.warn(span, &text);
    }

    pub fn not_counter(&self, span: Span, metric: &str) {
        self.warn(span, &format!("this native histogram metric is not a counter: {}", go_quote(metric)));
    }

    pub fn not_gauge(&self, span: Span, metric: &str) {
        self.warn(span, &format!("this native histogram metric is not a gauge: {}", go_quote(metric)));
    }

    pub fn mixed_exponential_custom(&self, span: Span, metric: &str) {
        let text = "vector contains a mix of histograms with exponential and custom buckets schemas";
        self.warn(span, &format!("{text}{}", for_metric(metric)));
    }

    pub fn incompatible_buckets(&self, span: Span, op: &str) {
        self.warn(span, &format!("incompatible bucket layout encountered for binary operator {op}"));
    }

    pub fn sort_in_range(&self, span: Span) {
        self.warn(span, SORT);
    }

    pub fn reset_collision(&self, span: Span, op: HistogramOperation) {
        self.warn(span, &format!("conflicting counter resets during histogram {}", op.text()));
    }

    pub fn start_overlap(&self, span: Span, metric: &str) {
        let text = "sample has start time that overlaps with previous sample timestamp";
        self.warn(span, &format!("{text} for metric {}", go_quote(metric)));
    }

    pub fn possible_non_counter(&self, span: Span, metric: &str) {
        let text = "metric might not be a counter, name does not end in _total/_sum/_count/_bucket:";
        self.info(span, &format!("{text} {}", go_quote(metric)));
    }

    pub fn possible_non_counter_label(&self, span: Span, metric: &str, label: &str) {
        let text = "metric might not be a counter, __type__ label is not set to \"counter\" or \"histogram\"";
        self.info(span, &format!("{text}, got {}: {}", go_quote(label), go_quote(metric)));
    }

    pub fn incompatible_types(&self, span: Span, left: &str, op: &str, right: &str) {
        let text = "incompatible sample types encountered for binary operator";
        self.info(span, &format!("{text} {}: {left} {op} {right}", go_quote(op)));
    }

    pub fn histogram_ignored(&self, span: Span, aggregation: &str) {
        self.info(span, &format!("ignored histogram in {aggregation} aggregation"));
    }

    pub fn histogram_ignored_in_range(&self, span: Span, metric: &str) {
        let text = "ignored histograms in a range containing both floats and histograms";
        self.info(span, &format!("{text}{}", for_metric(metric)));
    }

    pub fn quantile_nan(&self, span: Span, metric: &str) {
        let text = "input to histogram_quantile has NaN observations, result is NaN";
        self.info(span, &format!("{text}{}", for_metric(metric)));
    }

    pub fn quantile_skew(&self, span: Span, metric: &str) {
        let text = "input to histogram_quantile has NaN observations, result is skewed higher";
        self.info(span, &format!("{text}{}", for_metric(metric)));
    }

    pub fn fraction_nan(&self, span: Span, metric: &str) {
        let text = "input to histogram_fraction has NaN observations, which are excluded from all fractions";
        self.info(span, &format!("{text}{}", for_metric(metric)));
    }

    pub fn mismatched_custom(&self, span: Span, op: HistogramOperation) {
        self.info(span, &format!("mismatched custom buckets were reconciled during {}", op.text()));
    }

    /// Records changed bucket counts. They are combined over all steps into one text.
    pub fn forced_monotonicity(&self, span: Span, metric: &str, f: ForcedMonotonicity) {
        self.force((metric.to_owned(), location(span)), f);
    }

    /// Adds the texts of another node.
    pub fn add_texts(&self, warnings: &[String], infos: &[String]) {
        self.warnings.borrow_mut().extend(warnings.iter().cloned());
        self.infos.borrow_mut().extend(infos.iter().cloned());
    }

    /// Adds the annotations of another collector.
    pub fn merge(&self, other: Self) {
        self.warnings.borrow_mut().extend(other.warnings.into_inner());
        self.infos.borrow_mut().extend(other.infos.into_inner());
        other.forced.into_inner().into_iter().for_each(|(at, f)| self.force(at, f));
    }

    fn force(&self, at: (String, String), f: ForcedMonotonicity) {
        let mut all = self.forced.borrow_mut();
        all.entry(at)
            .and_modify(|old| {
                old.lowest = old.lowest.min(f.lowest);
                old.highest = old.highest.max(f.highest);
                old.diff = old.diff.max(f.diff);
                old.first_ms = old.first_ms.min(f.first_ms);
                old.last_ms = old.last_ms.max(f.last_ms);
                old.count += f.count;
            })
            .or_insert(f);
    }

    /// Takes the warnings and infos, sorted.
    pub fn finish(&self) -> (Vec<String>, Vec<String>) {
        let mut infos = self.infos.take();
        for ((metric, location), f) in self.forced.take() {
            infos.insert(forced_text(&metric, &location, &f));
        }
        (self.warnings.take().into_iter().collect(), infos.into_iter().collect())
    }
}

/// Removes positions and numbers from annotations, like Thanos, and drops the one about `sort` in range queries,
/// which Thanos does not have.
pub fn bare_notes(notes: &[String]) -> Vec<String> {
    let bare = |text: &String| {
        let text = text
            .rsplit_once(" (")
            .filter(|(_, location)| is_location(location))
            .map_or(text.as_str(), |(t, _)| t);
        let text =
            if text.starts_with(FORCED) { text.split(", from buckets").next().unwrap_or(text) } else { text };
        text.to_owned()
    };
    let bare: BTreeSet<String> = notes.iter().filter(|t| !t.contains(SORT)).map(bare).collect();
    bare.into_iter().collect()
}

/// Whether the text of an annotation has counts and times of all steps, so that it holds for one range only.
pub fn summarizes_steps(note: &str) -> bool {
    note.starts_with(FORCED)
}

fn is_location(text: &str) -> bool {
    let digits = |t: &str| !t.is_empty() && t.bytes().all(|b| b.is_ascii_digit());
    let location = text.strip_suffix(')').and_then(|t| t.split_once(':'));
    location.is_some_and(|(line, col)| digits(line) && digits(col))
}

const FORCED: &str = "PromQL info: input to histogram_quantile needed to be fixed for monotonicity";
const SORT: &str = "sort is ineffective for range queries since results are always ordered by labels";

fn forced_text(metric: &str, location: &str, f: &ForcedMonotonicity) -> String {
    let second = |ms: i64| rfc3339(ms - ms.rem_euclid(1000));
    format!(
        "{FORCED} (see \
         https://prometheus.io/docs/prometheus/latest/querying/functions/#histogram_quantile){}, from buckets \
         {} to {}, with a max diff of {}, over {} samples from {} to {} {location}",
        for_metric(metric),
        float_g(f.lowest),
        float_g(f.highest),
        two_digits(f.diff),
        f.count,
        second(f.first_ms),
        second(f.last_ms),
    )
}

/// Formats a number like Go's `%.2g`.
fn two_digits(v: f64) -> String {
    if v == 0.0 || !v.is_finite() {
        return float_f(v);
    }
    let rounded: f64 = format!("{v:.1e}").parse().unwrap_or(v);
    let exponent = rounded.abs().log10().floor();
    if !(-4.0..2.0).contains(&exponent) {
        return koios_model::format::float_e(rounded);
    }
    float_f(rounded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_notes_have_no_place_and_no_numbers() {
        let notes = Annotations::default();
        let span = |line| Span { line, col: 7, ..Span::default() };
        notes.invalid_quantile(span(1), 2.0);
        notes.invalid_quantile(span(3), 2.0);
        notes.sort_in_range(span(1));
        let f =
            ForcedMonotonicity { lowest: 0.1, highest: 1.0, diff: 2.0, first_ms: 0, last_ms: 5, count: 3 };
        notes.forced.borrow_mut().insert((String::new(), location(span(1))), f);
        let (warnings, infos) = notes.finish();
        assert_eq!((warnings.len(), infos.len()), (3, 1));
        assert_eq!(
            bare_notes(&warnings),
            ["PromQL warning: quantile value should be between 0 and 1, got 2"]
        );
        let page = "https://prometheus.io/docs/prometheus/latest/querying/functions/#histogram_quantile";
        assert_eq!(bare_notes(&infos), [format!("{FORCED} (see {page})")]);
    }
}
