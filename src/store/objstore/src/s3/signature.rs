//! Signs requests with Signature Version 4 or 2, or not at all for a store without logins.

use std::collections::BTreeMap;

use aws_lc_rs::{digest, hmac};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{AUTHORIZATION, DATE};
use http_body_util::BodyExt;
use koios_model::SystemClock;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequest;

use super::location;
use crate::config::S3Config;
use crate::small_request::RequestError;

/// The parameters of Koios' requests that version 2 signs.
const SUBRESOURCES: [&str; 4] = ["location", "partNumber", "uploadId", "uploads"];

/// What signs the requests for one bucket.
#[derive(Clone, Debug)]
pub(super) struct RequestSigner {
    pub config: S3Config,
    /// `None` leaves requests unsigned.
    pub credentials: Option<AwsCredentialProvider>,
    pub region: String,
}

impl RequestSigner {
    /// Adds the signature, and before that `Content-MD5`, without which a bucket with object lock refuses uploads.
    pub async fn sign(&self, request: &mut HttpRequest) -> Result<(), RequestError> {
        let mut sha256 = None;
        if request.method() == http::Method::PUT {
            let parts: Vec<Bytes> = request.body().clone().into_data_stream().try_collect().await?;
            let wants_md5 = self.config.content_md5;
            let (hash, md5) = tokio::task::spawn_blocking(move || {
                let mut hash = digest::Context::new(&digest::SHA256);
                parts.iter().for_each(|part| hash.update(part));
                (
                    hash.finish(),
                    wants_md5.then(|| parts.iter().fold(Md5::new(), Md5::chain_update).finalize()),
                )
            })
            .await?;
            sha256 = Some(hash);
            if let Some(md5) = md5 {
                request.headers_mut().insert("content-md5", BASE64_STANDARD.encode(md5).parse()?);
            }
        }
        let Some(credentials) = &self.credentials else { return Ok(()) };
        let keys = credentials.get_credential().await?;
        if !self.config.signature_v2 {
            let sha256 = sha256.as_ref().map(AsRef::as_ref);
            return Ok(AwsAuthorizer::new(&keys, "s3", &self.region).try_authorize(request, sha256)?);
        }
        let now = chrono::DateTime::from_timestamp_millis(SystemClock::shared().now_ms()).unwrap_or_default();
        request.headers_mut().insert(DATE, now.format("%a, %d %b %Y %T GMT").to_string().parse()?);
        if let Some(token) = &keys.token {
            request.headers_mut().insert("x-amz-security-token", token.parse()?);
        }
        let in_host = location::endpoint(&self.config, &self.region).1.then_some(&*self.config.bucket);
        let signature = signature_v2(request, in_host, &keys.secret_key);
        request.headers_mut().insert(AUTHORIZATION, format!("AWS {}:{signature}", keys.key_id).parse()?);
        Ok(())
    }
}

fn signature_v2(request: &HttpRequest, bucket_in_host: Option<&str>, secret: &str) -> String {
    let headers = request
        .headers()
        .iter()
        .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())));
    let (headers, mut text) = (BTreeMap::from_iter(headers), format!("{}\n", request.method()));
    for name in ["content-md5", "content-type", "date"] {
        text.extend([headers.get(name).map_or("", |value| value), "\n"]);
    }
    for (name, value) in headers.iter().filter(|(name, _)| name.starts_with("x-amz-")) {
        text.extend([*name, ":", value, "\n"]);
    }
    text.extend(bucket_in_host.into_iter().flat_map(|bucket| ["/", bucket]).chain([request.uri().path()]));
    let query = url::form_urlencoded::parse(request.uri().query().unwrap_or("").as_bytes());
    let signed = BTreeMap::from_iter(query.filter(|(name, _)| SUBRESOURCES.contains(&&**name)));
    for (at, (name, value)) in signed.iter().enumerate() {
        text.extend([if at == 0 { "?" } else { "&" }, name, if value.is_empty() { "" } else { "=" }, value]);
    }
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    BASE64_STANDARD.encode(hmac::sign(&key, text.as_bytes()))
}
