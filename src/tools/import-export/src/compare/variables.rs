//! The variables of a Grafana dashboard, and how its Prometheus data source puts them into a query.
//!
//! A variable has the values that it would have when the dashboard is opened. Those of `label_values(...)` come from the
//! old server. Other queries of variables are not run: their saved value counts. A name that is no variable stays as it
//! is written, as in Grafana, because `label_replace` has `$1` and `$name`.

use std::collections::HashMap;

use koios_model::duration::format_duration;
use koios_model::labels::is_legacy_label_name;
use serde_json::Value;

use super::{CompareOptions, Times};
use crate::selection::literal_regex;

/// Maximum length of a query with its variables, bytes.
const QUERY_BYTES_MAX: usize = 1 << 20;
/// With more values than this, "All" matches any value.
const VALUES_MAX: usize = 500;
/// How Grafana saves the choice "All".
const ALL: &str = "$__all";

#[derive(Default)]
struct Variable {
    values: Vec<String>,
    /// Whether the values are written as a regular expression.
    is_multi: bool,
    /// What stands for all values, as it is.
    all_value: Option<String>,
}

/// The variables of one dashboard.
#[derive(Default)]
pub(super) struct Variables {
    /// Each with its value, or why it has none.
    known: HashMap<String, Result<Variable, String>>,
    /// The type of each variable that stands for a data source.
    datasources: HashMap<String, String>,
}

/// A string or a number as text.
pub(super) fn text_of(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The selector and the label of `label_values(selector, label)` or `label_values(label)`.
fn label_values_call(query: &str) -> Option<(&str, &str)> {
    let inside =
        query.trim().strip_prefix("label_values")?.trim_start().strip_prefix('(')?.strip_suffix(')')?;
    let (selector, label) = inside.rsplit_once(',').unwrap_or(("", inside));
    is_legacy_label_name(label.trim()).then(|| (selector.trim(), label.trim()))
}

impl Variables {
    /// Gives the variables of a dashboard their values, each with the help of those before it.
    pub async fn resolve(
        dashboard: &Value,
        options: &CompareOptions,
        label_values: &impl AsyncFn(&str, &str) -> crate::Result<Vec<String>>,
    ) -> Self {
        let mut all = Self::default();
        let given = |name: &str| {
            Vec::from_iter(options.variables.iter().filter(|v| v.0 == name).map(|v| v.1.clone()))
        };
        for input in items(&dashboard["__inputs"]) {
            let Some(name) = text_of(&input["name"]) else { continue };
            all.datasources.extend(text_of(&input["pluginId"]).map(|kind| (name.clone(), kind)));
            all.known.insert(
                name,
                Ok(Variable { values: Vec::from_iter(text_of(&input["value"])), ..Variable::default() }),
            );
        }
        for (name, _) in &options.variables {
            let values = given(name);
            all.known
                .insert(name.clone(), Ok(Variable { is_multi: values.len() > 1, values, all_value: None }));
        }
        for entry in items(&dashboard["templating"]["list"]).chain(items(&dashboard["variables"])) {
            // The second schema has the type in `kind`, and the other fields in `spec`.
            let definition = entry.get("spec").unwrap_or(entry);
            let Some(name) = text_of(&definition["name"]) else { continue };
            let kind = text_of(&entry["type"]).or(text_of(&entry["kind"])).unwrap_or_default().to_lowercase();
            if kind.starts_with("datasource") {
                let kind = text_of(&definition["pluginId"]).or(text_of(&definition["query"]));
                all.datasources.extend(kind.map(|kind| (name.clone(), kind)));
            }
            let is_multi = definition["multi"] == true || definition["includeAll"] == true;
            let variable = match given(&name) {
                values if values.is_empty() => {
                    match all.choices(&kind, definition, options, label_values).await {
                        Ok(choices) => Self::choose(definition, choices, is_multi, options),
                        Err(why) => Err(why),
                    }
                }
                values => Ok(Variable { is_multi: is_multi || values.len() > 1, values, all_value: None }),
            };
            let advice = |why| format!("the variable {name} has no value ({why}). Set --var={name}=VALUE");
            all.known.insert(name.clone(), variable.map_err(advice));
        }
        all
    }

    /// All values that a variable may have. `None` if they are not known.
    async fn choices(
        &self,
        kind: &str,
        definition: &Value,
        options: &CompareOptions,
        label_values: &impl AsyncFn(&str, &str) -> crate::Result<Vec<String>>,
    ) -> Result<Option<Vec<String>>, String> {
        let query = &definition["query"];
        let query = [query, &query["query"], &query["spec"]["query"]]
            .into_iter()
            .find_map(text_of)
            .unwrap_or_default();
        let expand = |text: &str| self.expand(text, &[], options.times, options.scrape_interval_ms);
        if kind.starts_with("custom") || kind.starts_with("interval") {
            let value =
                |choice: &str| choice.rsplit(" : ").next().unwrap_or(choice).trim().replace('\0', ",");
            return Ok(Some(query.replace("\\,", "\0").split(',').map(value).collect()));
        }
        if kind.starts_with("constant")
            || (kind.starts_with("text") && definition["current"]["value"].is_null())
        {
            return Ok(Some(vec![expand(&query)?]));
        }
        let is_unfiltered = matches!(definition["regex"].as_str(), None | Some("" | ".*" | "/.*/"));
        let is_asked =
            kind.starts_with("query") && is_unfiltered && self.is_prometheus(definition.get("datasource"));
        match label_values_call(&query).filter(|_| is_asked) {
            Some((selector, label)) => {
                label_values(label, &expand(selector)?).await.map(Some).map_err(|e| e.to_string())
            }
            None if kind.starts_with("text") => {
                Ok(Some(Vec::from_iter(text_of(&definition["current"]["value"]))))
            }
            None => Ok(None),
        }
    }

    /// The saved values as far as they are among the choices, and otherwise the first choice.
    fn choose(
        definition: &Value,
        choices: Option<Vec<String>>,
        is_multi: bool,
        options: &CompareOptions,
    ) -> Result<Variable, String> {
        let current = &definition["current"]["value"];
        let mut values =
            Vec::from_iter(items(current).chain([current]).filter_map(text_of).filter(|v| !v.is_empty()));
        if values.first().is_some_and(|value| value.starts_with("$__auto")) {
            return Ok(Variable { values: vec![format_duration(options.times.step)], ..Variable::default() });
        }
        values.retain(|value| value == ALL || choices.as_ref().is_none_or(|choices| choices.contains(value)));
        let is_known = choices.is_some();
        let saved = || {
            items(&definition["options"]).filter_map(|o| text_of(&o["value"])).filter(|v| v != ALL).collect()
        };
        let mut choices: Vec<String> = choices.unwrap_or_else(saved);
        if values.iter().any(|value| value == ALL) || (values.is_empty() && definition["includeAll"] == true)
        {
            let any =
                (choices.len() > VALUES_MAX || (!is_known && choices.is_empty())).then(|| ".+".to_owned());
            let all_value = text_of(&definition["allValue"]).filter(|value| !value.is_empty()).or(any);
            return Ok(Variable { values: choices, is_multi, all_value });
        }
        if values.is_empty() && choices.is_empty() && !is_known {
            return Err("none is saved, and only label_values() without a regex is run".to_owned());
        }
        choices.truncate(1);
        Ok(Variable { values: if values.is_empty() { choices } else { values }, is_multi, all_value: None })
    }

    /// Whether a data source speaks PromQL. One that is only named may do so.
    pub fn is_prometheus(&self, datasource: Option<&Value>) -> bool {
        let Some(datasource) = datasource else { return true };
        let variable = datasource.as_str().or(datasource["uid"].as_str()).and_then(reference);
        let of_variable = variable.and_then(|(name, ..)| self.datasources.get(name)).map(String::as_str);
        match of_variable.or(datasource["type"].as_str()).or(datasource["group"].as_str()) {
            Some(kind) => {
                kind.contains("prometheus")
                    || kind.starts_with("victoriametrics-metrics")
                    || kind == "datasource"
            }
            None => !datasource.as_str().is_some_and(|name| name.to_lowercase().contains("loki")),
        }
    }

    /// Replaces the variables in a text. One by which the panel is `repeated` has its first value.
    pub fn expand(
        &self,
        text: &str,
        repeated: &[&str],
        times: Times,
        scrape_ms: i64,
    ) -> Result<String, String> {
        let (mut out, mut rest) = (String::new(), text);
        while let Some(at) = rest.find(['$', '[']) {
            out.push_str(&rest[..at]);
            rest = &rest[at..];
            let (name, format, length) = reference(rest).unwrap_or(("", "", 1));
            match (built_in(name, times, scrape_ms), self.known.get(name)) {
                (_, Some(variable)) if !name.is_empty() => {
                    out += &variable.as_ref().map_err(String::clone)?.text(format, repeated.contains(&name));
                }
                (Some(value), _) => out += &value,
                _ => out.push_str(&rest[..length]),
            }
            rest = &rest[length..];
            if out.len() > QUERY_BYTES_MAX {
                return Err("the query has more than 1 MiB. Choose fewer values with --var".to_owned());
            }
        }
        Ok(out + rest)
    }
}

/// Name, format and length of the `$name`, `${name:format}` or `[[name:format]]` with which a text begins.
fn reference(text: &str) -> Option<(&str, &str, usize)> {
    let (open, close) =
        [("${", "}"), ("[[", "]]"), ("$", "")].into_iter().find(|(open, _)| text.starts_with(open))?;
    let inside = &text[open.len()..];
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || (c == ':' && !close.is_empty());
    let (inside, rest) = inside.split_at(inside.find(|c| !is_part(c)).unwrap_or(inside.len()));
    let (name, format) = inside.split_once(':').unwrap_or((inside, ""));
    rest.starts_with(close).then_some((name, format, open.len() + inside.len() + close.len()))
}

fn built_in(name: &str, Times { start, end, step }: Times, scrape_ms: i64) -> Option<String> {
    let rate_ms = step.saturating_add(scrape_ms).max(scrape_ms.saturating_mul(4));
    Some(match name {
        "__interval" => format_duration(step),
        "__interval_ms" => step.to_string(),
        "__rate_interval" => format_duration(rate_ms),
        "__rate_interval_ms" => rate_ms.to_string(),
        "__range" => format!("{}s", (end - start) / 1000),
        "__range_s" => ((end - start) / 1000).to_string(),
        "__range_ms" => (end - start).to_string(),
        "__from" => start.to_string(),
        "__to" => end.to_string(),
        _ => return None,
    })
}

impl Variable {
    fn text(&self, format: &str, is_repeated: bool) -> String {
        let values = &self.values[..if is_repeated { self.values.len().min(1) } else { self.values.len() }];
        if let Some(all) = self.all_value.as_ref().filter(|_| !is_repeated || values.is_empty()) {
            return all.clone();
        }
        let in_string = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
        let alternatives =
            |escape: &dyn Fn(&str) -> String| match Vec::from_iter(values.iter().map(|v| escape(v))) {
                escaped if escaped.len() > 1 => format!("({})", escaped.join("|")),
                escaped => escaped.concat(),
            };
        match format {
            "pipe" => values.join("|"),
            "csv" | "raw" => values.join(","),
            "text" => values.join(" + "),
            "regex" => alternatives(&literal_regex),
            _ if self.is_multi && !is_repeated => alternatives(&|value| in_string(&literal_regex(value))),
            _ => alternatives(&in_string),
        }
    }
}
