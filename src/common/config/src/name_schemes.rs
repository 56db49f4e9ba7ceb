//! Enumerations of the configuration: validation scheme, escaping scheme, exposition formats.

use koios_model::labels::{is_legacy_label_name, is_legacy_metric_name};

/// Which metric and label names are valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameScheme {
    /// Any non-empty UTF-8 text.
    #[default]
    Utf8,
    /// `[a-zA-Z_:][a-zA-Z0-9_:]*` for metrics, the same without `:` for labels.
    Legacy,
}

impl NameScheme {
    /// Whether `name` is a valid label name.
    pub fn label_ok(self, name: &str) -> bool {
        match self {
            NameScheme::Utf8 => !name.is_empty(),
            NameScheme::Legacy => is_legacy_label_name(name),
        }
    }

    /// Whether `name` is a valid metric name.
    pub fn metric_ok(self, name: &str) -> bool {
        match self {
            NameScheme::Utf8 => !name.is_empty(),
            NameScheme::Legacy => is_legacy_metric_name(name),
        }
    }

    pub(crate) const CHOICES: &[(&str, Self)] = &[("utf8", Self::Utf8), ("legacy", Self::Legacy)];
}

/// How a scrape requests names that are not valid in the legacy scheme.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EscapingScheme {
    /// No escaping.
    #[default]
    AllowUtf8,
    /// Other characters become `_`.
    Underscores,
    /// `.` becomes `_dot_`, `_` becomes `__`.
    Dots,
    /// `U__` and hexadecimal code points.
    Values,
}

impl EscapingScheme {
    /// The scheme without `metric_name_escaping_scheme`. Where only legacy names are valid, others are asked for with
    /// underscores.
    pub(crate) fn default_for(names: NameScheme) -> Self {
        match names {
            NameScheme::Utf8 => EscapingScheme::AllowUtf8,
            NameScheme::Legacy => EscapingScheme::Underscores,
        }
    }

    /// The name used in the configuration and in the media type parameter `escaping`.
    pub fn as_str(self) -> &'static str {
        Self::CHOICES.iter().find(|(_, v)| *v == self).map_or("allow-utf-8", |(w, _)| w)
    }

    /// All schemes with their names.
    pub const CHOICES: &[(&str, Self)] = &[
        ("allow-utf-8", Self::AllowUtf8),
        ("underscores", Self::Underscores),
        ("dots", Self::Dots),
        ("values", Self::Values),
    ];
}

/// An exposition format that a scrape can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrapeProtocol {
    /// Length-delimited `io.prometheus.client.MetricFamily`.
    PrometheusProto,
    /// Prometheus text 0.0.4.
    PrometheusText004,
    /// Prometheus text 1.0.0, with UTF-8 names.
    PrometheusText100,
    /// OpenMetrics 0.0.1.
    OpenMetrics001,
    /// OpenMetrics 1.0.0.
    OpenMetrics100,
}

impl ScrapeProtocol {
    /// The name used in the configuration.
    pub fn as_str(self) -> &'static str {
        Self::CHOICES.iter().find(|(_, v)| *v == self).map_or("", |(w, _)| w)
    }

    /// Formats to request if the configuration does not set any, preferred first.
    pub const DEFAULT: [Self; 4] =
        [Self::OpenMetrics100, Self::OpenMetrics001, Self::PrometheusText100, Self::PrometheusText004];

    pub(crate) const CHOICES: &'static [(&'static str, ScrapeProtocol)] = &[
        ("PrometheusProto", ScrapeProtocol::PrometheusProto),
        ("PrometheusText0.0.4", ScrapeProtocol::PrometheusText004),
        ("PrometheusText1.0.0", ScrapeProtocol::PrometheusText100),
        ("OpenMetricsText0.0.1", ScrapeProtocol::OpenMetrics001),
        ("OpenMetricsText1.0.0", ScrapeProtocol::OpenMetrics100),
    ];
}
