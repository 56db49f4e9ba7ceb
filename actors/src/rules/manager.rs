//! RuleManager: owns one task for each rule group that this node evaluates.
//!
//! Message: `RunGroups`, about once a second. The tasks run on the network runtime, because they mostly wait for
//! queries and writes. Bound: 4 messages. After a panic of the actor or of a task, the next message starts the groups
//! again, and they go on as after a takeover.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Actor, Context, Handler, Message};
use koios_ruler::NodeRules;
use koios_ruler::running::RunningGroup;
use koios_rules::assignment::GroupAssignment;
use koios_rules::group_task::GroupTask;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 4;
/// How long the state of a group stays readable for its next owner and for the API, nanoseconds.
const STOPPED_KEPT_NS: u64 = 30_000_000_000;

/// The actor that starts, updates and stops the tasks of rule groups.
pub struct RuleManager {
    rules: Arc<NodeRules>,
    node: String,
    net: Handle,
    tasks: BTreeMap<u64, (watch::Sender<GroupAssignment>, JoinHandle<()>)>,
    _exit_guard: ExitGuard,
}

impl RuleManager {
    /// The manager of the node with this name, without groups.
    pub fn new(node: String, rules: Arc<NodeRules>, net: Handle, exit_guard: ExitGuard) -> Self {
        Self { node, rules, net, tasks: BTreeMap::new(), _exit_guard: exit_guard }
    }
}

impl Actor for RuleManager {
    type Context = Context<Self>;
}

/// All groups that this node knows, by their keys. It evaluates those that it owns.
#[derive(Message)]
#[rtype(result = "()")]
pub struct RunGroups(pub Arc<BTreeMap<u64, GroupAssignment>>);

impl Handler<BoundedMessage<RunGroups>> for RuleManager {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<RunGroups>, _: &mut Context<Self>) {
        let mut before = std::mem::take(&mut self.tasks);
        let mut running = BTreeMap::clone(&self.rules.running.load());
        for (key, assigned) in m.body.0.iter() {
            let is_own = assigned.owner.as_ref() == Some(&self.node);
            match before.remove(key).filter(|(_, task)| !task.is_finished()) {
                Some((sender, task)) if is_own => {
                    sender.send_if_modified(|known| {
                        let old = std::mem::replace(known, assigned.clone());
                        !Arc::ptr_eq(&old.loaded, &known.loaded) || old.progress != known.progress
                    });
                    self.tasks.insert(*key, (sender, task));
                }
                // The same rules go on elsewhere, so none of their series ends.
                Some((sender, task))
                    if !assigned.is_outdated && sender.borrow().loaded.digest == assigned.loaded.digest =>
                {
                    task.abort()
                }
                None if is_own => {
                    let (task, status) = GroupTask::new(self.rules.context.clone(), assigned);
                    let (sender, assignments) = watch::channel(assigned.clone());
                    self.tasks.insert(*key, (sender, self.net.spawn(task.run(assignments))));
                    running.insert(*key, RunningGroup { status, stopped_ns: None });
                }
                // A task whose sender is dropped, here or with `before`, ends its series and then itself.
                _ => {}
            }
        }
        let now_ns = self.rules.context.clock.mono_ns();
        running.retain(|key, group| {
            self.tasks.contains_key(key) || now_ns - *group.stopped_ns.get_or_insert(now_ns) < STOPPED_KEPT_NS
        });
        self.rules.running.store(Arc::new(running));
    }
}
