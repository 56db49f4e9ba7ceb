//! `--web.config.file` and the certificates that it names, as they are on the disk now.
//!
//! While the file is invalid, requests fail, as in Prometheus. Invalid certificates leave the last valid ones in use.
//! A change can turn TLS on, but only a restart turns it off.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_config::{ConfigError, ConfigErrors, SecretSource, ServerTlsConfig, WebConfig};
use koios_tls::{KeyedChain, Revocations, ServerTls, TlsError};

use crate::file_value::{FileError, FileReader, FileValue};

/// Why the settings of a server cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WebFileError {
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The mistakes of the file, without its lines: if it does not parse, nobody knows which have keys and hashes.
    #[error("{}", Vec::from_iter(.0.iter().map(ConfigError::summary)).join("\n"))]
    Invalid(#[from] ConfigErrors),
    /// The certificate and the key at these places cannot be used.
    #[error("certificate {0} with key {1}: {2}")]
    KeyPair(String, String, #[source] TlsError),
    /// The CA at this place has no certificate.
    #[error("client CA {0}: no CERTIFICATE in PEM format")]
    ClientCa(String),
    /// The TLS settings are incomplete or contradict each other.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The file no longer turns TLS on.
    #[error("`tls_server_config` was removed, but TLS stays on until a restart")]
    TlsRemoved,
}

/// The web configuration and its TLS settings, which follow their files.
pub struct WebFile {
    /// For each request.
    pub config: FileValue<WebConfig, WebFileError>,
    /// For each connection. `None` for plain HTTP.
    pub tls: FileValue<Option<Arc<ServerTls>>, WebFileError>,
}

impl WebFile {
    /// Reads the file. An empty path stands for no settings.
    ///
    /// # Errors
    /// All mistakes of the file, or the first certificate or key that cannot be used.
    pub fn open(path: &Path) -> Result<Self, Arc<WebFileError>> {
        let path = path.to_owned();
        let read = move |files: &mut FileReader| -> Result<_, WebFileError> {
            if path.as_os_str().is_empty() {
                return Ok(WebConfig::default());
            }
            Ok(WebConfig::parse(&files.text(&path)?, &path.to_string_lossy())?)
        };
        let (config, was_on) = (FileValue::new(read.clone()), AtomicBool::new(false));
        let tls = FileValue::new(move |files| {
            let config = read(files)?;
            let protocols: &[&str] = if config.http2 { &["h2", "http/1.1"] } else { &["http/1.1"] };
            let tls = config.tls.map(|tls| server_tls(&tls, protocols, files).map(Arc::new)).transpose()?;
            if was_on.fetch_or(tls.is_some(), Ordering::Relaxed) && tls.is_none() {
                return Err(WebFileError::TlsRemoved);
            }
            Ok(tls)
        });
        tls.current()?;
        Ok(Self { config, tls })
    }

    /// The settings for a new connection, or `None` for plain HTTP.
    pub fn server_tls(&self) -> Option<Arc<ServerTls>> {
        self.tls.last_good().and_then(Arc::unwrap_or_clone)
    }

    /// Settings that are valid but have no effect.
    pub fn warnings(&self) -> Vec<String> {
        let of_file = self.config.last_good().map(|config| config.warnings.clone());
        of_file.into_iter().chain(self.server_tls().map(|tls| tls.warnings.clone())).flatten().collect()
    }
}

/// Reads the files of a server's TLS settings. `protocols` are names for ALPN.
///
/// # Errors
/// The file or the setting that cannot be used, and why.
pub fn server_tls(
    settings: &ServerTlsConfig,
    protocols: &[&str],
    files: &mut FileReader,
) -> Result<ServerTls, WebFileError> {
    let pair = settings.cert.as_ref().zip(settings.key.as_ref());
    let (cert, key) = pair.ok_or(TlsError::Unusable("TLS needs a certificate and its key"))?;
    let own = KeyedChain::parse(&files.secret(cert)?, &files.secret(key)?)
        .map_err(|why| WebFileError::KeyPair(shown(cert), shown(key), why))?;
    let client_cas = match &settings.client_ca {
        Some(ca) => koios_tls::certificates(files.secret(ca)?.as_bytes())
            .ok()
            .filter(|all| !all.is_empty())
            .ok_or_else(|| WebFileError::ClientCa(shown(ca)))?,
        None if settings.client_auth.is_some_and(|a| a.is_verified) => {
            rustls_native_certs::load_native_certs().certs
        }
        None => Vec::new(),
    };
    let list = match &settings.client_ca {
        Some(SecretSource::File(ca)) => files.text_or_empty(&ca.with_file_name(Revocations::FILE))?,
        _ => String::new(),
    };
    // The file of another program may have this name.
    let revoked = Revocations::parse(&list);
    let warning = revoked
        .as_ref()
        .err()
        .map(|why| format!("{} beside the CA of the clients is not used: {why}", Revocations::FILE));
    let mut tls = ServerTls::new(settings, own, client_cas, revoked.unwrap_or_default(), protocols)?;
    tls.warnings.extend(warning);
    Ok(tls)
}

fn shown(source: &SecretSource) -> String {
    match source {
        SecretSource::Inline(_) => "(inline)".to_owned(),
        SecretSource::File(path) => path.display().to_string(),
    }
}
