//! The functions that every Go template has.

use std::cmp::Ordering;

use super::Parameter::{Any, Text};
use super::{Function, fixed, variadic};
use crate::error::Result;
use crate::execute::Execution;
use crate::html::escape;
use crate::printf::{action_text, sprint, sprintf, sprintln};
use crate::value::{IntType, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function { stops_at: Some(false), ..variadic("and", &[Any], |_, a| Ok(a[a.len() - 1].clone())) },
    Function { stops_at: Some(true), ..variadic("or", &[Any], |_, a| Ok(a[a.len() - 1].clone())) },
    fixed("not", &[Any], |_, a| Ok(Value::Bool(!a[0].is_true()))),
    variadic("eq", &[Any], |_, a| equals_any(&a[0], &a[1..]).map(Value::Bool)),
    fixed("ne", &[Any, Any], |_, a| Ok(Value::Bool(!equals_any(&a[0], &a[1..])?))),
    fixed("lt", &[Any, Any], |_, a| Ok(Value::Bool(compare(&a[0], &a[1])?.is_lt()))),
    fixed("le", &[Any, Any], |_, a| Ok(Value::Bool(compare(&a[0], &a[1])?.is_le()))),
    fixed("gt", &[Any, Any], |_, a| Ok(Value::Bool(compare(&a[0], &a[1])?.is_gt()))),
    fixed("ge", &[Any, Any], |_, a| Ok(Value::Bool(compare(&a[0], &a[1])?.is_ge()))),
    fixed("len", &[Any], |_, a| {
        Ok((a[0].length().ok_or_else(|| format!("len of type {}", a[0].type_name()))? as i64).into())
    }),
    variadic("index", &[Any], |_, a| a[1..].iter().try_fold(a[0].clone(), index)),
    variadic("slice", &[Any], slice),
    // No value in a template of Prometheus is a function.
    variadic("call", &[Any], |_, a| Err(format!("non-function of type {}", a[0].type_name()).into())),
    variadic("print", &[], |_, a| Ok(sprint(a).into())),
    variadic("println", &[], |_, a| Ok(sprintln(a).into())),
    variadic("printf", &[Text], |_, a| Ok(sprintf(a[0].text(), &a[1..]).into())),
    variadic("html", &[], |_, a| Ok(escape::html_function(&joined(a)).into())),
    variadic("js", &[], |_, a| Ok(escape::js_function(&joined(a)).into())),
    variadic("urlquery", &[], |_, a| Ok(escape::query(&joined(a)).into())),
];

fn joined(arguments: &[Value]) -> String {
    if let [only] = arguments { action_text(only) } else { sprint(arguments) }
}

fn is_basic(value: &Value) -> bool {
    matches!(value, Value::Bool(_) | Value::Int(..) | Value::Float(_) | Value::Text(_) | Value::Html(_))
}

fn incompatible(a: &Value, b: &Value) -> String {
    format!("incompatible types for comparison: {} and {}", a.type_name(), b.type_name())
}

fn compare(a: &Value, b: &Value) -> Result<Ordering> {
    match (a, b) {
        (Value::Int(_, a), Value::Int(_, b)) => Ok(a.cmp(b)),
        // Go defines `gt` as "not `le`", so it is true with NaN.
        (Value::Float(a), Value::Float(b)) => Ok(a.partial_cmp(b).unwrap_or(Ordering::Greater)),
        (Value::Text(a) | Value::Html(a), Value::Text(b) | Value::Html(b)) => Ok(a.cmp(b)),
        _ if is_basic(a) && is_basic(b) && a.type_name() != b.type_name() => Err(incompatible(a, b).into()),
        _ => Err("invalid type for comparison".into()),
    }
}

fn equals_any(a: &Value, others: &[Value]) -> Result<bool> {
    if others.is_empty() {
        return Err("missing argument for comparison".into());
    }
    for b in others {
        let is_equal = match (a, b) {
            (Value::Nil, other) | (other, Value::Nil) => matches!(other, Value::Nil),
            (Value::Bool(a), Value::Bool(b)) => a == b,
            (Value::Time(a), Value::Time(b)) => a == b,
            (Value::Struct(_, a), Value::Struct(_, b)) => std::rc::Rc::ptr_eq(a, b),
            _ if is_basic(a) != is_basic(b) => return Err(incompatible(a, b).into()),
            _ if is_basic(a) => compare(a, b)?.is_eq(),
            _ => {
                return Err(format!("non-comparable type {:.1000}: {}", action_text(b), b.type_name()).into());
            }
        };
        if is_equal {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An index from 0 to `length`, both included.
fn position(index: &Value, length: usize) -> Result<usize> {
    match index {
        Value::Int(_, i) if (0..=length as i64).contains(i) => Ok(*i as usize),
        Value::Int(_, i) => Err(format!("index out of range: {i}").into()),
        Value::Nil => Err("cannot index slice/array with nil".into()),
        other => Err(format!("cannot index slice/array with type {}", other.type_name()).into()),
    }
}

fn index(item: Value, key: &Value) -> Result<Value> {
    match (&item, key) {
        (Value::Nil, _) => Err("index of untyped nil".into()),
        (Value::List(_, items), _) => {
            Ok(items.get(position(key, items.len())?).ok_or("reflect: slice index out of range")?.clone())
        }
        (Value::Text(text) | Value::Html(text), _) => {
            let byte = text
                .as_bytes()
                .get(position(key, text.len())?)
                .ok_or("reflect: string index out of range")?;
            Ok(Value::Int(IntType::Byte, i64::from(*byte)))
        }
        _ if !item.is_map() => Err(format!("can't index item of type {}", item.type_name()).into()),
        (_, Value::Text(key)) => Ok(item.field(key).unwrap_or(Value::Nil)),
        _ => Err(format!("value has type {}; should be string", key.type_name()).into()),
    }
}

fn slice(execution: &mut Execution<'_>, arguments: &[Value]) -> Result<Value> {
    let (item, indexes) = (&arguments[0], &arguments[1..]);
    let length = match item {
        Value::Nil => return Err("slice of untyped nil".into()),
        _ if indexes.len() > 3 => return Err(format!("too many slice indexes: {}", indexes.len()).into()),
        Value::Text(_) | Value::Html(_) if indexes.len() == 3 => {
            return Err("cannot 3-index slice a string".into());
        }
        Value::Text(text) | Value::Html(text) => text.len(),
        Value::List(_, items) => items.len(),
        _ => return Err(format!("can't slice item of type {}", item.type_name()).into()),
    };
    let mut bounds = [0, length, length];
    for (bound, index) in bounds.iter_mut().zip(indexes) {
        *bound = position(index, length)?;
    }
    if let Some(pair) = bounds.windows(2).find(|pair| pair[0] > pair[1]) {
        return Err(format!("invalid slice index: {} > {}", pair[0], pair[1]).into());
    }
    let range = bounds[0]..bounds[1];
    if let Value::List(kind, items) = item {
        execution.budget.bytes(range.len() * size_of::<Value>())?;
        return Ok(Value::List(*kind, items[range].into()));
    }
    // Indexes count bytes. Label values must be UTF-8, so a character that is cut becomes U+FFFD.
    Ok(String::from_utf8_lossy(&item.text().as_bytes()[range]).into_owned().into())
}
