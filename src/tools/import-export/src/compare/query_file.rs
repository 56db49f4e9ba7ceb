//! Finds the queries in a rule file, a dashboard of Grafana or a query log. The content tells which one a file is.
//!
//! In YAML and JSON each object with an `expr` is a query. That covers rule files and `PrometheusRule` objects, and the
//! targets and annotations of dashboards in rows of any depth. A query need not be valid for Koios: that it is refused
//! there is a difference like any other.

mod embedded;

use std::collections::HashMap;
use std::io::Read;

use koios_model::duration::parse_duration;
use koios_model::timestamp::parse_rfc3339;
use serde_json::Value;

use super::variables::{Variables, text_of};
use super::{CompareOptions, Query, Times, check_size};
use crate::lines::Lines;
use crate::{Result, TransferError, one_line};

/// Maximum size of a rule file or a dashboard, and of a line in a log. Bytes.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// Characters of a title, and of a message of a parser, that are kept.
const SHOWN_CHARS: usize = 200;

/// The content of a file with queries.
pub struct QueryFile {
    name: String,
    documents: Vec<Value>,
    logged: Vec<Query>,
}

/// What holds for the queries below an object.
#[derive(Clone, Default)]
struct Scope<'a> {
    title: &'a str,
    datasource: Option<&'a Value>,
    /// The least step, as it is written.
    interval: Option<&'a str>,
    /// The variables by which panels and rows are repeated.
    repeated: Vec<&'a str>,
    /// Whether the dashboard has its library panels with it.
    has_library: bool,
}

impl QueryFile {
    /// Reads a file. `name` is for messages.
    ///
    /// # Errors
    /// It cannot be read, is too large, or is neither JSON nor YAML.
    pub fn read(name: &str, input: impl Read) -> Result<Self> {
        let (mut lines, mut text) = (Lines::open(name, input, DOCUMENT_BYTES_MAX)?, String::new());
        let mut file = Self { name: name.to_owned(), documents: Vec::new(), logged: Vec::new() };
        let mut is_first = true;
        while lines.advance()? {
            if is_first && log_entry(lines.line()).is_some() {
                return read_log(lines).map(|logged| Self { logged, ..file });
            }
            is_first &= lines.line().trim().is_empty();
            text.extend([lines.line(), "\n"]);
            if text.len() > DOCUMENT_BYTES_MAX {
                return Err(lines.error("a rule file or a dashboard may have 16 MiB"));
            }
        }
        let invalid = |why: String| {
            // Text that was copied from a web page has them, and no editor shows the difference.
            let line = text.lines().position(|line| line.contains('\u{a0}'));
            let hint =
                line.map(|at| format!(". Line {} has a no-break space. Replace it with a space", at + 1));
            TransferError::input(name, one_line(&why, SHOWN_CHARS) + &hint.unwrap_or_default())
        };
        file.documents = match serde_json::from_str(&text) {
            Ok(document) => vec![document],
            Err(e) if name.ends_with(".json") => return Err(invalid(format!("invalid JSON: {e}"))),
            Err(_) => {
                koios_config::yaml::read_all(&text).map_err(|e| invalid(format!("invalid YAML: {e}")))?
            }
        };
        Ok(file)
    }

    /// Its queries. `label_values` gets the name of a label and a selector, which may be empty.
    ///
    /// # Errors
    /// There are too many.
    pub async fn queries(
        self,
        options: &CompareOptions,
        label_values: impl AsyncFn(&str, &str) -> Result<Vec<String>>,
    ) -> Result<Vec<Query>> {
        let (mut queries, mut text_bytes) = (self.logged, 0);
        for query in queries.iter_mut().filter(|_| options.moves_logged_queries) {
            let Times { start, end, step } = query.times;
            query.times = Times { start: options.times.end - (end - start), end: options.times.end, step };
        }
        let mut documents = Vec::new();
        for document in self.documents {
            let mut files = Vec::new();
            embedded::find("", &document, &mut files);
            for (name, text) in files {
                let origin = format!("{}, {}", self.name, one_line(name, SHOWN_CHARS));
                match text.and_then(|text| Self::read(name, text.as_bytes()).map_err(|e| e.to_string())) {
                    Ok(file) => documents.extend(file.documents.into_iter().map(|d| (origin.clone(), d))),
                    Err(why) => queries.push(Query { origin, text: Err(why), times: options.times }),
                }
            }
            documents.push((self.name.clone(), document));
        }
        for (origin, document) in &documents {
            // The API of Grafana and its Kubernetes objects have the dashboard in a field.
            let dashboard =
                ["dashboard", "spec"].iter().find_map(|field| document.get(field)).unwrap_or(document);
            let variables = Variables::resolve(dashboard, options, &label_values).await;
            let mut targets = Vec::new();
            find_targets(document, &Scope::default(), &mut targets);
            for (target, scope) in
                targets.iter().filter(|(_, scope)| variables.is_prometheus(scope.datasource))
            {
                let query = query_of(origin, target, scope, &variables, options);
                text_bytes += query.text.as_ref().map_or(0, String::len);
                check_size(&self.name, queries.len(), text_bytes)?;
                queries.push(query);
            }
        }
        Ok(queries)
    }
}

/// The query of a rule or a target, unless it is empty.
fn expression(object: &Value) -> Option<String> {
    text_of(&object["expr"]).filter(|expr| !expr.trim().is_empty())
}

/// Collects the objects that have a query, and the rules and panels that lack theirs.
fn find_targets<'a>(value: &'a Value, outer: &Scope<'a>, found: &mut Vec<(&'a Value, Scope<'a>)>) {
    let text = |field: &str| value[field].as_str().filter(|text| !text.is_empty());
    let mut scope = outer.clone();
    match value {
        Value::Array(items) => {
            for item in items {
                // The panels of an open row follow it.
                if item["type"] == "row" {
                    scope.repeated = outer.repeated.iter().copied().chain(item["repeat"].as_str()).collect();
                }
                find_targets(item, &scope, found);
            }
        }
        Value::Object(fields) => {
            let name = text("name").filter(|_| fields.contains_key("expr") && outer.title.is_empty());
            scope.title = text("record").or(text("alert")).or(text("title")).or(name).unwrap_or(outer.title);
            // The second schema of dashboards has the type of the data source in `group`.
            let own = fields.get("group").filter(|_| value["kind"] == "DataQuery").map(|_| value);
            scope.datasource = own.or(fields.get("datasource").filter(|d| !d.is_null())).or(outer.datasource);
            scope.interval = text("interval").filter(|_| !fields.contains_key("rules")).or(outer.interval);
            scope.repeated.extend(text("repeat"));
            let is_shared = fields.contains_key("libraryPanel") && !fields.contains_key("targets");
            let is_rule = text("record").or(text("alert")).is_some();
            if is_rule || expression(value).is_some() || (is_shared && !scope.has_library) {
                found.push((value, scope));
            } else {
                let elements = &value["__elements"];
                scope.has_library |=
                    elements.get(0).is_some() || elements.as_object().is_some_and(|all| !all.is_empty());
                fields.values().for_each(|field| find_targets(field, &scope, found));
            }
        }
        _ => {}
    }
}

fn query_of(
    file: &str,
    target: &Value,
    scope: &Scope<'_>,
    variables: &Variables,
    options: &CompareOptions,
) -> Query {
    let expand = |text: &str, times, scrape_ms| variables.expand(text, &scope.repeated, times, scrape_ms);
    let duration = |text: &str| {
        let text = expand(text, options.times, options.scrape_interval_ms).ok()?;
        parse_duration(text.trim_start_matches('>')).ok().filter(|ms| *ms > 0)
    };
    let least_ms = scope.interval.and_then(duration);
    let range = Times { step: options.times.step.max(least_ms.unwrap_or(0)), ..options.times };
    // Grafana takes the least step of a query for the scrape interval.
    let scrape_ms = target["interval"].as_str().and_then(duration).unwrap_or(options.scrape_interval_ms);
    let text = match expression(target) {
        Some(expr) => expand(&expr, range, scrape_ms),
        None if target.get("libraryPanel").is_none() => Err("the rule has no expr".to_owned()),
        None => Err("the panel is in a library. Export the dashboard for sharing externally".to_owned()),
    };
    let is_instant = target["instant"] == true && target["range"] != true;
    let name = [
        one_line(scope.title, SHOWN_CHARS),
        one_line(target["refId"].as_str().unwrap_or_default(), SHOWN_CHARS),
    ];
    let origin = name
        .iter()
        .filter(|part| !part.is_empty())
        .fold(file.to_owned(), |all, part| format!("{all}, {part}"));
    Query {
        origin,
        text,
        times: if is_instant { Times { start: range.end, step: 0, ..range } } else { range },
    }
}

/// Text and times of a line in the query log of Prometheus or Koios, and whether the query has failed.
fn log_entry(line: &str) -> Option<(String, Times, bool)> {
    let entry: Value = serde_json::from_str(line).ok()?;
    let params = &entry["params"];
    let [start, end] = ["start", "end"].map(|field| params[field].as_str().and_then(parse_rfc3339));
    // The log has the step in whole seconds.
    let step = if start == end { 0 } else { params["step"].as_i64()?.clamp(1, 1 << 30) * 1000 };
    Some((
        params["query"].as_str()?.to_owned(),
        Times { start: start?, end: end?, step },
        !entry["error"].is_null(),
    ))
}

/// The last occurrence of each query that has succeeded. `lines` is at the first entry.
fn read_log(mut lines: Lines<'_>) -> Result<Vec<Query>> {
    let (mut latest, mut text_bytes) = (HashMap::new(), 0);
    // The last line of a log that is in use may be half written.
    let mut invalid = None;
    loop {
        if !lines.line().trim().is_empty() {
            invalid.take().map_or(Ok(()), Err)?;
            match log_entry(lines.line()) {
                None => invalid = Some(lines.error("the line is not an entry of a query log")),
                Some((_, _, true)) => {}
                Some((text, times, false)) => {
                    let bytes = text.len();
                    let is_new = latest
                        .insert((text, times.end - times.start, times.step), (lines.number(), times))
                        .is_none();
                    text_bytes += if is_new { bytes } else { 0 };
                    check_size(lines.name(), latest.len(), text_bytes)?;
                }
            }
        }
        if !lines.advance()? {
            break;
        }
    }
    let mut entries = Vec::from_iter(latest);
    entries.sort_by_key(|(_, (line, _))| *line);
    let query = |((text, ..), (line, times)): ((String, i64, i64), (u64, Times))| Query {
        origin: format!("{}, line {line}", lines.name()),
        text: Ok(text),
        times,
    };
    Ok(entries.into_iter().map(query).collect())
}

#[cfg(test)]
mod tests;
