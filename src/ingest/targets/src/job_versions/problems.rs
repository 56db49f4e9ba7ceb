//! What `/cluster`, `/config` and `safe-to-stop` say of jobs that differ between the nodes.

use koios_cluster::view::known_targets::is_machine_bound;
use koios_cluster::{ClusterView, ConfigurationIssue, NodeProblems, NodeRole, Problem};
use koios_model::format::counted;
use koios_versions::{JobTimes, LEAD_MS, NodeVersions, Registers};

use super::VersionedJob;

/// Most targets that a problem names.
const NAMED_MAX: usize = 3;
const ADVICE: &str =
    "give all nodes the same files, and reload them. Jobs that differ on purpose need different names";

/// The first targets that are left out, and their number.
fn left_out(job: &VersionedJob, times: &JobTimes) -> String {
    let targets = job.set.active.iter().filter(|target| times.left_out.contains(&target.key));
    let named =
        Vec::from_iter(targets.take(NAMED_MAX).map(|target| target.labels.without(&["job"]).to_string()));
    let count = times.left_out.len();
    format!(
        "{}{} {}",
        counted(count, "target"),
        if count > NAMED_MAX { ", such as" } else { ":" },
        named.join(", ")
    )
}

pub(super) fn report(
    jobs: &[&VersionedJob],
    (versions, registers): (&NodeVersions, &Registers),
    view: &ClusterView,
    problems: &NodeProblems,
    now_ms: i64,
) {
    let me = &view.me;
    let others = view.ready_members(NodeRole::Scrape);
    let others = Vec::from_iter(others.iter().filter(|node| node.name != *me));
    let (mut leaving_out, mut behind, mut lone) = (Vec::new(), Vec::new(), Vec::new());
    for job in jobs {
        let name = &job.config.job_name;
        let times =
            versions.job(job.found.register).filter(|times| times.is_behind || !times.left_out.is_empty());
        // Most changes reach all nodes by then.
        let is_old =
            |register| now_ms.abs_diff(registers.highest_rank(register)) >= 2 * LEAD_MS.unsigned_abs();
        let is_replaced =
            || job.found.versions(registers).any(|v| !registers.is_in_force(v) && is_old(v.register));
        if let Some(times) = times.filter(|_| is_replaced()) {
            let cause = format!("{me} has a version of job {name:?} that is not in force");
            if times.left_out.is_empty() {
                behind.push(Problem::note(&cause, ADVICE.to_owned()));
            } else {
                leaving_out.push(Problem::degraded(
                    &format!("{cause}, so it leaves out {}", left_out(job, times)),
                    ADVICE,
                ));
            }
        }
        if view.known.lone().node && !others.is_empty() {
            let is_lone = |key: &u64| {
                !is_machine_bound(*key)
                    && times.is_none_or(|times| !times.left_out.contains(key))
                    && !others.iter().any(|node| view.known.may_own(&node.name, *key))
            };
            let count = job.found.marks.iter().filter(|mark| is_lone(&mark.key)).count();
            if count > 0 {
                lone.push(Problem::only_here(me, &format!("{} of job {name:?}", counted(count, "target"))));
            }
        }
    }
    problems.set_configuration(ConfigurationIssue::Differs, "job versions", leaving_out);
    // No alert: machines with exporters or probes of their own are like this for good.
    problems.set("other job versions", behind);
    problems.set_configuration(ConfigurationIssue::OnOneNode, "jobs of one node", lone);
}
