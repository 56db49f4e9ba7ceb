//! Starts the loops and metrics for tenants.

use std::sync::Arc;

use koios_cluster::Gossip;
use koios_distributor::tenant_usage::{self, UsageExchange};
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_telemetry::Registry;

use super::NodeComponents;
use crate::settings::Settings;

/// Answers the calls of peers, if tenants are enabled.
pub fn register(settings: &Settings, calls: &PeerCalls) {
    if let Some(tenancy) = settings.tenancy.clone() {
        tenant_usage::register(calls, tenancy);
    }
}

/// Starts to follow the files of limits and the usage on other nodes, if tenants are enabled.
pub fn start(
    settings: &Settings,
    components: &NodeComponents,
    gossip: &Arc<Gossip>,
    peers: &Arc<PeerClients>,
    registry: &Registry,
) {
    let Some(tenancy) = settings.tenancy.clone() else { return };
    let tasks = &components.runtime.tasks;
    let problems = components.queries.problems.clone();
    settings.args.tenants.limit_files().follow(
        tasks,
        tenancy.clone(),
        settings.configuration.clone(),
        problems.clone(),
    );
    UsageExchange { tenancy: tenancy.clone(), gossip: gossip.clone(), peers: peers.clone(), problems }
        .start(tasks);
    let heads = components.ingest.heads.clone();
    registry.collector(move |e| tenant_usage::export(e, &tenancy, &heads));
}
