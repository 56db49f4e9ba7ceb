//! Responses to remote write requests: for each result, the status that makes each sender do the right thing, and a
//! message.
//!
//! Owns this mapping. Prometheus drops a batch after any 4xx and retries after a 5xx, respecting `Retry-After`. By
//! default it also drops after a 429, so overload is 503. vmagent takes 400 as "use another protocol" and retries for
//! ever after other 4xx except 409, so data errors are 409 for vmagent. A version 2 sender treats a success without the
//! three written headers as a complete failure, so responses to version 2 always have them, and those to version 1
//! never.

use std::time::Duration;

use crate::decompress::DecompressError;
use crate::negotiate::{WriteFormat, WriteProtocol};
use crate::write_backend::PushError;

/// How long a sender should wait when its request could not be read.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Number of stored items of a version 2 request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenCounts {
    /// Float samples, including repeated ones.
    pub samples: u64,
    /// Native histograms.
    pub histograms: u64,
    /// For the header `X-Prometheus-Remote-Write-Exemplars-Written`.
    pub exemplars: u64,
}

/// Names of the headers of `WrittenCounts`, in its order.
pub const STORED_HEADERS: [&str; 3] = [
    "X-Prometheus-Remote-Write-Samples-Written",
    "X-Prometheus-Remote-Write-Histograms-Written",
    "X-Prometheus-Remote-Write-Exemplars-Written",
];

/// The response to a remote write request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteResponse {
    /// HTTP status.
    pub status: u16,
    /// Plain text; empty for a 204.
    pub body: String,
    /// Value of `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Values of the version 2 headers; `None` for version 1.
    pub stored: Option<WrittenCounts>,
}

impl WriteResponse {
    pub(crate) fn unsupported(body: String) -> Self {
        Self { status: 415, body, ..Self::default() }
    }

    fn of(head: &WriteFormat, status: u16, body: String) -> Self {
        let status = if matches!(status, 400 | 413) && head.vmagent { 409 } else { status };
        let stored = (head.message == WriteProtocol::V2).then(WrittenCounts::default);
        Self { status, body, retry_after: None, stored }
    }

    /// The whole request is invalid; nothing is stored.
    pub(crate) fn bad_request(head: &WriteFormat, why: String) -> Self {
        Self::of(head, 400, why)
    }

    /// The sender should retry the whole request.
    fn retry_later(head: &WriteFormat, status: u16, why: String, after: Duration) -> Self {
        Self { retry_after: Some(after), ..Self::of(head, status, why) }
    }

    /// The body did not arrive whole.
    pub(crate) fn body_failed(head: &WriteFormat, why: &str) -> Self {
        Self::retry_later(head, 503, format!("the body ended early: {why}"), RETRY_AFTER)
    }

    /// There is no memory for the request at the moment.
    pub(crate) fn overloaded(head: &WriteFormat, max: u64) -> Self {
        let why = format!(
            "too many remote write requests in progress (maximum {max} bytes), or the node has too little memory left \
             (koios.node.reserved_memory). Retry later"
        );
        Self::retry_later(head, 503, why, RETRY_AFTER)
    }

    /// The request was processed; `refused` is empty when everything is stored.
    pub(crate) fn from_outcome(head: &WriteFormat, stored: WrittenCounts, refused: String) -> Self {
        let status = if refused.is_empty() { 204 } else { 400 };
        let answer = Self::of(head, status, refused);
        Self { stored: answer.stored.map(|_| stored), ..answer }
    }

    /// Value of the `Retry-After` header: whole seconds, at least one.
    pub fn retry_after_seconds(&self) -> Option<u64> {
        self.retry_after.map(|d| d.as_secs() + u64::from(d.subsec_nanos() > 0)).map(|s| s.max(1))
    }

    pub(crate) fn from_decompress_error(head: &WriteFormat, e: DecompressError) -> Self {
        match e {
            DecompressError::NoRoom(max) => Self::overloaded(head, max),
            other => Self::bad_request(head, other.to_string()),
        }
    }

    pub(crate) fn from_push_error(head: &WriteFormat, e: PushError) -> Self {
        match e {
            PushError::Unavailable { why, retry_after } => Self::retry_later(head, 503, why, retry_after),
            PushError::RateLimited { why, retry_after } => Self::retry_later(head, 429, why, retry_after),
            PushError::Refused(why) => Self::bad_request(head, why),
            PushError::TooLarge(why) => Self::of(head, 413, why),
            PushError::Internal(why) => Self::of(head, 500, why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::negotiate::ContentEncoding;

    const V1: WriteFormat =
        WriteFormat { message: WriteProtocol::V1, encoding: ContentEncoding::Snappy, vmagent: false };
    const V2: WriteFormat = WriteFormat { message: WriteProtocol::V2, ..V1 };
    const VM: WriteFormat = WriteFormat { encoding: ContentEncoding::Zstd, vmagent: true, ..V1 };

    #[test]
    fn statuses_by_sender() {
        let wait = Duration::from_millis(1500);
        let unavailable = PushError::Unavailable { why: "no quorum".to_owned(), retry_after: wait };
        let a = WriteResponse::from_push_error(&V2, unavailable.clone());
        assert_eq!(
            (a.status, a.retry_after_seconds(), a.stored),
            (503, Some(2), Some(WrittenCounts::default()))
        );
        assert_eq!(WriteResponse::from_push_error(&VM, unavailable).status, 503);
        let limited = PushError::RateLimited { why: String::new(), retry_after: Duration::ZERO };
        let a = WriteResponse::from_push_error(&V1, limited);
        assert_eq!((a.status, a.retry_after_seconds(), a.stored), (429, Some(1), None));
        let refused = |format| WriteResponse::from_push_error(format, PushError::Refused("no".to_owned()));
        assert_eq!((refused(&V1).status, refused(&VM).status), (400, 409));
        assert_eq!(WriteResponse::from_push_error(&VM, PushError::Internal(String::new())).status, 500);
        assert_eq!(WriteResponse::overloaded(&V1, 1).retry_after_seconds(), Some(1));
    }

    #[test]
    fn only_version_2_says_what_is_stored() {
        let stored = WrittenCounts { samples: 1, histograms: 2, exemplars: 3 };
        let ok = |head| WriteResponse::from_outcome(head, stored, String::new());
        assert_eq!((ok(&V1).status, ok(&V1).stored), (204, None));
        assert_eq!((ok(&V2).status, ok(&V2).stored), (204, Some(stored)));
        let partly = WriteResponse::from_outcome(&V2, stored, "1 refused".to_owned());
        assert_eq!((partly.status, partly.stored), (400, Some(stored)));
    }
}
