//! Checks the Prometheus of this sidecar: whether it is up, its external labels and its flags.
//!
//! A check reads the configuration for the external labels, the flags for the block durations, and the start time. The
//! last state is kept while the Prometheus is down, so that queries know which results lack its data.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use koios_model::timestamp::parse_time;
use koios_model::{Clock, Labels};
use parking_lot::RwLock;
use serde::Deserialize;
use tokio::sync::watch;

use super::SidecarArgs;
use super::prometheus_client::PrometheusClient;
use super::uploaded_blocks::UploadedBlocks;

/// The time of the oldest sample is read in one of this many checks.
const CHECKS_PER_OLDEST_SAMPLE: u32 = 30;
/// Timeout for reading that time. A Prometheus with a slow `/metrics` still counts as running.
const OLDEST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Result of the last check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrometheusState {
    /// External labels of the Prometheus, once they are known.
    pub external: Option<Labels>,
    /// Why blocks are not uploaded.
    pub no_upload: Option<String>,
    /// Why the Prometheus is not available.
    pub unavailable: Option<String>,
    /// When the process started, wall-clock milliseconds. `None` if the Prometheus does not report it.
    pub started: Option<i64>,
    /// Time of the oldest sample, milliseconds. `None` if there is none or the Prometheus does not report it.
    pub oldest: Option<i64>,
}

/// Checks the Prometheus, and keeps the last result for readers.
pub struct PrometheusWatcher {
    prometheus: Arc<PrometheusClient>,
    args: SidecarArgs,
    uploaded: Arc<UploadedBlocks>,
    clock: Arc<dyn Clock>,
    state: RwLock<PrometheusState>,
    checks: AtomicU32,
    checked: watch::Sender<bool>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Config {
    global: Global,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Global {
    external_labels: BTreeMap<String, String>,
}

fn external_labels(yaml: &str) -> Result<Labels, String> {
    let config: Config =
        koios_config::yaml::read(yaml).map_err(|e| format!("cannot parse its configuration: {e}"))?;
    let labels = Labels::from_pairs(config.global.external_labels.iter());
    if labels.is_empty() {
        let fix = "set global.external_labels in its configuration, different at each Prometheus";
        Err(format!(
            "Prometheus has no external labels, so its series cannot be told apart from those of \
                 other servers. To fix it: {fix}"
        ))
    } else {
        Ok(labels)
    }
}

/// The path without `.` and `..`. The path may be in another container, so the file system is not used.
fn cleaned(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        if part != Component::ParentDir || !clean.pop() {
            clean.push(part);
        }
    }
    clean
}

/// Returns why blocks cannot be uploaded, based on the flags of the Prometheus. One that compacts its own
/// blocks may replace blocks that are not uploaded yet. `cwd` is its working directory.
fn no_upload(flags: &BTreeMap<String, String>, cwd: &Path, args: &SidecarArgs) -> Option<String> {
    let flag = |name: &str| flags.get(name).map_or("", String::as_str);
    let (min, max) = (flag("storage.tsdb.min-block-duration"), flag("storage.tsdb.max-block-duration"));
    if min == max || args.shipper_ignore_unequal_block_size {
        return None;
    }
    let awaited = flag("storage.tsdb.delay-compact-file.path");
    if !awaited.is_empty() {
        // A container may have the data directory at another path than this node.
        let theirs = cwd.join(flag("storage.tsdb.path")).join(&args.shipper_meta_file_name);
        let ours = args.prometheus_data_dir.as_ref().map(|dir| dir.join(&args.shipper_meta_file_name));
        let is_meta_file =
            ours.iter().chain([&theirs]).any(|file| cleaned(file) == cleaned(&cwd.join(awaited)));
        return (!is_meta_file).then(|| {
            format!(
                "Prometheus looks for the list of uploaded blocks in {awaited}, which this sidecar does not write. \
                 Start it with --storage.tsdb.delay-compact-file.path={}",
                theirs.display()
            )
        });
    }
    Some(format!(
        "Prometheus compacts its own blocks (min-block-duration {min}, max-block-duration {max}), so uploads \
             would be missing or duplicated. Start it with --storage.tsdb.max-block-duration={min}, or \
             Prometheus 3 with --storage.tsdb.delay-compact-file.path=<its data>/{}",
        args.shipper_meta_file_name
    ))
}

impl PrometheusWatcher {
    /// Creates the watcher without a first check. Changed labels are passed to `uploaded`.
    pub(crate) fn new(
        prometheus: Arc<PrometheusClient>,
        args: SidecarArgs,
        uploaded: Arc<UploadedBlocks>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let unavailable = Some("not contacted yet".to_owned());
        let state = RwLock::new(PrometheusState { unavailable, ..PrometheusState::default() });
        Self {
            prometheus,
            args,
            uploaded,
            clock,
            state,
            checks: 0.into(),
            checked: watch::Sender::new(false),
        }
    }

    /// The last known state.
    pub(crate) fn state(&self) -> PrometheusState {
        self.state.read().clone()
    }

    /// Waits for the first check.
    pub(crate) async fn wait_first_check(&self) {
        let _ = self.checked.subscribe().wait_for(|checked| *checked).await;
    }

    /// Checks the Prometheus once, publishes the result and logs what has changed.
    pub async fn check(&self) {
        let result = tokio::time::timeout(CHECK_TIMEOUT, self.read_state()).await;
        self.update_state(result.unwrap_or_else(|_| Err(format!("no response within {CHECK_TIMEOUT:?}"))));
        self.checked.send_replace(true);
    }

    async fn read_state(&self) -> Result<PrometheusState, String> {
        let (config, _) = self.prometheus.get("/api/v1/status/config", &[]).await?;
        let external = external_labels(config["yaml"].as_str().unwrap_or_default())?;
        let (flags, _) = self.prometheus.get("/api/v1/status/flags", &[]).await?;
        let flags = serde_json::from_value(flags).map_err(|e| format!("cannot parse its flags: {e}"))?;
        let running = self.prometheus.get("/api/v1/status/runtimeinfo", &[]).await;
        let info = running.map(|(info, _)| info).unwrap_or_default();
        let started = info["startTime"].as_str().and_then(parse_time);
        let no_upload = no_upload(&flags, Path::new(info["CWD"].as_str().unwrap_or("")), &self.args);
        let mut oldest = self.state().oldest;
        if self.checks.fetch_add(1, Ordering::Relaxed).is_multiple_of(CHECKS_PER_OLDEST_SAMPLE)
            && let Ok(found) =
                tokio::time::timeout(OLDEST_SAMPLE_TIMEOUT, self.prometheus.oldest_sample()).await
        {
            oldest = found;
        }
        Ok(PrometheusState { external: Some(external), no_upload, unavailable: None, started, oldest })
    }

    fn update_state(&self, result: Result<PrometheusState, String>) {
        if let Some(external) = result.as_ref().ok().and_then(|known| known.external.as_ref()) {
            self.uploaded.observe(external, self.clock.now_ms());
        }
        let mut known = self.state.write();
        let before = known.clone();
        match result {
            Ok(state) => *known = state,
            Err(why) => known.unavailable = Some(why),
        }
        koios_telemetry::log_state!(
            known.unavailable.as_ref(),
            "cannot reach the Prometheus (--prometheus.url). Queries that need it fail"
        );
        if known.external != before.external {
            let labels = known.external.as_ref().map(Labels::to_string);
            tracing::info!(labels, "external labels of the Prometheus");
        }
        let no_upload = known.no_upload.as_ref().filter(|_| self.args.prometheus_data_dir.is_some());
        koios_telemetry::log_state!(level: ERROR, no_upload, "Prometheus blocks are not uploaded");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_flags() {
        let yaml = "global:\n  scrape_interval: 1m\n  external_labels:\n    cluster: eu\n    replica: \"1\"\nscrape_configs: []\n";
        assert_eq!(external_labels(yaml), Ok(Labels::from_pairs([("cluster", "eu"), ("replica", "1")])));
        assert!(external_labels("global: {}").unwrap_err().contains("external_labels"));
        assert!(external_labels("[").is_err());
        let flags = |min: &str, max: &str, delay: &str| {
            let all = [
                ("storage.tsdb.min-block-duration", min),
                ("storage.tsdb.max-block-duration", max),
                ("storage.tsdb.delay-compact-file.path", delay),
                ("storage.tsdb.path", "data/"),
            ];
            all.map(|(n, v)| (n.to_owned(), v.to_owned())).into()
        };
        let no_upload = |flags: &_, args: &_| no_upload(flags, Path::new("/p"), args);
        let args = SidecarArgs {
            prometheus_data_dir: Some("/d".into()),
            shipper_meta_file_name: "thanos.shipper.json".into(),
            ..SidecarArgs::default()
        };
        assert_eq!(no_upload(&flags("2h", "2h", ""), &args), None);
        assert_eq!(no_upload(&flags("2h", "36h", "/d/thanos.shipper.json"), &args), None);
        assert!(no_upload(&flags("2h", "36h", ""), &args).unwrap().contains("max-block-duration=2h"));
        for same in ["/p/data/thanos.shipper.json", "./data//thanos.shipper.json", "../d/thanos.shipper.json"]
        {
            assert_eq!(no_upload(&flags("2h", "36h", same), &args), None);
        }
        for other in ["/d/other.json", "/e/thanos.shipper.json", "thanos.shipper.json"] {
            let why = no_upload(&flags("2h", "36h", other), &args).unwrap();
            assert!(why.ends_with("path=/p/data/thanos.shipper.json"));
        }
        let forced = SidecarArgs { shipper_ignore_unequal_block_size: true, ..args };
        assert_eq!(no_upload(&flags("2h", "36h", ""), &forced), None);
    }
}
