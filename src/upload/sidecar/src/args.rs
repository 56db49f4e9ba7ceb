//! The flags of the sidecar role, and the checks of their values.

use std::path::PathBuf;

use clap::Args;
use koios_config::HttpClientConfig;
use koios_model::duration::parse_duration;
use koios_model::timestamp::parse_time;

use crate::SidecarError;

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
    #[command(flatten)]
    pub(crate) reloader: crate::reloader::ReloaderArgs,
}

/// Time of the oldest sample that is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstSampleTime {
    Ever,
    At(i64),
    Ago(i64),
}

impl FirstSampleTime {
    pub(crate) fn parse(text: Option<&str>) -> Result<Self, SidecarError> {
        let Some(text) = text else { return Ok(Self::Ever) };
        if let Ok(ago) = parse_duration(text.trim_start_matches('-')) {
            return Ok(Self::Ago(ago));
        }
        parse_time(text).map(Self::At).ok_or_else(|| SidecarError::MinTime(text.to_owned()))
    }

    /// The time in milliseconds.
    pub(crate) fn at(self, now_ms: i64) -> i64 {
        match self {
            Self::Ever => 0,
            Self::At(ms) => ms,
            Self::Ago(ms) => now_ms.saturating_sub(ms),
        }
    }
}

impl SidecarArgs {
    /// HTTP client settings for the Prometheus at `url`.
    pub(crate) fn http_client(&self, url: &reqwest::Url) -> Result<HttpClientConfig, SidecarError> {
        let (file, text) = match (&self.prometheus_http_client_file, &self.prometheus_http_client) {
            (Some(file), _) => {
                let text = koios_model::read_text(file)
                    .map_err(|source| SidecarError::ClientFile { file: file.clone(), source })?;
                (file.display().to_string(), text)
            }
            (None, Some(text)) => ("--prometheus.http-client".to_owned(), text.clone()),
            (None, None) => return Ok(HttpClientConfig::default()),
        };
        let client = koios_config::parse_http_client(&text, &file)?;
        let has_credentials =
            client.basic_auth.is_some() || client.authorization.is_some() || client.oauth2.is_some();
        if has_credentials && !url.username().is_empty() {
            return Err(SidecarError::CredentialsTwice(file));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_time_is_a_time_or_a_duration() {
        let at =
            |text| FirstSampleTime::parse(Some(text)).map(|s| s.at(10_000_000)).map_err(|e| e.to_string());
        assert_eq!(at("-1h"), Ok(6_400_000));
        assert_eq!(at("2h"), Ok(2_800_000));
        assert_eq!(at("1970-01-01T00:00:05Z"), Ok(5000));
        assert_eq!(FirstSampleTime::parse(None).unwrap().at(7), 0);
        assert!(at("soon").unwrap_err().contains("not a valid time"));
    }

    #[test]
    fn settings_of_the_http_client_are_checked() {
        let client = |url: &str, yaml: &str| {
            let args = SidecarArgs { prometheus_http_client: Some(yaml.into()), ..SidecarArgs::default() };
            args.http_client(&url.parse().unwrap())
        };
        let yaml = "basic_auth: {username: u, password: p}\ntransport_config: {max_idle_conns: 1}\n";
        assert!(client("http://host:9090", yaml).unwrap().basic_auth.is_some());
        for (url, yaml, expected) in [
            ("http://user@host:9090", yaml, "remove the user"),
            ("http://host:9090", "basic_auht: {}", "basic_auth"),
            ("http://host:9090", "[", "--prometheus.http-client"),
        ] {
            let why = client(url, yaml).unwrap_err().to_string();
            assert!(why.contains(expected), "{why}");
        }
        let file = PathBuf::from("/nowhere/client.yml");
        let args = SidecarArgs { prometheus_http_client_file: Some(file), ..SidecarArgs::default() };
        let why = args.http_client(&"http://h".parse().unwrap()).unwrap_err().to_string();
        assert!(why.contains("/nowhere/client.yml"));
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
