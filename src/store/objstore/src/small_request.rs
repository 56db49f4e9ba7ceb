//! Single requests that `object_store` has no function for, such as the one for a region.
//!
//! Bounds: the caller's time limit, `TRIES` attempts, 1 MiB of response.

use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use object_store::client::{HttpClient, HttpRequest};

const BODY_BYTES_MAX: usize = 1 << 20;
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// Why a request failed.
pub(crate) type RequestError = Box<dyn std::error::Error + Send + Sync>;

/// Whether the same request may succeed later.
pub(crate) fn is_temporary(status: StatusCode) -> bool {
    status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED || matches!(status.as_u16(), 408 | 429)
}

/// Sends a request that may be repeated, and reads the response, whatever its status.
///
/// # Errors
/// When there is no complete response within `limit`.
pub(crate) async fn send(
    client: &HttpClient,
    request: HttpRequest,
    limit: Duration,
) -> Result<Response<String>, RequestError> {
    let tries = async {
        for attempt in 1..TRIES {
            if let Ok(response) = send_once(client, request.clone()).await
                && !is_temporary(response.status())
            {
                return Ok(response);
            }
            tokio::time::sleep(PAUSE * attempt).await;
        }
        send_once(client, request).await
    };
    tokio::time::timeout(limit, tries).await.map_err(|_| format!("it does not answer within {limit:?}"))?
}

async fn send_once(client: &HttpClient, request: HttpRequest) -> Result<Response<String>, RequestError> {
    let (head, body) = client.execute(request).await?.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
    Ok(Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()))
}
