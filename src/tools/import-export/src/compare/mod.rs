//! `koios compare`: asks two servers the same queries and describes how their answers differ.
//!
//! `query_file` finds the queries in rule files, dashboards and query logs, `variables` replaces the variables of a
//! dashboard, and `answer` reads and compares two responses. Invariant: a query that was not compared is never counted as
//! equal.

pub mod answer;
pub mod query_file;
mod variables;

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;

use self::answer::Answer;
use self::query_file::QueryFile;
use crate::server::{Server, encode_params};
use crate::{Fault, Reporter, Result, ServerAddress, TransferError, one_line};

/// Maximum number of different queries, and of bytes in their texts.
const QUERIES_MAX: usize = 200_000;
const TEXT_BYTES_MAX: usize = 128 << 20;
/// Levels of directories that are searched. Links may lead in a circle.
const DEPTH_MAX: usize = 8;
/// Characters of a query, and of its origin, that are shown.
const SHOWN_CHARS: usize = 1000;

/// When a query is evaluated, in milliseconds. An instant query has a step of 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Times {
    /// The first time.
    pub start: i64,
    /// The last time.
    pub end: i64,
    /// The time between two evaluations.
    pub step: i64,
}

impl Times {
    /// Moves a range to multiples of its step. Query frontends and VictoriaMetrics would do so, and other servers not.
    fn aligned(self) -> Self {
        let floor = |t: i64| t - t.checked_rem_euclid(self.step).unwrap_or(0);
        Self { start: floor(self.start), end: floor(self.end), ..self }
    }
}

/// A query of a file or of the command line.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// The file, and the rule, panel or line.
    pub origin: String,
    /// PromQL, or why the query cannot be asked.
    pub text: std::result::Result<String, String>,
    /// When it is evaluated.
    pub times: Times,
}

/// How queries are asked and compared.
#[derive(Clone, Debug)]
pub struct CompareOptions {
    /// The range of rules, dashboards and single queries.
    pub times: Times,
    /// Whether the queries of a log are moved to the end of that range.
    pub moves_logged_queries: bool,
    /// What Grafana would take for the scrape interval, milliseconds.
    pub scrape_interval_ms: i64,
    /// Values of dashboard variables. A name may occur several times.
    pub variables: Vec<(String, String)>,
    /// Labels that are removed from both answers.
    pub ignored_labels: Vec<String>,
    /// Two values are equal if they differ by at most this share of the greater one.
    pub tolerance: f64,
}

/// What `koios compare` is asked to do.
pub struct Comparison {
    /// The old server and the new one.
    pub servers: [ServerAddress; 2],
    /// Files with queries, or directories with such files.
    pub files: Vec<PathBuf>,
    /// Further queries.
    pub queries: Vec<String>,
    /// How they are asked.
    pub options: CompareOptions,
    /// Number of queries at a time.
    pub concurrency: usize,
}

/// Numbers of queries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompareCounts {
    /// Those with equal answers.
    pub equal: usize,
    /// Those of them for which neither server has a series.
    pub empty: usize,
    /// Those with different answers, or that one server refuses.
    pub different: usize,
    /// Those that cannot be asked, that a server failed on, or that both refuse.
    pub not_compared: usize,
}

enum Outcome {
    Equal { is_empty: bool },
    Different(Vec<String>),
    NotCompared(Vec<String>),
}

impl Comparison {
    /// Runs the comparison. `print` gets some lines for each query whose answers are not known to be equal.
    ///
    /// # Errors
    /// A file is invalid, or a server does not answer queries at all.
    pub async fn run(self, reporter: &dyn Reporter, print: impl Fn(&str)) -> Result<CompareCounts> {
        let Self { servers, files, queries, options, concurrency } = self;
        let (servers, options) = (servers.map(Server::new), &options);
        for server in &servers {
            let times = Times { step: 0, ..options.times };
            ask(server, "vector(1)", times, &[]).await?;
        }
        let given = |text| Query { origin: "--query".to_owned(), text: Ok(text), times: options.times };
        let mut all = QueryList::default();
        all.extend(queries.into_iter().map(given))?;
        reporter.begin("reading", None, 0);
        for path in &files {
            if all.read(path, 0, &servers[0], options).await? == 0 {
                let why = "it has no query. Name rule files, dashboards of Grafana or a query log";
                let origin = path.display().to_string();
                all.extend([Query { origin, text: Err(why.to_owned()), times: options.times }])?;
            }
        }
        all.passed_over.iter().for_each(|line| print(&one_line(line, SHOWN_CHARS)));
        reporter.begin("comparing", Some(all.queries.len() as u64), 0);
        let compared = all.queries.iter().map(async |query| (query, compare(&servers, query, options).await));
        let mut outcomes = futures::stream::iter(compared).buffered(concurrency.max(1)).enumerate();
        let mut counts = CompareCounts::default();
        while let Some((done, (query, outcome))) = outcomes.next().await {
            match outcome {
                Outcome::Equal { is_empty } => {
                    counts.equal += 1;
                    counts.empty += usize::from(is_empty);
                }
                Outcome::Different(lines) => {
                    counts.different += 1;
                    print(&finding("different", query, &lines));
                }
                Outcome::NotCompared(lines) => {
                    counts.not_compared += 1;
                    print(&finding("not compared", query, &lines));
                }
            }
            reporter.advance(done as u64 + 1, format!("{} different", counts.different));
        }
        Ok(counts)
    }
}

/// Queries without repetitions.
#[derive(Default)]
struct QueryList {
    queries: Vec<Query>,
    seen: HashSet<(String, Times)>,
    text_bytes: usize,
    /// A line for each file in a directory that has given no query.
    passed_over: Vec<String>,
}

impl QueryList {
    fn extend(&mut self, queries: impl IntoIterator<Item = Query>) -> Result {
        for query in queries {
            let query = Query { times: query.times.aligned(), ..query };
            if query.text.as_ref().is_ok_and(|text| !self.seen.insert((text.clone(), query.times))) {
                continue;
            }
            self.text_bytes += query.text.as_ref().map_or(0, String::len);
            check_size(&query.origin, self.queries.len(), self.text_bytes)?;
            self.queries.push(query);
        }
        Ok(())
    }

    /// Adds the queries of a file, or of the YAML and JSON files below a directory. Returns how many it has.
    async fn read(
        &mut self,
        path: &Path,
        depth: usize,
        old: &Server,
        options: &CompareOptions,
    ) -> Result<usize> {
        let failed = || TransferError::io(path.display());
        if !path.is_dir() {
            let file = QueryFile::read(&path.display().to_string(), File::open(path).map_err(failed())?)?;
            let lookup =
                async |label: &str, selector: &str| label_values(old, label, selector, options.times).await;
            let queries = file.queries(options, lookup).await?;
            let count = queries.len();
            if count == 0 && depth > 0 {
                self.passed_over.push(format!("no query: {}", path.display()));
            }
            return self.extend(queries).map(|()| count);
        }
        let entries = path.read_dir().and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        let mut paths: Vec<PathBuf> = entries.map_err(failed())?;
        paths.sort();
        let mut count = 0;
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let has_queries = [".yml", ".yaml", ".json", ".rules"].iter().any(|end| name.ends_with(end));
            if name.starts_with('.') {
                continue;
            }
            let is_read = if path.is_dir() { depth < DEPTH_MAX } else { has_queries };
            if is_read {
                count += Box::pin(self.read(&path, depth + 1, old, options)).await?;
            } else {
                self.passed_over.push(format!("not read: {}", path.display()));
            }
        }
        Ok(count)
    }
}

fn check_size(origin: &str, queries: usize, text_bytes: usize) -> Result {
    if queries < QUERIES_MAX && text_bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    let why =
        format!("there are more than {QUERIES_MAX} queries, or 128 MiB of them. Compare a part at a time");
    Err(TransferError::input(one_line(origin, SHOWN_CHARS), why))
}

async fn label_values(server: &Server, label: &str, selector: &str, times: Times) -> Result<Vec<String>> {
    let mut params = vec![("start", rfc3339(times.start)), ("end", rfc3339(times.end))];
    params.extend((!selector.is_empty()).then(|| ("match[]", selector.to_owned())));
    let reply = server.json(server.get(&format!("/label/{label}/values"), &params).await?).await?;
    Ok(reply["data"].as_array().into_iter().flatten().filter_map(|v| v.as_str()).map(str::to_owned).collect())
}

async fn ask(server: &Server, text: &str, times: Times, ignored_labels: &[String]) -> Result<Answer> {
    // VictoriaMetrics changes the times of a query unless `nocache` is set.
    let mut params = vec![("query", text.to_owned()), ("nocache", "1".to_owned())];
    let path = if times.step == 0 {
        params.push(("time", rfc3339(times.end)));
        "/query"
    } else {
        let step = (times.step as f64 / 1000.0).to_string();
        params.extend([("start", rfc3339(times.start)), ("end", rfc3339(times.end)), ("step", step)]);
        "/query_range"
    };
    let request = server.request(Method::POST, path, &[]).await?.body(encode_params(&params));
    let response = server.send(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")).await?;
    let invalid = |e| server.error(Fault::Permanent, format!("the response is not that of a query: {e}"));
    Answer::parse(&server.body(response).await?, ignored_labels).map_err(invalid)
}

async fn compare([old, new]: &[Server; 2], query: &Query, options: &CompareOptions) -> Outcome {
    let text = match &query.text {
        Ok(text) => text,
        Err(why) => return Outcome::NotCompared(vec![why.clone()]),
    };
    let ask = |server| ask(server, text, query.times, &options.ignored_labels);
    let line = |side: &str, error: TransferError| format!("{side} fails: {error}");
    let one_fails = |side, error: TransferError| match error.fault() {
        Fault::Refused | Fault::Expired => Outcome::Different(vec![line(side, error)]),
        _ => Outcome::NotCompared(vec![line(side, error)]),
    };
    match futures::join!(ask(old), ask(new)) {
        (Ok(old), Ok(new)) => match old.differences(&new, options.tolerance) {
            lines if lines.is_empty() => Outcome::Equal { is_empty: old.is_empty() },
            lines => Outcome::Different(lines),
        },
        (Err(error), Ok(_)) => one_fails("OLD", error),
        (Ok(_), Err(error)) => one_fails("NEW", error),
        (Err(old), Err(new)) => Outcome::NotCompared(vec![line("OLD", old), line("NEW", new)]),
    }
}

/// The lines about one query, with what is needed to ask it again.
fn finding(verdict: &str, query: &Query, details: &[String]) -> String {
    let Times { start, end, step } = query.times;
    let mut lines = vec![format!("{verdict}: {}", query.origin)];
    if let Ok(text) = &query.text {
        lines.push(format!("query: {text}"));
        lines.push(match step {
            0 => format!("time: {}", rfc3339(end)),
            _ => format!("range: {} to {}, step {}", rfc3339(start), rfc3339(end), format_duration(step)),
        });
    }
    Vec::from_iter(lines.iter().chain(details).map(|line| one_line(line, SHOWN_CHARS))).join("\n  ")
}
