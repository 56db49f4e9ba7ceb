//! `--web.config.file` and the certificates that it names, as they are on the disk now.
//!
//! While the file is invalid, requests fail, as in Prometheus. Invalid certificates leave the last valid ones in use.
//! A change can turn TLS on, but only a restart turns it off.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use koios_config::{ConfigErrors, SecretSource, ServerTlsConfig, WebConfig};
use koios_tls::{KeyedChain, ServerTls};

use crate::file_value::{FileReader, FileValue};

/// The web configuration and its TLS settings, which follow their files.
pub struct WebFile {
    /// For each request.
    pub config: FileValue<WebConfig>,
    /// For each connection. `None` for plain HTTP.
    pub tls: FileValue<Option<Arc<ServerTls>>>,
}

impl WebFile {
    /// Reads the file. An empty path stands for no settings.
    ///
    /// # Errors
    /// All mistakes of the file, or the first certificate or key that cannot be used.
    pub fn open(path: &Path) -> Result<Self, String> {
        let path = path.to_owned();
        let read = move |files: &mut FileReader| {
            if path.as_os_str().is_empty() {
                Ok(WebConfig::default())
            } else {
                // Without the lines of the file: if it does not parse, nobody knows which have keys and hashes.
                WebConfig::parse(&files.text(&path)?, &path.to_string_lossy()).map_err(|errors| {
                    Vec::from_iter(errors.0.into_iter().map(|error| ConfigErrors(vec![error]).summary()))
                        .join("\n")
                })
            }
        };
        let (config, was_on) = (FileValue::new(read.clone()), AtomicBool::new(false));
        let tls = FileValue::new(move |files| {
            let config = read(files)?;
            let protocols: &[&str] = if config.http2 { &["h2", "http/1.1"] } else { &["http/1.1"] };
            let tls = config.tls.map(|tls| server_tls(&tls, protocols, files).map(Arc::new)).transpose()?;
            if was_on.fetch_or(tls.is_some(), Ordering::Relaxed) && tls.is_none() {
                return Err("`tls_server_config` was removed, but TLS stays on until a restart".to_owned());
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
) -> Result<ServerTls, String> {
    let (cert, key) =
        settings.cert.as_ref().zip(settings.key.as_ref()).ok_or("TLS needs a certificate and its key")?;
    let own = KeyedChain::parse(&files.secret(cert)?, &files.secret(key)?)
        .map_err(|why| format!("certificate {} with key {}: {why}", shown(cert), shown(key)))?;
    let client_cas = match &settings.client_ca {
        Some(ca) => koios_tls::certificates(files.secret(ca)?.as_bytes())
            .ok()
            .filter(|all| !all.is_empty())
            .ok_or_else(|| format!("client CA {}: no CERTIFICATE in PEM format", shown(ca)))?,
        None if settings.client_auth.is_some_and(|a| a.is_verified) => {
            rustls_native_certs::load_native_certs().certs
        }
        None => Vec::new(),
    };
    Ok(ServerTls::new(settings, own, client_cas, protocols)?)
}

fn shown(source: &SecretSource) -> String {
    match source {
        SecretSource::Inline(_) => "(inline)".to_owned(),
        SecretSource::File(path) => path.display().to_string(),
    }
}
