//! The gRPC service for peers.
//!
//! Owns the checks of the caller (token and cluster name) and of the addressee (this node, since its last start), and
//! the queue of pushed batches. Hands calls to `PeerCalls`, queries to `QueryService` and batches to `ReplicaWriter`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::BoxStream;
use koios_cluster::KeyRing;
use koios_model::Clock;
use koios_proto::peer as pb;
use koios_proto::peer::peer_server::{Peer, PeerServer};
use tonic::{Request, Response, Status, Streaming};

use crate::call::CallRefusal;
use crate::peer_auth;
use crate::protocol::{MESSAGE_BYTES_MAX, RESPONSE_BYTES_MAX};
use crate::registry::{Frames, PeerCalls};
use koios_scheduler::request_admission::RequestAdmission;
use koios_scheduler::request_queue::RequestKind;

/// Batches of pushed samples written at the same time; each is at most one message. Others wait.
pub const WRITES_MAX: usize = 64;
/// How long a batch is of use to its sender. Afterwards there must be time to send it to another node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The messages of a response.
pub type Replies<T> = BoxStream<'static, Result<T, Status>>;

/// Serves the parts of queries for authenticated peers. Errors are the status that the peer gets.
#[async_trait]
pub trait QueryService: Send + Sync + 'static {
    /// The series of one fragment.
    async fn select(&self, request: Request<pb::SelectRequest>) -> Result<Replies<pb::SelectReply>, Status>;

    /// The steps of a pushdown.
    async fn evaluate_heads(
        &self,
        request: Request<Streaming<pb::HeadsRequest>>,
    ) -> Result<Replies<pb::HeadsReply>, Status>;

    /// Label names or values of one fragment.
    async fn labels(&self, request: Request<pb::LabelsRequest>) -> Result<pb::LabelsReply, Status>;
}

/// Writes copies of pushed samples for other nodes.
#[async_trait]
pub trait ReplicaWriter: Send + Sync + 'static {
    /// Writes a batch. The formats of batch and result belong to `koios-remote-api`. If all copies may lie in `one_zone`,
    /// that is recorded first.
    ///
    /// # Errors
    /// Why this node cannot write now.
    async fn write(&self, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, CallRefusal>;
}

/// This node since its last start.
#[derive(Clone, Debug)]
pub struct Addressee {
    /// The name of the node.
    pub node: String,
    /// The number of this start.
    pub generation: u64,
}

impl Addressee {
    /// Checks that a request is for this node since its last start.
    ///
    /// # Errors
    /// `Unavailable`, with both names.
    pub fn check(&self, node: &str, generation: u64) -> Result<(), Status> {
        if node == self.node && generation == self.generation {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "request for node {node} (generation {generation}) arrived at {} (generation {}): the node \
                 restarted, or its address was reused",
            self.node, self.generation
        )))
    }
}

/// The gRPC service for peers.
pub struct PeerService {
    /// This node.
    pub addressee: Addressee,
    /// Keys of the cluster.
    pub ring: Arc<KeyRing>,
    /// Clock for the validity of tokens.
    pub clock: Arc<dyn Clock>,
    /// Serves the parts of queries.
    pub queries: Arc<dyn QueryService>,
    /// Answers typed calls.
    pub calls: PeerCalls,
    /// Writes pushed samples; `None` when this node takes none.
    pub replica_writer: Option<Arc<dyn ReplicaWriter>>,
    /// Pushed batches that are written or wait.
    pub writes: Arc<RequestAdmission>,
}

impl PeerService {
    /// The tonic service.
    pub fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    }

    fn authenticate<T>(&self, request: &Request<T>) -> Result<(), Status> {
        peer_auth::verify(&self.ring, self.clock.now_ms(), request.metadata())
    }
}

/// The address from which a request came. Each peer has one connection for queries and one for writes.
pub fn sender<T>(request: &Request<T>) -> SocketAddr {
    request.remote_addr().unwrap_or_else(|| SocketAddr::from(([0; 4], 0)))
}

#[async_trait]
impl Peer for PeerService {
    type SelectStream = Replies<pb::SelectReply>;
    type EvaluateHeadsStream = Replies<pb::HeadsReply>;
    type CallBatchesStream = Replies<pb::CallBatch>;

    async fn select(
        &self,
        request: Request<pb::SelectRequest>,
    ) -> Result<Response<Replies<pb::SelectReply>>, Status> {
        self.authenticate(&request)?;
        self.queries.select(request).await.map(Response::new)
    }

    async fn evaluate_heads(
        &self,
        request: Request<Streaming<pb::HeadsRequest>>,
    ) -> Result<Response<Replies<pb::HeadsReply>>, Status> {
        self.authenticate(&request)?;
        self.queries.evaluate_heads(request).await.map(Response::new)
    }

    async fn labels(&self, request: Request<pb::LabelsRequest>) -> Result<Response<pb::LabelsReply>, Status> {
        self.authenticate(&request)?;
        self.queries.labels(request).await.map(Response::new)
    }

    async fn call(&self, request: Request<pb::CallRequest>) -> Result<Response<pb::CallReply>, Status> {
        self.authenticate(&request)?;
        let pb::CallRequest { name, body } = request.into_inner();
        let body = self.calls.answer(&name, body).await.map_err(|refusal| refusal.into_status(&name))?;
        Ok(Response::new(pb::CallReply { body }))
    }

    async fn call_stream(
        &self,
        request: Request<Streaming<pb::CallRequest>>,
    ) -> Result<Response<pb::CallReply>, Status> {
        self.authenticate(&request)?;
        let mut messages = request.into_inner();
        let pb::CallRequest { name, body } = messages.message().await?.unwrap_or_default();
        let response = self.calls.answer_stream(&name, body, Frames(messages)).await;
        Ok(Response::new(pb::CallReply { body: response.map_err(|refusal| refusal.into_status(&name))? }))
    }

    async fn call_batches(
        &self,
        request: Request<Streaming<pb::CallBatch>>,
    ) -> Result<Response<Replies<pb::CallBatch>>, Status> {
        self.authenticate(&request)?;
        Ok(Response::new(crate::call_batches::serve(self.calls.clone(), request.into_inner())))
    }

    async fn write(&self, request: Request<pb::WriteRequest>) -> Result<Response<pb::WriteReply>, Status> {
        self.authenticate(&request)?;
        let (peer, request) = (sender(&request), request.into_inner());
        self.addressee.check(&request.node, request.generation)?;
        let not_now = |why: String| Ok(Response::new(pb::WriteReply { outcome: Vec::new(), not_now: why }));
        let Some(replica_writer) = &self.replica_writer else {
            return not_now("does not accept remote write: its role `receive` is off".to_owned());
        };
        let _permit =
            match self.writes.admit((peer, Default::default()), RequestKind::Small, WRITE_TIMEOUT).await {
                Ok(permit) => permit,
                Err(why) => return not_now(format!("overloaded: {why}")),
            };
        match replica_writer.write(request.batch, request.one_zone).await {
            Ok(outcome) => Ok(Response::new(pb::WriteReply { outcome, not_now: String::new() })),
            Err(refusal) => not_now(refusal.to_string()),
        }
    }
}
