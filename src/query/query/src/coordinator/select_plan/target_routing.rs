//! Finds the nodes that small queries for one `instance` need, when many such queries come at once, as from a dashboard.
//!
//! The peers grant leases (`target_leases`), and then all copies of the instance are compared, as for a pushdown. That runs
//! beside the queries, which never wait for it. Bound: `INSTANCES_MAX` instances are counted at a time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use hashbrown::HashMap;
use koios_chunk::replicas::FIVE_MINUTES;
use koios_cluster::{ClusterView, Member};
use koios_model::Matcher;
use koios_promql::{QueryParams, QueryPlan, Select, parse};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::coordinator::prepared_query::PreparedQuery;
use crate::coordinator::pushdown::QueryInput;
use crate::coordinator::querier::Querier;
use crate::request::select_params::SelectParams;
use crate::request::spared_nodes::{ComparedNode, INSTANCE, SparedNodes, only_value};
use crate::samples::sample_reader::resolution_of;
use crate::stats::count;
use crate::target_leases::{LEASE_NS, TargetLease};

const INSTANCES_MAX: usize = 1024;
/// A comparison of heads costs about as much as the calls of this many queries.
const QUERIES_MIN: u64 = 8;
/// Comparing blocks costs as much as one more query for each such time in their range. Milliseconds.
const BLOCK_TIME_MS: u64 = 30 * 60_000;
/// Further panels may have longer windows, and instant queries move on. Milliseconds.
const MARGINS_MS: (i64, i64) = (10 * 60_000, 60_000);
/// A lease is of little use after half of its time.
const TIMEOUT: Duration = Duration::from_nanos(LEASE_NS / 2);

/// The queries for an instance that no lease has covered.
#[derive(Default)]
struct Demand {
    /// When the count begins again, monotonic nanoseconds.
    until_ns: u64,
    queries: u64,
    range: (i64, i64),
    is_compared: bool,
    spared: Option<Arc<SparedNodes>>,
}

/// By the hash of the instance.
#[derive(Default)]
pub(in crate::coordinator) struct Demands(Mutex<HashMap<u64, Demand>>);

fn times(select: &Select) -> (i64, i64) {
    (select.min_time_ms, select.max_time_ms)
}

fn hull(a: (i64, i64), b: (i64, i64)) -> (i64, i64) {
    (a.0.min(b.0), a.1.max(b.1))
}

impl Querier {
    /// The nodes that a small query need not ask. They are the same for all of its selects, so that a ratio does not mix two
    /// scrapes. The result must not be cached, because versions may count a scrape that only these nodes have yet.
    pub fn spared_nodes(
        self: &Arc<Self>,
        view: &ClusterView,
        query: &PreparedQuery,
    ) -> Option<Arc<SparedNodes>> {
        let selects = query.plan.selects();
        let instance = view.peers().next().and_then(|_| only_value(&selects.first()?.matchers, INSTANCE))?;
        // Queries that may read downsampled blocks read other copies than a comparison.
        let is_alike = |select: &Select| {
            only_value(&select.matchers, INSTANCE) == Some(instance)
                && resolution_of(select, query.resolution_ms) < FIVE_MINUTES
        };
        if !self.limits().push_down || !selects.iter().all(is_alike) {
            return None;
        }
        let (key, now_ns) = (xxh3_64(instance.as_bytes()), self.clock.mono_ns());
        let mut demands = self.demands.0.lock();
        if demands.len() >= INSTANCES_MAX && !demands.contains_key(&key) {
            demands.clear();
        }
        let (demand, range) = (demands.entry(key).or_default(), selects.iter().map(times).reduce(hull)?);
        if let Some(spared) = demand.spared.as_ref().filter(|spared| now_ns < spared.until_ns) {
            let is_covered = selects.iter().all(|s| spared.covers(&s.matchers, times(s)));
            return is_covered.then(|| spared.clone()).inspect(|_| count(&self.coordinator.stats.leased));
        }
        if now_ns >= demand.until_ns {
            *demand = Demand { until_ns: now_ns + LEASE_NS, range, ..Demand::default() };
        }
        (demand.queries, demand.range) = (demand.queries + 1, hull(demand.range, range));
        let (mint, maxt) = demand.range;
        let of_blocks = if self.is_old_data(mint, maxt) { maxt.abs_diff(mint) / BLOCK_TIME_MS } else { 0 };
        if !demand.is_compared && demand.queries >= QUERIES_MIN + of_blocks {
            demand.is_compared = true;
            let (querier, instance) = (self.clone(), instance.to_owned());
            self.coordinator.streams.net().spawn(async move {
                let range = (mint.saturating_sub(MARGINS_MS.0), maxt.saturating_add(MARGINS_MS.1));
                let spared = querier.compare_instance(instance, range).await;
                querier.demands.0.lock().entry(key).and_modify(|demand| demand.spared = spared.map(Arc::new));
            });
        }
        None
    }

    /// `None` if no peer grants a lease, or the copies cannot be compared now.
    async fn compare_instance(&self, instance: String, (mint, maxt): (i64, i64)) -> Option<SparedNodes> {
        let (view, until_ns) = (self.view(), self.clock.mono_ns() + LEASE_NS);
        let peers = Vec::from_iter(view.peers().filter(|m| m.serves_own_data()));
        let calls = Vec::from_iter(
            peers.iter().map(|m| self.coordinator.streams.call::<TargetLease>(m, &instance, TIMEOUT)),
        );
        // A write that a peer has confirmed before it grants the lease is in its head when the copies are compared.
        let granted = peers.iter().zip(join_all(calls).await);
        let leases = Vec::from_iter(granted.filter_map(|(m, names)| Some((&m.name, names.ok()???))));
        leases.first()?;
        let query = format!("{{{}}}[{}ms]", Matcher::equal(INSTANCE, &instance), maxt.abs_diff(mint));
        let params = QueryParams::instant(maxt);
        let selected = QueryPlan::new(&parse(&query).ok()?, &params).ok()?.selects().first()?.clone();
        let range = times(&selected);
        let select = SelectParams {
            deadline: self.deadline().within(TIMEOUT),
            ..self.select_within_limits(self.query_id(), selected.matchers, range.0, range.1)
        };
        let input = QueryInput { query: &query, params: &params, select: selected.id, part: None };
        let compared = self.coordinator.needed_holders(&view, input, &select).await?;
        let node = |(member, with_bucket, is_needed): (Arc<Member>, bool, bool)| {
            let is_spared = !is_needed && leases.iter().any(|(name, _)| **name == member.name);
            ComparedNode { member, with_bucket, is_spared }
        };
        let nodes = compared.into_iter().map(node).collect();
        let pushed_names = leases.into_iter().flat_map(|(_, names)| names).collect();
        Some(SparedNodes { instance, range, pushed_names, nodes, until_ns })
    }
}
