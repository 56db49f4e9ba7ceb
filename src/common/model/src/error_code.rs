//! The error codes of Koios. There are no others.
//!
//! Every typed error has one of these codes. HTTP and gRPC each map them to a status in one place, so the same
//! error always gets the same status. The names follow Prometheus' `errorType` where it has one (reference:
//! Prometheus HTTP API, "Format overview").

/// Kind of an error as a client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// The request itself is invalid; repeating it cannot help.
    BadData,
    /// Evaluating a valid request failed.
    Execution,
    /// The client disconnected or an operator cancelled the request.
    Canceled,
    /// The deadline has passed.
    Timeout,
    /// A bug or another fault inside Koios.
    Internal,
    /// The requested item does not exist.
    NotFound,
    /// The client accepts none of the available response formats.
    NotAcceptable,
    /// Not possible now, but maybe later or on another node: overload, not ready, incomplete data.
    Unavailable,
    /// The client has no permission.
    Denied,
}

impl ErrorCode {
    /// The text for the `errorType` field of Prometheus' API.
    pub fn error_type(self) -> &'static str {
        match self {
            ErrorCode::BadData => "bad_data",
            ErrorCode::Execution => "execution",
            ErrorCode::Canceled => "canceled",
            ErrorCode::Timeout => "timeout",
            ErrorCode::Internal => "internal",
            ErrorCode::NotFound => "not_found",
            ErrorCode::NotAcceptable => "not_acceptable",
            ErrorCode::Unavailable => "unavailable",
            ErrorCode::Denied => "forbidden",
        }
    }
}

/// An error with an `ErrorCode`.
pub trait HasErrorCode: std::error::Error {
    /// The code this error maps to.
    fn code(&self) -> ErrorCode;
}
