//! Google's application default credentials: a JSON file, else the service account of the host.

use std::path::Path;

use koios_config::{JwtGrant, Secret, SecretSource};
use koios_runtime::disk::blocking;
use serde_json::{Value, json};

use crate::Result;
use crate::api::Api;
use crate::credentials::{Token, env, in_home, metadata_client, parse_json, read_file};
use crate::document::Document;
use crate::google::{PLATFORM_SCOPE, text_field};
use crate::tokens::TokenClient;

/// Lifetime of the token of an impersonated account, unless the file states one.
const LIFETIME_S: u64 = 3600;

impl TokenClient<'_> {
    /// A token for `scope`, by the credentials in `file`, else by the application default credentials.
    pub async fn google(&self, file: Option<String>, scope: &str) -> Result<Token> {
        let of_gcloud = Some(in_home(".config/gcloud/application_default_credentials.json"))
            .filter(|path| blocking(|| Path::new(path).exists()));
        let Some(path) = file.or_else(|| env("GOOGLE_APPLICATION_CREDENTIALS")).or(of_gcloud) else {
            let fix = "no Google credentials: set GOOGLE_APPLICATION_CREDENTIALS, or give the host a service account";
            let host = metadata_host().unwrap_or_else(metadata_ip);
            return self.token_of_host(&host, scope).await.map_err(|why| format!("{fix} ({why})").into());
        };
        self.google_by_file(&parse_json(&read_file(&path)?, &path)?, scope).await
    }

    /// A token by the content of a credentials file. It is that of the impersonated account, if the file names one.
    pub async fn google_by_file(&self, file: &Value, scope: &str) -> Result<Token> {
        let Some(url) = file.first_text(&["service_account_impersonation_url"]) else {
            return self.token_of_file(file, scope).await;
        };
        let source = file.get("source_credentials").unwrap_or(file);
        let (authorization, _) = self.token_of_file(source, PLATFORM_SCOPE).await?;
        let lifetime =
            file.at("service_account_impersonation.token_lifetime_seconds").as_u64().unwrap_or(LIFETIME_S);
        let body = json!({ "scope": [scope], "delegates": file.items("delegates"), "lifetime": format!("{lifetime}s") });
        let api = self.api(url).header("authorization", authorization);
        let response = api.send(api.post("").await?.json(&body)).await?.text()?;
        Ok((format!("Bearer {}", text_field(&response, "accessToken")?), lifetime))
    }

    /// A token of the service account of the host, with the scopes of the host. The metadata service is asked by its
    /// name, and then by its address.
    pub async fn google_by_host(&self) -> Result<Token> {
        let name = metadata_host().unwrap_or_else(|| "metadata.google.internal".into());
        if let Ok(token) = self.token_of_host(&name, "").await {
            return Ok(token);
        }
        self.token_of_host(&metadata_ip(), "").await
    }

    async fn token_of_host(&self, host: &str, scope: &str) -> Result<Token> {
        let client = metadata_client(self.clock);
        let api = Api::new(&client, format!("http://{host}/computeMetadata/v1"))
            .header("metadata-flavor", "Google");
        api.get("/instance/service-accounts/default/token", &[("scopes", scope)]).await?.token()
    }

    async fn token_of_file(&self, file: &Value, scope: &str) -> Result<Token> {
        let url = &file
            .first_text(&["token_uri", "token_url"])
            .unwrap_or_else(|| "https://oauth2.googleapis.com/token".into());
        let field = |name: &'static str| (name, file[name].as_str().unwrap_or_default());
        match &*file.text("type") {
        "service_account" => {
            let jwt = JwtGrant {
                key: Some(SecretSource::Inline(Secret::new(file.text("private_key")))),
                key_id: file.first_text(&["private_key_id"]),
                algorithm: "RS256",
                issuer: None,
                audience: None,
                claims: [("scope".to_owned(), scope.into())].into_iter().collect(),
            };
            self.by_jwt(url, file.text("client_email"), jwt).await
        }
        "authorized_user" => {
            let mut fields = vec![("grant_type", "refresh_token")];
            fields.extend(["refresh_token", "client_id", "client_secret"].map(field));
            self.by_form(url, &fields).await
        }
        "external_account" => self.exchange(url, file, scope).await,
        other => Err(format!(
            "Google credentials of type {other:?} cannot be used: use service_account, authorized_user, or \
             external_account with a token file"
        )
        .into()),
    }
    }
}

fn metadata_host() -> Option<String> {
    env("GCE_METADATA_HOST").or_else(|| env("GCE_METADATA_ROOT"))
}

fn metadata_ip() -> String {
    env("GCE_METADATA_IP").unwrap_or_else(|| "169.254.169.254".into())
}
