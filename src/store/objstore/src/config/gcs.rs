//! Configuration of Google Cloud Storage.

use serde::Deserialize;

use crate::config::environment::StoreEnvironment;
use crate::config::http::RawHttp;
use crate::config::{HttpConfig, http, record_ignored, required, section};
use crate::error::ObjstoreError;

/// Location and credentials.
#[derive(Clone, PartialEq)]
pub struct GcsConfig {
    /// Name of the bucket.
    pub bucket: String,
    /// JSON key of a service account. If empty, credentials come from the environment or the machine.
    pub service_account: String,
    /// Whether the bucket is public and needs no credentials.
    pub no_auth: bool,
    /// Size of the parts of an upload; 0 for the default.
    pub part_bytes: u64,
    /// Settings for HTTP requests.
    pub http: HttpConfig,
    pub(crate) environment: StoreEnvironment,
}

impl std::fmt::Debug for GcsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GCS {}", self.bucket)
    }
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Raw {
    bucket: String,
    service_account: String,
    use_grpc: Option<bool>,
    grpc_conn_pool_size: Option<u32>,
    http_config: RawHttp,
    chunk_size_bytes: u64,
    no_auth: bool,
    max_retries: Option<usize>,
}

pub(super) fn read(
    yaml: &str,
    env: &dyn Fn(&str) -> Option<String>,
    ignored: &mut Vec<String>,
) -> Result<GcsConfig, ObjstoreError> {
    let raw: Raw = section("GCS", yaml)?;
    record_ignored(
        ignored,
        &[("use_grpc", raw.use_grpc.is_some()), ("grpc_conn_pool_size", raw.grpc_conn_pool_size.is_some())],
    );
    Ok(GcsConfig {
        bucket: required("GCS", "bucket", raw.bucket)?,
        service_account: raw.service_account,
        no_auth: raw.no_auth,
        part_bytes: raw.chunk_size_bytes,
        environment: StoreEnvironment::read(env),
        http: http::read(raw.http_config, false, raw.max_retries, ignored)?,
    })
}
