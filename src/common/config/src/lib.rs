//! Reads and checks the configuration: `prometheus.yml` and the section `koios:`.
//!
//! `reader::yaml` parses the text into a tree with positions. Typed readers then convert the tree, and report all
//! errors of a file in one run, each with file, line, column, cause and fix. This crate also has all
//! defaults, expands environment variables in external labels, resolves paths, and knows which values are
//! secret. `yaml` reads the other YAML files of Koios from the same tree.
//!
//! It does not use the network, and it does not read the secret files that a configuration names; the code
//! that needs the secrets does. Unknown fields are errors.
//!
//! Invariants: a `Config` is consistent (job names are unique, no timeout is greater than its interval, all
//! regular expressions are compiled). Neither `Debug` nor `redacted_yaml` shows a secret. No memory is
//! allocated based on a size that the file claims.

mod alerting;
mod cloud_logins;
mod cluster_part;
pub mod cluster_settings;
mod compaction;
mod config_changes;
mod config_file;
mod error;
mod file_digest;
mod glob;
mod global;
mod http_client;
mod koios_section;
mod kubernetes_sd;
mod name_schemes;
mod oauth2;
mod providers;
mod reader;
pub mod relabel;
mod remote;
mod scrape;
mod secrets;
mod security;
mod service_discovery;
mod storage;
mod telemetry;
mod thanos_alerting;
mod web;
mod yaml_writer;

pub use alerting::{AlertingConfig, AlertmanagerConfig};
pub use cloud_logins::{AzureAd, AzureCloud, AzureMethod, GoogleIam};
pub use cluster_part::{ClusterPart, SharedJob};
pub use compaction::{
    CompactSection, SeriesRetentionConfig, ThanosDeletion, parse_series_retention, parse_thanos_deletions,
};
pub use config_file::{Config, load, load_with_overlays, parse, parse_files, parse_with_env};
pub use error::{ConfigError, ConfigErrors, GeneratedJobError, RelatedLocation, SourceLocation};
pub use file_digest::digest_files;
pub use glob::{expand_globs, matches_file_name};
pub use global::{GlobalConfig, ScrapeLimits};
pub use http_client::address::{split_interface, url_authority};
pub use http_client::{
    Authorization, BasicAuth, HttpClientConfig, HttpHeader, MinTlsVersion, ProxyConfig, SecretSource,
    TlsConfig, is_loopback_address, parse_http_client,
};
pub use koios_section::backup::{BackupPlace, BackupSection};
pub use koios_section::budgets::SeriesBudgetConfig;
pub use koios_section::{
    ClusterSection, KoiosSection, NodeSection, QuerySection, ReceiveSection, ScrapeSection, StorageSection,
    StoreSection, WalArchiveMode, WalSync, is_host_and_port,
};
pub use kubernetes_sd::{
    AttachMetadata, KubernetesConnection, KubernetesRole, KubernetesSd, KubernetesSelector,
};
pub use name_schemes::{EscapingScheme, NameScheme, ScrapeProtocol};
pub use oauth2::{JwtGrant, OAuth2};
pub use providers::ProviderConfig;
pub use reader::typed as yaml;
pub use relabel::{RelabelAction, RelabelRule, parse_relabel_list};
pub use remote::{
    MetadataConfig, QueueConfig, RemoteReadConfig, RemoteWriteConfig, RemoteWriteProtocol, SigV4,
};
pub use scrape::{Scheme, ScrapeConfig};
pub use secrets::secret::{MaskedUrl, Secret, mask_address};
pub use secrets::secret_text::hide_secrets;
pub use secrets::sent_values::{mask_label, mask_labels, mask_sent_values, mask_urls};
pub use security::{
    AccessConfig, Credential, Grant, OidcConfig, PrincipalConfig, Role, SecuritySection, Transport,
    ZonePolicy,
};
pub use service_discovery::{FileSd, HttpSd, StaticGroup, parse_target_groups};
pub use storage::{StorageConfig, TsdbConfig};
pub use telemetry::{OtlpConfig, RuntimeConfig, TracingConfig, parse_thanos_tracing};
pub use thanos_alerting::{parse_thanos_alertmanagers, parse_thanos_query_apis};
pub use web::{ClientAuth, RateLimit, ServerTlsConfig, WebConfig};
pub use yaml_writer::to_yaml;
