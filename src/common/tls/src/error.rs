//! The errors of keys, certificates and TLS settings. No message contains a key.

use rustls::pki_types::pem;

/// Why a key, a certificate or a TLS setting cannot be used or created.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A text is not PEM.
    #[error("it is not valid PEM")]
    Pem(#[from] pem::Error),
    /// A key or certificate cannot be created.
    #[error(transparent)]
    Create(#[from] rcgen::Error),
    /// The TLS library refuses the settings.
    #[error(transparent)]
    Settings(#[from] rustls::Error),
    /// This line of a list of revoked certificates has the wrong form.
    #[error("line {0} of the revoked certificates: write `node NAME` or `serial HEX`")]
    RevocationLine(usize),
    /// A cipher suite has an unknown name.
    #[error("unknown cipher: {0}. Write e.g. TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")]
    UnknownCipher(String),
    /// A curve has an unknown name.
    #[error("unknown curve: {0}. Known: {known}", known = crate::server::CURVES.map(|curve| curve.0).join(", "))]
    UnknownCurve(String),
    /// Something is missing, or does not fit the rest.
    #[error("{0}")]
    Unusable(&'static str),
}

impl From<&'static str> for TlsError {
    fn from(why: &'static str) -> Self {
        Self::Unusable(why)
    }
}

impl From<TlsError> for String {
    fn from(error: TlsError) -> Self {
        error.to_string()
    }
}

/// Why the TLS settings of a client cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("unable to use the {what}: {source}")]
pub struct ClientTlsError {
    /// The setting: `CA`, `client certificate`, `client key` or `TLS versions`.
    pub what: &'static str,
    /// What is wrong with it.
    pub source: TlsError,
}

impl ClientTlsError {
    pub(crate) fn new(what: &'static str, source: impl Into<TlsError>) -> Self {
        Self { what, source: source.into() }
    }
}
