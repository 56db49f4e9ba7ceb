//! The servers of `remote_read:` as sources of queries: which selects they get, and how their series join the cluster's.
//!
//! The rules are those of Prometheus. Their samples are united by timestamp with those of a local series that has the
//! same labels, and the local one wins where both have a sample. A server whose last request failed is a problem of
//! this node until one succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_chunk::SeriesChunks;
use koios_cluster::{ClusterView, NodeProblems, Problem};
use koios_config::{Config, RemoteReadConfig};
use koios_http_client::HttpClient;
use koios_http_client::loopback_relay::LoopbackRelay;
use koios_model::format::counted;
use koios_model::{Clock, Labels, METRIC_NAME, MatchType, Matcher, ReplicaSlot};
use koios_remote_api::read::ReadQuery;
use koios_remote_api::read::checked_chunks::{DAMAGED, checked, count_samples};
use koios_remote_api::read::client::ReadResponseLimits;
use koios_remote_api::{SampleAccount, SampleAccounts};
use koios_store::CatalogueView;
use koios_store::endpoints::EndpointSet;
use koios_store::endpoints::remote_source::RemoteSource;
use koios_store::storeapi::client::ResponseLimits;
use koios_store::storeapi::{SeriesRequest, WithWarnings};
use parking_lot::Mutex;
use reqwest::{Method, RequestBuilder};

use crate::hang_detector::HangDetector;
use crate::read_request::{ReadError, ReadLimits, off_network_threads, read_series};

/// Without `read_recent`, a server is still asked for this long after the oldest local sample, milliseconds. Prometheus
/// has the same margin of two blocks.
const OVERLAP_MS: i64 = 4 * 3_600_000;
/// Of the slots that have a sample at one time, the lowest wins.
const SLOT: ReplicaSlot = ReplicaSlot(ReplicaSlot::MAX - 1);
/// What a check asks for. No server has it.
const CHECK_METRIC: &str = "koios_remote_read_check";
const PROBLEM: &str = "remote read";

/// Returns the time of the oldest sample that the cluster has collected itself, milliseconds; `None` without one.
pub type OldestSample = Arc<dyn Fn() -> Option<i64> + Send + Sync>;

/// The time for `OldestSample`. Blocks of other producers do not count: they need not have what a server has.
pub fn oldest_own_sample(view: &ClusterView, catalogue: &CatalogueView) -> Option<i64> {
    // A node that is still reading its WAL publishes the time 0.
    let of_nodes = view.members.values().filter_map(|m| m.record.head.min_time).filter(|t| *t > 0);
    of_nodes.chain(catalogue.active_blocks().filter(|m| m.is_from_koios()).map(|m| m.min_time)).min()
}

/// Keeps the endpoints of a node equal to its `remote_read:`.
#[derive(Clone)]
pub struct RemoteReads {
    /// Gets the servers.
    pub endpoints: Arc<EndpointSet>,
    /// Decides which times are recent.
    pub oldest: OldestSample,
    /// Gets the servers that fail.
    pub problems: Arc<NodeProblems>,
    /// Has an account for each server.
    pub accounts: Arc<SampleAccounts>,
    /// Maximum size of a response, bytes.
    pub bytes_max: u64,
    /// For the lifetime of tokens.
    pub clock: Arc<dyn Clock>,
    /// Reaches servers at loopback addresses of another machine.
    pub relay: Arc<LoopbackRelay>,
    /// The entries in force, and whether they came from another node. Empty at first.
    pub applied: Arc<Mutex<(Vec<RemoteReadConfig>, bool)>>,
}

impl RemoteReads {
    /// Replaces the servers. Sends no request; queries that are running keep the old ones.
    pub fn apply(&self, config: &Config) {
        let (configs, is_followed) = (&config.remote_read, config.file.is_none());
        let entries = (configs.clone(), is_followed);
        // A reload for another reason must not forget which servers fail or hang.
        if std::mem::replace(&mut *self.applied.lock(), entries.clone()) == entries {
            return;
        }
        self.problems.set(PROBLEM, None);
        let failures = Arc::new(Failures { by_name: Mutex::default(), problems: self.problems.clone() });
        let server = |config: &RemoteReadConfig| -> Arc<dyn RemoteSource> {
            let name = config.name.clone().unwrap_or_else(|| crate::shown_url(config.url.reveal()));
            let client = HttpClient::new(config.http.clone(), self.clock.clone());
            let client = Arc::new(client.with_relay(is_followed.then(|| self.relay.clone())));
            self.relay.allow(config.url.reveal(), &client);
            Arc::new(RemoteServer {
                account: self.accounts.open("remote_read", &name),
                name,
                client,
                hang_detector: HangDetector::new(timeout_of(config), self.clock.clone()),
                config: config.clone().into(),
                oldest: self.oldest.clone(),
                bytes_max: self.bytes_max,
                failures: failures.clone(),
            })
        };
        self.endpoints.set_remote_reads(configs.iter().map(server).collect());
    }
}

/// The servers of one configuration whose last request failed, with the reason.
struct Failures {
    by_name: Mutex<BTreeMap<String, String>>,
    problems: Arc<NodeProblems>,
}

impl Failures {
    fn record(&self, name: &str, failure: Option<String>) {
        let mut all = self.by_name.lock();
        koios_telemetry::log_state!(
            failure.as_ref(),
            "remote read fails, and so do the queries that need it",
            remote = name
        );
        if let Some(why) = failure {
            all.insert(name.to_owned(), why);
        } else if all.remove(name).is_none() {
            return;
        }
        let advice = "start that server again, or check the network to it and its entry in `remote_read`";
        let problem =
            |(name, why)| Problem::degraded(&format!("remote_read {name} cannot be read: {why}"), advice);
        self.problems.set(PROBLEM, all.iter().map(problem));
    }
}

impl Drop for Failures {
    /// A query that outlives a reload may have reported a server that is no longer configured.
    fn drop(&mut self) {
        if !self.by_name.lock().is_empty() {
            self.problems.set(PROBLEM, None);
        }
    }
}

struct RemoteServer {
    name: String,
    config: Arc<RemoteReadConfig>,
    client: Arc<HttpClient>,
    hang_detector: HangDetector,
    account: SampleAccount,
    oldest: OldestSample,
    bytes_max: u64,
    failures: Arc<Failures>,
}

/// See `RemoteSource::narrow`.
fn narrow(
    config: &RemoteReadConfig,
    request: &mut SeriesRequest,
    external: &Labels,
    oldest: impl FnOnce() -> Option<i64>,
) -> Option<Labels> {
    let is_asked = |(name, value): &(String, String)| {
        request.matchers.iter().any(|m| m.kind == MatchType::Equal && m.name == *name && m.value == *value)
    };
    if !config.required_matchers.iter().all(is_asked) {
        return None;
    }
    if !config.read_recent
        && let Some(oldest) = oldest()
    {
        request.maxt = request.maxt.min(oldest.saturating_add(OVERLAP_MS));
    }
    let added = external
        .filtered(|name| config.filter_external_labels && request.matchers.iter().all(|m| m.name != name));
    request.matchers.extend(added.iter().map(|(name, value)| Matcher::equal(name, value)));
    (request.mint <= request.maxt).then_some(added)
}

fn timeout_of(config: &RemoteReadConfig) -> Duration {
    Duration::from_millis(config.remote_timeout_ms.unsigned_abs())
}

async fn new_request(client: &HttpClient, config: &RemoteReadConfig) -> Result<RequestBuilder, ReadError> {
    let post = client.request(Method::POST, config.url.reveal()).await?;
    Ok(config.headers.iter().fold(post, |post, (name, value)| post.header(name, value)))
}

impl RemoteServer {
    /// For `HangDetector`. It reads one moment, and takes no data.
    fn check(&self, t_ms: i64) -> impl Future<Output = bool> + use<> {
        let (client, config) = (self.client.clone(), self.config.clone());
        let matchers = vec![Matcher::equal(METRIC_NAME, CHECK_METRIC)];
        let query = ReadQuery { mint: t_ms, maxt: t_ms, matchers, ..ReadQuery::default() };
        async move {
            let Ok(post) = new_request(&client, &config).await else { return false };
            let response = ReadResponseLimits { series: 1, bytes: 1 };
            let limits = ReadLimits { response, frame_bytes: 1, take: &|_| false, account: None };
            match read_series(&client, post, &query, &limits).await {
                Err(ReadError::Status(status, _)) => !matches!(status.as_u16(), 502..=504),
                other => !matches!(other, Err(ReadError::Transport(_))),
            }
        }
    }

    async fn read(
        &self,
        request: &SeriesRequest,
        limits: &ResponseLimits<'_>,
    ) -> Result<WithWarnings<SeriesChunks>, ReadError> {
        let SeriesRequest { mint, maxt, labels_only, .. } = *request;
        let post = new_request(&self.client, &self.config).await?;
        let query =
            ReadQuery { mint, maxt, matchers: request.matchers.clone(), hints: request.hints.clone() };
        let account = SampleAccount::default();
        let limits = ReadLimits {
            response: ReadResponseLimits { series: limits.series_max, bytes: self.bytes_max },
            frame_bytes: usize::try_from(self.config.chunked_read_limit).unwrap_or(usize::MAX),
            take: limits.take,
            account: Some(account.clone()),
        };
        let WithWarnings { found, mut warnings } = read_series(&self.client, post, &query, &limits).await?;
        let check = move || {
            let mut kept = Vec::with_capacity(found.len());
            for SeriesChunks { labels, chunks, .. } in found {
                let chunks = checked(&labels, chunks, (mint, maxt), &account);
                account.count(0, count_samples(&chunks), 0);
                if !chunks.is_empty() {
                    kept.push(SeriesChunks {
                        labels,
                        slot: SLOT,
                        chunks: if labels_only { Vec::new() } else { chunks },
                    });
                }
            }
            Ok((kept, account.totals()))
        };
        let (found, totals) = off_network_threads(check).await?;
        self.account.count(totals.received, totals.stored, totals.repeated);
        for drops in totals.drops.into_values() {
            if drops.reason == DAMAGED {
                warnings.push(format!(
                    "{} left out as damaged, such as {}",
                    counted(drops.total, "sample"),
                    drops.example
                ));
            }
            self.account.count_dropped(drops.reason, drops.total, drops.timestamps, || drops.example);
        }
        Ok(WithWarnings { found, warnings })
    }
}

#[async_trait]
impl RemoteSource for RemoteServer {
    fn name(&self) -> &str {
        &self.name
    }

    fn last_needed_ms(&self) -> i64 {
        (self.oldest)()
            .filter(|_| !self.config.read_recent)
            .map_or(i64::MAX, |oldest| oldest.saturating_sub(1))
    }

    fn narrow(&self, request: &mut SeriesRequest, external: &Labels) -> Option<Labels> {
        narrow(&self.config, request, external, &*self.oldest)
    }

    async fn series(
        &self,
        request: &SeriesRequest,
        limits: &ResponseLimits<'_>,
    ) -> Result<WithWarnings<SeriesChunks>, Box<dyn std::error::Error + Send + Sync>> {
        let own_timeout = timeout_of(&self.config);
        let timeout = own_timeout.min(limits.timeout);
        let read = self.hang_detector.unless_hanging(self.read(request, limits), || self.check(request.maxt));
        let result = match tokio::time::timeout(timeout, read).await {
            Ok(Some(result)) => result,
            // Any user can give a query a timeout that is too short.
            Err(_) if timeout < own_timeout => {
                return Err(format!("no whole response within {timeout:?}").into());
            }
            ended @ (Ok(None) | Err(_)) => {
                let proxy = if ended.is_ok() { ", or before a proxy gave up" } else { "" };
                let why = format!("no whole response within {own_timeout:?}{proxy}");
                self.failures.record(&self.name, Some(why.clone()));
                return Err(why.into());
            }
        };
        if !result.as_ref().is_err_and(ReadError::is_limit) {
            self.failures.record(&self.name, result.as_ref().err().map(ToString::to_string));
        }
        Ok(result?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// What a server with these fields gets of a select for the hours 10 to 30, and the labels that were added.
    fn sent(fields: &str, matchers: &[(MatchType, &str, &str)], oldest_hour: Option<i64>) -> Option<String> {
        let config =
            koios_config::parse(&format!("remote_read: [{{url: 'http://a/', {fields}}}]"), "").unwrap();
        let matchers = matchers.iter().map(|(kind, n, v)| Matcher::new(*kind, *n, *v).unwrap()).collect();
        let mut request =
            SeriesRequest { mint: 10 * HOUR, maxt: 30 * HOUR, matchers, ..SeriesRequest::default() };
        let external = Labels::from_pairs([("site", "a")]);
        let added =
            narrow(&config.remote_read[0], &mut request, &external, || oldest_hour.map(|h| h * HOUR))?;
        let matchers = Vec::from_iter(
            request.matchers.iter().map(|m| format!("{}{}{}", m.name, m.kind.as_str(), m.value)),
        );
        Some(format!("{} until {} adds {added}", matchers.join(","), request.maxt / HOUR))
    }

    #[test]
    fn recent_times_are_read_only_on_request() {
        assert_eq!(sent("", &[], Some(20)).unwrap(), r#"site=a until 24 adds {site="a"}"#);
        assert_eq!(sent("", &[], Some(5)), None);
        assert!(sent("", &[], None).unwrap().contains("until 30"));
        assert!(sent("read_recent: true", &[], Some(5)).unwrap().contains("until 30"));
    }

    #[test]
    fn required_matchers_must_be_there_as_equalities() {
        let required = "required_matchers: {job: x}";
        assert!(sent(required, &[(MatchType::Equal, "job", "x")], None).is_some());
        for other in
            [(MatchType::Regex, "job", "x"), (MatchType::Equal, "job", "y"), (MatchType::Equal, "a", "x")]
        {
            assert_eq!(sent(required, &[other], None), None);
        }
    }

    #[test]
    fn external_labels_are_added_unless_the_select_names_them() {
        assert_eq!(sent("", &[(MatchType::Regex, "site", ".*")], None).unwrap(), "site=~.* until 30 adds {}");
        assert_eq!(sent("filter_external_labels: false", &[], None).unwrap(), " until 30 adds {}");
    }
}
