//! `koios rules backtest`: when an alert would have fired.

use std::path::PathBuf;

use clap::Args;
use koios_model::Labels;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use serde_json::{Value, json};

use super::{duration, fetch, list, milliseconds, print, printable_lines, table};
use crate::ToolResult;
use crate::client::ClientArgs;
use crate::rule_backfill::past_time;

#[derive(Args, Debug)]
pub struct BacktestArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Name of an alerting rule that the cluster has loaded, or that is in --file.
    #[arg(required_unless_present = "query")]
    rule: Option<String>,
    /// PromQL of a new alert. With a rule, it replaces the expression, or chooses among rules of one name.
    #[arg(long)]
    query: Option<String>,
    /// Take the rule from this file.
    #[arg(long, requires = "rule")]
    file: Option<PathBuf>,
    /// Other thresholds to try.
    #[arg(long, value_delimiter = ',', allow_hyphen_values = true, value_name = "NUMBER")]
    threshold: Vec<String>,
    /// Other values of `for` to try.
    #[arg(long = "for", value_delimiter = ',', value_name = "DURATION")]
    hold: Vec<String>,
    /// Other values of `keep_firing_for` to try.
    #[arg(long, value_delimiter = ',', value_name = "DURATION")]
    keep_firing_for: Vec<String>,
    /// First time: seconds, RFC 3339, or a duration before now like 30d.
    #[arg(long, value_parser = past_time, allow_hyphen_values = true, default_value = "7d")]
    start: i64,
    /// Last time.
    #[arg(long, value_parser = past_time, allow_hyphen_values = true, default_value = "0s")]
    end: i64,
    /// Time between evaluations. Default: the interval of the rule.
    #[arg(long, value_name = "DURATION")]
    step: Option<String>,
    /// Most firings to list.
    #[arg(long, default_value_t = 20, value_name = "N")]
    limit: usize,
    /// Print the data of the API as JSON.
    #[arg(long)]
    json: bool,
}

impl BacktestArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult {
        let mut params = vec![
            ("start", rfc3339(self.start)),
            ("end", rfc3339(self.end)),
            ("limit", self.limit.to_string()),
        ];
        // Of repeated parameters the first counts, so the flags come before the file.
        params.extend(self.step.clone().map(|step| ("step", step)));
        params.extend(self.query.clone().map(|query| ("query", query)));
        params.extend(self.rule.clone().map(|rule| ("rule", rule)));
        params.extend(self.rule_of_file()?);
        for (name, values) in [
            ("threshold[]", &self.threshold),
            ("for[]", &self.hold),
            ("keep_firing_for[]", &self.keep_firing_for),
        ] {
            params.extend(values.iter().map(|value| (name, value.trim().to_owned())));
        }
        let data = fetch(client, &self.url, "/api/v1/backtest", &params).await?;
        print(&if self.json { data.to_string() } else { text(&data) })
    }

    /// The parameters that describe the rule in `--file`.
    fn rule_of_file(&self) -> ToolResult<Vec<(&'static str, String)>> {
        let (Some(file), Some(name)) = (&self.file, &self.rule) else { return Ok(Vec::new()) };
        let groups = koios_rules::read_rule_file(file)?;
        let all = groups.iter().flat_map(|group| group.rules.iter().map(move |rule| (group, rule)));
        let named = Vec::from_iter(all.filter(|(_, rule)| rule.alert && rule.name == *name));
        if named.len() > 1 && self.query.is_none() {
            return Err(format!(
                "{}: several rules are named {name:?}. Choose one with --query",
                file.display()
            )
            .into());
        }
        let with_query =
            named.iter().find(|(_, r)| self.query.iter().any(|q| *q == r.query || q.trim() == r.expr.trim()));
        let missing = || format!("{} has no alerting rule {name:?}", file.display());
        let (group, rule) = with_query.or(named.first()).ok_or_else(missing)?;
        let mut params = vec![
            ("query", rule.expr.clone()),
            ("labels", json!(rule.labels).to_string()),
            ("for", format_duration(rule.for_ms)),
            ("keep_firing_for", format_duration(rule.keep_firing_ms)),
        ];
        params.extend(group.interval_ms.map(|ms| ("step", format_duration(ms))));
        Ok(params)
    }
}

fn time(seconds: &Value, otherwise: &str) -> String {
    milliseconds(seconds).map_or(otherwise.to_owned(), |ms| rfc3339(ms).replace(".000Z", "Z"))
}

fn text(data: &Value) -> String {
    let first = &data["variants"][0];
    let [name, query] =
        [&data["name"], &first["query"]].map(|text| printable_lines(text.as_str().unwrap_or_default()));
    let (start, end, step) = (time(&data["start"], ""), time(&data["end"], ""), duration(&data["step"]));
    let mut text = format!("{name}: {query}\nevaluated every {step} from {start} to {end}\n\n");
    let variant = |v: &Value| {
        [
            v["threshold"].as_f64().map_or("-".to_owned(), |threshold| threshold.to_string()),
            duration(&v["for"]),
            duration(&v["keepFiringFor"]),
            v["firingCount"].to_string(),
            v["alertCount"].to_string(),
            duration(&v["firingSeconds"]),
            duration(&v["longestSeconds"]),
            v["failedEvaluations"].to_string(),
        ]
    };
    let header = ["THRESHOLD", "FOR", "KEEP FIRING", "FIRINGS", "ALERTS", "TIME FIRING", "LONGEST", "FAILED"];
    text += &table(header, list(&data["variants"]).map(variant));
    let firing = |firing: &Value| {
        let pairs =
            firing["labels"].as_object().into_iter().flatten().filter(|(name, _)| *name != "alertname");
        let labels =
            Labels::from_pairs(pairs.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))));
        [
            time(&firing["firedAt"], "before the start"),
            time(&firing["resolvedAt"], "still firing"),
            labels.to_string(),
        ]
    };
    match list(&first["firings"]).count() {
        0 => text + "\nWith the first line it would not have fired.",
        shown => format!(
            "{text}\nFirings of the first line, the last {shown} of {}:\n{}",
            first["firingCount"],
            table(["FIRED", "RESOLVED", "LABELS"], list(&first["firings"]).map(firing))
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_cannot_command_the_terminal() {
        let data = json!({ "name": "A\u{1b}[2J", "variants": [{ "query": "a{b=\"\u{7}\"}\n\t> 1\n" }] });
        assert!(
            text(&data).starts_with("A\\u{1b}[2J: a{b=\"\\u{7}\"}\n    > 1\nevaluated"),
            "{}",
            text(&data)
        );
    }
}
