//! The sidecar role: makes the data of a Prometheus available to the cluster, like `thanos sidecar`.
//!
//! `prometheus_watcher` checks whether the Prometheus is up and reads its external labels. `source` serves
//! its samples and metadata. `shipper` uploads its blocks to the bucket. Nothing is copied into the head of
//! this node: samples that are not in a block yet exist only in the Prometheus, and results without them carry
//! a warning. A Prometheus without external labels is rejected, because its series cannot be told apart from
//! those of other servers. They may change: `uploaded_blocks` knows which labels its samples have in the bucket.

mod former_labels;
mod label_history;
mod prometheus_client;
mod prometheus_watcher;
mod shipper;
mod source;
mod uploaded_blocks;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use clap::Args;
use koios_config::HttpClientConfig;
use koios_model::duration::parse_duration;
use koios_model::timestamp::parse_time;
use koios_model::{Clock, Labels, Reloadable};
use koios_objstore::Bucket;
use koios_remote::read::client::ReadResponseLimits;
use koios_scrape::http_client::HttpClient;
use koios_store::CatalogueView;
use tokio::runtime::Handle;

use former_labels::FormerLabels;
use prometheus_client::PrometheusClient;
use prometheus_watcher::PrometheusWatcher;
pub use shipper::Shipper;
pub use source::Sidecar;
use source::VisibleLabels;
use uploaded_blocks::UploadedBlocks;

/// Flags of the sidecar role, with Thanos' names where `thanos sidecar` has the same flag.
#[derive(Args, Clone, Debug, Default)]
pub struct SidecarArgs {
    /// Run as sidecar of this Prometheus. Its data becomes part of the cluster (through remote read). The URL may contain
    /// user and password.
    #[arg(long = "prometheus.url", env = "KOIOS_PROMETHEUS_URL", value_name = "URL")]
    pub prometheus_url: Option<String>,
    /// Data directory of the Prometheus. If set, its blocks are uploaded to the bucket.
    #[arg(
        long = "prometheus.data-dir",
        alias = "tsdb.path",
        env = "KOIOS_PROMETHEUS_DATA_DIR",
        value_name = "DIR",
        requires = "prometheus_url"
    )]
    pub prometheus_data_dir: Option<PathBuf>,
    /// HTTP client settings for the Prometheus as YAML: basic_auth, authorization, tls_config, proxy_url and the other HTTP
    /// settings of a scrape job.
    #[arg(
        long = "prometheus.http-client",
        value_name = "YAML",
        requires = "prometheus_url",
        conflicts_with = "prometheus_http_client_file"
    )]
    pub prometheus_http_client: Option<String>,
    /// The same from a file.
    #[arg(long = "prometheus.http-client-file", value_name = "FILE", requires = "prometheus_url")]
    pub prometheus_http_client_file: Option<PathBuf>,
    /// Do not query samples older than this from the Prometheus. A time or a duration, e.g. 2d.
    #[arg(long = "prometheus.min-time", value_name = "TIME", requires = "prometheus_url")]
    pub prometheus_min_time: Option<String>,
    /// Upload compacted blocks too.
    #[arg(long = "shipper.upload-compacted", requires = "prometheus_data_dir")]
    pub shipper_upload_compacted: bool,
    /// Upload even if the Prometheus compacts its blocks. Some blocks may then be missing in the bucket.
    #[arg(long = "shipper.ignore-unequal-block-size", requires = "prometheus_data_dir")]
    pub shipper_ignore_unequal_block_size: bool,
    /// File in the data directory that lists the uploaded blocks. Prometheus 3 reads it.
    #[arg(
        long = "shipper.meta-file-name",
        value_name = "NAME",
        default_value = "thanos.shipper.json",
        requires = "prometheus_data_dir"
    )]
    pub shipper_meta_file_name: String,
}

/// Time of the oldest sample that is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstSampleTime {
    Ever,
    At(i64),
    Ago(i64),
}

impl FirstSampleTime {
    fn parse(text: Option<&str>) -> Result<Self, String> {
        let Some(text) = text else { return Ok(Self::Ever) };
        if let Ok(ago) = parse_duration(text.trim_start_matches('-')) {
            return Ok(Self::Ago(ago));
        }
        let fix = "write a time like 2026-01-31T00:00:00Z, or a duration like 2d";
        parse_time(text)
            .map(Self::At)
            .ok_or_else(|| format!("--prometheus.min-time: {text:?} is not a valid time. To fix it: {fix}"))
    }

    /// The time in milliseconds.
    fn at(self, now_ms: i64) -> i64 {
        match self {
            Self::Ever => 0,
            Self::At(ms) => ms,
            Self::Ago(ms) => now_ms.saturating_sub(ms),
        }
    }
}

impl SidecarArgs {
    /// HTTP client settings for the Prometheus at `url`.
    fn http_client(&self, url: &reqwest::Url) -> Result<HttpClientConfig, String> {
        let (file, text) = match (&self.prometheus_http_client_file, &self.prometheus_http_client) {
            (Some(file), _) => {
                let text = std::fs::read_to_string(file);
                let text = text.map_err(|e| {
                    format!("--prometheus.http-client-file: {}: {e}. Check the path", file.display())
                })?;
                (file.display().to_string(), text)
            }
            (None, Some(text)) => ("--prometheus.http-client".to_owned(), text.clone()),
            (None, None) => return Ok(HttpClientConfig::default()),
        };
        let client = koios_config::parse_http_client(&text, &file).map_err(|e| e.to_string())?;
        let has_credentials =
            client.basic_auth.is_some() || client.authorization.is_some() || client.oauth2.is_some();
        if has_credentials && !url.username().is_empty() {
            let fix = "remove the user from the URL";
            return Err(format!(
                "{file}: credentials are set twice, here and in --prometheus.url. To fix it: {fix}"
            ));
        }
        Ok(client)
    }

    /// The URL without user and password.
    pub fn shown_url(&self) -> String {
        let Some(url) = &self.prometheus_url else { return String::new() };
        match reqwest::Url::parse(url) {
            Ok(mut parsed) if parsed.password().is_some() || !parsed.username().is_empty() => {
                let hidden = parsed.set_password(None).and_then(|()| parsed.set_username("hidden"));
                hidden.map_or_else(|()| "hidden".to_owned(), |()| parsed.to_string())
            }
            _ => url.clone(),
        }
    }
}

/// The parts of the node that the role needs.
pub struct SidecarSetup<'a> {
    /// Flags.
    pub args: &'a SidecarArgs,
    /// Limits for one response of the Prometheus.
    pub limits: ReadResponseLimits,
    /// The bucket for its blocks.
    pub bucket: &'a Bucket,
    /// The known blocks of the bucket.
    pub catalogue: &'a Arc<ArcSwap<CatalogueView>>,
    /// Storage directory of the node.
    pub storage: &'a Path,
    /// External labels of the cluster, which results do not show.
    pub own: &'a Reloadable<Labels>,
    /// Labels of replicas, which results do not show either.
    pub replica_labels: &'a [String],
    /// Clock.
    pub clock: &'a Arc<dyn Clock>,
    /// Network runtime.
    pub net: &'a Handle,
}

/// Starts the role if the flags enable it, and returns the source of samples and metadata. Checks and uploads
/// run until the runtime ends.
///
/// # Errors
/// The flag, the error, and how to fix it.
pub fn start(setup: SidecarSetup<'_>) -> Result<Option<Arc<Sidecar>>, String> {
    let args = setup.args;
    let Some(url) = &args.prometheus_url else { return Ok(None) };
    let since = FirstSampleTime::parse(args.prometheus_min_time.as_deref())?;
    let base = url.trim_end_matches('/').to_owned();
    let parsed = reqwest::Url::parse(&base).map_err(|e| e.to_string());
    let parsed = parsed.and_then(|u| if u.has_host() { Ok(u) } else { Err("it has no host".to_owned()) });
    let parsed = parsed.map_err(|why| format!("--prometheus.url: {url:?}: {why}. Write http://HOST:PORT"))?;
    let client = HttpClient::new(args.http_client(&parsed)?, setup.clock.clone());
    let prometheus = Arc::new(PrometheusClient::new(base, client));
    let former = FormerLabels::open(setup.storage, &args.shown_url());
    let uploaded = Arc::new(UploadedBlocks::new(setup.catalogue.clone(), former));
    let clock = setup.clock;
    let watch = PrometheusWatcher::new(prometheus.clone(), args.clone(), uploaded.clone(), clock.clone());
    let watch = Arc::new(watch);
    if let Some(dir) = &args.prometheus_data_dir {
        let knows = (watch.clone(), uploaded.clone());
        let shipper = Shipper::new(dir.clone(), args, setup.bucket.clone(), knows, clock.clone())?;
        // Before the first query: its result depends on it.
        uploaded.scan(dir);
        setup.net.spawn(shipper.run());
    }
    setup.net.spawn(watch.clone().run());
    let visible = VisibleLabels { own: setup.own.clone(), replica: setup.replica_labels.into() };
    let knows = (watch, uploaded);
    Ok(Some(Arc::new(Sidecar::new(prometheus, knows, visible, (since, setup.limits), clock.clone()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_when() {
        let at = |text| FirstSampleTime::parse(Some(text)).map(|s| s.at(10_000_000));
        assert_eq!(at("-1h"), Ok(6_400_000));
        assert_eq!(at("2h"), Ok(2_800_000));
        assert_eq!(at("1970-01-01T00:00:05Z"), Ok(5000));
        assert_eq!(FirstSampleTime::parse(None).map(|s| s.at(7)), Ok(0));
        assert!(at("soon").unwrap_err().contains("not a valid time"));
    }

    #[test]
    fn how_it_is_asked() {
        let client = |url: &str, yaml: &str| {
            let args = SidecarArgs { prometheus_http_client: Some(yaml.into()), ..SidecarArgs::default() };
            args.http_client(&url.parse().unwrap())
        };
        let yaml = "basic_auth: {username: u, password: p}\ntransport_config: {max_idle_conns: 1}\n";
        assert!(client("http://host:9090", yaml).unwrap().basic_auth.is_some());
        for (url, yaml, said) in [
            ("http://user@host:9090", yaml, "remove the user"),
            ("http://host:9090", "basic_auht: {}", "basic_auth"),
            ("http://host:9090", "[", "--prometheus.http-client"),
        ] {
            let why = client(url, yaml).unwrap_err();
            assert!(why.contains(said), "{why}");
        }
        let file = PathBuf::from("/nowhere/client.yml");
        let args = SidecarArgs { prometheus_http_client_file: Some(file), ..SidecarArgs::default() };
        assert!(args.http_client(&"http://h".parse().unwrap()).unwrap_err().contains("/nowhere/client.yml"));
    }

    #[test]
    fn a_password_is_not_shown() {
        let shown = |url: &str| {
            SidecarArgs { prometheus_url: Some(url.into()), ..SidecarArgs::default() }.shown_url()
        };
        assert_eq!(shown("http://user:secret@host:9090/x"), "http://hidden@host:9090/x");
        assert_eq!(shown("http://host:9090"), "http://host:9090");
    }
}
