//! Opens the store of a configuration.
//!
//! Owns the settings of `object_store`'s clients. They do the retries: exponential with jitter, limited in number and
//! to three minutes. Knows nothing of the content of a bucket.

use std::path::Path as FsPath;
use std::sync::Arc;
use std::time::Duration;

use koios_runtime::disk::blocking;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::HttpClient;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};

use crate::config::{AzureConfig, HttpConfig, Provider};
use crate::error::ObjstoreError;
use crate::store_client::StoreConnector;

/// One store with two clients.
#[derive(Clone)]
pub(crate) struct StorePair {
    pub usual: Arc<dyn ObjectStore>,
    /// Opens a new connection for each request.
    pub fresh: Arc<dyn ObjectStore>,
}

impl StorePair {
    /// For a store without connections.
    pub fn same(store: Arc<dyn ObjectStore>) -> Self {
        Self { usual: store.clone(), fresh: store }
    }
}

const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
/// Time limit for a whole request that makes progress, such as the download of a file.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Opens the store of a provider. `may_create` says whether a missing directory of a local one is created.
///
/// # Errors
/// What is wrong with the settings or the directory.
pub(crate) async fn open(provider: &Provider, may_create: bool) -> Result<StorePair, ObjstoreError> {
    match provider {
        Provider::Filesystem(directory) => {
            Ok(StorePair::same(Arc::new(blocking(|| local(directory, may_create))?)))
        }
        Provider::S3(c) => crate::s3::open(c).await,
        Provider::Gcs(c) => crate::gcs::open(c),
        Provider::Azure(c) => azure(c),
    }
}

/// Builds a store with each of the two kinds of clients.
pub(crate) fn store_pair(
    http: &HttpConfig,
    build: impl Fn(ClientOptions) -> object_store::Result<Arc<dyn ObjectStore>>,
) -> Result<StorePair, ObjstoreError> {
    let options = client(http)?;
    let fresh = options.clone().with_pool_max_idle_per_host(0);
    Ok(StorePair { usual: build(options).map_err(refused)?, fresh: build(fresh).map_err(refused)? })
}

fn local(directory: &FsPath, may_create: bool) -> Result<LocalFileSystem, ObjstoreError> {
    if may_create {
        std::fs::create_dir_all(directory).map_err(|e| ObjstoreError::local("create", directory, e))?;
    }
    let root = directory.canonicalize().map_err(|e| ObjstoreError::local("open", directory, e))?;
    Ok(LocalFileSystem::new_with_prefix(&root).map_err(refused)?.with_fsync(true))
}

fn azure(c: &AzureConfig) -> Result<StorePair, ObjstoreError> {
    // A token in the environment would win over the credentials of the configuration.
    let has_credentials = !c.key.is_empty() || !c.signature.is_empty() || c.application.is_some();
    let mut b =
        if has_credentials { MicrosoftAzureBuilder::new() } else { MicrosoftAzureBuilder::from_env() };
    if let Ok(host) = std::env::var("AZURE_AUTHORITY_HOST") {
        b = b.with_authority_host(host);
    }
    b = b
        .with_use_emulator(false)
        .with_account(&c.account)
        .with_container_name(&c.container)
        .with_endpoint(c.endpoint.clone())
        .with_http_connector(StoreConnector::new(&c.http))
        .with_retry(retry(&c.http));
    if !c.key.is_empty() {
        b = b.with_access_key(&c.key);
    } else if !c.signature.is_empty() {
        b = b.with_config(object_store::azure::AzureConfigKey::SasKey, &c.signature);
    } else if let Some([tenant, id, secret]) = &c.application {
        b = b.with_client_secret_authorization(id, secret, tenant);
    } else if !c.user_assigned_id.is_empty() {
        b = b.with_client_id(&c.user_assigned_id);
    }
    store_pair(&c.http, |options| Ok(Arc::new(b.clone().with_client_options(options).build()?)))
}

/// A client for requests that are not about objects.
pub(crate) fn plain_client(c: &HttpConfig) -> Result<HttpClient, ObjstoreError> {
    crate::tls_client::connect(c, &client(c)?).map_err(refused)
}

pub(crate) fn client(c: &HttpConfig) -> Result<ClientOptions, ObjstoreError> {
    let mut options = ClientOptions::new()
        .with_allow_http(c.insecure)
        .with_connect_timeout(c.connect_timeout)
        .with_timeout(REQUEST_TIMEOUT.max(c.answer_timeout))
        .with_read_timeout(c.answer_timeout)
        .with_pool_idle_timeout(c.idle_timeout)
        .with_pool_max_idle_per_host(c.idle_per_host)
        .with_allow_invalid_certificates(c.tls.insecure_skip_verify);
    if let Some(file) = &c.ca_file {
        let pem = blocking(|| std::fs::read(file)).map_err(|e| ObjstoreError::local("read", file, e))?;
        for authority in Certificate::from_pem_bundle(&pem).map_err(refused)? {
            options = options.with_root_certificate(authority);
        }
    }
    Ok(options)
}

pub(crate) fn retry(c: &HttpConfig) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: c.retries_max,
        retry_timeout: RETRY_TIMEOUT,
    }
}

pub(crate) fn refused(e: object_store::Error) -> ObjstoreError {
    ObjstoreError::store("open", &Path::default(), e)
}
