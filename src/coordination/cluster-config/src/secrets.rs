//! Reloads the cluster secrets. The first one encrypts messages; all of them can decrypt.

use std::path::Path;

use koios_cluster::KeyRing;
use koios_cluster::gossip::key_ring::KeyRotation;
use koios_cluster::view::events::{EventDetails, EventKind, EventLog};

use crate::error::ApplyError;

/// Reads the file into the ring of the node with this name, and records a change as an event.
pub fn reload_secrets(ring: &KeyRing, file: &Path, node: &str, events: &EventLog) -> Result<(), ApplyError> {
    let rotation = ring.reload(file)?;
    if rotation != KeyRotation::default() {
        let KeyRotation { primary, added, removed } = rotation;
        tracing::info!(primary, added, removed, "cluster secrets changed");
        let first =
            if primary { "the secret for sending changed" } else { "the secret for sending is the same" };
        let what = format!("{node} reloaded its cluster secrets: {added} added, {removed} removed, {first}");
        events.push(EventDetails { kind: EventKind::Node, node: node.to_owned(), what, why: String::new() });
    }
    Ok(())
}
