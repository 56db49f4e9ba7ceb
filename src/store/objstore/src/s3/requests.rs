//! Completes and signs the requests of `object_store`'s S3 client, by the keys of Thanos that it lacks.
//!
//! Reports at once that a store has no conditional writes; the client would take status 501 for a passing fault and retry.

use std::error::Error;

use async_trait::async_trait;
use http::header::IF_NONE_MATCH;
use http::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use super::listing;
use super::signature::RequestSigner;
use crate::listing_filter::element_text;
use crate::store_client::{StoreConnector, is_listing, whole_body};

#[derive(Debug, thiserror::Error)]
#[error("the store does not implement conditional writes")]
struct NoConditions;

/// Whether a write failed because the store does not implement its condition.
pub(crate) fn is_condition_refused(e: &object_store::Error) -> bool {
    // A directory needs a hard link for that. File systems without them answer EOPNOTSUPP, ENOSYS or EPERM.
    let lacks_links = |e: &(dyn std::error::Error + 'static)| {
        matches!(e.downcast_ref::<std::io::Error>().and_then(std::io::Error::raw_os_error), Some(95 | 38 | 1))
    };
    std::iter::successors(e.source(), |e| (*e).source()).any(|e| e.is::<NoConditions>() || lacks_links(e))
}

/// Creates the clients for one bucket.
#[derive(Debug)]
pub(super) struct S3Connector {
    pub outer: StoreConnector,
    pub signer: RequestSigner,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = crate::tls_client::connect(&self.signer.config.http, options)?;
        Ok(self.outer.around(HttpClient::new(S3Requests { signer: self.signer.clone(), inner })))
    }
}

#[derive(Debug)]
struct S3Requests {
    signer: RequestSigner,
    inner: HttpClient,
}

#[async_trait]
impl HttpService for S3Requests {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (config, failed) = (&self.signer.config, |e| HttpError::new_boxed(HttpErrorKind::Unknown, e));
        let (method, is_listing) = (request.method().clone(), is_listing(&request));
        let is_conditional = method == Method::PUT && request.headers().contains_key(IF_NONE_MATCH);
        if matches!(
            (&method, request.uri().query()),
            (&Method::PUT, None) | (&Method::POST, Some("uploads="))
        ) {
            request.headers_mut().extend(config.object_headers.clone());
        } else if is_listing && config.lists_v1 {
            *request.uri_mut() = listing::as_v1(request.uri()).map_err(failed)?;
        }
        self.signer.sign(&mut request).await.map_err(failed)?;
        let url = request.uri().clone();
        let response = self.inner.execute(request).await;
        if config.logs_requests {
            let outcome = response.as_ref().map_or_else(ToString::to_string, |r| r.status().to_string());
            tracing::debug!(%method, %url, outcome, "request to the bucket");
        }
        let (mut head, mut body) = response?.into_parts();
        let text =
            async |body| whole_body(body).await.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if is_listing && head.status.is_success() {
            body = listing::with_token(&text(body).await?, config.lists_v1).map_err(failed)?.into();
        } else if is_conditional && !head.status.is_success() {
            let error = text(body).await?;
            if refuses_condition(head.status, &error) {
                return Err(HttpError::new(HttpErrorKind::Unknown, NoConditions));
            }
            body = error.into();
        }
        // `object_store` refuses an object whose metadata is not ASCII.
        for value in head.headers.values_mut().filter(|value| value.to_str().is_err()) {
            *value = http::HeaderValue::from_static("");
        }
        Ok(HttpResponse::from_parts(head, body))
    }
}

fn refuses_condition(status: StatusCode, error: &str) -> bool {
    status == StatusCode::NOT_IMPLEMENTED
        || element_text(error, "Code") == Some("NotImplemented")
        || status == StatusCode::BAD_REQUEST && error.to_ascii_lowercase().contains(IF_NONE_MATCH.as_str())
}
