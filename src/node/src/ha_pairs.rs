//! HA pairs that are stored once: settings, the tracker, and its metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use koios_actors::actix_ext::Mailbox;
use koios_actors::ingest::ha_routing::{HaRouter, HaSettings};
use koios_actors::ingest::ha_tracker::{HaElections, HaTracker};
use koios_cluster::Gossip;
use koios_peer::PeerClients;
use koios_remote::WriteBackend;
use koios_remote::ha_pairs::HaLabels;
use koios_telemetry::{MetricWriter, Registry};

use crate::components::NodeComponents;
use crate::settings::Settings;

/// Starts the tracker. Returns the backend for the receiver, which stores in `backend`.
pub fn start(
    settings: &Settings,
    node: &NodeComponents,
    gossip: &Gossip,
    peers: &Arc<PeerClients>,
    backend: Arc<dyn WriteBackend>,
    registry: &Registry,
) -> Arc<dyn WriteBackend> {
    let (runtime, timeout_ms) = (&node.runtime, settings.config.koios.receive.ha_failover_timeout_ms);
    let new = || Arc::new(HaElections::new(backend.clone(), runtime.clock.clone(), timeout_ms));
    let elections = node.ingest.ha_elections.get_or_init(new).clone();
    let (mailbox, watched, net) = (Mailbox::new("ha-tracker", 1), elections.clone(), runtime.net.clone());
    runtime.start_actor(&mailbox, "control", move |exit_guard| {
        HaTracker::new(watched.clone(), net.clone(), exit_guard)
    });
    let exported = elections.clone();
    registry.collector(move |e| export(e, &exported));
    let (peers, views) = (peers.clone(), gossip.subscribe());
    Arc::new(HaRouter { backend, elections, peers, views, settings: by_tenant(settings) })
}

/// The limits of a tenant come before `koios.receive`.
fn by_tenant(settings: &Settings) -> HaSettings {
    let (receive, tenancy) = (settings.config.koios.receive.clone(), settings.tenancy.clone());
    Box::new(move |mark| {
        let limits = tenancy.as_ref().map(|t| (t.limits.get(), mark.unwrap_or(&t.default_tenant)));
        let overrides = || limits.iter().flat_map(|(table, tenant)| table.ha_overrides(tenant));
        overrides().find_map(|o| o.is_enabled).unwrap_or(receive.accept_ha_samples).then(|| HaLabels {
            cluster: overrides()
                .find_map(|o| o.cluster_label.as_ref())
                .unwrap_or(&receive.ha_cluster_label)
                .clone(),
            replica: overrides()
                .find_map(|o| o.replica_label.as_ref())
                .unwrap_or(&receive.ha_replica_label)
                .clone(),
        })
    })
}

fn export(e: &mut MetricWriter, elections: &HaElections) {
    e.gauge(
        "koios_ha_pairs",
        "Number of HA pairs whose sender this node elects.",
        &[],
        elections.pairs() as f64,
    );
    let help = "Total number of times that another sender of an HA pair was elected.";
    e.counter("koios_ha_failovers_total", help, &[], elections.failovers.load(Relaxed) as f64);
    let help = "Total number of samples from senders of HA pairs that were not elected.";
    e.counter("koios_ha_standby_samples_total", help, &[], elections.standby_samples.load(Relaxed) as f64);
}
