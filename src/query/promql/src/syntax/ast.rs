//! The syntax tree.
//!
//! Nodes have the byte ranges of their text. These are not compared by `==`, so a tree equals the tree of its
//! printed form.

use koios_model::Matcher;

use super::functions::Function;

/// A byte range of the query text. `==` is true for all spans.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    /// First byte.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
    /// Line of the first byte, from 1. 0 when it is not needed.
    pub line: u32,
    /// Column of the first byte in bytes, from 1.
    pub col: u32,
}

impl Span {
    pub(crate) fn bytes(start: usize, end: usize) -> Self {
        Self { start, end, line: 0, col: 0 }
    }
}

impl PartialEq for Span {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The four value types, and one for functions without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ValueType {
    /// One float.
    Scalar,
    /// One value per series.
    Vector,
    /// A range of values per series.
    Matrix,
    /// Text.
    String,
}

impl ValueType {
    /// Name of the type in error messages.
    pub fn documented(self) -> &'static str {
        match self {
            ValueType::Scalar => "scalar",
            ValueType::Vector => "instant vector",
            ValueType::Matrix => "range vector",
            ValueType::String => "string",
        }
    }

    /// Name of the type in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            ValueType::Scalar => "scalar",
            ValueType::Vector => "vector",
            ValueType::Matrix => "matrix",
            ValueType::String => "string",
        }
    }
}

/// An expression with its position in the text.
#[derive(Clone, Debug, PartialEq)]
pub struct Expr {
    /// Kind of the expression.
    pub kind: ExprKind,
    /// Position in the text.
    pub span: Span,
    pub(crate) height: Height,
}

/// Height of the tree below and including a node. Not compared by `==`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Height(pub u32);

impl PartialEq for Height {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The kinds of expressions.
#[derive(Clone, Debug, PartialEq)]
pub enum ExprKind {
    /// `sum by (a) (x)`
    Aggregate(Box<AggregateExpr>),
    /// `a + b`
    Binary(Box<BinaryExpr>),
    /// `f(x)`
    Call(CallExpr),
    /// `x[5m]`
    Matrix(Box<MatrixSelector>),
    /// `expr[1h:5m]`
    Subquery(Box<SubqueryExpr>),
    /// `1.5`, or `5m` when `duration`
    Number(NumberLiteral),
    /// `"text"`
    String(String),
    /// `(x)`
    Paren(Box<Expr>),
    /// `-x` or `+x`
    Unary(bool, Box<Expr>),
    /// `name{a="b"}`
    Vector(Box<VectorSelector>),
}

/// A number as written.
#[derive(Clone, Copy, Debug)]
pub struct NumberLiteral {
    /// The value; seconds for a duration.
    pub value: f64,
    /// Whether it was written as a duration.
    pub duration: bool,
}

impl PartialEq for NumberLiteral {
    fn eq(&self, other: &Self) -> bool {
        self.duration == other.duration
            && (self.value == other.value || (self.value.is_nan() && other.value.is_nan()))
    }
}

/// `@ t`, `@ start()`, `@ end()`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtModifier {
    /// Milliseconds since the epoch.
    Time(i64),
    /// Start of the query.
    Start,
    /// End of the query.
    End,
}

/// A duration in a range, step or offset.
#[derive(Clone, Debug, PartialEq)]
pub enum Duration {
    /// A constant, milliseconds.
    Fixed(i64),
    /// Computed from the query's step and range.
    Expr(Box<DurationExpr>),
}

impl Duration {
    /// Whether this is literally zero.
    pub fn is_zero(&self) -> bool {
        matches!(self, Duration::Fixed(0))
    }
}

/// Arithmetic on durations.
#[derive(Clone, Debug, PartialEq)]
pub struct DurationExpr {
    /// Kind of the expression.
    pub kind: DurationKind,
    /// Whether it was in parentheses.
    pub wrapped: bool,
    /// Position in the text.
    pub span: Span,
}

/// The kinds of duration expressions.
#[derive(Clone, Debug, PartialEq)]
pub enum DurationKind {
    /// Seconds, or a duration.
    Number(NumberLiteral),
    /// `step()`
    Step,
    /// `range()`
    Range,
    /// `+x`, or `-x` when `true`
    Unary(bool, Box<DurationExpr>),
    /// Arithmetic.
    Binary(BinaryOp, Box<DurationExpr>, Box<DurationExpr>),
    /// `min_of(a, b)`
    Min(Box<DurationExpr>, Box<DurationExpr>),
    /// `max_of(a, b)`
    Max(Box<DurationExpr>, Box<DurationExpr>),
}

/// How a selector treats the bounds of its window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RangeEdges {
    /// Only samples inside the window.
    #[default]
    Plain,
    /// Also the last sample at or before the start.
    Anchored,
    /// Interpolated values at both ends.
    Smoothed,
}

/// An instant selector. The order of its matchers is not compared by `==`.
#[derive(Clone, Debug)]
pub struct VectorSelector {
    /// The metric name before the braces. Empty when there is none.
    pub name: String,
    /// All matchers. The one for `name` is the last.
    pub matchers: Vec<Matcher>,
    /// `offset`
    pub offset: Duration,
    /// `@`
    pub at: Option<AtModifier>,
    /// `anchored`, `smoothed`
    pub edges: RangeEdges,
}

impl VectorSelector {
    /// Whether the selector has `offset`, `@`, `anchored` or `smoothed`.
    pub fn has_modifier(&self) -> bool {
        !self.offset.is_zero() || self.at.is_some() || self.edges != RangeEdges::Plain
    }
}

impl PartialEq for VectorSelector {
    fn eq(&self, other: &Self) -> bool {
        let sorted = |v: &Self| {
            let mut all: Vec<String> = v.matchers.iter().map(ToString::to_string).collect();
            all.sort();
            all
        };
        self.name == other.name
            && self.offset == other.offset
            && self.at == other.at
            && self.edges == other.edges
            && sorted(self) == sorted(other)
    }
}

/// A range selector.
#[derive(Clone, Debug, PartialEq)]
pub struct MatrixSelector {
    /// The selector with its offset and `@`.
    pub selector: VectorSelector,
    /// Byte range of `selector` alone.
    pub selector_span: Span,
    /// Length of the range.
    pub range: Duration,
}

/// An expression of the form `expr[range:step]`.
#[derive(Clone, Debug, PartialEq)]
pub struct SubqueryExpr {
    /// The inner expression.
    pub expr: Expr,
    /// Length of the range.
    pub range: Duration,
    /// Interval between evaluations. `None` uses the default.
    pub step: Option<Duration>,
    /// `offset`
    pub offset: Duration,
    /// `@`
    pub at: Option<AtModifier>,
}

/// A function call.
#[derive(Clone, Debug, PartialEq)]
pub struct CallExpr {
    /// Name and signature from the table of functions.
    pub func: &'static Function,
    /// Arguments.
    pub args: Vec<Expr>,
}

/// An aggregation.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateExpr {
    /// The operator.
    pub op: AggOp,
    /// The aggregated expression.
    pub expr: Expr,
    /// The parameter of `topk` and other operators.
    pub param: Option<Expr>,
    /// Labels of `by` or `without`.
    pub grouping: Vec<String>,
    /// Whether `grouping` belongs to `without`.
    pub without: bool,
}

/// An operator between two expressions.
#[derive(Clone, Debug, PartialEq)]
pub struct BinaryExpr {
    /// The operator.
    pub op: BinaryOp,
    /// Left side.
    pub lhs: Expr,
    /// Right side.
    pub rhs: Expr,
    /// Vector matching, if both sides are vectors.
    pub matching: Option<VectorMatching>,
    /// `bool`
    pub return_bool: bool,
}

/// Cardinality of vector matching.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MatchCardinality {
    /// Each element matches at most one on the other side.
    #[default]
    OneToOne,
    /// `group_left`
    ManyToOne,
    /// `group_right`
    OneToMany,
    /// Set operators.
    ManyToMany,
}

impl MatchCardinality {
    /// Name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            MatchCardinality::OneToOne => "one-to-one",
            MatchCardinality::ManyToOne => "many-to-one",
            MatchCardinality::OneToMany => "one-to-many",
            MatchCardinality::ManyToMany => "many-to-many",
        }
    }
}

/// How the elements of two vectors are matched.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VectorMatching {
    /// How many elements of each side may match.
    pub card: MatchCardinality,
    /// Labels of `on` or `ignoring`.
    pub labels: Vec<String>,
    /// Whether `labels` belongs to `on`.
    pub on: bool,
    /// Labels of `group_left` or `group_right`.
    pub include: Vec<String>,
    /// `fill` value for a missing left side.
    pub fill_left: Option<NumberLiteral>,
    /// `fill` value for a missing right side.
    pub fill_right: Option<NumberLiteral>,
}

macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$vdoc])* $variant),+ }

        impl $name {
            /// The operator as it is written in a query.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $text),+ }
            }

            /// Finds an operator by its text.
            pub fn from_name(text: &str) -> Option<Self> {
                match text { $($text => Some($name::$variant),)+ _ => None }
            }
        }
    };
}

named_enum! {
    /// Aggregation operators.
    AggOp {
        /// Adds the values of each group.
        Sum = "sum",
        /// Mean.
        Avg = "avg",
        /// Smallest.
        Min = "min",
        /// Largest.
        Max = "max",
        /// Number of elements.
        Count = "count",
        /// 1 per group.
        Group = "group",
        /// Population standard deviation.
        Stddev = "stddev",
        /// Population variance.
        Stdvar = "stdvar",
        /// Largest k.
        Topk = "topk",
        /// Smallest k.
        Bottomk = "bottomk",
        /// φ-quantile.
        Quantile = "quantile",
        /// Number of elements per value.
        CountValues = "count_values",
        /// Any k.
        Limitk = "limitk",
        /// A pseudo-random share.
        LimitRatio = "limit_ratio",
    }
}

impl AggOp {
    /// Whether a parameter comes first.
    pub fn has_param(self) -> bool {
        use AggOp::{Bottomk, CountValues, LimitRatio, Limitk, Quantile, Topk};
        matches!(self, Topk | Bottomk | Quantile | CountValues | Limitk | LimitRatio)
    }
}

named_enum! {
    /// Binary operators.
    BinaryOp {
        /// Addition.
        Add = "+",
        /// Subtraction.
        Sub = "-",
        /// Multiplication.
        Mul = "*",
        /// Division.
        Div = "/",
        /// Remainder with the sign of the dividend.
        Mod = "%",
        /// Power.
        Pow = "^",
        /// Arc tangent of both.
        Atan2 = "atan2",
        /// Equal.
        Eq = "==",
        /// Not equal.
        Ne = "!=",
        /// Greater.
        Gt = ">",
        /// Less.
        Lt = "<",
        /// Greater or equal.
        Ge = ">=",
        /// Less or equal.
        Le = "<=",
        /// Remove observations above.
        TrimUpper = "</",
        /// Remove observations below.
        TrimLower = ">/",
        /// Intersection.
        And = "and",
        /// Union.
        Or = "or",
        /// Difference.
        Unless = "unless",
    }
}

impl BinaryOp {
    /// Precedence; a larger number binds tighter.
    pub fn precedence(self) -> u8 {
        use BinaryOp::{Add, And, Atan2, Div, Mod, Mul, Or, Pow, Sub, Unless};
        match self {
            Or => 1,
            And | Unless => 2,
            Add | Sub => 4,
            Mul | Div | Mod | Atan2 => 5,
            Pow => 6,
            _ => 3,
        }
    }

    /// `== != > < >= <=`
    pub fn is_comparison(self) -> bool {
        use BinaryOp::{Eq, Ge, Gt, Le, Lt, Ne};
        matches!(self, Eq | Ne | Gt | Lt | Ge | Le)
    }

    /// `and or unless`
    pub fn is_set(self) -> bool {
        matches!(self, BinaryOp::And | BinaryOp::Or | BinaryOp::Unless)
    }

    /// `</ >/`
    pub fn is_trim(self) -> bool {
        matches!(self, BinaryOp::TrimUpper | BinaryOp::TrimLower)
    }
}

impl Expr {
    /// Type of the expression's value. Exact after the type check.
    pub fn value_type(&self) -> ValueType {
        match &self.kind {
            ExprKind::Aggregate(_) | ExprKind::Vector(_) => ValueType::Vector,
            ExprKind::Binary(b) => match (b.lhs.value_type(), b.rhs.value_type()) {
                (ValueType::Scalar, ValueType::Scalar) => ValueType::Scalar,
                _ => ValueType::Vector,
            },
            ExprKind::Call(c) => c.func.returns,
            ExprKind::Matrix(_) | ExprKind::Subquery(_) => ValueType::Matrix,
            ExprKind::Number(_) => ValueType::Scalar,
            ExprKind::String(_) => ValueType::String,
            ExprKind::Paren(e) | ExprKind::Unary(_, e) => e.value_type(),
        }
    }

    /// The direct subexpressions.
    pub fn children(&self) -> Vec<&Expr> {
        match &self.kind {
            ExprKind::Aggregate(a) => a.param.iter().chain([&a.expr]).collect(),
            ExprKind::Binary(b) => vec![&b.lhs, &b.rhs],
            ExprKind::Call(c) => c.args.iter().collect(),
            ExprKind::Subquery(s) => vec![&s.expr],
            ExprKind::Paren(e) | ExprKind::Unary(_, e) => vec![e],
            ExprKind::Matrix(_) | ExprKind::Number(_) | ExprKind::String(_) | ExprKind::Vector(_) => {
                Vec::new()
            }
        }
    }

    /// The matchers of every selector in the expression, in the order of the text.
    pub fn selectors(&self) -> Vec<&[Matcher]> {
        match &self.kind {
            ExprKind::Vector(v) => vec![&v.matchers],
            ExprKind::Matrix(m) => vec![&m.selector.matchers],
            _ => self.children().into_iter().flat_map(Expr::selectors).collect(),
        }
    }

    /// The direct subexpressions, mutable.
    pub fn children_mut(&mut self) -> Vec<&mut Expr> {
        match &mut self.kind {
            ExprKind::Aggregate(a) => a.param.iter_mut().chain([&mut a.expr]).collect(),
            ExprKind::Binary(b) => vec![&mut b.lhs, &mut b.rhs],
            ExprKind::Call(c) => c.args.iter_mut().collect(),
            ExprKind::Subquery(s) => vec![&mut s.expr],
            ExprKind::Paren(e) | ExprKind::Unary(_, e) => vec![e],
            ExprKind::Matrix(_) | ExprKind::Number(_) | ExprKind::String(_) | ExprKind::Vector(_) => {
                Vec::new()
            }
        }
    }

    /// Removes surrounding parentheses.
    pub fn unwrap_parens(&self) -> &Expr {
        match &self.kind {
            ExprKind::Paren(e) => e.unwrap_parens(),
            _ => self,
        }
    }
}
