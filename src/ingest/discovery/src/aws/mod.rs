//! Amazon Web Services: the mechanisms, and their signed requests.

pub(crate) mod ec2;
pub(crate) mod ecs;
pub(crate) mod elasticache;
pub(crate) mod lightsail;
pub(crate) mod msk;
mod query_api;
pub(crate) mod rds;

use futures::future::BoxFuture;
use koios_config::SigV4;
use koios_http_client::HttpClient;
use koios_http_client::api::{Api, Query, Reply, concurrently_up_to, with_scheme};
use koios_http_client::aws::{Signer, endpoint};
use koios_http_client::credentials::non_empty;
use reqwest::RequestBuilder;
use serde_json::Value;

use crate::{Provider, Result};

/// One service during one refresh.
struct Service<'a> {
    provider: &'a Provider,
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
        Ok(Self { provider, name, region, api: provider.api(url).header("accept", "*/*"), signer })
    }

    /// Another service in the same region. The option `endpoint` does not apply to it.
    fn other(&self, name: &'static str) -> Self {
        let api = self.provider.api(endpoint(name, self.region)).header("accept", "*/*");
        Self { name, api, ..*self }
    }

    /// Makes as many of the calls at a time as `request_concurrency` allows.
    fn all<'c, T: Send + 'c>(
        &self,
        calls: Vec<impl Future<Output = Result<T>> + Send + 'c>,
    ) -> BoxFuture<'c, Result<Vec<T>>> {
        concurrently_up_to(self.concurrency(), calls)
    }

    fn concurrency(&self) -> usize {
        self.provider.config.number("request_concurrency").max(1) as usize
    }

    async fn json_call(&self, action: &str, body: &Value) -> Result<Reply> {
        let request = self.api.post("").await?.header("x-amz-target", action);
        self.send(request.header("content-type", "application/x-amz-json-1.1").body(body.to_string())).await
    }

    async fn form_call(&self, call: &Query<'_>, parameters: &[(String, String)]) -> Result<Reply> {
        let mut fields = call.to_vec();
        fields.extend(parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        self.send(self.api.form("", &fields).await?).await
    }

    async fn send(&self, request: RequestBuilder) -> Result<Reply> {
        self.api.send(self.signer.signature(self.name).await?.signed(request)?).await
    }
}

/// Filters as parameters of a form. The services differ in the names of the two lists.
fn filter_parameters(
    list: &str,
    value_list: &str,
    filters: &[(String, Vec<String>)],
) -> Vec<(String, String)> {
    let mut parameters = Vec::new();
    for (i, (name, values)) in (1..).zip(filters) {
        parameters.push((format!("{list}.{i}.Name"), name.clone()));
        parameters.extend(
            (1..).zip(values).map(|(j, value)| (format!("{list}.{i}.{value_list}.{j}"), value.clone())),
        );
    }
    parameters
}
