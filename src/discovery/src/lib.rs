//! Service discovery: DNS, clouds and registries.

mod counters;
mod dns;
mod target;

use std::sync::Arc;

use koios_config::{ProviderConfig, StaticGroup};
use koios_model::Clock;

pub use counters::counters;

type Result<T> = std::result::Result<T, String>;
type Targets = Result<Vec<StaticGroup>>;

/// One source of targets.
pub struct Provider {
    config: ProviderConfig,
    dns_answers: dns::LastAnswers,
}

impl Provider {
    /// A provider that connects at its first refresh.
    pub fn new(config: &ProviderConfig, _clock: Arc<dyn Clock>) -> Self {
        Self { config: config.clone(), dns_answers: dns::LastAnswers::default() }
    }

    /// Its configuration.
    pub fn config(&self) -> &ProviderConfig {
        &self.config
    }

    /// All current targets.
    ///
    /// # Errors
    /// Why there is no list.
    pub async fn refresh(&self) -> Targets {
        let mut targets = match self.config.mechanism {
            "dns" => dns::targets(self).await?,
            other => return Err(format!("`{other}_sd_configs` is not supported")),
        };
        targets.sort_by(|a, b| (&a.targets, &a.labels).cmp(&(&b.targets, &b.labels)));
        Ok(targets)
    }

    /// Returns when the server reports a change, which DNS never does.
    pub async fn wait_for_change(&self) {
        std::future::pending().await
    }
}
