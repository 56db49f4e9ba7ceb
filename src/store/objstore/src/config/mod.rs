//! Thanos' YAML configuration of object stores: `type`, `config`, `prefix`.
//!
//! Owns strict parsing, after `$(NAME)` was replaced by environment variables, with one file per provider. Options that
//! Thanos knows and Koios does not need are accepted and listed in `ignored`.
//! Invariant: an accepted configuration can be opened.

mod azure;
pub(crate) mod environment;
pub mod flags;
mod gcs;
mod http;
mod s3;

use std::path::{Path, PathBuf};

use koios_config::yaml;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

pub use azure::AzureConfig;
pub use gcs::GcsConfig;
pub use http::HttpConfig;
pub use s3::{Encryption, S3Config};

use crate::error::ObjstoreError;

/// Configuration of a bucket.
#[derive(Clone, Debug, PartialEq)]
pub struct BucketConfig {
    /// Kind of store, with its settings.
    pub provider: Provider,
    /// Path prefix of every object, without slashes at its ends; may be empty.
    pub prefix: String,
    /// When a slow read is requested a second time; `None` only repeats reads that are silent for seconds.
    pub hedging: Option<HedgingConfig>,
    /// Given options that have no effect here.
    pub ignored: Vec<String>,
}

/// A kind of store, with its settings.
#[derive(Clone, Debug, PartialEq)]
pub enum Provider {
    /// A local directory.
    Filesystem(PathBuf),
    /// Amazon S3 and compatible stores.
    S3(Box<S3Config>),
    /// Google Cloud Storage.
    Gcs(Box<GcsConfig>),
    /// Azure Blob Storage.
    Azure(Box<AzureConfig>),
}

impl Provider {
    /// Name of the store for users. Contains no secrets.
    pub fn name(&self) -> String {
        match self {
            Provider::Filesystem(directory) => directory.display().to_string(),
            Provider::S3(c) => format!("bucket {} at {}", c.bucket, c.endpoint),
            Provider::Gcs(c) => format!("bucket {} at Google Cloud Storage", c.bucket),
            Provider::Azure(c) => format!("container {} at {}", c.container, c.endpoint),
        }
    }

    /// Settings for HTTP requests; `None` for a directory.
    pub fn http(&self) -> Option<&HttpConfig> {
        match self {
            Provider::Filesystem(_) => None,
            Provider::S3(c) => Some(&c.http),
            Provider::Gcs(c) => Some(&c.http),
            Provider::Azure(c) => Some(&c.http),
        }
    }
}

/// Hedged requests for slow reads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HedgingConfig {
    /// Maximum number of requests per read, including the first.
    pub up_to: u32,
    /// Quantile of recent read times after which a further request is sent, in (0, 1).
    pub quantile: f64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    #[serde(rename = "type")]
    kind: String,
    /// Read by the provider.
    #[serde(rename = "config")]
    _config: Option<IgnoredAny>,
    prefix: Option<String>,
    hedging_config: Option<RawHedging>,
}

impl HedgingConfig {
    const DEFAULT: Self = Self { up_to: 3, quantile: 0.9 };
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHedging {
    #[serde(default)]
    enabled: bool,
    up_to: Option<u32>,
    quantile: Option<f64>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct RawDirectory {
    directory: String,
}

/// Stores that Thanos supports and Koios does not.
const OTHERS: [&str; 7] = ["SWIFT", "COS", "ALIYUNOSS", "BOS", "OCI", "OBS", "OSS"];
const KINDS: &str = "use FILESYSTEM, S3, GCS or AZURE";

impl BucketConfig {
    /// Configuration of a local directory.
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        let provider = Provider::Filesystem(path.into());
        Self { provider, prefix: String::new(), hedging: None, ignored: Vec::new() }
    }

    /// Where the store is, without `prefix` and without secrets: an absolute path or a URL. Equal for configurations of
    /// the same store that differ only in other settings.
    pub fn location(&self) -> String {
        match &self.provider {
            Provider::Filesystem(dir) => {
                std::path::absolute(dir).unwrap_or_else(|_| dir.clone()).display().to_string()
            }
            Provider::S3(c) => format!("s3://{}/{}", c.endpoint, c.bucket),
            Provider::Gcs(c) => format!("gs://{}", c.bucket),
            Provider::Azure(c) => format!("azure://{}/{}", c.account, c.container),
        }
    }

    /// `place` with the prefix.
    pub fn full_place(&self) -> String {
        let separator = if self.prefix.is_empty() { "" } else { "/" };
        [&*self.location(), separator, &*self.prefix].concat()
    }

    /// Parses the YAML. A relative directory starts at `base`, and `env` returns the variables for `$(NAME)`.
    ///
    /// # Errors
    /// `ObjstoreError::Config` with the location, the cause and the fix.
    pub fn parse(
        yaml: &str,
        base: &Path,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ObjstoreError> {
        let yaml = expand(yaml, env).map_err(|UnsetVariable(name)| {
            let fix = "set it, or write the value into the file";
            config_error("", &format!("the environment has no variable {name}"), fix)
        })?;
        Self::read(&yaml, base, env).map_err(|error| match error {
            ObjstoreError::Config { place, cause, fix } => {
                config_error(&place, &koios_config::hide_secrets(&yaml, &cause), &fix)
            }
            other => other,
        })
    }

    fn read(yaml: &str, base: &Path, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, ObjstoreError> {
        let raw: Raw = yaml::read(yaml).map_err(|e| {
            let fix = "write `type: FILESYSTEM` and `config: {directory: /path}`";
            config_error(&format!(" line {} column {}", e.line, e.column), &e.cause, fix)
        })?;
        let mut ignored = Vec::new();
        let provider = match raw.kind.to_ascii_uppercase().as_str() {
            "FILESYSTEM" => {
                let directory = section::<RawDirectory>("FILESYSTEM", yaml)?.directory;
                let directory = required("FILESYSTEM", "directory", directory)?;
                Provider::Filesystem(base.join(directory))
            }
            "S3" => Provider::S3(Box::new(s3::read(yaml, env, &mut ignored)?)),
            "GCS" => Provider::Gcs(Box::new(gcs::read(yaml, env, &mut ignored)?)),
            "AZURE" => Provider::Azure(Box::new(azure::read(yaml, &mut ignored)?)),
            kind if OTHERS.contains(&kind) => {
                let cause = format!("type {kind} is known but not supported by this version");
                let fix = "most object stores also support the S3 API: use type S3 with their endpoint";
                return Err(config_error("", &cause, fix));
            }
            kind => return Err(config_error("", &format!("unknown type {kind:?}"), KINDS)),
        };
        let hedging = match raw.hedging_config {
            Some(written) => hedging(written)?,
            None => provider.http().map(|_| HedgingConfig::DEFAULT),
        };
        let prefix = raw.prefix.unwrap_or_default().trim_matches('/').to_owned();
        Ok(Self { provider, prefix, hedging, ignored })
    }
}

fn hedging(raw: RawHedging) -> Result<Option<HedgingConfig>, ObjstoreError> {
    let up_to = raw.up_to.unwrap_or(HedgingConfig::DEFAULT.up_to);
    let quantile = raw.quantile.unwrap_or(HedgingConfig::DEFAULT.quantile);
    let is_in_range = quantile > 0.0 && quantile < 1.0 && (2..=10).contains(&up_to);
    if raw.enabled && !is_in_range {
        let fix = "use a quantile between 0 and 1 and up_to from 2 to 10";
        return Err(config_error("", "hedging_config is out of range", fix));
    }
    Ok(raw.enabled.then_some(HedgingConfig { up_to, quantile }))
}

/// A file names this environment variable, which is not set.
#[derive(Debug, thiserror::Error)]
#[error("the environment has no variable {0}. Set it, or write the value into the file")]
pub struct UnsetVariable(String);

/// Replaces `$(NAME)` by the variable's value, as Thanos does in this file. One in a comment need not be set.
///
/// # Errors
/// If a variable is not set.
pub fn expand(yaml: &str, env: &dyn Fn(&str) -> Option<String>) -> Result<String, UnsetVariable> {
    let mut parts = yaml.split("$(");
    let (mut out, mut unset) = (parts.next().unwrap_or_default().to_owned(), Vec::new());
    let is_name =
        |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    for part in parts {
        let variable = part.split_once(')').filter(|(name, _)| is_name(name));
        if let Some((value, rest)) = variable.and_then(|(name, rest)| Some((env(name)?, rest))) {
            out.extend([&*value, rest]);
        } else {
            unset.extend(variable.map(|(name, _)| name));
            out.extend(["$(", part]);
        }
    }
    if unset.is_empty() {
        return Ok(out);
    }
    // Invalid YAML has no comments that could be told from values.
    let values =
        yaml::read_all(&out).map_or_else(|_| out.clone(), |all| serde_json::Value::Array(all).to_string());
    let used = unset.into_iter().find(|name| values.contains(&format!("$({name})")));
    used.map_or(Ok(out), |name| Err(UnsetVariable(name.to_owned())))
}

/// Parses the `config` section of a provider.
fn section<T: DeserializeOwned + Default>(kind: &str, yaml: &str) -> Result<T, ObjstoreError> {
    #[derive(Deserialize)]
    struct File<T> {
        config: Option<T>,
    }
    let file: File<T> = yaml::read(yaml).map_err(|e| {
        let place = format!(" in the {kind} section, line {} column {}", e.line, e.column);
        config_error(&place, &e.cause, "see Thanos' documentation of this type")
    })?;
    Ok(file.config.unwrap_or_default())
}

fn required(kind: &str, name: &str, value: String) -> Result<String, ObjstoreError> {
    if value.is_empty() {
        let fix = format!("add `config: {{{name}: ...}}`");
        return Err(config_error("", &format!("{kind} has no {name}"), &fix));
    }
    Ok(value)
}

/// Records given options that have no effect here.
fn record_ignored(ignored: &mut Vec<String>, given: &[(&str, bool)]) {
    ignored.extend(given.iter().filter(|(_, given)| *given).map(|(name, _)| (*name).to_owned()));
}

pub(crate) fn config_error(place: &str, cause: &str, fix: &str) -> ObjstoreError {
    ObjstoreError::Config { place: place.to_owned(), cause: cause.to_owned(), fix: fix.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(yaml: &str) -> Result<BucketConfig, ObjstoreError> {
        let env = |name: &str| (name == "KEY").then(|| "from-env".to_owned());
        BucketConfig::parse(yaml, Path::new("/x"), &env)
    }

    #[test]
    fn reads_thanos_yaml() {
        let ok = parse("type: FILESYSTEM\nconfig:\n  directory: b\n").unwrap();
        assert_eq!(ok, BucketConfig::directory("/x/b"));
        let s3 = parse(
            "type: S3\nconfig: {bucket: b, endpoint: 'h:9000', access_key: a, secret_key: $(KEY), insecure: true, disable_dualstack: false}\nprefix: /p/\nhedging_config: {enabled: true}",
        )
        .unwrap();
        let Provider::S3(c) = &s3.provider else { panic!("{s3:?}") };
        assert_eq!((c.secret_key.as_str(), c.http.insecure), ("from-env", true));
        assert_eq!((s3.prefix.as_str(), s3.ignored.as_slice()), ("p", &["disable_dualstack".to_owned()][..]));
        assert_eq!(s3.hedging, Some(HedgingConfig { up_to: 3, quantile: 0.9 }));
        let gcs =
            parse("type: GCS\nprefix:\nconfig: {bucket: b, no_auth: true, http_config: {tls_config: }}")
                .unwrap();
        assert!(matches!(gcs.provider, Provider::Gcs(c) if c.no_auth));
        let connection = "AccountName=n;AccountKey=a2V5;BlobEndpoint=http://h/n;";
        let azure = parse(&format!(
            "type: AZURE\nconfig: {{container: c, storage_connection_string: '{connection}'}}"
        ))
        .unwrap();
        let Provider::Azure(c) = &azure.provider else { panic!("{azure:?}") };
        assert_eq!((c.account.as_str(), c.key.as_str(), c.endpoint.as_str()), ("n", "a2V5", "http://h/n"));
    }

    #[test]
    fn reads_what_helm_writes() {
        let text = "---\ntype: s3\nconfig:\n  bucket: 0123\n  endpoint: e\n  access_key: NO\n  secret_key: 1.10\n  insecure: \"true\"\n  \
                    part_size: 1.34217728e+08\n  trace: {enable: yes}\n---\n";
        let Provider::S3(c) = parse(text).unwrap().provider else { panic!("not S3") };
        assert_eq!([c.bucket, c.access_key, c.secret_key], ["0123", "NO", "1.10"]);
        assert_eq!((c.part_bytes, c.http.insecure, c.logs_requests), (128 << 20, true, true));
    }

    #[test]
    fn mistakes_are_explained() {
        for (bad, cause) in [
            ("type: SWIFT\nconfig: {}\n", "not supported"),
            ("type: S3\n", "no bucket"),
            ("type: S3\nconfig: {bucket: b, endpoint: e, access_keys: x}\n", "access_keys"),
            ("type: S3\nconfig: {bucket: b, endpoint: e, put_user_metadata: {a b: c}}\n", "header"),
            ("type: S3\nconfig: {bucket: b, endpoint: e, secret_key: $(NONE)}\n", "NONE"),
            ("type: S3\nconfig: {bucket: b, endpoint: 'http://e'}\n", "scheme"),
            ("type: GCS\nconfig: {}\n", "no bucket"),
            ("type: AZURE\nconfig: {container: c}\n", "storage_account"),
            ("type: FTP\n", "unknown type"),
            ("type: FILESYSTEM\n", "no directory"),
            (
                "type: FILESYSTEM\nconfig: {directory: d}\nhedging_config: {enabled: true, quantile: 2}",
                "hedging",
            ),
            ("typo: FILESYSTEM\n", "typo"),
            ("{", "line"),
        ] {
            let e = parse(bad).unwrap_err().to_string();
            assert!(e.contains(cause) && e.contains("To fix it:"), "{bad:?}: {e}");
        }
    }

    #[test]
    fn shipped_examples_are_read() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/objstore");
        let files: Vec<PathBuf> = std::fs::read_dir(folder).unwrap().map(|e| e.unwrap().path()).collect();
        assert!(files.len() >= 4);
        for file in files {
            let text = std::fs::read_to_string(&file).unwrap();
            // The only variable that an example uses outside of comments.
            let env = |name: &str| (name == "AZURE_STORAGE_KEY").then(|| "a2V5".to_owned());
            let read = BucketConfig::parse(&text, Path::new("/x"), &env);
            assert!(read.is_ok_and(|c| c.ignored.is_empty()), "{}", file.display());
        }
    }

    #[test]
    fn what_is_no_variable_stays() {
        assert_eq!(expand("a $(b c) $x $(", &|_| None).unwrap(), "a $(b c) $x $(");
        assert!(expand("a: b # $(A)", &|_| None).is_ok() && expand("a: 'b # $(A)'", &|_| None).is_err());
        assert_eq!(expand("$(A)$(A)", &|_| Some("1".into())).unwrap(), "11");
    }
}
