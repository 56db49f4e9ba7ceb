//! From selected samples to answered requests: their bytes (`encode`), shards and retries (`delivery`), and HTTP (`http`).

mod delivery;
mod encode;
mod http;
mod outcome;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

pub(crate) use delivery::Delivery;
pub(crate) use encode::encode_labels;
pub use http::HttpReceiver;

/// What a receiver has answered.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// HTTP status.
    pub status: u16,
    /// The beginning of the body.
    pub text: String,
    /// From the header `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Numbers of floats, histograms and exemplars that it has stored, if it says so.
    pub written: Option<[u64; 3]>,
}

/// Why there is no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PostError {
    /// A certificate, a secret or a token for the request cannot be had.
    #[error("{0}")]
    Login(String),
    /// The receiver cannot be reached, or does not answer in time.
    #[error("{0}")]
    Transport(String),
}

/// The server that a queue sends to.
#[async_trait]
pub trait Receiver: Send + Sync {
    /// Sends a compressed request. `attempt` counts from 0.
    async fn post(&self, body: Bytes, attempt: u32) -> Result<Response, PostError>;

    /// Waits before the next attempt.
    async fn wait(&self, pause: Duration) {
        tokio::time::sleep(pause).await;
    }
}
