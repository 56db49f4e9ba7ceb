//! Who a client is and what it may do. Knows neither the HTTP server nor gRPC.
//!
//! `authenticator` makes a `Principal` of credentials, with `passwords`, `policy` and `oidc`. `routes` has the rule of
//! every route. `web_file` follows `--web.config.file`. Invariant: no message contains a credential.

mod authenticator;
pub mod file_value;
mod jwks;
mod oidc;
mod passwords;
mod policy;
mod principal;
mod rate_limit;
pub mod routes;
mod selectors;
#[cfg(test)]
mod tests;
pub mod web_file;

pub use authenticator::{Authenticator, Credentials, Refusal};
pub use policy::AccessPolicy;
pub use principal::{Principal, Right, Role, Roles};
pub use rate_limit::RateLimiter;
