//! Gives `object_store` the tokens of a Google `external_account`. A token is renewed after half of its lifetime.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::Request;
use koios_http_client::credentials::CredentialCache;
use koios_http_client::google::{ExternalAccount, TokenTransport, TransportError};
use koios_model::SystemClock;
use object_store::CredentialProvider;
use object_store::client::HttpClient;
use object_store::gcp::GcpCredential;
use serde_json::Value;

use crate::config::{HttpConfig, config_error};
use crate::error::ObjstoreError;
use crate::open_store::plain_client;
use crate::small_request;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Provides the tokens of one account.
pub(super) struct AccountTokens {
    account: ExternalAccount,
    client: HttpClient,
    /// Locked during a renewal, so that concurrent requests share it.
    token: tokio::sync::Mutex<CredentialCache<String>>,
}

impl std::fmt::Debug for AccountTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ExternalAccount({})", self.account.audience)
    }
}

impl AccountTokens {
    /// `None` for credentials of another type.
    ///
    /// # Errors
    /// When a field is missing, or the token comes from neither a file nor a URL.
    pub fn parse(json: &str, http: &HttpConfig) -> Result<Option<Self>, ObjstoreError> {
        let value: Value = serde_json::from_str(json).unwrap_or_default();
        if value["type"] != "external_account" {
            return Ok(None);
        }
        let fix = "create the file with gcloud, with --credential-source-file or --credential-source-url";
        let account = ExternalAccount::parse(value)
            .map_err(|e| config_error(" in the external_account of GCS", &e.to_string(), fix))?;
        // The URLs of the file state their schemes; identity providers on the same machine have no TLS.
        let client = plain_client(&HttpConfig { insecure: true, ..http.clone() })?;
        Ok(Some(Self { account, client, token: CredentialCache::new(SystemClock::shared()).into() }))
    }
}

impl TokenTransport for AccountTokens {
    async fn send(&self, request: Request<String>) -> Result<String, TransportError> {
        let host = request.uri().host().unwrap_or("").to_owned();
        let response = small_request::send(&self.client, request.map(Into::into), TIMEOUT).await;
        let response = response.map_err(|e| format!("{host}: {e}"))?;
        if !response.status().is_success() {
            let body: Value = serde_json::from_str(response.body()).unwrap_or_default();
            let code = body["error"].as_str().unwrap_or_default();
            return Err(format!("{host} gives no token: status {} {code}", response.status()).into());
        }
        Ok(response.into_body())
    }
}

#[async_trait]
impl CredentialProvider for AccountTokens {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let bearer = self.token.lock().await.get_or(self.account.token(self)).await;
        let failed = |source| object_store::Error::Generic { store: "GCS external_account", source };
        Ok(Arc::new(GcpCredential { bearer: bearer.map_err(|e| failed(e.into()))? }))
    }
}
