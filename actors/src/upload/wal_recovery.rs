//! The loop that has the archived WALs of dead nodes turned into blocks (`koios_wal_archive::recovery_scan`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use koios_objstore::BucketAccess;
use koios_runtime::{Tasks, next_tick};
use koios_wal_archive::WalRecovery;
use koios_wal_archive::recovery_scan::RecoveryState;
use tokio::sync::Mutex;

/// Time between checks whether the bucket should be listed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the checks when the bucket is readable.
pub fn start(recovery: WalRecovery, tasks: &Tasks) {
    let tasks = tasks.clone();
    recovery.storage.net.clone().spawn(async move {
        recovery.storage.bucket.wait_for_access(BucketAccess::Readable).await;
        recovery.storage.bucket.wait_for_installation().await;
        let state = Arc::new(Mutex::new(RecoveryState::default()));
        tasks.supervise("wal-recovery", (Arc::new(recovery), state), |(this, state)| run(this, state));
    });
}

/// A scan is a task that holds the lock. So it is never cut off, and a restarted loop waits for its end.
async fn run(recovery: Arc<WalRecovery>, state: Arc<Mutex<RecoveryState>>) {
    loop {
        let mut locked = state.clone().lock_owned().await;
        if let Some(scan) = recovery.due(&locked) {
            let this = recovery.clone();
            let work = async move { this.run_scan(scan, &mut locked).await };
            let outcome = match recovery.storage.net.spawn(work).await {
                Ok(outcome) => outcome,
                Err(panic) => {
                    *state.lock().await = RecoveryState::default();
                    Err(panic.into())
                }
            };
            recovery.stats.failures.fetch_add(outcome.is_err().into(), Relaxed);
            koios_telemetry::log_state!(
                advice: "remove that cause. Until then, the last samples of a lost node may not be recovered",
                outcome.err(),
                "could not check or recover archived WALs, will retry. Nothing is deleted"
            );
        }
        next_tick((recovery.view)().paced(CHECK_INTERVAL)).await;
    }
}
