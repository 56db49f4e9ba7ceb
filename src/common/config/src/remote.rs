//! `remote_write:` and `remote_read:`.

use std::path::PathBuf;

use crate::cloud_logins::{AzureAd, GoogleIam, azure_ad, google_iam};
use crate::cluster_part::secret_sources;
use crate::http_client::{HttpClientConfig, SecretSource, check_header, source, url};
use crate::name_schemes::NameScheme;
use crate::reader::document::default_by_reading;
use crate::reader::section_reader::Section;
use crate::reader::yaml::{YamlError, YamlNode, YamlSpan};
use crate::relabel::{RelabelRule, rules};
use crate::secrets::secret::MaskedUrl;

/// Message type of remote write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RemoteWriteProtocol {
    /// `prometheus.WriteRequest`
    #[default]
    V1,
    /// `io.prometheus.write.v2.Request`
    V2,
}

/// AWS request signing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SigV4 {
    /// Region. Default: the region of the environment.
    pub region: Option<String>,
    /// Id of the AWS key that signs requests.
    pub access_key: Option<String>,
    /// The secret that belongs to `access_key`.
    pub secret_key: Option<SecretSource>,
    /// Profile of the shared credentials file.
    pub profile: Option<String>,
    /// Role to assume.
    pub role_arn: Option<String>,
    /// External ID for assuming the role.
    pub external_id: Option<String>,
    /// Use the FIPS endpoint of the token service.
    pub use_fips_sts_endpoint: bool,
    /// Service name to sign for.
    pub service_name: Option<String>,
}

pub(crate) fn sigv4(s: &mut Section<'_>) -> SigV4 {
    let out = SigV4 {
        region: s.string("region"),
        access_key: s.non_empty("access_key"),
        secret_key: source(s, "secret_key", "secret_key_file"),
        profile: s.string("profile"),
        role_arn: s.string("role_arn"),
        external_id: s.string("external_id"),
        use_fips_sts_endpoint: s.flag("use_fips_sts_endpoint"),
        service_name: s.string("service_name"),
    };
    if out.access_key.is_some() != out.secret_key.is_some() {
        let cause = "`access_key` and `secret_key` must be set together";
        s.ctx.error(1309, s.span, cause, "set both, or neither to use the environment's credentials");
    }
    out
}

/// Queue of samples to send. Times are milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueConfig {
    /// Number of samples that each shard buffers.
    pub capacity: u64,
    /// Maximum number of parallel senders.
    pub max_shards: u64,
    /// Minimum number of parallel senders.
    pub min_shards: u64,
    /// Maximum number of samples of one request.
    pub max_samples_per_send: u64,
    /// Maximum time until a request is sent that is not full.
    pub batch_send_deadline_ms: i64,
    /// Delay before the first retry.
    pub min_backoff_ms: i64,
    /// Maximum delay before a retry.
    pub max_backoff_ms: i64,
    /// Whether to retry after status 429.
    pub retry_on_http_429: bool,
    /// Samples older than this are dropped; 0 means no limit.
    pub sample_age_limit_ms: i64,
}

/// Settings for sending metadata (remote write 1.0 only).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataConfig {
    /// Whether metadata is sent.
    pub send: bool,
    /// Time between two metadata requests, milliseconds.
    pub send_interval_ms: i64,
    /// Maximum number of entries of one request.
    pub max_samples_per_send: u64,
}

/// One entry of `remote_write:`. It receives all samples of one tenant.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteWriteConfig {
    /// URL of the endpoint.
    pub url: MaskedUrl,
    /// Unique name for metrics and log messages.
    pub name: Option<String>,
    /// Whose samples are sent; `None` for the default tenant.
    pub tenant: Option<String>,
    /// Message type.
    pub protocol: RemoteWriteProtocol,
    /// Timeout of one request, milliseconds.
    pub remote_timeout_ms: i64,
    /// Extra headers.
    pub headers: Vec<(String, String)>,
    /// Relabel rules for the sent samples. They see the external labels too.
    pub write_relabel_configs: Vec<RelabelRule>,
    /// Whether requests include the exemplars of their series.
    pub send_exemplars: bool,
    /// Whether requests include native histograms beside floats.
    pub send_native_histograms: bool,
    /// Whether each connection goes to a random address of the host.
    pub round_robin_dns: bool,
    /// AWS signing.
    pub sigv4: Option<SigV4>,
    /// Login to Azure.
    pub azure_ad: Option<AzureAd>,
    /// Login to Google Cloud.
    pub google_iam: Option<GoogleIam>,
    /// HTTP client settings. HTTP/2 is disabled by default.
    pub http: HttpClientConfig,
    /// Settings of the queue.
    pub queue: QueueConfig,
    /// Settings for sending metadata.
    pub metadata: MetadataConfig,
}

impl RemoteWriteConfig {
    /// The path of every file with a certificate or a secret. The token of an Azure workload identity is not among them: it
    /// belongs to one pod, and is replaced often.
    pub fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let of_aws = self.sigv4.iter_mut().filter_map(|sigv4| sigv4.secret_key.as_mut());
        let of_google = self.google_iam.iter_mut().filter_map(|google| google.credentials_file.as_mut());
        let sources = secret_sources(&mut self.http).into_iter().chain(of_aws);
        sources.filter_map(SecretSource::path_mut).chain(of_google).collect()
    }
}

impl RemoteReadConfig {
    /// The path of every file with a certificate or a secret.
    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        secret_sources(&mut self.http).into_iter().filter_map(SecretSource::path_mut)
    }
}

/// One entry of `remote_read:`, a source of samples for queries.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteReadConfig {
    /// URL of the endpoint.
    pub url: MaskedUrl,
    /// Unique name for metrics and log messages.
    pub name: Option<String>,
    /// Only selectors with all these equality matchers are sent to the endpoint.
    pub required_matchers: Vec<(String, String)>,
    /// Timeout of one request, milliseconds.
    pub remote_timeout_ms: i64,
    /// Extra headers.
    pub headers: Vec<(String, String)>,
    /// Also read time ranges that the local storage has.
    pub read_recent: bool,
    /// Add external labels as matchers.
    pub filter_external_labels: bool,
    /// Maximum size of one frame of a chunked response, bytes.
    pub chunked_read_limit: u64,
    /// HTTP client settings.
    pub http: HttpClientConfig,
}

pub(crate) fn writers(s: &mut Section<'_>, scheme: NameScheme) -> Vec<RemoteWriteConfig> {
    let mut seen = Vec::new();
    s.each("remote_write", |r| write(r, scheme, &mut seen))
}

pub(crate) fn readers(s: &mut Section<'_>) -> Vec<RemoteReadConfig> {
    let mut seen = Vec::new();
    s.each("remote_read", |r| read(r, &mut seen))
}

fn endpoint(s: &mut Section<'_>, seen: &mut Vec<(String, YamlSpan)>) -> (MaskedUrl, Option<String>) {
    let address = url(s, "url");
    if address.is_none() && s.raw("url").is_none_or(YamlNode::is_null) {
        s.missing("url", "add `url: https://host/api/v1/write` (or the read endpoint)");
    }
    let name = s.text("name").filter(|n| !n.text.is_empty());
    if let Some(name) = &name {
        if let Some((_, first)) = seen.iter().find(|(n, _)| *n == name.text) {
            let cause = format!("the name {:?} is used twice", name.text);
            let error = YamlError::new(1301, name.span, cause, "rename one of them");
            s.ctx.report(error.related(*first, "first used here"));
        }
        seen.push((name.text.clone(), name.span));
    }
    (address.unwrap_or_default(), name.map(|n| n.text))
}

fn plain_headers(s: &mut Section<'_>) -> Vec<(String, String)> {
    let pairs = s.pairs("headers");
    for (name, _) in &pairs {
        check_header(s, &name.text, name.span);
    }
    pairs.into_iter().map(|(n, v)| (n.text, v.text)).collect()
}

fn write(s: &mut Section<'_>, scheme: NameScheme, seen: &mut Vec<(String, YamlSpan)>) -> RemoteWriteConfig {
    const PROTOCOLS: &[(&str, RemoteWriteProtocol)] = &[
        ("prometheus.WriteRequest", RemoteWriteProtocol::V1),
        ("io.prometheus.write.v2.Request", RemoteWriteProtocol::V2),
    ];
    let (url, name) = endpoint(s, seen);
    let mut http = HttpClientConfig::read(s);
    http.enable_http2 = s.flag("enable_http2");
    const LOGINS: [&str; 8] = [
        "sigv4",
        "azuread",
        "google_iam",
        "basic_auth",
        "authorization",
        "oauth2",
        "bearer_token",
        "bearer_token_file",
    ];
    for (at, cloud) in LOGINS[..3].iter().enumerate() {
        LOGINS[at + 1..].iter().for_each(|other| s.exclusive(cloud, other));
    }
    RemoteWriteConfig {
        url,
        name,
        tenant: s.parsed("tenant", 1208, tenant),
        protocol: s.one_of("protobuf_message", PROTOCOLS).unwrap_or_default(),
        remote_timeout_ms: s.nonzero_duration("remote_timeout").unwrap_or(30_000),
        headers: plain_headers(s),
        write_relabel_configs: rules(s, "write_relabel_configs", scheme),
        send_exemplars: s.flag("send_exemplars"),
        send_native_histograms: s.flag("send_native_histograms"),
        round_robin_dns: s.flag("round_robin_dns"),
        sigv4: s.nested("sigv4", sigv4),
        azure_ad: s.nested("azuread", azure_ad),
        google_iam: s.nested("google_iam", google_iam),
        http,
        queue: s.nested("queue_config", queue).unwrap_or_default(),
        metadata: s.nested("metadata_config", metadata).unwrap_or_default(),
    }
}

fn tenant(name: &str) -> Result<String, (String, String)> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    if (1..=150).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err((
        format!("{name:?} is not the name of a tenant"),
        "use up to 150 letters, digits, `_`, `.` and `-`".to_owned(),
    ))
}

default_by_reading!(QueueConfig, queue);

fn queue(s: &mut Section<'_>) -> QueueConfig {
    let out = QueueConfig {
        capacity: s.integer_in("capacity", 1..=100_000_000).unwrap_or(10_000),
        max_shards: s.integer_in("max_shards", 1..=10_000).unwrap_or(50),
        min_shards: s.integer_in("min_shards", 1..=10_000).unwrap_or(1),
        max_samples_per_send: s.integer_in("max_samples_per_send", 1..=10_000_000).unwrap_or(2000),
        batch_send_deadline_ms: s.duration("batch_send_deadline").unwrap_or(5000),
        min_backoff_ms: s.duration("min_backoff").unwrap_or(30),
        max_backoff_ms: s.duration("max_backoff").unwrap_or(5000),
        retry_on_http_429: s.boolean_or("retry_on_http_429", true),
        sample_age_limit_ms: s.duration("sample_age_limit").unwrap_or(0),
    };
    for (low, high, wrong) in [
        ("min_shards", "max_shards", out.min_shards > out.max_shards),
        ("min_backoff", "max_backoff", out.min_backoff_ms > out.max_backoff_ms),
    ] {
        if wrong {
            let cause = format!("`{low}` is greater than `{high}`");
            s.invalid(1314, low, cause, format!("lower `{low}` or raise `{high}`"));
        }
    }
    out
}

default_by_reading!(MetadataConfig, metadata);

fn metadata(s: &mut Section<'_>) -> MetadataConfig {
    MetadataConfig {
        send: s.boolean_or("send", true),
        send_interval_ms: s.duration("send_interval").unwrap_or(60_000),
        max_samples_per_send: s.integer_in("max_samples_per_send", 1..=10_000_000).unwrap_or(2000),
    }
}

fn read(s: &mut Section<'_>, seen: &mut Vec<(String, YamlSpan)>) -> RemoteReadConfig {
    let (url, name) = endpoint(s, seen);
    RemoteReadConfig {
        url,
        name,
        required_matchers: s.string_pairs("required_matchers"),
        remote_timeout_ms: s.nonzero_duration("remote_timeout").unwrap_or(60_000),
        headers: plain_headers(s),
        read_recent: s.flag("read_recent"),
        filter_external_labels: s.boolean_or("filter_external_labels", true),
        chunked_read_limit: s.integer("chunked_read_limit").unwrap_or(50 << 20),
        http: HttpClientConfig::read(s),
    }
}
