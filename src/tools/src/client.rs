//! The HTTP client of subcommands that call a running node.

use std::path::PathBuf;
use std::time::Duration;

use koios_auth::file_value::FileReader;
use koios_client::HttpClient;
use koios_client::http_client::reason;
use koios_config::HttpClientConfig;
use koios_model::SystemClock;
use reqwest::{Method, StatusCode, Url};

use crate::ToolResult;

/// Flags of all such subcommands.
#[derive(Debug, clap::Args)]
pub struct ClientArgs {
    /// File with credentials and TLS settings, as for promtool: basic_auth, authorization, oauth2, tls_config.
    #[arg(long = "http.config.file", env = "KOIOS_HTTP_CONFIG_FILE", value_name = "FILE", global = true)]
    pub(crate) http_config_file: Option<PathBuf>,
}

/// Sends requests to a node, with the credentials of `--http.config.file`.
pub struct ToolClient(HttpClient);

impl ClientArgs {
    /// Reads the file. Without one, `uses_proxy` says whether the proxy variables apply.
    pub(crate) fn open(&self, uses_proxy: bool) -> ToolResult<ToolClient> {
        let config = read_config(self.http_config_file.as_deref(), "--http.config.file", uses_proxy)?;
        Ok(ToolClient(HttpClient::new(config, SystemClock::shared())))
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
        let target = format!("{}{path}", node.trim_end_matches('/'));
        let shown = koios_config::MaskedUrl::new(&target);
        let failed = |why: String| {
            format!("cannot reach {shown}: {why}. Give --url the HTTP address of a running node")
        };
        let url =
            if params.is_empty() { Url::parse(&target) } else { Url::parse_with_params(&target, params) };
        let url = url.map_err(|e| failed(e.to_string()))?;
        let request =
            self.0.request(method, url.as_str()).await.map_err(|e| format!("--http.config.file: {e}"))?;
        let response = request.timeout(timeout).send().await.map_err(|e| failed(reason(&e)))?;
        let status = response.status();
        let text = response.text().await.map_err(|e| failed(reason(&e)))?;
        if status == StatusCode::UNAUTHORIZED || text.starts_with("Forbidden: ") {
            Err(format!("{shown}: {}. Name a file with credentials in --http.config.file", text.trim_end())
                .into())
        } else {
            Ok((status, text))
        }
    }
}
