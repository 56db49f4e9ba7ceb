//! The section `oauth2:` of HTTP client settings: client credentials (RFC 6749) or a signed JWT (RFC 7523).

use serde_json::{Map, Value};

use crate::http_client::{ProxyConfig, SecretSource, TlsConfig, proxy, source, tls, url};
use crate::reader::section_reader::Section;
use crate::reader::yaml::{YamlKind, YamlNode};
use crate::secrets::secret::MaskedUrl;

/// OAuth 2 settings.
#[derive(Clone, Debug, PartialEq)]
pub struct OAuth2 {
    /// Client id.
    pub client_id: String,
    /// Client secret.
    pub client_secret: Option<SecretSource>,
    /// URL of the token endpoint.
    pub token_url: MaskedUrl,
    /// Requested scopes.
    pub scopes: Vec<String>,
    /// Additional form fields of the token request.
    pub endpoint_params: Vec<(String, String)>,
    /// TLS settings for the token endpoint.
    pub tls: TlsConfig,
    /// Proxy settings for the token endpoint.
    pub proxy: ProxyConfig,
    /// Set if the client sends a signed JWT instead of its secret.
    pub jwt: Option<JwtGrant>,
}

/// What the JWT of a token request contains, and how it is signed.
#[derive(Clone, Debug, PartialEq)]
pub struct JwtGrant {
    /// Private RSA key, PEM.
    pub key: Option<SecretSource>,
    /// `kid` in the header.
    pub key_id: Option<String>,
    /// `RS256`, `RS384` or `RS512`.
    pub algorithm: &'static str,
    /// `iss`, if it is not the client id.
    pub issuer: Option<String>,
    /// `aud`, if it is not the URL of the token endpoint.
    pub audience: Option<String>,
    /// Further claims. They replace standard ones of the same name.
    pub claims: Map<String, Value>,
}

impl JwtGrant {
    /// Its `grant_type`.
    pub const TYPE: &'static str = "urn:ietf:params:oauth:grant-type:jwt-bearer";
}

pub(crate) fn oauth2(s: &mut Section<'_>) -> OAuth2 {
    let client_id = s.string("client_id").unwrap_or_default();
    let token_url = url(s, "token_url").unwrap_or_default();
    if client_id.is_empty() {
        s.missing("client_id", "add the client id that the authorization server gave you");
    }
    if token_url.is_empty() && !s.has("token_url") {
        s.missing("token_url", "add the URL of the token endpoint");
    }
    OAuth2 {
        client_id,
        client_secret: source(s, "client_secret", "client_secret_file"),
        token_url,
        scopes: s.strings("scopes"),
        endpoint_params: s.string_pairs("endpoint_params"),
        tls: s.nested("tls_config", tls).unwrap_or_default(),
        proxy: proxy(s),
        jwt: jwt(s),
    }
}

fn jwt(s: &mut Section<'_>) -> Option<JwtGrant> {
    let algorithms = ["RS256", "RS384", "RS512"].map(|name| (name, name));
    let claims = s.entries_of("claims").iter().map(|e| (e.key.clone(), json(&e.value))).collect();
    let grant = JwtGrant {
        key: source(s, "client_certificate_key", "client_certificate_key_file"),
        key_id: s.non_empty("client_certificate_key_id"),
        algorithm: s.one_of("signature_algorithm", &algorithms).unwrap_or("RS256"),
        issuer: s.non_empty("iss"),
        audience: s.non_empty("audience"),
        claims,
    };
    // As in Prometheus, every other type means client credentials.
    (s.string("grant_type").as_deref() == Some(JwtGrant::TYPE)).then_some(grant)
}

/// A claim with its type: without quotes, numbers and booleans are not text.
fn json(node: &YamlNode) -> Value {
    match &node.kind {
        YamlKind::Null => Value::Null,
        YamlKind::Scalar { text, plain } => {
            let typed = serde_json::from_str::<Value>(&text.to_ascii_lowercase()).ok();
            typed
                .filter(|v| *plain && (v.is_number() || v.is_boolean()))
                .unwrap_or_else(|| text.as_str().into())
        }
        YamlKind::Seq(nodes) => nodes.iter().map(json).collect(),
        YamlKind::Map(entries) => entries.iter().map(|e| (e.key.clone(), json(&e.value))).collect(),
    }
}
