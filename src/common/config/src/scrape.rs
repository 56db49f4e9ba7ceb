//! One job of `scrape_configs:`.

use std::path::PathBuf;

use crate::error::GeneratedJobError;
use crate::global::{GlobalConfig, ScrapeLimits, default_protocols, protocols, timeout_too_long};
use crate::http_client::HttpClientConfig;
use crate::kubernetes_sd::{self, KubernetesSd};
use crate::name_schemes::{EscapingScheme, NameScheme, ScrapeProtocol};
use crate::providers::{self, ProviderConfig};
use crate::reader::document::read_document;
use crate::reader::section_reader::{Section, SpannedText, scalar};
use crate::reader::yaml::{YamlEntry, YamlError, YamlKind, YamlSpan};
use crate::relabel::{RelabelRule, rules};
use crate::service_discovery::{FileSd, HttpSd, StaticGroup, file_sd, http_sd, static_group};

/// URL scheme of targets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scheme {
    /// `http`
    #[default]
    Http,
    /// `https`
    Https,
}

impl Scheme {
    /// The scheme as in a URL.
    pub fn as_str(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
        }
    }

    pub(crate) const CHOICES: &'static [(&'static str, Scheme)] =
        &[("http", Scheme::Http), ("https", Scheme::Https)];

    /// Reads the field `scheme`, whose case does not matter (RFC 3986, section 3.1).
    pub(crate) fn read(s: &mut Section<'_>) -> Self {
        let written = s.string("scheme").unwrap_or_default();
        let known = Self::CHOICES.iter().find(|(name, _)| name.eq_ignore_ascii_case(&written));
        let is_text = !written.is_empty();
        let reported = || is_text.then(|| s.one_of("scheme", Self::CHOICES))?;
        known.map(|(_, scheme)| *scheme).or_else(reported).unwrap_or_default()
    }
}

/// One scrape job with inherited and default values. Durations are milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct ScrapeConfig {
    /// Unique name. It becomes the label `job`.
    pub job_name: String,
    /// Time between scrapes.
    pub scrape_interval_ms: i64,
    /// Timeout of a scrape. At most the interval.
    pub scrape_timeout_ms: i64,
    /// Exposition formats to request, preferred first.
    pub scrape_protocols: Vec<ScrapeProtocol>,
    /// Whether start timestamps are read. Not a key: see `with_start_timestamps`.
    pub start_timestamps: bool,
    /// Whether series get the labels `__type__` and `__unit__`. Not a key: a feature of the node sets it.
    pub type_and_unit_labels: bool,
    /// Format to assume if the `Content-Type` of the response is missing or unknown.
    pub fallback_scrape_protocol: Option<ScrapeProtocol>,
    /// URL path.
    pub metrics_path: String,
    /// URL scheme.
    pub scheme: Scheme,
    /// URL parameters.
    pub params: Vec<(String, Vec<String>)>,
    /// Exposed labels take precedence over target labels.
    pub honor_labels: bool,
    /// Store exposed timestamps.
    pub honor_timestamps: bool,
    /// Write staleness markers for series with exposed timestamps too.
    pub track_timestamps_staleness: bool,
    /// Request gzip compression.
    pub enable_compression: bool,
    /// Limits for samples, labels and targets.
    pub limits: ScrapeLimits,
    /// Maximum number of buckets of a native histogram; 0 means no limit.
    pub native_histogram_bucket_limit: u64,
    /// Minimum growth factor between buckets of a native histogram; 0 keeps the exposed resolution.
    pub native_histogram_min_bucket_factor: f64,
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
    /// Store three additional `scrape_…` series, see `GlobalConfig::extra_scrape_metrics`.
    pub extra_scrape_metrics: bool,
    /// HTTP client settings.
    pub http: HttpClientConfig,
    /// Targets from `static_configs`.
    pub static_configs: Vec<StaticGroup>,
    /// Targets from files.
    pub file_sd_configs: Vec<FileSd>,
    /// Targets from Kubernetes.
    pub kubernetes_sd_configs: Vec<KubernetesSd>,
    /// Targets from HTTP servers.
    pub http_sd_configs: Vec<HttpSd>,
    /// Targets from DNS, clouds and registries.
    pub providers: Vec<ProviderConfig>,
    /// Entries of service discovery that are left out, each with its mistake.
    pub discovery_problems: Vec<String>,
    /// Log file for failed scrapes.
    pub scrape_failure_log_file: Option<PathBuf>,
    /// Relabel rules for targets.
    pub relabel_configs: Vec<RelabelRule>,
    /// Relabel rules for samples.
    pub metric_relabel_configs: Vec<RelabelRule>,
}

impl ScrapeConfig {
    /// A job with the defaults of `global` and no targets.
    pub fn named(job_name: impl Into<String>, global: &GlobalConfig) -> Self {
        Self {
            job_name: job_name.into(),
            scrape_interval_ms: global.scrape_interval_ms,
            scrape_timeout_ms: global.scrape_timeout_ms,
            scrape_protocols: global.scrape_protocols.clone(),
            start_timestamps: false,
            type_and_unit_labels: false,
            fallback_scrape_protocol: None,
            metrics_path: "/metrics".into(),
            scheme: Scheme::Http,
            params: Vec::new(),
            honor_labels: false,
            honor_timestamps: true,
            track_timestamps_staleness: false,
            enable_compression: true,
            limits: global.limits,
            native_histogram_bucket_limit: 0,
            native_histogram_min_bucket_factor: 0.0,
            name_scheme: global.name_scheme,
            escaping_scheme: global.escaping_scheme,
            scrape_native_histograms: global.scrape_native_histograms,
            convert_classic_histograms_to_nhcb: global.convert_classic_histograms_to_nhcb,
            always_scrape_classic_histograms: global.always_scrape_classic_histograms,
            extra_scrape_metrics: global.extra_scrape_metrics,
            http: HttpClientConfig::default(),
            static_configs: Vec::new(),
            file_sd_configs: Vec::new(),
            kubernetes_sd_configs: Vec::new(),
            http_sd_configs: Vec::new(),
            providers: Vec::new(),
            discovery_problems: Vec::new(),
            scrape_failure_log_file: global.scrape_failure_log_file.clone(),
            relabel_configs: Vec::new(),
            metric_relabel_configs: Vec::new(),
        }
    }

    /// The message for users if a service discovery of the job has a mistake.
    pub fn discovery_warning(&self) -> Option<String> {
        let all = &self.discovery_problems;
        (!all.is_empty())
            .then(|| format!("job {:?} has no targets from {}", self.job_name, all.join("; nor from ")))
    }

    /// Whether Prometheus would refuse an entry of its service discovery.
    pub fn has_discovery_mistake(&self) -> bool {
        !self.discovery_problems.is_empty()
    }

    /// Reads a generated job, which is one mapping in flow style.
    ///
    /// # Errors
    /// Cause and fix of each mistake, without the text, which may have secrets.
    pub fn parse(text: &str, global: &GlobalConfig) -> Result<Self, GeneratedJobError> {
        let read =
            read_document(&format!("scrape_configs: [{text}]"), "generated", |s| jobs(s, global).pop());
        read.map_err(GeneratedJobError::Invalid)?.ok_or(GeneratedJobError::Empty)
    }

    /// Reads one job.
    pub(crate) fn read(s: &mut Section<'_>, global: &GlobalConfig) -> (Self, Option<SpannedText>) {
        let name = s.text("job_name").filter(|t| !t.text.is_empty());
        if name.is_none()
            && !matches!(s.raw("job_name").map(|n| &n.kind), Some(YamlKind::Seq(_) | YamlKind::Map(_)))
        {
            s.missing("job_name", "add `job_name: NAME`; it becomes the label `job`");
        }
        let mut c = Self::named(name.as_ref().map_or("", |t| &t.text), global);
        c.times(s, global);
        c.formats(s, global);
        c.request(s);
        c.limits = ScrapeLimits::read(s, global.limits);
        c.native_histogram_bucket_limit = s.integer("native_histogram_bucket_limit").unwrap_or(0);
        c.native_histogram_min_bucket_factor = s.float("native_histogram_min_bucket_factor").unwrap_or(0.0);
        c.read_targets(s);
        c.metric_relabel_configs = rules(s, "metric_relabel_configs", c.name_scheme);
        c.scrape_failure_log_file = s.path("scrape_failure_log_file").or(c.scrape_failure_log_file);
        (c, name)
    }

    /// Reads how targets are found and reached. A set of Alertmanagers has the same fields.
    pub(crate) fn read_targets(&mut self, s: &mut Section<'_>) {
        self.http = HttpClientConfig::read(s);
        self.relabel_configs = rules(s, "relabel_configs", self.name_scheme);
        (self.providers, self.discovery_problems) = providers::read(s);
        let (problems, read) = (&mut self.discovery_problems, &kubernetes_sd::read);
        self.kubernetes_sd_configs = providers::valid_entries(s, "kubernetes_sd_configs", problems, read);
        // Without relabel rules the addresses are final, and can be checked.
        let is_final = self.relabel_configs.is_empty();
        self.static_configs = s.each("static_configs", |s| static_group(s, self.name_scheme, is_final));
        self.file_sd_configs = s.each("file_sd_configs", file_sd);
        self.http_sd_configs = s.each("http_sd_configs", http_sd).into_iter().flatten().collect();
    }

    fn times(&mut self, s: &mut Section<'_>, global: &GlobalConfig) {
        self.scrape_interval_ms = s.nonzero_duration("scrape_interval").unwrap_or(global.scrape_interval_ms);
        match s.nonzero_duration("scrape_timeout") {
            Some(timeout) if timeout > self.scrape_interval_ms => {
                timeout_too_long(s, timeout, self.scrape_interval_ms, Some(&self.job_name));
            }
            Some(timeout) => self.scrape_timeout_ms = timeout,
            None => self.scrape_timeout_ms = global.scrape_timeout_ms.min(self.scrape_interval_ms),
        }
    }

    fn formats(&mut self, s: &mut Section<'_>, global: &GlobalConfig) {
        if let Some(scheme) = s.one_of("metric_name_validation_scheme", NameScheme::CHOICES) {
            self.name_scheme = scheme;
            if self.escaping_scheme == EscapingScheme::AllowUtf8 {
                self.escaping_scheme = EscapingScheme::default_for(scheme);
            }
        }
        if let Some(escaping) = s.one_of("metric_name_escaping_scheme", EscapingScheme::CHOICES) {
            self.escaping_scheme = escaping;
        }
        let mut flag = |name: &'static str, base: bool| s.boolean(name).unwrap_or(base);
        self.scrape_native_histograms = flag("scrape_native_histograms", global.scrape_native_histograms);
        self.convert_classic_histograms_to_nhcb =
            flag("convert_classic_histograms_to_nhcb", global.convert_classic_histograms_to_nhcb);
        self.always_scrape_classic_histograms =
            flag("always_scrape_classic_histograms", global.always_scrape_classic_histograms);
        self.extra_scrape_metrics = flag("extra_scrape_metrics", global.extra_scrape_metrics);
        let written = protocols(s);
        let own_default = self.scrape_native_histograms != global.scrape_native_histograms
            && global.scrape_protocols == default_protocols(global.scrape_native_histograms);
        self.scrape_protocols = match written {
            Some(list) => list,
            None if own_default => default_protocols(self.scrape_native_histograms),
            None => global.scrape_protocols.clone(),
        };
        self.fallback_scrape_protocol = s.one_of("fallback_scrape_protocol", ScrapeProtocol::CHOICES);
    }

    /// The job on a node that stores start timestamps. As in Prometheus, it prefers protobuf by default.
    #[must_use]
    pub fn with_start_timestamps(&self) -> Self {
        let mut job = Self { start_timestamps: true, ..self.clone() };
        if job.scrape_protocols == ScrapeProtocol::DEFAULT {
            job.scrape_protocols = default_protocols(true);
        }
        job
    }

    fn request(&mut self, s: &mut Section<'_>) {
        if let Some(path) = s.non_empty("metrics_path") {
            self.metrics_path = path;
        }
        self.scheme = Scheme::read(s);
        self.honor_labels = s.flag("honor_labels");
        self.honor_timestamps = s.boolean_or("honor_timestamps", true);
        self.track_timestamps_staleness = s.flag("track_timestamps_staleness");
        self.enable_compression = s.boolean_or("enable_compression", true);
        self.params = params(s);
    }
}

/// `params: {name: [value, …]}`.
fn params(s: &mut Section<'_>) -> Vec<(String, Vec<String>)> {
    let mut out = Vec::new();
    for YamlEntry { key: name, key_span, value } in
        s.entries_of("params").iter().filter(|e| !e.value.is_null())
    {
        let YamlKind::Seq(values) = &value.kind else {
            let cause = format!("the parameter `{name}` must be a list of values");
            s.ctx.error(1102, value.span, cause, format!("write a list: `{name}: [value]`"));
            continue;
        };
        if name.is_empty() {
            s.ctx.error(1313, *key_span, "a parameter needs a name", "write `params: {name: [value]}`");
        }
        let what = format!("a value of the parameter `{name}`");
        out.push((name.clone(), values.iter().filter_map(|n| Some(scalar(s.ctx, n, &what)?.text)).collect()));
    }
    out
}

/// Reads all jobs and checks that their names differ.
pub(crate) fn jobs(s: &mut Section<'_>, global: &GlobalConfig) -> Vec<ScrapeConfig> {
    let mut seen: Vec<(String, YamlSpan)> = Vec::new();
    s.each("scrape_configs", |s| {
        let (job, name) = ScrapeConfig::read(s, global);
        let Some(SpannedText { text: name, span }) = name else { return job };
        if let Some((_, first)) = seen.iter().find(|(known, _)| *known == name) {
            let fix = "rename one of them, or merge their targets into one job";
            let error = YamlError::new(1301, span, format!("job {name:?} is defined twice"), fix);
            s.ctx.report(error.related(*first, format!("job {name:?} is first defined here")));
        }
        seen.push((name, span));
        job
    })
}
