//! Remote write on this node: settings of the receiver, copies for peers, and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use koios_actors::cluster::membership::publish_unreplicated_now;
use koios_actors::ingest::ha_tracker::HaElections;
use koios_actors::ingest::partition_guard::PartitionGuard;
use koios_actors::ingest::tenant_series::SeriesLimitedPush;
use koios_actors::ingest::{Distributor, DistributorSetup, LocalPush, declare_unreplicated};
use koios_cluster::{Gossip, UnreplicatedTracker};
use koios_config::ReceiveSection;
use koios_model::{Clock, RequestMemory};
use koios_peer::PeerClients;
use koios_peer::ReplicaWriter;
use koios_remote::ha_pairs::Sender;
use koios_remote::receiver_counters::RequestOutcome;
use koios_remote::{PushRejectReason, Receiver, WriteBackend, WriteLimits, WriteProtocol, replica_messages};
use koios_telemetry::{MetricWriter, Registry};
use parking_lot::Mutex;

use crate::components::{ClusterComponents, IngestComponents, NodeComponents};
use crate::settings::Settings;

/// Whether flag and role enable remote write on this node.
pub fn is_receiver(settings: &Settings) -> bool {
    settings.args.web_enable_remote_write_receiver && settings.roles.has("receive")
}

/// Stores pushed samples in the head of this node. There is one, because it counts the series of tenants.
fn local_push(ingest: &IngestComponents, gossip: &Gossip) -> Arc<dyn WriteBackend> {
    let local = LocalPush::new(ingest.distributor.clone());
    let Some(tenancy) = ingest.tenancy.clone() else { return Arc::new(local) };
    ingest
        .local_push
        .get_or_init(|| {
            Arc::new(SeriesLimitedPush::new(local, ingest.heads.clone(), tenancy, gossip.subscribe()))
        })
        .clone()
}

/// Stores pushed samples and results of rules on this node and its peers.
pub fn distributor(
    ingest: &IngestComponents,
    cluster: &ClusterComponents,
    gossip: &Arc<Gossip>,
    peers: &Arc<PeerClients>,
) -> Arc<dyn WriteBackend> {
    Arc::new(Distributor::new(DistributorSetup {
        local: local_push(ingest, gossip),
        peers: peers.clone(),
        pending: ingest.pending_copies.clone(),
        views: gossip.subscribe(),
        unreplicated: cluster.unreplicated.clone(),
        zone_unreplicated: cluster.zone_unreplicated.clone(),
        say: publish_unreplicated_now(gossip, &cluster.unreplicated, &cluster.zone_unreplicated),
        clock: cluster.runtime.clock.clone(),
        net: cluster.runtime.net.clone(),
    }))
}

/// The remote write receiver.
pub fn receiver(
    settings: &Settings,
    node: &NodeComponents,
    gossip: &Arc<Gossip>,
    writer: Arc<dyn WriteBackend>,
    peers: &Arc<PeerClients>,
    registry: &Registry,
) -> Option<Arc<Receiver>> {
    let writer = crate::ha_pairs::start(settings, node, gossip, peers, writer, registry);
    let bounds = &settings.config.koios.receive;
    let memory = node.runtime.memory.clone();
    let writer =
        Arc::new(PartitionGuard { writer, catalogue: node.blocks.catalogue.clone(), gossip: gossip.clone() });
    is_receiver(settings)
        .then(|| Arc::new(Receiver::new(writer, limits(bounds), settings.push_messages.clone(), memory)))
}

/// The limits for a request, from the configuration.
pub fn limits(told: &ReceiveSection) -> WriteLimits {
    let fixed = WriteLimits::default();
    let bound = |n: u64| if n == 0 { usize::MAX } else { usize::try_from(n).unwrap_or(usize::MAX) };
    WriteLimits {
        labels: bound(told.label_limit),
        name_bytes: bound(told.label_name_length_limit),
        value_bytes: bound(told.label_value_length_limit),
        decoded_bytes: bound(told.body_size_limit).min(fixed.decoded_bytes),
        ..fixed
    }
}

/// The limits for samples from peers. The node that received the request has already checked the labels.
fn replica_limits() -> WriteLimits {
    WriteLimits {
        labels: usize::MAX,
        name_bytes: usize::MAX,
        value_bytes: usize::MAX,
        ..WriteLimits::default()
    }
}

/// Stores copies for peers, on a node with the role `receive`.
pub fn replica_writer(
    settings: &Settings,
    ingest: &IngestComponents,
    cluster: &ClusterComponents,
    gossip: &Arc<Gossip>,
) -> Option<Arc<dyn ReplicaWriter>> {
    let copies = LocalReplicaWriter {
        local: local_push(ingest, gossip),
        elections: ingest.ha_elections.get().cloned(),
        zone_unreplicated: cluster.zone_unreplicated.clone(),
        say: publish_unreplicated_now(gossip, &cluster.unreplicated, &cluster.zone_unreplicated),
        clock: cluster.runtime.clock.clone(),
        memory: cluster.runtime.memory.clone(),
    };
    settings.roles.has("receive").then(|| Arc::new(copies) as Arc<dyn ReplicaWriter>)
}

/// Stores copies of samples that peers received, and the samples of the HA pairs that this node owns.
struct LocalReplicaWriter {
    local: Arc<dyn WriteBackend>,
    elections: Option<Arc<HaElections>>,
    zone_unreplicated: Arc<Mutex<UnreplicatedTracker>>,
    say: Arc<dyn Fn() + Send + Sync>,
    clock: Arc<dyn Clock>,
    memory: Arc<RequestMemory>,
}

/// Memory of a decoded batch, as a multiple of its size between nodes.
const DECODED: u64 = 4;

#[async_trait::async_trait]
impl ReplicaWriter for LocalReplicaWriter {
    async fn write(&self, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, String> {
        self.memory.request().add(DECODED * batch.len() as u64).map_err(|e| e.to_string())?;
        if let Some(((sender, batch), elections)) = Sender::read_header(&batch).zip(self.elections.as_ref()) {
            let batch = Arc::new(replica_messages::read_batch(batch, &replica_limits())?);
            let outcome = elections.push(&sender, batch).await.map_err(|e| e.to_string())?;
            return Ok(replica_messages::write_outcome(&outcome));
        }
        let batch = replica_messages::read_batch(&batch, &replica_limits())?;
        if one_zone && declare_unreplicated(&self.zone_unreplicated, &batch, self.clock.now_ms())? {
            (self.say)();
        }
        let outcome = self.local.push(Arc::new(batch)).await.map_err(|e| e.to_string())?;
        Ok(replica_messages::write_outcome(&outcome))
    }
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

/// Exports the metrics of the receiver.
pub fn export(e: &mut MetricWriter, receiver: &Receiver) {
    let c = receiver.counters();
    for message in WriteProtocol::ALL {
        for outcome in RequestOutcome::ALL {
            let labels = [("proto", message.as_str()), ("outcome", outcome.as_str())];
            let n = c.requests(message, outcome) as f64;
            let help = "Total number of remote write requests by result.";
            e.counter("koios_remote_write_requests_total", help, &labels, n);
        }
    }
    for reason in PushRejectReason::ALL {
        e.counter(
            "koios_remote_write_samples_rejected_total",
            "Total number of received samples that were rejected, by reason.",
            &[("reason", reason.as_str())],
            c.rejected(reason) as f64,
        );
    }
    for (kind, counter) in [("float", &c.floats), ("histogram", &c.histograms)] {
        e.counter(
            "koios_remote_write_samples_total",
            "Total number of received samples, rejected ones included.",
            &[("type", kind)],
            counter.load(Relaxed) as f64,
        );
    }
    for (name, help, counter) in [
        (
            "koios_remote_write_unsupported_total",
            "Total number of remote write requests with an unsupported content type or encoding.",
            &c.unsupported,
        ),
        (
            "koios_remote_write_bytes_total",
            "Total size of the received request bodies, before decompression.",
            &c.bytes,
        ),
        (
            "koios_remote_write_exemplars_total",
            "Total number of received exemplars, rejected ones included.",
            &c.exemplars,
        ),
        (
            "koios_remote_write_exemplars_rejected_total",
            "Total number of received exemplars that were rejected.",
            &c.exemplars_rejected,
        ),
        (
            "koios_remote_write_series_dropped_total",
            "Total number of remote write 1.0 series that were dropped because of invalid labels.",
            &c.dropped_series,
        ),
        (
            "prometheus_api_remote_write_invalid_labels_samples_total",
            "Total number of samples in remote write 1.0 series with invalid labels.",
            &c.dropped_samples,
        ),
    ] {
        e.counter(name, help, &[], counter.load(Relaxed) as f64);
    }
    let bytes = receiver.bytes_in_flight() as f64;
    e.gauge(
        "koios_remote_write_bytes_in_flight",
        "Size of the remote write requests that are being processed.",
        &[],
        bytes,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_of_the_configuration_count() {
        assert_eq!(limits(&ReceiveSection::default()), WriteLimits::default());
        let text = "koios: {receive: {label_limit: 3, label_value_length_limit: 0, body_size_limit: 64MB}}";
        let told = limits(&koios_config::parse(text, "").unwrap().koios.receive);
        let want = WriteLimits { labels: 3, value_bytes: usize::MAX, ..WriteLimits::default() };
        assert_eq!(told, want, "the body is never larger than the fixed bound");
    }

    #[test]
    fn messages_by_name() {
        assert_eq!(messages(&[]), Ok(WriteProtocol::ALL.to_vec()));
        assert_eq!(messages(&["prometheus.WriteRequest".to_owned()]), Ok(vec![WriteProtocol::V1]));
        let why = messages(&["v3".to_owned()]).unwrap_err();
        assert!(why.contains("\"v3\"") && why.contains("io.prometheus.write.v2.Request"), "{why}");
    }
}
