//! The flags of the receiver, and all that decides which series a request becomes.

use koios_config::OtlpConfig;

/// The flags of Prometheus and Thanos for OTLP.
#[derive(clap::Args, Clone, Debug)]
pub struct OtlpArgs {
    /// Accept OTLP metrics over HTTP and gRPC. `=false` turns it off. Default: as --web.enable-remote-write-receiver.
    #[arg(
        long = "web.enable-otlp-receiver",
        value_name = "BOOL",
        default_missing_value = "true",
        num_args = 0..=1,
        require_equals = true
    )]
    pub otlp_receiver: Option<bool>,
    /// Write `target_info` for the resources of OTLP metrics. `=false` turns it off.
    #[arg(
        long = "receive.otlp-enable-target-info",
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        require_equals = true,
        action = clap::ArgAction::Set
    )]
    pub otlp_target_info: bool,
    /// A resource attribute that becomes a label, beside those in `otlp.promote_resource_attributes`. Repeatable.
    #[arg(long = "receive.otlp-promote-resource-attributes", value_name = "NAME")]
    pub otlp_promoted_attributes: Vec<String>,
}

impl OtlpArgs {
    /// The `otlp:` section with the flags applied.
    pub fn apply(&self, section: &OtlpConfig) -> OtlpConfig {
        let mut config = section.clone();
        config.disable_target_info |= !self.otlp_target_info;
        config.promote_resource_attributes.extend(self.otlp_promoted_attributes.iter().cloned());
        config
    }
}

/// What happens to metrics with delta temporality.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeltaMode {
    /// They are refused, unless `otlp.allow_delta_temporality` is set. That means `Native`.
    #[default]
    Refuse,
    /// Each delta is stored as it is.
    Native,
    /// Deltas are added up, and the totals are stored.
    Cumulative,
}

/// How one request is translated.
#[derive(Clone, Debug, Default)]
pub struct Translation {
    /// The `otlp:` section.
    pub config: OtlpConfig,
    /// What the feature flags say about deltas.
    pub deltas: DeltaMode,
    /// Series get `__type__` and `__unit__`.
    pub type_and_unit_labels: bool,
    /// The lookback of queries, milliseconds. Samples of `target_info` are half of it apart.
    pub lookback_ms: i64,
}

impl Translation {
    /// Whether names may have only the characters that Prometheus 2 allows.
    pub(crate) fn escapes(&self) -> bool {
        !matches!(&*self.config.translation_strategy, "NoUTF8EscapingWithSuffixes" | "NoTranslation")
    }

    /// Whether metric names end with their unit and type.
    pub(crate) fn adds_suffixes(&self) -> bool {
        !matches!(&*self.config.translation_strategy, "UnderscoreEscapingWithoutSuffixes" | "NoTranslation")
    }

    pub(crate) fn delta_mode(&self) -> DeltaMode {
        match self.deltas {
            DeltaMode::Refuse if self.config.allow_delta_temporality => DeltaMode::Native,
            mode => mode,
        }
    }

    /// Whether a resource attribute becomes a label of all series of the resource.
    pub(crate) fn promotes(&self, key: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name.trim() == key);
        let config = &self.config;
        is_in(&config.promote_resource_attributes)
            || (config.promote_all_resource_attributes && !is_in(&config.ignore_resource_attributes))
    }
}
