//! The HTTP client of all object stores. It limits the connections, and takes responses that Thanos takes and
//! `object_store` would refuse. Bound: a listing, or a body without a length, is in memory up to `WHOLE_BYTES_MAX`.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, RANGE};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use tokio::sync::Semaphore;

use crate::bucket::WHOLE_BYTES_MAX;
use crate::config::HttpConfig;
use crate::{listing_filter, tls_client};

/// Stands for the marker of a folder at the end of a path, because no path of `object_store` ends with a slash.
pub(crate) const FOLDER_MARKER: &str = "koiosfoldermarker";

/// Creates the clients of one store, which share the limit.
#[derive(Debug)]
pub(crate) struct StoreConnector {
    http: HttpConfig,
    connections: Arc<Semaphore>,
}

impl StoreConnector {
    pub fn new(http: &HttpConfig) -> Self {
        let connections = Semaphore::new(http.connections_max.unwrap_or(Semaphore::MAX_PERMITS));
        Self { http: http.clone(), connections: connections.into() }
    }

    /// A client whose requests go through `inner`.
    pub fn around(&self, inner: HttpClient) -> HttpClient {
        HttpClient::new(StoreClient { inner, connections: self.connections.clone() })
    }
}

impl HttpConnector for StoreConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.around(tls_client::connect(&self.http, options)?))
    }
}

#[derive(Debug)]
struct StoreClient {
    inner: HttpClient,
    connections: Arc<Semaphore>,
}

pub(crate) fn is_listing(request: &HttpRequest) -> bool {
    request.uri().query().unwrap_or("").split('&').any(|pair| pair == "list-type=2" || pair == "comp=list")
}

pub(crate) async fn whole_body(body: HttpResponseBody) -> Result<Bytes, HttpError> {
    let read = Limited::new(body, WHOLE_BYTES_MAX as usize).collect().await;
    let failed = |e| HttpError::new_boxed(HttpErrorKind::Decode, e);
    Ok(read.map_err(|e| e.downcast::<HttpError>().map_or_else(failed, |e| *e))?.to_bytes())
}

#[async_trait]
impl HttpService for StoreClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::DELETE
            && let Some(Ok(folder)) = request.uri().to_string().strip_suffix(FOLDER_MARKER).map(str::parse)
        {
            *request.uri_mut() = folder;
        }
        let (method, is_listing, is_range) =
            (request.method().clone(), is_listing(&request), request.headers().contains_key(RANGE));
        let permit = self.connections.clone().acquire_owned().await;
        let (mut head, mut body) = self.inner.execute(request).await?.into_parts();
        match method {
            _ if !head.status.is_success() => {}
            _ if is_listing => {
                body = listing_filter::filter(String::from_utf8_lossy(&whole_body(body).await?).into_owned())
                    .into();
            }
            Method::PUT => {
                head.headers.entry(ETAG).or_insert(HeaderValue::from_static(""));
            }
            Method::GET => {
                if !head.headers.contains_key(CONTENT_LENGTH) {
                    let bytes = whole_body(body).await?;
                    head.headers.insert(CONTENT_LENGTH, bytes.len().into());
                    body = bytes.into();
                }
                if is_range && head.status == StatusCode::OK {
                    as_range(&mut head);
                }
            }
            _ => {}
        }
        let body = body.map_frame(move |frame| {
            let _held = &permit;
            frame
        });
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Status 200 stands for the range that the response names, or else for the whole object. `object_store` then checks that
/// this is the requested one.
fn as_range(head: &mut http::response::Parts) {
    let length: u64 =
        head.headers[CONTENT_LENGTH].to_str().ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    if let Ok(whole) = HeaderValue::try_from(format!("bytes 0-{}/{length}", length.saturating_sub(1))) {
        head.headers.entry(CONTENT_RANGE).or_insert(whole);
    }
    head.status = StatusCode::PARTIAL_CONTENT;
}
