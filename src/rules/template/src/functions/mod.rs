//! Signatures of functions and methods, and how they are found by name.

mod builtins;
mod humanize;
mod prometheus;
mod regexp;
mod time;
mod time_format;

use crate::error::Result;
use crate::execute::Execution;
use crate::syntax::Mode;
use crate::value::{IntType, MapType, SAMPLE_TYPE, Value};

pub(crate) use time::Time;
pub(crate) use time_format::named_integer;

/// The arguments have the types of the parameters. A method gets its receiver before them.
type Call = fn(&mut Execution<'_>, &[Value]) -> Result<Value>;

#[derive(Debug)]
pub(crate) struct Function {
    pub name: &'static str,
    parameters: &'static [Parameter],
    /// Whether any further arguments may follow.
    is_variadic: bool,
    /// For `and` and `or`: the first argument with this truth value is the result, and later ones are not evaluated.
    pub stops_at: Option<bool>,
    pub call: Call,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parameter {
    Any,
    Text,
    Int,
    Duration,
    Time,
    Sample,
    Samples,
}

impl Parameter {
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Any => "interface {}",
            Self::Text => "string",
            Self::Int => "int",
            Self::Duration => "time.Duration",
            Self::Time => "time.Time",
            Self::Sample => SAMPLE_TYPE,
            Self::Samples => "template.queryResult",
        }
    }
}

const fn fixed(name: &'static str, parameters: &'static [Parameter], call: Call) -> Function {
    Function { name, parameters, is_variadic: false, stops_at: None, call }
}

const fn variadic(name: &'static str, parameters: &'static [Parameter], call: Call) -> Function {
    Function { is_variadic: true, ..fixed(name, parameters, call) }
}

impl Function {
    pub(crate) fn parameter(&self, index: usize) -> Parameter {
        self.parameters.get(index).copied().unwrap_or(Parameter::Any)
    }

    /// `count` includes a piped argument, `written` does not.
    pub(crate) fn check_count(&self, count: usize, written: usize) -> Result<()> {
        let want = self.parameters.len();
        if count == want || (count > want && self.is_variadic) {
            return Ok(());
        }
        let (want, got) =
            if self.is_variadic { (format!("at least {want}"), written) } else { (want.to_string(), count) };
        Err(format!("wrong number of args for {}: want {want} got {got}", self.name).into())
    }
}

/// Names of the functions that Prometheus adds to Go's.
pub fn function_names() -> impl Iterator<Item = &'static str> {
    prometheus::FUNCTIONS.iter().map(|function| function.name)
}

pub(crate) fn find(name: &str, mode: Mode) -> Option<&'static Function> {
    let console = if mode == Mode::Html { prometheus::CONSOLE_FUNCTIONS } else { &[] };
    [console, prometheus::FUNCTIONS, builtins::FUNCTIONS]
        .into_iter()
        .flatten()
        .find(|function| function.name == name)
}

pub(crate) fn find_method(receiver: &Value, name: &str) -> Option<&'static Function> {
    let methods = match receiver {
        Value::Time(_) => time::TIME_METHODS,
        Value::Int(IntType::Duration, _) => time::DURATION_METHODS,
        Value::Int(IntType::Month | IntType::Weekday, _) => &[time::STRING],
        Value::Map(MapType::UrlValues, _) => prometheus::URL_VALUES_METHODS,
        _ => return None,
    };
    methods.iter().find(|method| method.name == name)
}
