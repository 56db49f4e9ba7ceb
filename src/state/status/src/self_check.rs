//! The self check: each node runs a small query for the present every few seconds, on the path of users' queries.
//!
//! All other parts of the status are computed from what the node knows. This one finds failures that it does not know
//! of, so that `/cluster` does not say "healthy" while queries fail. Limits: one query at a time, which reads no series.
//! In a large cluster the nodes take turns in asking all others, and otherwise ask only themselves.
//! The same task reports what `storage_check` finds.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, Problem};
use koios_model::{Clock, ErrorCode, HasErrorCode, MatchType, Matcher};
use koios_runtime::Tasks;

use super::health;
use super::storage_check::{SingleCopyWatch, other_bucket};
use koios_query::coordinator::querier::{Querier, QueryRequest};
use koios_query::request::error::QueryError;
use koios_query::request::missing_range::REDUCE_LOAD;
use koios_query::request::query_options::{ADDRESS_LABEL, QueryOptions};

/// No series has this name, but every holder of recent data has to be asked to know that.
const QUERY: &str = "koios_self_check";
const TIMEOUT_MS: u64 = 5000;
/// Pause after a failure. A problem is shown from the second failure in a row until the next success.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of peers that a check asks on average, whatever the size of the cluster.
const PEERS_PER_CHECK: usize = 2;

/// Starts the check, with a pause of `interval` between two queries.
pub fn start(tasks: &Tasks, querier: Arc<Querier>, clock: Arc<dyn Clock>, interval: Duration) {
    tasks.supervise("self-check", (querier, clock), move |(querier, clock)| run(querier, clock, interval));
}

async fn run(querier: Arc<Querier>, clock: Arc<dyn Clock>, interval: Duration) {
    let mut pairs = super::pair_check::PairCheck::default();
    let (mut has_failed, mut single_copy) = (false, SingleCopyWatch::default());
    let (mut round, mut was_ready) = (0, false);
    loop {
        tokio::time::sleep(if has_failed { RETRY_INTERVAL.min(interval) } else { interval }).await;
        let view = querier.view();
        let local = &querier.coordinator().local_querier;
        local.problems.set("single copy", single_copy.update(&view, clock.now_ms()));
        local.problems.set(
            "shared bucket",
            other_bucket(&view).filter(|_| local.catalogue.load().status().is_shared()),
        );
        round += 1;
        // The first check also opens the connections for queries.
        let asks_all = has_failed || !was_ready || asks_all_in_round(&view, round);
        was_ready = view.local_member().is_some_and(|me| me.is_ready());
        let problem = check(&querier, clock.now_ms(), asks_all).await;
        let is_repeated = std::mem::replace(&mut has_failed, problem.is_some());
        local.problems.set("self check", problem.filter(|_| is_repeated));
        pairs.update(&querier, &clock).await;
    }
}

fn asks_all_in_round(view: &ClusterView, round: usize) -> bool {
    let position = view.living_peers().filter(|m| m.name < view.me).count();
    (round + position).is_multiple_of(view.living_peers().count().div_ceil(PEERS_PER_CHECK).max(1))
}

async fn check(querier: &Querier, now_ms: i64, asks_all: bool) -> Option<Problem> {
    let view = querier.view();
    let own = view.local_member().filter(|m| m.is_ready())?;
    let me = &own.name;
    let only_me = Matcher::new(MatchType::Equal, ADDRESS_LABEL, own.record.rpc.to_string()).ok();
    let stores = Vec::from_iter(only_me.filter(|_| !asks_all).map(|matcher| vec![matcher]));
    // The status names these causes itself, and more exactly.
    let is_explained = crate::with_status_input(querier, now_ms, |input| {
        !health::missing(input).is_empty() || input.endpoints.iter().any(|e| !e.is_covered)
    });
    if is_explained {
        return None;
    }
    let request = QueryRequest {
        query: QUERY.to_owned(),
        start_ms: now_ms,
        end_ms: now_ms,
        step_ms: 0,
        // Earlier times are in the coverage. A replica that has just started would seem to lack them.
        lookback_ms: Some(1),
        timeout_ms: Some(TIMEOUT_MS),
        partial: Some(true),
        options: QueryOptions { stores, skips_remote_read: true, ..QueryOptions::default() },
    };
    match querier.query(request).await {
        Ok(response) => response.gaps.first().map(|gap| Problem {
            is_failing: true,
            cause: format!("{me} gives incomplete results for the present, because {}", gap.reason_text()),
            advice: gap.advice(),
        }),
        // Queries of users may have more time.
        Err(e) if e.code() == ErrorCode::Timeout || matches!(e, QueryError::Overloaded(_)) => Some(Problem {
            is_failing: false,
            cause: format!("{me} does not answer a small query in time ({e})"),
            advice: REDUCE_LOAD.to_owned(),
        }),
        Err(e) => Some(Problem {
            is_failing: true,
            cause: format!("{me} cannot answer a small query ({e})"),
            advice: "read its log messages".to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use koios_test_members::{member, view_of};

    use super::*;

    #[test]
    fn in_each_round_two_or_three_nodes_ask_all_others() {
        for nodes in [2, 3, 4, 24, 100] {
            let members = Vec::from_iter((0..nodes).map(|n| member(&format!("n{n}"), "z", 1)));
            let views = Vec::from_iter(members.iter().map(|me| view_of(&me.name, members.clone())));
            for round in 0..nodes {
                let asking = views.iter().filter(|view| asks_all_in_round(view, round)).count();
                assert!((2..=3).contains(&asking), "{asking} of {nodes} in round {round}");
            }
        }
    }
}
