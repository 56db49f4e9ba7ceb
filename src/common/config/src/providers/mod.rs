//! Service discovery by DNS, clouds and registries: one entry of `dns_sd_configs`, `consul_sd_configs` and the like.
//!
//! All mechanisms have flat options, so one type serves them. `mechanisms` lists their options and defaults, and
//! `reader` checks entries against that list. The getters take the key of an option, and return an empty value if it is
//! not set and has no default.

mod mechanisms;
mod reader;

use std::collections::BTreeMap;

use crate::cluster_part::secret_sources;
use crate::http_client::is_loopback_address;
use crate::http_client::{HttpClientConfig, SecretSource};
use crate::secrets::secret::MaskedUrl;

pub(crate) use reader::{read, valid_entries};

/// One source of targets.
#[derive(Clone, Debug, PartialEq)]
pub struct ProviderConfig {
    /// The key of the list without `_sd_configs`, such as `dns`.
    pub mechanism: &'static str,
    /// Time between two refreshes, milliseconds.
    pub refresh_ms: i64,
    /// HTTP client settings.
    pub http: HttpClientConfig,
    options: BTreeMap<&'static str, Setting>,
    identity: String,
    has_secret: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Setting {
    /// One text or a list. Any of them may be a URL with a password.
    Texts(Vec<MaskedUrl>),
    Number(u64),
    Flag(bool),
    Secret(Option<SecretSource>),
    Filters(Vec<(String, Vec<String>)>),
}

impl ProviderConfig {
    /// All values of `mechanism`.
    pub fn mechanisms() -> impl Iterator<Item = &'static str> {
        mechanisms::MECHANISMS.iter().map(|mechanism| mechanism.key.trim_end_matches("_sd_configs"))
    }

    /// The entry as written, with masked secrets. It is the same on nodes that take the configuration from a peer.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Whether the entry has an inline secret. Then an entry for another account may have the same identity.
    pub fn has_secret(&self) -> bool {
        self.has_secret
    }

    /// Whether the server is on the node's own host, so that each node may get other targets.
    pub fn is_local(&self) -> bool {
        let keys =
            ["host", "server", "servers", "url"].into_iter().filter(|key| self.options.contains_key(key));
        keys.flat_map(|key| self.texts(key)).any(is_loopback_address)
    }

    fn setting(&self, key: &str) -> Option<&Setting> {
        debug_assert!(self.options.contains_key(key), "{} has no option {key}", self.mechanism);
        self.options.get(key)
    }

    /// A text, a choice, or a URL with its password.
    pub fn text(&self, key: &str) -> &str {
        self.texts(key).first().copied().unwrap_or_default()
    }

    /// A list.
    pub fn texts(&self, key: &str) -> Vec<&str> {
        let Some(Setting::Texts(texts)) = self.setting(key) else { return Vec::new() };
        texts.iter().map(MaskedUrl::reveal).collect()
    }

    /// A number, or a duration in milliseconds.
    pub fn number(&self, key: &str) -> u64 {
        if let Some(Setting::Number(number)) = self.setting(key) { *number } else { 0 }
    }

    /// A boolean.
    pub fn flag(&self, key: &str) -> bool {
        self.setting(key) == Some(&Setting::Flag(true))
    }

    /// A secret, by the key of its inline form.
    pub fn secret(&self, key: &str) -> Option<&SecretSource> {
        if let Some(Setting::Secret(secret)) = self.setting(key) { secret.as_ref() } else { None }
    }

    /// Names with the values that each may have.
    pub fn filters(&self, key: &str) -> &[(String, Vec<String>)] {
        if let Some(Setting::Filters(filters)) = self.setting(key) { filters } else { &[] }
    }

    pub(crate) fn secret_sources(&mut self) -> impl Iterator<Item = &mut SecretSource> {
        let own = self.options.values_mut().filter_map(|setting| match setting {
            Setting::Secret(secret) => secret.as_mut(),
            _ => None,
        });
        own.chain(secret_sources(&mut self.http))
    }
}
