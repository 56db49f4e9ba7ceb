//! `koios query instant|range|series|labels`: one request to a running node, also with the arguments of promtool.
//!
//! A terminal gets a table (`table`), and a pipe the response of the API, unless `--format` says otherwise.

mod graph;
mod promtool;
pub(crate) mod table;

use clap::{Args, Subcommand, ValueEnum};
use koios_model::Labels;
use koios_model::duration::parse_duration;
use reqwest::Method;
use serde_json::Value;

use crate::ToolResult;
use crate::client::{ClientArgs, error_message, has_port};
use crate::commands::RESPONSE_TIMEOUT;
use crate::output::{printable, terminal_width};
use crate::progress::ProgressLine;
use crate::times::{NOW_MS, api_time, time};

/// Range without `--start`, and the number of steps without `--step`, as in promtool.
const RANGE_MS: i64 = 300_000;
const STEPS: i64 = 250;
/// The default step of the format `api`, and the most steps that the API allows.
const PIPE_STEP_MS: i64 = 15_000;
const STEPS_MAX: i64 = 11_000;
/// Width of a table that goes to no terminal.
const PIPE_WIDTH: usize = 120;

#[derive(Args, Debug)]
pub struct QueryArgs {
    #[command(subcommand)]
    what: QueryCommand,
    /// A node's HTTP address. As for promtool, it may also be the first argument.
    #[arg(long, default_value = "http://127.0.0.1:9090", global = true)]
    url: String,
    /// table, api (the whole response), or promql or json as promtool prints them. Default: table on a terminal, else api.
    #[arg(short = 'o', long, global = true, hide_possible_values = true)]
    format: Option<Format>,
    /// With an instant or a range query, also print what each source cost, and why a pushdown was not used.
    #[arg(long, global = true)]
    stats: bool,
    /// If data may be missing, print what there is, even if sums are too low.
    #[arg(long, global = true)]
    partial_response: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Api,
    Promql,
    Json,
}

#[derive(Debug, Subcommand)]
enum QueryCommand {
    /// Run an instant query.
    #[command(override_usage = "koios query instant [OPTIONS] [URL] <EXPR>")]
    Instant {
        /// Evaluation time: a duration before now like 1h, RFC 3339, or seconds. Default: now.
        #[arg(long, value_parser = time, allow_hyphen_values = true)]
        time: Option<i64>,
        /// PromQL.
        #[arg(value_name = "EXPR", required = true)]
        words: Vec<String>,
    },
    /// Run a range query.
    ///
    /// A terminal shows a small graph for each series.
    #[command(override_usage = "koios query range [OPTIONS] [URL] <EXPR>")]
    Range {
        #[command(flatten)]
        times: TimeArgs,
        /// Step, seconds or a duration. Default: 1/250 of the range, but 15s for the format api if the range allows it.
        #[arg(long)]
        step: Option<String>,
        /// PromQL.
        #[arg(value_name = "EXPR", required = true)]
        words: Vec<String>,
    },
    /// List the series that match a selector.
    #[command(override_usage = "koios query series [OPTIONS] [URL] <SELECTOR|--match <SELECTOR>>")]
    Series {
        #[command(flatten)]
        filter: FilterArgs,
        /// A selector, e.g. '{job="api"}'.
        #[arg(value_name = "SELECTOR", required_unless_present = "selectors")]
        words: Vec<String>,
    },
    /// List the values of a label, or the names of all labels.
    #[command(override_usage = "koios query labels [OPTIONS] [URL] [NAME]")]
    Labels {
        #[command(flatten)]
        filter: FilterArgs,
        /// Name of the label.
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
}

#[derive(Args, Debug)]
struct TimeArgs {
    /// First time: a duration before now like 1h, RFC 3339, or seconds. Default: 5m before the end for a range query, else
    /// no limit.
    #[arg(long, value_parser = time, allow_hyphen_values = true)]
    start: Option<i64>,
    /// Last time. Default: now.
    #[arg(long, value_parser = time, allow_hyphen_values = true)]
    end: Option<i64>,
}

#[derive(Args, Debug)]
struct FilterArgs {
    /// Only series that match this selector. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR")]
    selectors: Vec<String>,
    #[command(flatten)]
    times: TimeArgs,
}

impl FilterArgs {
    fn params(self, selector: Option<String>) -> Vec<(&'static str, String)> {
        let times = [("start", self.times.start), ("end", self.times.end)];
        let times = times.into_iter().filter_map(|(name, ms)| Some((name, api_time(ms?))));
        self.selectors.into_iter().chain(selector).map(|text| ("match[]", text)).chain(times).collect()
    }
}

/// The request of a command.
#[derive(Debug, Default)]
struct ApiRequest {
    /// The address among the arguments.
    url: Option<String>,
    path: String,
    params: Vec<(&'static str, String)>,
    /// Of a range query.
    axis: Option<graph::TimeAxis>,
}

/// Splits the arguments into the address and the subject. `is_url` decides on a single one.
fn split(words: Vec<String>, is_url: impl Fn(&str) -> bool) -> ToolResult<(Option<String>, Option<String>)> {
    match &words[..] {
        [] => Ok((None, None)),
        [url] if is_url(url) => Ok((Some(url.clone()), None)),
        [subject] => Ok((None, Some(subject.clone()))),
        [url, subject] if !url.contains(['(', '{', ' ']) => Ok((Some(url.clone()), Some(subject.clone()))),
        _ => Err("too many arguments. Put an expression with spaces into quotes".into()),
    }
}

impl QueryCommand {
    fn request(self, format: Format) -> ToolResult<ApiRequest> {
        let new =
            |url, path: &str, params| ApiRequest { url, path: format!("/api/v1/{path}"), params, axis: None };
        Ok(match self {
            Self::Instant { time, words } => {
                let (url, expr) = split(words, |_| false)?;
                let time = time.map(|ms| ("time", api_time(ms)));
                new(url, "query", [("query", expr.unwrap_or_default())].into_iter().chain(time).collect())
            }
            Self::Range { times, step, words } => {
                let (url, expr) = split(words, |_| false)?;
                let end = times.end.unwrap_or(*NOW_MS);
                let start = times.start.unwrap_or(end.saturating_sub(RANGE_MS));
                let step = step.unwrap_or_else(|| api_time(default_step(end.saturating_sub(start), format)));
                // The node says what is wrong with a step.
                let step_ms =
                    step.parse::<f64>().map(|s| (s * 1000.0) as i64).or(parse_duration(&step)).unwrap_or(1);
                let params = vec![
                    ("query", expr.unwrap_or_default()),
                    ("start", api_time(start)),
                    ("end", api_time(end)),
                    ("step", step),
                ];
                ApiRequest {
                    axis: Some(graph::TimeAxis { start, end, step_ms }),
                    ..new(url, "query_range", params)
                }
            }
            Self::Series { filter, words } => {
                let (url, selector) =
                    split(words, |word| !filter.selectors.is_empty() && !word.contains('{'))?;
                new(url, "series", filter.params(selector))
            }
            Self::Labels { filter, words } => {
                let (url, name) = split(words, |word| word.contains("://") || has_port(word))?;
                let path =
                    name.map_or("labels".to_owned(), |name| format!("label/{}/values", in_path(&name)));
                new(url, &path, filter.params(None))
            }
        })
    }
}

fn default_step(range_ms: i64, format: Format) -> i64 {
    let fits = format == Format::Api && range_ms / PIPE_STEP_MS <= STEPS_MAX;
    if fits { PIPE_STEP_MS } else { (range_ms / STEPS / 1000).max(1) * 1000 }
}

/// A label name for a path. Prometheus 3 reads any name in the escaping that begins with `U__`.
fn in_path(name: &str) -> String {
    if koios_model::labels::is_legacy_label_name(name) {
        return name.to_owned();
    }
    let escape = |c: char| match c {
        '_' => "__".to_owned(),
        c if c.is_ascii_alphabetic() => c.into(),
        c => format!("_{:x}_", u32::from(c)),
    };
    format!("U__{}", String::from_iter(name.chars().map(escape)))
}

pub(crate) async fn run(args: QueryArgs) -> ToolResult<bool> {
    let width = terminal_width();
    let format = args.format.unwrap_or(if width.is_some() { Format::Table } else { Format::Api });
    let mut request = args.what.request(format)?;
    request.params.extend(args.stats.then(|| ("stats", "all".to_owned())));
    request.params.extend(args.partial_response.then(|| ("partial_response", "true".to_owned())));
    let (client, url) = (args.client.open(true)?, request.url.unwrap_or(args.url));
    // With a pipe, the next program may be writing to the terminal.
    let progress = width.map(|_| ProgressLine::new("waiting for the answer", None));
    let response = client.request(Method::GET, &url, &request.path, &request.params, RESPONSE_TIMEOUT).await;
    drop(progress);
    let (status, text) = response?;
    if format == Format::Api {
        println!("{}", text.trim_end());
        return Ok(status.is_success());
    }
    let response: Value = serde_json::from_str(&text).unwrap_or_default();
    if response["status"] != "success" {
        return Err(error_message(status, &text).into());
    }
    let data = &response["data"];
    let lines = match format {
        Format::Json => vec![data.get("result").unwrap_or(data).to_string()],
        Format::Promql => promtool::lines(data),
        _ => table::lines(data, request.axis, width.unwrap_or(PIPE_WIDTH)),
    };
    print!("{}", String::from_iter(lines.iter().map(|line| format!("{line}\n"))));
    if let Some(stats) = data.get("stats") {
        eprintln!("{stats:#}");
    }
    for (key, word) in [("warnings", "warning"), ("infos", "note")] {
        items(&response[key]).iter().for_each(|note| eprintln!("{word}: {}", printable(text_of(note))));
    }
    Ok(true)
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn labels_of(metric: &Value) -> Labels {
    Labels::from_pairs(
        metric.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), text_of(value))),
    )
}

/// The pairs of time and value of a series in a result, sorted. The value is a text, or an object for a histogram.
fn samples_of(series: &Value) -> Vec<(i64, &Value)> {
    let single = ["value", "histogram"].into_iter().filter_map(|key| series.get(key));
    let all = single.chain(items(&series["values"])).chain(items(&series["histograms"]));
    let mut samples = Vec::from_iter(all.map(|pair| (ms_of(&pair[0]), &pair[1])));
    samples.sort_by_key(|(ms, _)| *ms);
    samples
}

fn ms_of(seconds: &Value) -> i64 {
    (seconds.as_f64().unwrap_or_default() * 1000.0).round() as i64
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: QueryArgs,
    }

    fn request(line: &str, format: Format) -> String {
        match Line::parse_from(line.split(' ')).args.what.request(format) {
            Ok(ApiRequest { url, path, params, .. }) => {
                let params = String::from_iter(params.iter().map(|(name, value)| format!(" {name}={value}")));
                format!("{}{path}{params}", url.unwrap_or_default())
            }
            Err(why) => why.to_string(),
        }
    }

    #[test]
    fn own_forms_and_those_of_promtool_are_read() {
        for (line, want) in [
            ("q instant up", "/api/v1/query query=up"),
            ("q -o json instant a:1 --time 5 up", "a:1/api/v1/query query=up time=5"),
            ("q range --end=600 up", "/api/v1/query_range query=up start=300 end=600 step=15"),
            (
                "q range --start=0 --end=250000 up",
                "/api/v1/query_range query=up start=0 end=250000 step=1000",
            ),
            ("q series up", "/api/v1/series match[]=up"),
            ("q series --match=up --start=1 a", "a/api/v1/series match[]=up start=1"),
            ("q series a up", "a/api/v1/series match[]=up"),
            ("q labels", "/api/v1/labels"),
            ("q labels a:1", "a:1/api/v1/labels"),
            ("q labels job", "/api/v1/label/job/values"),
            ("q labels a a.b_/", "a/api/v1/label/U__a_2e_b___2f_/values"),
            ("q instant up == 1", "too many arguments. Put an expression with spaces into quotes"),
        ] {
            assert_eq!(request(line, Format::Api), want);
        }
        assert!(request("q range --start -1h up", Format::Table).ends_with(" step=14"));
    }
}
