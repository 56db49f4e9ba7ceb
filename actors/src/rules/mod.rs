//! The actors of rules. `RuleAssigner` gives each group an owner, and `RuleManager` runs the groups of this node.
//! `koios_ruler` does the work.

mod assigner;
mod manager;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_config::Config;
use koios_ruler::{NodeRules, RuleActors, RuleRuntime, RuleSetup};
use koios_rules::assignment::GroupAssignment;
use koios_scheduler::Work;
use koios_telemetry::Registry;

use self::assigner::{AssignGroups, RuleAssigner};
use self::manager::{RuleManager, RunGroups};
use crate::actix_ext::{Mailbox, NodeRuntime};

/// Longest wait for an assignment that was requested, including those that were requested earlier.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(60);
const RUN_TIMEOUT: Duration = Duration::from_secs(2);

struct RuleMailboxes(Mailbox<RuleAssigner>, Mailbox<RuleManager>);

#[async_trait::async_trait]
impl RuleActors for RuleMailboxes {
    async fn assign_groups(&self) {
        let _ = self.0.ask(AssignGroups, ASSIGN_TIMEOUT).await;
    }

    async fn run_groups(&self, groups: Arc<BTreeMap<u64, GroupAssignment>>) {
        let _ = self.1.ask(RunGroups(groups), RUN_TIMEOUT).await;
    }
}

/// Loads the rules. They are evaluated from when the node is ready until it drains.
pub fn start_rules(
    runtime: &NodeRuntime,
    setup: RuleSetup,
    config: &Config,
    registry: &Registry,
) -> Arc<NodeRules> {
    let assigner = Mailbox::new("rule-assigner", assigner::BOUND);
    let manager = Mailbox::new("rules", manager::BOUND);
    let on = RuleRuntime {
        actors: Box::new(RuleMailboxes(assigner.clone(), manager.clone())),
        tasks: runtime.tasks.clone(),
        pool: runtime.pool.for_work(Work::Query),
        account: runtime.accounts.open("rules", ""),
        clock: runtime.clock.clone(),
    };
    let (calls, node) = (setup.calls.clone(), setup.gossip.view().me.clone());
    let rules = NodeRules::open(on, setup, config, registry);
    let (shared, net) = (rules.clone(), runtime.net.clone());
    runtime.start_actor(&manager, "control", move |exit_guard| {
        RuleManager::new(node.clone(), shared.clone(), net.clone(), exit_guard)
    });
    let (shared, net) = (rules.clone(), runtime.net.clone());
    runtime.start_actor(&assigner, "control", move |exit_guard| {
        RuleAssigner::new(shared.clone(), net.clone(), exit_guard)
    });
    rules.register(&calls);
    rules
}
