//! What a node in a Kubernetes pod asks the API server about itself: its zone, and whether the pod comes back.
//!
//! Uses the service account of the pod. Each question is one request of at most 5 s.

use std::time::Duration;

use koios_cluster::join::identity::{check_name, replace_file};
use reqwest::{Certificate, Client, StatusCode};
use serde_json::Value;

use crate::identity::hostname;
use crate::settings::Settings;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why the API server gave no object.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    /// Asking again does not help.
    #[error("{0}")]
    Refused(String),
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
    let variable =
        |name: &str| std::env::var(name).map_err(|_| outside_of_pod(&format!("{name} is not set")));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let url = format!("https://{host}:{port}{path}");
    let failed = |e: reqwest::Error| {
        let causes = std::iter::successors(Some(&e as &dyn std::error::Error), |e| (*e).source());
        LookupError::Unavailable(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    };
    let authorities = Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes()).map_err(failed)?;
    let client = Client::builder().tls_certs_only(authorities).no_proxy().timeout(TIMEOUT).build();
    let request = client.map_err(failed)?.get(&url).bearer_auth(account_file("token")?);
    let response = request.send().await.map_err(failed)?;
    match response.status() {
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) => {
            let fix = "Check that the object exists and that the service account may get it";
            Err(LookupError::Refused(format!("{url}: {status}. {fix}")))
        }
        _ => response.error_for_status().map_err(failed)?.json().await.map_err(failed),
    }
}

/// Applies `--zone.kubernetes-node`, unless a zone is set. The zone is saved, so that a restart needs no API server.
///
/// # Errors
/// If the zone is unknown. With a guess, all copies of a sample could be in one zone.
pub async fn apply_zone(settings: &mut Settings) -> Result<(), String> {
    let Some(node) = settings.args.zone_kubernetes_node.as_ref().filter(|_| settings.zone == "default")
    else {
        return Ok(());
    };
    let saved = settings.args.storage_path.join("cluster").join("zone");
    let zone = match get(&format!("/api/v1/nodes/{node}")).await {
        Ok(object) => {
            let label = object["metadata"]["labels"][ZONE_LABEL].as_str();
            let zone = label.filter(|zone| !zone.is_empty()).unwrap_or("default");
            replace_file(&saved, zone).map_err(|e| e.to_string())?;
            zone.to_owned()
        }
        Err(why) => {
            let zone = std::fs::read_to_string(&saved)
                .map_err(|_| format!("--zone.kubernetes-node: {why}. To do without it, set --zone"))?;
            tracing::warn!(err = %why, zone, "cannot read the Kubernetes node; using the zone of the last start");
            zone
        }
    };
    check_name("zone", &zone).map_err(|e| e.to_string())?;
    settings.zone = zone;
    Ok(())
}

/// Asks the StatefulSet of this pod. The name of the pod is `POD_NAME`, or the host name.
///
/// # Errors
/// If the StatefulSet cannot be read.
pub async fn after_stop() -> Result<AfterStop, LookupError> {
    let pod = std::env::var("POD_NAME").unwrap_or_else(|_| hostname());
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
