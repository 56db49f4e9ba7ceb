//! Object stores that this node reads only through other nodes, as a querier beside store gateways does. Pure.
//!
//! Their blocks are not copied to peers, so they are missing while no node of that bucket answers.

use std::collections::BTreeMap;

use crate::{ClusterView, Member, TimeRange};

impl ClusterView {
    /// For each such bucket, one of its nodes and the times of its blocks.
    pub fn other_buckets(&self) -> Vec<(&Member, TimeRange)> {
        let own = self.local_member().map(|me| &me.record.bucket);
        let mut buckets = BTreeMap::new();
        for m in self.peers().filter(|m| Some(&m.record.bucket) != own) {
            let Some(range) = m.record.stored_blocks else { continue };
            let (node, all) = buckets.entry(&m.record.bucket).or_insert((&**m, range));
            *node = if m.is_alive() { m } else { *node };
            *all = TimeRange { from: all.from.min(range.from), until: all.until.max(range.until) };
        }
        // Nodes that store samples in different buckets copy their blocks to each other, or are moving to one bucket.
        let writers = || self.members.values().filter(|m| m.is_alive() && m.record.roles.take_samples());
        let is_copied = |m: &Member| {
            m.record.roles.take_samples() && writers().any(|other| other.record.bucket != m.record.bucket)
        };
        buckets.into_values().filter(|(m, _)| !is_copied(m)).collect()
    }

    /// Those of them for which no node answers, if the silent ones do not.
    pub fn unserved_buckets(&self, is_silent: &dyn Fn(&Member) -> bool) -> Vec<(&Member, TimeRange)> {
        let answers = |m: &Member| m.serves_own_data() && !m.record.has_unread_bucket() && !is_silent(m);
        // A bucket that was never reached has no identity yet, and is taken for that of the other nodes.
        let is_on = |m: &Member, bucket: &str| {
            m.record.bucket == bucket || (bucket.is_empty() && m.record.stored_blocks.is_some())
        };
        let mut buckets = self.other_buckets();
        buckets
            .retain(|(node, _)| !self.members.values().any(|m| is_on(m, &node.record.bucket) && answers(m)));
        buckets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, view_of};
    use crate::{Liveness, NodeRoles};

    fn node(name: &str, roles: &str, bucket: &str, from: Option<i64>) -> Member {
        let mut m = member(name, "z", 1);
        (m.record.roles, m.record.bucket) = (NodeRoles::parse(roles).unwrap(), bucket.to_owned());
        m.record.stored_blocks = from.map(|from| TimeRange { from, until: 9 });
        Member { liveness: if name == "dead" { Liveness::Dead { since: 0 } } else { m.liveness }, ..m }
    }

    #[test]
    fn an_object_store_is_missing_when_no_node_that_has_read_it_answers() {
        let store = |name| node(name, "store", "B", Some(5));
        for (peers, missing_from, what) in [
            (vec![store("dead")], Some(5), "its only node"),
            (vec![store("dead"), store("a")], None, "one of two"),
            (vec![store("dead"), store("silent")], Some(5), "both"),
            (vec![store("dead"), node("a", "all", "C", Some(5))], Some(5), "another bucket is no copy"),
            (
                vec![store("dead"), node("a", "store", "B", None)],
                None,
                "a node that publishes no times answers",
            ),
            (vec![node("a", "store", "B", Some(i64::MIN))], Some(i64::MIN), "it is not read yet"),
            (vec![node("a", "store", "", Some(i64::MIN)), store("b")], None, "one has never reached it"),
            (vec![node("dead", "store", "own", Some(5))], None, "this node reads it"),
            (vec![node("dead", "all", "B", Some(5))], Some(5), "all nodes that write"),
            (vec![node("dead", "all", "B", Some(5)), node("a", "all", "C", None)], None, "they have copies"),
        ] {
            let view = view_of("me", peers.into_iter().chain([node("me", "query", "own", None)]));
            let missing = view.unserved_buckets(&|m| m.name == "silent");
            assert_eq!(missing.first().map(|(_, range)| range.from), missing_from, "{what}");
        }
    }
}
