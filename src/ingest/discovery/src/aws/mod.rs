//! Amazon Web Services: the mechanisms, and their signed requests.

pub(crate) mod ec2;
pub(crate) mod lightsail;

use koios_config::SigV4;
use koios_http_client::HttpClient;
use koios_http_client::api::{Api, Reply, with_scheme};
use koios_http_client::aws::{Signer, endpoint};
use koios_http_client::credentials::non_empty;
use reqwest::RequestBuilder;

use crate::{Provider, Result};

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
                ..SigV4::default()
            };
            let http = HttpClient::new(provider.config.http.clone(), provider.clock.clone());
            Signer::new(&config, provider.clock.clone()).with_client(http)
        });
        let region = signer.region().await?;
        let url = option("endpoint").map_or_else(|| endpoint(name, region), |url| with_scheme("https", &url));
        Ok(Self { name, region, api: provider.api(url).header("accept", "*/*"), signer })
    }

    async fn send(&self, request: RequestBuilder) -> Result<Reply> {
        self.api.send(self.signer.signature(self.name).await?.signed(request)?).await
    }
}
