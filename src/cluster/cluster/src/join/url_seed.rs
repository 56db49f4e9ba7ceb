//! Seeds that are written as the URL of a node, such as `http://koios-1:9090`. The node is asked for its cluster port.

use std::net::SocketAddr;
use std::time::Duration;

use koios_http_client::HttpClient;
use koios_http_client::body::read_body;
use koios_http_client::http_client::reason;
use koios_model::SystemClock;
use reqwest::{Method, Response, Url};
use serde_json::Value;

use super::DEFAULT_PORT;

const TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

pub(super) fn is_url(seed: &str) -> bool {
    seed.split_once("://")
        .is_some_and(|(scheme, _)| matches!(&*scheme.to_ascii_lowercase(), "http" | "https"))
}

/// `HOST:PORT` for a URL, and any other seed as it is. A node with TLS or a login is taken to have the default port.
pub(super) async fn cluster_address(seed: &str) -> Result<String, String> {
    if !is_url(seed) {
        return Ok(seed.to_owned());
    }
    let url = Url::parse(seed).map_err(|e| e.to_string())?;
    let address = |port: u16| Ok(format!("{}:{port}", url.host_str().unwrap_or_default()));
    let Some(given) = url.port().filter(|port| *port != DEFAULT_PORT && url.scheme() == "http") else {
        return address(DEFAULT_PORT);
    };
    let route = format!("{}/api/v1/cluster", seed.trim_end_matches('/').trim_end_matches("/cluster"));
    let client = HttpClient::new(Default::default(), SystemClock::shared());
    let request = client.request(Method::GET, &route).await.map_err(|e| e.to_string())?;
    match client.send(request.timeout(TIMEOUT)).await {
        Ok(response) if response.status().is_client_error() => address(DEFAULT_PORT),
        Ok(response) => address(own_port(response).await.ok_or("it does not tell its cluster port")?),
        Err(e) if e.is_connect() || e.is_timeout() => Err(reason(&e)),
        // The port speaks no HTTP, so it may be the cluster port itself.
        Err(_) => address(given),
    }
}

async fn own_port(response: Response) -> Option<u16> {
    let reply: Value = serde_json::from_slice(&read_body(response, RESPONSE_BYTES_MAX).await.ok()?).ok()?;
    let node =
        reply["data"]["nodes"].as_array()?.iter().find(|node| node["name"] == reply["data"]["observer"])?;
    node["gossip"].as_str()?.parse().ok().map(|address: SocketAddr| address.port())
}
