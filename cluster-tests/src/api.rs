//! Client for the HTTP API of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::wait::until;

/// A vector result: values as text, by labels as text.
pub type Vector = BTreeMap<String, String>;

/// The HTTP client of all tests. Making one takes long, because it reads the certificates of the system.
pub(crate) fn shared_client() -> reqwest::Client {
    static CLIENT: OnceLock<reqwest::Client> = OnceLock::new();
    CLIENT.get_or_init(|| new_client(Duration::from_secs(20))).clone()
}

fn new_client(timeout: Duration) -> reqwest::Client {
    // Each test has its own async runtime, so connections cannot be shared.
    let client = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0);
    client.timeout(timeout).build().expect("HTTP client")
}

/// Client for one node.
#[derive(Clone)]
pub struct Api {
    base: String,
    client: reqwest::Client,
    no_store: bool,
}

impl Api {
    /// A client for this HTTP address.
    pub fn new(addr: SocketAddr) -> Self {
        Self { base: format!("http://{addr}"), client: shared_client(), no_store: false }
    }

    /// The same client, whose GET requests are evaluated each time: not cached, and not joined with equal ones.
    pub fn uncached(&self) -> Self {
        Self { no_store: true, ..self.clone() }
    }

    /// The same client for requests whose work may take this long.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { client: new_client(timeout), ..self.clone() }
    }

    /// Sends a GET and returns status and body.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn get(&self, path: &str, params: &[(&str, &str)]) -> Result<(u16, String), String> {
        let header = self.no_store.then_some(("Cache-Control", "no-store"));
        self.request("GET", path, params, header.as_slice()).await
    }

    /// Sends a request without a body and returns status and body.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        params: &[(&str, &str)],
        headers: &[(&str, &str)],
    ) -> Result<(u16, String), String> {
        let url = reqwest::Url::parse_with_params(&format!("{}{path}", self.base), params)
            .map_err(|e| e.to_string())?;
        let request = self.client.request(method.parse().expect("a method"), url);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = request.send().await.map_err(|e| e.to_string())?;
        let status = response.status().as_u16();
        Ok((status, response.text().await.map_err(|e| e.to_string())?))
    }

    /// Sends a POST with a form body and returns status and body.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn post_form(&self, path: &str, body: &str) -> Result<(u16, String), String> {
        let request = self
            .client
            .post(format!("{}{path}", self.base))
            .header("Content-Type", "application/x-www-form-urlencoded")
            .body(body.to_owned());
        let response = request.send().await.map_err(|e| e.to_string())?;
        let status = response.status().as_u16();
        Ok((status, response.text().await.map_err(|e| e.to_string())?))
    }

    /// Sends a GET and returns `data` of a successful response without warnings.
    ///
    /// # Errors
    /// Everything else, as text.
    pub async fn data(&self, path: &str, params: &[(&str, &str)]) -> Result<Value, String> {
        let (status, body) = self.get(path, params).await?;
        let json: Value = serde_json::from_str(&body).map_err(|_| format!("{status}: {body}"))?;
        match (json["status"].as_str(), json.get("warnings")) {
            (Some("success"), None) => Ok(json["data"].clone()),
            _ => Err(format!("{status}: {body}")),
        }
    }

    /// Runs an instant query.
    ///
    /// # Errors
    /// As `data`.
    pub async fn query(&self, query: &str, time: f64) -> Result<Value, String> {
        self.data("/api/v1/query", &[("query", query), ("time", &format!("{time:.3}"))]).await
    }

    /// Runs an instant query whose result is a vector.
    ///
    /// # Errors
    /// As `data`, and when a label set occurs twice.
    pub async fn vector(&self, query: &str, time: f64) -> Result<Vector, String> {
        let data = self.query(query, time).await?;
        let mut out = Vector::new();
        for s in data["result"].as_array().ok_or("no result")? {
            let value = s["value"][1].as_str().ok_or("no value")?.to_owned();
            if out.insert(s["metric"].to_string(), value).is_some() {
                return Err(format!("{} comes twice", s["metric"]));
            }
        }
        Ok(out)
    }

    /// Runs an instant query whose result is one number.
    ///
    /// # Errors
    /// As `vector`, and when there is not exactly one element.
    pub async fn number(&self, query: &str, time: f64) -> Result<f64, String> {
        let v = self.vector(query, time).await?;
        match v.values().next() {
            Some(n) if v.len() == 1 => n.parse().map_err(|_| format!("{n} is no number")),
            _ => Err(format!("{query} has {} elements", v.len())),
        }
    }

    /// All values of `/metrics`, by name and labels as written there.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn metrics(&self) -> Result<BTreeMap<String, f64>, String> {
        let (_, text) = self.get("/metrics", &[]).await?;
        let read = |line: &str| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        };
        Ok(text.lines().filter(|l| !l.starts_with('#')).filter_map(read).collect())
    }

    /// One value of `/metrics`.
    ///
    /// # Errors
    /// When the node does not answer or has no metric with this name.
    pub async fn metric(&self, name: &str) -> Result<f64, String> {
        self.metrics().await?.get(name).copied().ok_or_else(|| format!("no {name}"))
    }

    /// Checks `/-/ready`.
    ///
    /// # Errors
    /// When the node is not ready.
    pub async fn ready(&self) -> Result<(), String> {
        match self.get("/-/ready", &[]).await? {
            (200, _) => Ok(()),
            (status, body) => Err(format!("{status}: {body}")),
        }
    }

    /// Node names and their states, as this node sees them.
    ///
    /// # Errors
    /// When the node does not answer.
    pub async fn nodes(&self) -> Result<BTreeMap<String, String>, String> {
        let data = self.data("/api/v1/cluster", &[]).await?;
        let nodes = data["nodes"].as_array().ok_or("no nodes")?;
        Ok(nodes
            .iter()
            .map(|n| {
                (n["name"].as_str().unwrap_or("").to_owned(), n["state"].as_str().unwrap_or("").to_owned())
            })
            .collect())
    }

    /// Checks that no node declares that it holds something alone, or has lost something.
    ///
    /// # Errors
    /// The first node that does.
    pub async fn has_two_copies(&self) -> Result<(), String> {
        let data = self.data("/api/v1/cluster/nodes", &[]).await?;
        let declares = |n: &&Value| {
            ["singleCopyRanges", "lostRanges"].iter().any(|list| n["head"][list] != serde_json::json!([]))
        };
        data["nodes"]
            .as_array()
            .ok_or("no nodes")?
            .iter()
            .find(declares)
            .map_or(Ok(()), |n| Err(n.to_string()))
    }

    /// Waits until the WAL archive has all that the node has acknowledged, and says that no push has followed.
    ///
    /// That takes three rounds of the archiver: the first may have looked for pushes before the last one, the second
    /// finds it, and the third finds none.
    pub async fn until_archived(&self, timeout: Duration) {
        for _ in 0..3 {
            let since = Instant::now();
            until("a round of the WAL archive", timeout, || async {
                let elapsed = since.elapsed().as_secs_f64();
                let lag = self.metric("koios_wal_archive_lag_seconds").await?;
                let is_done = lag < elapsed && self.metric("koios_wal_archived_bytes_total").await? > 0.0;
                is_done.then_some(()).ok_or_else(|| format!("lag {lag} after {elapsed}"))
            })
            .await;
        }
    }

    /// Checks that the node knows exactly `count` nodes and all of them are ready, and that it takes requests.
    /// It lists itself as ready a moment before it does.
    ///
    /// # Errors
    /// The nodes that it knows instead, or why it takes no requests.
    pub async fn all_ready(&self, count: usize) -> Result<(), String> {
        let nodes = self.nodes().await?;
        if nodes.len() == count && nodes.values().all(|s| s == "ready") {
            self.ready().await
        } else {
            Err(format!("{nodes:?}"))
        }
    }
}

/// Current time, seconds since the epoch.
pub fn now() -> f64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0.0, |d| d.as_secs_f64())
}
