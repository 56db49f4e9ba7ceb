//! `koios cluster safe-to-stop`: asks a running node whether it can be stopped, repeatedly with `--wait`.

use std::time::Duration;

use koios_kubernetes::own_pod::{self, AfterStop, LookupError};
use koios_model::SystemClock;
use reqwest::{Method, StatusCode};

use crate::ToolResult;
use crate::client::ClientArgs;
use crate::output::fitted;
use crate::progress::ProgressLine;

/// Timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait of a pod that comes back with its volume. Its restart loses nothing, and may be what repairs the cluster.
const POD_RESTART_WAIT_MS: u64 = 300_000;

/// Flags of the command.
#[derive(Debug, clap::Args)]
pub struct SafeToStopArgs {
    /// The node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Repeat the check until the node can be stopped, for at most this duration, e.g. 5m.
    #[arg(long)]
    wait: Option<String>,
    /// The node will start again with its data directory, so it does not copy its data to other nodes
    /// when it stops.
    #[arg(long)]
    restart: bool,
    /// For the preStop hook of a pod. --restart applies only if its StatefulSet keeps the pod, and then waits
    /// for at most 5m. If no other pod stays, the command ends at once.
    #[arg(long)]
    statefulset: bool,
    /// With --statefulset: the role that allows reading the StatefulSet is deleted together with it, so status 403
    /// means that all pods are being removed.
    #[arg(long, env = "KOIOS_MANAGED_ROLE")]
    managed_role: bool,
}

/// Prints the last response, and the first if the command waits. Returns whether the node may stop.
pub(crate) async fn run(args: &SafeToStopArgs, client: &ClientArgs) -> ToolResult<bool> {
    let (may_stop, text) = ask(args, client).await?;
    println!("{}", fitted(&text).trim_end());
    Ok(may_stop)
}

async fn ask(args: &SafeToStopArgs, client: &ClientArgs) -> ToolResult<(bool, String)> {
    let limit = args.wait.as_deref().map(koios_model::duration::parse_duration).transpose();
    let limit_ms =
        limit.map_err(|e| format!("--wait: {e}. Write a duration like 5m"))?.unwrap_or(0).max(0) as u64;
    // A pod may have proxy variables for its object store.
    let client = client.open(!args.statefulset)?;
    let clock = SystemClock::shared();
    let begun_ns = clock.mono_ns();
    let (mut progress, mut last_problem) = (None, None);
    // Until the API server has answered, a pod counts as leaving: needless copies do less harm than missing ones.
    let mut restart = args.restart && !args.statefulset;
    loop {
        if args.statefulset {
            match own_pod::after_stop(&koios_cluster::join::identity::hostname()).await {
                Ok(AfterStop::NoOtherPod) => {
                    return Ok((true, "yes: the StatefulSet keeps no other pod to wait for".to_owned()));
                }
                Ok(next) => restart = args.restart && next == AfterStop::Recreated,
                // An uninstallation deletes the StatefulSet, the role and the service account before the pods stop.
                Err(LookupError::Status { code, .. }) if code != 403 || args.managed_role => {
                    let why = "the StatefulSet or the access of this pod to it has been deleted";
                    return Ok((true, format!("yes: {why} (status {code})")));
                }
                Err(why @ (LookupError::Refused(_) | LookupError::Status { .. })) => {
                    return Err(format!("--statefulset: {why}").into());
                }
                Err(LookupError::Unavailable(why)) => {
                    let problem = format!("koios: --statefulset: {why}");
                    if last_problem.replace(problem.clone()).is_none_or(|last| last != problem) {
                        eprintln!("{problem}");
                    }
                }
            }
        }
        let params = Vec::from_iter(restart.then(|| ("restart", "true".to_owned())));
        let (status, text) =
            client.request(Method::GET, &args.url, "/-/safe-to-stop", &params, RESPONSE_TIMEOUT).await?;
        let waited_ms = clock.mono_ns().saturating_sub(begun_ns) / 1_000_000;
        // A node that is still starting does no work that others must take over.
        let is_starting = status == StatusCode::SERVICE_UNAVAILABLE;
        let restarts_anyway =
            args.statefulset && restart && (is_starting || waited_ms >= POD_RESTART_WAIT_MS);
        if status.is_success() || restarts_anyway || waited_ms >= limit_ms {
            return Ok((status.is_success(), text));
        }
        let begin_waiting = || {
            // A log, such as that of a pod, shows no bar, and should say why the command waits.
            println!("{}", fitted(&text).trim_end());
            ProgressLine::new("waiting", None)
        };
        progress.get_or_insert_with(begin_waiting).set_message(text.clone());
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
