//! The actors of the sidecar role: `PrometheusChecker` checks the Prometheus, and `BlockShipper` uploads its blocks.
//!
//! Messages: `CheckPrometheus` and `ShipBlocks`. Each actor sends its message to itself, at the start and an interval
//! after the last one was handled. They are two actors so that a long or failing upload does not delay the checks.
//! Queries use neither: they read the state that the checker publishes. After a panic the last state stays in use, and
//! the shipper reads the list of uploaded blocks again. The reloader is a supervised loop.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use koios_cluster::{NodeProblems, Problem};
use koios_node_storage::ListingRole;
use koios_sidecar::{PrometheusWatcher, Reloader, Shipper, Sidecar};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::actix_ext::{ExitGuard, Mailbox, NodeRuntime};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SHIP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the checker, and the shipper and the reloader if the sidecar has them.
pub fn start(runtime: &NodeRuntime, sidecar: &Sidecar, role: Arc<ListingRole>, problems: Arc<NodeProblems>) {
    if let Some(reloader) = sidecar.reloader.clone() {
        let state = (reloader, problems.clone());
        runtime
            .tasks
            .supervise("sidecar-reloader", state, |(reloader, problems)| run_reloader(reloader, problems));
    }
    let watcher = sidecar.watcher.clone();
    let net = runtime.net.clone();
    runtime.start_actor(&Mailbox::new("sidecar-checker", 1), "control", move |guard| PrometheusChecker {
        watcher: watcher.clone(),
        net: net.clone(),
        _exit_guard: guard,
    });
    if let Some(setup) = sidecar.shipper.clone() {
        let net = runtime.net.clone();
        runtime.start_actor(&Mailbox::new("sidecar-shipper", 1), "control", move |guard| BlockShipper {
            shipper: Some(Shipper::new(setup.clone())),
            problems: problems.clone(),
            role: role.clone(),
            net: net.clone(),
            _exit_guard: guard,
        });
    }
}

async fn run_reloader(mut reloader: Reloader, problems: Arc<NodeProblems>) {
    let mut failure = None;
    loop {
        let result = reloader.run_round().await.map_err(|e| e.to_string());
        let pause = reloader.pause(result.is_err());
        match result {
            Err(why) => failure = Some(why),
            Ok(true) => failure = None,
            Ok(false) => {}
        }
        koios_telemetry::log_state!(failure.as_ref(), "cannot reload the Prometheus, will retry");
        let problem = |why: &String| Problem {
            is_failing: false,
            cause: format!("the Prometheus of this sidecar has not loaded its newest files: {why}"),
            advice: "correct the files, and check that the Prometheus runs with --web.enable-lifecycle"
                .to_owned(),
        };
        problems.set("sidecar reload", failure.as_ref().map(problem));
        let Some(pause) = pause else { return };
        tokio::time::sleep(pause).await;
    }
}

/// Runs `work` on the network runtime, which owns the connections. `None` if the work panics. Dropping the future
/// cancels the work, so the work does not outlive its actor.
async fn run_on<T: Send + 'static>(net: Handle, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, &net);
    task.join_next().await?.ok()
}

struct PrometheusChecker {
    watcher: Arc<PrometheusWatcher>,
    net: Handle,
    _exit_guard: ExitGuard,
}

/// Reads the state of the Prometheus and publishes it.
#[derive(Message)]
#[rtype(result = "()")]
struct CheckPrometheus;

impl Actor for PrometheusChecker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.notify(CheckPrometheus);
    }
}

impl Handler<CheckPrometheus> for PrometheusChecker {
    type Result = ();

    fn handle(&mut self, _: CheckPrometheus, ctx: &mut Context<Self>) {
        let watcher = self.watcher.clone();
        let check = run_on(self.net.clone(), async move { watcher.check().await });
        ctx.spawn(check.into_actor(self).map(|checked, _, ctx| {
            if checked.is_some() {
                ctx.notify_later(CheckPrometheus, CHECK_INTERVAL);
            } else {
                ctx.stop();
            }
        }));
    }
}

struct BlockShipper {
    /// `None` while blocks are being uploaded.
    shipper: Option<Shipper>,
    role: Arc<ListingRole>,
    problems: Arc<NodeProblems>,
    net: Handle,
    _exit_guard: ExitGuard,
}

/// Uploads the blocks that are new in the data directory.
#[derive(Message)]
#[rtype(result = "()")]
struct ShipBlocks;

impl Actor for BlockShipper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.notify(ShipBlocks);
    }
}

impl Handler<ShipBlocks> for BlockShipper {
    type Result = ();

    fn handle(&mut self, _: ShipBlocks, ctx: &mut Context<Self>) {
        let Some(mut shipper) = self.shipper.take() else { return };
        let (role, problems) = (self.role.clone(), self.problems.clone());
        let upload = run_on(self.net.clone(), async move {
            if shipper.ship().await {
                role.note_changed_blocks();
            }
            let problem = |why: &str| Problem {
                is_failing: false,
                cause: format!("blocks of the Prometheus of this sidecar are not uploaded: {why}"),
                advice: "check the bucket and the data directory of the Prometheus".to_owned(),
            };
            problems.set("sidecar upload", shipper.failure().map(problem));
            shipper
        });
        ctx.spawn(upload.into_actor(self).map(|shipper, actor, ctx| {
            actor.shipper = shipper;
            if actor.shipper.is_some() {
                ctx.notify_later(ShipBlocks, SHIP_INTERVAL);
            } else {
                ctx.stop();
            }
        }));
    }
}
