//! Explains which nodes a query would ask for what, and which nodes scrape a target. Pure.
//!
//! The plan is the one that queries use. No request is sent, so a node that would not answer shows up only if it
//! failed before.

use koios_cluster::{ClusterView, Member, NodeRole, ranked};
use koios_placement::scrape_handover;

use super::StatusInput;
use koios_query::coordinator::completeness::missing_ranges;
use koios_query::coordinator::fragment_plan;
use koios_query::request::missing_range::MissingRange;

/// A node and the data it is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFragments {
    /// Name of the node.
    pub node: String,
    /// The node's own data: its head, and what is in no bucket that the coordinator reads.
    pub own: bool,
    /// Blocks of the shared bucket, as text.
    pub blocks: Vec<String>,
    /// All blocks of the node's own bucket.
    pub whole_bucket: bool,
    /// Reasons, as text.
    pub why: Vec<String>,
}

/// The plan of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanExplanation {
    /// Fragments of the first round.
    pub asked: Vec<NodeFragments>,
    /// Nodes that are not asked, and why.
    pub not_asked: Vec<(String, String)>,
    /// What the response would lack.
    pub gaps: Vec<MissingRange>,
}

/// The plan for samples in `[mint, maxt]`.
pub fn explain_range(input: &StatusInput<'_>, mint: i64, maxt: i64) -> PlanExplanation {
    let cover = input.catalogue.covering_blocks(mint, maxt);
    let first =
        fragment_plan::plan_fragments(input.view, input.catalogue, &cover, input.ejected, (mint, maxt));
    let asked: Vec<NodeFragments> = first
        .fragments
        .iter()
        .map(|fragment| NodeFragments {
            node: fragment.node.name.clone(),
            own: fragment.own,
            blocks: fragment.blocks.iter().map(ToString::to_string).collect(),
            whole_bucket: fragment.whole_bucket,
            why: why_asked(input, fragment),
        })
        .collect();
    let not_asked = input
        .view
        .members
        .values()
        .filter(|m| asked.iter().all(|a| a.node != m.name))
        .map(|m| (m.name.clone(), why_not(m)))
        .collect();
    let mut missing = missing_ranges(&first.absent, mint, maxt);
    missing.extend(
        super::coverage::unreadable_blocks(input.catalogue)
            .into_iter()
            .filter(|g| g.from <= maxt && g.until >= mint),
    );
    PlanExplanation { asked, not_asked, gaps: missing }
}

fn why_asked(input: &StatusInput<'_>, fragment: &fragment_plan::NodeFragment) -> Vec<String> {
    let mut why = Vec::new();
    if fragment.own {
        why.push(match fragment.node.record.head.min_time {
            _ if fragment.node.name == input.view.me => "this node reads its own data locally".to_owned(),
            Some(_) => "its head has samples in this time range".to_owned(),
            None => {
                "it had no samples of this time range at its last report, but may have received some since"
                    .to_owned()
            }
        });
    }
    if !fragment.blocks.is_empty() {
        why.push("it is the preferred node for these blocks".to_owned());
    }
    if fragment.whole_bucket {
        why.push(format!(
            "it reads bucket {}, which {} does not read",
            fragment.node.record.bucket, input.view.me
        ));
    }
    if input.is_unreached(&fragment.node) {
        why.push("it could not be reached lately and is asked because nobody else has its head".to_owned());
    }
    why
}

fn why_not(m: &Member) -> String {
    if m.can_answer() {
        "it has no data in this time range".to_owned()
    } else {
        format!("it is {}", m.shown_state())
    }
}

/// The nodes that own the replica slots of the target with `key`, by slot, and all candidates in order of rank.
pub fn explain_target(view: &ClusterView, key: u64, replicas: u8) -> (Vec<String>, Vec<String>) {
    let owners = scrape_handover::slot_owners(view, key, replicas).iter().map(|m| m.name.clone()).collect();
    let rank = ranked(&view.ready_members(NodeRole::Scrape), key)
        .into_iter()
        .map(|m| format!("{} (zone {})", m.name, m.record.zone));
    (owners, rank.collect())
}
