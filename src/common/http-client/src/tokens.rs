//! Requests to token endpoints, for the logins of all clouds.

use std::sync::Arc;
use std::time::Duration;

use koios_config::{JwtGrant, MaskedUrl, OAuth2};
use koios_model::Clock;

use crate::api::{Api, Query};
use crate::credentials::Token;
use crate::{HttpClient, Result, oauth2};

/// Requests tokens. The caller keeps them.
pub struct TokenClient<'a> {
    /// Sends the requests, but for those to the metadata service of the host.
    pub http: &'a HttpClient,
    /// Source of the current time.
    pub clock: &'a Arc<dyn Clock>,
    /// Time limit of each request.
    pub timeout: Duration,
}

impl TokenClient<'_> {
    pub(crate) fn api(&self, url: impl Into<String>) -> Api<'_> {
        Api::new(self.http, url).timeout(self.timeout)
    }

    pub(crate) async fn by_form(&self, url: &str, fields: &Query<'_>) -> Result<Token> {
        let api = self.api(url);
        api.send(api.form("", fields).await?).await?.token()
    }

    /// A token for a signed JWT.
    pub async fn by_jwt(&self, url: &str, subject: String, jwt: JwtGrant) -> Result<Token> {
        let oauth = OAuth2 {
            client_id: subject,
            client_secret: None,
            token_url: MaskedUrl::new(url),
            scopes: Vec::new(),
            endpoint_params: Vec::new(),
            // The client has these settings already.
            tls: Default::default(),
            proxy: Default::default(),
            jwt: Some(jwt),
        };
        let (client, _) = self.api(url).post("").await?.build_split();
        Ok(oauth2::fetch_token(&client, &oauth, self.clock.now_ms()).await?)
    }
}
