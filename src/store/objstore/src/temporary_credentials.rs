//! Gives `object_store` the credentials of a login of `koios_http_client`, and renews them before they expire.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use koios_config::{HttpClientConfig, Secret, SecretSource};
use koios_http_client::credentials::CredentialCache;
use koios_http_client::{ApiError, HttpClient};
use koios_model::SystemClock;
use koios_runtime::Backoff;
use object_store::CredentialProvider;

use crate::config::HttpConfig;
use crate::error::ObjstoreError;

/// Time limit of a renewal with all its attempts.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Credentials are used until this long before their end, so that most outages of a token service cost nothing.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);

/// A source of credentials that expire.
#[async_trait]
pub(crate) trait Login<T>: Send + Sync {
    /// New credentials, and their lifetime in seconds.
    async fn fetch(&self) -> Result<(Arc<T>, u64), ApiError>;
}

pub(crate) struct TemporaryCredentials<T> {
    login: Box<dyn Login<T>>,
    retries_max: usize,
    /// Locked during a renewal, so that concurrent requests share it.
    cache: tokio::sync::Mutex<CredentialCache<Arc<T>>>,
}

impl<T> TemporaryCredentials<T> {
    pub fn new(login: impl Login<T> + 'static, retries_max: usize) -> Self {
        let kept_for = |lifetime: Duration| lifetime.saturating_sub(RENEWAL_MARGIN).max(lifetime / 2);
        let cache = tokio::sync::Mutex::new(CredentialCache::keeping(SystemClock::shared(), kept_for));
        Self { login: Box::new(login), retries_max, cache }
    }

    async fn renew(&self) -> Result<(Arc<T>, u64), ApiError> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(800));
        for _ in 0..self.retries_max {
            match self.login.fetch().await {
                Err(why) if !is_refusal(&why) => {}
                result => return result,
            }
            backoff.wait().await;
        }
        self.login.fetch().await
    }
}

fn is_refusal(why: &ApiError) -> bool {
    match why {
        ApiError::At { source, .. } => is_refusal(source),
        ApiError::Status { status, .. } => matches!(status.as_u16(), 400..=404),
        _ => false,
    }
}

impl<T> std::fmt::Debug for TemporaryCredentials<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TemporaryCredentials")
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for TemporaryCredentials<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let current = async { self.cache.lock().await.get_or(self.renew()).await };
        let current = tokio::time::timeout(LOGIN_TIMEOUT, current).await;
        current
            .unwrap_or_else(|_| Err(format!("the login does not answer within {LOGIN_TIMEOUT:?}").into()))
            .map_err(|e| object_store::Error::Generic { store: "credentials", source: e.to_string().into() })
    }
}

/// A client for token services, with the TLS settings of the bucket.
pub(crate) fn login_client(c: &HttpConfig, is_https_only: bool) -> Result<HttpClient, ObjstoreError> {
    Ok(HttpClient::new(trusting_config(c)?, SystemClock::shared())
        .with_settings(move |b| b.https_only(is_https_only)))
}

/// Settings that trust the servers that the bucket trusts.
pub(crate) fn trusting_config(c: &HttpConfig) -> Result<HttpClientConfig, ObjstoreError> {
    let mut config = HttpClientConfig::default();
    (config.proxy.from_environment, config.tls.insecure_skip_verify) = (true, c.tls.insecure_skip_verify);
    if let Some(file) = &c.ca_file {
        let pem = std::fs::read(file).map_err(|e| ObjstoreError::local("read", file, e))?;
        config.tls.ca = with_system_authorities(&pem);
    }
    Ok(config)
}

/// One login may ask a provider with a self-signed certificate, and then a public service. `None` for a file without
/// valid certificates, which the client of the store reports.
fn with_system_authorities(pem: &[u8]) -> Option<SecretSource> {
    let own = koios_tls::certificates(pem).ok().filter(|own| !own.is_empty())?;
    let all = own.into_iter().chain(rustls_native_certs::load_native_certs().certs);
    let to_pem = |der| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
    };
    Some(SecretSource::Inline(Secret::new(String::from_iter(all.map(to_pem)))))
}
