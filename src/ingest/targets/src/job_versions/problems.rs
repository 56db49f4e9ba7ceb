//! What `/cluster` and `safe-to-stop` say of jobs that differ between the nodes.

use koios_cluster::view::known_targets::is_machine_bound;
use koios_cluster::{ClusterView, ConfigurationIssue, NodeProblems, NodeRole, Problem};
use koios_model::format::counted;

use super::LEAD_MS;
use super::changes::{OwnJobs, PeerJobs};

pub(super) fn report(
    own: &OwnJobs,
    view: &ClusterView,
    peers: &[PeerJobs<'_>],
    problems: &NodeProblems,
    now_ms: i64,
) {
    let me = &view.me;
    let others = view.ready_members(NodeRole::Scrape);
    let others = Vec::from_iter(others.iter().filter(|node| node.name != *me));
    let mut outdated = Vec::new();
    let mut lone = Vec::new();
    for (job, marks) in &own.marks {
        let newer =
            peers.iter().find(|peer| peer.member.is_ready() && peer.history.replaces(&own.history, job));
        if let Some(PeerJobs { member, history, .. }) = newer {
            // Most changes reach all nodes by then.
            if now_ms.abs_diff(history.changed_ms()) < 2 * LEAD_MS as u64 {
                continue;
            }
            let cause = format!("{me} has a version of job {job:?} that {} has replaced", member.name);
            let advice = "give all nodes the same files, and reload them";
            outdated.push(match own.replaced_count(job) {
                0 => Problem::note(&cause, advice.to_owned()),
                count => Problem::degraded(
                    &format!("{cause}, so it leaves out {}", counted(count, "target")),
                    advice,
                ),
            });
        } else if view.known.lone().node && !others.is_empty() {
            let is_lone = |key| {
                !is_machine_bound(key) && !others.iter().any(|node| view.known.may_own(&node.name, key))
            };
            let count = marks.iter().filter(|mark| is_lone(mark.key)).count();
            if count > 0 {
                lone.push(Problem::only_here(me, &format!("{} of job {job:?}", counted(count, "target"))));
            }
        }
    }
    problems.set_configuration(ConfigurationIssue::Differs, "job versions", outdated);
    problems.set_configuration(ConfigurationIssue::OnOneNode, "jobs of one node", lone);
}
