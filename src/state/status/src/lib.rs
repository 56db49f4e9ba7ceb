//! The status of the cluster as one node sees it, for `/cluster`, its API and its text output.
//!
//! Owns the rules for the health of the cluster (`health`), for which times there is data (`coverage`), whether this
//! node may stop (`safe_to_stop`), when data with one copy gets a second one (`second_copies`), and which nodes a query would ask (`explain`). It uses the rules of queries
//! (`completeness`, `fragment_plan`), so what is shown as missing here is what a query would lack.
//!
//! Only `self_check`, the `audit` trail and `overview`, which has the load, the data and the work of each node, send requests. Everything else is
//! computed from one pinned view, the catalogue and the peers that could not be reached lately. Like any view it may be wrong about other nodes, so `ViewAgreement`
//! says which nodes see it differently.

pub mod audit;
pub mod coverage;
pub mod explain;
pub mod health;
pub mod membership_metrics;
pub mod metrics;
pub mod overview;
mod pair_check;
pub mod safe_to_stop;
pub mod sample_accounts;
pub mod second_copies;
pub mod self_check;
pub mod sites;
mod storage_check;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_cluster::{ClusterView, ConfigurationIssue, Liveness, Member, Problem};
use koios_scheduler::QueueLength;
use koios_store::CatalogueView;

pub use coverage::{Coverage, CoverageInterval, CoverageLevel};
pub use explain::{NodeFragments, PlanExplanation};
pub use health::{ClusterHealth, HealthIssue, HealthLevel, ViewAgreement};
pub use sample_accounts::export_sample_accounts;

use koios_query::coordinator::completeness::AbsentNode;
use koios_query::coordinator::endpoints::{AbsentEndpoint, absent_endpoints};
use koios_query::coordinator::fragment_plan;
use koios_query::coordinator::querier::Querier;

/// A node is busy when requests have waited there this long, milliseconds.
const BUSY_MS: u64 = 1000;

/// The input of all functions here.
pub struct StatusInput<'a> {
    /// The nodes of the cluster.
    pub view: &'a ClusterView,
    /// The blocks of this node's bucket.
    pub catalogue: &'a CatalogueView,
    /// Whether a peer could not be reached lately, whatever gossip says.
    pub ejected: &'a dyn Fn(&Member) -> bool,
    /// Requests of other nodes that wait at a member.
    pub queue: &'a dyn Fn(&Member) -> QueueLength,
    /// Endpoints outside the cluster that do not respond.
    pub endpoints: &'a [AbsentEndpoint],
    /// Problems that the nodes report of themselves.
    pub problems: &'a [Problem],
    /// Those of this node with its configuration.
    pub configuration: &'a [(ConfigurationIssue, Problem)],
    /// Wall clock, milliseconds.
    pub now_ms: i64,
}

impl StatusInput<'_> {
    /// Whether a member is alive and ready to answer, but cannot be reached from this node. Never this node itself.
    pub fn is_unreached(&self, m: &Member) -> bool {
        m.name != self.view.me && m.can_answer() && (self.ejected)(m)
    }

    /// Whether requests of other nodes wait long at a member. Their senders get an answer, but late.
    pub fn is_busy(&self, m: &Member) -> bool {
        (self.queue)(m).oldest_ms >= BUSY_MS
    }

    /// Nodes that a query could not ask now.
    pub fn absent(&self) -> Vec<AbsentNode> {
        let mut absent = fragment_plan::plan_fragments(
            self.view,
            self.catalogue,
            &[],
            self.ejected,
            (i64::MIN, self.now_ms),
        )
        .absent;
        // A disk that fails has its own problem, and nothing can be done about the time after its repair.
        absent.retain(|node| node.remedy != koios_query::request::missing_range::Remedy::FreeDisk);
        let unreached = self.view.members.values().filter(|m| self.is_unreached(m));
        absent.extend(
            unreached.map(|m| AbsentNode::from_member(self.view, m, "cannot be reached", self.catalogue)),
        );
        absent.extend(AbsentNode::from_buckets(self.view, &|m| self.is_unreached(m)));
        absent
    }
}

/// Computes something from the state that a query would use now.
pub fn with_status_input<T>(
    querier: &Querier,
    now_ms: i64,
    compute: impl FnOnce(&StatusInput<'_>) -> T,
) -> T {
    let coordinator = querier.coordinator();
    let local = &coordinator.local_querier;
    let view = querier.view();
    let mut catalogue = local.catalogue.load_full();
    let silent = local.block_pool.silent();
    if !silent.is_empty() {
        catalogue = Arc::new(catalogue.with_silent_blocks(silent));
    }
    let reach = coordinator.peers.reachability();
    let ejected = |m: &Member| reach.is_ejected(&m.name, m.generation);
    let queue = |m: &Member| {
        if m.name == view.me { local.peer_requests.length() } else { coordinator.peers.health_of(m).queue }
    };
    let replica_labels = &querier.limits().replica_labels.names;
    let endpoints = &absent_endpoints(&coordinator.endpoints, replica_labels, &catalogue, now_ms)[..];
    let peers = view.living_peers();
    let of_peers = peers.map(|m| (m.name.as_str(), coordinator.peers.health_of(m).problems));
    let mut problems = all_problems(local.health().problems, of_peers);
    let living = view.members.values().filter(|m| m.is_alive());
    problems.extend(living.filter_map(|m| Some(m.record.trouble?.problem(&m.name))));
    let problems = &problems[..];
    let (view, catalogue, ejected, queue) = (&view, &catalogue, &ejected, &queue);
    let configuration = &local.problems.of_configuration()[..];
    compute(&StatusInput { view, catalogue, ejected, queue, endpoints, problems, configuration, now_ms })
}

/// The problems of this node and of its peers. One that several nodes have, such as an absent bucket, comes once.
fn all_problems<'a>(own: Vec<Problem>, peers: impl Iterator<Item = (&'a str, Vec<Problem>)>) -> Vec<Problem> {
    let mut causes: BTreeSet<String> = own.iter().map(|p| p.cause.clone()).collect();
    let mut all = own;
    for (node, problems) in peers {
        for mut problem in problems.into_iter().filter(|p| causes.insert(p.cause.clone())) {
            if problem.is_note() {
                // It stays a note, which its first word shows.
                problem.cause = problem.cause.replacen(' ', &format!(" {node} reports: "), 1);
            } else if problem.cause.split(' ').next() != Some(node) {
                problem.cause = format!("{node} reports: {}", problem.cause);
            }
            all.push(problem);
        }
    }
    all
}

/// Since when a member has been in its current state, milliseconds.
pub fn since(m: &Member) -> i64 {
    match m.liveness {
        Liveness::Alive => m.record.since,
        Liveness::Dead { since } => since,
    }
}
