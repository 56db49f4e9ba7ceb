//! HTTP service discovery (Prometheus documentation, "http_sd_config" and "Writing HTTP service discovery").
//!
//! Owns the request to the server, with its limits. An error changes nothing; an empty list is an answer like any other.
//!
//! Bounds: `ANSWER_MAX` bytes per response, the refresh interval per request.

use std::sync::Arc;
use std::time::Duration;

use koios_config::{HttpSd, StaticGroup};
use koios_http_client::api::ANSWER_MAX;
use koios_http_client::body::read_body;
use koios_http_client::{ApiError, HttpClient};
use koios_model::{Clock, decode_text};
use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, HeaderName, USER_AGENT};
use reqwest::{Method, StatusCode};
use xxhash_rust::xxh3::xxh3_64;

use crate::file_sd::{group, parse_json};
use crate::target::TargetGroup;

/// Prometheus' header that tells the server the refresh interval.
const REFRESH_HEADER: HeaderName = HeaderName::from_static("x-prometheus-refresh-interval-seconds");
/// Label with the URL of the server that returned a target.
const URL: &str = "__meta_url";

/// Hash that identifies a source on every node. It covers the URL, the refresh interval and the settings that are not
/// secret.
pub fn source_key(config: &HttpSd) -> u64 {
    // The key names the saved list and is sent to peers, so an empty field `jwt` must not change it.
    xxh3_64(format!("{config:?}").replace(", jwt: None", "").as_bytes())
}

/// Client of one service discovery server.
pub struct HttpSdClient {
    config: HttpSd,
    client: HttpClient,
}

impl HttpSdClient {
    /// A client that connects at its first request.
    pub fn new(config: HttpSd, clock: Arc<dyn Clock>) -> Self {
        Self { client: HttpClient::new(config.http.clone(), clock), config }
    }

    /// Configuration of the source.
    pub fn config(&self) -> &HttpSd {
        &self.config
    }

    /// Requests the list once.
    ///
    /// # Errors
    /// Why the response is no list of targets, as a log message without secrets.
    pub async fn fetch_groups(&self) -> Result<Vec<StaticGroup>, ApiError> {
        let timeout = Duration::from_millis(self.config.refresh_ms.max(1_000) as u64);
        let response = tokio::time::timeout(timeout, self.get()).await;
        response.unwrap_or_else(|_| Err(format!("no answer within {} s", timeout.as_secs()).into()))
    }

    async fn get(&self) -> Result<Vec<StaticGroup>, ApiError> {
        let request = self.client.request(Method::GET, self.config.url.reveal()).await;
        let request = request?
            .header(ACCEPT, "application/json")
            .header(ACCEPT_ENCODING, "gzip")
            .header(USER_AGENT, concat!("Koios/", env!("CARGO_PKG_VERSION")))
            .header(REFRESH_HEADER, (self.config.refresh_ms as f64 / 1000.0).to_string());
        let response = self.client.send(request).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("server returned HTTP status {}", response.status()).into());
        }
        let kind = response.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
        if !is_json(kind) {
            return Err(format!("unsupported content type {kind:?}, expected \"application/json\"").into());
        }
        let body = read_body(response, ANSWER_MAX).await?;
        let text = decode_text(body).map_err(String::from)?;
        Ok(parse_json(&text).map_err(|e| e.to_string())?)
    }

    /// Converts the groups to target groups of a job.
    pub fn targets(&self, groups: &[StaticGroup]) -> Vec<TargetGroup> {
        // Relabelling reads the label, and the source tells the groups of two URLs apart.
        let url = self.config.url.with_query();
        groups.iter().map(|g| group(url.clone(), g, Some((URL, &url)))).collect()
    }
}

/// Whether the content type is `application/json`, alone or with `charset=utf-8`.
fn is_json(content_type: &str) -> bool {
    let (kind, parameters) = content_type.split_once(';').unwrap_or((content_type, "charset=utf-8"));
    let charset = parameters.trim().to_ascii_lowercase();
    kind.trim().eq_ignore_ascii_case("application/json")
        && matches!(charset.as_str(), "charset=utf-8" | "charset=\"utf-8\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(targets: &[&str]) -> Vec<StaticGroup> {
        parse_json(&serde_json::json!([{ "targets": targets }]).to_string()).unwrap()
    }

    #[test]
    fn answers_are_read_as_prometheus_reads_them() {
        for (kind, good) in [
            ("application/json", true),
            ("Application/JSON; charset=UTF-8", true),
            ("application/json;charset=\"utf-8\"", true),
            ("application/json; charset=latin1", false),
            ("text/plain", false),
            ("", false),
        ] {
            assert_eq!(is_json(kind), good, "{kind:?}");
        }
        for bad in ["", "{}", "[null]", r#"[{"target":[]}]"#, r#"[{"targets":[1]}]"#] {
            assert!(parse_json(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn targets_name_their_server_without_its_password() {
        let config = HttpSd {
            url: koios_config::MaskedUrl::new("http://u:hunter2@h/x"),
            refresh_ms: 1,
            http: koios_config::HttpClientConfig::default(),
        };
        let key = source_key(&config);
        let source = HttpSdClient::new(config.clone(), koios_model::SystemClock::shared());
        let targets = source.targets(&list(&["a:1"]));
        assert_eq!(targets[0].labels.value(URL), "http://u:<secret>@h/x");
        assert_eq!(targets[0].targets[0].value(crate::target::ADDRESS), "a:1");
        assert_ne!(source_key(&HttpSd { refresh_ms: 2, ..config }), key);
    }
}
