//! `koios doctor`: checks what a node needs of its surroundings, and says how to fix what is wrong.
//!
//! Before a start the checks run in this process, with the flags of the node. In a running cluster each node runs them
//! itself (`register`), and `cluster` collects them. They leave nothing behind, and use only addresses that the node
//! would use. `machine` has the checks of this machine, and `services` those of other servers.

mod cluster;
mod finding;
mod machine;
mod production;
mod services;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use koios_cluster::KeyRing;
use koios_config::AlertmanagerConfig;
use koios_notifier::Notifier;
use koios_objstore::{Bucket, BucketConfig};
use koios_peer_calls::api_calls::DoctorChecks;
use koios_peer_calls::{CallRefusal, Json, PeerCalls};

use crate::client::ClientArgs;
use crate::progress::ProgressLine;
use crate::{Program, ToolResult};
use finding::Finding;

/// Flags of `koios doctor`.
#[derive(clap::Args, Debug)]
pub struct DoctorArgs {
    /// Check the running cluster of the node with this HTTP address.
    #[arg(long, conflicts_with = "node_flags")]
    url: Option<String>,
    /// Print the findings as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
    /// The flags with which the node will be started. They come last.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    node_flags: Vec<OsString>,
}

/// The settings of a node that are checked.
pub struct NodeSetup {
    /// The addresses of HTTP.
    pub web: Vec<SocketAddr>,
    /// The further address for remote write.
    pub remote_write: Option<SocketAddr>,
    /// The address of gRPC.
    pub grpc: SocketAddr,
    /// The address of the cluster port.
    pub cluster: SocketAddr,
    /// The URL of the node, if it runs.
    pub url: String,
    /// The storage directory.
    pub storage: PathBuf,
    /// `None` for the node's own directory.
    pub bucket: Option<BucketConfig>,
    /// Name and secret of the cluster.
    pub ring: Arc<KeyRing>,
    /// The values of `--join`.
    pub seeds: Vec<String>,
    /// The values of `--cluster.static-peer`.
    pub static_peers: Vec<String>,
    /// The sets of Alertmanagers.
    pub alertmanagers: Vec<Arc<AlertmanagerConfig>>,
    /// Whether the configuration names rule files.
    pub has_rules: bool,
}

/// The address at which this machine reaches one of its listeners.
pub fn local_address(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listener.port()).into() } else { listener }
}

/// Has a running node answer `koios doctor --url`, with its bucket and its current Alertmanagers.
pub fn register(calls: &PeerCalls, setup: NodeSetup, bucket: Bucket, notifier: Arc<Notifier>) {
    let shared = Arc::new(tokio::sync::Mutex::new((setup, bucket, notifier)));
    calls.register::<DoctorChecks, _>(move |()| {
        let shared = shared.clone();
        async move {
            // One run at a time. It is a task of its own, so that it deletes its object even if the caller leaves.
            let guard = shared.lock_owned().await;
            let run = tokio::spawn(async move {
                let (setup, bucket, notifier) = &*guard;
                let bucket = setup.bucket.as_ref().map(|_| bucket.clone());
                of_any_node(setup, services::open_bucket(bucket), &notifier.sets()).await
            });
            Json::new(&run.await.map_err(CallRefusal::failed)?)
        }
    });
}

/// The checks that are the same before a start and afterwards.
async fn of_any_node(
    setup: &NodeSetup,
    bucket: impl Future<Output = Vec<Finding>>,
    alertmanagers: &[Arc<AlertmanagerConfig>],
) -> Vec<Finding> {
    let storage = std::path::absolute(&setup.storage).unwrap_or_else(|_| setup.storage.clone());
    let machine = tokio::task::spawn_blocking(move || [machine::disk(&storage), machine::limits()].concat());
    let (machine, bucket, alerts) =
        tokio::join!(machine, bucket, services::alertmanagers(alertmanagers, setup.has_rules));
    let panicked =
        |e: tokio::task::JoinError| vec![Finding::failure("disk", e.to_string(), "report this bug")];
    [machine.unwrap_or_else(panicked), bucket, alerts].concat()
}

async fn before_start(setup: &NodeSetup) -> Vec<Finding> {
    let bucket = services::configured_bucket(setup.bucket.as_ref());
    let (common, seeds) =
        tokio::join!(of_any_node(setup, bucket, &setup.alertmanagers), services::seeds(setup));
    let mut findings =
        [machine::ports(setup), machine::earlier_starts(&setup.storage), common, seeds].concat();
    if !findings.iter().any(|finding| finding.subject == "clock") {
        findings
            .push(Finding::skipped("clock", "no seed and no object store has given a time to compare with"));
    }
    findings
}

pub(crate) async fn run(args: DoctorArgs, program: &Program<'_>) -> ToolResult<bool> {
    let is_json = args.json || args.node_flags.iter().any(|flag| flag == "--json");
    let names_bucket = args.node_flags.iter().any(|flag| flag.to_string_lossy().starts_with("--objstore."));
    let node_flags = args.node_flags.into_iter().filter(|flag| flag != "--json");
    let line = [OsString::from("koios")].into_iter().chain(node_flags).collect();
    // Before the bar, because a wrong flag ends the process.
    let subject = args.url.ok_or_else(|| (program.doctor_setup)(line));
    let progress = ProgressLine::new("checking", None);
    let findings = match subject {
        Ok(url) => cluster::check(&args.client.open(true)?, &url).await?,
        Err(Ok(setup)) if machine::is_running(&setup) => {
            progress.print("This node runs already, so its cluster is checked.");
            let mut findings = cluster::check(&args.client.open(true)?, &setup.url).await?;
            // The flags may name the bucket of its next start.
            if names_bucket {
                findings.extend(services::configured_bucket(setup.bucket.as_ref()).await);
            }
            findings
        }
        Err(Ok(setup)) => before_start(&setup).await,
        Err(Err(why)) => vec![Finding::failure(
            "settings",
            why,
            "correct this, and run koios doctor again for the other checks",
        )],
    };
    drop(progress);
    Ok(finding::print(findings, is_json))
}
