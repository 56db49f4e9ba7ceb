//! The loop that imports the blocks that are put into the storage directory.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_block_upload::backfill::Backfill;
use koios_block_upload::{BlockImporter, ImportedBlocks};
use koios_runtime::Tasks;
use tokio::sync::{Mutex, Notify};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of the bucket or the disk.
const RETRY: Duration = Duration::from_secs(30);
/// How long the start of the node waits for the blocks that are there already.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts to watch the storage directory. `sidecar_dir` is the data directory of the node's Prometheus.
pub async fn start(tasks: &Tasks, importer: BlockImporter, sidecar_dir: Option<&Path>) {
    let root = &importer.storage.dir;
    // There the blocks are in the bucket already, or the sidecar uploads them.
    let others = [importer.storage.bucket.local_root(), sidecar_dir].map(|dir| dir.map(Path::to_owned));
    let own = root.canonicalize().ok();
    let is_other = move || others.iter().flatten().any(|dir| dir.canonicalize().ok() == own);
    match tokio::task::spawn_blocking(is_other).await {
        Ok(false) => {}
        Ok(true) => return,
        Err(why) => return tracing::error!(err = %why, "blocks in the storage directory are not imported"),
    }
    let imported = match ImportedBlocks::read(root) {
        Ok(imported) => imported,
        Err(why) => return tracing::error!(err = %why, "blocks in the storage directory are not imported"),
    };
    let backfill = Arc::new(Mutex::new(Backfill::new(importer, imported)));
    let checked = Arc::new(Notify::new());
    tasks.supervise("backfill", (backfill, checked.clone()), |(backfill, checked)| async move {
        loop {
            let result = backfill.lock().await.import_new().await;
            checked.notify_one();
            koios_telemetry::log_state!(
                result.as_ref().err(),
                "cannot import a block from the storage directory, will retry"
            );
            tokio::time::sleep(if result.is_ok() { CHECK_INTERVAL } else { RETRY }).await;
        }
    });
    let _ = tokio::time::timeout(START_TIMEOUT, checked.notified()).await;
}
