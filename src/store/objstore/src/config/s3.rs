//! Configuration of S3 and compatible stores.

use std::collections::BTreeMap;

use ::http::{HeaderMap, HeaderName, HeaderValue};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;

use crate::config::environment::StoreEnvironment;
use crate::config::http::RawHttp;
use crate::config::{HttpConfig, config_error, http, record_ignored, required, section};
use crate::error::ObjstoreError;

/// Starts of the names in `put_user_metadata` that are headers as they stand.
const HEADERS: [&str; 6] = [
    "x-amz-meta-",
    "x-amz-acl",
    "x-amz-grant-",
    "x-amz-storage-class",
    "x-amz-server-side-encryption",
    "x-amz-checksum-",
];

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
    /// Further headers of the requests that create an object.
    pub object_headers: HeaderMap,
    /// Whether requests have Signature Version 2 instead of 4.
    pub signature_v2: bool,
    /// Whether the store has only the first version of ListObjects.
    pub lists_v1: bool,
    /// Whether the profiles in `~/.aws/config` count.
    pub sdk_auth: bool,
    /// Whether each request is logged at the level `debug`.
    pub logs_requests: bool,
    /// Size of the parts of an upload; 0 for the default, `u64::MAX` without multipart uploads.
    pub part_bytes: u64,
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
    put_user_metadata: BTreeMap<String, String>,
    http_config: RawHttp,
    trace: Option<serde_json::Value>,
    list_objects_version: String,
    bucket_lookup_type: String,
    send_content_md5: Option<bool>,
    disable_multipart: bool,
    part_size: u64,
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
    kms_encryption_context: BTreeMap<String, String>,
    encryption_key: String,
}

pub(super) fn read(
    yaml: &str,
    env: &dyn Fn(&str) -> Option<String>,
    ignored: &mut Vec<String>,
) -> Result<S3Config, ObjstoreError> {
    let raw: Raw = section("S3", yaml)?;
    if !["", "v1", "v2"].contains(&&*raw.list_objects_version) {
        return Err(invalid("unknown list_objects_version", "use v1 or v2"));
    } else if raw.endpoint.contains("://") {
        let fix = "write host or host:port, and `insecure: true` for plain HTTP";
        return Err(invalid("the endpoint has a scheme", fix));
    } else if raw.access_key.is_empty() != raw.secret_key.is_empty() {
        let fix = "give both, or neither to take them from the environment";
        return Err(invalid("one of access_key and secret_key is missing", fix));
    }
    record_ignored(ignored, &[("disable_dualstack", raw.disable_dualstack == Some(false))]);
    let object_headers = object_headers(&raw)?;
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
        object_headers,
        signature_v2: raw.signature_version2,
        lists_v1: raw.list_objects_version == "v1",
        sdk_auth: raw.aws_sdk_auth,
        logs_requests: raw
            .trace
            .is_some_and(|trace| koios_config::yaml::flag(&trace["enable"]) == Some(true)),
        part_bytes: if raw.disable_multipart { u64::MAX } else { raw.part_size },
        sts_endpoint: raw.sts_endpoint,
        environment: StoreEnvironment::read(env),
        http: http::read(raw.http_config, raw.insecure, raw.max_retries, ignored)?,
    })
}

fn object_headers(raw: &Raw) -> Result<HeaderMap, ObjstoreError> {
    let context = &raw.sse_config.kms_encryption_context;
    let context = (raw.sse_config.kind == "SSE-KMS" && !context.is_empty()).then(|| {
        let json = serde_json::json!(context).to_string();
        ("x-amz-server-side-encryption-context".to_owned(), BASE64_STANDARD.encode(json))
    });
    let header = |(key, value): (String, String)| {
        let is_header = HEADERS.iter().any(|start| key.to_ascii_lowercase().starts_with(start));
        let name = HeaderName::try_from(if is_header { key.clone() } else { format!("x-amz-meta-{key}") });
        name.ok().zip(HeaderValue::from_str(value.trim()).ok()).ok_or_else(|| {
            let cause = format!("{key:?} in put_user_metadata cannot be sent as a header");
            invalid(&cause, "use letters, digits and dashes in the name, and one line as the value")
        })
    };
    raw.put_user_metadata.clone().into_iter().chain(context).map(header).collect()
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
