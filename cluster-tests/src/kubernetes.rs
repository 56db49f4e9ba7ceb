//! Plays the API server of Kubernetes on loopback: get, list in pages and watch, with selectors for equal values.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::http_recorder::{read_request, respond};

/// The bearer token that it demands.
pub const TOKEN: &str = "token-of-the-test";

/// What the server has, and how it behaves.
#[derive(Default)]
pub struct ApiServerState {
    /// By resource, namespace and name.
    objects: BTreeMap<[String; 3], Arc<Value>>,
    /// Resource, type and object. The resource version of an event is its position, from 1.
    events: Vec<(String, &'static str, Arc<Value>)>,
    /// A watch from an earlier version gets status 410.
    oldest_version: usize,
    /// Each change cuts off all watches in the middle of an event.
    pub cuts: usize,
    /// Close all connections without an answer.
    pub is_away: bool,
    /// A proxy answers all requests with this status.
    pub proxy_status: Option<u16>,
    /// The status for paths that contain a text.
    pub refusals: Vec<(&'static str, u16)>,
    /// Number of lists that were begun.
    pub lists: usize,
    /// Number of open watches.
    pub watches: usize,
    /// The version that all events were last sent up to, with a bookmark.
    pub bookmark: usize,
}

impl ApiServerState {
    /// Creates or changes an object. Returns its version.
    pub fn put(&mut self, resource: &str, mut object: Value) -> usize {
        object["metadata"]["resourceVersion"] = (self.events.len() + 1).to_string().into();
        let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default().to_owned();
        let (key, object) = ([resource.to_owned(), field("namespace"), field("name")], Arc::new(object));
        let kind = self.objects.insert(key, object.clone()).map_or("ADDED", |_| "MODIFIED");
        self.events.push((resource.to_owned(), kind, object));
        self.events.len()
    }

    /// Deletes an object.
    pub fn delete(&mut self, resource: &str, namespace: &str, name: &str) {
        let object = self.objects.remove(&[resource, namespace, name].map(str::to_owned));
        let mut object = Arc::unwrap_or_clone(object.expect("the object exists"));
        object["metadata"]["resourceVersion"] = (self.events.len() + 1).to_string().into();
        self.events.push((resource.to_owned(), "DELETED", object.into()));
    }

    /// Forgets all events so far, as etcd does.
    pub fn compact(&mut self) {
        self.oldest_version = self.events.len();
    }

    /// `None` for a watch.
    fn answer(&mut self, request: &ApiRequest) -> Option<(u16, Value)> {
        if let Some(status) = self.proxy_status {
            return Some((status, json!({ "message": "no route" })));
        }
        let refusal = self.refusals.iter().find(|(text, _)| request.url.path().contains(text));
        if let Some(code) = refusal.map(|(_, code)| *code).or((!request.has_token).then_some(401)) {
            return Some((code, json!({ "kind": "Status", "code": code, "message": "refused" })));
        }
        if !request.key[2].is_empty() {
            return Some(
                self.objects
                    .get(&request.key)
                    .map_or((404, json!({ "kind": "Status" })), |o| (200, (**o).clone())),
            );
        }
        if !request.parameter("watch").is_empty() {
            return None;
        }
        let token = serde_json::from_str(&request.parameter("continue")).ok();
        self.lists += usize::from(token.is_none());
        let (version, start): (usize, [String; 3]) = token.unwrap_or((self.events.len(), Default::default()));
        let mut rest = self.objects.range(start..).filter(|(key, object)| request.selects(&key[0], object));
        let limit = request.parameter("limit").parse().unwrap_or(usize::MAX);
        let items: Vec<&Value> = rest.by_ref().take(limit).map(|(_, object)| &**object).collect();
        let next = rest.next().map(|(key, _)| json!([version, key]).to_string());
        Some((
            200,
            json!({ "metadata": { "resourceVersion": version.to_string(), "continue": next }, "items": items }),
        ))
    }

    /// The lines of a watch after `version`, which it advances; an error if they are the last.
    fn lines(&mut self, request: &ApiRequest, version: &mut usize, cuts: usize) -> Result<String, String> {
        let line = |kind: &str, object: &Value| format!("{}\n", json!({ "type": kind, "object": object }));
        if self.is_away || self.cuts != cuts {
            return Err(r#"{"type":"DELETED","object":{"meta"#.to_owned());
        }
        if *version < self.oldest_version {
            return Err(line("ERROR", &json!({ "kind": "Status", "code": 410 })));
        }
        let events =
            self.events[*version..].iter().filter(|(resource, _, object)| request.selects(resource, object));
        let mut lines: String = events.map(|(_, kind, object)| line(kind, object)).collect();
        if std::mem::replace(version, self.events.len()) < *version
            && request.parameter("allowWatchBookmarks") == "true"
        {
            lines += &line("BOOKMARK", &json!({ "metadata": { "resourceVersion": version.to_string() } }));
            self.bookmark = *version;
        }
        Ok(lines)
    }
}

struct ApiRequest {
    url: reqwest::Url,
    /// Resource, namespace and name; the last two may be empty.
    key: [String; 3],
    has_token: bool,
}

impl ApiRequest {
    fn parse(head: &str) -> Option<Self> {
        let url = reqwest::Url::parse(&format!("http://server{}", head.split(' ').nth(1)?)).ok()?;
        let parts: Vec<_> =
            url.path().split('/').skip_while(|part| !part.starts_with("v1")).skip(1).collect();
        let key = match parts[..] {
            [resource] => [resource, "", ""],
            ["namespaces", namespace, resource] => [resource, namespace, ""],
            ["namespaces", namespace, resource, name] => [resource, namespace, name],
            _ => return None,
        };
        Some(Self { key: key.map(str::to_owned), url, has_token: head.contains(&format!("Bearer {TOKEN}")) })
    }

    fn parameter(&self, name: &str) -> String {
        self.url.query_pairs().find(|(n, _)| n == name).unwrap_or_default().1.into_owned()
    }

    fn selects(&self, resource: &str, object: &Value) -> bool {
        let holds = |selector: &str, root: &Value| {
            let equal =
                |(path, value): (&str, &str)| path.split('.').fold(root, |at, field| &at[field]) == value;
            self.parameter(selector).split(',').filter_map(|term| term.split_once('=')).all(equal)
        };
        resource == self.key[0]
            && (self.key[1].is_empty() || object["metadata"]["namespace"] == self.key[1])
            && holds("labelSelector", &object["metadata"]["labels"])
            && holds("fieldSelector", object)
    }
}

/// The server; stopped on drop.
pub struct ApiServer {
    /// Where it listens.
    pub addr: SocketAddr,
    /// Changes take effect at once.
    pub state: Arc<Mutex<ApiServerState>>,
    _task: JoinSet<()>,
}

impl ApiServer {
    /// Starts on a free port, without objects.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (addr, state) = (listener.local_addr().expect("its address"), Arc::default());
        let (mut task, shared) = (JoinSet::new(), Arc::clone(&state));
        task.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Self { addr, state, _task: task }
    }

    /// Creates or changes an object. Returns its version.
    pub fn put(&self, resource: &str, object: Value) -> usize {
        self.state.lock().put(resource, object)
    }

    /// Adds address and token to an entry of `kubernetes_sd_configs`.
    pub fn entry(&self, mut fields: Value) -> Value {
        fields["api_server"] = format!("http://{}", self.addr).into();
        fields["authorization"] = json!({ "credentials": TOKEN });
        fields
    }

    /// Writes a kubeconfig file into `dir`.
    pub fn kubeconfig(&self, dir: &Path) -> PathBuf {
        let text = format!(
            "current-context: a\ncontexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n\
             clusters: [{{name: a, cluster: {{server: 'http://{}'}}}}]\nusers: [{{name: a, user: {{token: {TOKEN}}}}}]\n",
            self.addr
        );
        std::fs::write(dir.join("kubeconfig"), text).expect("a file");
        dir.join("kubeconfig")
    }
}

async fn serve(mut stream: TcpStream, state: Arc<Mutex<ApiServerState>>) -> Option<()> {
    let request =
        ApiRequest::parse(&read_request(&mut stream).await?.head).filter(|_| !state.lock().is_away)?;
    let answer = state.lock().answer(&request);
    if let Some((status, json)) = answer {
        respond(&mut stream, status, &json.to_string()).await;
        return Some(());
    }
    let (mut version, cuts) = (request.parameter("resourceVersion").parse().unwrap_or(0), state.lock().cuts);
    stream
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n")
        .await
        .ok()?;
    state.lock().watches += 1;
    // The client sends nothing more, so this ends when it closes the connection.
    while tokio::time::timeout(Duration::from_millis(50), stream.peek(&mut [0])).await.is_err() {
        let lines = state.lock().lines(&request, &mut version, cuts);
        let (Ok(text) | Err(text)) = &lines;
        if stream.write_all(text.as_bytes()).await.is_err() || lines.is_err() {
            break;
        }
    }
    state.lock().watches -= 1;
    Some(())
}
