//! Opens Google Cloud Storage.
//!
//! Credentials come from the configuration, else from the environment or the file of application default credentials,
//! else from the machine. The key of a service account goes to `object_store`, which signs with it and needs no login.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use koios_http_client::google::{PLATFORM_SCOPE, credential_source};
use koios_http_client::tokens::TokenClient;
use koios_http_client::{ApiError, HttpClient};
use koios_model::SystemClock;
use object_store::StaticCredentialProvider;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use serde_json::Value;

use crate::config::environment::GOOGLE_ACCOUNT;
use crate::config::{GcsConfig, config_error};
use crate::error::ObjstoreError;
use crate::open_store::{StorePair, retry, store_pair};
use crate::store_client::StoreConnector;
use crate::temporary_credentials::{LOGIN_TIMEOUT, Login, TemporaryCredentials, login_client};

const DEFAULT_CREDENTIALS: &str = ".config/gcloud/application_default_credentials.json";

/// Opens the store. Sends no request.
///
/// # Errors
/// What is wrong with the settings or the credentials.
pub(crate) fn open(c: &GcsConfig) -> Result<StorePair, ObjstoreError> {
    let mut builder = with_credentials(c)?
        .with_bucket_name(&c.bucket)
        .with_skip_signature(c.no_auth)
        // Objects are deleted one by one, and proxies and emulators lack the batch API.
        .with_disable_bulk_delete(true)
        .with_http_connector(StoreConnector::new(&c.http))
        .with_retry(retry(&c.http));
    // The configuration has no key for another address.
    let base_url = c.environment.get("GOOGLE_BASE_URL");
    if let Some(url) = base_url {
        builder = builder.with_base_url(url);
    }
    let is_plain = base_url.is_some_and(|url| url.to_ascii_lowercase().starts_with("http://"));
    store_pair(&c.http, |options| {
        Ok(Arc::new(builder.clone().with_client_options(options.with_allow_http(is_plain)).build()?))
    })
}

fn with_credentials(c: &GcsConfig) -> Result<GoogleCloudStorageBuilder, ObjstoreError> {
    let builder = GoogleCloudStorageBuilder::new();
    if c.no_auth {
        // For writes `object_store` would ask the machine for a token, although signatures are skipped.
        let none = StaticCredentialProvider::new(GcpCredential { bearer: String::new() });
        return Ok(builder.with_credentials(Arc::new(none)));
    }
    let (json, builder) = if !c.service_account.is_empty() {
        (c.service_account.clone(), builder.with_service_account_key(&c.service_account))
    } else if let Some(key) = key_of_variables(c)? {
        (key.clone(), builder.with_service_account_key(key))
    } else if let Some(file) = c.environment.file("GOOGLE_APPLICATION_CREDENTIALS", DEFAULT_CREDENTIALS) {
        let json = koios_model::read_text(&file)
            .map_err(|e| unreadable("GOOGLE_APPLICATION_CREDENTIALS", &file, &e))?;
        (json, builder.with_application_credentials(file.to_string_lossy()))
    } else {
        return with_login(c, None);
    };
    let file: Value = serde_json::from_str(&json).unwrap_or_default();
    if file["type"] == "external_account" {
        let fix = "create the file with gcloud, with --credential-source-file or --credential-source-url";
        let invalid = |why: String| config_error(" in the external_account of GCS", &why, fix);
        if let Some(name) =
            ["audience", "subject_token_type", "token_url"].iter().find(|name| file[**name].is_null())
        {
            return Err(invalid(format!("missing field `{name}`")));
        }
        credential_source(&file).map_err(|e| invalid(e.to_string()))?;
    } else if file["type"] != "authorized_user" {
        return Ok(builder);
    }
    with_login(c, Some(file))
}

/// Google's libraries do not read these variables, so other programs use them for the name or address of an account.
/// One counts only if it leads to a key.
fn key_of_variables(c: &GcsConfig) -> Result<Option<String>, ObjstoreError> {
    let has_other_key = c.environment.get("GOOGLE_APPLICATION_CREDENTIALS").is_some();
    for name in GOOGLE_ACCOUNT.into_iter().rev() {
        let Some(value) = c.environment.get(name) else { continue };
        let text = if name.ends_with("_KEY") { Ok(value.to_owned()) } else { koios_model::read_text(value) };
        let is_meant = name.ends_with("_PATH") || value.ends_with(".json");
        match text {
            Ok(key) if key.trim_start().starts_with('{') => return Ok(Some(key)),
            // Without its key the node would act as the machine.
            Err(e) if is_meant && !has_other_key => return Err(unreadable(name, Path::new(value), &e)),
            _ => {}
        }
    }
    Ok(None)
}

fn unreadable(variable: &str, file: &Path, e: &koios_model::TextError) -> ObjstoreError {
    let cause = format!("cannot read the key {}: {e}", file.display());
    config_error("", &cause, &format!("mount that file, or correct the variable {variable}"))
}

fn with_login(c: &GcsConfig, file: Option<Value>) -> Result<GoogleCloudStorageBuilder, ObjstoreError> {
    // The URLs of the file state their schemes; identity providers on the same machine have no TLS.
    let login = GoogleLogin { file, http: login_client(&c.http, false)? };
    let tokens = TemporaryCredentials::<GcpCredential>::new(login, c.http.retries_max);
    Ok(GoogleCloudStorageBuilder::new().with_credentials(Arc::new(tokens)))
}

struct GoogleLogin {
    /// `None` for the service account of the machine.
    file: Option<Value>,
    http: HttpClient,
}

#[async_trait]
impl Login<GcpCredential> for GoogleLogin {
    async fn fetch(&self) -> Result<(Arc<GcpCredential>, u64), ApiError> {
        let tokens =
            TokenClient { http: &self.http, clock: &SystemClock::shared(), timeout: LOGIN_TIMEOUT / 2 };
        let (token, lifetime) = match &self.file {
            Some(file) => tokens.google_by_file(file, PLATFORM_SCOPE).await?,
            None => tokens.google_by_host().await?,
        };
        Ok((Arc::new(GcpCredential { bearer: token.trim_start_matches("Bearer ").to_owned() }), lifetime))
    }
}
