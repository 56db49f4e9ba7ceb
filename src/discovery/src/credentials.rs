//! What the logins of all clouds need: environment, files, token endpoints, and a cache.

use std::sync::Arc;

use koios_config::{HttpClientConfig, JwtGrant, MaskedUrl, OAuth2, SecretSource};
use koios_model::Clock;
use koios_scrape::http_client::read_secret;
use koios_scrape::{HttpClient, oauth2};
use parking_lot::Mutex;
use serde_json::Value;

use crate::api::{Query, Reply};
use crate::{Provider, Result};

/// The value of `Authorization`, and its lifetime in seconds.
pub(crate) type Token = (String, u64);

/// Keeps credentials for half of their lifetime, so that they outlast a refresh.
pub(crate) struct CredentialCache<T> {
    clock: Arc<dyn Clock>,
    /// With the time to renew them, monotonic nanoseconds.
    current: Mutex<Option<(T, u64)>>,
}

impl<T: Clone> CredentialCache<T> {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, current: Mutex::new(None) }
    }

    /// `fetch` returns new credentials and their lifetime in seconds. It runs only when needed.
    pub(crate) async fn get_or(&self, fetch: impl Future<Output = Result<(T, u64)>>) -> Result<T> {
        let now = self.clock.mono_ns();
        if let Some((value, _)) = self.current.lock().as_ref().filter(|(_, renew_at)| now < *renew_at) {
            return Ok(value.clone());
        }
        let (value, seconds) = fetch.await?;
        *self.current.lock() = Some((value.clone(), now.saturating_add(seconds.saturating_mul(500_000_000))));
        Ok(value)
    }

    pub(crate) fn clear(&self) {
        *self.current.lock() = None;
    }
}

pub(crate) fn non_empty(text: impl Into<String>) -> Option<String> {
    Some(text.into()).filter(|text| !text.is_empty())
}

pub(crate) fn env(name: &str) -> Option<String> {
    non_empty(std::env::var(name).ok()?)
}

/// The value of an option, else that of an environment variable, else an empty text.
pub(crate) fn or_env(option: impl Into<String>, name: &str) -> String {
    non_empty(option).or_else(|| env(name)).unwrap_or_default()
}

pub(crate) fn in_home(path: &str) -> String {
    std::env::home_dir().unwrap_or_default().join(path).to_string_lossy().into_owned()
}

pub(crate) fn read_file(path: &str) -> Result<String> {
    let text = read_secret(&SecretSource::File(path.into()), "credentials").map_err(|e| e.to_string())?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

pub(crate) fn parse_json(text: &str, name: &str) -> Result<Value> {
    serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|e| format!("{name} is not JSON: {e}"))
}

pub(crate) fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A client for the metadata service of the node's host. It uses neither a proxy nor the credentials of a job.
pub(crate) fn metadata_client(clock: &Arc<dyn Clock>) -> HttpClient {
    HttpClient::new(
        HttpClientConfig { follow_redirects: false, ..HttpClientConfig::default() },
        clock.clone(),
    )
}

impl Reply {
    pub(crate) fn token(&self) -> Result<Token> {
        oauth2::read_token(self.bytes()?)
            .ok_or_else(|| format!("{}: no access_token in the answer", self.place))
    }
}

impl Provider {
    pub(crate) async fn token_by_form(&self, url: &str, fields: &Query<'_>) -> Result<Token> {
        let api = self.api(url);
        api.send(api.form("", fields).await?).await?.token()
    }

    pub(crate) async fn token_by_jwt(&self, url: &str, subject: String, jwt: JwtGrant) -> Result<Token> {
        let oauth = OAuth2 {
            client_id: subject,
            client_secret: None,
            token_url: MaskedUrl::new(url),
            scopes: Vec::new(),
            endpoint_params: Vec::new(),
            tls: self.config.http.tls.clone(),
            proxy: self.config.http.proxy.clone(),
            jwt: Some(jwt),
        };
        let (client, _) = self.api(url).post("").await?.build_split();
        oauth2::fetch_token(&client, &oauth, self.clock.now_ms()).await.map_err(|e| e.to_string())
    }
}
