//! The sections `otlp:`, `tracing:` and `runtime:`.

use crate::http_client::{TlsConfig, tls};
use crate::reader::section_reader::Section;

/// The `otlp:` section, as in Prometheus.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OtlpConfig {
    /// Convert all resource attributes to labels.
    pub promote_all_resource_attributes: bool,
    /// Attributes that are not converted if all others are.
    pub ignore_resource_attributes: Vec<String>,
    /// Resource attributes that are converted to labels.
    pub promote_resource_attributes: Vec<String>,
    /// How names are translated; empty means `UnderscoreEscapingWithSuffixes`.
    pub translation_strategy: String,
    /// Keep `service.name`, `service.namespace` and `service.instance.id` as labels of `target_info`.
    pub keep_identifying_resource_attributes: bool,
    /// Store histograms with explicit buckets as native histograms with custom buckets.
    pub convert_histograms_to_nhcb: bool,
    /// Accept delta temporality.
    pub allow_delta_temporality: bool,
    /// Convert the name and version of the scope to labels.
    pub promote_scope_metadata: bool,
    /// Write `key` before label names that start with a single `_` after sanitizing.
    pub label_name_underscore_sanitization: bool,
    /// Keep repeated underscores.
    pub label_name_preserve_multiple_underscores: bool,
    /// Do not create `target_info` series.
    pub disable_target_info: bool,
}

impl OtlpConfig {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        const STRATEGIES: &[(&str, &str)] = &[
            ("UnderscoreEscapingWithSuffixes", "UnderscoreEscapingWithSuffixes"),
            ("UnderscoreEscapingWithoutSuffixes", "UnderscoreEscapingWithoutSuffixes"),
            ("NoUTF8EscapingWithSuffixes", "NoUTF8EscapingWithSuffixes"),
            ("NoTranslation", "NoTranslation"),
        ];
        let all = s.flag("promote_all_resource_attributes");
        if all {
            s.exclusive("promote_all_resource_attributes", "promote_resource_attributes");
        } else if s.raw("ignore_resource_attributes").is_some_and(|list| !list.is_empty()) {
            let cause =
                "`ignore_resource_attributes` has no effect without `promote_all_resource_attributes: true`";
            s.ctx.error(1310, s.key_span("ignore_resource_attributes"), cause, "set both, or remove it");
        }
        let mut flag = |name: &'static str, default: bool| s.boolean(name).unwrap_or(default);
        Self {
            promote_all_resource_attributes: all,
            keep_identifying_resource_attributes: flag("keep_identifying_resource_attributes", false),
            convert_histograms_to_nhcb: flag("convert_histograms_to_nhcb", false),
            allow_delta_temporality: flag("allow_delta_temporality", false),
            promote_scope_metadata: flag("promote_scope_metadata", false),
            label_name_underscore_sanitization: flag("label_name_underscore_sanitization", true),
            label_name_preserve_multiple_underscores: flag("label_name_preserve_multiple_underscores", true),
            disable_target_info: flag("disable_target_info", false),
            ignore_resource_attributes: s.strings("ignore_resource_attributes"),
            promote_resource_attributes: s.strings("promote_resource_attributes"),
            translation_strategy: s.one_of("translation_strategy", STRATEGIES).unwrap_or("").to_owned(),
        }
    }
}

/// The `tracing:` section.
#[derive(Clone, Debug, PartialEq)]
pub struct TracingConfig {
    /// Whether to send OTLP over gRPC instead of HTTP.
    pub grpc: bool,
    /// Collector address.
    pub endpoint: String,
    /// Fraction of traces that are sent, 0 to 1.
    pub sampling_fraction: f64,
    /// Connect without TLS.
    pub insecure: bool,
    /// The section `tls_config`.
    pub tls: TlsConfig,
    /// Extra headers.
    pub headers: Vec<(String, String)>,
    /// Compress with gzip.
    pub gzip: bool,
    /// Timeout of one export, milliseconds.
    pub timeout_ms: i64,
}

impl TracingConfig {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        let out = Self {
            grpc: s.one_of("client_type", &[("grpc", true), ("http", false)]).unwrap_or(true),
            endpoint: s.string("endpoint").unwrap_or_default(),
            sampling_fraction: s.float_in("sampling_fraction", 0.0..=1.0).unwrap_or(0.0),
            insecure: s.flag("insecure"),
            tls: s.nested("tls_config", tls).unwrap_or_default(),
            headers: s.string_pairs("headers"),
            gzip: s.one_of("compression", &[("gzip", true)]).unwrap_or(false),
            timeout_ms: s.nonzero_duration("timeout").unwrap_or(10_000),
        };
        if out.endpoint.is_empty() {
            s.missing("endpoint", "add `endpoint: host:4317`");
        }
        out
    }
}

/// The `runtime:` section. It configures Go's garbage collector, so it has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeConfig {
    /// `gogc`, as in Prometheus.
    pub gogc: Option<u64>,
}

impl RuntimeConfig {
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        Self { gogc: s.integer_or_off("gogc") }
    }
}
