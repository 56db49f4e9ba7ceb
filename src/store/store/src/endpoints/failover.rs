//! Calls to an endpoint that end when it stops responding, and go on at another node.
//!
//! A site names its nodes in its description. One of them is taken only if it describes the same cluster. A load
//! balancer gives another node only to a new connection, and a machine that is lost does not close the old one.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tonic::{Code, Status};

use super::{Endpoint, EndpointMap, EndpointSet};
use crate::storeapi::client::{EndpointClient, EndpointInfo};

/// Time for another node to connect and describe itself.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most nodes that a site names, and that are tried.
pub const SITE_NODES_MAX: usize = 8;
/// Most nodes that a site names as its own.
pub const SITE_MEMBERS_MAX: usize = 256;
/// New connections to the configured address at a time. A balancer may not have noticed yet that a node is lost.
const NEW_CONNECTIONS: usize = 3;

const REPEATS_MAX: usize = 2;

/// A connection that breaks has any of these.
fn is_of_connection(error: &Status) -> bool {
    matches!(error.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal)
}

impl Endpoint {
    /// The new connection that answers first: to another node of the same site, or to the configured address. If that
    /// is in use, it is tried only when its connection `has_failed_check`.
    pub(super) async fn other_route(&self, has_failed_check: bool) -> Option<(EndpointClient, EndpointInfo)> {
        let (site, address, used) = (self.site(), self.client.address(), self.client.node());
        let nodes = site.iter().flat_map(|site| &site.nodes).take(SITE_NODES_MAX).map(String::as_str);
        let connections = if has_failed_check || used != address { NEW_CONNECTIONS } else { 0 };
        let nodes = nodes.filter(|node| ![used, address].contains(node));
        let mut probes = FuturesUnordered::new();
        for client in Vec::from_iter(
            nodes
                .chain(std::iter::repeat_n(address, connections))
                .filter_map(|node| self.client.to_node(node)),
        ) {
            probes.push(async move { (client.info(PROBE_TIMEOUT).await, client) });
        }
        let is_same = |info: &EndpointInfo| {
            site.is_none_or(|site| info.site.as_ref().is_some_and(|other| other.cluster == site.cluster))
        };
        while let Some((info, client)) = probes.next().await {
            if let Some(info) = info.ok().filter(is_same) {
                return Some((client, info));
            }
        }
        None
    }
}

impl EndpointSet {
    /// Makes a call that only reads. If the node that it went to fails, it is made once more at another one.
    ///
    /// # Errors
    /// That of the call, or of a check that the endpoint has failed meanwhile.
    pub async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        endpoint: &Endpoint,
        call: impl Fn(EndpointClient) -> F,
    ) -> Result<T, Status> {
        match self.repeated(|| self.while_responding(&endpoint.client, call(endpoint.client.clone()))).await {
            Err(e) if is_of_connection(&e) => {
                let client = self.replace_client(&endpoint.client).await.ok_or(e)?;
                self.while_responding(&client, call(client.clone())).await
            }
            other => other,
        }
    }

    /// Repeats a call whose connection has ended at once. Thanos and proxies end connections as a routine, and a call that
    /// meets this belongs on the next one (RFC 9113, 6.8).
    pub(super) async fn repeated<T, F: Future<Output = Result<T, Status>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, Status> {
        let begun_ns = self.clock.mono_ns();
        let mut repeats = 0;
        loop {
            let result = call().await;
            let is_early = Duration::from_nanos(self.clock.mono_ns() - begun_ns) < PROBE_TIMEOUT;
            if repeats == REPEATS_MAX || !is_early || !result.as_ref().is_err_and(is_of_connection) {
                return result;
            }
            repeats += 1;
        }
    }

    async fn replace_client(&self, failed: &EndpointClient) -> Option<EndpointClient> {
        let now = self.view().get(failed.address()).filter(|now| now.error.is_none())?.clone();
        if now.client.route() != failed.route() {
            return Some(now.client.clone());
        }
        let (client, _) = now.other_route(false).await?;
        self.view.send_modify(|view| {
            // Another call may have been quicker.
            if let Some(now) = Arc::make_mut(view)
                .get_mut(failed.address())
                .filter(|now| now.client.route() == failed.route())
            {
                Arc::make_mut(now).client = client;
            }
        });
        Some(self.view().get(failed.address())?.client.clone())
    }

    /// Otherwise an endpoint that hangs would take all the time of the queries that were sent to it before its check.
    async fn while_responding<T>(
        &self,
        client: &EndpointClient,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let error = |view: &EndpointMap| {
            let now = view.get(client.address())?;
            now.error.clone().or_else(|| {
                (now.client.route() != client.route()).then(|| format!("{} is away", client.node()))
            })
        };
        let mut views = self.view.subscribe();
        let failed = async { views.wait_for(|v| error(v).is_some()).await.ok().and_then(|v| error(&v)) };
        tokio::select! {
            result = call => result,
            Some(why) = failed => Err(Status::unavailable(why)),
        }
    }
}
