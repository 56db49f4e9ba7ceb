//! Follows the open scrapes, carries out the actions of `Repair`, and publishes how much is left to copy.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use koios_block_copies::SecondCopies;
use koios_block_copies::lost_blocks::{LossesOfPeers, LostBlocksReport};
use koios_block_copies::protocol::file_sizes;
use koios_block_copies::sender::BYTES_PER_SECOND;
use koios_cluster::view::removed_nodes::CopyBacklog;
use koios_cluster::{Reachability, TimeRange};
use koios_ledger::open_scrapes::PeerContact;
use koios_ledger::repair::{Action, BlockOutcome, CHECK_INTERVAL, Outcome, Repair, Situation, receivers};
use koios_ledger::{Event, Ledger};
use koios_model::BlockId;
use koios_model::timestamp::rfc3339;
use koios_runtime::next_tick;

/// Never returns.
pub(super) async fn run(copies: &SecondCopies, reachability: &Reachability) {
    copies.clean_up();
    let mut repair = Repair::default();
    let mut losses = LossesOfPeers::default();
    let mut sizes = BTreeMap::new();
    let mut running = FuturesUnordered::new();
    loop {
        for times in losses.new_ones(&copies.gossip.view(), &copies.reports) {
            repair.peer_lost_block(&mut copies.ledger().lock(), times);
        }
        follow_scrapes(copies, &mut repair, reachability);
        while let Some(action) = decide(copies, |ledger, situation| repair.next(ledger, situation)).flatten()
        {
            running.push(carry_out(copies, action));
        }
        publish_progress(copies, &mut sizes);
        let outcome = tokio::select! {
            Some(outcome) = running.next() => outcome,
            () = next_tick(CHECK_INTERVAL) => None,
        };
        if let Some(outcome) = outcome {
            repair.done(&mut copies.ledger().lock(), outcome, now(copies));
            copies.ledger().publish(&copies.gossip);
        }
    }
}

fn now(copies: &SecondCopies) -> Duration {
    Duration::from_nanos(copies.storage().clock.mono_ns())
}

fn follow_scrapes(copies: &SecondCopies, repair: &mut Repair, reachability: &Reachability) {
    let view = copies.gossip.view();
    let contact = |node: &str| match view.members.get(node).filter(|m| m.can_answer()) {
        Some(m) if !reachability.is_ejected(node, m.generation) => PeerContact::Reached,
        Some(m) if copies.gossip.health().hears(m) => PeerContact::Heard,
        _ => PeerContact::Away,
    };
    decide(copies, |ledger, situation| {
        copies.ledger().open_scrapes().end_round(ledger, repair, situation, &contact);
    });
    copies.ledger().publish(&copies.gossip);
}

/// `None` while the head is not open.
fn decide<T>(copies: &SecondCopies, decision: impl FnOnce(&mut Ledger, &Situation<'_>) -> T) -> Option<T> {
    let storage = copies.storage();
    let view = copies.gossip.view();
    let head = storage.heads.stats()?;
    let now_ms = storage.clock.now_ms();
    let late_ms = (copies.scrape_late_ms)() + copies.scrape_lag_ms();
    let mut ledger = copies.ledger().lock();
    let catalogue = storage.view();
    ledger.apply(Event::Listed { catalogue: &catalogue, now_ms });
    let situation = Situation {
        now_ms,
        now: now(copies),
        view: &view,
        head: TimeRange { from: head.min_time, until: head.max_time }.intersection(TimeRange::EVER),
        catalogue: &catalogue,
        oldest_since_settled: storage.shards.oldest_since_settled(),
        late_ms,
        has_own_bucket: storage.own_bucket,
        shares: copies.shares,
    };
    Some(decision(&mut ledger, &situation))
}

async fn carry_out(copies: &SecondCopies, action: Action) -> Option<Outcome> {
    let of_head = match action {
        Action::Settle { from } => copies.settle(from).await,
        Action::CompareHead { from, part, is_to_bucket } => {
            copies.compare_head(from, part, is_to_bucket).await
        }
        Action::CompareBlock(task) => {
            let outcome = copies.compare_block(&task).await;
            koios_telemetry::log_state!(
                outcome.as_ref().err(),
                "block has no second copy yet, will retry",
                block = task.meta.ulid
            );
            return Some(Outcome::Block(task, outcome.unwrap_or(BlockOutcome::Failed)));
        }
        Action::Publish(range) => {
            publish_end(copies, range).await;
            return None;
        }
    };
    koios_telemetry::log_state!(
        of_head.as_ref().err(),
        "data of this node has no second copy yet, will retry"
    );
    Some(of_head.unwrap_or(Outcome::HeadFailed))
}

async fn publish_end(copies: &SecondCopies, range: TimeRange) {
    if let Some(write) = copies.ledger().save() {
        // The writer logs a failure, and the next save repeats it. Until then a restart only compares the range again.
        let _ = write.saved().await;
    }
    copies.ledger().publish(&copies.gossip);
    let is_inside = |block: TimeRange| block.from <= range.until && range.from < block.until;
    if !copies.ledger().lock().blocks().unreplicated_ranges().any(is_inside) {
        tracing::info!(
            from = rfc3339(range.from),
            until = rfc3339(range.until),
            "data of this node has a second copy now"
        );
    }
}

/// Publishes the lost blocks, and the size of those that wait for a copy. `sizes` has that of each, in bytes.
fn publish_progress(copies: &SecondCopies, sizes: &mut BTreeMap<BlockId, u64>) {
    let storage = copies.storage();
    let view = copies.gossip.view();
    let has_nothing_to_copy = view.local_member().is_none_or(|me| me.record.head.unreplicated.is_empty());
    if has_nothing_to_copy || storage.own_bucket && receivers(&view).is_empty() {
        copies.clear_refusal();
    }
    if !storage.own_bucket {
        return;
    }
    let (lost, waiting) = {
        let ledger = copies.ledger().lock();
        (ledger.blocks().lost().to_vec(), ledger.unreplicated_blocks())
    };
    copies.reports.publish((!lost.is_empty()).then_some(LostBlocksReport(lost)).as_ref());
    let size =
        |id| file_sizes(&storage.bucket.local_block_dir(id)?).ok().map(|files| files.into_values().sum());
    let known = |id| Some((id, sizes.get(&id).copied().or_else(|| size(id))?));
    *sizes = waiting.into_iter().filter_map(known).collect();
    let bytes: u64 = sizes.values().sum();
    let backlog = (bytes > 0).then(|| CopyBacklog::estimate(bytes, BYTES_PER_SECOND));
    copies.gossip.update_record(|r| r.copies.get_or_insert_default().backlog = backlog);
}
