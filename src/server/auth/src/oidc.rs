//! Verifies JSON Web Tokens of an OpenID Connect provider (RFC 7519, RFC 8725).
//!
//! The signature must be made with a public key of the provider. `iss`, `aud` and `exp` are required.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use koios_config::OidcConfig;
use koios_model::Clock;
use serde_json::Value;

use crate::authenticator::Refusal;
use crate::jwks::{ProviderKeys, SigningKey};

/// Accepted difference between the clocks of provider and node, seconds.
const LEEWAY_S: f64 = 30.0;

pub(crate) struct Oidc {
    pub(crate) config: OidcConfig,
    pub(crate) keys: Arc<ProviderKeys>,
    clock: Arc<dyn Clock>,
}

impl Oidc {
    pub(crate) fn new(config: OidcConfig, clock: Arc<dyn Clock>) -> Self {
        Self { keys: Arc::new(ProviderKeys::new(config.clone(), clock.clone())), config, clock }
    }

    /// The claims of a valid token.
    pub(crate) async fn verify(&self, token: &str) -> Result<Value, Refusal> {
        let unknown = Refusal::Unauthenticated("the token is not known");
        let decode = |part: &str| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (signed, signature) = token.rsplit_once('.').ok_or(unknown)?;
        let (header, claims) =
            signed.split_once('.').and_then(|(h, c)| decode(h).zip(decode(c))).ok_or(unknown)?;
        // HMAC would take the public key as its secret.
        let name =
            header["alg"].as_str().filter(|name| !name.starts_with("HS") && header.get("crit").is_none());
        let algorithm: Algorithm = name.and_then(|name| name.parse().ok()).ok_or(unknown)?;
        let has_signed = |key: &SigningKey| {
            (key.algorithm.is_none() || key.algorithm.as_deref() == name)
                && jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.public, algorithm)
                    .unwrap_or(false)
        };
        let is_signed = self.keys.has_key(header["kid"].as_str(), has_signed).await?;
        let now = self.clock.now_ms() as f64 / 1000.0;
        let has_begun = claims.get("nbf").is_none_or(|nbf| nbf.as_f64().is_some_and(|t| t <= now + LEEWAY_S));
        let checks = [
            (is_signed, "the token is not signed by the identity provider"),
            (claims["iss"] == self.config.issuer, "the token is from another issuer"),
            (
                claim_values(&claims, "aud").contains(&self.config.audience),
                "the token is for another audience",
            ),
            (claims["exp"].as_f64().is_some_and(|t| t > now - LEEWAY_S), "the token has expired"),
            (has_begun, "the token is not valid yet"),
        ];
        checks
            .iter()
            .find(|(holds, _)| !holds)
            .map_or(Ok(claims), |(_, why)| Err(Refusal::Unauthenticated(why)))
    }
}

/// The values of a claim, which may be a list. Dots lead into objects, as in Keycloak's `realm_access.roles`.
pub(crate) fn claim_values(claims: &Value, name: &str) -> Vec<String> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };
    match claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, field| &object[field])) {
        Value::Array(all) => all.iter().filter_map(text).collect(),
        // RFC 8693, 4.2. Microsoft Entra calls it `scp`.
        Value::String(all) if ["scope", "scp"].contains(&name) => all.split(' ').map(str::to_owned).collect(),
        one => text(one).into_iter().collect(),
    }
}
