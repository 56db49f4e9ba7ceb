//! What the logins of all clouds need: environment, files, token endpoints, and a cache.

use std::sync::Arc;
use std::time::Duration;

use koios_config::{HttpClientConfig, SecretSource};
use koios_model::Clock;
use parking_lot::Mutex;
use serde_json::Value;

use crate::api::Reply;
use crate::http_client::read_secret;
use crate::{HttpClient, Result, oauth2};

/// The value of `Authorization`, and its lifetime in seconds.
pub type Token = (String, u64);

/// Keeps credentials until they are to be renewed.
pub struct CredentialCache<T> {
    clock: Arc<dyn Clock>,
    /// How long credentials with this lifetime are kept.
    kept_for: fn(Duration) -> Duration,
    /// With the time to renew them and the time when they expire, monotonic nanoseconds.
    current: Mutex<Option<(T, u128, u128)>>,
}

impl<T: Clone> CredentialCache<T> {
    /// An empty cache that keeps credentials for half of their lifetime, so that they outlast a refresh.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self::keeping(clock, |lifetime| lifetime / 2)
    }

    /// An empty cache that keeps credentials with a lifetime for the time that `kept_for` gives.
    pub fn keeping(clock: Arc<dyn Clock>, kept_for: fn(Duration) -> Duration) -> Self {
        Self { clock, kept_for, current: Mutex::new(None) }
    }

    /// `fetch` returns new credentials and their lifetime in seconds. It runs only when needed. If it fails, credentials
    /// that are still valid stay in use.
    pub async fn get_or<E>(&self, fetch: impl Future<Output = Result<(T, u64), E>>) -> Result<T, E> {
        let now = u128::from(self.clock.mono_ns());
        if let Some((value, ..)) = self.current.lock().as_ref().filter(|(_, renew_at, _)| now < *renew_at) {
            return Ok(value.clone());
        }
        let fetched = fetch.await;
        let mut current = self.current.lock();
        match (fetched, current.as_mut()) {
            (Ok((value, seconds)), _) => {
                let lifetime = Duration::from_secs(seconds);
                *current = Some((
                    value.clone(),
                    now + (self.kept_for)(lifetime).as_nanos(),
                    now + lifetime.as_nanos(),
                ));
                Ok(value)
            }
            (Err(_), Some((value, renew_at, ends_at))) if u128::from(self.clock.mono_ns()) < *ends_at => {
                *renew_at = now.midpoint(*ends_at);
                Ok(value.clone())
            }
            (Err(e), _) => Err(e),
        }
    }

    /// Forgets the credentials, for example because they may have been revoked.
    pub fn clear(&self) {
        *self.current.lock() = None;
    }
}

/// `None` for an empty text.
pub fn non_empty(text: impl Into<String>) -> Option<String> {
    Some(text.into()).filter(|text| !text.is_empty())
}

/// An environment variable, unless it is empty.
pub fn env(name: &str) -> Option<String> {
    non_empty(std::env::var(name).ok()?)
}

/// The value of an option, else that of an environment variable, else an empty text.
pub fn or_env(option: impl Into<String>, name: &str) -> String {
    non_empty(option).or_else(|| env(name)).unwrap_or_default()
}

/// A path below the home directory.
pub fn in_home(path: &str) -> String {
    std::env::home_dir().unwrap_or_default().join(path).to_string_lossy().into_owned()
}

/// The trimmed text of a file with credentials.
pub fn read_file(path: &str) -> Result<String> {
    Ok(read_secret(&SecretSource::File(path.into()), "credentials")?)
}

/// Parses JSON. `name` names the text in the error.
pub fn parse_json(text: &str, name: &str) -> Result<Value> {
    serde_json::from_str(text).map_err(|e| format!("{name} is not JSON: {e}").into())
}

/// Bytes as lower-case hexadecimal digits.
pub fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A client for the metadata service of the node's host. It uses neither a proxy nor the credentials of a job.
pub fn metadata_client(clock: &Arc<dyn Clock>) -> HttpClient {
    let config = HttpClientConfig { follow_redirects: false, ..HttpClientConfig::default() };
    HttpClient::new(config, clock.clone())
}

impl Reply {
    /// The body as the response of a token endpoint.
    pub fn token(&self) -> Result<Token> {
        oauth2::read_token(self.bytes()?)
            .ok_or_else(|| format!("{}: no access_token in the answer", self.place).into())
    }
}
