//! Gives a request the time to send its body.
//!
//! `response_header_timeout` begins when a request was sent, but the clients cannot tell when that is. So a large body gets the
//! time that a very slow line needs. The operating system ends a connection that makes no progress.

use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

use crate::store_client::whole_body;

/// Four parts at a time then need a line of 0.5 Mbit/s. Bytes in a second.
const RATE_MIN: usize = 16 << 10;
/// A smaller body fits into the buffers of a connection.
const LARGE_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct UploadTimeouts {
    pub usual: HttpClient,
    /// Has no limit on the wait for a response.
    pub uploads: HttpClient,
    pub answer_timeout: Duration,
}

#[async_trait]
impl HttpService for UploadTimeouts {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length();
        if bytes < LARGE_BYTES {
            return self.usual.execute(request).await;
        }
        let sent = async {
            let (head, body) = self.uploads.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, whole_body(body).await?.into()))
        };
        let limit = self.answer_timeout + Duration::from_secs((bytes / RATE_MIN) as u64);
        tokio::time::timeout(limit, sent).await.map_err(|e| HttpError::new(HttpErrorKind::Timeout, e))?
    }
}
