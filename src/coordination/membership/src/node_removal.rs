//! Removes nodes that never come back, by command or by itself.
//!
//! The rules are in `koios_ledger::removal`. This module carries them out: it records on disk that this node may
//! be the only one with its data of the removed node's time, then lists the removed node in gossip, which takes it out
//! of the view. `Repair` makes the second copy. `follow` runs once per second; nothing here grows.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::state_writer::PendingWrite;
use koios_cluster::view::removed_nodes;
use koios_cluster::view::removed_nodes::RemovedNode;
use koios_cluster::{ClusterError, ClusterView, EventLog, Gossip, TimeRange};
use koios_ledger::{Event, SharedLedger, removal};
use koios_model::Clock;
use koios_model::timestamp::rfc3339;
use koios_node_storage::CatalogueHandle;
use koios_query::coordinator::completeness::missing_ranges;
use koios_query::coordinator::fragment_plan::plan_fragments;
use koios_query::request::missing_range::Remedy;
use koios_runtime::{Tasks, next_tick};
use koios_store::CatalogueView;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Why a node is not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// No member has this name.
    #[error("there is no node {name:?}. The nodes are {}", known.join(", "))]
    Unknown {
        /// The requested name.
        name: String,
        /// The names of the members.
        known: Vec<String>,
    },
    /// The node still runs.
    #[error(
        "{name} is alive ({state}), so it cannot be forgotten. Stop it first: `koios cluster safe-to-stop` says when \
         it may"
    )]
    Alive {
        /// The requested name.
        name: String,
        /// Its state as `/cluster` shows it.
        state: String,
    },
    /// The time of the removed node's data would be wrong.
    #[error("the clock of this node differs from those of its peers. Correct it, or ask another node")]
    WrongClock,
    /// The removal cannot be saved.
    #[error(transparent)]
    State(#[from] ClusterError),
}

/// Takes dead nodes out of the cluster.
pub struct NodeRemoval {
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Gets the times of the removed nodes.
    pub ledger: SharedLedger,
    /// Knows what the bucket has of them.
    pub catalogue: CatalogueHandle,
    /// Directory of the file with the removed nodes.
    pub state_dir: PathBuf,
    /// How long a node must be dead before it is removed by itself, milliseconds.
    pub after_ms: i64,
    /// Passes what this node decides by itself on to the audit trail.
    pub events: Arc<EventLog>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

impl NodeRemoval {
    /// Lists the nodes that were removed before this process started, and starts the loop that removes more.
    pub fn start(self: &Arc<Self>, tasks: &Tasks) {
        let removed = removed_nodes::load(&self.state_dir);
        self.gossip.update_record(|r| r.copies.get_or_insert_default().removed = removed);
        tasks.supervise("node-removal", self.clone(), |removal| async move {
            loop {
                next_tick(FOLLOW_INTERVAL).await;
                removal.follow();
            }
        });
    }

    /// Removes the node `name` for an operator. Returns a sentence that says what happens now.
    ///
    /// # Errors
    /// Why this node is not removed.
    pub fn remove(&self, name: &str) -> Result<String, RemovalError> {
        let view = self.gossip.view();
        let Some(m) = view.members.get(name) else {
            return Err(RemovalError::Unknown {
                name: name.to_owned(),
                known: view.members.keys().cloned().collect(),
            });
        };
        if m.is_alive() {
            return Err(RemovalError::Alive { name: name.to_owned(), state: m.shown_state().to_owned() });
        }
        if !self.gossip.health().clock.is_usable(&*self.clock) {
            return Err(RemovalError::WrongClock);
        }
        self.take_over(&view, vec![RemovedNode::from_dead(m, self.clock.now_ms())])?;
        Ok(format!(
            "{name} is forgotten. The other nodes copy what it shared with them; `koios cluster status` shows how much \
             is left. {name} may join again at any time"
        ))
    }

    /// Removes nodes that have been dead for long enough, and follows what other nodes have removed.
    fn follow(&self) {
        let view = self.gossip.view();
        let verdict = &self.gossip.health().clock;
        let dead_ms_max = verdict.dead_ms_max(&view, &*self.clock);
        if verdict.is_usable(&*self.clock)
            && let Some(new) =
                removal::due(&view, &self.listed(), self.clock.now_ms(), self.after_ms, dead_ms_max)
        {
            let lost = unaccepted_losses(&view, &self.catalogue.view.load(), &new);
            self.ledger.apply(Event::Lost { all: &lost, unreplicated: &lost });
            let is_decided_here =
                removed_nodes::listed_by_others(&view, &self.listed(), self.clock.now_ms()).is_empty();
            let error = self.take_over(&view, new.clone()).err().map(|why| why.to_string());
            for name in
                view.members.keys().filter(|name| is_decided_here && new.iter().any(|r| r.is_named(name)))
            {
                self.events.audit("forget", &view.me, &format!("name={name}"), error.clone());
            }
            koios_telemetry::log_state!(
                advice: "remove that cause. Until then, the data of that node gets no new copy",
                error,
                "could not record that a node is gone for good, will retry"
            );
        }
    }

    fn listed(&self) -> Vec<RemovedNode> {
        self.gossip.record().copies.map(|c| c.removed).unwrap_or_default()
    }

    /// Declares the time ranges of the removed nodes, and then lists these nodes.
    fn take_over(&self, view: &ClusterView, new: Vec<RemovedNode>) -> Result<(), ClusterError> {
        for removed in new.iter().filter(|removed| removal::is_shared_with(view, removed)) {
            tracing::info!(
                from = rfc3339(removed.from),
                until = rfc3339(removed.until),
                "a node or its disk is gone for good; copying what this node shared with it"
            );
        }
        let mut listed = self.listed();
        removal::take_over(&mut self.ledger.lock(), view, &mut listed, &new, self.clock.now_ms());
        self.ledger.save().map_or(Ok(()), PendingWrite::wait)?;
        removed_nodes::save(&self.state_dir, &listed)?;
        self.gossip.update_record(|r| {
            self.ledger.lock().describe(&mut r.head);
            r.copies.get_or_insert_default().removed = listed;
        });
        Ok(())
    }
}

/// The times that are missing for dead nodes which this node is the first to remove, so without a person's command. They stay missing.
fn unaccepted_losses(view: &ClusterView, catalogue: &CatalogueView, new: &[RemovedNode]) -> Vec<TimeRange> {
    let listed = || view.living_peers().flat_map(|m| &m.record.copies).flat_map(|copies| &copies.removed);
    let mut absent = plan_fragments(view, catalogue, &[], &|_| false, (i64::MIN, i64::MAX)).absent;
    absent.retain(|node| ![Remedy::ReachReceivers, Remedy::FreeDisk].contains(&node.remedy));
    let mut lost = Vec::new();
    for removed in
        new.iter().filter(|new| !listed().any(|old| (old.key, old.generation) == (new.key, new.generation)))
    {
        let is_removed =
            |name: &String| view.members.get(name).is_some_and(|m| !m.is_alive() && removed.is(m));
        let gaps = missing_ranges(&absent, removed.from, removed.until).into_iter();
        lost.extend(
            gaps.filter(|gap| gap.holders.iter().any(is_removed))
                .map(|gap| TimeRange { from: gap.from, until: gap.until }),
        );
    }
    TimeRange::merged(lost)
}

#[cfg(test)]
mod tests {
    use koios_cluster::Liveness;
    use koios_test_members::{member, view_of};

    use super::*;

    #[test]
    fn what_only_a_forgotten_node_had_stays_missing_unless_a_person_has_removed_it() {
        let [me, mut peer, mut dead] = ["a", "b", "c"].map(|name| member(name, name, 1));
        let alone = TimeRange { from: 5_000, until: 9_000 };
        (dead.liveness, dead.record.head.min_time) = (Liveness::Dead { since: 10_000 }, Some(0));
        dead.record.head.unreplicated = vec![alone];
        let new = [RemovedNode::from_dead(&dead, 20_000)];
        let lost = |peer| {
            unaccepted_losses(
                &view_of("a", [me.clone(), peer, dead.clone()]),
                &CatalogueView::default(),
                &new,
            )
        };
        assert_eq!(lost(peer.clone()), [alone]);
        peer.record.copies.get_or_insert_default().removed = new.to_vec();
        assert_eq!(lost(peer), []);
    }
}
