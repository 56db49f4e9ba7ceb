//! `koios.security.access` in force: finds the principal of a user, a token or a certificate.

use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use koios_config::{AccessConfig, Credential, PrincipalConfig};
use koios_model::{Clock, Labels};
use koios_tls::Certificate;

use crate::authenticator::Refusal;
use crate::file_value::FileValue;
use crate::oidc::{Oidc, claim_values};
use crate::principal::Principal;
use crate::selectors::ParsedSelectors;

/// Tokens are checked fast, so short ones could be guessed.
const TOKEN_CHARS_MIN: usize = 16;

fn token_digest(token: &str) -> Result<Digest, String> {
    if token.len() < TOKEN_CHARS_MIN || token.contains('\n') {
        let fix = "Make one with `openssl rand -hex 32`";
        return Err(format!("it must be one line of at least {TOKEN_CHARS_MIN} characters. {fix}"));
    }
    Ok(digest(&SHA256, token.as_bytes()))
}

/// The tokens, identity provider and roles of one configuration.
pub struct AccessPolicy {
    /// As it was read.
    pub config: AccessConfig,
    /// Those of the cluster, which selectors see.
    pub external_labels: Labels,
    /// Positions in `config.principals`, with the digests of their tokens.
    tokens: Vec<(usize, FileValue<Digest, String>)>,
    oidc: Option<Arc<Oidc>>,
    selectors: ParsedSelectors,
}

impl AccessPolicy {
    /// Reads the files of tokens. A token that cannot be used admits nobody; `check_files` reports it.
    pub fn new(config: AccessConfig, external_labels: Labels, clock: &Arc<dyn Clock>) -> Self {
        let tokens = config.principals.iter().enumerate().filter_map(|(at, principal)| {
            let Credential::Token(source) = principal.credential.clone() else { return None };
            Some((at, FileValue::new(move |files| token_digest(files.secret(&source)?.trim()))))
        });
        let oidc = config.oidc.clone().map(|c| Arc::new(Oidc::new(c, clock.clone())));
        let selectors = ParsedSelectors::new(&config, &external_labels);
        Self { tokens: tokens.collect(), oidc, selectors, config, external_labels }
    }

    /// Keeps the keys that `earlier` has fetched, if the identity provider is the same.
    #[must_use]
    pub fn with_keys_of(mut self, earlier: Option<&Self>) -> Self {
        if let Some(earlier) = earlier.filter(|earlier| earlier.config.oidc == self.config.oidc) {
            self.oidc.clone_from(&earlier.oidc);
        }
        self
    }

    /// Fetches the keys of the identity provider in the background if they are old. Call it every second.
    pub fn refresh_keys(&self) {
        self.oidc.iter().for_each(|oidc| oidc.keys.refresh_if_old());
    }

    /// Reads changed files again. Returns why some of them, or some selectors, cannot be used.
    pub fn check_files(&self) -> Vec<String> {
        let tokens = self.tokens.iter().filter_map(|(at, token)| {
            let why = token.current().err()?;
            Some(format!("token of principal {:?}: {why}", self.config.principals[*at].name))
        });
        tokens
            .chain(self.oidc.iter().filter_map(|oidc| oidc.keys.problem()))
            .chain(self.selectors.problems())
            .collect()
    }

    pub(crate) fn anonymous(&self) -> Principal {
        Principal::with_grants("", &[&self.config.anonymous], &self.selectors)
    }

    /// A client that no entry names gets what everybody gets.
    fn combine<'a>(&self, name: &str, entries: impl Iterator<Item = &'a PrincipalConfig>) -> Principal {
        let (names, grants): (Vec<_>, Vec<_>) = entries.map(|entry| (&entry.name, &entry.grant)).unzip();
        match names.first() {
            Some(name) => Principal::with_grants(name, &grants, &self.selectors),
            None => Principal { name: name.to_owned(), ..self.anonymous() },
        }
    }

    fn find(&self, name: &str, matches: impl Fn(&Credential) -> bool) -> Principal {
        self.combine(name, self.config.principals.iter().filter(|entry| matches(&entry.credential)))
    }

    pub(crate) fn of_user(&self, user: &str) -> Principal {
        self.find(user, |credential| matches!(credential, Credential::User(name) if name == user))
    }

    pub(crate) fn of_certificate(&self, certificate: &Certificate) -> Principal {
        let names = certificate.identities();
        // Without a name, a browser whose certificate no entry names is asked for a password.
        self.find("", |c| matches!(c, Credential::CertificateName(name) if names.contains(name)))
    }

    pub(crate) async fn of_token(&self, token: &str) -> Result<Principal, Refusal> {
        if let Some(principal) = self.of_static_token(token) {
            return Ok(principal);
        }
        let oidc = self.oidc.as_ref().ok_or(Refusal::Unauthenticated("the token is not known"))?;
        let claims = oidc.verify(token).await?;
        let has = |(name, value): &(String, String)| claim_values(&claims, name).contains(value);
        let mut principal =
            self.find("", |c| matches!(c, Credential::OidcClaims(all) if all.iter().all(has)));
        if let Some(name) = oidc.config.tenants_claim.as_ref().filter(|_| !principal.name.is_empty()) {
            // A list of groups has other names too.
            let mut claimed = claim_values(&claims, name);
            claimed.retain(|tenant| koios_tenant::names::check(tenant).is_ok());
            let had_rights = !principal.rights.is_empty();
            principal.add_claimed_tenants(&claimed);
            if had_rights && principal.rights.is_empty() {
                return Err(Refusal::Unauthenticated("the token names no tenant"));
            }
        }
        if let Some(name) = claim_values(&claims, &oidc.config.name_claim).pop() {
            principal.name = name;
        }
        Ok(principal)
    }

    fn of_static_token(&self, token: &str) -> Option<Principal> {
        let given = digest(&SHA256, token.as_bytes());
        let is_given =
            |known: Arc<Digest>| verify_slices_are_equal((*known).as_ref(), given.as_ref()).is_ok();
        let found = self.tokens.iter().filter(|(_, known)| known.cached().is_some_and(is_given));
        Some(self.combine("", found.map(|(at, _)| &self.config.principals[*at])))
            .filter(|p| !p.name.is_empty())
    }
}
