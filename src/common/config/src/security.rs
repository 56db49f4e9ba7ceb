//! `koios.security`: what clients may do, and which traffic between nodes is encrypted.
//!
//! A subsection that is written without content counts as present, so that commenting out its last line opens nothing.

use std::path::PathBuf;

use crate::cluster_part::secret_sources;
use crate::http_client::{HttpClientConfig, SecretSource, proxy, source, tls, url};
use crate::reader::section_reader::{Section, one_of};

/// `koios.security`
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecuritySection {
    /// Without it, every client that the web configuration admits has all roles.
    pub access: Option<AccessConfig>,
    /// Without it, nodes with a cluster secret encrypt all their traffic.
    pub zones: Option<ZonePolicy>,
}

/// A group of permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Queries, pages and status.
    Read,
    /// Pushing samples.
    Write,
    /// All that clients can do.
    Admin,
    /// Seeing, stopping and forgetting nodes.
    Cluster,
}

impl Role {
    /// All roles with their names, in the order of the variants.
    pub const ALL: [(&'static str, Self); 4] =
        [("read", Self::Read), ("write", Self::Write), ("admin", Self::Admin), ("cluster", Self::Cluster)];

    /// As it is written in the configuration.
    pub fn as_str(self) -> &'static str {
        Self::ALL[self as usize].0
    }
}

/// `koios.security.access`
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AccessConfig {
    /// For requests without credentials.
    pub anonymous: Grant,
    /// A client gets the grants of all entries that match its credential.
    pub principals: Vec<PrincipalConfig>,
    /// The identity provider whose tokens are accepted.
    pub oidc: Option<OidcConfig>,
}

/// What a client may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// May be empty.
    pub roles: Vec<Role>,
    /// The first one is the default.
    pub tenants: Vec<String>,
    /// Whether it may name any tenant in a header.
    pub trust_tenant_header: bool,
    /// It reads only series that match one of these. Empty for all series.
    pub selectors: Vec<String>,
}

/// An entry of `principals`.
#[derive(Clone, Debug, PartialEq)]
pub struct PrincipalConfig {
    /// For messages and the query log.
    pub name: String,
    /// How the client is recognized.
    pub credential: Credential,
    /// What it may do.
    pub grant: Grant,
}

/// How a client is recognized.
#[derive(Clone, Debug, PartialEq)]
pub enum Credential {
    /// A user of `basic_auth_users`.
    User(String),
    /// A static bearer token.
    Token(SecretSource),
    /// A subject alternative name of a verified client certificate, or the common name of one that has none.
    CertificateName(String),
    /// Claims that a token of the identity provider must all have.
    OidcClaims(Vec<(String, String)>),
}

/// `koios.security.access.oidc`
#[derive(Clone, Debug, PartialEq)]
pub struct OidcConfig {
    /// The claim `iss`, and the base of the discovery document.
    pub issuer: String,
    /// A value of the claim `aud`.
    pub audience: String,
    /// Where the keys are, in place of discovery.
    pub jwks_url: Option<String>,
    /// A file with the keys, in place of discovery.
    pub jwks_file: Option<PathBuf>,
    /// The claim with the name of the principal.
    pub name_claim: String,
    /// The claim with further tenants of the principal.
    pub tenants_claim: Option<String>,
    /// TLS and proxy for requests to the provider.
    pub http: HttpClientConfig,
}

/// How data travels between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// Not encrypted.
    Plain,
    /// Mutual TLS.
    Mtls,
}

/// `koios.security.zones`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZonePolicy {
    /// Inside a zone.
    pub same: Transport,
    /// Between zones.
    pub other: Transport,
    /// Exceptions for two zones, in both directions.
    pub pairs: Vec<([String; 2], Transport)>,
    /// Whether nodes without a certificate still take part.
    pub permissive: bool,
}

impl Default for ZonePolicy {
    fn default() -> Self {
        Self { same: Transport::Mtls, other: Transport::Mtls, pairs: Vec::new(), permissive: false }
    }
}

impl ZonePolicy {
    /// The transport between nodes of two zones. Of exceptions that disagree, the stricter one counts.
    pub fn between(&self, a: &str, b: &str) -> Transport {
        let named = self.pairs.iter().filter(|(zones, _)| *zones == [a, b] || *zones == [b, a]);
        named.map(|(_, transport)| *transport).max().unwrap_or(if a == b { self.same } else { self.other })
    }

    /// Whether it lets any traffic go unencrypted.
    pub fn allows_plain(&self) -> bool {
        let mut all = self.pairs.iter().map(|(_, transport)| transport).chain([&self.same, &self.other]);
        all.any(|transport| *transport == Transport::Plain)
    }
}

impl SecuritySection {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        Self {
            access: s.nested("access", access).or_else(|| s.has("access").then(Default::default)),
            zones: s.nested("zones", zones).or_else(|| s.has("zones").then(Default::default)),
        }
    }

    /// The paths of all files that it names.
    pub fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let (mut sources, mut paths) = (Vec::new(), Vec::new());
        let Some(access) = &mut self.access else { return paths };
        for principal in &mut access.principals {
            if let Credential::Token(source) = &mut principal.credential {
                sources.push(source);
            }
        }
        if let Some(oidc) = &mut access.oidc {
            sources.extend(secret_sources(&mut oidc.http));
            paths.extend(&mut oidc.jwks_file);
        }
        paths.extend(sources.into_iter().filter_map(SecretSource::path_mut));
        paths
    }
}

fn access(s: &mut Section<'_>) -> AccessConfig {
    let anonymous = s.nested("anonymous", grant).unwrap_or_default();
    let oidc = s.nested("oidc", oidc);
    let principals = s.each("principals", |p| principal(p, oidc.is_some())).into_iter().flatten().collect();
    AccessConfig { anonymous, principals, oidc }
}

fn grant(s: &mut Section<'_>) -> Grant {
    let grant = Grant {
        roles: s.texts("roles").iter().filter_map(|role| one_of(s.ctx, "roles", role, &Role::ALL)).collect(),
        tenants: s.strings("tenants"),
        trust_tenant_header: s.flag("trust_tenant_header"),
        selectors: s.strings("selectors"),
    };
    let refuse = |cause: &str, fix: &str| s.ctx.error(1332, s.key_span("selectors"), cause, fix);
    if s.has("selectors") && grant.selectors.is_empty() {
        refuse(
            "`selectors` is empty",
            "write e.g. ['{team=\"shop\"}'], or remove the field to show all series",
        );
    } else if s.has("selectors") && grant.roles.iter().any(|role| *role != Role::Read) {
        let fix =
            "give other roles in a further entry with the same credential, where they hold for all series";
        refuse("`selectors` restricts only the role `read`", fix);
    }
    grant
}

fn required(s: &mut Section<'_>, name: &'static str, fix: &str) -> String {
    s.non_empty(name).unwrap_or_else(|| {
        s.missing(name, fix);
        String::new()
    })
}

fn principal(s: &mut Section<'_>, has_oidc: bool) -> Option<PrincipalConfig> {
    let name = required(s, "name", "give the client a name for messages and logs");
    let claims = s.string_pairs("oidc_claims");
    if !claims.is_empty() && !has_oidc {
        let fix = "add `oidc` with `issuer` and `audience` to `access`";
        s.ctx.error(1332, s.key_span("oidc_claims"), "`oidc_claims` needs an identity provider", fix);
    }
    let given = [
        s.non_empty("user").map(Credential::User),
        source(s, "token", "token_file").map(Credential::Token),
        s.non_empty("certificate_name").map(Credential::CertificateName),
        (!claims.is_empty()).then_some(Credential::OidcClaims(claims)),
    ];
    if given.iter().flatten().count() != 1 {
        let fix = "set one of `user`, `token`, `token_file`, `certificate_name` and `oidc_claims`";
        let cause = format!("principal {name:?} needs exactly one credential");
        s.ctx.error(1332, s.key_span("name"), cause, fix);
    }
    Some(PrincipalConfig { name, grant: grant(s), credential: given.into_iter().flatten().next()? })
}

fn oidc(s: &mut Section<'_>) -> OidcConfig {
    s.exclusive("jwks_url", "jwks_file");
    let tls = s.nested("tls_config", tls).unwrap_or_default();
    OidcConfig {
        issuer: required(s, "issuer", "write the URL that tokens have as `iss`"),
        audience: required(s, "audience", "write the client ID that tokens have as `aud`"),
        jwks_url: url(s, "jwks_url").map(|url| url.reveal().to_owned()),
        jwks_file: s.path("jwks_file"),
        name_claim: s.non_empty("name_claim").unwrap_or_else(|| "sub".to_owned()),
        tenants_claim: s.non_empty("tenants_claim"),
        http: HttpClientConfig { tls, proxy: proxy(s), ..HttpClientConfig::default() },
    }
}

fn zones(s: &mut Section<'_>) -> ZonePolicy {
    const TRANSPORTS: &[(&str, Transport)] = &[("plain", Transport::Plain), ("mtls", Transport::Mtls)];
    let mut out = ZonePolicy::default();
    out.same = s.one_of("same", TRANSPORTS).unwrap_or(out.same);
    out.other = s.one_of("other", TRANSPORTS).unwrap_or(out.other);
    out.permissive = s.flag("permissive");
    s.each("pairs", |pair| {
        let exception = pair.strings("zones").try_into().ok().zip(pair.one_of("transport", TRANSPORTS));
        if exception.is_none() {
            let fix = "write e.g. `{zones: [a, b], transport: plain}`";
            pair.ctx.error(1333, pair.span, "a pair needs two zones and a transport", fix);
        }
        out.pairs.extend(exception);
    });
    out
}
