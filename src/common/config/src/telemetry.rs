//! The sections `otlp:`, `tracing:` and `runtime:`, and the YAML of Thanos' `--tracing.config`.

use std::path::PathBuf;

use crate::cluster_part::secret_sources;
use crate::error::ConfigErrors;
use crate::http_client::{HttpClientConfig, HttpHeader, SecretSource, tls};
use crate::reader::document::read_document;
use crate::reader::section_reader::Section;
use crate::secrets::secret::Secret;

/// The `otlp:` section, as in Prometheus.
#[derive(Clone, Debug, PartialEq)]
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

impl Default for OtlpConfig {
    fn default() -> Self {
        read_document("{}", "", Self::read)
            .unwrap_or_else(|e| unreachable!("BUG: an empty `otlp` is refused: {e}"))
    }
}

impl OtlpConfig {
    /// The values of `translation_strategy`.
    pub const STRATEGIES: [&str; 4] = [
        "UnderscoreEscapingWithSuffixes",
        "UnderscoreEscapingWithoutSuffixes",
        "NoUTF8EscapingWithSuffixes",
        "NoTranslation",
    ];

    pub(crate) fn read(s: &mut Section<'_>) -> Self {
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
            translation_strategy: s
                .one_of("translation_strategy", &Self::STRATEGIES.map(|name| (name, name)))
                .unwrap_or("")
                .to_owned(),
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
    /// Whether the decision of a caller counts instead of the fraction.
    pub follows_parent: bool,
    /// Connect without TLS.
    pub insecure: bool,
    /// `tls_config` and `headers`.
    pub http: HttpClientConfig,
    /// Attributes of the resource that replace the usual ones or add to them.
    pub resource: Vec<(String, String)>,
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
            follows_parent: true,
            http: collector_client(s),
            resource: Vec::new(),
            gzip: s.one_of("compression", &[("gzip", true)]).unwrap_or(false),
            timeout_ms: s.nonzero_duration("timeout").unwrap_or(10_000),
        };
        if out.endpoint.is_empty() {
            s.missing("endpoint", "add `endpoint: host:4317`");
        }
        out
    }

    /// Thanos' example has every field, with empty values.
    fn read_thanos(s: &mut Section<'_>) -> Self {
        let mut word = |name| s.non_empty(name).unwrap_or_default().to_lowercase();
        let (grpc, gzip) = (word("client_type") != "http", word("compression") == "gzip");
        let (sampler, fraction) = (word("sampler_type"), word("sampler_param").parse::<f64>());
        let sampling_fraction = match sampler.trim_start_matches("parentbased") {
            "neversample" => 0.0,
            "traceidratiobased" => fraction.unwrap_or(1.0),
            _ => 1.0,
        };
        let default_endpoint = if grpc { "localhost:4317" } else { "localhost:4318" };
        let mut endpoint = s.non_empty("endpoint").unwrap_or_else(|| default_endpoint.to_owned());
        endpoint.extend(s.non_empty("url_path").map(|path| format!("/{}", path.trim_start_matches('/'))));
        let mut resource =
            Vec::from_iter(s.non_empty("service_name").map(|name| ("service.name".to_owned(), name)));
        resource.extend(s.string_pairs("resource_attributes"));
        ["reconnection_period", "retry_config"].into_iter().for_each(|name| s.allow(name));
        Self {
            grpc,
            endpoint,
            sampling_fraction,
            follows_parent: !["alwayssample", "neversample", "traceidratiobased"].contains(&&*sampler),
            insecure: s.flag("insecure"),
            http: collector_client(s),
            resource,
            gzip,
            timeout_ms: s.duration("timeout").filter(|ms| *ms > 0).unwrap_or(10_000),
        }
    }

    /// The files with its certificates and key.
    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        secret_sources(&mut self.http).into_iter().filter_map(SecretSource::path_mut)
    }
}

/// The values of headers are secrets, because they are how a collector knows the sender.
fn collector_client(s: &mut Section<'_>) -> HttpClientConfig {
    let mut headers = Vec::new();
    for (name, value) in s.pairs("headers") {
        s.ctx.mark_secret(value.span);
        headers.push(HttpHeader {
            name: name.text,
            values: vec![SecretSource::Inline(Secret::new(value.text))],
        });
    }
    HttpClientConfig {
        tls: s.nested("tls_config", tls).unwrap_or_default(),
        headers,
        ..HttpClientConfig::default()
    }
}

/// Reads the YAML of Thanos' `--tracing.config`. `None` if its `type` is not OTLP.
///
/// # Errors
/// All mistakes, in file order.
pub fn parse_thanos_tracing(text: &str, name: &str) -> Result<Option<TracingConfig>, ConfigErrors> {
    read_document(text, name, |s| {
        if !s.string("type").is_some_and(|kind| kind.eq_ignore_ascii_case("otlp")) {
            s.allow("config");
            return None;
        }
        s.nested("config", TracingConfig::read_thanos)
            .or_else(|| read_document("{}", name, TracingConfig::read_thanos).ok())
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracing_as_thanos_takes_it() {
        let read = |config: &str| {
            parse_thanos_tracing(&format!("type: otlp\nconfig: {{{config}}}"), "").unwrap().unwrap()
        };
        let example = "client_type: '', service_name: '', resource_attributes: {}, reconnection_period: 0s, compression: '', \
            insecure: false, endpoint: '', url_path: '', timeout: 0s, retry_config: {retry_enabled: false}, headers: {}, \
            tls_config: {ca_file: '', cert_file: '', key_file: '', server_name: '', insecure_skip_verify: false, \
            min_version: ''}, sampler_type: '', sampler_param: ''";
        assert_eq!(read(example), read(""));
        assert_eq!((read("").sampling_fraction, read("").follows_parent), (1.0, true));
        let c = read(
            "client_type: http, endpoint: 'a:1', url_path: t, sampler_type: traceidratiobased, sampler_param: 0.1",
        );
        assert_eq!(
            (c.grpc, &*c.endpoint, c.sampling_fraction, c.follows_parent),
            (false, "a:1/t", 0.1, false)
        );
        assert_eq!(parse_thanos_tracing("type: JAEGER\nconfig: {a: b}", "").unwrap(), None);
    }

    #[test]
    fn headers_for_a_collector_are_secrets() {
        let config =
            crate::parse("tracing: {endpoint: 'a:1', headers: {Authorization: hunter2}}", "").unwrap();
        assert!(!format!("{config:?} {}", config.redacted_yaml()).contains("hunter2"));
        assert!(config.cluster_part().tracing.as_ref().unwrap().has_secret);
    }
}
