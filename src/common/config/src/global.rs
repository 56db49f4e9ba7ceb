//! The `global:` section and the limits that jobs inherit from it.

use std::path::PathBuf;

use koios_model::Labels;

use crate::name_schemes::{EscapingScheme, NameScheme, ScrapeProtocol};
use crate::reader::document::default_by_reading;
use crate::reader::section_reader::{Section, SpannedText, one_of};
use crate::reader::yaml::YamlError;

/// Limits for one scrape; 0 means no limit. Samples and labels are counted after metric relabeling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrapeLimits {
    /// Size of the decompressed body, bytes.
    pub body_size: u64,
    /// Number of samples.
    pub samples: u64,
    /// Number of targets of one job after relabeling.
    pub targets: u64,
    /// Number of labels of one series.
    pub labels: u64,
    /// Length of a label name, bytes.
    pub label_name_length: u64,
    /// Length of a label value, bytes.
    pub label_value_length: u64,
    /// Number of dropped targets per job that `/api/v1/targets` shows.
    pub keep_dropped_targets: u64,
}

impl ScrapeLimits {
    /// Reads the limits of a section. A missing limit and 0 are inherited from `base`, as in Prometheus.
    pub(crate) fn read(s: &mut Section<'_>, base: ScrapeLimits) -> ScrapeLimits {
        let mut or = |name: &'static str, base: u64| s.integer(name).filter(|v| *v != 0).unwrap_or(base);
        ScrapeLimits {
            samples: or("sample_limit", base.samples),
            targets: or("target_limit", base.targets),
            labels: or("label_limit", base.labels),
            label_name_length: or("label_name_length_limit", base.label_name_length),
            label_value_length: or("label_value_length_limit", base.label_value_length),
            keep_dropped_targets: or("keep_dropped_targets", base.keep_dropped_targets),
            body_size: s.size("body_size_limit").filter(|v| *v != 0).unwrap_or(base.body_size),
        }
    }
}

/// The `global:` section with defaults filled in. Durations are milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct GlobalConfig {
    /// Time between scrapes.
    pub scrape_interval_ms: i64,
    /// Timeout of a scrape.
    pub scrape_timeout_ms: i64,
    /// Exposition formats to request, preferred first.
    pub scrape_protocols: Vec<ScrapeProtocol>,
    /// Time between rule evaluations.
    pub evaluation_interval_ms: i64,
    /// Offset of rule evaluations into the past.
    pub rule_query_offset_ms: i64,
    /// Labels added to all series and alerts that are sent to other systems. Environment variables are
    /// expanded.
    pub external_labels: Labels,
    /// Log file for queries.
    pub query_log_file: Option<PathBuf>,
    /// Log file for failed scrapes.
    pub scrape_failure_log_file: Option<PathBuf>,
    /// Limits that jobs inherit.
    pub limits: ScrapeLimits,
    /// Which metric and label names are valid.
    pub name_scheme: NameScheme,
    /// How other names are escaped in a scrape.
    pub escaping_scheme: EscapingScheme,
    /// Request and store native histograms.
    pub scrape_native_histograms: bool,
    /// Convert classic histograms to native histograms with custom buckets.
    pub convert_classic_histograms_to_nhcb: bool,
    /// Store the classic buckets of native histograms too.
    pub always_scrape_classic_histograms: bool,
    /// Also store `scrape_timeout_seconds`, `scrape_sample_limit` and `scrape_body_size_bytes`.
    pub extra_scrape_metrics: bool,
}

default_by_reading!(GlobalConfig, |s| GlobalConfig::read(s, &|_| None));

impl GlobalConfig {
    pub(crate) fn read(s: &mut Section<'_>, env: &dyn Fn(&str) -> Option<String>) -> Self {
        let interval = s.nonzero_duration("scrape_interval").unwrap_or(60_000);
        let timeout = s.nonzero_duration("scrape_timeout");
        if let Some(timeout) = timeout.filter(|t| *t > interval) {
            timeout_too_long(s, timeout, interval, None);
        }
        let scheme = s.one_of("metric_name_validation_scheme", NameScheme::CHOICES).unwrap_or_default();
        let native = s.flag("scrape_native_histograms");
        let out = Self {
            scrape_interval_ms: interval,
            scrape_timeout_ms: timeout.unwrap_or(interval.min(10_000)),
            scrape_protocols: protocols(s).unwrap_or_else(|| default_protocols(native)),
            evaluation_interval_ms: s.nonzero_duration("evaluation_interval").unwrap_or(60_000),
            rule_query_offset_ms: s.duration("rule_query_offset").unwrap_or(0),
            external_labels: external_labels(s, scheme, env),
            query_log_file: s.path("query_log_file"),
            scrape_failure_log_file: s.path("scrape_failure_log_file"),
            limits: ScrapeLimits::read(s, ScrapeLimits::default()),
            name_scheme: scheme,
            escaping_scheme: s
                .one_of("metric_name_escaping_scheme", EscapingScheme::CHOICES)
                .unwrap_or(EscapingScheme::default_for(scheme)),
            scrape_native_histograms: native,
            convert_classic_histograms_to_nhcb: s.flag("convert_classic_histograms_to_nhcb"),
            always_scrape_classic_histograms: s.flag("always_scrape_classic_histograms"),
            extra_scrape_metrics: s.flag("extra_scrape_metrics"),
        };
        if scheme == NameScheme::Legacy
            && out.escaping_scheme == EscapingScheme::AllowUtf8
            && s.has("metric_name_escaping_scheme")
        {
            let cause = "`allow-utf-8` escaping needs `metric_name_validation_scheme: utf8`";
            s.invalid(1304, "metric_name_escaping_scheme", cause, "use `underscores`, `dots` or `values`");
        }
        out
    }
}

/// Formats to request without `scrape_protocols`. Protobuf comes first if native histograms are scraped.
pub(crate) fn default_protocols(native: bool) -> Vec<ScrapeProtocol> {
    let first = native.then_some(ScrapeProtocol::PrometheusProto);
    first.into_iter().chain(ScrapeProtocol::DEFAULT).collect()
}

/// Reads `scrape_protocols`, if it is set.
pub(crate) fn protocols(s: &mut Section<'_>) -> Option<Vec<ScrapeProtocol>> {
    let texts: Vec<SpannedText> = s.texts("scrape_protocols");
    let mut out = Vec::new();
    for text in &texts {
        let Some(protocol) = one_of(s.ctx, "scrape_protocols", text, ScrapeProtocol::CHOICES) else {
            continue;
        };
        if out.contains(&protocol) {
            s.ctx.error(1305, text.span, format!("`{}` is listed twice", text.text), "remove one of the two");
        }
        out.push(protocol);
    }
    (!out.is_empty()).then_some(out)
}

/// Reports a `scrape_timeout` that is greater than its `scrape_interval`.
pub(crate) fn timeout_too_long(s: &Section<'_>, timeout: i64, interval: i64, job: Option<&str>) {
    use koios_model::duration::format_duration as show;
    let whose = job.map_or("global".to_owned(), |j| format!("job {j:?}"));
    let cause = format!(
        "{whose}: scrape_timeout {} is greater than scrape_interval {}",
        show(timeout),
        show(interval)
    );
    let fix = format!("set `scrape_timeout` to at most {}, or raise `scrape_interval`", show(interval));
    let error = *YamlError::new(1302, s.value_span("scrape_timeout"), cause, fix);
    let related = s.raw("scrape_interval").map(|value| (value.span, "the interval is set here".to_owned()));
    s.ctx.report(YamlError { related, ..error });
}

fn external_labels(s: &mut Section<'_>, scheme: NameScheme, env: &dyn Fn(&str) -> Option<String>) -> Labels {
    let ctx = s.ctx;
    let mut pairs = Vec::new();
    for (name, value) in s.pairs("external_labels") {
        check_label_name(s, scheme, &name);
        if name.text == "__name__" {
            ctx.error(1207, name.span, "`__name__` cannot be an external label", "choose another label name");
        }
        pairs.push((name.text, expand(&value.text, env)));
    }
    Labels::from_pairs(pairs)
}

/// Reports a label name that is not valid in the scheme.
pub(crate) fn check_label_name(s: &Section<'_>, scheme: NameScheme, name: &SpannedText) {
    if !scheme.label_ok(&name.text) {
        let fix = match scheme {
            NameScheme::Utf8 => "give the label a name",
            NameScheme::Legacy => "use letters, digits and `_`, not starting with a digit",
        };
        s.ctx.error(1207, name.span, format!("{:?} is not a valid label name", name.text), fix);
    }
}

/// Expands `$VAR` and `${VAR}`. `$$` is a dollar sign. A variable that is not set becomes an empty text.
pub(crate) fn expand(text: &str, env: &dyn Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some((name, after)) = rest.strip_prefix('{').and_then(|r| r.split_once('}')) {
            out.push_str(&env(name).unwrap_or_default());
            rest = after;
        } else {
            let end = rest.bytes().take_while(|b| b.is_ascii_alphanumeric() || *b == b'_').count();
            if end == 0 {
                out.push('$');
            } else {
                out.push_str(&env(&rest[..end]).unwrap_or_default());
            }
            rest = &rest[end..];
        }
    }
    out.push_str(rest);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_as_documented() {
        let env = |n: &str| (n == "A").then(|| "x".to_owned());
        for (text, want) in [
            ("$A-${A}", "x-x"),
            ("$$A", "$A"),
            ("${NO}|$NO|", "||"),
            ("a$", "a$"),
            ("${A", "${A"),
            ("$-", "$-"),
        ] {
            assert_eq!(expand(text, &env), want, "{text}");
        }
    }
}
