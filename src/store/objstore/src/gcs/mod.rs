//! Opens Google Cloud Storage.
//!
//! Credentials come from the configuration, else from the environment or the file of application default credentials,
//! else from the machine. `object_store` reads all kinds but `external_account`.

mod external_account;

use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};

use crate::config::GcsConfig;
use crate::config::environment::GOOGLE_ACCOUNT;
use crate::error::ObjstoreError;
use crate::listing_filter::FilteringConnector;
use crate::open_store::{StorePair, refused, retry, store_pair};
use external_account::AccountTokens;

const DEFAULT_CREDENTIALS: &str = ".config/gcloud/application_default_credentials.json";

/// Opens the store. Sends no request.
///
/// # Errors
/// What is wrong with the settings or the credentials.
pub(crate) fn open(c: &GcsConfig) -> Result<StorePair, ObjstoreError> {
    let mut builder = with_credentials(c)?
        .with_bucket_name(&c.bucket)
        .with_skip_signature(c.no_auth)
        .with_http_connector(FilteringConnector(c.http.clone()))
        .with_retry(retry(&c.http));
    // The configuration has no key for another address.
    let base_url = c.environment.get("GOOGLE_BASE_URL");
    if let Some(url) = base_url {
        builder = builder.with_base_url(url);
    }
    let is_plain = base_url.is_some_and(|url| url.starts_with("http://"));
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
    } else if let Some((key, value)) = c.environment.options(&GOOGLE_ACCOUNT).last() {
        return Ok(builder.with_config(key.parse().map_err(refused)?, value));
    } else if let Some(file) = c.environment.file("GOOGLE_APPLICATION_CREDENTIALS", DEFAULT_CREDENTIALS) {
        let json = std::fs::read_to_string(&file).map_err(|e| ObjstoreError::local("read", &file, e))?;
        (json, builder.with_application_credentials(file.to_string_lossy()))
    } else {
        return Ok(builder);
    };
    Ok(match AccountTokens::parse(&json, &c.http)? {
        Some(account) => GoogleCloudStorageBuilder::new().with_credentials(Arc::new(account)),
        None => builder,
    })
}
