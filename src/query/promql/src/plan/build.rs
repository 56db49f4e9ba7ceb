//! Converts the syntax tree into a query plan.
//!
//! Keeps the evaluation times of each node while it visits the tree, so that each select gets exactly the sample
//! times that may be needed, also inside nested subqueries.

use koios_model::{METRIC_NAME, MatchType, Matcher};

use crate::api::{EvalError, QueryParams, Select, SelectHints};
use crate::engine::Timeline;
use crate::syntax::ast::{
    AggOp, AggregateExpr, AtModifier, BinaryExpr, BinaryOp, CallExpr, Expr, ExprKind, MatchCardinality,
    MatrixSelector, RangeEdges, Span, SubqueryExpr, ValueType, VectorSelector,
};

use super::duration::{resolve, resolve_positive};
use super::node::{
    AggregateNode, BinaryNode, CallNode, MatrixArg, PlanNode, PlanNodeKind, SelectNode, SubqueryNode,
    has_one_name,
};
use super::{TIME_MAX_MS, grouped_join, series_order};

/// Functions that support `anchored`, and those of them that also support `smoothed`.
const ANCHORED: [&str; 5] = ["changes", "delta", "increase", "rate", "resets"];
const SMOOTHED: [&str; 3] = ["delta", "increase", "rate"];

/// Aggregations whose result has no labels of the elements except the grouping labels.
const NAMELESS: [&str; 9] = ["sum", "avg", "count", "min", "max", "group", "stddev", "stdvar", "quantile"];

/// Functions whose value may differ between steps even if their arguments do not.
const STEP_DEPENDENT: [&str; 16] = [
    "days_in_month",
    "day_of_month",
    "day_of_week",
    "day_of_year",
    "end",
    "hour",
    "minute",
    "month",
    "predict_linear",
    "range",
    "start",
    "start_timestamp",
    "step",
    "time",
    "timestamp",
    "year",
];

pub(super) fn build(expr: &Expr, params: &QueryParams) -> Result<(PlanNode, Vec<Select>), EvalError> {
    let asked = (params.start_ms, params.end_ms);
    let mut b = Builder { params, selects: Vec::new(), path: Vec::new(), asked };
    let step = if params.is_instant() { 1 } else { params.step_ms };
    let timeline = Timeline::new(params.start_ms, params.end_ms, step);
    b.check_steps(&timeline)?;
    let root = b.node(expr, &timeline)?;
    series_order::mark(&root, params.is_instant(), &mut b.selects);
    Ok((root, b.selects))
}

/// The nodes around a selector, outermost first.
enum EnclosingNode {
    Call(&'static str),
    Aggregate(String, Vec<String>, bool),
    Subquery,
    Binary,
    Unary,
}

struct Builder<'a> {
    params: &'a QueryParams,
    selects: Vec<Select>,
    path: Vec<EnclosingNode>,
    /// Time range of the current query or subquery, before the ranges and offsets of its selectors. For a subquery
    /// it is the whole range, not only from the first step on. Deduplication of replicas depends on the first
    /// sample that is read, and Prometheus and Thanos begin to read there.
    asked: (i64, i64),
}

type Built<T> = Result<T, EvalError>;

impl Builder<'_> {
    fn check_steps(&self, timeline: &Timeline) -> Built<()> {
        let max = self.params.limits.steps_max;
        if timeline.n as u64 > max {
            let n = timeline.n;
            return Err(EvalError::exec(format!("evaluation needs {n} steps, more than the limit of {max}")));
        }
        Ok(())
    }

    fn node(&mut self, expr: &Expr, tl: &Timeline) -> Built<PlanNode> {
        let ty = expr.value_type();
        let (kind, invariant) = match &expr.kind {
            ExprKind::Number(n) => (PlanNodeKind::Number(n.value), true),
            ExprKind::String(s) => (PlanNodeKind::Text(s.clone()), true),
            ExprKind::Paren(e) => {
                let inner = self.node(e, tl)?;
                let invariant = inner.invariant;
                (PlanNodeKind::Paren(Box::new(inner)), invariant)
            }
            ExprKind::Unary(negative, e) => {
                self.path.push(EnclosingNode::Unary);
                let inner = self.node(e, tl)?;
                self.path.pop();
                let invariant = inner.invariant;
                (PlanNodeKind::Unary(*negative, Box::new(inner)), invariant)
            }
            ExprKind::Vector(v) => {
                let select = self.select(v, expr.span, tl, 0)?;
                let invariant = select.at.is_some();
                (PlanNodeKind::Select(select), invariant)
            }
            ExprKind::Matrix(m) => self.matrix(m, tl)?,
            ExprKind::Subquery(s) => self.subquery(s, tl)?,
            ExprKind::Call(c) => self.call(c, expr.span, tl)?,
            ExprKind::Aggregate(a) => self.aggregate(a, tl)?,
            ExprKind::Binary(b) => self.binary(b, tl)?,
        };
        Ok(PlanNode { kind, span: expr.span, ty, invariant })
    }

    fn matrix(&mut self, m: &MatrixSelector, tl: &Timeline) -> Built<(PlanNodeKind, bool)> {
        let range = resolve_positive(&m.range, self.params)?;
        let select = self.select(&m.selector, m.selector_span, tl, range)?;
        let invariant = select.at.is_some();
        Ok((PlanNodeKind::Matrix(MatrixArg::Select { select, range }), invariant))
    }

    fn subquery(&mut self, s: &SubqueryExpr, tl: &Timeline) -> Built<(PlanNodeKind, bool)> {
        let range = resolve_positive(&s.range, self.params)?;
        let step = match &s.step {
            Some(step) => resolve_positive(step, self.params)?,
            None => self.params.default_subquery_step_ms.max(1),
        };
        let offset = resolve(&s.offset, self.params)?;
        let at = self.at(s.at);
        let placeholder = PlanNode {
            kind: PlanNodeKind::Number(0.0),
            span: Span::default(),
            ty: ValueType::Vector,
            invariant: true,
        };
        let mut node = SubqueryNode { expr: placeholder, range, step, offset, at };
        let inner = node.timeline(tl);
        self.check_steps(&inner)?;
        self.path.push(EnclosingNode::Subquery);
        let (first, last) = at.map_or(self.asked, |t| (t, t));
        let (first, last) = (first.saturating_sub(offset), last.saturating_sub(offset));
        let asked = std::mem::replace(&mut self.asked, (first.saturating_sub(range), last));
        node.expr = self.node(&s.expr, &inner)?;
        self.asked = asked;
        self.path.pop();
        Ok((PlanNodeKind::Matrix(MatrixArg::Subquery(Box::new(node))), at.is_some()))
    }

    fn call(&mut self, c: &CallExpr, span: Span, tl: &Timeline) -> Built<(PlanNodeKind, bool)> {
        let name_unseen = matches!(self.path.last(), Some(EnclosingNode::Aggregate(op, by_labels, true))
            if NAMELESS.contains(&op.as_str()) && !by_labels.iter().any(|l| l.starts_with("__")));
        self.path.push(EnclosingNode::Call(c.func.name));
        let mut args = Vec::with_capacity(c.args.len());
        for arg in &c.args {
            if let ExprKind::Matrix(m) = &arg.unwrap_parens().kind {
                edges_allowed(m.selector.edges, c.func.name)?;
            }
            args.push(self.node(arg, tl)?);
        }
        self.path.pop();
        if matches!(c.func.name, "absent" | "absent_over_time" | "scalar") {
            args[0].limit_labels(&[]);
        }
        if c.func.name == "info" {
            let info = self.info_select(c, &args[0], tl)?;
            let node =
                PlanNode { kind: PlanNodeKind::Select(info), span, ty: ValueType::Vector, invariant: false };
            args.truncate(1);
            args.push(node);
        }
        let invariant = !STEP_DEPENDENT.contains(&c.func.name) && args.iter().all(|a| a.invariant);
        Ok((PlanNodeKind::Call(Box::new(CallNode { func: c.func, args, name_unseen })), invariant))
    }

    fn aggregate(&mut self, a: &AggregateExpr, tl: &Timeline) -> Built<(PlanNodeKind, bool)> {
        self.path.push(EnclosingNode::Aggregate(a.op.as_str().to_owned(), a.grouping.clone(), !a.without));
        let expr = self.node(&a.expr, tl)?;
        let param = match &a.param {
            Some(p) => Some(self.node(p, tl)?),
            None => None,
        };
        self.path.pop();
        let invariant = expr.invariant && param.as_ref().is_none_or(|p| p.invariant);
        let mut node =
            AggregateNode { op: a.op, expr, param, grouping: a.grouping.clone(), without: a.without };
        // A ranking reads the other labels of the elements that it has chosen.
        if !a.without && !matches!(a.op, AggOp::Limitk | AggOp::LimitRatio) {
            node.expr.limit_labels(&a.grouping);
        }
        if NAMELESS.contains(&a.op.as_str()) {
            grouped_join::mark(&mut node, &self.params.options);
        }
        Ok((PlanNodeKind::Aggregate(Box::new(node)), invariant))
    }

    fn binary(&mut self, b: &BinaryExpr, tl: &Timeline) -> Built<(PlanNodeKind, bool)> {
        self.path.push(EnclosingNode::Binary);
        let (mut lhs, mut rhs) = (self.node(&b.lhs, tl)?, self.node(&b.rhs, tl)?);
        self.path.pop();
        labels_matched(b, true).inspect(|names| lhs.limit_labels(names));
        labels_matched(b, false).inspect(|names| rhs.limit_labels(names));
        let invariant = lhs.invariant && rhs.invariant;
        let node = BinaryNode {
            op: b.op,
            lhs,
            rhs,
            matching: b.matching.clone(),
            return_bool: b.return_bool,
            is_only_grouped: false,
        };
        Ok((PlanNodeKind::Binary(Box::new(node)), invariant))
    }

    fn at(&self, at: Option<AtModifier>) -> Option<i64> {
        at.map(|at| match at {
            AtModifier::Time(t) => t.clamp(-TIME_MAX_MS, TIME_MAX_MS),
            AtModifier::Start => self.params.start_ms,
            AtModifier::End => self.params.end_ms,
        })
    }

    /// Creates the select of a selector. `range` is 0 for an instant selector.
    fn select(&mut self, v: &VectorSelector, span: Span, tl: &Timeline, range: i64) -> Built<SelectNode> {
        let offset = resolve(&v.offset, self.params)?;
        let (at, options) = (self.at(v.at), &self.params.options);
        let mut node = SelectNode {
            input: 0,
            matchers: v.matchers.clone().into(),
            offset,
            at,
            edges: v.edges,
            stats_only: self.stats_only(),
            span,
            bounds: (0, 0),
            labels: None,
            stays_unique: options.delayed_name_removal
                || (has_one_name(&v.matchers) && !options.type_and_unit_labels),
        };
        self.register(&mut node, tl, range);
        Ok(node)
    }

    /// Creates the select of `info`: the info metrics, at the times at which its argument `base` is read.
    fn info_select(&mut self, c: &CallExpr, base: &PlanNode, tl: &Timeline) -> Built<SelectNode> {
        let mut matchers: Vec<Matcher> = match c.args.get(1).map(|a| &a.kind) {
            Some(ExprKind::Vector(v)) => v.matchers.clone(),
            _ => Vec::new(),
        };
        let names: Vec<&Matcher> = matchers.iter().filter(|m| m.name == METRIC_NAME).collect();
        if names.is_empty() {
            matchers.insert(0, Matcher::equal(METRIC_NAME, "target_info"));
        } else if names.iter().all(|m| matches!(m.kind, MatchType::NotEqual | MatchType::NotRegex)) {
            let suffix = Matcher::new(MatchType::Regex, METRIC_NAME, ".+_info");
            matchers.insert(0, suffix.map_err(|e| EvalError::exec(e.to_string()))?);
        }
        let (at, offset) = first_selector_time(base, None, 0).unwrap_or_default();
        let mut node = SelectNode {
            matchers: matchers.into(),
            offset,
            at,
            span: c.args[0].span,
            ..SelectNode::default()
        };
        self.register(&mut node, tl, 0);
        Ok(node)
    }

    /// Assigns a select to a selector. Equal selects are shared.
    fn register(&mut self, node: &mut SelectNode, tl: &Timeline, range: i64) {
        let lookback = self.params.lookback_ms;
        let back = match (range, node.edges) {
            (0, _) => lookback,
            (r, RangeEdges::Plain) => r,
            (r, _) => r.saturating_add(lookback),
        };
        let ahead = if node.edges == RangeEdges::Smoothed { lookback } else { 0 };
        let (first, last) = (node.reference(tl.start), node.reference(tl.end()));
        let min = first.saturating_sub(back).saturating_add(1);
        let max = last.saturating_add(ahead);
        node.bounds = (min, max);
        let begin = node.reference(self.asked.0).saturating_sub(back).saturating_add(1);
        let min = min.min(begin);
        let hints = self.hints(range, tl.step);
        let same = |s: &&Select| {
            s.matchers[..] == node.matchers[..]
                && (s.min_time_ms, s.max_time_ms) == (min, max)
                && s.hints == hints
        };
        if let Some(s) = self.selects.iter().find(same) {
            node.input = s.id;
            return;
        }
        node.input = self.selects.len();
        self.selects.push(Select {
            id: node.input,
            matchers: node.matchers.to_vec(),
            min_time_ms: min,
            max_time_ms: max,
            hints,
            is_unordered: false,
        });
    }

    fn hints(&self, range: i64, step: i64) -> SelectHints {
        let mut hints = SelectHints { range_ms: range, step_ms: step, ..SelectHints::default() };
        if let Some(EnclosingNode::Aggregate(_, grouping, by)) = self.path.last() {
            hints.grouping.clone_from(grouping);
            hints.by = *by;
        }
        for around in self.path.iter().rev() {
            match around {
                EnclosingNode::Call(name) => hints.func = (*name).to_owned(),
                EnclosingNode::Aggregate(op, ..) => hints.func.clone_from(op),
                // The elements of a subquery or after a sign still come from one selector.
                EnclosingNode::Subquery | EnclosingNode::Unary => continue,
                EnclosingNode::Binary => {}
            }
            break;
        }
        hints
    }

    /// Whether no function above uses the buckets of histograms.
    fn stats_only(&self) -> bool {
        let mut stats = false;
        for around in self.path.iter().rev() {
            match around {
                EnclosingNode::Subquery => return false,
                EnclosingNode::Binary | EnclosingNode::Call("scalar") => break,
                EnclosingNode::Call("histogram_count" | "histogram_sum" | "histogram_avg") => stats = true,
                EnclosingNode::Call("histogram_quantile" | "histogram_quantiles" | "histogram_fraction") => {
                    return false;
                }
                _ => {}
            }
        }
        stats
    }
}

/// The labels of one operand that decide which elements match and that reach the result; `None` means all.
fn labels_matched(b: &BinaryExpr, is_left: bool) -> Option<Vec<String>> {
    let are_vectors = || [&b.lhs, &b.rhs].iter().all(|side| side.value_type() == ValueType::Vector);
    let m = b.matching.as_ref().filter(|m| m.on && are_vectors())?;
    let gives_its_labels = match m.card {
        _ if b.op.is_set() => is_left || b.op == BinaryOp::Or,
        MatchCardinality::ManyToOne => is_left,
        MatchCardinality::OneToMany => !is_left,
        MatchCardinality::OneToOne | MatchCardinality::ManyToMany => false,
    };
    (!gives_its_labels).then(|| [&m.labels[..], &m.include].concat())
}

fn edges_allowed(edges: RangeEdges, func: &str) -> Built<()> {
    let (name, allowed): (_, &[&str]) = match edges {
        RangeEdges::Plain => return Ok(()),
        RangeEdges::Anchored => ("anchored", &ANCHORED),
        RangeEdges::Smoothed => ("smoothed", &SMOOTHED),
    };
    if allowed.contains(&func) {
        return Ok(());
    }
    let list = allowed.join(", ");
    Err(EvalError::exec(format!("{name} modifier can only be used with: {list} - not with {func}")))
}

impl SubqueryNode {
    /// The evaluation times that are needed for the windows of all outer times.
    pub(crate) fn timeline(&self, outer: &Timeline) -> Timeline {
        let from = self.reference(outer.start).saturating_sub(self.range);
        let to = self.reference(outer.end());
        let mut start = from.saturating_sub(from.rem_euclid(self.step));
        if start <= from {
            start = start.saturating_add(self.step);
        }
        Timeline::new(start, to, self.step)
    }
}

/// `@` and offset of the first selector at or below a node, to which subqueries around it have added these.
fn first_selector_time(node: &PlanNode, at: Option<i64>, offset: i64) -> Option<(Option<i64>, i64)> {
    let inside = |own_at: Option<i64>, own_offset: i64| match own_at {
        Some(_) => (own_at, own_offset),
        None => (at, offset.saturating_add(own_offset)),
    };
    if let Some(select) = node.as_select() {
        return Some(inside(select.at, select.offset));
    }
    let (at, offset) = match &node.kind {
        PlanNodeKind::Matrix(MatrixArg::Subquery(s)) => inside(s.at, s.offset),
        PlanNodeKind::Aggregate(a) => return first_selector_time(&a.expr, at, offset),
        _ => (at, offset),
    };
    node.children().find_map(|child| first_selector_time(child, at, offset))
}
