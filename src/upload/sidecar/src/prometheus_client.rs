//! HTTP client for the API of the Prometheus.
//!
//! Limits the size, time and number of requests, and creates readable error messages. External labels are
//! handled in `source`.

use std::time::Duration;

use futures::StreamExt;
use koios_chunk::SeriesChunks;
use koios_http_client::http_client::{HttpClient, reason};
use koios_remote_api::read::ReadQuery;
use koios_remote_api::read::client::{FRAME_BYTES_MAX, ReadResponseLimits};
use koios_remote_query::read_request::{ReadLimits, read_series};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use tokio::sync::Semaphore;

/// Maximum size of a JSON response, bytes.
const JSON_BYTES_MAX: usize = 256 << 20;
/// Maximum number of characters of an error message.
const ERROR_CHARS_MAX: usize = 500;
/// Maximum number of concurrent requests. By default, Prometheus serves ten remote reads at a time.
const REQUESTS_MAX: usize = 16;
/// Timeout for a response. The timeout of the caller is usually shorter.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The client for one Prometheus.
pub struct PrometheusClient {
    base: String,
    client: HttpClient,
    permits: Semaphore,
}

/// The reason of a failed request, without the URL, which may contain a password.
fn error_text(e: reqwest::Error) -> String {
    reason(&e).chars().take(ERROR_CHARS_MAX).collect()
}

impl PrometheusClient {
    /// Creates the client without sending a request.
    pub(crate) fn new(base: String, client: HttpClient) -> Self {
        Self { base, client, permits: Semaphore::new(REQUESTS_MAX) }
    }

    /// Sends a request. Returns `data` of the response, and the warnings.
    ///
    /// # Errors
    /// The error of the Prometheus, or why it does not respond.
    pub(crate) async fn get(
        &self,
        path: &str,
        params: &[(&str, String)],
    ) -> Result<(Value, Vec<String>), String> {
        let base = format!("{}{path}", self.base);
        let url = reqwest::Url::parse_with_params(&base, params).map_err(|e| e.to_string())?;
        let request = self.client.request(Method::GET, url.as_str()).await.map_err(|e| e.to_string())?;
        let _permit = self.permits.acquire().await.map_err(|e| e.to_string())?;
        let response = self.send(request).await?;
        let (status, body) = (response.status(), body(response, JSON_BYTES_MAX).await?);
        let mut json: Value =
            serde_json::from_slice(&body).map_err(|_| format!("{path} returned {status} without JSON"))?;
        if json["status"] != "success" {
            let why = json["error"].as_str().unwrap_or("no error message");
            return Err(format!("{path} returned status {status}: {why}"));
        }
        let texts = json["warnings"].as_array().into_iter().flatten();
        let warnings = texts.filter_map(Value::as_str).map(str::to_owned).collect();
        Ok((json["data"].take(), warnings))
    }

    /// The time of the oldest sample, milliseconds. `None` if there is none or the Prometheus does not report it.
    pub(crate) async fn oldest_sample(&self) -> Option<i64> {
        let url = format!("{}/metrics", self.base);
        let request = self.client.request(Method::GET, &url).await.ok()?;
        let _permit = self.permits.acquire().await.ok()?;
        let bytes = body(self.send(request).await.ok()?, JSON_BYTES_MAX).await.ok()?;
        parse_oldest_sample(&String::from_utf8_lossy(&bytes))
    }

    /// Reads series by remote read: chunks, or samples if the Prometheus does not send chunks.
    ///
    /// # Errors
    /// The error of the Prometheus, why it does not respond, or that a limit was exceeded.
    pub(crate) async fn read(
        &self,
        query: &ReadQuery,
        limits: ReadResponseLimits,
    ) -> Result<Vec<SeriesChunks>, String> {
        let url = format!("{}/api/v1/read", self.base);
        let request = self.client.request(Method::POST, &url).await.map_err(|e| e.to_string())?;
        let _permit = self.permits.acquire().await.map_err(|e| e.to_string())?;
        let limits =
            ReadLimits { response: limits, frame_bytes: FRAME_BYTES_MAX, take: &|_| true, account: None };
        let read = read_series(&self.client, request.timeout(RESPONSE_TIMEOUT), query, &limits).await;
        read.map(|response| response.found).map_err(|e| e.to_string())
    }

    /// Asks the Prometheus to load its configuration again.
    ///
    /// # Errors
    /// Why it has not.
    pub(crate) async fn reload(&self) -> Result<(), String> {
        let url = format!("{}/-/reload", self.base);
        let request = self.client.request(Method::POST, &url).await.map_err(|e| e.to_string())?;
        let response = self.send(request).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let text = body(response, JSON_BYTES_MAX).await?;
        Err(format!(
            "/-/reload returned status {status}: {:.ERROR_CHARS_MAX$}",
            String::from_utf8_lossy(&text).trim()
        ))
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, String> {
        self.client.send(request.timeout(RESPONSE_TIMEOUT)).await.map_err(error_text)
    }
}

/// The time of the oldest sample in the metrics of a Prometheus, milliseconds. Without samples the metric has the
/// largest possible time.
fn parse_oldest_sample(metrics: &str) -> Option<i64> {
    let value = metrics.lines().find_map(|l| l.strip_prefix("prometheus_tsdb_lowest_timestamp_seconds "))?;
    let ms = value.trim().parse::<f64>().ok()? * 1000.0;
    (0.0..1e15).contains(&ms).then_some(ms as i64)
}

/// Reads the body up to a maximum size.
async fn body(response: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut all = Vec::new();
    let mut chunks = koios_http_client::body::pieces(response);
    while let Some(chunk) = chunks.next().await {
        all.extend_from_slice(&chunk.map_err(error_text)?);
        if all.len() > bytes_max {
            return Err(format!("the response has more than {bytes_max} bytes"));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::parse_oldest_sample;

    #[test]
    fn the_oldest_sample_is_in_the_metrics() {
        let of = |value: &str| {
            parse_oldest_sample(&format!(
                "# HELP x\nprometheus_tsdb_lowest_timestamp_seconds {value}\nother 1\n"
            ))
        };
        assert_eq!(of("1.766579696e+09"), Some(1_766_579_696_000));
        assert_eq!(of("9.223372036854776e+15"), None, "no samples");
        assert_eq!(parse_oldest_sample("other 1\n"), None);
    }
}
