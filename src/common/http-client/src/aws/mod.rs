//! Amazon Web Services: credentials, and requests with Signature Version 4.

mod credential_chain;
pub mod profiles;
mod signature;

use std::sync::Arc;

use koios_config::{HttpClientConfig, SigV4};
use koios_model::Clock;
use reqwest::Request;
use tokio::sync::OnceCell;

use crate::credentials::{CredentialCache, env};
use crate::{HttpClient, Result};
pub use signature::{Credentials, Signature};

type Environment = dyn Fn(&str) -> Option<String> + Send + Sync;

/// Signs requests. Finds region and credentials where the AWS tools do, and renews the credentials.
pub struct Signer {
    config: SigV4,
    clock: Arc<dyn Clock>,
    /// For the token service.
    http: HttpClient,
    environment: Box<Environment>,
    region: OnceCell<String>,
    credentials: CredentialCache<Credentials>,
}

impl Signer {
    /// A signer that looks for credentials at its first request.
    pub fn new(config: &SigV4, clock: Arc<dyn Clock>) -> Self {
        let mut http = HttpClientConfig::default();
        http.proxy.from_environment = true;
        Self {
            config: config.clone(),
            http: HttpClient::new(http, clock.clone()),
            environment: Box::new(env),
            region: OnceCell::new(),
            credentials: CredentialCache::new(clock.clone()),
            clock,
        }
    }

    /// Uses this client for the token service.
    #[must_use]
    pub fn with_client(self, http: HttpClient) -> Self {
        Self { http, ..self }
    }

    /// Makes the search for a role use these variables instead of those of the process.
    #[must_use]
    pub fn with_environment(self, get: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { environment: Box::new(get), ..self }
    }

    /// Makes the next request look for credentials again.
    pub fn forget_credentials(&self) {
        self.credentials.clear();
    }

    /// Signs a complete request for a service such as `aps`, unless the configuration names another one.
    ///
    /// # Errors
    /// There is no region, or there are no credentials.
    pub async fn sign(&self, request: &mut Request, service: &str) -> Result<()> {
        let service = self.config.service_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(service);
        // Prometheus removes a slash at the end too.
        let path = request.url().path().trim_end_matches('/').to_owned();
        request.url_mut().set_path(&path);
        self.signature(service).await?.sign(request)
    }

    /// The region of the configuration, the environment, the profile or the instance.
    pub async fn region(&self) -> Result<&String> {
        self.region.get_or_try_init(|| self.find_region()).await
    }

    /// What signs a request to `service` now.
    pub async fn signature<'a>(&'a self, service: &'a str) -> Result<Signature<'a>> {
        let region = self.region().await?;
        let credentials = self.credentials.get_or(Box::pin(self.find_credentials())).await?;
        Ok(Signature { credentials, region, service, now_ms: self.clock.now_ms() })
    }
}

/// The URL of a service. `host` is the name of the service, or that with `-fips`.
pub fn endpoint(host: &str, region: &str) -> String {
    endpoint_in(&env, host, region)
}

fn endpoint_in(env: &Environment, host: &str, region: &str) -> String {
    let named = env(&format!("AWS_ENDPOINT_URL_{}", host.trim_end_matches("-fips").to_ascii_uppercase()));
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    named.or_else(|| env("AWS_ENDPOINT_URL")).unwrap_or_else(|| format!("https://{host}.{region}.{domain}"))
}
