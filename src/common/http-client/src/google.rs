//! Google's credentials of type `external_account` (workload identity federation).
//!
//! A token of another identity provider is read from a file or a URL and exchanged for one of Google (RFC 8693).
//! Errors contain no token.

use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};

use crate::Result;
use crate::credentials::{Token, parse_json, read_file};
use crate::document::Document;
use crate::tokens::TokenClient;

/// The scope of all APIs, which impersonation needs.
pub const PLATFORM_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

/// Where an external account gets the token of the other identity provider.
///
/// # Errors
/// It is neither a file nor a URL.
pub fn credential_source(account: &Value) -> Result<&Value> {
    let source = &account["credential_source"];
    // `environment_id` is set for AWS, where `url` has another meaning.
    if source["environment_id"].is_string() || source.first_text(&["file", "url"]).is_none() {
        return Err("only a file or a URL is supported as credential_source".into());
    }
    Ok(source)
}

impl TokenClient<'_> {
    /// The token of the federated identity itself.
    pub(crate) async fn exchange(&self, url: &str, account: &Value, scope: &str) -> Result<Token> {
        let subject_token = self.subject_token(credential_source(account)?).await?;
        let client_id = account["client_id"].as_str();
        let project = account["workforce_pool_user_project"].as_str().filter(|_| client_id.is_none());
        let options =
            project.map(|project| json!({ "userProject": project }).to_string()).unwrap_or_default();
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("audience", &account.text("audience")),
            ("scope", scope),
            ("subject_token_type", &account.text("subject_token_type")),
            ("subject_token", &subject_token),
            ("options", &options),
        ];
        let api = self.api(url);
        let mut request = api.form("", &fields).await?;
        if let Some((id, secret)) = client_id.zip(account["client_secret"].as_str()) {
            request = request.basic_auth(id, Some(secret));
        }
        let reply = api.send(request).await?;
        let (token, default_lifetime) = reply.token()?;
        // The token ends with that of the other provider, so 0 is a real lifetime here.
        Ok((token, reply.object()?["expires_in"].as_u64().unwrap_or(default_lifetime)))
    }

    async fn subject_token(&self, source: &Value) -> Result<String> {
        let text = if let Some(file) = source.first_text(&["file"]) {
            read_file(&file)?
        } else {
            let mut headers = HeaderMap::new();
            for (name, value) in source.entries("headers") {
                let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value.text("")).ok());
                let (name, mut value) = header.ok_or("credential_source has an invalid header")?;
                value.set_sensitive(true);
                headers.append(name, value);
            }
            let api = self.api(source.text("url"));
            let request = api.request(Method::GET, api.url("", &[])?).await?;
            api.send(request.headers(headers)).await?.text()?
        };
        match source["format"]["subject_token_field_name"].as_str().map(|field| text_field(&text, field)) {
            // A file may name the field without the type.
            Some(token) if token.is_ok() || source["format"]["type"] == "json" => token,
            _ => Ok(text),
        }
    }
}

pub(crate) fn text_field(json: &str, name: &str) -> Result<String> {
    let token = parse_json(json, "the text with the token")?[name].as_str().map(str::to_owned);
    token.ok_or_else(|| format!("the JSON with the token has no field {name}").into())
}
