//! Outgoing HTTP: the client for `http_config`, and the logins of OAuth 2.0, AWS, Azure and Google.
//!
//! `http_client` creates requests and `body` reads responses within limits. `api` adds pages, retries and error messages
//! for the API of a provider, whose responses `document` reads. `aws` and `tokens` get credentials.
//!
//! Has no tasks. Invariant: no error message contains a secret.

pub mod api;
pub mod aws;
pub mod azure;
pub mod body;
pub mod contact;
pub mod credentials;
pub mod document;
pub mod google;
mod google_login;
mod host_lookup;
pub mod http_client;
pub mod loopback_relay;
pub mod oauth2;
mod server_name;
pub mod tokens;
mod transport_error;

pub use api::ApiError;
pub use http_client::{HttpClient, HttpError};

type Result<T, E = ApiError> = std::result::Result<T, E>;
