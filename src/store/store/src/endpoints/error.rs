//! Errors of configuring and finding endpoints.

/// Why an endpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The text is no address.
    #[error("{0:?} is no endpoint. To fix it: write host:port, dns+host:port, dnssrv+name or dnssrvnoa+name")]
    Syntax(String),
    /// The configuration of endpoints is invalid.
    #[error("endpoints: {0}. To fix it: write `endpoints:` with a list of `address:`")]
    Config(#[source] koios_config::yaml::InvalidYaml),
    /// A file of targets is invalid.
    #[error("{0}")]
    Targets(#[source] koios_config::yaml::InvalidYaml),
    /// An address or a file cannot be used.
    #[error("{name}: {source}")]
    Unusable {
        /// The address or path.
        name: String,
        /// What is wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl EndpointError {
    pub(crate) fn unusable(
        name: impl ToString,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self::Unusable { name: name.to_string(), source: source.into() }
    }
}
