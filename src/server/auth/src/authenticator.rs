//! Finds out who sent a request.
//!
//! Without an access policy, as in Prometheus: if there are users, every request needs a password, and whoever gets in
//! may do everything. With one, `Authorization` counts before a client certificate, and wrong credentials are refused
//! even where none are needed.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use koios_config::WebConfig;
use koios_model::Clock;
use koios_tls::Certificate;

use crate::passwords::Passwords;
use crate::policy::AccessPolicy;
use crate::principal::{Principal, Role};

/// What a client has sent to prove who it is.
#[derive(Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// Value of the header `Authorization`.
    pub authorization: Option<&'a [u8]>,
    /// The certificate of the connection, if the handshake has verified it.
    pub certificate: Option<&'a Certificate>,
}

/// Why a request is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Credentials are missing or wrong.
    Unauthenticated(&'static str),
    /// The client has none of these roles. Without any, no client may do this.
    Forbidden(&'static [Role]),
    /// Credentials cannot be checked now.
    Unavailable(&'static str),
}

impl Refusal {
    /// For a request without credentials.
    pub const NO_CREDENTIALS: Self =
        Self::Unauthenticated("send a password, a bearer token or a client certificate");
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unauthenticated(why) | Self::Unavailable(why) => f.write_str(why),
            Self::Forbidden([]) => f.write_str("no role allows this request"),
            Self::Forbidden(roles) => {
                let roles = Vec::from_iter(roles.iter().map(|role| role.as_str())).join(" or ");
                write!(f, "this request needs the role {roles}. Roles are given in koios.security.access")
            }
        }
    }
}

/// Finds the `Principal` that the credentials of a request belong to.
pub struct Authenticator {
    passwords: Passwords,
    clock: Arc<dyn Clock>,
}

impl Authenticator {
    /// With an empty cache of passwords.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { passwords: Passwords::new(), clock }
    }

    /// The sender of a request.
    ///
    /// # Errors
    /// Why the credentials do not count.
    pub async fn identify(
        &self,
        sent: Credentials<'_>,
        web: &WebConfig,
        policy: Option<&AccessPolicy>,
    ) -> Result<Principal, Refusal> {
        // A connection may outlast its certificate.
        if sent.certificate.is_some_and(|c| !c.is_valid_at(self.clock.now_ms() / 1000)) {
            return Err(Refusal::Unauthenticated("the client certificate has expired"));
        }
        let header = String::from_utf8_lossy(sent.authorization.unwrap_or_default());
        let (scheme, value) = header.split_once(' ').unwrap_or((&header, ""));
        let is = |name: &str| scheme.eq_ignore_ascii_case(name);
        match policy {
            None if web.users.is_empty() => {
                Ok(Principal::unrestricted(sent.certificate.map_or("", |c| &c.identities()[0])))
            }
            None if is("basic") => Ok(Principal::unrestricted(self.user(value, web).await?)),
            None => Err(Refusal::Unauthenticated("send a user and a password of the web configuration")),
            Some(policy) if is("basic") => Ok(policy.of_user(&self.user(value, web).await?)),
            Some(policy) if is("bearer") => policy.of_token(value.trim()).await,
            Some(policy) if header.is_empty() => {
                Ok(sent.certificate.map_or_else(|| policy.anonymous(), |c| policy.of_certificate(c)))
            }
            Some(_) => Err(Refusal::NO_CREDENTIALS),
        }
    }

    async fn user(&self, encoded: &str, web: &WebConfig) -> Result<String, Refusal> {
        let wrong = Refusal::Unauthenticated("the user or the password is wrong");
        let login = STANDARD.decode(encoded.trim()).map_err(|_| wrong)?;
        let colon = login.iter().position(|b| *b == b':').ok_or(wrong)?;
        let user = std::str::from_utf8(&login[..colon]).map_err(|_| wrong)?;
        if self.passwords.verify(&web.users, user, &login[colon + 1..]).await? {
            Ok(user.to_owned())
        } else {
            Err(wrong)
        }
    }
}
