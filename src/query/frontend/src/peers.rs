//! What the query frontends of a cluster ask of each other, as JSON.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use koios_cluster::Member;
use koios_peer_calls::{Binary, Body, CallKind, CallRefusal, PeerCall, PeerCalls};
use koios_query::QueryServer;
use koios_scheduler::Deadline;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cache::{CacheKey, codec};
use crate::cost::local::CostRequest;
use crate::frontend::Frontend;
use crate::records::statistics::Statistics;
use crate::steps::Steps;
use crate::version::VersionRequest;

/// How long an operator's request waits for a node.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request to the frontend of another node. `T` is the response to that kind of `PeerRequest`.
struct FrontendCall<T>(PhantomData<T>);

impl<T: Body> PeerCall for FrontendCall<T> {
    const NAME: &'static str = "frontend";
    const KIND: CallKind = CallKind::Query;
    type Request = PeerRequest;
    type Response = T;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Version(VersionRequest),
    Cost(CostRequest),
    /// Answered in the format of `codec`.
    Extent(CacheKey, Steps),
    Running,
    Statistics,
    Stop {
        id: String,
        even_rules: bool,
    },
}

/// What became of a request to stop a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopOutcome {
    /// It is being stopped.
    Stopped,
    /// It belongs to a rule and goes on.
    IsRule,
    /// No node that answered runs it.
    NotFound,
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec(value).map_err(|e| e.to_string())
}

impl Frontend {
    /// Answers the frontends of other nodes, as soon as `server` may read the data of this node.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls, server: Arc<QueryServer>) {
        let frontend = self.clone();
        calls.register::<FrontendCall<Binary>, _>(move |request| {
            let (frontend, server) = (frontend.clone(), server.clone());
            async move {
                server.wait_until_caught_up().await?;
                frontend.answer_peer(request).await.map(Binary).map_err(CallRefusal::Failed)
            }
        });
    }

    async fn answer_peer(&self, request: PeerRequest) -> Result<Vec<u8>, String> {
        let data = &self.querier.coordinator().local_querier;
        match request {
            PeerRequest::Version(VersionRequest { steps, .. }) | PeerRequest::Extent(_, steps)
                if !steps.is_valid() =>
            {
                Err("invalid steps".to_owned())
            }
            PeerRequest::Version(request) => {
                let cached =
                    self.cache.widest(request.key, request.steps).map_or(0, |e| e.overlap(request.steps));
                to_json(&request.answer(&self.querier.coordinator().local_querier, cached)?)
            }
            PeerRequest::Cost(request) => to_json(&request.answer(data).await?),
            PeerRequest::Extent(key, steps) => {
                let extent = self.cache.widest(key, steps).ok_or("it is not cached any more")?;
                self.querier.run_on_pool(move || codec::encode(key, &extent)).await.map_err(|e| e.to_string())
            }
            PeerRequest::Running => to_json(&self.own_queries()),
            PeerRequest::Statistics => to_json(&self.statistics.lock().top()),
            PeerRequest::Stop { id, even_rules } => to_json(&self.running.stop(&id, even_rules)),
        }
    }

    pub(crate) async fn call<T: Body>(
        &self,
        node: &Member,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<T, String> {
        let (coordinator, deadline) =
            (self.querier.coordinator(), Deadline::after(self.clock.clone(), timeout));
        if matches!(request, PeerRequest::Version(_)) {
            let batched = coordinator.streams.call::<FrontendCall<T>>(node, request, timeout).await;
            if let Some(body) = batched.map_err(|e| e.to_string())? {
                return Ok(body);
            }
        }
        coordinator
            .peers
            .call::<FrontendCall<T>>(node, request, deadline.time_left())
            .await
            .map_err(|e| e.to_string())
    }

    /// Passes the answers of all peers to `add` until it returns false. Returns a warning for each that gave none.
    async fn ask_all<T: Body>(&self, request: &PeerRequest, mut add: impl FnMut(T) -> bool) -> Vec<String> {
        let view = self.querier.view();
        let absent = view.peers().filter(|peer| !peer.has_left() && !peer.can_answer());
        let mut warnings = Vec::from_iter(
            absent
                .map(|m| format!("the queries of node {} are not known: it is {}", m.name, m.shown_state())),
        );
        let peers = view.members.values().filter(|m| m.name != view.me && m.can_answer());
        let mut calls: FuturesUnordered<_> = peers.map(|node| self.call(node, request, TIMEOUT)).collect();
        while let Some(answer) = calls.next().await {
            match answer.map(&mut add) {
                Ok(true) => {}
                Ok(false) => break,
                Err(why) => warnings.push(format!("the queries of a node are not known: {why}")),
            }
        }
        warnings
    }

    fn own_queries(&self) -> Vec<Value> {
        self.running.list(&self.querier.view().me, self.clock.mono_ns())
    }

    /// The queries that wait or run on any node, the oldest first, and warnings.
    pub fn running_queries(&self) -> BoxFuture<'_, (Value, Vec<String>)> {
        Box::pin(async move {
            let mut queries = self.own_queries();
            let add = |more: Vec<Value>| {
                queries.extend(more);
                true
            };
            let warnings = self.ask_all(&PeerRequest::Running, add).await;
            let seconds = |query: &Value| query["seconds"].as_f64().unwrap_or(0.0);
            queries.sort_by(|a, b| seconds(b).total_cmp(&seconds(a)));
            (json!({ "queries": queries }), warnings)
        })
    }

    /// Stops a query on the node that coordinates it, which ends its requests to the others. Also returns warnings.
    pub fn stop_query(&self, id: String, even_rules: bool) -> BoxFuture<'_, (StopOutcome, Vec<String>)> {
        Box::pin(async move {
            let mut outcome = self.running.stop(&id, even_rules);
            if outcome != StopOutcome::NotFound {
                return (outcome, Vec::new());
            }
            let add = |answer| {
                outcome = answer;
                outcome == StopOutcome::NotFound
            };
            let warnings = self.ask_all(&PeerRequest::Stop { id, even_rules }, add).await;
            (outcome, warnings)
        })
    }

    /// The `limit` most expensive expressions, panels and rule groups of all nodes, suggested rules, and warnings.
    pub fn query_statistics(&self, limit: usize) -> BoxFuture<'_, (Value, Vec<String>)> {
        Box::pin(async move {
            let mut all = self.statistics.lock().top();
            let add = |more: Statistics| {
                all.merge(more);
                true
            };
            let warnings = self.ask_all(&PeerRequest::Statistics, add).await;
            (all.to_json(limit), warnings)
        })
    }
}
