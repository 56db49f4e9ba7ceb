//! Health of the cluster in one sentence, and what to do if it is not healthy. Pure.
//!
//! Every problem becomes an issue with a level, a cause and an advice; the worst one comes first. Broken: some data
//! cannot be read or written. Degraded: everything works, but one more failure may be too many.

use std::collections::{BTreeMap, BTreeSet};

use koios_cluster::ownership::replica_placement;
use koios_cluster::view::known_targets::UnscrapedTarget;
use koios_cluster::{ClusterView, Member, Notice, Problem};
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;

use super::StatusInput;
use koios_query::coordinator::completeness::missing_ranges;
use koios_query::coordinator::endpoints::AbsentEndpoint;
use koios_query::request::missing_range::{MissingRange, REDUCE_LOAD};

/// How bad the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthLevel {
    /// Nothing to do.
    Healthy,
    /// Everything can be read and written, with less redundancy.
    Degraded,
    /// Some data cannot be read, or writes are refused.
    Broken,
}

impl HealthLevel {
    /// Colour on the status page: `green`, `amber` or `red`.
    pub fn colour(self) -> &'static str {
        match self {
            HealthLevel::Healthy => "green",
            HealthLevel::Degraded => "amber",
            HealthLevel::Broken => "red",
        }
    }

    /// Name in the API: `healthy`, `degraded` or `broken`.
    pub fn as_str(self) -> &'static str {
        match self {
            HealthLevel::Healthy => "healthy",
            HealthLevel::Degraded => "degraded",
            HealthLevel::Broken => "broken",
        }
    }
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthIssue {
    /// How bad it is.
    pub level: HealthLevel,
    /// What is wrong, and on which node.
    pub cause: String,
    /// What to do.
    pub advice: String,
}

/// The health of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The worst of `issues`.
    pub level: HealthLevel,
    /// For users: how many nodes are ready, the worst issue, and what to do.
    pub sentence: String,
    /// Worst first.
    pub issues: Vec<HealthIssue>,
}

/// Whether other nodes have the same view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewAgreement {
    /// Number of ready nodes, including this one.
    pub ready: usize,
    /// Number of ready nodes that see the same ready nodes as this one.
    pub agreeing: usize,
    /// Ready nodes that see other ready nodes.
    pub differing: Vec<String>,
    /// Ready nodes on this node's bucket that see other blocks in it.
    pub other_blocks: Vec<String>,
    /// Summary for users.
    pub line: String,
}

/// A gap in writes or reads counts as current if it ended within this time, milliseconds.
const RECENT_MS: i64 = 3_600_000;
/// Dead nodes that the sentence names beside its first issue.
const DEAD_NAMED_MAX: usize = 2;
/// A node that takes longer to start becomes an issue, milliseconds.
const START_MS: i64 = 300_000;

/// Compares the views of all nodes with this node's.
pub fn agreement(view: &ClusterView) -> ViewAgreement {
    let hash = view.ring_hash();
    let own = view.local_member().map(|m| (m.record.bucket.clone(), m.record.catalogue));
    let ready: Vec<&Member> = view.members.values().map(|m| &**m).filter(|m| m.is_ready()).collect();
    let others = || ready.iter().filter(|m| m.name != view.me);
    let differing: Vec<String> =
        others().filter(|m| m.record.ring_hash != hash).map(|m| m.name.clone()).collect();
    let other_blocks: Vec<String> = others()
        .filter(|m| {
            own.as_ref().is_some_and(|(b, seen)| *b == m.record.bucket && *seen != m.record.catalogue)
        })
        .map(|m| m.name.clone())
        .collect();
    let agreeing = ready.len() - differing.len();
    let mut line = if differing.is_empty() {
        format!("all views agree ({agreeing}/{})", ready.len())
    } else {
        format!(
            "views differ ({agreeing}/{} agree): {} see a different set of ready nodes than {}",
            ready.len(),
            differing.join(", "),
            view.me
        )
    };
    if !other_blocks.is_empty() {
        line.push_str(&format!("; {} see a different set of blocks in the bucket", other_blocks.join(", ")));
    }
    ViewAgreement { ready: ready.len(), agreeing, differing, other_blocks, line }
}

/// The health of the cluster.
pub fn health(input: &StatusInput<'_>) -> ClusterHealth {
    let view = input.view;
    let present = view.members.values().filter(|m| !m.has_left()).count();
    let ready = view.members.values().filter(|m| m.is_ready()).count();
    let (waits, other_notices): (Vec<&Notice>, Vec<&Notice>) =
        view.notices.iter().chain(&view.too_old).partition(|n| n.is_waiting);
    let mut issues: Vec<HealthIssue> = waits.into_iter().map(notice_issue).collect();
    if ready == 0 && issues.is_empty() {
        issues.push(HealthIssue {
            level: HealthLevel::Broken,
            cause: "no node is ready".to_owned(),
            advice:
                "wait until the WAL is replayed. If that takes more than 5 minutes, read the log messages \
                 of the nodes"
                    .to_owned(),
        });
    }
    issues.extend(missing(input));
    issues.extend(input.endpoints.iter().filter(|e| !e.is_covered).map(|e| absent_endpoint(input, e)));
    issues.extend(writes(input).filter(|_| ready > 0));
    let complete = issues.is_empty();
    issues.extend(input.problems.iter().map(reported));
    issues.extend(other_notices.into_iter().map(notice_issue));
    issues.extend(view.known.unscraped().iter().map(unscraped));
    issues.extend(members(input, complete));
    issues.extend(view.members.values().filter(|m| input.is_busy(m)).map(|m| busy(input, m)));
    issues.extend(input.endpoints.iter().filter(|e| e.is_covered).map(|e| absent_endpoint(input, e)));
    issues.extend(views(view));
    let waiting = super::second_copies::waiting(input);
    issues.extend(waiting.iter().filter(|issue| issue.level > HealthLevel::Healthy).cloned());
    issues.sort_by_key(|i| std::cmp::Reverse(i.level));
    let beside = waiting.filter(|issue| issues.first() != Some(issue));
    let waiting = beside.map(|issue| format!("; {}", issue.cause)).unwrap_or_default();
    let level = issues.first().map_or(HealthLevel::Healthy, |i| i.level);
    let sentence = match issues.first() {
        None if present == 1 => {
            "the only node is ready. Its data has no second copy; start another node with --join".to_owned()
        }
        None => format!("all {ready} nodes are ready{waiting}"),
        Some(i) if ready == 0 => format!("{}: {}", i.cause, i.advice),
        Some(i) => format!("{ready} of {present} nodes are ready; {}: {}{waiting}", i.cause, i.advice),
    } + &further_dead(&issues);
    ClusterHealth { level, sentence, issues }
}

/// The issues of dead nodes that the first issue does not name, as the end of the sentence.
fn further_dead(issues: &[HealthIssue]) -> String {
    let is_named = |node: &str| issues[0].cause.split([' ', ',', ';']).any(|word| word == node);
    let is_hidden = |i: &&HealthIssue| {
        i.cause.split_once(" is dead for ").is_some_and(|(node, _)| !node.contains(' ') && !is_named(node))
    };
    issues
        .iter()
        .filter(is_hidden)
        .take(DEAD_NAMED_MAX)
        .map(|i| format!("; {}: {}", i.cause, i.advice))
        .collect()
}

/// The issue for a notice about this node's own membership.
fn notice_issue(notice: &Notice) -> HealthIssue {
    HealthIssue {
        level: if notice.is_waiting { HealthLevel::Broken } else { HealthLevel::Degraded },
        cause: notice.cause.clone(),
        advice: notice.advice.clone(),
    }
}

/// The issue for a problem that a node reports of itself.
fn reported(problem: &Problem) -> HealthIssue {
    let level = if problem.is_note() { HealthLevel::Healthy } else { HealthLevel::Degraded };
    HealthIssue {
        level: if problem.is_failing { HealthLevel::Broken } else { level },
        cause: problem.cause.clone(),
        advice: problem.advice.clone(),
    }
}

/// The issue for an endpoint, or the Prometheus of a sidecar, that does not respond.
fn absent_endpoint(input: &StatusInput<'_>, e: &AbsentEndpoint) -> HealthIssue {
    let duration = |at: i64| format!(" for {}", format_seconds((input.now_ms - at).max(0) / 1000));
    let duration = e.last_seen_ms.map(duration).unwrap_or_default();
    let (level, effect) = if e.is_covered {
        (HealthLevel::Degraded, "its replica answers")
    } else {
        (HealthLevel::Broken, "results lack its data")
    };
    HealthIssue {
        level,
        cause: format!("{} does not respond{duration} and {effect} ({})", e.name, e.error),
        advice: "start it again, or check the network to it and the settings for TLS".to_owned(),
    }
}

/// Data that a query would lack, by the nodes that would have to serve it.
pub fn missing(input: &StatusInput<'_>) -> Vec<HealthIssue> {
    let mut by_holders: BTreeMap<(Vec<String>, String), MissingRange> = BTreeMap::new();
    let mut found = missing_ranges(&input.absent(), i64::MIN, input.now_ms);
    found.extend(super::coverage::unreadable_blocks(input.catalogue));
    for gap in found {
        let all = by_holders.entry((gap.holders.clone(), gap.reason.clone())).or_insert_with(|| gap.clone());
        (all.from, all.until) = (all.from.min(gap.from), all.until.max(gap.until));
    }
    let issue = |gap: MissingRange| {
        let from = if gap.from < 0 { "the beginning".to_owned() } else { rfc3339(gap.from) };
        let is_recent = input.now_ms - gap.until < RECENT_MS / 60;
        let until = if is_recent { "now".to_owned() } else { rfc3339(gap.until) };
        HealthIssue {
            level: HealthLevel::Broken,
            cause: format!("data from {from} to {until} may be missing because {}", gap.reason_text()),
            advice: gap.advice(),
        }
    };
    by_holders.into_values().map(issue).collect()
}

/// Why targets are not scraped, as text.
pub fn unscraped_cause(found: &UnscrapedTarget) -> String {
    let (targets, them) = match found.count {
        1 => ("1 target is".to_owned(), "it"),
        n => (format!("{n} targets are"), "them"),
    };
    let who: Vec<String> = found.known_to.iter().map(|(node, why)| format!("{node}, which {why}")).collect();
    format!("{targets} scraped by nobody: only {}, knows {them}", who.join(", and "))
}

fn unscraped(found: &UnscrapedTarget) -> HealthIssue {
    let names: Vec<&str> = found.known_to.iter().map(|(node, _)| node.as_str()).collect();
    let names = names.join(" or ");
    let is_running = found.known_to.iter().any(|(_, why)| why == "does not scrape");
    HealthIssue {
        level: HealthLevel::Broken,
        cause: unscraped_cause(found),
        advice: if is_running {
            format!("give the configuration of {names} to a node with the role scrape")
        } else {
            format!("start {names} again, or give its configuration to another node")
        },
    }
}

/// Whether writes reach their quorum.
fn writes(input: &StatusInput<'_>) -> impl Iterator<Item = HealthIssue> + use<> {
    let refused = quorum(input, &|_| true).err();
    refused.into_iter().map(|why| HealthIssue {
        level: HealthLevel::Broken,
        cause: format!(
            "remote write is refused: {} of {} nodes in {} take writes, {} in {} are needed",
            why.usable,
            why.ring,
            counted(why.zones, "zone"),
            why.quorum,
            counted(why.zones_needed, "zone")
        ),
        advice: "start the missing nodes".to_owned(),
    })
}

/// Whether writes would reach their quorum if only nodes that pass `also` took them. Ignores nodes without the role.
pub(super) fn quorum(
    input: &StatusInput<'_>,
    also: &dyn Fn(&Member) -> bool,
) -> Result<(), replica_placement::QuorumUnavailable> {
    let ring = replica_placement::write_ring(input.view, input.now_ms);
    if ring.is_empty() {
        return Ok(());
    }
    // The key only decides the order; the quorum is the same for all keys.
    let usable = |m: &Member| m.is_ready() && !input.is_unreached(m) && also(m);
    replica_placement::place_series(&ring, 0, &usable).map(|_| ())
}

/// Issues of single nodes. `complete` says that no data is missing because of them.
fn members(input: &StatusInput<'_>, complete: bool) -> Vec<HealthIssue> {
    let degraded =
        |cause: String, advice: String| HealthIssue { level: HealthLevel::Degraded, cause, advice };
    let mut issues = Vec::new();
    // Dead nodes come before nodes that are starting or stopping.
    let mut members = Vec::from_iter(input.view.members.values());
    members.sort_by_key(|m| m.shown_state() != "dead");
    for m in members {
        let for_s = (input.now_ms - super::since(m)).max(0) / 1000;
        match m.shown_state() {
            "dead" => issues.push(degraded(
                format!(
                    "{} is dead for {}{}",
                    m.name,
                    format_seconds(for_s),
                    if complete { " and its replicas answer" } else { "" }
                ),
                format!("start it again, if possible on the same machine ({})", m.record.http.ip()),
            )),
            "starting" | "joining" if for_s * 1000 > START_MS => issues.push(degraded(
                format!("{} is {} for {}", m.name, m.shown_state(), format_seconds(for_s)),
                "read its log messages".to_owned(),
            )),
            "starting" | "joining" => issues.push(degraded(
                format!("{} is {}", m.name, m.shown_state()),
                "wait until it is ready".to_owned(),
            )),
            "draining" | "leaving" => {
                let far = m.record.departure.to_text().map(|t| format!(", {t}")).unwrap_or_default();
                let cause = format!("{} is {}{far}", m.name, m.shown_state());
                issues.push(degraded(cause, "wait until it has left".to_owned()));
            }
            "ready" if m.record.departure.is_told() => issues.push(degraded(
                format!("{} was told to stop and goes on until it may", m.name),
                "wait until it has left".to_owned(),
            )),
            _ if input.is_unreached(m) => issues.push(degraded(
                format!("{} is alive but cannot be reached from {}", m.name, input.view.me),
                format!("check network and firewall between the two nodes (address {})", m.record.rpc),
            )),
            _ => {}
        }
    }
    issues
}

/// The issue for a node that answers late because it has too much to do.
fn busy(input: &StatusInput<'_>, m: &Member) -> HealthIssue {
    let queue = (input.queue)(m);
    let seconds = format_seconds((queue.oldest_ms / 1000) as i64);
    let cause = match queue.waiting {
        1 => format!("{} is busy: a request of another node has waited there for {seconds}", m.name),
        n => format!("{} is busy: {n} requests of other nodes wait there, the first for {seconds}", m.name),
    };
    HealthIssue { level: HealthLevel::Degraded, cause, advice: REDUCE_LOAD.to_owned() }
}

fn views(view: &ClusterView) -> Option<HealthIssue> {
    let versions: BTreeSet<&str> =
        view.members.values().filter(|m| m.is_ready()).map(|m| m.record.version.as_str()).collect();
    let differing = agreement(view).differing;
    if !differing.is_empty() {
        return Some(HealthIssue {
            level: HealthLevel::Degraded,
            cause: format!("{} see a different set of ready nodes than {}", differing.join(", "), view.me),
            advice: "wait 10 seconds. If the message stays, compare the node lists on their /cluster pages"
                .to_owned(),
        });
    }
    (versions.len() > 1).then(|| HealthIssue {
        level: HealthLevel::Degraded,
        cause: format!(
            "nodes run different versions: {}",
            versions.into_iter().collect::<Vec<_>>().join(", ")
        ),
        advice: "finish the upgrade".to_owned(),
    })
}

/// Whole seconds as a short duration.
pub(super) fn format_seconds(seconds: i64) -> String {
    koios_model::duration::format_duration(seconds * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_node_is_named_once_beside_a_worse_issue() {
        let issue = |cause: &str| HealthIssue {
            level: HealthLevel::Degraded,
            cause: cause.into(),
            advice: "start it".into(),
        };
        let issues =
            ["data is missing because n1 is dead", "n1 is dead for 5s", "n11 is dead for 9s"].map(issue);
        assert_eq!(further_dead(&issues), "; n11 is dead for 9s: start it");
        assert_eq!([further_dead(&issues[2..]), further_dead(&[])], ["", ""]);
    }
}
