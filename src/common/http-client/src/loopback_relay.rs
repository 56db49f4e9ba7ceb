//! Requests to a loopback address that means another machine: the one whose file names it.
//!
//! A node of that machine makes the request with its own client. It does so only for servers of its own configuration.
//! Bound: one entry for each such server.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use futures::future::BoxFuture;
use koios_config::is_loopback_address;
use parking_lot::Mutex;
use reqwest::header::{CONTENT_ENCODING, CONTENT_LENGTH, HOST, HeaderMap};
use reqwest::{Method, Request, Response, StatusCode, Url};

use crate::HttpClient;
use crate::body::read_body;
use crate::transport_error::reason;

/// Headers and body of a relayed request or response.
#[derive(Default)]
pub struct RelayedMessage {
    /// Names and values.
    pub headers: Vec<(String, String)>,
    /// Not compressed for transport.
    pub body: Vec<u8>,
}

/// The status and the rest of a response.
pub type RelayedResponse = (u16, RelayedMessage);

/// Passes a POST for a URL to another node. Gives `None` if the URL means this machine.
pub type Forward =
    Box<dyn Fn(String, RelayedMessage) -> BoxFuture<'static, Option<RelayedResponse>> + Send + Sync>;

/// Both ends of the relay on one node.
#[derive(Default)]
pub struct LoopbackRelay {
    /// Set when the node can call its peers.
    pub forward: OnceLock<Forward>,
    /// By the origin of the URL.
    clients: Mutex<HashMap<url::Origin, Weak<HttpClient>>>,
}

/// The response of a relay that cannot reach the server.
pub fn bad_gateway(why: String) -> RelayedResponse {
    (StatusCode::BAD_GATEWAY.as_u16(), RelayedMessage { body: why.into_bytes(), headers: Vec::new() })
}

fn to_pairs(headers: &HeaderMap) -> Vec<(String, String)> {
    let kept = headers.iter().filter(|(name, _)| ![HOST, CONTENT_LENGTH].contains(name));
    kept.filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned()))).collect()
}

fn to_map(pairs: &[(String, String)]) -> HeaderMap {
    pairs.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
}

impl LoopbackRelay {
    /// Lets peers reach the server at `url` through `client`, for as long as that exists.
    pub fn allow(&self, url: &str, client: &Arc<HttpClient>) {
        let mut clients = self.clients.lock();
        clients.retain(|_, client| client.strong_count() > 0);
        if let Some(url) = Url::parse(url).ok().filter(|_| is_loopback_address(url)) {
            clients.insert(url.origin(), Arc::downgrade(client));
        }
    }

    /// Makes the POST of a peer. `None` if its server is not configured here.
    pub async fn answer(
        &self,
        url: &str,
        request: RelayedMessage,
        bytes_max: u64,
    ) -> Option<RelayedResponse> {
        let client = self.clients.lock().get(&Url::parse(url).ok()?.origin())?.upgrade()?;
        let post = async {
            let post = client.request(Method::POST, url).await.map_err(|e| e.to_string())?;
            let post = post.headers(to_map(&request.headers)).body(request.body);
            let response = client.send_here(post, true).await.map_err(|e| reason(&e))?;
            let (status, mut headers) = (response.status().as_u16(), response.headers().clone());
            headers.remove(CONTENT_ENCODING);
            let body = read_body(response, bytes_max).await.map_err(|e| e.to_string())?;
            Ok((status, RelayedMessage { headers: to_pairs(&headers), body }))
        };
        Some(post.await.unwrap_or_else(bad_gateway))
    }

    /// The response from the other machine; `None` if the request is to be made here. With `real_host`, the URL has `server_name`
    /// in its place.
    pub(crate) async fn send(&self, request: &Request, real_host: Option<&str>) -> Option<Response> {
        let url = request.url();
        let host = real_host.unwrap_or(url.authority());
        let url = format!("{}://{host}{}", url.scheme(), &url[url::Position::BeforePath..]);
        let forward = self.forward.get().filter(|_| is_loopback_address(&url))?;
        let body = request.body()?.as_bytes()?.to_vec();
        let (status, message) =
            forward(url, RelayedMessage { headers: to_pairs(request.headers()), body }).await?;
        let mut response = http::Response::new(message.body);
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
        *response.headers_mut() = to_map(&message.headers);
        Some(response.into())
    }
}
