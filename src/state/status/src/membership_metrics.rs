//! Metrics of the members of the cluster and of gossip.

use std::sync::atomic::Ordering;

use koios_cluster::Gossip;
use koios_cluster::gossip::IDS_BYTES_MAX;
use koios_telemetry::MetricWriter;

/// Exports the members by state, and the traffic and the health of gossip.
pub fn export(e: &mut MetricWriter, gossip: &Gossip) {
    let view = gossip.view();
    for state in ["starting", "joining", "ready", "draining", "leaving", "dead", "left"] {
        let n = view.members.values().filter(|m| m.shown_state() == state).count();
        e.gauge("koios_cluster_nodes", "Number of cluster members by state.", &[("state", state)], n as f64);
    }
    let warming = view.members.values().filter(|m| m.is_ready() && m.record.warming).count();
    let help = "Number of ready members that still load blocks. Other members serve these blocks meanwhile.";
    e.gauge("koios_cluster_nodes_loading_blocks", help, &[], warming as f64);
    let hash = view.ring_hash();
    let differ = view
        .members
        .values()
        .filter(|m| m.is_ready() && m.name != view.me && m.record.ring_hash != hash)
        .count();
    e.gauge(
        "koios_cluster_nodes_disagreeing",
        "Number of ready peers that see a different set of ready members than this node.",
        &[],
        differ as f64,
    );
    e.counter(
        "koios_cluster_membership_changes_total",
        "Total number of changes of the cluster membership.",
        &[],
        view.seq as f64,
    );
    gossip_traffic(e, gossip);
}

fn gossip_traffic(e: &mut MetricWriter, gossip: &Gossip) {
    let stats = gossip.stats();
    for (name, counter) in
        [("sent", &stats.sent), ("received", &stats.received), ("rejected", &stats.rejected)]
    {
        let n = counter.load(Ordering::Relaxed) as f64;
        e.counter(
            "koios_gossip_frames_total",
            "Total number of gossip messages by result.",
            &[("what", name)],
            n,
        );
    }
    let health = gossip.health();
    let bytes = stats.sent_bytes.load(Ordering::Relaxed);
    for (name, help, n) in [
        ("koios_gossip_sent_bytes_total", "Bytes of gossip frames sent.", bytes),
        (
            "koios_gossip_task_restarts_total",
            "Total number of unexpected restarts of gossip. Should be 0.",
            health.task_restarts(),
        ),
        (
            "koios_gossip_oversized_values_total",
            "Total number of values that were too large to send by gossip. Should be 0.",
            health.values_blocked(),
        ),
    ] {
        e.counter(name, help, &[], n as f64);
    }
    for (name, help, n) in [
        (
            "koios_gossip_process_ids",
            "Number of node processes in the gossip state, recently stopped ones included.",
            health.identity_count(),
        ),
        (
            "koios_gossip_process_ids_bytes",
            "Estimated size of the list of node processes in a gossip message.",
            health.identity_bytes(),
        ),
        (
            "koios_gossip_process_ids_limit_bytes",
            "Maximum size of the list of node processes in a gossip message.",
            IDS_BYTES_MAX,
        ),
        (
            "koios_cluster_duplicate_names",
            "Number of node names that two processes use at the same time. Should be 0.",
            health.duplicate_names(),
        ),
        ("koios_gossip_running", "Whether gossip is running.", u64::from(health.is_running())),
    ] {
        e.gauge(name, help, &[], n as f64);
    }
}
