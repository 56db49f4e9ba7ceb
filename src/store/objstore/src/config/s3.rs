//! Configuration of S3 and compatible stores.

use serde::Deserialize;

use crate::config::environment::StoreEnvironment;
use crate::config::http::RawHttp;
use crate::config::{HttpConfig, config_error, http, record_ignored, required, section};
use crate::error::ObjstoreError;

/// Location, credentials and encryption.
#[derive(Clone, PartialEq)]
pub struct S3Config {
    /// Name of the bucket.
    pub bucket: String,
    /// `host[:port]`, without a scheme.
    pub endpoint: String,
    /// Region. If empty, it comes from the endpoint, else the store is asked.
    pub region: String,
    /// Access key. If empty, credentials come from the environment, `~/.aws/credentials`, or a role.
    pub access_key: String,
    /// Secret key for `access_key`.
    pub secret_key: String,
    /// Session token of temporary keys.
    pub session_token: String,
    /// Whether the bucket name is in the host name (`true`) or in the path; `None` for what the endpoint needs.
    pub virtual_hosted: Option<bool>,
    /// Server-side encryption.
    pub encryption: Encryption,
    /// Whether uploads carry `Content-MD5`.
    pub content_md5: bool,
    /// URL at which a web identity is exchanged for credentials; empty for that of Amazon.
    pub sts_endpoint: String,
    /// Settings for HTTP requests.
    pub http: HttpConfig,
    pub(crate) environment: StoreEnvironment,
}

impl std::fmt::Debug for S3Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "S3 {}/{}", self.endpoint, self.bucket)
    }
}

/// Kind of server-side encryption.
#[derive(Clone, PartialEq)]
pub enum Encryption {
    /// As configured for the bucket.
    Bucket,
    /// With keys that the store manages.
    S3,
    /// Id of a key in the key management service.
    Kms(String),
    /// Path of a file with the customer's key.
    Customer(String),
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Raw {
    bucket: String,
    endpoint: String,
    region: String,
    disable_dualstack: Option<bool>,
    aws_sdk_auth: bool,
    access_key: String,
    secret_key: String,
    session_token: String,
    insecure: bool,
    signature_version2: bool,
    put_user_metadata: serde_json::Map<String, serde_json::Value>,
    http_config: RawHttp,
    trace: Option<serde_json::Value>,
    list_objects_version: String,
    bucket_lookup_type: String,
    send_content_md5: Option<bool>,
    disable_multipart: Option<bool>,
    part_size: Option<u64>,
    sse_config: RawEncryption,
    sts_endpoint: String,
    max_retries: Option<usize>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct RawEncryption {
    #[serde(rename = "type")]
    kind: String,
    kms_key_id: String,
    kms_encryption_context: serde_json::Map<String, serde_json::Value>,
    encryption_key: String,
}

pub(super) fn read(
    config: Option<serde_json::Value>,
    env: &dyn Fn(&str) -> Option<String>,
    ignored: &mut Vec<String>,
) -> Result<S3Config, ObjstoreError> {
    let raw: Raw = section("S3", config)?;
    let unsupported = |name: &str, fix| Err(invalid(&format!("{name} is not supported"), fix));
    if raw.signature_version2 {
        return unsupported("signature_version2", "use a store with signature version 4");
    } else if !raw.put_user_metadata.is_empty() {
        return unsupported("put_user_metadata", "leave it out");
    } else if raw.list_objects_version == "v1" {
        return unsupported("list_objects_version: v1", "use an object store that supports ListObjectsV2");
    } else if !raw.sse_config.kms_encryption_context.is_empty() {
        return unsupported("kms_encryption_context", "leave it out");
    } else if raw.endpoint.contains("://") {
        let fix = "write host or host:port, and `insecure: true` for plain HTTP";
        return Err(invalid("the endpoint has a scheme", fix));
    } else if raw.access_key.is_empty() != raw.secret_key.is_empty() {
        let fix = "give both, or neither to take them from the environment";
        return Err(invalid("one of access_key and secret_key is missing", fix));
    }
    record_ignored(
        ignored,
        &[
            ("disable_dualstack", raw.disable_dualstack.is_some()),
            ("trace", raw.trace.is_some()),
            ("disable_multipart", raw.disable_multipart.is_some()),
            ("part_size", raw.part_size.is_some()),
        ],
    );
    // As in the AWS SDK, credentials then come from the environment, whatever the file says.
    let keys = if raw.aws_sdk_auth { Default::default() } else { (raw.access_key, raw.secret_key) };
    Ok(S3Config {
        bucket: required("S3", "bucket", raw.bucket)?,
        endpoint: required("S3", "endpoint", raw.endpoint)?,
        region: raw.region,
        access_key: keys.0,
        secret_key: keys.1,
        session_token: raw.session_token,
        virtual_hosted: lookup(&raw.bucket_lookup_type)?,
        encryption: encryption(raw.sse_config)?,
        content_md5: raw.send_content_md5.unwrap_or(true),
        sts_endpoint: raw.sts_endpoint,
        environment: StoreEnvironment::read(env),
        http: http::read(raw.http_config, raw.insecure, raw.max_retries, ignored)?,
    })
}

fn invalid(cause: &str, fix: &str) -> ObjstoreError {
    config_error(" in the S3 section", cause, fix)
}

fn lookup(kind: &str) -> Result<Option<bool>, ObjstoreError> {
    match kind {
        "" | "auto" => Ok(None),
        "virtual-hosted" => Ok(Some(true)),
        "path" => Ok(Some(false)),
        _ => {
            Err(invalid(&format!("unknown bucket_lookup_type {kind:?}"), "use auto, virtual-hosted or path"))
        }
    }
}

fn encryption(raw: RawEncryption) -> Result<Encryption, ObjstoreError> {
    match raw.kind.as_str() {
        "" => Ok(Encryption::Bucket),
        "SSE-S3" => Ok(Encryption::S3),
        "SSE-KMS" => Ok(Encryption::Kms(required("SSE-KMS", "sse_config.kms_key_id", raw.kms_key_id)?)),
        "SSE-C" => {
            Ok(Encryption::Customer(required("SSE-C", "sse_config.encryption_key", raw.encryption_key)?))
        }
        other => Err(invalid(&format!("unknown sse_config type {other:?}"), "use SSE-S3, SSE-KMS or SSE-C")),
    }
}
