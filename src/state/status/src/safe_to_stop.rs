//! Whether this node may stop now. Pure.
//!
//! It may if, while it is away, every response that is complete now stays complete, pushed data reaches its quorum,
//! and other nodes scrape and answer queries. An orderly shutdown uploads the head, so data in a working bucket that a
//! ready peer also reads is safe. Blocks in a node's own bucket are copied to nodes that stay. If that is known to fail,
//! or the node says that it will be back with its disk, they are away together with the node. Which of several nodes
//! may stop first is not decided here, but by a vote (`koios_placement::stop_permission`).

use std::sync::Arc;

use koios_cluster::view::departure::Departure;
use koios_cluster::{ClusterView, ConfigurationIssue, Liveness, Member, NodeRole};
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_query::request::missing_range::RESTORE_BLOCK;
use koios_store::BucketIssue;

use super::health::quorum;
use super::{StatusInput, second_copies};
use koios_query::coordinator::completeness::{AbsentNode, missing_ranges};

/// For data that keeps coming with one copy, so that waiting may not help.
const LASTING_CAUSES: &str = "if that lasts, look on /cluster for a job that differs between nodes, or a node that \
     stores nothing. Without --restart, the node hands over its data when it stops";

/// Why this node should not leave now; empty when it may.
pub fn blocking_reasons(input: &StatusInput<'_>) -> Vec<String> {
    reasons_to_wait(input, false)
}

/// The same for a node that will be back with its disk and copies no blocks.
pub fn reasons_to_return(input: &StatusInput<'_>) -> Vec<String> {
    reasons_to_wait(input, true)
}

/// The other nodes on which the answer relies.
pub fn ready_peers<'a>(input: &'a StatusInput<'_>) -> impl Iterator<Item = &'a Arc<Member>> {
    input.view.peers().filter(move |m| m.is_ready() && !input.is_unreached(m))
}

fn reasons_to_wait(input: &StatusInput<'_>, returns: bool) -> Vec<String> {
    let view = input.view;
    let Some(me) = view.local_member() else {
        return vec!["this node has not joined the cluster yet; wait until it is ready".to_owned()];
    };
    let mut out = Vec::new();
    let others: Vec<&Arc<Member>> = ready_peers(input).collect();
    if others.is_empty() {
        out.push(
            "no other node is ready, so scraping and queries would stop. Start another node first (--join), or accept \
             that pause: a stop keeps all stored data"
                .to_owned(),
        );
        return out;
    }
    for role in [NodeRole::Scrape, NodeRole::Query] {
        if me.record.roles.has(role) && !others.iter().any(|m| m.record.roles.has(role)) {
            out.push(format!("no other ready node has the role {role}: start one that has"));
        }
    }
    let obstacle = if returns { ConfigurationIssue::BlocksStart } else { ConfigurationIssue::OnOneNode };
    let obstacles = input.configuration.iter().filter(|(issue, _)| *issue == obstacle);
    out.extend(obstacles.map(|(_, problem)| format!("{}; {}", problem.plain_cause(), problem.advice)));
    if let Err(why) = quorum(input, &|m| m.name != view.me) {
        let away = view
            .peers()
            .filter(|m| m.record.roles.has(NodeRole::Receive) && others.iter().all(|o| o.name != m.name));
        let advice = match Vec::from_iter(away.map(|m| m.name.as_str())).join(", ") {
            names if names.is_empty() => "add a node first".to_owned(),
            names => format!("bring back {names} first"),
        };
        out.push(format!(
            "remote write would be refused: {} of {} nodes would take writes, {} in {} are needed; {advice}",
            why.usable,
            why.ring,
            why.quorum,
            counted(why.zones_needed, "zone")
        ));
    }
    let copies = |m: &Member| m.record.departure != Departure::Unpublished;
    let (status, failure) = (input.catalogue.status(), hand_over_failure(input));
    // A node with a shared bucket accepts copies, but sends none when it stops.
    // One that returns copies only the range of targets that no other node has, because waiting would not end it.
    let is_open = me.record.head.unreplicated.iter().map(|range| range.until).eq([i64::MAX]);
    let has_copies = !returns || (is_open && view.known.differs_from_peers() && input.absent().is_empty());
    let hands_over = has_copies && !status.is_shared() && copies(me) && others.iter().any(|m| copies(m));
    // Blocks outside the bucket are neither uploaded nor handed over at a stop.
    let outside = [BucketIssue::Former, BucketIssue::Moving, BucketIssue::Import];
    if let Some(notice) = status.first_notice(&outside).filter(|_| !returns) {
        out.push(format!("{}; {}", notice.cause, notice.advice));
    } else if !hands_over || failure.is_some() {
        out.extend(newly_missing(input, me, &others, failure.as_deref()));
    }
    out
}

/// Why this node could not upload or copy all data of its head and its bucket now.
fn hand_over_failure(input: &StatusInput<'_>) -> Option<String> {
    let status = input.catalogue.status();
    if let Some(notice) = status.first_notice(&[BucketIssue::Write, BucketIssue::Read]) {
        return Some(notice.cause);
    }
    if status.is_shared() {
        return None;
    }
    if let Some((id, _, why)) = input.catalogue.irreplaceable_damage().next() {
        return Some(format!("block {id} cannot be copied: {why}; {RESTORE_BLOCK}"));
    }
    let former = status.first_notice(&[BucketIssue::Former]).map(|notice| notice.cause);
    former.or_else(|| second_copies::last_failure(input, &input.view.me))
}

/// Text for a node that waits for another one to stop first.
pub fn held(view: &ClusterView, by: &str) -> String {
    let Some(m) = view.members.get(by) else { return format!("{by} may stop first; ask again in a moment") };
    let far = match (m.shown_state(), m.record.departure.to_text()) {
        ("ready", None) => "has not begun yet".to_owned(),
        (state, None) => format!("is {state}"),
        (state, Some(text)) => format!("is {state}, {text}"),
    };
    format!("{by} may stop first and {far}; ask again when it has left, one node leaves at a time")
}

/// Time ranges that would be missing from responses in addition to those missing anyway.
fn newly_missing(
    input: &StatusInput<'_>,
    me: &Arc<Member>,
    others: &[&Arc<Member>],
    failure: Option<&str>,
) -> Vec<String> {
    let shared =
        others.iter().any(|m| m.record.bucket == me.record.bucket && m.record.roles.has(NodeRole::Store));
    if let Some(notice) = input.catalogue.status().first_notice(&[BucketIssue::Moving]).filter(|_| shared) {
        return vec![format!("{}. Wait and try again", notice.cause)];
    }
    // While the bucket fails, the upload of the head cannot be relied on, so other nodes must have the data.
    if shared && input.catalogue.was_read() && failure.is_none() {
        return Vec::new();
    }
    if shared && !input.catalogue.was_read() {
        return vec![
            "the bucket has not been read yet, so an upload of the head may fail. Wait and try again"
                .to_owned(),
        ];
    }
    let mut absent = input.absent();
    let now = missing_ranges(&absent, i64::MIN, input.now_ms);
    absent.push(as_absent(input, me));
    let later = missing_ranges(&absent, i64::MIN, input.now_ms).into_iter().filter(|g| !now.contains(g));
    let word = |from: i64| if from < 0 { "the beginning".to_owned() } else { rfc3339(from) };
    later
        .map(|g| {
            let with: Vec<&str> = g.holders.iter().map(String::as_str).filter(|h| *h != me.name).collect();
            let why = match (&with[..], second_copies::outlook(input, me).as_str()) {
                ([], _) if failure.is_some() => "this node has the only copy of some of it".to_owned(),
                ([], "") => format!("this node has the only copy of some of it; {LASTING_CAUSES}"),
                ([], outlook) => format!("this node has the only copy of some of it{outlook}"),
                ([other], _) => format!("{other} is away too; bring it back first"),
                _ => format!("{} are away too; bring them back first", with.join(" and ")),
            };
            format!(
                "data from {} to {} would be missing while this node is away: {why}",
                word(g.from),
                word(g.until)
            )
        })
        .map(|text| match failure {
            Some(why) => format!("{text}, and {why}"),
            None => text,
        })
        .collect()
}

/// This node as it would look after it stopped.
fn as_absent(input: &StatusInput<'_>, me: &Member) -> AbsentNode {
    let mut gone = me.clone();
    gone.liveness = Liveness::Dead { since: input.now_ms };
    AbsentNode::from_member(input.view, &gone, "is stopped", input.catalogue)
}

/// The text when the node may stop.
pub fn safe_text(view: &ClusterView) -> String {
    let count = view.peers().filter(|m| m.is_ready()).count();
    let (others, serve) = (counted(count, "other ready node"), if count == 1 { "serves" } else { "serve" });
    format!("yes: {} can be stopped; {others} {serve} queries and writes", view.me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{member, quiet, view};
    use koios_cluster::NodeState;
    use koios_store::CatalogueView;

    #[test]
    fn what_is_copied_to_others_holds_no_node_back() {
        let with = |departure| {
            let of = |name: &str| {
                let mut m = member(name, name);
                (m.record.departure, m.record.head.min_time) = (departure, Some(0));
                m.record.head.unreplicated = vec![koios_cluster::TimeRange { from: 0, until: 50 }];
                m
            };
            let v = view("a", vec![of("a"), of("b"), of("c")]);
            let catalogue = CatalogueView::default();
            let input = quiet(&v, &catalogue, 100);
            (blocking_reasons(&input).len(), reasons_to_return(&input).len())
        };
        assert_eq!(with(Departure::Unpublished), (1, 1), "only it holds some of it");
        assert_eq!(with(Departure::Stays), (0, 1), "a node that will be back copies nothing");
    }

    #[test]
    fn a_hand_over_that_would_fail_or_leave_blocks_behind_is_not_relied_on() {
        use BucketIssue::{Compaction, Former, Import, Moving, Read, Write};
        let refuses = |issue, has_one_copy: bool| {
            let of = |name: &str| {
                let mut m = member(name, name);
                (m.record.departure, m.record.head.min_time) = (Departure::Stays, Some(0));
                m.record.head.unreplicated =
                    Vec::from_iter(has_one_copy.then_some(koios_cluster::TimeRange { from: 0, until: 50 }));
                m
            };
            let (v, catalogue) = (view("a", vec![of("a"), of("b"), of("c")]), CatalogueView::default());
            let notice = koios_store::BucketNotice { cause: "its cause".into(), advice: String::new() };
            catalogue.status().set(issue, Some(notice));
            let input = quiet(&v, &catalogue, 100);
            assert_eq!(reasons_to_return(&input).len(), usize::from(has_one_copy));
            blocking_reasons(&input).iter().inspect(|why| assert!(why.contains("its cause"), "{why}")).count()
        };
        let issues = [Read, Write, Former, Moving, Import, Compaction];
        assert_eq!(issues.map(|issue| refuses(issue, true)), [1, 1, 1, 1, 1, 0]);
        assert_eq!(issues.map(|issue| refuses(issue, false)), [0, 0, 1, 1, 1, 0]);
    }

    #[test]
    fn who_comes_first_is_named_with_how_far_it_is() {
        let mut m = member("b", "b");
        let of = |m: &Member| held(&view("a", vec![member("a", "a"), m.clone()]), "b");
        assert!(of(&m).starts_with("b may stop first and has not begun yet; ask again"));
        (m.record.state, m.record.departure) =
            (NodeState::Draining, Departure::Copies { done: 3, total: 10 });
        assert!(of(&m).contains("is draining, 3 of 10 blocks are copied to others"), "{}", of(&m));
    }
}
