//! The HTTP client of subcommands that call a running node.

use std::path::PathBuf;
use std::time::Duration;

use koios_auth::file_value::FileReader;
use koios_config::{HttpClientConfig, HttpHeader, Secret, SecretSource};
use koios_http_client::HttpClient;
use koios_http_client::http_client::reason;
use koios_model::SystemClock;
use reqwest::{Method, StatusCode, Url};

use crate::ToolResult;

/// Flags of all such subcommands.
#[derive(Debug, Default, clap::Args)]
pub struct ClientArgs {
    /// File with credentials and TLS settings, as for promtool: basic_auth, authorization, oauth2, tls_config.
    #[arg(long = "http.config.file", env = "KOIOS_HTTP_CONFIG_FILE", value_name = "FILE", global = true)]
    http_config_file: Option<PathBuf>,
    /// A header for each request, e.g. X-Scope-OrgID=team-a. Repeatable.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header, global = true)]
    headers: Vec<HttpHeader>,
}

/// As in promtool, a colon may stand for the equals sign.
fn header(text: &str) -> Result<HttpHeader, &'static str> {
    let (name, value) = text.split_once(['=', ':']).ok_or("write NAME=VALUE")?;
    Ok(HttpHeader {
        name: name.trim().to_owned(),
        values: vec![SecretSource::Inline(Secret::new(value.trim()))],
    })
}

/// The URL of a node, without a slash at the end. An address without a scheme means HTTP, and port 9090 unless it has one.
pub(crate) fn node_url(given: &str) -> String {
    let given = given.trim().trim_end_matches('/');
    if given.contains("://") {
        return given.to_owned();
    }
    let (address, path) = given.split_at(given.find('/').unwrap_or(given.len()));
    let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
    let port = if has_port(address) { "" } else { ":9090" };
    format!("http://{host}{address}{port}{path}")
}

pub(crate) fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Sends requests to a node, with the credentials of `--http.config.file`.
pub struct ToolClient(HttpClient);

impl ClientArgs {
    /// Reads the file. Without one, `uses_proxy` says whether the proxy variables apply.
    pub(crate) fn open(&self, uses_proxy: bool) -> ToolResult<ToolClient> {
        Ok(ToolClient(HttpClient::new(self.config(uses_proxy)?, SystemClock::shared())))
    }

    /// The settings of `open`.
    pub(crate) fn config(&self, uses_proxy: bool) -> ToolResult<HttpClientConfig> {
        let mut config = read_config(self.http_config_file.as_deref(), "--http.config.file", uses_proxy)?;
        config.headers.extend(self.headers.iter().cloned());
        Ok(config)
    }
}

/// Reads the file that `flag` names. Without one, `uses_proxy` says whether the proxy variables apply.
pub(crate) fn read_config(
    file: Option<&std::path::Path>,
    flag: &str,
    uses_proxy: bool,
) -> ToolResult<HttpClientConfig> {
    let mut config = HttpClientConfig::default();
    config.proxy.from_environment = uses_proxy;
    if let Some(path) = file {
        let text = FileReader::default().text(path).map_err(|why| format!("{flag}: {why}"))?;
        config = koios_config::parse_http_client(&text, &path.to_string_lossy())?;
    }
    Ok(config)
}

impl ToolClient {
    /// Status and text of the response. A refused login is an error.
    pub(crate) async fn request(
        &self,
        method: Method,
        node: &str,
        path: &str,
        params: &[(&str, String)],
        timeout: Duration,
    ) -> ToolResult<(StatusCode, String)> {
        let (status, body) = self.request_bytes(method, node, path, params, timeout).await?;
        Ok((
            status,
            String::from_utf8(body).unwrap_or_else(|e| String::from_utf8_lossy(e.as_bytes()).into_owned()),
        ))
    }

    /// The body of the response to GET. Every status but success is an error, with what the node says.
    pub(crate) async fn get(
        &self,
        node: &str,
        path: &str,
        params: &[(&str, String)],
        timeout: Duration,
    ) -> ToolResult<Vec<u8>> {
        let (status, body) = self.request_bytes(Method::GET, node, path, params, timeout).await?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(error_message(status, &String::from_utf8_lossy(&body)).into())
        }
    }

    async fn request_bytes(
        &self,
        method: Method,
        node: &str,
        path: &str,
        params: &[(&str, String)],
        timeout: Duration,
    ) -> ToolResult<(StatusCode, Vec<u8>)> {
        let target = format!("{}{path}", node_url(node));
        let shown = koios_config::MaskedUrl::new(&target);
        let failed = |why: String| {
            format!("cannot reach {shown}: {why}. Give --url the HTTP address of a running node")
        };
        let url =
            if params.is_empty() { Url::parse(&target) } else { Url::parse_with_params(&target, params) };
        let url = url.map_err(|e| failed(e.to_string()))?;
        let request =
            self.0.request(method, url.as_str()).await.map_err(|e| format!("--http.config.file: {e}"))?;
        let mut response = self.0.send(request.timeout(timeout)).await.map_err(|e| failed(reason(&e)))?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(piece) =
            koios_http_client::body::next_piece(&mut response).await.map_err(|e| failed(reason(&e)))?
        {
            body.extend_from_slice(&piece);
        }
        if status == StatusCode::UNAUTHORIZED || body.starts_with(b"Forbidden: ") {
            let text = String::from_utf8_lossy(&body);
            Err(format!("{shown}: {}. Name a file with credentials in --http.config.file", text.trim_end())
                .into())
        } else {
            Ok((status, body))
        }
    }
}

/// One line for a response that is no success: the error of the API, or else the status and the start of the body.
pub(crate) fn error_message(status: StatusCode, body: &str) -> String {
    let response: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    let start = || String::from_iter(body.trim().lines().next().unwrap_or_default().chars().take(300));
    let message = response["error"]
        .as_str()
        .map_or_else(|| format!("status {}: {}", status.as_u16(), start()), str::to_owned);
    crate::output::printable(&message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_no_scheme() {
        for (given, url) in [
            ("https://a/b/", "https://a/b"),
            ("a:1", "http://a:1"),
            ("a", "http://a:9090"),
            ("a/prefix/", "http://a:9090/prefix"),
            (":1", "http://127.0.0.1:1"),
            ("[::1]", "http://[::1]:9090"),
            ("[::1]:1/b", "http://[::1]:1/b"),
            ("u:p@a", "http://u:p@a:9090"),
        ] {
            assert_eq!(node_url(given), url);
        }
    }
}
