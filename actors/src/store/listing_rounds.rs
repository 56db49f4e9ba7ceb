//! The loop that keeps the catalogue in step with the peers on its bucket (`SharedListing`).

use std::time::Duration;

use koios_node_storage::shared_listing::{SeenDigests, SharedListing};
use koios_runtime::{Tasks, until_tick};

/// Longest and shortest time between two rounds. A new view begins one.
const ROUND_MAX: Duration = Duration::from_secs(1);
const ROUND_MIN: Duration = Duration::from_millis(200);
/// Shortest time between two listings for this node's own changes, nanoseconds. A compaction has many small steps.
const OWN_CHANGES_PAUSE_NS: u64 = 5_000_000_000;
/// After this time a listing that still differs is fetched again, nanoseconds.
const AGAIN_NS: u64 = 30_000_000_000;

/// Starts the loop. It ends with the gossip service.
pub fn start(listing: SharedListing, tasks: &Tasks) {
    tasks.supervise("shared-listing", listing, run);
}

async fn run(listing: SharedListing) {
    let (catalogue, clock) = (&listing.storage.catalogue, &listing.storage.clock);
    let (mut views, mut seen) = (listing.gossip.subscribe(), SeenDigests::default());
    let (mut next_own_ns, mut again_ns) = (0, 0);
    loop {
        let (view, now_ns) = (views.borrow_and_update().clone(), clock.mono_ns());
        if now_ns >= next_own_ns && catalogue.role.take_changed_blocks() {
            // The catalogue reports a failure, and tries again by itself.
            let _ = catalogue.refresh().await;
            next_own_ns = clock.mono_ns() + OWN_CHANGES_PAUSE_NS;
        }
        if now_ns >= again_ns {
            seen.forget_listings();
            again_ns = now_ns + AGAIN_NS;
        }
        listing.update_role(&view);
        if listing.follow_news(&view, &mut seen).await {
            tokio::time::sleep(view.paced(ROUND_MIN)).await;
        } else if let Ok(Err(_)) =
            tokio::time::timeout(until_tick(view.paced(ROUND_MAX)), views.changed()).await
        {
            return;
        }
    }
}
