//! Suggests recording rules for expressions that are asked again and again and reduce many samples to few points. Pure.
//!
//! A query of the recorded series reads one sample for each point. The saving assumes that time follows the samples,
//! and leaves out what the rule itself costs.

use koios_model::{METRIC_NAME, MatchType};
use koios_promql::syntax::ast::ExprKind;
use koios_promql::{Expr, parse};
use serde_json::{Value, json};

use super::SHOWN_MAX;
use super::statistics::QueryTotals;

const COUNT_MIN: u64 = 3;
const SAVED_MIN: f64 = 0.75;

pub(super) fn suggest(fingerprint: &str, text: &str, totals: &QueryTotals) -> Option<Value> {
    let saved = 1.0 - totals.points as f64 / totals.samples.max(1) as f64;
    // A rule has no range and no step. A text of the greatest length was shortened.
    let fits_rule = text.len() + 4 < SHOWN_MAX
        && ![" @ ", "start()", "end()", "range()", "step()"].iter().any(|t| text.contains(t));
    if totals.count - totals.errors < COUNT_MIN
        || totals.of_rules > 0
        || totals.samples == 0
        || saved < SAVED_MIN
        || !fits_rule
    {
        return None;
    }
    Some(json!({
        "record": rule_name(&parse(text).ok()?)?,
        "expr": text,
        "fingerprint": fingerprint,
        "count": totals.count,
        "savedShare": saved,
        "savedSeconds": saved * totals.seconds,
    }))
}

/// `level:metric:operations`, from the way to the first selector. `None` without an aggregation.
fn rule_name(mut expr: &Expr) -> Option<String> {
    let (mut level, mut operations) = (None, Vec::new());
    let selector = loop {
        match &expr.kind {
            ExprKind::Vector(selector) => break &**selector,
            ExprKind::Matrix(m) => {
                operations
                    .last_mut()
                    .into_iter()
                    .for_each(|last: &mut String| last.push_str(&m.range.to_string()));
                break &m.selector;
            }
            ExprKind::Subquery(_) if operations.is_empty() => return None,
            ExprKind::Aggregate(a) => {
                level.get_or_insert(if a.without || a.grouping.is_empty() {
                    "all".to_owned()
                } else {
                    a.grouping.join("_")
                });
                operations.push(a.op.as_str().to_owned());
            }
            ExprKind::Call(call) => operations.push(call.func.name.to_owned()),
            _ => {}
        }
        expr = expr.children().into_iter().find(|child| !child.selectors().is_empty())?;
    };
    let metric =
        &selector.matchers.iter().find(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal)?.value;
    let name = format!("{}:{}:{}", level?, metric.trim_end_matches("_total"), operations.join("_"));
    Some(name.replace(|c: char| !c.is_ascii_alphanumeric() && c != ':', "_"))
}
