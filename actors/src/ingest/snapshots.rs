//! Writes a snapshot of each shard of the head whenever one is due, so that a start after a kill replays little.

use std::time::Duration;

use actix::{Context, Handler, Message};
use koios_heads::IngestError;
use koios_runtime::{Tasks, next_tick};
use koios_scheduler::ComputePool;
use koios_tsdb::{CheckpointJob, TsdbError};

use super::{ShardActor, ShardRouter};
use crate::actix_ext::{BoundedMessage, Mailbox};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the job that writes a snapshot, if one is due.
#[derive(Message)]
#[rtype(result = "Result<Option<CheckpointJob>, IngestError>")]
struct BeginSnapshot;

impl Handler<BoundedMessage<BeginSnapshot>> for ShardActor {
    type Result = Result<Option<CheckpointJob>, IngestError>;

    fn handle(&mut self, _: BoundedMessage<BeginSnapshot>, _: &mut Context<Self>) -> Self::Result {
        Ok(self.open_shard()?.0.begin_snapshot_if_due()?)
    }
}

/// Starts the loop. It writes one snapshot at a time, as background work of `pool`.
pub fn start(tasks: &Tasks, router: &ShardRouter, pool: &ComputePool) {
    tasks.supervise("snapshots", (router.clone(), pool.clone()), |(router, pool)| async move {
        loop {
            next_tick(CHECK_INTERVAL).await;
            for shard in router.shards() {
                write_if_due(shard, &pool).await;
            }
        }
    });
}

async fn write_if_due(shard: &Mailbox<ShardActor>, pool: &ComputePool) {
    // A shard that cannot begin one refuses samples too, which is reported.
    let Ok(Ok(Some(job))) = shard.ask(BeginSnapshot, TIMEOUT).await else { return };
    let why = match pool.run(move || job.run()).await {
        Ok(Ok(_) | Err(TsdbError::Overtaken)) => return,
        Ok(Err(e)) => e.to_string(),
        Err(e) => e.to_string(),
    };
    tracing::warn!(
        err = why,
        "could not write a snapshot of the head. Nothing is lost, but the next start may take longer"
    );
}
