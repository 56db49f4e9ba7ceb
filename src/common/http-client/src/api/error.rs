//! The error of requests to the API of a provider, and of the logins before them.

use reqwest::StatusCode;

use crate::body::BodyError;
use crate::http_client::{HttpError, reason};

/// Why an API gave no usable response.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The client or its credentials cannot be used.
    #[error(transparent)]
    Client(#[from] HttpError),
    /// The request got no response. The error has no URL.
    #[error("{}", reason(.0))]
    Transport(#[source] reqwest::Error),
    /// The body of the response cannot be read.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The status is no success.
    #[error("server returned HTTP status {status}{advice}")]
    Status {
        /// Status of the response.
        status: StatusCode,
        /// The provider's name of the error and what to check, if known.
        advice: String,
    },
    /// A setting, a file or a response has the wrong content.
    #[error("{0}")]
    Invalid(String),
    /// Another error, with the request or server that it concerns.
    #[error("{place}: {source}")]
    At {
        /// The request or server.
        place: String,
        /// What failed there.
        source: Box<Self>,
    },
}

impl ApiError {
    /// Names the request or server in front of the message.
    #[must_use]
    pub fn context(self, place: &str) -> Self {
        Self::At { place: place.to_owned(), source: Box::new(self) }
    }
}

impl From<reqwest::Error> for ApiError {
    fn from(error: reqwest::Error) -> Self {
        Self::Transport(error.without_url())
    }
}

impl From<String> for ApiError {
    fn from(message: String) -> Self {
        Self::Invalid(message)
    }
}

impl From<&str> for ApiError {
    fn from(message: &str) -> Self {
        Self::Invalid(message.to_owned())
    }
}
