//! Detects changes and writes them to the event log: changes of the cluster view as they come, and everything
//! else once per second.
//!
//! Several quick changes of the view are reported as one. The task ends with the gossip service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use koios_bucket_compaction::LocalBucket;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog, diff, observed};
use koios_cluster::{ClusterView, Gossip};
use koios_model::BlockId;
use koios_peer_calls::PeerClients;
use koios_runtime::{Tasks, Ticker};
use koios_store::CatalogueView;
use koios_targets::TargetRegistry;
use tokio::sync::{Mutex, watch};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Changes of scrape assignments are reported when the number of replica slots was the same in this many
/// checks. This avoids many events during a rebalance.
const SETTLED: u32 = 2;
/// Number of checks after which frozen scrape assignments are reported. A shorter time is a normal delay.
const FROZEN: u32 = 3;

/// Sources of the events.
pub struct EventWatcher {
    /// Changes of the view.
    pub gossip: Arc<Gossip>,
    /// Peers that cannot be reached.
    pub peers: Arc<PeerClients>,
    /// The replica slots that this node scrapes.
    pub target_registry: Arc<TargetRegistry>,
    /// Damaged blocks.
    pub catalogue: Arc<ArcSwap<CatalogueView>>,
    /// Failed compactions of the local bucket.
    pub local: Option<Arc<LocalBucket>>,
    /// Failures to write the head to a block and upload it.
    pub cuts_failed: Arc<AtomicU64>,
    /// The view on which scrape assignments are based.
    pub ownership_view: watch::Receiver<Arc<ClusterView>>,
    /// Gets the events.
    pub events: Arc<EventLog>,
}

/// State at the last check.
#[derive(Default)]
struct LastObservation {
    view: Arc<ClusterView>,
    /// The members as the events have reported them.
    members: ClusterView,
    ejected: BTreeSet<String>,
    damaged: BTreeSet<BlockId>,
    merges_failed: u64,
    cuts_failed: u64,
    panics: u64,
    /// Number of checks in which scrape assignments were based on an older view.
    apart: u32,
    slots: SlotCounts,
}

/// Replica slots scraped by this node, by job: as last reported, as last seen, and the number of checks
/// without a change.
#[derive(Default)]
struct SlotCounts {
    reported: BTreeMap<String, usize>,
    seen: BTreeMap<String, usize>,
    still: u32,
}

impl EventWatcher {
    /// Checks until the gossip service ends.
    pub fn start(self, tasks: &Tasks) {
        // The last observation outlasts a restart, so that no event is reported twice.
        let state = (Arc::new(self), Arc::new(Mutex::new(LastObservation::default())));
        tasks.supervise("event-watcher", state, |(watcher, seen)| async move {
            let mut seen = seen.lock().await;
            watcher.run(&mut seen).await;
        });
    }

    async fn run(&self, seen: &mut LastObservation) {
        let mut views = self.gossip.subscribe();
        let mut ticker = Ticker::new(CHECK_INTERVAL);
        loop {
            tokio::select! {
                changed = views.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let view = views.borrow_and_update().clone();
                    let members = observed(&seen.members, &view);
                    diff(&seen.members, &members).into_iter().for_each(|details| self.events.push(details));
                    seen.view = view;
                    seen.members = members;
                }
                _ = ticker.tick() => self.observe(seen),
            }
        }
    }

    fn observe(&self, seen: &mut LastObservation) {
        let me = seen.view.me.clone();
        let report = |kind, node: &str, what: String, why: String| {
            self.events.push(EventDetails { kind, node: node.to_owned(), what, why });
        };
        let ejected = self.peers.reachability().ejected();
        for name in ejected.difference(&seen.ejected) {
            let why = "it does not respond to health checks; queries and writes skip it until it does";
            report(EventKind::Reach, name, format!("{name} cannot be reached from {me}"), why.to_owned());
        }
        // Dead nodes are reported by the changes of the view.
        let lives = |name: &&String| seen.view.members.get(*name).is_some_and(|m| m.is_alive());
        for name in seen.ejected.difference(&ejected).filter(lives) {
            report(EventKind::Reach, name, format!("{me} sends requests to {name} again"), String::new());
        }
        seen.ejected = ejected;
        let catalogue = self.catalogue.load();
        for (id, why) in catalogue.damaged_blocks().iter().filter(|(id, _)| !seen.damaged.contains(id)) {
            report(EventKind::Data, &me, format!("block {id} is corrupted and is not read"), why.clone());
        }
        seen.damaged = catalogue.damaged_blocks().keys().copied().collect();
        let failed = self.local.as_ref().map_or(0, |local| local.stats.failed.load(Ordering::Relaxed));
        if failed > seen.merges_failed {
            let why = "the log of that node has the error".to_owned();
            report(EventKind::Node, &me, format!("compaction failed on {me}"), why);
        }
        seen.merges_failed = failed;
        let failed = self.cuts_failed.load(Ordering::Relaxed);
        if failed > seen.cuts_failed {
            let why =
                "will retry; the samples stay in the head. The log of that node has the error".to_owned();
            report(
                EventKind::Node,
                &me,
                format!("{me} could not write its head to a block and upload it"),
                why,
            );
        }
        seen.cuts_failed = failed;
        let panics = koios_telemetry::panic_count();
        if panics > seen.panics {
            let why = "this is a bug. Please report it with the panic message from the log".to_owned();
            report(EventKind::Node, &me, format!("{me} had a panic and recovered"), why);
        }
        seen.panics = panics;
        // Before this node is ready, no targets are assigned to it in any view.
        let ready = seen.view.local_member().is_some_and(|m| m.is_ready());
        let keep_replicas = ready && self.ownership_view.borrow().ring_hash() != seen.view.ring_hash();
        let before = seen.apart;
        seen.apart = if keep_replicas { before.saturating_add(1) } else { 0 };
        if seen.apart == FROZEN {
            let why =
                "at least half of its peers disappeared at once, so this node itself may be disconnected"
                    .to_owned();
            report(EventKind::Ownership, &me, format!("{me} stopped changing scrape assignments"), why);
        } else if !keep_replicas && before >= FROZEN {
            report(
                EventKind::Ownership,
                &me,
                format!("{me} changes scrape assignments again"),
                String::new(),
            );
        }
        if let Some(what) = seen.slots.update(self.target_registry.slot_counts().1) {
            let why = "the set of ready nodes or targets changed".to_owned();
            report(EventKind::Ownership, &me, format!("{me} {what}"), why);
        }
    }
}

impl SlotCounts {
    /// Takes the current slot counts. Returns a change to report.
    fn update(&mut self, now: BTreeMap<String, usize>) -> Option<String> {
        self.still = if now == self.seen { self.still + 1 } else { 0 };
        self.seen = now;
        if self.still < SETTLED || self.seen == self.reported {
            return None;
        }
        let sum = |m: &BTreeMap<String, usize>| m.values().sum::<usize>();
        let (before, after) = (sum(&self.reported), sum(&self.seen));
        self.reported = self.seen.clone();
        let targets = koios_model::format::counted(after, "target");
        (before + after > 0).then(|| format!("now scrapes {targets} (before: {before})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_are_reported_once_when_they_are_over() {
        let mut slots = SlotCounts::default();
        let jobs = |n| BTreeMap::from([("j".to_owned(), n)]);
        let reported: Vec<Option<String>> =
            [0, 3, 5, 5, 5, 5, 4, 5, 5, 5].into_iter().map(|n| slots.update(jobs(n))).collect();
        let reported: Vec<(usize, String)> =
            reported.into_iter().enumerate().filter_map(|(i, t)| Some((i, t?))).collect();
        assert_eq!(reported, [(4, "now scrapes 5 targets (before: 0)".to_owned())]);
    }
}
