//! Applies the deletions that the other nodes made while this one was away.
//!
//! The log is a shared document. A node that starts applies what it has missed before it is ready, before peers read its
//! data and before it cuts a block. It goes on looking, because it may be cut off later.

use std::sync::Arc;
use std::time::Duration;

use koios_node_storage::BlockStorage;
use koios_peer_calls::Report;
use serde::{Deserialize, Serialize};

use crate::deletions::Deletions;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a deletion has failed on this node.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// Nothing reads it, but nodes of the previous release refuse rewrites while a peer lacks it.
#[derive(Serialize, Deserialize)]
struct UsesOnlyLog(bool);

impl Report for UsesOnlyLog {
    const NAME: &'static str = "deletion_log";
}

impl Deletions {
    /// Starts the loop that applies what this node has missed or not finished; then peers may read its data.
    pub fn follow(self: &Arc<Self>) {
        self.setup.peers.reports().publish(Some(&UsesOnlyLog(true)));
        self.setup.tasks.supervise("missed-deletions", self.clone(), Self::run);
    }

    async fn run(self: Arc<Self>) {
        let BlockStorage { cutting, .. } = &*self.storage.blocks;
        if !*self.caught_up.borrow() {
            let no_cut = cutting.lock().await;
            let _ = self.log.caught_up().wait_for(|done| *done).await;
            self.publish_rewrites();
            let _ = self.apply_unfinished(&no_cut).await;
            self.caught_up.send_replace(true);
        }
        loop {
            koios_runtime::next_tick(CHECK_INTERVAL).await;
            self.publish_rewrites();
            let is_due = !self.log.read().unfinished().is_empty();
            if is_due && self.apply_unfinished(&cutting.lock().await).await.is_err() {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }
}
