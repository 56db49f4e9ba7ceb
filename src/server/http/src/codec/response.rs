//! JSON responses, errors and their HTTP status codes. Only this module maps error codes to HTTP status
//! codes.

use std::convert::Infallible;

use actix_web::http::StatusCode;
use actix_web::http::header::{self, ContentType};
use actix_web::web::Bytes;
use actix_web::{HttpResponse, HttpResponseBuilder, ResponseError};
use futures::{FutureExt, StreamExt, stream};
use koios_model::{ErrorCode, HasErrorCode};
use koios_query::{MissingRange, QueryError};

use super::json::{push_list, push_string};

/// Maximum number of warnings, and of infos, in a response.
pub const NOTES_MAX: usize = 10;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// Error code; determines `errorType` and the HTTP status.
    pub code: ErrorCode,
    /// Error message.
    pub message: String,
}

impl ApiError {
    /// An error of the request.
    pub fn bad_data(message: String) -> Self {
        Self { code: ErrorCode::BadData, message }
    }

    /// A temporary error. The client can retry.
    pub fn unavailable(message: String) -> Self {
        Self { code: ErrorCode::Unavailable, message }
    }

    /// An internal error.
    pub fn internal(message: &str) -> Self {
        Self { code: ErrorCode::Internal, message: message.to_owned() }
    }

    /// The error as a plain text response.
    pub fn plain(&self) -> HttpResponse {
        plain_text(self.status_code(), format!("{}\n", self.message))
    }
}

impl From<QueryError> for ApiError {
    fn from(e: QueryError) -> Self {
        let message = match &e {
            QueryError::Parse(p) => format!("invalid parameter \"query\": {p}"),
            other => other.to_string(),
        };
        Self { code: e.code(), message }
    }
}

/// HTTP status of an error code. Prometheus returns 500 for `unavailable`. In Koios this error is temporary,
/// and clients retry only after 503.
pub fn status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::BadData => StatusCode::BAD_REQUEST,
        ErrorCode::Execution => StatusCode::UNPROCESSABLE_ENTITY,
        ErrorCode::Canceled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        ErrorCode::Timeout | ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorCode::NotFound => StatusCode::NOT_FOUND,
        ErrorCode::NotAcceptable => StatusCode::NOT_ACCEPTABLE,
        ErrorCode::Denied => StatusCode::FORBIDDEN,
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        status(self.code)
    }

    fn error_response(&self) -> HttpResponse {
        let mut body = String::from("{\"status\":\"error\",\"errorType\":");
        push_string(&mut body, self.code.error_type());
        body.push_str(",\"error\":");
        push_string(&mut body, &self.message);
        body.push('}');
        HttpResponse::build(self.status_code()).content_type(ContentType::json()).body(body)
    }
}

/// Warnings and infos of a response.
#[derive(Debug, Default)]
pub struct ResponseNotes {
    /// Field `warnings`.
    pub warnings: Vec<String>,
    /// Field `infos`.
    pub infos: Vec<String>,
}

impl ResponseNotes {
    /// Only these warnings.
    pub fn of(warnings: Vec<String>) -> Self {
        Self { warnings, infos: Vec::new() }
    }

    /// Adds a warning for each time range that may be incomplete.
    pub fn with_missing_ranges(mut self, gaps: &[MissingRange]) -> Self {
        self.warnings.extend(gaps.iter().map(MissingRange::to_warning));
        self
    }

    /// Adds the warning that the result was truncated.
    pub fn with_truncation(mut self) -> Self {
        self.warnings.push("results truncated due to limit".to_owned());
        self
    }
}

/// Creates the response `{"status":"success","data":…}` with warnings and infos.
pub fn success(data: &str, notes: ResponseNotes) -> HttpResponse {
    json_response(success_body(data, notes))
}

/// `success` for data that may take long to make, write or free. All that is done away from the HTTP threads.
pub(crate) async fn large_success<T: serde::Serialize>(
    data: impl FnOnce() -> T + Send + 'static,
    warnings: Vec<String>,
) -> Result<HttpResponse, ApiError> {
    let body =
        move || serde_json::to_string(&data()).map(|data| success_body(&data, ResponseNotes::of(warnings)));
    crate::tenants::compute(body).await?.map(json_response).map_err(|e| ApiError::internal(&e.to_string()))
}

/// The body of `success`, for large data that is copied on another thread.
pub fn success_body(data: &str, notes: ResponseNotes) -> String {
    let mut body = String::with_capacity(data.len() + 64);
    body.push_str("{\"status\":\"success\",\"data\":");
    body.push_str(data);
    push_end(&mut body, notes);
    body
}

/// A response with status 200 and this JSON text.
pub fn json_response(body: String) -> HttpResponse {
    HttpResponse::Ok().content_type(ContentType::json()).body(body)
}

/// Sends a JSON text of one piece at once, and a longer one as the client reads it.
pub(crate) fn streamed(pieces: impl Iterator<Item = Vec<u8>> + 'static) -> HttpResponse {
    let (mut pieces, mut response) = (pieces.peekable(), HttpResponse::Ok());
    let first = pieces.next().unwrap_or_default();
    response.content_type(ContentType::json());
    if pieces.peek().is_none() {
        return response.body(first);
    }
    // Otherwise a client that reads quickly keeps the worker from its other connections.
    let rest = stream::iter(pieces).then(|piece| tokio::task::yield_now().map(|()| piece));
    response.streaming(stream::iter([first]).chain(rest).map(|piece| Ok::<_, Infallible>(Bytes::from(piece))))
}

/// A response with a text for people.
pub fn plain_text(status: StatusCode, text: impl Into<String>) -> HttpResponse {
    HttpResponse::build(status).content_type(ContentType::plaintext()).body(text.into())
}

/// Begins a response of server-sent events.
pub fn event_stream() -> HttpResponseBuilder {
    let mut response = HttpResponse::Ok();
    response
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        // Compression and buffering would delay the events.
        .insert_header((header::CONTENT_ENCODING, "identity"))
        .insert_header(("X-Accel-Buffering", "no"));
    response
}

/// Writes the end of a successful response after `data`.
pub fn push_end(body: &mut String, notes: ResponseNotes) {
    push_notes(body, "warnings", "warning", notes.warnings);
    push_notes(body, "infos", "info", notes.infos);
    body.push('}');
}

fn push_notes(body: &mut String, key: &str, one: &str, mut notes: Vec<String>) {
    if notes.is_empty() {
        return;
    }
    if notes.len() > NOTES_MAX {
        let omitted = notes.len() - NOTES_MAX;
        notes.truncate(NOTES_MAX);
        notes.push(format!("{omitted} more {one} annotations omitted"));
    }
    body.push_str(&format!(",\"{key}\":"));
    push_list(body, notes.iter().map(String::as_str), push_string);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_capped_and_absent_when_empty() {
        let mut body = String::new();
        push_notes(&mut body, "warnings", "warning", Vec::new());
        assert_eq!(body, "");
        push_notes(&mut body, "infos", "info", (0..13).map(|i| i.to_string()).collect());
        assert!(body.ends_with(",\"9\",\"3 more info annotations omitted\"]"), "{body}");
    }

    #[test]
    fn statuses() {
        for (code, want) in [
            (ErrorCode::BadData, 400),
            (ErrorCode::Execution, 422),
            (ErrorCode::Canceled, 499),
            (ErrorCode::Timeout, 503),
            (ErrorCode::Internal, 500),
        ] {
            assert_eq!(status(code).as_u16(), want);
        }
    }
}
