//! Whether the rows that a query gives without some of its data would be there with all of it. This decides which alerts may
//! begin while data is missing: `sum(errors) > 5` may, `sum(workers) < 5` and `absent(up)` may not.
//!
//! Summed and multiplied values are taken to be positive. Averages, quantiles and ratios are taken as they are, unless much
//! of a long window is missing.

use std::ops::Range;

use super::{BinaryNode, CallNode, PlanNode, PlanNodeKind, QueryPlan};
use crate::syntax::ast::{AggOp, BinaryOp};

/// What a select may lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortfall {
    /// It is complete.
    #[default]
    Nothing,
    /// Whole series. The others have all their samples.
    Series,
    /// Samples of a few minutes, or of a small part of its window.
    Brief,
    /// More samples.
    Long,
}

/// Which rows of a result would be there with all data too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// All of them.
    All,
    /// Those of these operands of the outermost `or`s, as positions in the query.
    Operands(Vec<Range<usize>>),
}

/// How a value relates to the one that all data would give.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Bias {
    #[default]
    None,
    Low,
    High,
    Unknown,
}

impl Bias {
    fn flipped(self) -> Self {
        match self {
            Self::Low => Self::High,
            Self::High => Self::Low,
            other => other,
        }
    }

    /// Of a value that grows with both.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, bias) | (bias, Self::None) => bias,
            _ if self == other => self,
            _ => Self::Unknown,
        }
    }

    /// Of a value that may move either way with this one.
    fn scrambled(self) -> Self {
        if self == Self::None { self } else { Self::Unknown }
    }
}

/// What is known of the rows of a node.
#[derive(Clone, Copy, Default)]
struct Rows {
    shortfall: Shortfall,
    bias: Bias,
    /// Whether a row may be there only because data is missing.
    may_be_false: bool,
}

impl Rows {
    fn is_short(self) -> bool {
        self.shortfall != Shortfall::Nothing
    }

    fn lacks_samples(self) -> bool {
        self.shortfall >= Shortfall::Brief
    }

    fn and(self, other: Self) -> Self {
        Self {
            shortfall: self.shortfall.max(other.shortfall),
            bias: self.bias.and(other.bias),
            may_be_false: self.may_be_false || other.may_be_false,
        }
    }

    /// The bias of an average, a quantile or a ratio.
    fn estimate(self) -> Bias {
        if self.shortfall == Shortfall::Long || self.bias == Bias::Unknown {
            Bias::Unknown
        } else {
            Bias::None
        }
    }
}

fn number(node: &PlanNode) -> Option<f64> {
    match &node.unwrap_parens().kind {
        PlanNodeKind::Number(n) => Some(*n),
        PlanNodeKind::Unary(is_negative, n) => number(n).map(|n| if *is_negative { -n } else { n }),
        PlanNodeKind::Call(c) if c.func.name == "vector" => number(&c.args[0]),
        _ => None,
    }
}

fn rows(node: &PlanNode, shortfalls: &[Shortfall]) -> Rows {
    if let Some(select) = node.as_select() {
        return Rows { shortfall: shortfalls[select.input], ..Rows::default() };
    }
    if let PlanNodeKind::Binary(b) = &node.kind {
        return of_binary(b, rows(&b.lhs, shortfalls), rows(&b.rhs, shortfalls));
    }
    let input = node.children().map(|child| rows(child, shortfalls)).fold(Rows::default(), Rows::and);
    let bias = match &node.kind {
        _ if !input.is_short() => return input,
        PlanNodeKind::Unary(true, _) => input.bias.flipped(),
        PlanNodeKind::Call(c) if c.func.name.starts_with("absent") => {
            return Rows { may_be_false: true, ..input };
        }
        PlanNodeKind::Call(c) => of_call(c, input),
        PlanNodeKind::Aggregate(a) => match a.op {
            AggOp::Sum | AggOp::Max => input.bias.and(Bias::Low),
            AggOp::Min => input.bias.and(Bias::High),
            AggOp::CountValues if input.bias != Bias::None => return Rows { may_be_false: true, ..input },
            AggOp::Count | AggOp::CountValues => Bias::Low,
            AggOp::Group => Bias::None,
            AggOp::Avg | AggOp::Quantile => input.bias.and(input.estimate()),
            AggOp::Stddev | AggOp::Stdvar => input.estimate(),
            AggOp::Topk | AggOp::Bottomk | AggOp::Limitk | AggOp::LimitRatio => input.bias,
        },
        _ => input.bias,
    };
    Rows { bias, ..input }
}

fn of_call(c: &CallNode, input: Rows) -> Bias {
    let bias = input.bias;
    let of_window = |own: Bias| if input.lacks_samples() { own } else { Bias::None };
    match c.func.name {
        "present_over_time" => Bias::None,
        "sum_over_time" | "max_over_time" => bias.and(of_window(Bias::Low)),
        "min_over_time" => bias.and(of_window(Bias::High)),
        "avg_over_time" | "quantile_over_time" => bias.and(input.estimate()),
        "count_over_time" | "rate" | "increase" | "changes" | "resets" | "timestamp" => {
            bias.scrambled().and(of_window(Bias::Low))
        }
        "irate" | "idelta" => bias.scrambled(),
        "histogram_quantile"
        | "histogram_quantiles"
        | "histogram_fraction"
        | "histogram_avg"
        | "histogram_stddev"
        | "histogram_stdvar" => input.estimate(),
        // These grow with their argument.
        "last_over_time" | "vector" | "scalar" | "info" | "label_replace" | "label_join" | "clamp"
        | "clamp_min" | "clamp_max" | "round" | "ceil" | "floor" | "sgn" | "exp" | "ln" | "log2"
        | "log10" | "sqrt" | "histogram_count" | "histogram_sum" => bias,
        name if name.starts_with("sort") => bias,
        _ if c.args.iter().any(|arg| arg.as_matrix().is_some()) => bias.scrambled().and(input.estimate()),
        _ => bias.scrambled(),
    }
}

/// Whether the value of a node follows the clock.
fn reads_time(node: &PlanNode) -> bool {
    node.find(&|node| matches!(&node.kind, PlanNodeKind::Call(c) if c.func.name == "time")).is_some()
}

/// Whether a node is this aggregation or this function.
fn takes(node: &PlanNode, op: AggOp, function: &str) -> bool {
    match &node.unwrap_parens().kind {
        PlanNodeKind::Aggregate(a) => a.op == op,
        PlanNodeKind::Call(c) => c.func.name == function,
        _ => false,
    }
}

fn of_binary(b: &BinaryNode, mut lhs: Rows, mut rhs: Rows) -> Rows {
    // Beside the clock, an old value is a wrong one: the time of a heartbeat falls behind.
    for (side, other) in [(&mut lhs, &b.rhs), (&mut rhs, &b.lhs)] {
        if !b.op.is_set() && side.lacks_samples() && reads_time(other) {
            side.bias = side.bias.and(Bias::Low);
        }
    }
    let both = lhs.and(rhs);
    let fills = b.matching.as_ref().is_some_and(|m| m.fill_left.is_some() || m.fill_right.is_some());
    let mut may_be_false = both.may_be_false || (fills && both.is_short());
    // Where both sides lack the same share, it cancels out.
    let is_ratio = lhs.bias == Bias::Low && rhs.bias == Bias::Low;
    let difference = lhs.bias.and(rhs.bias.flipped());
    let ratio = if is_ratio { both.estimate() } else { difference };
    let signed = |bias: Bias| {
        let is_negative = [&b.lhs, &b.rhs].into_iter().any(|side| number(side).is_some_and(|n| n < 0.0));
        if is_negative { bias.flipped() } else { bias }
    };
    let bias = match b.op {
        BinaryOp::Add => both.bias,
        BinaryOp::Sub => difference,
        BinaryOp::Mul => signed(both.bias),
        BinaryOp::Div => signed(ratio),
        BinaryOp::And => lhs.bias,
        BinaryOp::Unless => {
            may_be_false |= rhs.is_short();
            lhs.bias
        }
        // A constant stands in for rows that are only missing.
        BinaryOp::Or if lhs.is_short() && !rhs.is_short() => {
            lhs.bias.and(if number(&b.rhs) == Some(0.0) { Bias::Low } else { Bias::Unknown })
        }
        BinaryOp::Or => both.bias,
        op if op.is_comparison() => {
            let of_truth = match op {
                BinaryOp::Gt | BinaryOp::Ge => ratio,
                BinaryOp::Lt | BinaryOp::Le => ratio.flipped(),
                BinaryOp::Ne if number(&b.rhs) == Some(0.0) => difference,
                // The values are taken to be 0 or 1.
                BinaryOp::Eq if number(&b.rhs) == Some(1.0) && takes(&b.lhs, AggOp::Max, "max_over_time") => {
                    difference
                }
                BinaryOp::Eq if number(&b.rhs) == Some(0.0) && takes(&b.lhs, AggOp::Min, "min_over_time") => {
                    difference.flipped()
                }
                _ => difference.scrambled(),
            };
            may_be_false |= !b.return_bool && !matches!(of_truth, Bias::None | Bias::Low);
            let of_kept = if b.lhs.has_rows() { lhs.bias } else { rhs.bias };
            if b.return_bool { of_truth } else { of_kept }
        }
        _ => both.bias.scrambled(),
    };
    Rows { shortfall: both.shortfall, bias, may_be_false }
}

fn add_operands(node: &PlanNode, shortfalls: &[Shortfall], found: &mut Vec<Range<usize>>) {
    match &node.unwrap_parens().kind {
        PlanNodeKind::Binary(b) if b.op == BinaryOp::Or => {
            [&b.lhs, &b.rhs].into_iter().for_each(|side| add_operands(side, shortfalls, found))
        }
        _ if rows(node, shortfalls).may_be_false => {}
        _ => found.push(node.span.start..node.span.end),
    }
}

impl QueryPlan {
    /// `shortfalls` has one entry for each select.
    pub fn evidence(&self, shortfalls: &[Shortfall]) -> Evidence {
        let found = self.with_stack(|| {
            if !rows(&self.root, shortfalls).may_be_false {
                return Ok(Evidence::All);
            }
            let mut operands = Vec::new();
            add_operands(&self.root, shortfalls, &mut operands);
            Ok(Evidence::Operands(operands))
        });
        found.unwrap_or(Evidence::Operands(Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::Shortfall::{Brief, Long, Nothing, Series};
    use super::*;
    use crate::{QueryParams, parse};

    /// The parts of a query that may raise alerts. The metric `whole` lacks nothing.
    fn raising(query: &str, shortfall: Shortfall) -> Vec<&str> {
        let plan = QueryPlan::new(&parse(query).unwrap(), &QueryParams::instant(0)).unwrap();
        let of =
            |select: &crate::Select| if select.matchers[0].matches("whole") { Nothing } else { shortfall };
        match plan.evidence(&Vec::from_iter(plan.selects().iter().map(of))) {
            Evidence::All => vec![query],
            Evidence::Operands(all) => all.into_iter().map(|at| &query[at]).collect(),
        }
    }

    #[test]
    fn only_what_the_present_data_shows_raises_an_alert() {
        // Each query with the largest shortfall at which it still does.
        for (query, most) in [
            ("up == 0", Long),
            ("count(up == 0) >= 2", Long),
            ("sum(increase(a[1d])) * 100 > 500", Long),
            ("(sum(a) or vector(0)) > 5", Long),
            ("min(a) < 1", Long),
            ("max by (job) (a) == 1", Long),
            ("min_over_time(up[5m]) == 0", Long),
            ("changes(a[1h]) != 0", Long),
            ("a > 1 unless whole", Long),
            ("absent(whole) and a", Long),
            ("-sum(a) < -3", Long),
            ("sum(rate(a[1h])) / sum(rate(b[1h])) > 0.1", Brief),
            ("sum(a) > 0.1 * sum(b)", Brief),
            ("1 - sum(a) / sum(b) > 0.1", Brief),
            ("histogram_quantile(0.9, sum by (le) (rate(a[5m]))) > 1", Brief),
            ("predict_linear(a[6h], 3600) < 0", Brief),
            ("avg_over_time(up[1d]) < 0.9", Brief),
            ("rate(a[5m]) == 0", Series),
            ("time() - a > 60", Series),
            ("time() - timestamp(a) > 60", Series),
            ("count_over_time(a[1h]) < 5", Series),
            ("absent(a)", Nothing),
            ("absent_over_time(a[1d])", Nothing),
            ("whole unless a", Nothing),
            ("sum(a) / 2 < 3", Nothing),
            ("3 > count(a)", Nothing),
            ("count(a) != 3", Nothing),
            ("5 - sum(a) > 1", Nothing),
            ("max(up) == 0", Nothing),
            ("min(up) == 1", Nothing),
            ("count(up) == 1", Nothing),
            ("sum(a) * -1 > -3", Nothing),
            ("whole / sum(a) > 1", Nothing),
            ("(a or vector(0)) == 0", Nothing),
            ("(sum(a) < bool 3) > 0", Nothing),
            ("min_over_time(sum(a)[1h:]) < 3", Nothing),
        ] {
            for shortfall in [Nothing, Series, Brief, Long] {
                assert_eq!(
                    raising(query, shortfall).len(),
                    usize::from(shortfall <= most),
                    "{query} {shortfall:?}"
                );
            }
        }
    }

    #[test]
    fn each_operand_of_or_is_judged_by_itself() {
        let query = "absent(up) or (up == 0 or sum(up) < 2) or (rate(a[5m] offset 1m) > 1 and b offset 1h)";
        assert_eq!(raising(query, Brief), ["up == 0", "(rate(a[5m] offset 1m) > 1 and b offset 1h)"]);
        assert_eq!(raising("a > b offset 1h or absent(a)", Brief), ["a > b offset 1h"]);
    }
}
