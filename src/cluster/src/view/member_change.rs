//! The difference between two views, for ready nodes only.
//!
//! A node that becomes ready is an addition, one that stops being ready a removal, and a restart (a higher generation)
//! is both. Pure.

use std::sync::Arc;

use crate::view::cluster_view::{ClusterView, Member};

/// A change of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Became ready.
    Add(Arc<Member>),
    /// Still ready, with a changed record.
    Update(Arc<Member>),
    /// No longer ready, or gone.
    Remove(Arc<Member>),
}

/// The changes from `old` to `new`, in name order.
pub fn diff(old: &ClusterView, new: &ClusterView) -> Vec<MemberChange> {
    let mut changes = Vec::new();
    let mut names: Vec<&String> = old.members.keys().chain(new.members.keys()).collect();
    names.sort();
    names.dedup();
    for name in names {
        let before = old.members.get(name).filter(|m| m.is_ready());
        let after = new.members.get(name).filter(|m| m.is_ready());
        match (before, after) {
            (None, Some(a)) => changes.push(MemberChange::Add(a.clone())),
            (Some(b), None) => changes.push(MemberChange::Remove(b.clone())),
            (Some(b), Some(a)) if b.generation != a.generation => {
                changes.push(MemberChange::Remove(b.clone()));
                changes.push(MemberChange::Add(a.clone()));
            }
            (Some(b), Some(a)) if b.record != a.record => changes.push(MemberChange::Update(a.clone())),
            _ => {}
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;
    use crate::view::cluster_view::Liveness;

    fn view(members: Vec<Member>) -> ClusterView {
        let members = members.into_iter().map(|m| (m.name.clone(), Arc::new(m))).collect();
        ClusterView { members, ..ClusterView::default() }
    }

    #[test]
    fn ready_only_with_restarts() {
        let a = member("a", "z1", 1);
        let mut a_dead = a.clone();
        a_dead.liveness = Liveness::Dead { since: 1 };
        let mut a_again = a.clone();
        a_again.generation += 1;
        assert_eq!(diff(&view(vec![]), &view(vec![a.clone()])), [MemberChange::Add(Arc::new(a.clone()))]);
        assert_eq!(
            diff(&view(vec![a.clone()]), &view(vec![a_dead])),
            [MemberChange::Remove(Arc::new(a.clone()))]
        );
        assert_eq!(
            diff(&view(vec![a.clone()]), &view(vec![a_again.clone()])),
            [MemberChange::Remove(Arc::new(a.clone())), MemberChange::Add(Arc::new(a_again))]
        );
        assert_eq!(diff(&view(vec![a.clone()]), &view(vec![a])), []);
    }
}
