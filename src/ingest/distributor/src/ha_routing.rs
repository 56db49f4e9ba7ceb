//! Sends the samples of each HA pair to the node that owns the pair, which elects the sender (`ha_tracker`).
//!
//! The owner is the first of the ready receivers by rendezvous hashing that answers. With one node in charge, held samples
//! are stored in their order. Nodes that disagree about the owner still agree about the sender.

use std::sync::Arc;

use async_trait::async_trait;
use koios_cluster::ownership::ranked;
use koios_cluster::{ClusterView, Member, NodeRole};
use koios_config::ReceiveSection;
use koios_remote_api::ha_pairs::{BatchPart, HaLabels, Sender};
use koios_remote_api::replication::CopySource;
use koios_remote_api::{
    PreparedBatch, PreparedPart, PushBatch, PushError, PushOutcome, SeriesCache, WriteBackend,
};
use koios_tenant::{STORED_LABEL, Tenancy};
use tokio::sync::watch;

use crate::ha_tracker::HaElections;
use crate::replica_client::{ReplicaClient, to_peer};
use crate::write_relabel::Relabelling;

/// Returns the labels of the pairs of a tenant, by its mark; `None` if it has not asked for an election.
pub type HaSettings = Box<dyn Fn(Option<&str>) -> Option<HaLabels> + Send + Sync>;

/// The settings of each tenant. The limits of a tenant come before `koios.receive`.
pub fn ha_settings(receive: ReceiveSection, tenancy: Option<Arc<Tenancy>>) -> HaSettings {
    Box::new(move |mark| {
        let limits = tenancy.as_ref().map(|t| (t.limits.get(), mark.unwrap_or(&t.default_tenant)));
        let overrides = || limits.iter().flat_map(|(table, tenant)| table.ha_overrides(tenant));
        let cluster = overrides().find_map(|o| o.cluster_label.as_ref()).unwrap_or(&receive.ha_cluster_label);
        let replica = overrides().find_map(|o| o.replica_label.as_ref()).unwrap_or(&receive.ha_replica_label);
        let is_enabled = overrides().find_map(|o| o.is_enabled).unwrap_or(receive.accept_ha_samples);
        is_enabled.then(|| HaLabels { cluster: cluster.clone(), replica: replica.clone() })
    })
}

/// The backend of the remote write receiver.
pub struct HaRouter {
    /// Stores series of no pair.
    pub backend: Arc<dyn WriteBackend>,
    /// The pairs of this node.
    pub elections: Arc<HaElections>,
    /// Sends batches to other owners.
    pub peers: Arc<dyn ReplicaClient>,
    /// The members of the cluster.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Which series belong to pairs.
    pub settings: HaSettings,
    /// The rules that series pass once their sender is known.
    pub relabelling: Relabelling,
    /// The series that this node has seen.
    pub cache: Arc<SeriesCache>,
}

/// Sends batches as those of a sender.
struct SenderClient<'a>(&'a dyn ReplicaClient, Vec<u8>);

#[async_trait]
impl ReplicaClient for SenderClient<'_> {
    async fn write(&self, node: &Member, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, PushError> {
        self.0.write(node, [&self.1[..], &batch].concat(), one_zone).await
    }

    fn is_ejected(&self, node: &Member) -> bool {
        self.0.is_ejected(node)
    }

    async fn answers(&self, node: &Member) -> bool {
        self.0.answers(node).await
    }
}

#[async_trait]
impl WriteBackend for HaRouter {
    async fn prepare(&self, batch: Arc<PushBatch>) -> Result<PreparedBatch, PushError> {
        let settings =
            batch.series.first().and_then(|first| (self.settings)(first.labels().get(STORED_LABEL)));
        let by_sender = settings.and_then(|ha| ha.split(&batch, &self.cache));
        let mut prepared = PreparedBatch::whole(batch);
        if let Some(parts) = by_sender {
            let part = |(sender, BatchPart { batch, numbers })| PreparedPart {
                sender,
                batch: Arc::new(batch),
                numbers: Some(numbers),
            };
            prepared.parts = parts.into_iter().map(part).collect();
        }
        self.relabelling.apply(prepared).await
    }

    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.backend.push(batch).await
    }

    async fn push_from(&self, sender: &Sender, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let view = self.views.borrow().clone();
        let client = SenderClient(&*self.peers, sender.header());
        let can_own = |node: &Arc<Member>| !client.is_ejected(node);
        let ranked = ranked(&view.ready_members(NodeRole::Receive), sender.pair);
        let Some(owner) = ranked.into_iter().take_while(|m| m.name != view.me).find(can_own) else {
            return self.elections.push(sender, batch).await;
        };
        let all = Vec::from_iter(0..batch.samples.len() as u32);
        let bare = batch.bare_series();
        // The owner may hold the samples for a while, and needs their labels for nodes that do not know them then.
        match to_peer(&client, &owner, &CopySource::with_labels(batch.clone()), &all, &bare, false).await {
            Err(_) if client.is_ejected(&owner) => self.elections.push(sender, batch).await,
            result => result,
        }
    }
}

/// Stores what the elections have chosen, and counts it for the rate of its tenant.
pub struct ElectedWrites {
    /// Stores the samples.
    pub backend: Arc<dyn WriteBackend>,
    /// `None` without tenants.
    pub tenancy: Option<Arc<Tenancy>>,
}

#[async_trait]
impl WriteBackend for ElectedWrites {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let outcome = self.backend.push(batch.clone()).await?;
        if let Some((tenancy, first)) = self.tenancy.as_ref().zip(batch.series.first()) {
            let (scope, now_ns) = (tenancy.scope(first.labels().get(STORED_LABEL)), tenancy.clock.mono_ns());
            if let Some(usage) = tenancy.usage.lock().entry(scope.single().unwrap_or_default(), now_ns) {
                usage.count(&scope, batch.samples.len() as u64, now_ns);
            }
        }
        Ok(outcome)
    }
}
