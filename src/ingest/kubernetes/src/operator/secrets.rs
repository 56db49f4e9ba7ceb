//! The Secrets and ConfigMaps that objects of the operator refer to.
//!
//! Each node requests them itself, one by one. So they are never sent to a peer or written to the disk, and the account
//! needs no permission to list them. The last content stays while requests fail.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine;
use koios_runtime::Tasks;
use parking_lot::Mutex;
use serde_json::Value;

use crate::client::ApiClient;
use crate::scope::escape;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// One key of a Secret or ConfigMap.
pub(super) struct KeyReference<'a> {
    /// `secret` or `configmap`.
    pub kind: &'static str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub key: &'a str,
}

/// The field `data` of an object; `None` before the first response.
#[derive(Default)]
pub(super) struct SecretData(Mutex<Option<Result<Value, String>>>);

impl SecretData {
    pub(super) fn value(&self, reference: &KeyReference<'_>) -> Option<Result<String, String>> {
        let KeyReference { kind, name, key, .. } = *reference;
        let value = self.0.lock().as_ref()?.as_ref().map_err(String::clone).and_then(|data| {
            let text = data[key].as_str().ok_or("it does not exist")?;
            if kind != "secret" {
                return Ok(text.to_owned());
            }
            let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok();
            Ok(bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or("it is not text")?)
        });
        Some(value.map_err(|why| format!("cannot read key {key:?} of {kind} {name:?}: {why}")))
    }
}

pub(super) struct SecretCache {
    client: Arc<ApiClient>,
    tasks: Tasks,
    by_path: HashMap<String, Weak<SecretData>>,
    changed: Arc<AtomicBool>,
}

impl SecretCache {
    pub fn new(client: Arc<ApiClient>, tasks: Tasks) -> Self {
        Self { client, tasks, by_path: HashMap::new(), changed: Arc::default() }
    }

    /// Whether any content has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.by_path.retain(|_, data| data.strong_count() > 0);
        self.changed.swap(false, Ordering::AcqRel)
    }

    /// The object is requested again and again for as long as the result is held.
    pub fn open(&mut self, reference: &KeyReference<'_>) -> Arc<SecretData> {
        let KeyReference { kind, namespace, name, .. } = *reference;
        let path = format!("/api/v1/namespaces/{}/{kind}s/{}", escape(namespace), escape(name));
        self.by_path.get(&path).and_then(Weak::upgrade).unwrap_or_else(|| {
            let data = Arc::default();
            self.by_path.insert(path.clone(), Arc::downgrade(&data));
            let state = (self.client.clone(), path, Arc::downgrade(&data), self.changed.clone());
            self.tasks.supervise("kubernetes-secret", state, |(client, path, data, changed)| {
                refresh(client, path, data, changed)
            });
            data
        })
    }
}

async fn refresh(client: Arc<ApiClient>, path: String, data: Weak<SecretData>, changed: Arc<AtomicBool>) {
    while data.strong_count() > 0 {
        let response = client.get(&path).await;
        let is_refused = response.as_ref().is_err_and(|e| matches!(e.status, Some(403 | 404)));
        let json = response.map_err(|e| e.message).and_then(|body| {
            let json = serde_json::from_slice(&body).ok().filter(|json: &Value| json["metadata"].is_object());
            json.ok_or_else(|| "the response is no Kubernetes object".to_owned())
        });
        let is_final = is_refused || json.is_ok();
        let pause = if json.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        let new = Some(json.map(|json: Value| json["data"].clone()));
        if let Some(data) = data.upgrade() {
            let mut kept = data.0.lock();
            if *kept != new && (is_final || !matches!(*kept, Some(Ok(_)))) {
                *kept = new;
                changed.store(true, Ordering::Release);
            }
        }
        tokio::time::sleep(pause).await;
    }
}
