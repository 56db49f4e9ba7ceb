//! Keeps a store equal to the API server: a list in pages, then watches (Kubernetes documentation, "API concepts").
//!
//! A watch that ends or is cut off goes on at the last resource version, which bookmarks keep recent. After status 410
//! and after any error the objects are listed again; until that succeeds the store stays as it is.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use koios_runtime::Backoff;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::client::{ApiClient, RequestError};
use crate::labels::text;
use crate::list_page;
use crate::object::Object;
use crate::roles::reduce;
use crate::scope::{Resource, Scope};
use crate::store::ObjectStore;

const PAGE_OBJECTS: &str = "500";
/// The server is asked to end a watch after this time. A longer silence means that the connection is dead.
const WATCH_SECONDS: &str = "60";
const SILENCE_MAX: Duration = Duration::from_secs(70);
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// Maximum size of an event. etcd stores objects of up to 1.5 MiB by default.
const EVENT_MAX: usize = 16 << 20;
/// Maximum size of the labels of one scope. The 150,000 pods that Kubernetes supports may have 14 KiB each.
const STORE_MAX: usize = 2 << 30;

/// Whether a store follows the API server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchHealth {
    /// The first list is not complete.
    #[default]
    Starting,
    /// It does.
    Current,
    /// Why it does not.
    Failed(String),
}

/// What is known of a scope.
#[derive(Default)]
pub struct CollectionState {
    /// Its objects.
    pub store: ObjectStore,
    /// Of the watch on this node, or on the node that the objects come from.
    pub health: WatchHealth,
}

/// A scope with its objects. Clones share them.
#[derive(Clone)]
pub struct Collection {
    /// Which objects.
    pub scope: Scope,
    /// Never locked together with that of another collection.
    pub state: Arc<Mutex<CollectionState>>,
}

impl Collection {
    /// Why the objects may be outdated.
    pub fn error(&self) -> Option<String> {
        match &self.state.lock().health {
            WatchHealth::Failed(why) => Some(format!("cannot read {}: {why}", self.scope.path)),
            WatchHealth::Starting | WatchHealth::Current => None,
        }
    }

    /// Follows the API server until the future is dropped.
    pub async fn watch(self, client: Arc<ApiClient>) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            match self.list_and_watch(&client, &mut backoff).await {
                Ok(()) | Err(RequestError { status: Some(410), .. }) => {}
                // The custom resource is not installed.
                Err(RequestError { status: Some(404), .. })
                    if Resource::OF_OPERATOR.contains(&self.scope.resource) =>
                {
                    self.take_list(BTreeMap::new())
                }
                Err(error) => {
                    client.metrics.failures.inc();
                    self.state.lock().health = WatchHealth::Failed(error.message);
                }
            }
            backoff.wait().await;
        }
    }

    /// Returns `Ok` after a watch that ends at once without an event. Only a list can tell whether that was the API server.
    async fn list_and_watch(&self, client: &ApiClient, backoff: &mut Backoff) -> Result<(), RequestError> {
        let mut version = String::new();
        loop {
            // Without a version a watch would miss deletions.
            if version.is_empty() {
                // Status 410 is routine for a watch. A list that gets it may never end.
                let not_routine =
                    |e: RequestError| RequestError { status: e.status.filter(|status| *status != 410), ..e };
                version = self.list(client).await.map_err(not_routine)?;
            }
            let (next_watch, before) = (sleep(PAUSE_MIN), version.clone());
            let (ended, was_short) = {
                let mut watch = pin!(self.watch_once(client, &mut version));
                match timeout(PAUSE_MIN, &mut watch).await {
                    Ok(ended) => (ended, true),
                    Err(_) => (watch.await, false),
                }
            };
            if version == before && (was_short || ended.is_err()) {
                return ended;
            }
            backoff.reset();
            ended?;
            next_watch.await;
        }
    }

    /// Returns the resource version of the list.
    async fn list(&self, client: &ApiClient) -> Result<String, RequestError> {
        let (mut objects, mut bytes, mut token) = (BTreeMap::new(), 0, String::new());
        let resource = self.scope.resource;
        loop {
            let body = client.get(&self.scope.with(&[("limit", PAGE_OBJECTS), ("continue", &token)])).await?;
            let page = tokio::task::spawn_blocking(move || list_page::parse(resource, &body)).await;
            let page = page.map_err(|e| e.to_string())??;
            if !page.metadata.is_object() || page.objects.iter().any(|(key, _)| key.is_empty()) {
                return Err("the response is no list of Kubernetes objects".to_owned().into());
            }
            bytes += page.objects.iter().map(|(_, object)| object.bytes()).sum::<usize>();
            check_size(bytes)?;
            objects.extend(page.objects);
            match &*text(&page.metadata["continue"]) {
                "" => {
                    client.metrics.count_events(resource, "add", objects.len());
                    self.take_list(objects);
                    return Ok(text(&page.metadata["resourceVersion"]).into_owned());
                }
                next if next == token => {
                    return Err("the server repeats a page of the list".to_owned().into());
                }
                next => token = next.to_owned(),
            }
        }
    }

    fn take_list(&self, objects: BTreeMap<String, Object>) {
        let mut state = self.state.lock();
        state.store.replace(objects);
        state.health = WatchHealth::Current;
    }

    async fn watch_once(&self, client: &ApiClient, version: &mut String) -> Result<(), RequestError> {
        let path = self.scope.with(&[
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", version),
            ("timeoutSeconds", WATCH_SECONDS),
            ("watch", "true"),
        ]);
        let (mut body, mut line) = (client.open(&path).await?, Vec::new());
        while let Ok(Some(Ok(bytes))) = timeout(SILENCE_MAX, body.next()).await {
            for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > EVENT_MAX {
                    return Err(format!("an event has more than {EVENT_MAX} bytes").into());
                }
                if line.ends_with(b"\n") && !line.trim_ascii().is_empty() {
                    let event = serde_json::from_slice(&std::mem::take(&mut line));
                    self.take_event(client, &event.map_err(|e| format!("invalid event: {e}"))?, version)?;
                }
            }
        }
        // The last event may lack its line end. A part of one comes again with the next watch.
        serde_json::from_slice(&line).map_or(Ok(()), |event| self.take_event(client, &event, version))
    }

    fn take_event(
        &self,
        client: &ApiClient,
        event: &Value,
        version: &mut String,
    ) -> Result<(), RequestError> {
        let json = &event["object"];
        let change = match event["type"].as_str() {
            Some("ADDED") => Some("add"),
            Some("MODIFIED") => Some("update"),
            Some("DELETED") => Some("delete"),
            Some("BOOKMARK") => None,
            Some("ERROR") => return Err(RequestError::of_status(json["code"].as_u64().unwrap_or(500), json)),
            _ => return Err("an event has no known type".to_owned().into()),
        };
        if let Some(change) = change {
            client.metrics.count_events(self.scope.resource, change, 1);
            let (key, object) = reduce(self.scope.resource, json);
            let store = &mut self.state.lock().store;
            store.set(&key, (change != "delete").then_some(object));
            check_size(store.bytes())?;
        }
        *version = text(&json["metadata"]["resourceVersion"]).into_owned();
        Ok(())
    }
}

fn check_size(bytes: usize) -> Result<(), String> {
    if bytes > STORE_MAX {
        Err(format!("the labels take more than {STORE_MAX} bytes. Set `namespaces` or `selectors`"))
    } else {
        Ok(())
    }
}
