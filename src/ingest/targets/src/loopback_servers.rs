//! Carries the requests of `LoopbackRelay` to a node of the machine whose file names their server.

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Gossip;
use koios_http_client::loopback_relay::{LoopbackRelay, RelayedMessage, RelayedResponse, bad_gateway};
use koios_peer_calls::protocol::MESSAGE_BYTES_MAX;
use koios_peer_calls::{CallError, CallRefusal, PeerCalls, PeerClients, WithData};
use koios_placement::loopback_claims::file_holder;

/// The timeout of the configuration ends a request earlier.
const TIMEOUT: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: u64 = 250 << 20;
const PAYLOAD_TOO_LARGE: u16 = 413;

type Headers = Vec<(String, String)>;

koios_peer_calls::peer_call! {
    /// A POST to a server on the machine of the called node. It has a URL, and its response a status.
    RelayPost = Query("loopback_post", WithData<(String, Headers)>) -> WithData<(u16, Headers)>;
}

/// Connects `relay` to the peers.
pub fn connect(relay: &Arc<LoopbackRelay>, calls: &PeerCalls, gossip: Arc<Gossip>, peers: Arc<PeerClients>) {
    let answering = relay.clone();
    calls.register::<RelayPost, _>(move |WithData { header: (url, headers), data: body }| {
        let relay = answering.clone();
        async move {
            let response = relay.answer(&url, RelayedMessage { headers, body }, RESPONSE_BYTES_MAX).await;
            let (status, RelayedMessage { headers, body }) = response.ok_or(CallRefusal::NoAnswer)?;
            Ok(WithData { header: (status, headers), data: body })
        }
    });
    relay.forward.get_or_init(|| {
        Box::new(move |url, request| Box::pin(forward(gossip.clone(), peers.clone(), url, request)))
    });
}

async fn forward(
    gossip: Arc<Gossip>,
    peers: Arc<PeerClients>,
    url: String,
    RelayedMessage { headers, body }: RelayedMessage,
) -> Option<RelayedResponse> {
    let view = gossip.view();
    let node = file_holder(&view)?;
    if body.len() > MESSAGE_BYTES_MAX / 2 {
        return Some((PAYLOAD_TOO_LARGE, RelayedMessage::default()));
    }
    let request = WithData { header: (url, headers), data: body };
    match peers.call::<RelayPost>(node, &request, TIMEOUT).await {
        Ok(WithData { header: (status, headers), data: body }) => {
            Some((status, RelayedMessage { headers, body }))
        }
        Err(CallError::Unknown(_)) => {
            Some(bad_gateway(format!("{} does not relay to that address", node.name)))
        }
        Err(why) => Some(bad_gateway(format!("the address means the machine of {}: {why}", node.name))),
    }
}
