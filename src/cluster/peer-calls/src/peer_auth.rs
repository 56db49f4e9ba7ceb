//! Authentication between peers: two metadata keys in each request.
//!
//! Owns the keys and the check. The secret and its tokens belong to `koios_cluster::KeyRing`.

use koios_cluster::gossip::key_ring::KeyRing;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

/// Metadata key of the token made of the cluster's secret.
pub const TOKEN_HEADER: &str = "x-koios-token";
/// Metadata key of the cluster's name.
pub const CLUSTER_HEADER: &str = "x-koios-cluster";

/// Adds both keys; `now_ms` is milliseconds since the epoch.
pub fn sign(ring: &KeyRing, now_ms: i64, metadata: &mut MetadataMap) {
    let token = ring.rpc_token(now_ms);
    if let (Ok(token), Ok(cluster)) = (token.parse::<MetadataValue<_>>(), ring.cluster().parse()) {
        metadata.insert(TOKEN_HEADER, token);
        metadata.insert(CLUSTER_HEADER, cluster);
    }
}

/// Whether the sender belongs to the cluster of `ring`.
///
/// # Errors
/// `PermissionDenied` for another cluster, `Unauthenticated` for a missing, wrong or outdated token.
pub fn verify(ring: &KeyRing, now_ms: i64, metadata: &MetadataMap) -> Result<(), Status> {
    let text = |key| metadata.get(key).and_then(|v| v.to_str().ok()).unwrap_or("");
    if text(CLUSTER_HEADER) != ring.cluster() {
        return Err(Status::permission_denied(format!("this node belongs to cluster {:?}", ring.cluster())));
    }
    if !ring.verify_rpc_token(text(TOKEN_HEADER), now_ms) {
        return Err(Status::unauthenticated(
            "authentication failed: the nodes have different cluster secrets, or their clocks differ by minutes",
        ));
    }
    Ok(())
}
