//! Google's credentials of type `external_account` (workload identity federation), and impersonation.
//!
//! A token of another identity provider is read from a file or a URL and exchanged for one of Google (RFC 8693), and
//! that one perhaps for the token of a service account. The caller sends the requests with its own HTTP settings, and
//! keeps the token. Errors contain no token.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::{Builder, Request};
use serde::Deserialize;
use serde_json::{Value, json};
use url::Url;

use crate::ApiError;
use crate::credentials::read_file;

/// The scope of all APIs, which impersonation needs.
pub const PLATFORM_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// Lifetime of a token where nothing else is stated, in seconds.
pub const LIFETIME_S: u64 = 3600;

/// Why a request of a `TokenTransport` failed.
pub type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// Sends the requests for tokens.
pub trait TokenTransport: Sync {
    /// The body of a successful response.
    fn send(&self, request: Request<String>) -> impl Future<Output = Result<String, TransportError>> + Send;
}

/// Why an account gives no token.
#[derive(Debug, thiserror::Error)]
pub enum FederationError {
    /// The account lacks a field, or a response is not JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The subject token comes from AWS or from a program.
    #[error("only a file or a URL is supported as credential_source")]
    UnsupportedSource,
    /// The file with the subject token cannot be read.
    #[error(transparent)]
    File(#[from] ApiError),
    /// A URL of the account is invalid.
    #[error(transparent)]
    Url(#[from] url::ParseError),
    /// A header is invalid.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// A request failed.
    #[error(transparent)]
    Transport(TransportError),
    /// A response lacks this field.
    #[error("the JSON with the token has no field {0}")]
    MissingField(String),
}

/// The content of a credentials file of type `external_account`.
#[derive(Deserialize)]
pub struct ExternalAccount {
    /// The pool and provider of the identity.
    pub audience: String,
    subject_token_type: String,
    token_url: String,
    credential_source: TokenSource,
    service_account_impersonation_url: Option<String>,
    #[serde(default)]
    service_account_impersonation: Value,
    workforce_pool_user_project: Option<String>,
    client_id: Option<String>,
    client_secret: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenSource {
    file: Option<String>,
    url: String,
    headers: BTreeMap<String, String>,
    format: Value,
    /// Set for AWS, where `url` has another meaning.
    environment_id: Option<String>,
}

impl ExternalAccount {
    /// Reads the account. Sends no request.
    ///
    /// # Errors
    /// A field is missing, or the token comes from neither a file nor a URL.
    pub fn parse(file: Value) -> Result<Self, FederationError> {
        let account: Self = serde_json::from_value(file)?;
        let source = &account.credential_source;
        if source.environment_id.is_some() || (source.file.is_none() && source.url.is_empty()) {
            return Err(FederationError::UnsupportedSource);
        }
        Ok(account)
    }

    /// A token for all APIs and its lifetime in seconds. It is that of the service account, if the file names one.
    ///
    /// # Errors
    /// The step that failed.
    pub async fn token(&self, transport: &impl TokenTransport) -> Result<(String, u64), FederationError> {
        let (token, lifetime) = self.exchange(transport, PLATFORM_SCOPE).await?;
        let Some(url) = &self.service_account_impersonation_url else {
            return Ok((token, lifetime.unwrap_or(LIFETIME_S)));
        };
        let lifetime = self.service_account_impersonation["token_lifetime_seconds"].as_u64();
        let lifetime = lifetime.unwrap_or(LIFETIME_S);
        let body = json!({"scope": [PLATFORM_SCOPE], "lifetime": format!("{lifetime}s")});
        Ok((impersonate(transport, url, &format!("Bearer {token}"), &body).await?, lifetime))
    }

    /// The token of the federated identity itself, and its lifetime in seconds if the server states it.
    ///
    /// # Errors
    /// The step that failed.
    pub async fn exchange(
        &self,
        transport: &impl TokenTransport,
        scope: &str,
    ) -> Result<(String, Option<u64>), FederationError> {
        let form = self.exchange_form(&self.subject_token(transport).await?, scope);
        let mut request = post("application/x-www-form-urlencoded");
        if let (Some(id), Some(secret)) = (&self.client_id, &self.client_secret) {
            let login = BASE64_STANDARD.encode(format!("{id}:{secret}"));
            request = request.header(AUTHORIZATION, format!("Basic {login}"));
        }
        let response = send(transport, &self.token_url, request, form).await?;
        let lifetime = serde_json::from_str::<Value>(&response)?["expires_in"].as_u64();
        Ok((text_field(&response, "access_token")?, lifetime))
    }

    /// The token of the other identity provider.
    async fn subject_token(&self, transport: &impl TokenTransport) -> Result<String, FederationError> {
        let source = &self.credential_source;
        let text = match &source.file {
            Some(file) => read_file(file)?,
            None => {
                let request = source.headers.iter().fold(Request::builder(), |r, (n, v)| r.header(n, v));
                send(transport, &source.url, request, String::new()).await?
            }
        };
        match source.format["subject_token_field_name"].as_str().map(|field| text_field(&text, field)) {
            // A file may name the field without the type.
            Some(token) if token.is_ok() || source.format["type"] == "json" => token,
            _ => Ok(text.trim().to_owned()),
        }
    }

    fn exchange_form(&self, subject_token: &str, scope: &str) -> String {
        let project = self.workforce_pool_user_project.as_ref().filter(|_| self.client_id.is_none());
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("audience", &self.audience),
            ("scope", scope),
            ("subject_token_type", &self.subject_token_type),
            ("subject_token", subject_token),
        ];
        url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields.into_iter().filter(|(_, value)| !value.is_empty()))
            .extend_pairs(project.map(|p| ("options", json!({"userProject": p}).to_string())))
            .finish()
    }
}

/// The token of the service account at `url`. `body` has the arguments of `generateAccessToken`.
///
/// # Errors
/// The request fails, or the response has no token.
pub async fn impersonate(
    transport: &impl TokenTransport,
    url: &str,
    authorization: &str,
    body: &Value,
) -> Result<String, FederationError> {
    let request = post("application/json").header(AUTHORIZATION, authorization);
    text_field(&send(transport, url, request, body.to_string()).await?, "accessToken")
}

fn post(content_type: &str) -> Builder {
    Request::builder().method("POST").header(CONTENT_TYPE, content_type)
}

async fn send(
    transport: &impl TokenTransport,
    url: &str,
    request: Builder,
    body: String,
) -> Result<String, FederationError> {
    let mut request = request.uri(Url::parse(url)?.as_str()).body(body)?;
    request.headers_mut().values_mut().for_each(|value| value.set_sensitive(true));
    transport.send(request).await.map_err(FederationError::Transport)
}

fn text_field(json: &str, name: &str) -> Result<String, FederationError> {
    let value: Value = serde_json::from_str(json)?;
    Ok(value[name].as_str().ok_or_else(|| FederationError::MissingField(name.to_owned()))?.to_owned())
}
