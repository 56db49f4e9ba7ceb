//! What a node in a Kubernetes pod asks the API server about itself: its zone, and whether the pod comes back.
//!
//! Uses the service account of the pod. Each lookup is one request of at most 5 s.

use std::sync::Arc;
use std::time::Duration;

use koios_config::KubernetesConnection;
use koios_model::SystemClock;
use serde_json::Value;

use crate::client::{ACCOUNT, ApiClient, service_account};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why the API server gave no object.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    /// Asking again does not help.
    #[error("{0}")]
    Refused(String),
    /// The object or the service account does not exist, or the account may not read the object.
    #[error("{url}: {code} {reason}. Check that the object exists and that the service account may get it")]
    Status {
        /// The address of the object.
        url: String,
        /// 401, 403 or 404.
        code: u16,
        /// The name of that status.
        reason: &'static str,
    },
    /// The server may answer later.
    #[error("{0}")]
    Unavailable(String),
}

/// What a StatefulSet does after one of its pods has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterStop {
    /// It creates the pod again.
    Recreated,
    /// It goes on without the pod.
    ScaledDown,
    /// It keeps no other pod that could take over.
    NoOtherPod,
}

fn outside_of_pod(what: &str) -> LookupError {
    LookupError::Refused(format!("{what}. This works only in a Kubernetes pod with a service account"))
}

fn account_file(name: &str) -> Result<String, LookupError> {
    let path = format!("{ACCOUNT}/{name}");
    let text = std::fs::read_to_string(&path).map_err(|e| outside_of_pod(&format!("{path}: {e}")))?;
    Ok(text.trim().to_owned())
}

async fn get(path: &str) -> Result<Value, LookupError> {
    let url = service_account().map_err(|why| outside_of_pod(&why))?.url + path;
    let client = ApiClient::new(KubernetesConnection::default(), Arc::default(), SystemClock::shared());
    let unavailable = |why: String| LookupError::Unavailable(format!("{url}: {why}"));
    let response = tokio::time::timeout(TIMEOUT, client.get(path)).await;
    let error = match response.map_err(|_| unavailable(format!("no answer within {TIMEOUT:?}")))? {
        Ok(body) => return serde_json::from_slice(&body).map_err(|e| unavailable(e.to_string())),
        Err(error) => error,
    };
    let (code, reason) = match error.status {
        Some(401) => (401, "Unauthorized"),
        Some(403) => (403, "Forbidden"),
        Some(404) => (404, "Not Found"),
        _ => return Err(unavailable(error.message)),
    };
    Err(LookupError::Status { url, code, reason })
}

/// The zone label of a Kubernetes node, if it has one.
///
/// # Errors
/// If the node cannot be read.
pub async fn zone_of_node(node: &str) -> Result<Option<String>, LookupError> {
    let object = get(&format!("/api/v1/nodes/{node}")).await?;
    Ok(object["metadata"]["labels"][ZONE_LABEL].as_str().filter(|zone| !zone.is_empty()).map(str::to_owned))
}

/// Asks the StatefulSet of this pod. The name of the pod is `POD_NAME`, or else `host_name`.
///
/// # Errors
/// If the StatefulSet cannot be read.
pub async fn after_stop(host_name: &str) -> Result<AfterStop, LookupError> {
    let pod = std::env::var("POD_NAME").unwrap_or_else(|_| host_name.to_owned());
    let Some((set, Ok(ordinal))) = pod.rsplit_once('-').map(|(set, n)| (set, n.parse::<u64>())) else {
        return Err(LookupError::Refused(format!("{pod} is no pod of a StatefulSet. Set POD_NAME")));
    };
    let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{set}", account_file("namespace")?);
    Ok(AfterStop::of(&get(&path).await?, ordinal))
}

impl AfterStop {
    fn of(set: &Value, ordinal: u64) -> Self {
        let first = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        let replicas = set["spec"]["replicas"].as_u64().unwrap_or(1);
        let is_kept = (first..first.saturating_add(replicas)).contains(&ordinal);
        if replicas == u64::from(is_kept) || set["metadata"]["deletionTimestamp"].is_string() {
            Self::NoOtherPod
        } else if is_kept {
            Self::Recreated
        } else {
            Self::ScaledDown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AfterStop::{self, NoOtherPod, Recreated, ScaledDown};
    use serde_json::json;

    #[test]
    fn the_ordinal_and_the_replicas_say_whether_a_pod_comes_back() {
        for (replicas, ordinal, expected) in [
            (3, 2, Recreated),
            (2, 2, ScaledDown),
            (1, 1, ScaledDown),
            (1, 0, NoOtherPod),
            (0, 0, NoOtherPod),
        ] {
            assert_eq!(AfterStop::of(&json!({"spec": {"replicas": replicas}}), ordinal), expected);
        }
        let mut set = json!({"spec": {"replicas": 3, "ordinals": {"start": 1}}});
        assert_eq!([0, 3].map(|ordinal| AfterStop::of(&set, ordinal)), [ScaledDown, Recreated]);
        set["metadata"] = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert_eq!(AfterStop::of(&set, 1), NoOtherPod);
    }
}
