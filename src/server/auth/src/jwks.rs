//! The public keys of an identity provider (RFC 7517): from a file, a URL, or its discovery document.
//!
//! They are fetched by the clock, and for a token that none of them has signed.
//! While the provider is down, the last keys stay in use. A token never decides which URL is asked.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::DecodingKey;
use koios_config::{MaskedUrl, OidcConfig};
use koios_http_client::HttpClient;
use koios_http_client::body::read_body;
use koios_http_client::http_client::reason;
use koios_model::Clock;
use parking_lot::Mutex;
use serde_json::Value;

use crate::authenticator::Refusal;
use crate::file_value::FileValue;

/// Age at which keys are fetched again, and least time between two fetches. Nanoseconds.
const MAX_AGE_NS: u64 = 300_000_000_000;
const PAUSE_NS: u64 = 5_000_000_000;
/// Time after which a fetch that failed is repeated, nanoseconds.
const RETRY_NS: u64 = 15_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone)]
pub(crate) struct SigningKey {
    id: Option<String>,
    pub(crate) algorithm: Option<String>,
    pub(crate) public: DecodingKey,
}

#[derive(Default)]
struct Fetched {
    keys: Arc<Vec<SigningKey>>,
    /// End of the last attempt, monotonic nanoseconds.
    at_ns: Option<u64>,
    error: Option<String>,
}

pub(crate) struct ProviderKeys {
    config: OidcConfig,
    file: Option<FileValue<Vec<SigningKey>, String>>,
    client: HttpClient,
    clock: Arc<dyn Clock>,
    fetched: Mutex<Fetched>,
    fetching: Arc<tokio::sync::Mutex<()>>,
}

impl ProviderKeys {
    pub(crate) fn new(config: OidcConfig, clock: Arc<dyn Clock>) -> Self {
        let file = config.jwks_file.clone().map(|path| {
            FileValue::new(move |files| {
                let set = serde_json::from_str(&files.text(&path)?).unwrap_or_default();
                parse(&set).map_err(|why| format!("{}: {why}", path.display()))
            })
        });
        let client = HttpClient::new(config.http.clone(), clock.clone());
        Self { config, file, client, clock, fetched: Mutex::default(), fetching: Arc::default() }
    }

    /// Why the last attempt to read the keys failed.
    pub(crate) fn problem(&self) -> Option<String> {
        let of_file = self.file.as_ref().and_then(|file| file.current().err());
        let why = of_file.map(Arc::unwrap_or_clone).or_else(|| self.fetched.lock().error.clone());
        why.map(|why| format!("keys of the identity provider: {why}"))
    }

    /// Whether a key with this ID, or without one, passes `is_signer`.
    pub(crate) async fn has_key(
        self: &Arc<Self>,
        id: Option<&str>,
        is_signer: impl Fn(&SigningKey) -> bool,
    ) -> Result<bool, Refusal> {
        let fits = |key: &&SigningKey| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        let has_signer = |keys: &[SigningKey]| keys.iter().filter(fits).any(&is_signer);
        if let Some(file) = &self.file {
            return Ok(has_signer(&file.cached().unwrap_or_default()));
        }
        let known = self.fetched.lock().keys.clone();
        if has_signer(&known) {
            return Ok(true);
        }
        self.refresh_after(PAUSE_NS);
        drop(self.fetching.lock().await);
        let (keys, has_failed) = {
            let fetched = self.fetched.lock();
            (fetched.keys.clone(), fetched.error.is_some())
        };
        // Senders of remote write drop their samples on 401, and the token may be of a new key.
        if has_failed && !keys.iter().any(|key| key.id.is_some() && key.id.as_deref() == id) {
            return Err(Refusal::Unavailable(
                "the keys of the identity provider cannot be fetched. Try again",
            ));
        }
        Ok(!Arc::ptr_eq(&keys, &known) && has_signer(&keys))
    }

    pub(crate) fn refresh_if_old(self: &Arc<Self>) {
        let has_failed = self.fetched.lock().error.is_some();
        if self.file.is_none() {
            self.refresh_after(if has_failed { RETRY_NS } else { MAX_AGE_NS });
        }
    }

    fn refresh_after(self: &Arc<Self>, age_ns: u64) {
        if self.fetched.lock().at_ns.is_some_and(|at| self.clock.mono_ns() < at + age_ns) {
            return;
        }
        let (Ok(guard), this) = (self.fetching.clone().try_lock_owned(), self.clone()) else { return };
        tokio::spawn(async move {
            let keys = this.fetch().await;
            let mut fetched = this.fetched.lock();
            fetched.at_ns = Some(this.clock.mono_ns());
            fetched.error = keys.map(|keys| fetched.keys = Arc::new(keys)).err();
            drop(guard);
        });
    }

    async fn fetch(&self) -> Result<Vec<SigningKey>, String> {
        if let Some(url) = &self.config.jwks_url {
            return parse(&self.get(url).await?);
        }
        let issuer = self.config.issuer.trim_end_matches('/');
        let document = self.get(&format!("{issuer}/.well-known/openid-configuration")).await?;
        let url = document["jwks_uri"]
            .as_str()
            .filter(|url| url.starts_with("https:") || issuer.starts_with("http:"));
        let url = url.ok_or("its discovery document has no `jwks_uri` with HTTPS. Set `jwks_url`")?;
        parse(&self.get(url).await?)
    }

    async fn get(&self, url: &str) -> Result<Value, String> {
        let get = async {
            let request = self.client.request(reqwest::Method::GET, url).await.map_err(|e| e.to_string())?;
            let response = self.client.send(request.timeout(TIMEOUT)).await.map_err(|e| reason(&e))?;
            if !response.status().is_success() {
                return Err(format!("status {}", response.status()));
            }
            let body = read_body(response, BODY_BYTES_MAX).await.map_err(|e| e.to_string())?;
            serde_json::from_slice(&body).map_err(|e| format!("not JSON: {e}"))
        };
        get.await.map_err(|why| format!("{}: {why}", MaskedUrl::new(url)))
    }
}

/// Leaves out keys for encryption, symmetric keys and unknown kinds.
fn parse(set: &Value) -> Result<Vec<SigningKey>, String> {
    let usable =
        set["keys"].as_array().into_iter().flatten().filter(|k| k["kty"] != "oct" && k["use"] != "enc");
    let keys = Vec::from_iter(usable.filter_map(|key| {
        let text = |field: &str| key[field].as_str().map(str::to_owned);
        let public = DecodingKey::from_jwk(&serde_json::from_value(key.clone()).ok()?).ok()?;
        Some(SigningKey { id: text("kid"), algorithm: text("alg"), public })
    }));
    if keys.is_empty() {
        Err("no JSON Web Key Set with an RSA, EC or Ed25519 key".to_owned())
    } else {
        Ok(keys)
    }
}
