//! Replicates remote write: sends each series to the nodes that keep a copy of it.
//!
//! Implements the backend of the remote-write receiver with this node's shards and its peers. The pure
//! functions in `koios_cluster::{replica_placement, quorum_write}` decide which nodes keep a series and when
//! a write has a quorum. This module sends the requests and handles responses and timeouts. The quorum is
//! counted per sample, because the response names single samples. The sender gets its response as
//! soon as the result of every sample is known; requests that are still in progress continue. `send_permits`
//! limits their number. `write_plan` divides a batch among the nodes, and `koios_remote_api::replication` encodes the parts.
//!
//! Some samples have only one copy, because there is only one receiver or the other one of two is down. They
//! are acknowledged when this node has stored them, has recorded on disk that there is no other copy, and has
//! published that by gossip. Of nodes that cannot hear each other, only one side acknowledges (`write_side`).

mod write_plan;

use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use koios_cluster::ownership::replica_placement::{quorum, write_ring};
use koios_cluster::{ClusterView, Member};
use koios_heads::PendingCopies;
use koios_ledger::{Scope, SharedLedger};
use koios_model::Clock;
use koios_placement::quorum_write::{ReplicaResult, ReplicaWrite};
use koios_remote_api::replication::{CopySource, PeerNumbers};
use koios_remote_api::{PushBatch, PushError, PushOutcome, PushRejectReason, SeriesCache, WriteBackend};
use koios_tenant::Tenancy;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::write_plan::{ExemplarOnlySeries, OwnerCache, WritePlan, WriteRing};
use crate::declaration::Declaration;
use crate::replica_client::{ReplicaClient, TIMEOUT, push_part, to_peer, unavailable};
use crate::send_permits::SendPermits;
use crate::tenant_series::nodes_of_tenant;

/// Samples of new series that a full node refuses are worth another try while they are younger than this,
/// milliseconds. After that they are dropped, because the sender sends nothing else until then.
const FULL_RETRY_MS: i64 = 60_000;

/// Dependencies of the distributor.
pub struct DistributorSetup {
    /// This node's shards.
    pub local: Arc<dyn WriteBackend>,
    /// The other nodes.
    pub peers: Arc<dyn ReplicaClient>,
    /// The requests that have not ended.
    pub pending: Arc<PendingCopies>,
    /// The series that this node has seen.
    pub cache: Arc<SeriesCache>,
    /// The member list.
    pub views: watch::Receiver<Arc<ClusterView>>,
    /// Gets the times of samples that have too few copies.
    pub ledger: SharedLedger,
    /// Publishes it to the peers at once.
    pub publish_ledger: Arc<dyn Fn() + Send + Sync>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Runtime for the requests.
    pub net: Handle,
}

/// Sends each series of a batch to the nodes that keep a copy, and waits for a quorum.
pub struct Distributor {
    setup: DistributorSetup,
    permits: Arc<SendPermits>,
    numbers: Arc<PeerNumbers>,
    owners: OwnerCache,
    replica_labels: Arc<[String]>,
    tenancy: Option<Arc<Tenancy>>,
    /// Whether samples with one copy are refused.
    needs_two_copies: bool,
}

/// Response of one node.
struct ReplicaResponse {
    node: Arc<Member>,
    /// The samples that were sent, by their ascending numbers in the batch.
    samples: Vec<u32>,
    outcome: Result<PushOutcome, PushError>,
}

impl Distributor {
    /// A distributor that writes to this node and its peers.
    pub fn new(setup: DistributorSetup) -> Self {
        let numbers = Arc::new(PeerNumbers::new(setup.cache.clone()));
        let owners = OwnerCache::new(setup.cache.clone(), setup.clock.clone());
        Self {
            setup,
            permits: Arc::new(SendPermits::new()),
            numbers,
            owners,
            replica_labels: Arc::default(),
            tenancy: None,
            needs_two_copies: false,
        }
    }

    /// Acknowledges a sample only when a quorum of `factor` nodes has it, also in a cluster of fewer nodes. The number of
    /// copies does not depend on it.
    #[must_use]
    pub fn with_replication_factor(self, factor: usize) -> Self {
        Self { needs_two_copies: quorum(factor) > 1, ..self }
    }

    /// Sends series that differ only in these labels to the same nodes, where queries can deduplicate them.
    #[must_use]
    pub fn with_replica_labels(self, names: &[String]) -> Self {
        Self { replica_labels: names.into(), ..self }
    }

    fn check_one_copy(&self, batch: &PushBatch) -> Result<(), PushError> {
        if self.needs_two_copies && !batch.samples.is_empty() {
            let why = "--receive.replication-factor=3 needs two nodes that take samples, and only one does. \
                       /cluster shows which nodes are missing";
            return Err(unavailable(why.to_owned()));
        }
        Ok(())
    }

    /// Keeps these tenants to the nodes that their limits allow.
    #[must_use]
    pub fn with_tenancy(self, tenancy: Option<Arc<Tenancy>>) -> Self {
        Self { tenancy, ..self }
    }

    fn declaration<'a>(&'a self, scopes: &'a [Scope], batch: &PushBatch) -> Declaration<'a> {
        Declaration::new(
            &self.setup.ledger,
            scopes,
            &*self.setup.publish_ledger,
            &[&batch.samples],
            self.setup.clock.now_ms(),
        )
    }

    async fn write_locally(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let declaration = self.declaration(&[Scope::Node, Scope::Zone], &batch);
        declaration.record().await?;
        let outcome = self.setup.local.push(batch.clone()).await?;
        declaration.record().await?;
        self.retry_when_full(&batch, outcome)
    }

    /// Has the sender retry young samples that were refused because of the number of series: there may be
    /// room soon.
    fn retry_when_full(&self, batch: &PushBatch, outcome: PushOutcome) -> Result<PushOutcome, PushError> {
        let young = self.setup.clock.now_ms().saturating_sub(FULL_RETRY_MS);
        let is_young = |number: u32| batch.samples.get(number as usize).is_some_and(|s| s.t > young);
        let waits = |(number, why): &&(u32, PushRejectReason)| {
            *why == PushRejectReason::SeriesLimit && is_young(*number)
        };
        match outcome.rejected.iter().filter(waits).count() {
            0 => Ok(outcome),
            n => Err(unavailable(format!(
                "{} of new series cannot be stored: the maximum number of series is reached \
                 (koios.storage.max_head_series). /cluster says which metric has most of them. Retry later",
                koios_model::format::counted(n, "sample")
            ))),
        }
    }

    /// Starts a request. `bare` are the series with only exemplars that go with it.
    fn send(
        &self,
        me: &str,
        source: &Arc<CopySource>,
        write: ReplicaWrite,
        bare: Vec<u32>,
        one_zone: bool,
    ) -> JoinHandle<ReplicaResponse> {
        let ReplicaWrite { node, series: samples } = write;
        let (is_me, source, permits) = (node.name == me, source.clone(), self.permits.clone());
        let (local, peers) = (self.setup.local.clone(), self.setup.peers.clone());
        let pending = self.setup.pending.begin();
        let write = async move {
            let _pending = pending;
            let outcome = match permits.acquire(&node.name, || source.batch.memory_bytes(), TIMEOUT / 2).await
            {
                Ok(_permit) if is_me => push_part(&*local, &source.batch, &samples, &bare).await,
                Ok(_permit) => to_peer(&*peers, &node, &source, &samples, &bare, one_zone).await,
                Err(why) => Err(unavailable(why.to_string())),
            };
            ReplicaResponse { node, samples, outcome }
        };
        self.setup.net.spawn(tracing::Instrument::in_current_span(write))
    }
}

/// The result of each of the ascending `samples`.
fn results(samples: &[u32], outcome: &PushOutcome) -> Vec<(u32, ReplicaResult<PushRejectReason>)> {
    let mut all = Vec::from_iter(samples.iter().map(|number| (*number, ReplicaResult::Stored)));
    for (number, why) in &outcome.rejected {
        if let Ok(at) = samples.binary_search(number) {
            all[at].1 = ReplicaResult::Refused(*why);
        }
    }
    all
}

impl Distributor {
    /// Stores metric metadata on this node, unless it was sent together with all samples.
    async fn keep_metadata(&self, batch: &PushBatch, went_along: bool) {
        if !batch.metadata.is_empty() && !went_along {
            let metadata = PushBatch { metadata: batch.metadata.clone(), ..PushBatch::default() };
            if let Err(e) = self.setup.local.push(Arc::new(metadata)).await {
                tracing::debug!(err = %e, "pushed metadata not stored");
            }
        }
    }
}

/// Stores the results of rules. Each side of a partition computes its own, so both store them.
pub struct RuleWriter(pub Arc<Distributor>);

#[async_trait]
impl WriteBackend for RuleWriter {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        Ok(self.0.write(batch).await?.0)
    }
}

#[async_trait]
impl WriteBackend for Distributor {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.check_side(None)?;
        let (outcome, left_out) = self.write(batch).await?;
        if let Some(peer) = left_out
            && let Err(why) = self.check_side(Some(&peer))
            && !self.setup.peers.answers(&peer).await
        {
            return Err(why);
        }
        Ok(outcome)
    }
}

impl Distributor {
    /// Fails unless the side of this node confirms writes, also without the peer `silent`.
    fn check_side(&self, silent: Option<&Member>) -> Result<(), PushError> {
        let view = self.setup.views.borrow().clone();
        let is_silent =
            |m: &Member| silent.is_some_and(|s| s.name == m.name) || self.setup.peers.is_ejected(m);
        view.side.other_side(&view, &is_silent).map_or(Ok(()), |other| Err(unavailable(other.to_string())))
    }

    /// Also returns the other node of a pair, if that has no copy.
    async fn write(&self, batch: Arc<PushBatch>) -> Result<(PushOutcome, Option<Arc<Member>>), PushError> {
        let view = self.setup.views.borrow().clone();
        let me = view.me.as_str();
        let usable = |m: &Member| m.is_ready() && (m.name == me || !self.setup.peers.is_ejected(m));
        let ring = write_ring(&view, self.setup.clock.now_ms());
        let ring = nodes_of_tenant(self.tenancy.as_deref(), &batch, ring, &usable);
        let peer = ring.iter().find(|m| m.name != me).cloned();
        let Some(ring) = WriteRing::new(ring, me, usable, self.replica_labels.clone()) else {
            self.check_one_copy(&batch)?;
            return Ok((self.write_locally(batch).await?, None));
        };
        let (pair, one_zone) = (ring.is_pair(), ring.may_be_one_zone());
        let zone = one_zone.then_some(Scope::Zone);
        let declaration = self.declaration(zone.as_slice(), &batch);
        declaration.record().await?;
        let source = Arc::new(CopySource::by_numbers(batch.clone(), self.numbers.clone()));
        let WritePlan { mut quorum, sends, mut bare, mut why } = ring.plan(&source, &self.owners);
        let went_along = sends.iter().any(|s| s.node.name == me && s.series.len() == batch.samples.len());
        let send = |write: ReplicaWrite, bare: &mut ExemplarOnlySeries| {
            let bare = bare.remove(&write.node.name).map(|(_, list)| list).unwrap_or_default();
            self.send(me, &source, write, bare, one_zone)
        };
        let mut open: FuturesUnordered<_> = sends.into_iter().map(|write| send(write, &mut bare)).collect();
        for (node, list) in std::mem::take(&mut bare).into_values() {
            open.push(self.send(me, &source, ReplicaWrite { node, series: Vec::new() }, list, one_zone));
        }
        let (mut copies, mut here, mut exemplars_rejected) = (0, false, 0);
        while pair || quorum.outcome().is_none() {
            let Some(response) = open.next().await else { break };
            let Ok(ReplicaResponse { node, samples, outcome }) = response else { continue };
            let further = match outcome {
                Ok(outcome) => {
                    copies += 1;
                    here |= node.name == me;
                    exemplars_rejected = outcome.exemplars_rejected.max(exemplars_rejected);
                    quorum.record_response(node, results(&samples, &outcome))
                }
                Err(e) => {
                    tracing::debug!(node = node.name, err = %e, "could not write a copy of the samples to a peer");
                    why.get_or_insert_with(|| e.to_string());
                    quorum.record_failure(&node.name)
                }
            };
            open.extend(further.into_iter().map(|write| send(write, &mut bare)));
        }
        let why = || why.unwrap_or_else(|| "a node stopped while it was writing".to_owned());
        let Some(verdict) = quorum.outcome().filter(|v| !v.is_retryable()) else {
            return Err(unavailable(format!("no quorum: {}", why())));
        };
        let left_out = peer.filter(|_| pair && copies < 2 && !batch.samples.is_empty());
        if left_out.is_some() {
            if !here {
                return Err(unavailable(format!(
                    "the samples would have only one copy, on another node: {}",
                    why()
                )));
            }
            self.declaration(&[Scope::Node], &batch).record().await?;
            self.check_one_copy(&batch)?;
        }
        declaration.record().await?;
        self.keep_metadata(&batch, went_along).await;
        let outcome = PushOutcome { rejected: verdict.refused, exemplars_rejected, ..PushOutcome::default() };
        Ok((self.retry_when_full(&batch, outcome)?, left_out))
    }
}

#[cfg(test)]
mod tests;
