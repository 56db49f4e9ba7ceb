//! Other servers that a node asks over HTTP.
//!
//! `read_request` sends one request of remote read, for a sidecar and for `remote_reads`, which makes the entries of
//! `remote_read:` sources of queries. Responses are checked, not trusted, and all have a limit.

mod hang_detector;
pub mod read_request;
pub mod remote_reads;

pub use hang_detector::HangDetector;

/// A URL without user, password and parameters, which may all be secrets.
pub fn shown_url(url: &str) -> String {
    let shown = |url: url::Url| format!("{}{}", url.origin().ascii_serialization(), url.path());
    url::Url::parse(url).map_or_else(|_| "with an invalid URL".to_owned(), shown)
}
