//! Changes to the writes of `object_store`'s S3 client.
//!
//! Adds `Content-MD5`, without which a bucket with object lock refuses objects and parts. Reports at once that a store
//! has no conditional writes; the client would take status 501 for a passing fault and retry.

use std::error::Error;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{AUTHORIZATION, IF_NONE_MATCH};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use crate::listing_filter::{FilteringConnector, element_text};
use crate::small_request::RequestError;

#[derive(Debug, thiserror::Error)]
#[error("the store does not implement conditional writes")]
struct NoConditions;

/// Whether a write failed because the store does not implement its condition.
pub(crate) fn is_condition_refused(e: &object_store::Error) -> bool {
    std::iter::successors(e.source(), |e| (*e).source()).any(|e| e.is::<NoConditions>())
}

/// Creates the clients for one bucket.
#[derive(Clone, Debug)]
pub(super) struct S3Connector {
    pub http: crate::config::HttpConfig,
    pub credentials: AwsCredentialProvider,
    pub region: String,
    pub content_md5: bool,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = FilteringConnector(self.http.clone()).connect(options)?;
        Ok(HttpClient::new(S3Requests { settings: self.clone(), inner }))
    }
}

#[derive(Debug)]
struct S3Requests {
    settings: S3Connector,
    inner: HttpClient,
}

impl S3Requests {
    /// Adds the header and signs again, because the signature must cover it.
    async fn add_md5(&self, request: &mut HttpRequest) -> Result<(), RequestError> {
        let parts: Vec<Bytes> = request.body().clone().into_data_stream().try_collect().await?;
        let digest = move || parts.iter().fold(Md5::new(), Md5::chain_update).finalize();
        let md5 = BASE64_STANDARD.encode(tokio::task::spawn_blocking(digest).await?);
        let keys = self.settings.credentials.get_credential().await?;
        let headers = request.headers_mut();
        headers.insert("content-md5", md5.parse()?);
        headers.remove(AUTHORIZATION);
        headers.remove("x-amz-security-token");
        let hex = headers.get("x-amz-content-sha256").ok_or("the request is not signed")?.to_str()?;
        let sha256 = (0..hex.len() / 2).map(|i| u8::from_str_radix(&hex[2 * i..2 * i + 2], 16));
        let sha256 = sha256.collect::<Result<Vec<u8>, _>>()?;
        Ok(AwsAuthorizer::new(&keys, "s3", &self.settings.region).try_authorize(request, Some(&sha256))?)
    }
}

#[async_trait]
impl HttpService for S3Requests {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_upload =
            request.method() == Method::PUT && !request.headers().contains_key("x-amz-copy-source");
        let is_conditional = is_upload && request.headers().contains_key(IF_NONE_MATCH);
        if is_upload && self.settings.content_md5 {
            self.add_md5(&mut request).await.map_err(|e| HttpError::new_boxed(HttpErrorKind::Request, e))?;
        }
        let response = self.inner.execute(request).await?;
        if !is_conditional || response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        // Some stores send this code with status 400.
        let has_code = element_text(&String::from_utf8_lossy(&body), "Code") == Some("NotImplemented");
        if head.status == StatusCode::NOT_IMPLEMENTED || has_code {
            return Err(HttpError::new(HttpErrorKind::Unknown, NoConditions));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
