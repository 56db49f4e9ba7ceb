//! Thanos' flags for traces, which come before the `tracing:` section.

use std::path::PathBuf;

use koios_config::{Config, TracingConfig, parse_thanos_tracing};

use crate::environment::Environment;

/// See the module documentation.
#[derive(clap::Args, Clone, Debug)]
pub struct TracingArgs {
    /// Where traces go, as Thanos' YAML with `type: OTLP`. Replaces the section `tracing`.
    #[arg(long = "tracing.config", value_name = "YAML")]
    pub tracing_config: Option<String>,
    /// The same as a file. It is read again at each reload.
    #[arg(long = "tracing.config-file", value_name = "FILE")]
    pub tracing_config_file: Option<PathBuf>,
}

impl TracingArgs {
    /// Sends traces as the flags or the configuration say, from now on. A flag that cannot be used is logged, and the node runs
    /// without it.
    pub fn apply(&self, config: &Config) {
        let flagged = self.read().unwrap_or_else(|err| {
            tracing::warn!(err, "--tracing.config or --tracing.config-file has no effect");
            None
        });
        let configured = flagged.or_else(|| config.tracing.clone());
        crate::QUEUE.configure(Environment(&|name| std::env::var(name).ok()).apply(configured));
    }

    fn read(&self) -> Result<Option<TracingConfig>, String> {
        let (text, name) = match (&self.tracing_config, &self.tracing_config_file) {
            (Some(text), _) => (text.clone(), "--tracing.config".to_owned()),
            (None, Some(path)) => {
                let name = path.display().to_string();
                (koios_model::read_text(path).map_err(|e| format!("{name}: {e}"))?, name)
            }
            (None, None) => return Ok(None),
        };
        if text.trim().is_empty() {
            return Ok(None);
        }
        let other =
            "Koios sends traces only by OTLP. Write `type: OTLP`; Jaeger and the other systems take that too";
        parse_thanos_tracing(&text, &name).map_err(|e| e.to_string())?.ok_or(other.to_owned()).map(Some)
    }
}
