//! Metrics of the cluster status and of the requests that queries send to nodes.

use std::sync::atomic::Ordering;

use crate::{CoverageLevel, HealthLevel, StatusInput};
use koios_cluster::gossip::gossip_keys::{KEYS_MAX, VALUE_BYTES_MAX};
use koios_cluster::view::trouble::Trouble;
use koios_query::Querier;
use koios_query::coordinator::hedge::HedgeDenied;
use koios_telemetry::MetricWriter;

/// Time range over which data coverage is measured, in columns of one minute.
const WINDOW_MS: i64 = 6 * 3_600_000;
const COLUMNS: usize = 360;

/// Exports all of them.
pub fn export(e: &mut MetricWriter, querier: &Querier, now_ms: i64) {
    crate::with_status_input(querier, now_ms, |input| {
        state(e, input);
        health(e, input);
    });
    endpoints(e, querier);
    coordinator(e, querier);
}

fn coordinator(e: &mut MetricWriter, querier: &Querier) {
    let stats = &querier.coordinator().stats;
    for (reason, n) in stats.by_reason() {
        let help = "Total number of fragments that a node did not serve, by reason. Most are then served by another node.";
        e.counter("koios_query_fragments_missing_total", help, &[("reason", reason)], n as f64);
    }
    for (reason, n) in stats.fallbacks() {
        let help =
            "Total number of selects that fetched all copies because no pushdown was possible, by reason.";
        e.counter("koios_query_selects_without_pushdown_total", help, &[("reason", reason)], n as f64);
    }
    for (result, n) in [("success", &stats.shared), ("failure", &stats.share_failed)] {
        let help = "Total number of selects of rules that were fetched together. After a failure each is fetched alone.";
        let n = n.load(Ordering::Relaxed) as f64;
        e.counter("koios_query_shared_selects_total", help, &[("result", result)], n);
    }
    hedging(e, querier);
    for (name, help, counter) in [
        (
            "koios_query_fragments_split_total",
            "Total number of fragments that were split because the result was too large.",
            &stats.split,
        ),
        (
            "koios_query_pushdown_fragments_total",
            "Total number of fragments that were evaluated on the node that has the samples.",
            &stats.pushed,
        ),
        (
            "koios_query_pushdown_fallbacks_total",
            "Total number of fragments that fell back from pushdown to fetching chunks.",
            &stats.push_declined,
        ),
        (
            "koios_query_peer_request_failures_total",
            "Total number of requests to peers that failed.",
            &stats.unanswered,
        ),
        (
            "koios_query_coordinator_fallback_reads_total",
            "Total number of times the coordinator read blocks itself because no other node did.",
            &stats.self_reads,
        ),
        (
            "koios_query_partial_total",
            "Total number of query results that were returned although data may be missing.",
            &stats.partial,
        ),
        (
            "koios_query_leased_total",
            "Total number of queries for one instance that were sent only to the nodes that it needs.",
            &stats.leased,
        ),
        (
            "koios_query_peer_requests_total",
            "Total number of requests that queries sent to peers. Calls that travel together count once.",
            &querier.coordinator().peers.query_requests,
        ),
        (
            "koios_query_incomplete_rejected_total",
            "Total number of queries that failed because data may be missing.",
            &stats.refused,
        ),
    ] {
        e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
    }
}

fn endpoints(e: &mut MetricWriter, querier: &Querier) {
    for (address, endpoint) in
        querier.coordinator().endpoints.view().iter().filter(|(_, e)| e.sidecar.is_none())
    {
        let labels = [("endpoint", address.as_str()), ("name", &endpoint.short_name())];
        let help = "Whether an endpoint answered its last check. The name of a site is its external labels.";
        e.gauge("koios_endpoint_up", help, &labels, f64::from(endpoint.error.is_none()));
    }
}

/// Metrics of hedged requests, skipped heads, retries and overload, for the coordinator and for served
/// fragments.
fn hedging(e: &mut MetricWriter, querier: &Querier) {
    let hedger = &querier.coordinator().hedger;
    let served = &querier.coordinator().local_querier.served;
    for (name, help, counter) in [
        (
            "koios_query_hedges_total",
            "Total number of requests that were also sent to a second node because the first was slow.",
            &hedger.hedges,
        ),
        (
            "koios_query_hedges_won_total",
            "Total number of hedged requests that the second node answered first.",
            &hedger.won,
        ),
        (
            "koios_query_slow_heads_skipped_total",
            "Total number of slow nodes that the coordinator did not wait for, because other nodes have the \
                 same data.",
            &hedger.heads_left,
        ),
        (
            "koios_query_peer_overloaded_total",
            "Total number of requests that a peer rejected because it was overloaded.",
            &hedger.full,
        ),
        (
            "koios_query_retries_denied_total",
            "Total number of retries that were suppressed to avoid more load.",
            &hedger.retries_denied,
        ),
        (
            "koios_fragment_requests_total",
            "Total number of fragments that this node started to serve.",
            &served.fragments,
        ),
        (
            "koios_fragment_requests_aborted_total",
            "Total number of fragments that were aborted by the coordinator or failed.",
            &served.stopped,
        ),
        (
            "koios_fragment_requests_too_large_total",
            "Total number of fragments that were too large for one response.",
            &served.split,
        ),
        (
            "koios_fragment_requests_rejected_total",
            "Total number of requests from peers that were rejected because of overload.",
            &served.full,
        ),
    ] {
        e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
    }
    let help = "Number of requests from peers that wait because this node is busy.";
    let waiting = querier.coordinator().local_querier.peer_requests.length().waiting;
    e.gauge("koios_fragment_requests_waiting", help, &[], waiting as f64);
    for (reason, n) in HedgeDenied::NAMES.iter().zip(&hedger.denied) {
        let n = n.load(Ordering::Relaxed) as f64;
        e.counter(
            "koios_query_hedges_denied_total",
            "Total number of hedged requests that were suppressed, by reason.",
            &[("reason", reason)],
            n,
        );
    }
}

/// Size of the gossip state, and its limits.
fn state(e: &mut MetricWriter, input: &StatusInput<'_>) {
    let members = || input.view.members.values();
    let (mut bytes, mut largest, mut keys) = (0, 0, 0);
    for m in members() {
        let pairs = m.record.encode();
        bytes += pairs.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
        largest = largest.max(pairs.iter().map(|(_, v)| v.len()).max().unwrap_or(0));
        keys = keys.max(pairs.len());
    }
    let own = input.view.local_member().and_then(|me| me.record.trouble);
    for trouble in Trouble::ALL {
        let help = "Whether this node leaves its work to others, by reason.";
        e.gauge(
            "koios_cluster_node_trouble",
            help,
            &[("reason", trouble.as_str())],
            f64::from(own == Some(trouble)),
        );
    }
    let live = members().filter(|m| m.is_alive()).count();
    let known = members().count();
    for (name, help, value) in [
        ("koios_gossip_members", "Number of members in the gossip state.", known),
        ("koios_gossip_members_alive", "Number of members that send heartbeats.", live),
        ("koios_gossip_members_dead", "Number of members that send no heartbeats.", known - live),
        ("koios_gossip_state_bytes", "Size of the gossip state of all members.", bytes),
        ("koios_gossip_value_bytes_max", "Size of the largest gossip value.", largest),
        ("koios_gossip_value_bytes_limit", "Maximum size of a gossip value.", VALUE_BYTES_MAX),
        ("koios_gossip_keys_max", "Largest number of gossip keys of one member.", keys),
        ("koios_gossip_keys_limit", "Maximum number of gossip keys per member.", KEYS_MAX),
    ] {
        e.gauge(name, help, &[], value as f64);
    }
}

fn health(e: &mut MetricWriter, input: &StatusInput<'_>) {
    let level = crate::health::health(input).level;
    for l in [HealthLevel::Healthy, HealthLevel::Degraded, HealthLevel::Broken] {
        let labels = [("state", l.as_str())];
        e.gauge(
            "koios_cluster_health",
            "Health of the cluster as seen by this node: 1 for the current state.",
            &labels,
            f64::from(u8::from(l == level)),
        );
    }
    let unreached = input.view.members.values().filter(|m| input.is_unreached(m)).count();
    let help = "Number of live peers that this node cannot connect to.";
    e.gauge("koios_cluster_peers_unreached", help, &[], unreached as f64);
    let blocks = crate::health::agreement(input.view).other_blocks.len();
    let help = "Number of ready peers that see a different set of blocks in the same bucket.";
    e.gauge("koios_cluster_nodes_with_different_blocks", help, &[], blocks as f64);
    let columns = crate::coverage::compute(input, WINDOW_MS, COLUMNS).columns;
    for cover in [CoverageLevel::Missing, CoverageLevel::SingleCopy] {
        let n = columns.iter().filter(|c| c.cover == cover).count();
        let help = "Time of the last six hours for which data may be missing, or has only one copy.";
        e.gauge("koios_cluster_coverage_minutes", help, &[("cover", cover.as_str())], n as f64);
    }
    for (issue, kind) in koios_cluster::ConfigurationIssue::NAMES {
        let count = input.configuration.iter().filter(|(found, _)| *found == issue).count();
        let help = "Number of problems with the configuration of this node, by kind.";
        e.gauge("koios_configuration_problems", help, &[("kind", kind)], count as f64);
    }
    let help = "Whether this node can be stopped without missing data or failing writes.";
    let safe = crate::safe_to_stop::blocking_reasons(input).is_empty();
    e.gauge("koios_safe_to_stop", help, &[], f64::from(u8::from(safe)));
}
