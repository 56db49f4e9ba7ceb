//! Which node sends a queue of `remote_write:`. Pure.
//!
//! A sender stays as long as it answers. When it does not, the first in rendezvous order of the ready nodes that have the
//! queue goes on.

use koios_cluster::ownership::ranked;
use koios_cluster::{ClusterView, Member};

/// Whether this node is to replace the `last` sender, given by name and generation. `has_queue` is `None` for a node
/// whose queues are not known.
pub fn takes_over(
    view: &ClusterView,
    queue: u64,
    last: Option<(&str, u64)>,
    can_answer: impl Fn(&Member) -> bool,
    has_queue: impl Fn(&Member) -> Option<bool>,
) -> bool {
    let sender =
        last.and_then(|(name, generation)| view.members.get(name).filter(|m| m.generation == generation));
    if sender.is_some_and(|node| can_answer(node) && has_queue(node) != Some(false)) {
        return false;
    }
    let ready = view.members.values().filter(|node| node.is_ready() && can_answer(node));
    let candidates = ready.filter(|node| node.name == view.me || has_queue(node) == Some(true));
    ranked(&Vec::from_iter(candidates.cloned()), queue).first().is_some_and(|first| first.name == view.me)
}
