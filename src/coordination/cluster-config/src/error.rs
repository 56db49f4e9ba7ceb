//! Errors of loading a configuration.

use koios_ruler::InvalidRuleFiles;
use koios_runtime::AskError;

/// Why a part of the node cannot read or take its settings.
pub type ApplyError = Box<dyn std::error::Error + Send + Sync>;

/// Why a reload failed, in whole or in part.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// The old configuration stays active.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// Everything except some rule files was loaded.
    #[error(transparent)]
    RuleFiles(#[from] InvalidRuleFiles),
    /// The actor did not respond.
    #[error(transparent)]
    Loader(#[from] AskError),
}

/// Mistakes in service discovery, which only a start tolerates. Each comes after the name of its part.
#[derive(Debug, thiserror::Error)]
#[error("{}", Vec::from_iter(.0.iter().map(|(part, why)| format!("{part} has a mistake in {why}"))).join("\n"))]
pub struct DiscoveryMistakes(pub(crate) Vec<(String, String)>);

impl DiscoveryMistakes {
    pub(crate) fn of(config: &koios_config::Config) -> Self {
        Self(config.discovery_mistakes().into_iter().map(|(part, why)| (part, why.to_owned())).collect())
    }
}
