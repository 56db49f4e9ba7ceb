//! The functions that Prometheus adds (its documentation, "Template reference").

use std::net::IpAddr;

use koios_model::duration::{BadDuration, parse_duration};
use koios_model::format::{go_quote, parse_go_float};

use super::Parameter::{Any, Sample, Samples, Text};
use super::{Function, Time, fixed, humanize, regexp, variadic};
use crate::budget::check;
use crate::error::Result;
use crate::execute::Execution;
use crate::html::escape;
use crate::value::{IntType, ListType, MapType, Value};

/// Values are printed and freed recursively, so their nesting has a limit.
const ARGUMENTS_DEPTH_MAX: usize = 32;
/// Memory of a sample or an entry of a map without its texts, bytes.
const ELEMENT_BYTES: usize = 160;

pub(super) const FUNCTIONS: &[Function] = &[
    fixed("query", &[Text], query),
    fixed("first", &[Samples], |_, a| {
        Ok(a[0].items().first().ok_or("first() called on vector with no elements")?.clone())
    }),
    fixed("label", &[Text, Sample], |_, a| Ok(label(&a[1], a[0].text()).into())),
    fixed("value", &[Sample], |_, a| Ok(a[0].field("Value").unwrap_or(Value::Nil))),
    fixed("strvalue", &[Sample], |_, a| Ok(label(&a[0], "__value__").into())),
    fixed("sortByLabel", &[Text, Samples], sort_by_label),
    variadic("args", &[], args),
    fixed("match", &[Text, Text], |x, a| {
        regexp::is_match(&mut x.budget, a[0].text(), a[1].text()).map(Value::Bool)
    }),
    fixed("reReplaceAll", &[Text, Text, Text], |x, a| {
        Ok(regexp::replace_all(&mut x.budget, a[0].text(), a[1].text(), a[2].text())?.into())
    }),
    fixed("safeHtml", &[Text], |_, a| Ok(Value::Html(a[0].text().into()))),
    fixed("title", &[Text], |_, a| Ok(title(a[0].text()).into())),
    fixed("toUpper", &[Text], |_, a| Ok(map_case(a[0].text(), char::to_uppercase))),
    fixed("toLower", &[Text], |_, a| Ok(map_case(a[0].text(), |c| c.to_lowercase().take(1)))),
    fixed("graphLink", &[Text], |_, a| Ok(link(a[0].text(), 0))),
    fixed("tableLink", &[Text], |_, a| Ok(link(a[0].text(), 1))),
    fixed("urlQueryEscape", &[Text], |_, a| Ok(escape::query(a[0].text()).into())),
    fixed("stripPort", &[Text], |_, a| Ok(host_and_port(a[0].text()).0.into())),
    fixed("stripDomain", &[Text], |_, a| Ok(strip_domain(a[0].text()))),
    fixed("humanize", &[Any], |_, a| Ok(humanize::decimal(number(&a[0])?).into())),
    fixed("humanize1024", &[Any], |_, a| Ok(humanize::binary(number(&a[0])?).into())),
    fixed("humanizeDuration", &[Any], |_, a| Ok(humanize::duration(number(&a[0])?).into())),
    fixed("humanizePercentage", &[Any], |_, a| Ok(humanize::percentage(number(&a[0])?).into())),
    fixed("humanizeTimestamp", &[Any], |_, a| Ok(humanize::timestamp(number(&a[0])?)?.into())),
    fixed("toTime", &[Any], |_, a| Time::from_seconds(number(&a[0])?).map(Value::Time)),
    fixed("toDuration", &[Any], |_, a| Ok(Value::Int(IntType::Duration, (number(&a[0])? * 1e9) as i64))),
    fixed("parseDuration", &[Text], |_, a| seconds(a[0].text()).map(Value::Float)),
    fixed("now", &[], |x, _| Ok(Value::Float(x.env.time_ms as f64 / 1000.0))),
    fixed("externalURL", &[], |x, _| Ok(x.env.external_url.into())),
    fixed("pathPrefix", &[], |x, _| Ok(url_path(x.env.external_url).into())),
];

pub(super) const CONSOLE_FUNCTIONS: &[Function] =
    &[fixed("tmpl", &[Text, Any], |x, a| Ok(Value::Html(x.capture(a[0].text(), a[1].clone())?.into())))];

/// Methods of `$rawParams`.
pub(super) const URL_VALUES_METHODS: &[Function] = &[
    fixed("Get", &[Text], |_, a| {
        Ok(a[0].field(a[1].text()).and_then(|all| all.items().first().cloned()).unwrap_or_else(|| "".into()))
    }),
    fixed("Has", &[Text], |_, a| Ok(Value::Bool(a[0].field(a[1].text()).is_some_and(|all| all.is_true())))),
    fixed("Encode", &[], |_, a| {
        let mut pairs = Vec::new();
        for (name, all) in a[0].entries() {
            pairs.extend(
                all.items().iter().map(|v| format!("{}={}", escape::query(name), escape::query(v.text()))),
            );
        }
        Ok(pairs.join("&").into())
    }),
];

fn query(execution: &mut Execution<'_>, arguments: &[Value]) -> Result<Value> {
    execution.budget.query()?;
    let samples = (execution.env.query)(arguments[0].text())?;
    execution.budget.bytes(samples.iter().map(|sample| ELEMENT_BYTES + sample.labels.heap_bytes()).sum())?;
    Ok(Value::List(ListType::Samples, samples.into_iter().map(Value::from).collect()))
}

fn label<'a>(sample: &'a Value, name: &str) -> &'a str {
    let Value::Struct(_, fields) = sample else { return "" };
    if let Some((_, Value::Labels(labels))) = fields.first() { labels.value(name) } else { "" }
}

fn sort_by_label(execution: &mut Execution<'_>, arguments: &[Value]) -> Result<Value> {
    let mut samples: Vec<&Value> = arguments[1].items().iter().collect();
    execution.budget.bytes(samples.len() * size_of::<Value>())?;
    samples.sort_by_cached_key(|sample| label(sample, arguments[0].text()));
    Ok(Value::List(ListType::Samples, samples.into_iter().cloned().collect()))
}

fn args(execution: &mut Execution<'_>, arguments: &[Value]) -> Result<Value> {
    let depth_of =
        |value: &Value| if let Value::Map(MapType::Arguments { depth }, _) = value { *depth } else { 0 };
    let depth = 1 + arguments.iter().map(depth_of).max().unwrap_or(0);
    check(depth, ARGUMENTS_DEPTH_MAX, "levels of nested args")?;
    execution.budget.bytes(arguments.len() * ELEMENT_BYTES)?;
    let entries = arguments.iter().enumerate().map(|(i, value)| (format!("arg{i}"), value.clone()));
    Ok(Value::map(MapType::Arguments { depth }, entries))
}

fn number(value: &Value) -> Result<f64> {
    match value {
        Value::Float(value) => Ok(*value),
        Value::Int(IntType::Int | IntType::Int64, value) => Ok(*value as f64),
        Value::Int(IntType::Duration, nanoseconds) => Ok(*nanoseconds as f64 / 1e9),
        Value::Text(text) => parse_go_float(text).ok_or_else(|| {
            let why = if text.parse::<f64>().is_ok() { "value out of range" } else { "invalid syntax" };
            format!("strconv.ParseFloat: parsing {:.1000}: {why}", go_quote(text)).into()
        }),
        other => Err(format!("can't convert {} to float", other.type_name()).into()),
    }
}

fn seconds(text: &str) -> Result<f64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let is_digit = |c: char| c.is_ascii_digit();
    let unknown_unit =
        text.split(is_digit).find(|unit| !["", "y", "w", "d", "h", "m", "s", "ms"].contains(unit));
    match (parse_duration(text), unknown_unit) {
        (Ok(ms), _) => Ok((sign * ms) as f64 / 1000.0),
        (Err(BadDuration::Invalid(_)), Some(unit)) if text.starts_with(is_digit) => {
            Err(format!("unknown unit {} in duration {}", go_quote(unit), go_quote(text)).into())
        }
        (Err(error), _) => Err(error.to_string().into()),
    }
}

/// Go maps one character to one, so `ß` stays.
fn map_case<I: ExactSizeIterator<Item = char>>(text: &str, map: impl Fn(char) -> I) -> Value {
    let single = |c| Some(map(c)).filter(|mapped| mapped.len() == 1).and_then(|mut mapped| mapped.next());
    text.chars().map(|c| single(c).unwrap_or(c)).collect::<String>().into()
}

/// Capitalizes words as Unicode delimits them: digits, `_`, and a single `.`, `:` or `'` do not end a word.
fn title(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut in_word, mut after_joiner) = (false, false);
    for c in text.chars() {
        let (is_cased, is_joiner) = (c.is_lowercase() || c.is_uppercase(), ".:'·‘’".contains(c));
        if is_cased && !in_word {
            out.extend(c.to_uppercase());
        } else {
            out.push(c);
        }
        let continues =
            c.is_numeric() || matches!(c, '_' | '\u{300}'..='\u{36f}') || (is_joiner && !after_joiner);
        (in_word, after_joiner) = (is_cased || (in_word && continues), is_joiner);
    }
    out
}

fn link(expression: &str, tab: u8) -> Value {
    format!("/graph?g0.expr={}&g0.tab={tab}", escape::query(expression)).into()
}

/// A text that is not `host:port` counts as a host without port.
fn host_and_port(text: &str) -> (&str, &str) {
    let split = text.rsplit_once(':').and_then(|(host, port)| match host.strip_prefix('[') {
        Some(bracketed) => Some((bracketed.strip_suffix(']')?, port)),
        None => (!host.contains(':')).then_some((host, port)),
    });
    split
        .filter(|(host, port)| !host.contains(['[', ']']) && !port.contains(['[', ']']))
        .unwrap_or((text, ""))
}

fn strip_domain(text: &str) -> Value {
    let (host, port) = host_and_port(text);
    let before = |separator| host.split_once(separator).map_or(host, |(first, _)| first);
    match port {
        _ if before('%').parse::<IpAddr>().is_ok() => text.into(),
        "" => before('.').into(),
        _ => format!("{}:{port}", before('.')).into(),
    }
}

fn url_path(url: &str) -> &str {
    let url = url.split(['?', '#']).next().unwrap_or(url);
    url.split_once("://").map_or(url, |(_, rest)| rest.trim_start_matches(|c| c != '/'))
}
