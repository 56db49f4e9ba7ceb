//! Connects the path of pushed samples: receiver, HA pairs, distributor, and the shards of this node. Starts the
//! queues that send samples.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_actors::ingest::remote_write::{RemoteWriteQueues, SendingSetup};
use koios_cluster::NodeRole;
use koios_distributor::ha_routing::{ElectedWrites, HaRouter, ha_settings};
use koios_distributor::ha_tracker::HaElections;
use koios_distributor::ha_tracker::holders::ClusterHolders;
use koios_distributor::partition_guard::PartitionGuard;
use koios_distributor::stored_series::ClusterSeries;
use koios_distributor::tenant_series::SeriesLimitedPush;
use koios_distributor::write_relabel::Relabelling;
use koios_distributor::{Distributor, DistributorSetup, LocalReplicaWriter, RuleWriter};
use koios_heads::{LocalPush, write_limits};
use koios_http::Readiness;
use koios_otlp::{DeltaTotals, OtlpReceiver, OtlpSetup, Translation};
use koios_peer_calls::ReplicaWriter;
use koios_remote_api::{Receiver, SeriesCache, WriteBackend, WriteProtocol};

use super::{NodeComponents, Wiring};
use crate::settings::Settings;

/// The entries to the path of pushed samples.
pub struct WritePath {
    /// Stores the results of rules on this node and its peers.
    pub distributor: Arc<dyn WriteBackend>,
    /// Takes remote write requests, if flag and role enable that.
    pub receiver: Option<Arc<Receiver>>,
    /// Takes OTLP requests, if flag and role enable that.
    pub otlp: Option<Arc<OtlpReceiver>>,
    /// What the requests of both share.
    pub memory: Arc<koios_tenant::SharedCapacity>,
    /// Stores copies for peers, on a node with the role `receive`.
    pub replica_writer: Option<Arc<dyn ReplicaWriter>>,
}

impl WritePath {
    pub fn start(wiring: Wiring<'_>) -> Self {
        let Wiring { settings, components, gossip, peers, .. } = wiring;
        let NodeComponents { runtime, ingest, cluster, blocks, .. } = components;
        let receive = &settings.config.koios.receive;
        start_write_side(wiring);
        let ledger = cluster.ledger.clone();
        let publisher = gossip.clone();
        let publish_ledger = Arc::new(move || ledger.publish(&publisher));
        let cache = Arc::new(SeriesCache::new(runtime.clock.clone()));
        let shards = LocalPush::new(ingest.router.clone(), cache.clone(), ingest.series_limit.clone())
            .with_activity(ingest.heads.pushes.clone());
        let local = with_series_limits(wiring, shards.clone());
        let distributor = Arc::new(
            Distributor::new(DistributorSetup {
                local: local.clone(),
                peers: peers.clone(),
                pending: ingest.pending_copies.clone(),
                cache: cache.clone(),
                views: gossip.subscribe(),
                ledger: cluster.ledger.clone(),
                publish_ledger: publish_ledger.clone(),
                clock: runtime.clock.clone(),
                net: runtime.net.clone(),
            })
            .with_tenancy(settings.tenancy.clone())
            .with_replica_labels(settings.replica_labels().of_own_series())
            .with_replication_factor(settings.args.receive.replication_factor),
        );
        let elections = start_elections(wiring, distributor.clone());
        let writer = Arc::new(PartitionGuard {
            writer: Arc::new(HaRouter {
                backend: distributor.clone(),
                elections: elections.clone(),
                peers: peers.clone(),
                views: gossip.subscribe(),
                settings: ha_settings(receive.clone(), settings.tenancy.clone()),
                relabelling: relabelling(wiring),
                cache: cache.clone(),
            }),
            catalogue: blocks.storage.catalogue.view.clone(),
            gossip: gossip.clone(),
        });
        let writes = open_receiver(wiring, writer, cache);
        let (receiver, memory) = (is_receiver(settings).then(|| writes.clone()), writes.memory());
        let otlp = start_otlp(wiring, writes);
        let replica_writer = settings.roles.has(NodeRole::Receive).then(|| -> Arc<dyn ReplicaWriter> {
            Arc::new(LocalReplicaWriter {
                local,
                shards,
                elections,
                ledger: cluster.ledger.clone(),
                publish_ledger,
                disk_hangs: blocks.storage.disk_hangs.clone(),
                clock: runtime.clock.clone(),
                memory: runtime.memory.clone(),
            })
        });
        Self { distributor: Arc::new(RuleWriter(distributor)), receiver, otlp, memory, replica_writer }
    }
}

fn start_write_side(Wiring { settings, components, gossip, peers, .. }: Wiring<'_>) {
    let watcher = koios_membership::write_side::WriteSideWatcher {
        gossip: gossip.clone(),
        peers: peers.clone(),
        bucket: components.blocks.storage.bucket.clone(),
        state_dir: settings.args.storage_path.join("cluster"),
        clock: components.runtime.clock.clone(),
    };
    watcher.start(&components.runtime.tasks, components.ingest.router.origins.clone());
}

fn start_elections(wiring: Wiring<'_>, backend: Arc<dyn WriteBackend>) -> Arc<HaElections> {
    let Wiring { settings, components, gossip, peers, registry, .. } = wiring;
    let NodeComponents { runtime, cluster, queries, .. } = components;
    let (peers, clock) = (peers.clone(), runtime.clock.clone());
    let holders = Arc::new(ClusterHolders { peers, views: gossip.subscribe(), clock: clock.clone() });
    let timeout_ms = settings.config.koios.receive.ha_failover_timeout_ms;
    let backend = Arc::new(ElectedWrites { backend, tenancy: settings.tenancy.clone() });
    let elections =
        HaElections::new(backend, holders, runtime.accounts.open("ha_pairs", ""), clock, timeout_ms);
    elections.start(&runtime.tasks, &cluster.calls, queries.problems.clone(), registry)
}

fn relabelling(Wiring { settings, .. }: Wiring<'_>) -> Relabelling {
    Relabelling { rules: settings.write_relabel.iter().cloned().collect(), tenancy: settings.tenancy.clone() }
}

fn open_receiver(
    wiring: Wiring<'_>,
    writer: Arc<dyn WriteBackend>,
    cache: Arc<SeriesCache>,
) -> Arc<Receiver> {
    let Wiring { settings, components, .. } = wiring;
    let limits = write_limits(&settings.config.koios.receive);
    let receiver =
        Receiver::new(writer, limits, settings.push_messages.clone(), components.runtime.memory.clone())
            .with_account(components.runtime.accounts.open("remote_write", ""));
    Arc::new(receiver.with_cache(cache))
}

/// Starts the queues of `remote_write:`, before the shards open.
pub fn start_queues(wiring: Wiring<'_>) -> Arc<RemoteWriteQueues> {
    let Wiring { settings, me, components, gossip, peers, querier, registry, .. } = wiring;
    let setup = SendingSetup {
        gossip: gossip.clone(),
        generation: me.generation.value,
        peers: peers.clone(),
        calls: components.cluster.calls.clone(),
        querier: querier.clone(),
        heads: components.ingest.heads.clone(),
        targets: components.ingest.target_registry.clone(),
        retention: components.blocks.series_retention.clone(),
        own_bucket: components.blocks.compaction.own().cloned(),
        problems: components.queries.problems.clone(),
        storage: settings.args.storage_path.clone(),
        flush_deadline: Duration::from_millis(settings.args.sending.flush_deadline_ms.unsigned_abs()),
    };
    RemoteWriteQueues::start(&components.runtime, setup, &settings.config, registry)
}

/// Stores samples in the shards of this node, within the limits of tenants.
fn with_series_limits(wiring: Wiring<'_>, shards: LocalPush) -> Arc<dyn WriteBackend> {
    let Wiring { settings, components, gossip, .. } = wiring;
    let heads = components.ingest.heads.clone();
    match settings.tenancy.clone() {
        Some(tenancy) => Arc::new(SeriesLimitedPush::new(shards, heads, tenancy, gossip.subscribe())),
        None => Arc::new(shards),
    }
}

/// Every node holds totals of deltas, also one without the receiver.
fn start_otlp(wiring: Wiring<'_>, writes: Arc<Receiver>) -> Option<Arc<OtlpReceiver>> {
    let Wiring { settings, components, gossip, peers, querier, registry, .. } = wiring;
    let clock = components.runtime.clock.clone();
    let storage = Arc::new(ClusterSeries { querier: querier.clone(), relabel: relabelling(wiring) });
    let calls = &components.cluster.calls;
    let totals = DeltaTotals::start(calls, peers.clone(), gossip.subscribe(), storage, clock.clone());
    let (features, readiness) = (&settings.features, components.runtime.readiness.clone());
    let (deltas, type_and_unit_labels) = (features.otlp_deltas, features.engine.type_and_unit_labels);
    let setup = OtlpSetup {
        writes,
        translation: Translation {
            deltas,
            type_and_unit_labels,
            lookback_ms: settings.lookback_ms,
            ..Default::default()
        },
        config: components.otlp.clone(),
        totals,
        account: components.runtime.accounts.open("otlp", ""),
        tenancy: settings.tenancy.clone(),
        is_starting: Box::new(move || readiness.load(Ordering::Acquire) == Readiness::Starting as u8),
        clock,
    };
    is_otlp_receiver(settings).then(|| Arc::new(OtlpReceiver::new(setup, registry)))
}

/// Whether flag and role enable OTLP on this node.
pub fn is_otlp_receiver(settings: &Settings) -> bool {
    settings.accepts_otlp() && settings.roles.has(NodeRole::Receive)
}

/// Whether flag and role enable remote write on this node.
pub fn is_receiver(settings: &Settings) -> bool {
    settings.args.web_enable_remote_write_receiver && settings.roles.has(NodeRole::Receive)
}

/// The messages in `--web.remote-write-receiver.accepted-protobuf-messages`. Default: all.
///
/// # Errors
/// An unknown name. The text lists the known ones.
pub fn messages(names: &[String]) -> Result<Vec<WriteProtocol>, String> {
    if names.is_empty() {
        return Ok(WriteProtocol::ALL.to_vec());
    }
    let one = |name: &String| {
        WriteProtocol::parse(name.trim()).ok_or_else(|| {
            let known = WriteProtocol::ALL.map(WriteProtocol::as_str).join(" and ");
            format!(
                "--web.remote-write-receiver.accepted-protobuf-messages: unknown message {name:?}. Known messages: \
                 {known}"
            )
        })
    };
    names.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_by_name() {
        assert_eq!(messages(&[]), Ok(WriteProtocol::ALL.to_vec()));
        assert_eq!(messages(&["prometheus.WriteRequest".to_owned()]), Ok(vec![WriteProtocol::V1]));
        let why = messages(&["v3".to_owned()]).unwrap_err();
        assert!(why.contains("\"v3\"") && why.contains("io.prometheus.write.v2.Request"), "{why}");
    }
}
