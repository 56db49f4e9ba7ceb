//! The status of a target, as in `/api/v1/targets`.

use koios_model::Labels;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use serde::Serialize;

use crate::ingest::ScrapeReport;
use crate::target::Target;

/// Result of the last scrape.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TargetHealth {
    /// Not scraped yet.
    #[default]
    Unknown,
    /// The last scrape succeeded.
    Up,
    /// The last scrape failed.
    Down,
}

/// One entry of `activeTargets` (Prometheus HTTP API, "Targets").
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TargetStatus {
    /// Labels before relabelling.
    pub discovered_labels: Labels,
    /// Labels of its series.
    pub labels: Labels,
    /// Name of the job.
    pub scrape_pool: String,
    /// URL that is scraped, without the values that may be keys.
    pub scrape_url: String,
    /// The same URL with a host name that is valid on other machines.
    pub global_url: String,
    /// Error of the last scrape; empty after a successful one.
    pub last_error: String,
    /// Scheduled time of the last scrape, RFC 3339.
    pub last_scrape: String,
    /// Duration of the last scrape, in seconds.
    pub last_scrape_duration: f64,
    /// Result of the last scrape.
    pub health: TargetHealth,
    /// Scrape interval as a Prometheus duration.
    pub scrape_interval: String,
    /// Scrape timeout as a Prometheus duration.
    pub scrape_timeout: String,
}

/// Go's zero time, which means "never".
const NEVER: &str = "0001-01-01T00:00:00Z";

impl TargetStatus {
    /// Status of a target before its first scrape. `external_host` replaces loopback names in the global URL.
    pub fn new(target: &Target, external_host: &str) -> Self {
        Self {
            discovered_labels: target.discovered_labels.clone(),
            labels: target.labels.clone(),
            scrape_pool: target.job.clone(),
            scrape_url: target.url.to_string(),
            global_url: global_url(&target.url.to_string(), external_host),
            last_error: String::new(),
            last_scrape: NEVER.to_owned(),
            last_scrape_duration: 0.0,
            health: TargetHealth::Unknown,
            scrape_interval: format_duration(target.interval_ms),
            scrape_timeout: format_duration(target.timeout_ms),
        }
    }

    /// Shows the new settings of the same target.
    pub fn reconfigure(&mut self, target: &Target) {
        self.discovered_labels = target.discovered_labels.clone();
        self.scrape_interval = format_duration(target.interval_ms);
        self.scrape_timeout = format_duration(target.timeout_ms);
    }

    /// Records the result of a scrape.
    pub fn update(&mut self, scheduled_ms: i64, seconds: f64, report: &ScrapeReport) {
        self.last_error = report.error.clone().unwrap_or_default();
        self.last_scrape = rfc3339(scheduled_ms);
        self.last_scrape_duration = seconds;
        self.health = if report.up { TargetHealth::Up } else { TargetHealth::Down };
    }
}

fn global_url(url: &str, external_host: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let end = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, tail) = rest.split_at(end);
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => (host, format!(":{port}")),
        _ => (authority, String::new()),
    };
    if !external_host.is_empty() && matches!(host, "localhost" | "127.0.0.1" | "[::1]") {
        return format!("{scheme}://{external_host}{port}{tail}");
    }
    url.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_like_prometheus() {
        let target = Target {
            labels: Labels::from_pairs([("instance", "127.0.0.1:9090"), ("job", "j")]),
            discovered_labels: Labels::from_pairs([("__address__", "127.0.0.1:9090")]),
            url: koios_config::MaskedUrl::new("http://127.0.0.1:9090/metrics"),
            job: "j".into(),
            interval_ms: 60_000,
            timeout_ms: 10_000,
            histograms: Default::default(),
            unix_socket: None,
            key: 1,
        };
        let mut status = TargetStatus::new(&target, "node-1");
        assert_eq!(
            serde_json::to_string(&status).unwrap(),
            "{\"discoveredLabels\":{\"__address__\":\"127.0.0.1:9090\"},\"labels\":{\"instance\":\"127.0.0.1:9090\",\"job\":\"j\"},\
             \"scrapePool\":\"j\",\"scrapeUrl\":\"http://127.0.0.1:9090/metrics\",\"globalUrl\":\"http://node-1:9090/metrics\",\
             \"lastError\":\"\",\"lastScrape\":\"0001-01-01T00:00:00Z\",\"lastScrapeDuration\":0.0,\"health\":\"unknown\",\
             \"scrapeInterval\":\"1m\",\"scrapeTimeout\":\"10s\"}"
        );
        let report = ScrapeReport { error: Some("connection refused".into()), ..ScrapeReport::default() };
        status.update(1_435_781_451_781, 0.5, &report);
        assert_eq!((status.health, status.last_error.as_str()), (TargetHealth::Down, "connection refused"));
        assert_eq!(status.last_scrape, "2015-07-01T20:10:51.781Z");
    }
}
