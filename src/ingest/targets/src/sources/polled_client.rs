//! What differs between the sources that are polled: `http_sd_configs`, and the providers of `koios_discovery`.

use std::sync::Arc;

use koios_config::{ProviderConfig, ScrapeConfig, StaticGroup};
use koios_discovery::{Provider, Refresh};
use koios_model::Clock;
use koios_scrape::file_sd::parse_json;
use koios_scrape::{GroupList, HttpSdClient, group_list, source_key};
use xxhash_rust::xxh3::xxh3_64;

pub(super) enum PolledClient {
    Http(Box<HttpSdClient>),
    Provider(Box<Provider>),
}

/// The hash that identifies each provider of a job on every node. It does not cover secrets, so an entry with one is
/// not shared with other entries.
pub(super) fn provider_keys(job: &ScrapeConfig) -> impl Iterator<Item = (u64, &ProviderConfig)> {
    job.providers.iter().enumerate().map(|(i, config)| {
        let entry = if config.has_secret() { format!("{} {i}", job.job_name) } else { String::new() };
        (xxh3_64([config.mechanism, config.identity(), &entry].join("\n").as_bytes()), config)
    })
}

impl PolledClient {
    /// The clients of a job with their keys. They connect at their first request.
    pub fn all_of(job: &ScrapeConfig, clock: &Arc<dyn Clock>) -> Vec<(u64, Self)> {
        let http = job
            .http_sd_configs
            .iter()
            .map(|c| (source_key(c), Self::Http(HttpSdClient::new(c.clone(), clock.clone()).into())));
        http.chain(
            provider_keys(job).map(|(key, c)| (key, Self::Provider(Provider::new(c, clock.clone()).into()))),
        )
        .collect()
    }

    pub fn has_config_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Http(a), Self::Http(b)) => a.config() == b.config(),
            (Self::Provider(a), Self::Provider(b)) => a.config() == b.config(),
            _ => false,
        }
    }

    /// The labels of its metrics.
    pub fn labels(&self, job: &str) -> [(&'static str, String); 2] {
        match self {
            Self::Http(client) => {
                [("mechanism", "http".to_owned()), ("url", client.config().url.to_string())]
            }
            Self::Provider(p) => [("config", job.to_owned()), ("mechanism", p.config().mechanism.to_owned())],
        }
    }

    pub fn refresh_ms(&self) -> i64 {
        match self {
            Self::Http(client) => client.config().refresh_ms,
            Self::Provider(provider) => provider.config().refresh_ms,
        }
    }

    /// Whether each host has a server of its own.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Provider(provider) if provider.config().is_local())
    }

    /// `last` is the current list as text, or empty.
    pub async fn fetch(&self, last: &str) -> Result<Refresh, Box<dyn std::error::Error + Send + Sync>> {
        let refresh = match self {
            Self::Http(client) => {
                client.fetch_groups().await.map(|targets| Refresh { targets, problem: None })
            }
            Self::Provider(provider) => provider.refresh(&parse_json(last).unwrap_or_default()).await,
        };
        Ok(refresh?)
    }

    /// Returns when the server reports a change. Most never do.
    pub async fn wait_for_change(self: Arc<Self>) {
        match &*self {
            Self::Http(_) => std::future::pending().await,
            Self::Provider(provider) => provider.wait_for_change().await,
        }
    }

    pub fn targets(&self, groups: &[StaticGroup], last: &GroupList) -> GroupList {
        match self {
            Self::Http(client) => group_list(client.targets(groups), last),
            Self::Provider(p) => group_list(
                groups.iter().map(|g| koios_scrape::file_sd::group(p.config().mechanism.to_owned(), g, None)),
                last,
            ),
        }
    }
}
