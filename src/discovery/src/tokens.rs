//! Requests of a provider to token endpoints.

use koios_client::api::Query;
use koios_client::credentials::Token;
use koios_client::google::{TokenTransport, TransportError};
use koios_client::oauth2;
use koios_config::{JwtGrant, MaskedUrl, OAuth2};

use crate::{Provider, Result};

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
        Ok(oauth2::fetch_token(&client, &oauth, self.clock.now_ms()).await?)
    }
}

impl TokenTransport for Provider {
    async fn send(&self, request: http::Request<String>) -> std::result::Result<String, TransportError> {
        let (head, body) = request.into_parts();
        let api = self.api(head.uri.to_string());
        let request = api.request(head.method, api.url("", &[])?).await?;
        Ok(api.send(request.headers(head.headers).body(body)).await?.text()?)
    }
}
