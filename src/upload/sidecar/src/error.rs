//! Why the sidecar cannot start, or cannot reload its Prometheus.

use std::path::PathBuf;

use koios_config::ConfigErrors;

/// A flag of the sidecar has a value that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SidecarError {
    /// `--prometheus.url` is not the URL of a host.
    #[error("--prometheus.url: {url:?}: {source}. Write http://HOST:PORT")]
    Url {
        /// The value of the flag, without a password.
        url: String,
        /// What is wrong with the URL.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// `--prometheus.min-time` is neither a time nor a duration.
    #[error(
        "--prometheus.min-time: {0:?} is not a valid time. To fix it: write a time like 2026-01-31T00:00:00Z, or a \
         duration like 2d"
    )]
    MinTime(String),
    /// The file with the settings of the HTTP client cannot be read.
    #[error("--prometheus.http-client-file: {}: {source}. Check the path", file.display())]
    ClientFile {
        /// The value of the flag.
        file: PathBuf,
        /// Why it gives no text.
        source: koios_model::TextError,
    },
    /// The settings of the HTTP client are invalid.
    #[error("{0}")]
    ClientConfig(#[from] ConfigErrors),
    /// The URL has a user, and the named file or flag has credentials too.
    #[error(
        "{0}: credentials are set twice, here and in --prometheus.url. To fix it: remove the user from the URL"
    )]
    CredentialsTwice(String),
    /// `--shipper.meta-file-name` is empty or a path.
    #[error("--shipper.meta-file-name: {0:?} is not a valid file name. Omit the flag to use the default")]
    MetaFileName(String),
    /// `--prometheus.data-dir` is not a directory.
    #[error("--prometheus.data-dir: {} is not a directory. Set the data directory of the Prometheus", .0.display())]
    DataDir(PathBuf),
}

/// Why the Prometheus has not loaded its newest files.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The files cannot be read or written.
    #[error("{0}")]
    Files(String),
    /// The Prometheus cannot be reached, or refuses them.
    #[error("{0}")]
    Prometheus(String),
}
