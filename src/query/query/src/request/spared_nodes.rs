//! The nodes that a query for one `instance` need not ask while their leases last. Pure.

use std::sync::Arc;

use koios_block::BlockMeta;
use koios_cluster::{ClusterView, Member};
use koios_model::{METRIC_NAME, Matcher};
use xxhash_rust::xxh3::xxh3_64;

use crate::request::fragment::FragmentRequest;

pub(crate) const INSTANCE: &str = "instance";

/// What leases say of a metric name. Equal hashes only make a lease apply less often.
pub(crate) fn name_hash(name: &str) -> u32 {
    xxh3_64(name.as_bytes()) as u32
}

/// The one value that matchers allow for a label, also if a dashboard writes it as a pattern.
pub(crate) fn only_value<'a>(matchers: &'a [Matcher], label: &str) -> Option<&'a str> {
    let mut named = matchers.iter().filter(|m| m.name == label).filter_map(Matcher::named_values);
    named.find(|values| values.len() == 1).map(|values| values[0].as_str())
}

/// A node whose copies were compared.
#[derive(Debug)]
pub(crate) struct ComparedNode {
    pub member: Arc<Member>,
    /// Whether those in its bucket were among them.
    pub with_bucket: bool,
    /// It has granted a lease, and nodes that are asked have all that it has.
    pub is_spared: bool,
}

/// The result of a comparison of all copies of an instance.
#[derive(Debug)]
pub struct SparedNodes {
    pub(crate) instance: String,
    /// The times that were compared, inclusive, milliseconds.
    pub(crate) range: (i64, i64),
    /// The `name_hash` of the metrics that the leases leave out.
    pub(crate) pushed_names: Vec<u32>,
    pub(crate) nodes: Vec<ComparedNode>,
    /// The end of the first lease, monotonic nanoseconds.
    pub(crate) until_ns: u64,
}

impl SparedNodes {
    /// Whether the comparison and the leases hold for all series of a select.
    pub(crate) fn covers(&self, matchers: &[Matcher], (mint, maxt): (i64, i64)) -> bool {
        let is_scraped = |name: &str| !self.pushed_names.contains(&name_hash(name));
        only_value(matchers, INSTANCE) == Some(&self.instance)
            && (self.range.0 <= mint && maxt <= self.range.1)
            && (self.pushed_names.is_empty() || only_value(matchers, METRIC_NAME).is_some_and(is_scraped))
    }

    /// Whether the processes that were compared can all be asked.
    pub(crate) fn fits(&self, view: &ClusterView) -> bool {
        self.nodes.iter().all(|ComparedNode { member, .. }| {
            let now = view.members.get(&member.name);
            now.is_some_and(|m| m.generation == member.generation && m.serves_own_data())
        })
    }

    /// Whether a request would bring nothing that the others do not.
    pub(crate) fn spares(&self, node: &Member, scope: &FragmentRequest) -> bool {
        let compared = self.nodes.iter().find(|compared| compared.member.name == node.name);
        scope.blocks.is_empty()
            && compared.is_some_and(|c| c.is_spared && (c.with_bucket || !scope.whole_bucket))
    }

    /// Whether a block is a copy of a head that was compared.
    pub(crate) fn spares_block(&self, block: &BlockMeta) -> bool {
        block.copied_head().is_some_and(|head| self.nodes.iter().any(|node| node.member.head_id() == head))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_of_the_instance_its_times_and_its_scraped_metrics_are_covered() {
        let spared = SparedNodes {
            instance: "a.b:1".to_owned(),
            range: (10, 20),
            pushed_names: vec![name_hash("recorded")],
            nodes: Vec::new(),
            until_ns: 0,
        };
        for (selector, range, is_covered) in [
            (r#"up{instance="a.b:1"}"#, (10, 20), true),
            (r#"up{instance=~"a\\.b:1",job="x"}"#, (12, 15), true),
            (r#"up{instance=~"a.b:1"}"#, (10, 20), false),
            (r#"up{instance=~"a\\.b:1|c"}"#, (10, 20), false),
            (r#"up{instance!="a.b:1"}"#, (10, 20), false),
            (r#"up{instance="a.b:1"}"#, (9, 20), false),
            (r#"up{instance="a.b:1"}"#, (10, 21), false),
            (r#"recorded{instance="a.b:1"}"#, (10, 20), false),
            (r#"{instance="a.b:1"}"#, (10, 20), false),
        ] {
            let (expr, params) =
                (koios_promql::parse(selector).unwrap(), koios_promql::QueryParams::instant(0));
            let plan = koios_promql::QueryPlan::new(&expr, &params).unwrap();
            assert_eq!(spared.covers(&plan.selects()[0].matchers, range), is_covered, "{selector} {range:?}");
        }
    }
}
