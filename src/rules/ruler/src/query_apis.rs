//! The servers that evaluate the expressions of rules in place of this node: `--query` and its relatives of Thanos Ruler.
//!
//! All servers are taken to have the same data. A query goes to the one that answered last, and concurrent ones to the others in turn.
//! It goes on to the next server if one fails or hangs.
//! Addresses from DNS and from files are found again every `LOOKUP_INTERVAL_MS`, and stay while that fails.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::Args;
use koios_config::{
    AlertmanagerConfig, FileSd, Scheme, expand_globs, parse_target_groups, parse_thanos_query_apis,
};
use koios_dns::{Address, AddressBook};
use koios_http_client::HttpClient;
use koios_http_client::body::read_body;
use koios_http_client::http_client::reason;
use koios_model::{Clock, read_text};
use koios_remote_query::{HangDetector, shown_url};
use koios_rules::backend::query_response::read_query_response;
use koios_rules::{PartialStrategy, RuleAnswer, RuleFailure, RuleQuery};
use parking_lot::Mutex;
use reqwest::Method;

const LOOKUP_INTERVAL_MS: u64 = 30_000;
/// The same while no server is known.
const RETRY_INTERVAL_MS: u64 = 1000;
/// The query that begins a lookup waits this long for it. Others wait only while no server is known.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// A server that does not evaluate a constant in this time hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response, bytes.
const RESPONSE_BYTES_MAX: u64 = 128 << 20;

/// Flags for rules that other servers evaluate, with the names of Thanos Ruler.
#[derive(Args, Clone, Debug, Default)]
pub struct QueryApiArgs {
    /// Let this server evaluate the expressions of rules: HOST:PORT or a URL, which may start with dns+ or dnssrv+.
    /// Repeatable.
    #[arg(long = "query", value_name = "URL")]
    query_api_addresses: Vec<String>,
    /// File with such servers in the format of file_sd_configs. May be a pattern, and may be repeated.
    #[arg(long = "query.sd-files", value_name = "FILE")]
    query_api_files: Vec<PathBuf>,
    /// File with such servers and their logins, in the format of Thanos Ruler.
    #[arg(long = "query.config-file", value_name = "FILE")]
    query_api_config_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "query.config", value_name = "YAML", conflicts_with = "query_api_config_file")]
    query_api_config: Option<String>,
    /// HTTP method of the requests to these servers.
    #[arg(long = "query.http-method", default_value = "POST", value_name = "NAME", value_parser = ["GET", "POST"])]
    query_api_method: String,
}

/// A flag for query APIs has a value that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum QueryApiError {
    /// The text is not shown, because it may contain a password.
    #[error(
        "--query number {0} is not a valid address. Write HOST:PORT, dns+NAME:PORT, dnssrv+NAME or http://HOST:PORT"
    )]
    Address(usize),
    /// The file of `--query.config-file` cannot be read.
    #[error("--query.config-file: cannot read {}: {}", .0.display(), .1)]
    File(PathBuf, koios_model::TextError),
    /// The YAML has mistakes.
    #[error("{0}")]
    Config(#[from] koios_config::ConfigErrors),
}

impl QueryApiArgs {
    /// The servers; `None` without any of the flags. `timeout` is that of one request.
    ///
    /// # Errors
    /// See `QueryApiError`.
    pub fn open(
        &self,
        timeout: Duration,
        clock: &Arc<dyn Clock>,
    ) -> Result<Option<Arc<QueryApis>>, QueryApiError> {
        let mut configs = match (&self.query_api_config_file, &self.query_api_config) {
            (Some(file), _) => {
                let text = read_text(file).map_err(|e| QueryApiError::File(file.clone(), e))?;
                parse_thanos_query_apis(&text, &file.to_string_lossy())?
            }
            (None, Some(text)) => parse_thanos_query_apis(text, "--query.config")?,
            (None, None) => Vec::new(),
        };
        for (address, number) in self.query_api_addresses.iter().zip(1..) {
            let url = if address.contains("://") { address.clone() } else { format!("http://{address}") };
            configs.push(AlertmanagerConfig::from_url(&url, 0).ok_or(QueryApiError::Address(number))?);
        }
        if !self.query_api_files.is_empty() {
            let mut config = AlertmanagerConfig::default();
            let (files, refresh_ms) = (self.query_api_files.clone(), LOOKUP_INTERVAL_MS as i64);
            config.targets.file_sd_configs = vec![FileSd { files, refresh_ms, origins: BTreeMap::new() }];
            configs.push(config);
        }
        let is_given =
            !configs.is_empty() || self.query_api_config_file.is_some() || self.query_api_config.is_some();
        let set = |config: AlertmanagerConfig| ServerSet {
            client: HttpClient::new(config.targets.http.clone(), clock.clone()).into(),
            config,
            book: AddressBook::default(),
            check_timeout: CHECK_TIMEOUT.min(timeout),
            lookup: Arc::default(),
            servers: Mutex::default(),
        };
        let (sets, uses_get) =
            (configs.into_iter().map(set).map(Arc::new).collect(), self.query_api_method == "GET");
        let apis = QueryApis { sets, uses_get, timeout, first: AtomicUsize::new(0), clock: clock.clone() };
        Ok(is_given.then(|| Arc::new(apis)))
    }
}

/// Servers with the same login, scheme and path.
struct ServerSet {
    /// Has the fields that describe Alertmanagers too.
    config: AlertmanagerConfig,
    client: Arc<HttpClient>,
    book: AddressBook,
    check_timeout: Duration,
    /// Locked during a lookup.
    lookup: Arc<tokio::sync::Mutex<LastLookup>>,
    servers: Mutex<Vec<Arc<QueryApi>>>,
}

#[derive(Default)]
struct LastLookup {
    /// When the next one is due, monotonic nanoseconds.
    due_ns: u64,
    of_files: Vec<String>,
}

/// One server.
struct QueryApi {
    /// That of `/api/v1/query`.
    url: String,
    client: Arc<HttpClient>,
    hang_detector: HangDetector,
}

impl ServerSet {
    fn read_files(&self) -> Result<Vec<String>, String> {
        let mut addresses = Vec::new();
        for file in self.config.targets.file_sd_configs.iter().flat_map(|sd| expand_globs(&sd.files)) {
            let text = read_text(&file).map_err(|e| format!("{}: {e}", file.display()))?;
            let groups = parse_target_groups(&text, &file.to_string_lossy()).map_err(|e| e.to_string())?;
            addresses.extend(groups.into_iter().flat_map(|group| group.targets));
        }
        Ok(addresses)
    }

    async fn look_up_if_due(self: &Arc<Self>, clock: &Arc<dyn Clock>) {
        if let Ok(mut last) = self.lookup.clone().try_lock_owned()
            && clock.mono_ns() >= last.due_ns
        {
            let (set, clock) = (self.clone(), clock.clone());
            let lookup = tokio::spawn(async move { set.look_up(&mut last, &clock).await });
            let _ = tokio::time::timeout(LOOKUP_WAIT, lookup).await;
        }
    }

    async fn look_up(&self, last: &mut LastLookup, clock: &Arc<dyn Clock>) {
        let fixed = self.config.targets.static_configs.iter().flat_map(|group| &group.targets);
        let (read, entry) =
            (self.read_files(), fixed.clone().next().unwrap_or(&self.config.targets.job_name));
        koios_telemetry::log_state!(
            read.as_ref().err(),
            "cannot read a file of query APIs; keeping the last list",
            entry = entry
        );
        if let Ok(addresses) = read {
            last.of_files = addresses;
        }
        let addresses = Vec::from_iter(fixed.chain(&last.of_files).map(|text| Address::parse(text)));
        let resolved = self.book.resolve(addresses).await;
        let problem = resolved.iter().find_map(|one| one.problem.as_ref());
        koios_telemetry::log_state!(
            problem,
            "DNS lookup of a query API failed; keeping the last addresses",
            entry = entry
        );
        let scheme = if self.config.targets.scheme == Scheme::Https { "https" } else { "http" };
        let path = format!("{}/api/v1/query", self.config.path_prefix.trim_end_matches('/'));
        let url = |address: String| {
            format!("{scheme}://{}/{}", koios_config::url_authority(&address), path.trim_start_matches('/'))
        };
        let mut servers = self.servers.lock();
        let server = |url: String| {
            servers.iter().find(|server| server.url == url).cloned().unwrap_or_else(|| {
                let hang_detector = HangDetector::new(self.check_timeout, clock.clone());
                Arc::new(QueryApi { url, client: self.client.clone(), hang_detector })
            })
        };
        *servers = resolved.into_iter().flat_map(|one| one.addresses).map(url).map(server).collect();
        let pause_ms = if servers.is_empty() { RETRY_INTERVAL_MS } else { LOOKUP_INTERVAL_MS };
        last.due_ns = clock.mono_ns() + pause_ms * 1_000_000;
    }
}

/// Sends the queries of rules to other servers.
pub struct QueryApis {
    sets: Vec<Arc<ServerSet>>,
    uses_get: bool,
    timeout: Duration,
    /// Position of the server that is asked first.
    first: AtomicUsize,
    clock: Arc<dyn Clock>,
}

impl QueryApis {
    async fn servers(&self) -> Vec<Arc<QueryApi>> {
        for set in &self.sets {
            set.look_up_if_due(&self.clock).await;
        }
        let known = || Vec::from_iter(self.sets.iter().flat_map(|set| set.servers.lock().clone()));
        if known().is_empty() {
            for set in &self.sets {
                drop(set.lookup.lock().await);
            }
        }
        known()
    }

    /// Evaluates the expression of a rule. Data may be missing only if the rule takes any answer.
    ///
    /// # Errors
    /// The refusal of a server, or why the last one that was asked has no answer.
    pub async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        let servers = self.servers().await;
        let mut why = "no query API is known. Check --query, --query.sd-files and --query.config".to_owned();
        let first = self.first.load(Ordering::Relaxed);
        for attempt in 0..servers.len() {
            let at = (first + attempt) % servers.len();
            let server = &servers[at];
            self.first.store(at + 1, Ordering::Relaxed);
            let answer = server.ask(query, self.uses_get, self.timeout);
            let check = || {
                let (server, uses_get) = (server.clone(), self.uses_get);
                async move {
                    let answer = server.ask(RuleQuery::whole("1", 0), uses_get, 2 * CHECK_TIMEOUT).await;
                    !matches!(answer, Err(RuleFailure::Unavailable(_)))
                }
            };
            // The last one gets all the time, because it may only be busy.
            let is_last = attempt + 1 == servers.len();
            let answer = if is_last {
                Some(answer.await)
            } else {
                server.hang_detector.unless_hanging(answer, check).await
            };
            let Some(answer) = answer else { continue };
            match answer {
                Err(RuleFailure::Unavailable(failure)) => {
                    why = format!("{}: {failure}", shown_url(&server.url))
                }
                answer => {
                    self.first.store(at, Ordering::Relaxed);
                    return answer;
                }
            }
        }
        Err(RuleFailure::Unavailable(why))
    }
}

impl QueryApi {
    async fn ask(
        &self,
        query: RuleQuery<'_>,
        uses_get: bool,
        timeout: Duration,
    ) -> Result<RuleAnswer, RuleFailure> {
        let Self { client, url, .. } = self;
        let form = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("query", query.expr)
            .append_pair("time", &format!("{:.3}", query.t_ms as f64 / 1000.0))
            .append_pair("dedup", "true")
            .append_pair(
                "partial_response",
                if query.partial == PartialStrategy::Warn { "true" } else { "false" },
            )
            .finish();
        let request = if uses_get {
            client.request(Method::GET, &format!("{url}?{form}")).await
        } else {
            let post = client.request(Method::POST, url).await;
            post.map(|post| post.header("Content-Type", "application/x-www-form-urlencoded").body(form))
        };
        let request = request.map_err(|e| RuleFailure::Unavailable(e.to_string()))?.timeout(timeout);
        let response = client.send_repeatable(request);
        let response = response.await.map_err(|e| RuleFailure::Unavailable(reason(&e)))?;
        let status = response.status();
        let body = read_body(response, RESPONSE_BYTES_MAX)
            .await
            .map_err(|e| RuleFailure::Unavailable(e.to_string()))?;
        let read = tokio::task::spawn_blocking({
            let t_ms = query.t_ms;
            move || read_query_response(&body, t_ms)
        });
        match read.await.map_err(|e| RuleFailure::Unavailable(e.to_string()))? {
            Err(RuleFailure::Unavailable(why)) => {
                Err(RuleFailure::Unavailable(format!("status {status}: {why}")))
            }
            other => other,
        }
    }
}
