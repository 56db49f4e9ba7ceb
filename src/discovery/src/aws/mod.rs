//! Amazon Web Services: requests with Signature Version 4, and the mechanisms that use them.

mod credential_chain;
pub(crate) mod ec2;
pub(crate) mod lightsail;
mod profiles;
pub(crate) mod signature;

use std::sync::Arc;

use koios_config::{HttpClientConfig, SigV4};
use koios_model::Clock;
use koios_scrape::HttpClient;
use reqwest::{Request, RequestBuilder};
use tokio::sync::OnceCell;

use crate::api::{Api, Reply, with_scheme};
use crate::credentials::{CredentialCache, env, non_empty};
use crate::{Provider, Result};
use signature::{Credentials, Signature};

/// Signs requests. Finds region and credentials where the AWS tools do, and renews the credentials.
pub struct Signer {
    config: SigV4,
    clock: Arc<dyn Clock>,
    /// For the token service.
    http: HttpClient,
    region: OnceCell<String>,
    pub(crate) credentials: CredentialCache<Credentials>,
}

impl Signer {
    /// A signer that looks for credentials at its first request.
    pub fn new(config: &SigV4, clock: Arc<dyn Clock>) -> Self {
        let mut http = HttpClientConfig::default();
        http.proxy.from_environment = true;
        Self {
            config: config.clone(),
            http: HttpClient::new(http, clock.clone()),
            region: OnceCell::new(),
            credentials: CredentialCache::new(clock.clone()),
            clock,
        }
    }

    /// Signs a complete request for a service such as `aps`, unless the configuration names another one.
    ///
    /// # Errors
    /// There is no region, or there are no credentials.
    pub async fn sign(&self, request: &mut Request, service: &str) -> Result<()> {
        let service = self.config.service_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(service);
        self.signature(service).await?.sign(request)
    }

    async fn region(&self) -> Result<&String> {
        self.region.get_or_try_init(|| self.find_region()).await
    }

    async fn signature<'a>(&'a self, service: &'a str) -> Result<Signature<'a>> {
        let region = self.region().await?;
        let credentials = self.credentials.get_or(Box::pin(self.find_credentials())).await?;
        Ok(Signature { credentials, region, service, now_ms: self.clock.now_ms() })
    }
}

/// `host` is the name of the service, or that with `-fips`.
fn endpoint(host: &str, region: &str) -> String {
    let named = env(&format!("AWS_ENDPOINT_URL_{}", host.trim_end_matches("-fips").to_ascii_uppercase()));
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    named.or_else(|| env("AWS_ENDPOINT_URL")).unwrap_or_else(|| format!("https://{host}.{region}.{domain}"))
}

/// One service during one refresh.
struct Service<'a> {
    name: &'static str,
    region: &'a str,
    api: Api<'a>,
    signer: &'a Signer,
}

impl<'a> Service<'a> {
    async fn of(provider: &'a Provider, name: &'static str) -> Result<Self> {
        let option = |key: &str| non_empty(provider.config.text(key));
        let signer = provider.signer.get_or_init(|| {
            let config = SigV4 {
                region: option("region"),
                access_key: option("access_key"),
                secret_key: provider.config.secret("secret_key").cloned(),
                profile: option("profile"),
                role_arn: option("role_arn"),
                external_id: option("external_id"),
                use_fips_sts_endpoint: false,
                service_name: None,
            };
            let http = HttpClient::new(provider.config.http.clone(), provider.clock.clone());
            Signer { http, ..Signer::new(&config, provider.clock.clone()) }
        });
        let region = signer.region().await?;
        let url = option("endpoint").map_or_else(|| endpoint(name, region), |url| with_scheme("https", &url));
        Ok(Self { name, region, api: provider.api(url).header("accept", "*/*"), signer })
    }

    async fn send(&self, request: RequestBuilder) -> Result<Reply> {
        self.api.send(self.signer.signature(self.name).await?.signed(request)?).await
    }
}
