//! Requests OAuth 2.0 tokens, with client credentials (RFC 6749, 4.4) or with a signed JWT (RFC 7523).
//!
//! The caller keeps the token. Invariant: no message contains a secret, a token or the body of a response.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::rand::{self, SystemRandom};
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use koios_config::{JwtGrant, OAuth2};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use url::form_urlencoded;

use crate::body::read_body;
use crate::http_client::{HttpError, read_secret, reason};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response, bytes.
const RESPONSE_MAX: u64 = 1 << 20;
/// Lifetime of a JWT, as in Prometheus.
const JWT_LIFETIME_S: i64 = 1800;
/// Lifetime of a token for which the server states none.
const TOKEN_LIFETIME_S: u64 = 60;

/// Returns the value of `Authorization`, and for how many seconds it is valid.
///
/// # Errors
/// The credentials cannot be read, or the server gives no token.
pub async fn fetch_token(client: &Client, oauth: &OAuth2, now_ms: i64) -> Result<(String, u64), HttpError> {
    let fail = |why: String| HttpError::Token { url: oauth.token_url.to_string(), why };
    let sent = if let Some(jwt) = &oauth.jwt {
        let assertion = assertion(oauth, jwt, now_ms / 1000)?;
        request(client, oauth, &[("grant_type", JwtGrant::TYPE), ("assertion", &assertion)]).send().await
    } else {
        let secret = oauth.client_secret.as_ref().map(|s| read_secret(s, "client secret")).transpose()?;
        let (id, secret) = (oauth.client_id.as_str(), secret.unwrap_or_default());
        let grant = ("grant_type", "client_credentials");
        // Every server must accept HTTP Basic, with both parts encoded (RFC 6749, 2.3.1). Some accept only the form.
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        match request(client, oauth, &[grant]).basic_auth(encoded(id), Some(encoded(&secret))).send().await {
            Ok(refused) if !refused.status().is_success() => {
                request(client, oauth, &[grant, ("client_id", id), ("client_secret", &secret)]).send().await
            }
            sent => sent,
        }
    };
    let response = sent.map_err(|e| fail(reason(&e)))?;
    if !response.status().is_success() {
        return Err(fail(format!("server returned HTTP status {}", response.status())));
    }
    let body = read_body(response, RESPONSE_MAX).await.map_err(|e| fail(e.to_string()))?;
    read_token(&body).ok_or_else(|| fail("no access_token in the answer".into()))
}

fn request(client: &Client, oauth: &OAuth2, fields: &[(&str, &str)]) -> RequestBuilder {
    let scope = oauth.scopes.join(" ");
    let mut form: BTreeMap<&str, &str> = fields.iter().copied().collect();
    if !scope.is_empty() {
        form.insert("scope", &scope);
    }
    // Users replace `grant_type` in this way, for example with `password`.
    form.extend(oauth.endpoint_params.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    client
        .post(oauth.token_url.reveal())
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .timeout(TIMEOUT)
        .body(form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish())
}

/// The value of `Authorization` and its lifetime in seconds, from the answer of a token endpoint.
/// Some servers answer with a form instead of JSON, or write the lifetime as text.
pub fn read_token(body: &[u8]) -> Option<(String, u64)> {
    let answer: Value =
        serde_json::from_slice(body).unwrap_or_else(|_| form_urlencoded::parse(body).collect());
    let text = |name: &str| answer[name].as_str().filter(|text| !text.is_empty());
    let kind = text("token_type").filter(|kind| !kind.eq_ignore_ascii_case("bearer")).unwrap_or("Bearer");
    let seconds = answer["expires_in"].as_u64().or_else(|| text("expires_in")?.parse().ok());
    Some((
        format!("{kind} {}", text("access_token")?),
        seconds.filter(|s| *s > 0).unwrap_or(TOKEN_LIFETIME_S),
    ))
}

fn bad_key(why: &str) -> HttpError {
    HttpError::Tls { what: "client_certificate_key", why: why.to_owned() }
}

/// Reads the key that signs a JWT.
pub(crate) fn signing_key(jwt: &JwtGrant) -> Result<RsaKeyPair, HttpError> {
    let source = jwt.key.as_ref().ok_or_else(|| bad_key("this grant_type needs it, but it is not set"))?;
    rsa_key(&read_secret(source, "client certificate key")?)
        .ok_or_else(|| bad_key("it must be an RSA key of at least 2048 bits, as PEM without a password"))
}

/// Reads an RSA key of at least 2048 bits from PEM without a password.
pub fn rsa_key(pem: &str) -> Option<RsaKeyPair> {
    match PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? {
        PrivateKeyDer::Pkcs1(der) => RsaKeyPair::from_der(der.secret_pkcs1_der()).ok(),
        PrivateKeyDer::Pkcs8(der) => RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok(),
        _ => None,
    }
}

fn assertion(oauth: &OAuth2, jwt: &JwtGrant, now_s: i64) -> Result<String, HttpError> {
    let key = signing_key(jwt)?;
    let mut header = json!({ "alg": jwt.algorithm, "typ": "JWT" });
    if let Some(id) = &jwt.key_id {
        header["kid"] = id.as_str().into();
    }
    let mut unique = [0; 16];
    rand::fill(&mut unique).map_err(|_| bad_key("the system has no random numbers"))?;
    let mut claims = json!({
        "iss": jwt.issuer.as_ref().unwrap_or(&oauth.client_id),
        "sub": oauth.client_id,
        "aud": jwt.audience.as_deref().unwrap_or(oauth.token_url.reveal()),
        "jti": BASE64.encode(unique),
        "iat": now_s,
        "exp": now_s + JWT_LIFETIME_S,
    });
    if !oauth.scopes.is_empty() {
        claims["scope"] = oauth.scopes.join(" ").into();
    }
    jwt.claims.iter().for_each(|(name, value)| claims[name] = value.clone());
    let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    let padding = match jwt.algorithm {
        "RS384" => &RSA_PKCS1_SHA384,
        "RS512" => &RSA_PKCS1_SHA512,
        _ => &RSA_PKCS1_SHA256,
    };
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(padding, &SystemRandom::new(), signed.as_bytes(), &mut signature)
        .map_err(|_| bad_key("signing failed"))?;
    Ok(format!("{signed}.{}", BASE64.encode(signature)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_read_as_servers_write_them() {
        for (body, want) in [
            (r#"{"access_token":"t","token_type":"bearer","expires_in":300}"#, Some(("Bearer t", 300))),
            (r#"{"access_token":"t","expires_in":"3599"}"#, Some(("Bearer t", 3599))),
            ("access_token=a%2Bb&token_type=MAC", Some(("MAC a+b", 60))),
            (r#"{"error":"invalid_client"}"#, None),
            ("[]", None),
        ] {
            assert_eq!(read_token(body.as_bytes()), want.map(|(t, s)| (t.to_owned(), s)), "{body}");
        }
    }
}
