//! HTTP settings for requests to a store: TLS, time limits, connections.

use std::path::PathBuf;
use std::time::Duration;

use koios_config::{SecretSource, TlsConfig};
use koios_model::duration::parse_duration;
use serde::Deserialize;

use crate::config::{config_error, record_ignored};
use crate::error::ObjstoreError;
use crate::hedged_store::SILENCE_MAX;

/// Stands for a timeout of 0, which means none in Go. Ten years; timers overflow with `Duration::MAX`.
const NO_LIMIT: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Settings for requests: the supported part of `http_config`, and the number of retries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpConfig {
    /// Whether to use HTTP without TLS.
    pub insecure: bool,
    /// Time to connect, with the TLS handshake.
    pub connect_timeout: Duration,
    /// Maximum number of requests at a time.
    pub connections_max: Option<usize>,
    /// Maximum time to wait for the next bytes of a response.
    pub answer_timeout: Duration,
    /// The same for reads, which are repeated before that.
    pub silence_max: Duration,
    /// How long an idle connection is kept open.
    pub idle_timeout: Duration,
    /// Maximum number of idle connections per host.
    pub idle_per_host: usize,
    /// Number of retries after the first attempt.
    pub retries_max: usize,
    /// Additional certificate authorities, PEM.
    pub ca_file: Option<PathBuf>,
    /// The other TLS settings.
    pub tls: TlsConfig,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RawHttp {
    idle_conn_timeout: Option<String>,
    response_header_timeout: Option<String>,
    insecure_skip_verify: bool,
    tls_handshake_timeout: Option<String>,
    expect_continue_timeout: Option<String>,
    max_idle_conns: Option<u32>,
    max_idle_conns_per_host: Option<u32>,
    max_conns_per_host: Option<u32>,
    tls_config: RawTls,
    disable_compression: Option<bool>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct RawTls {
    ca_file: String,
    cert_file: String,
    key_file: String,
    server_name: String,
    insecure_skip_verify: bool,
}

/// Reads the section, with Thanos' defaults.
pub(super) fn read(
    raw: RawHttp,
    insecure: bool,
    retries: Option<usize>,
    ignored: &mut Vec<String>,
) -> Result<HttpConfig, ObjstoreError> {
    let duration = |name: &str, value: &Option<String>, default: u64| {
        let Some(value) = value else { return Ok(Duration::from_secs(default)) };
        match parse_duration(value) {
            Ok(0) => Ok(NO_LIMIT),
            Ok(ms) => Ok(Duration::from_millis(ms as u64)),
            Err(e) => {
                Err(config_error(" in http_config", &format!("{name}: {e}"), "write a duration like 90s"))
            }
        }
    };
    let tls = raw.tls_config;
    if tls.cert_file.is_empty() != tls.key_file.is_empty() {
        let (cause, fix) = ("one of cert_file and key_file is missing", "give both, or neither");
        return Err(config_error(" in http_config.tls_config", cause, fix));
    }
    record_ignored(
        ignored,
        &[
            ("http_config.expect_continue_timeout", raw.expect_continue_timeout.is_some()),
            ("http_config.disable_compression", raw.disable_compression.is_some()),
        ],
    );
    let header_timeout = |default| duration("response_header_timeout", &raw.response_header_timeout, default);
    let limit = |n: Option<u32>| n.filter(|n| *n > 0).map(|n| n as usize);
    let file = |path: String| (!path.is_empty()).then(|| SecretSource::File(path.into()));
    Ok(HttpConfig {
        insecure,
        connect_timeout: duration("tls_handshake_timeout", &raw.tls_handshake_timeout, 10)?,
        connections_max: limit(raw.max_conns_per_host),
        answer_timeout: header_timeout(120)?,
        silence_max: header_timeout(SILENCE_MAX.as_secs())?,
        idle_timeout: duration("idle_conn_timeout", &raw.idle_conn_timeout, 90)?,
        idle_per_host: limit(raw.max_idle_conns_per_host)
            .unwrap_or(100)
            .min(limit(raw.max_idle_conns).unwrap_or(usize::MAX)),
        retries_max: retries.filter(|n| *n > 0).unwrap_or(10).min(100),
        ca_file: (!tls.ca_file.is_empty()).then(|| tls.ca_file.into()),
        tls: TlsConfig {
            cert: file(tls.cert_file),
            key: file(tls.key_file),
            server_name: Some(tls.server_name).filter(|name| !name.is_empty()),
            insecure_skip_verify: raw.insecure_skip_verify || tls.insecure_skip_verify,
            ..TlsConfig::default()
        },
    })
}
