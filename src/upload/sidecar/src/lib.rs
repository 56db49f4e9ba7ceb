//! The sidecar role: makes the data of a Prometheus available to the cluster, like `thanos sidecar`.
//!
//! `prometheus_watcher` checks whether the Prometheus is up and reads its external labels. `source` serves
//! its samples and metadata. `shipper` uploads its blocks to the bucket, and `reloader` reloads it when its
//! files change. Nothing is copied into the head of
//! this node: samples that are not in a block yet exist only in the Prometheus, and results without them carry
//! a warning. A Prometheus without external labels is rejected, because its series cannot be told apart from
//! those of other servers. External labels may change: `uploaded_blocks` knows the labels of the samples in the bucket.
//!
//! This crate has no schedule. The actors in `koios_actors::upload::sidecar` run the checks and the uploads.

mod args;
mod error;
mod former_labels;
mod label_history;
mod prometheus_client;
mod prometheus_watcher;
mod reloader;
mod shipper;
mod source;
mod staged_blocks;
mod uploaded_blocks;

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_config::MaskedUrl;
use koios_http_client::HttpClient;
use koios_model::{Clock, Labels, Reloadable};
use koios_objstore::Bucket;
use koios_remote_api::read::client::ReadResponseLimits;
use koios_store::CatalogueView;

use args::FirstSampleTime;
pub use args::SidecarArgs;
pub use error::{ReloadError, SidecarError};
use former_labels::FormerLabels;
use prometheus_client::PrometheusClient;
pub use prometheus_watcher::PrometheusWatcher;
pub use reloader::Reloader;
pub use shipper::{Shipper, ShipperSetup};
pub use source::PrometheusSource;
use uploaded_blocks::UploadedBlocks;

/// What the sidecar needs from the node.
pub struct SidecarSetup<'a> {
    /// Flags.
    pub args: &'a SidecarArgs,
    /// Limits for one response of the Prometheus.
    pub limits: ReadResponseLimits,
    /// The bucket for the blocks of the Prometheus.
    pub bucket: &'a Bucket,
    /// The known blocks of the bucket.
    pub catalogue: &'a Arc<ArcSwap<CatalogueView>>,
    /// Storage directory of the node.
    pub storage: &'a Path,
    /// External labels of the cluster, which results do not show.
    pub cluster_labels: &'a Reloadable<Labels>,
    /// Labels of replicas, which results do not show either.
    pub replica_labels: &'a [String],
    /// Clock.
    pub clock: &'a Arc<dyn Clock>,
}

/// The sidecar of one Prometheus.
pub struct Sidecar {
    /// Serves samples and metadata. Some requests wait for the first check of `watcher`.
    pub source: Arc<PrometheusSource>,
    /// Checks the Prometheus.
    pub watcher: Arc<PrometheusWatcher>,
    /// `None` without `--prometheus.data-dir`.
    pub shipper: Option<ShipperSetup>,
    /// `None` without files to watch.
    pub reloader: Option<Reloader>,
}

impl Sidecar {
    /// Creates the sidecar if the flags enable the role. Sends no request.
    ///
    /// # Errors
    /// A flag has a value that cannot be used.
    pub fn open(setup: SidecarSetup<'_>) -> Result<Option<Self>, SidecarError> {
        let SidecarSetup { args, clock, .. } = setup;
        let Some(url) = &args.prometheus_url else { return Ok(None) };
        let since = FirstSampleTime::parse(args.prometheus_min_time.as_deref())?;
        let base = url.trim_end_matches('/').to_owned();
        let invalid = |source| SidecarError::Url { url: MaskedUrl::new(url).to_string(), source };
        let parsed = parse_url(&base).map_err(invalid)?;
        let client = HttpClient::new(args.http_client(&parsed)?, clock.clone());
        let prometheus = Arc::new(PrometheusClient::new(base, client));
        let former = FormerLabels::open(setup.storage, &args.shown_url());
        let uploaded = Arc::new(UploadedBlocks::new(setup.catalogue.clone(), former));
        let watcher =
            PrometheusWatcher::new(prometheus.clone(), args.clone(), uploaded.clone(), clock.clone());
        let watcher = Arc::new(watcher);
        let mut shipper = None;
        if let Some(dir) = &args.prometheus_data_dir {
            shipper = Some(ShipperSetup {
                meta_file: shipper::meta_file(dir, &args.shipper_meta_file_name)?,
                dir: dir.clone(),
                uploads_compacted: args.shipper_upload_compacted,
                bucket: setup.bucket.clone(),
                watcher: watcher.clone(),
                uploaded: uploaded.clone(),
                clock: clock.clone(),
            });
            // The labels in the result of the first query already depend on the blocks of the directory.
            uploaded.scan(dir);
        }
        let reloader = Reloader::new(&args.reloader, prometheus.clone());
        let source = Arc::new(PrometheusSource {
            prometheus,
            watcher: watcher.clone(),
            uploaded,
            cluster_labels: setup.cluster_labels.clone(),
            replica_labels: setup.replica_labels.to_vec(),
            since,
            limits: setup.limits,
            clock: clock.clone(),
        });
        Ok(Some(Self { source, watcher, shipper, reloader }))
    }
}

fn parse_url(text: &str) -> Result<reqwest::Url, Box<dyn std::error::Error + Send + Sync>> {
    let url = reqwest::Url::parse(text)?;
    if url.has_host() { Ok(url) } else { Err("it has no host".into()) }
}
