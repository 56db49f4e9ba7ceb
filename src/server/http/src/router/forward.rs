//! Passes one request to the hash ring.
//!
//! One node is enough if its cluster makes the copies. The next ones get the request when it fails, or when the ring has
//! separate nodes and the replication factor asks for more. A sender keeps its order of nodes, so that their caches know its
//! series. Bounds: `TIMEOUT` for a node, `TOTAL_TIMEOUT` for a request.

use std::cmp::Reverse;
use std::time::Duration;

use futures::TryStreamExt;
use koios_cluster::ownership::replica_placement::quorum;
use koios_http_client::http_client::reason;
use koios_model::Labels;
use prost::Message;
use prost::bytes::Bytes;
use reqwest::Method;
use tonic::{Code, Status};

use super::Router;
use super::message::{RoutedReply, RoutedWrite};
use crate::router_writes::PATH;

/// A node waits up to eight seconds for its peers.
const TIMEOUT: Duration = Duration::from_secs(12);
/// A sender waits 30 s.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(28);
/// When so many nodes have answered that they cannot store now, asking more only adds load.
const REFUSALS_MAX: usize = 2;
const REPLY_BYTES_MAX: usize = 1 << 20;
const NOT_KOIOS: &str = "it does not take the requests of this router. Run this version of Koios there";

/// A request as each node gets it.
pub(super) struct Outgoing {
    /// The message with the frame of gRPC.
    frame: Bytes,
    headers: Vec<(String, Vec<u8>)>,
}

impl Outgoing {
    pub fn new(write: RoutedWrite, headers: Vec<(String, Vec<u8>)>) -> Self {
        let mut frame = Vec::with_capacity(5 + write.encoded_len());
        frame.push(0);
        frame.extend((write.encoded_len() as u32).to_be_bytes());
        write.encode(&mut frame).expect("BUG: a vector cannot grow");
        Self { frame: frame.into(), headers }
    }
}

impl Router {
    /// Returns the response for the sender.
    pub(super) async fn forward(&self, request: &Outgoing, tenant: &str, sender: &str) -> RoutedReply {
        let rings = self.rings.lock().clone();
        let now_ns = self.clock.mono_ns();
        let mut order = Vec::from_iter(rings.of_tenant(tenant).iter().map(|node| {
            let is_failing = self.failing_until_ns.lock().get(node).is_some_and(|until| now_ns < *until);
            let weight =
                Labels::from_pairs([("node", &**node), ("sender", sender), ("tenant", tenant)]).hash64();
            (is_failing, Reverse(weight), &**node)
        }));
        order.sort_unstable();
        order.dedup();
        let sending =
            self.send_in_order(request, order.into_iter().map(|(is_failing, _, node)| (node, is_failing)));
        let late = |_| RoutedReply::refusal(503, "the nodes of the hash ring do not answer in time");
        tokio::time::timeout(TOTAL_TIMEOUT, sending).await.unwrap_or_else(late)
    }

    async fn send_in_order(
        &self,
        request: &Outgoing,
        nodes: impl Iterator<Item = (&str, bool)>,
    ) -> RoutedReply {
        let mut failure = RoutedReply::refusal(
            503,
            "the hash ring of this tenant has too few endpoints for --receive.replication-factor",
        );
        let (mut stored, mut copies, mut confirmed, mut refusals) = (None::<RoutedReply>, 0, 0, 0);
        for (node, is_failing) in nodes {
            if confirmed >= quorum(self.factor) && (copies >= self.factor || is_failing)
                || refusals == REFUSALS_MAX
            {
                break;
            }
            match self.send_and_record(request, node).await {
                Err(why) => failure = RoutedReply::refusal(503, &format!("{node} of the hash ring: {why}")),
                Ok(reply) if reply.status >= 500 => (failure, refusals) = (reply, refusals + 1),
                Ok(reply) if reply.copies == 0 || reply.retry_after_s.is_some() => {
                    failure = reply;
                    break;
                }
                // Also with status 400 the valid samples are stored, and need their copies.
                Ok(reply) => {
                    copies += reply.copies as usize;
                    confirmed += quorum(reply.copies as usize);
                    stored = stored.filter(|first| first.status >= reply.status).or(Some(reply));
                }
            }
        }
        stored.filter(|_| confirmed >= quorum(self.factor)).unwrap_or(failure)
    }

    async fn send_and_record(&self, request: &Outgoing, node: &str) -> Result<RoutedReply, String> {
        let begun_ns = self.clock.mono_ns();
        let result = self.send(request, node).await;
        if result.is_err() {
            // The longer a node has made a sender wait, the longer it comes last.
            let now_ns = self.clock.mono_ns();
            self.failing_until_ns
                .lock()
                .insert(node.to_owned(), now_ns + 1_000_000_000 + 5 * (now_ns - begun_ns));
        }
        let is_taken = result.as_ref().is_ok_and(|reply| reply.status < 500);
        self.forwarded.with(&[if is_taken { "success" } else { "error" }]).inc();
        koios_telemetry::log_state!(
            result.as_ref().err(),
            "a node of the hash ring takes no requests",
            endpoint = node
        );
        result
    }

    async fn send(&self, request: &Outgoing, node: &str) -> Result<RoutedReply, String> {
        let url = format!("{}://{node}{PATH}", if self.flags.tls.is_some() { "https" } else { "http" });
        let call = self.client.request(Method::POST, &url).await.map_err(|e| e.to_string())?;
        let call = request.headers.iter().fold(call, |call, (name, value)| call.header(name, &**value));
        let call = call.header("content-type", "application/grpc").header("te", "trailers");
        let call = call.timeout(TIMEOUT).body(request.frame.clone());
        let response = self.client.send_repeatable(call).await.map_err(|e| reason(&e))?;
        if let Some(status) = Status::from_header_map(response.headers()) {
            return match status.code() {
                Code::InvalidArgument => Ok(RoutedReply::refusal(400, status.message())),
                Code::Unauthenticated => Ok(RoutedReply::refusal(401, status.message())),
                Code::PermissionDenied => Ok(RoutedReply::refusal(403, status.message())),
                Code::Unimplemented => Err(NOT_KOIOS.to_owned()),
                _ => Err(status.message().to_owned()),
            };
        }
        let (mut pieces, mut frame) = (response.bytes_stream(), Vec::new());
        while frame.len() < REPLY_BYTES_MAX
            && let Some(piece) = pieces.try_next().await.map_err(|e| reason(&e))?
        {
            frame.extend_from_slice(&piece);
        }
        let reply = frame.get(5..).and_then(|message| RoutedReply::decode(message).ok());
        reply.filter(|reply| reply.status != 0).ok_or_else(|| NOT_KOIOS.to_owned())
    }
}
