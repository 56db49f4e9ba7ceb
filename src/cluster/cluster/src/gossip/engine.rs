//! The interface of the gossip task to chitchat: how chitchat is started, what it publishes, and how its states are
//! read.
//!
//! Owns the configuration of the crate. Bounds: those of `gossip_keys`.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion,
    spawn_chitchat,
};

use super::GossipOptions;
use super::heartbeats::HeartbeatTracker;
use crate::error::ClusterError;
use crate::gossip::gossip_keys::{NodeRecord, PROCESS, drop_oversized, parse_process, process_pair};
use crate::gossip::transport::{SealedTransport, TransportStats};
use crate::view::cluster_view::Member;

/// By how much the version of an emptied state is raised: more than its owner can have written meanwhile.
const EMPTIED_VERSION_STEP: u64 = 1 << 32;

/// Last known state of a gossip identity, with its version.
pub struct IdentityState {
    pub version: u64,
    pub record: Option<NodeRecord>,
    pub process: u64,
    pub live: bool,
    /// The member while it is alive. Views share it, so that they are built and compared quickly.
    pub alive: OnceLock<Arc<Member>>,
}

/// Reads what has changed since the last call. With `keeps_all`, identities that chitchat does not know are kept.
/// Returns whether `heard` has changed.
pub fn listen(
    c: &Chitchat,
    heard: &mut HashMap<ChitchatId, IdentityState>,
    heartbeats: &mut HeartbeatTracker,
    interval: Duration,
    now_ns: u64,
    keeps_all: bool,
) -> bool {
    let mut has_changed = false;
    for (id, state) in c.node_states() {
        heartbeats.record_counter(id, state.heartbeat().into(), now_ns);
        let version = state.max_version();
        // A restarted engine learns of an identity before it gets its keys. Until then the last record holds.
        if heard.get(id).is_none_or(|h| h.version < version || (h.version > version && !keeps_all)) {
            let process = state.get(PROCESS).and_then(parse_process).unwrap_or(id.generation_id);
            let record = NodeRecord::decode(|k| state.get(k));
            // A peer has emptied it (`empty_replaced`), but its successor may not be alive here yet.
            if record.is_none() && heard.get(id).is_some_and(|h| h.live) && version >= EMPTIED_VERSION_STEP {
                continue;
            }
            heard.insert(
                id.clone(),
                IdentityState { version, record, process, live: false, alive: OnceLock::new() },
            );
            has_changed = true;
        }
    }
    if !keeps_all && heard.len() > c.node_states().len() {
        heard.retain(|id, _| c.node_state(id).is_some());
        heartbeats.retain(|id| c.node_state(id).is_some());
        has_changed = true;
    }
    for (id, h) in heard.iter_mut() {
        let limit = c.failure_detection_timeout(id);
        let live = h.record.is_some() && heartbeats.is_live(id, limit, interval, now_ns);
        has_changed |= std::mem::replace(&mut h.live, live) != live;
    }
    has_changed
}

/// Drops the keys of silent identities whose node lives under a later one.
///
/// A node that has just started takes every identity for a recent one, and sends its keys in each exchange with the peers
/// that have stopped listing it. In a rolling restart that is most of gossip. If the owner is alive after all, it sees the
/// higher version and writes its keys again.
pub fn empty_replaced(c: &mut Chitchat, heard: &HashMap<ChitchatId, IdentityState>) {
    let mut living: HashMap<&str, u64> = HashMap::new();
    for (id, _) in heard.iter().filter(|(_, h)| h.live) {
        let generation = living.entry(&id.node_id).or_default();
        *generation = id.generation_id.max(*generation);
    }
    for (id, _) in heard.iter().filter(|(_, h)| !h.live && h.record.is_some()) {
        if living.get(&*id.node_id).is_some_and(|generation| *generation > id.generation_id)
            && id != c.self_chitchat_id()
            && let Some(state) = c.node_state(id)
            && let Some(version) = state.max_version().checked_add(EMPTIED_VERSION_STEP)
        {
            c.reset_node_state_if_update(id, std::iter::empty(), version, state.last_gc_version());
        }
    }
}

/// The key/value pairs that this node publishes, within the bounds of gossip, and how many values were held back.
pub fn own_pairs(record: &NodeRecord, process: u64) -> (Vec<(&'static str, String)>, u64) {
    let mut pairs = record.encode();
    pairs.push(process_pair(process));
    drop_oversized(pairs)
}

pub async fn spawn(
    o: &GossipOptions,
    id: &ChitchatId,
    grace: Duration,
    record: &NodeRecord,
    stats: &Arc<TransportStats>,
) -> Result<ChitchatHandle, ClusterError> {
    let config = ChitchatConfig {
        chitchat_id: id.clone(),
        cluster_id: o.ring.cluster().to_owned(),
        gossip_interval: o.interval,
        listen_addr: o.listen,
        seed_nodes: o.seeds.iter().map(ToString::to_string).collect(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: o.phi,
            initial_interval: o.interval,
            dead_node_grace_period: grace,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: grace,
        catchup_callback: None,
        // After each change chitchat copies the states that satisfy this, for a channel that nothing here reads.
        extra_liveness_predicate: Some(Box::new(|_| false)),
        protocol_version: ProtocolVersion::V1,
    };
    let pairs = own_pairs(record, o.generation).0.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    let transport = SealedTransport::new(o.ring.clone(), o.clock.clone(), stats.clone())
        .with_packet_drop(o.packet_drop.clone());
    spawn_chitchat(config, pairs, &transport).await.map_err(|e| match e.downcast_ref::<std::io::Error>() {
        Some(io) => ClusterError::Bind { addr: o.listen, detail: io.to_string() },
        None => ClusterError::Gossip(e.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use chitchat::{DeletionStatus, VersionedValue};

    use super::*;

    #[test]
    fn an_identity_that_a_peer_has_emptied_stays_alive_until_it_is_silent() {
        let (address, interval) = (([127, 0, 0, 1], 1).into(), Duration::from_secs(1));
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new("me", 1, address),
            cluster_id: String::new(),
            gossip_interval: interval,
            listen_addr: address,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig::default(),
            marked_for_deletion_grace_period: interval,
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: ProtocolVersion::V1,
        };
        let seeds = tokio::sync::watch::channel(Default::default()).1;
        let mut c = Chitchat::with_chitchat_id_and_seeds(config, seeds, Vec::new());
        let (id, mut heard, mut heartbeats) =
            (ChitchatId::new("a", 1, address), HashMap::new(), HeartbeatTracker::default());
        let pairs = own_pairs(&NodeRecord::new("z", address, address), 1).0.into_iter();
        let versioned = |value| VersionedValue { value, version: 1, status: DeletionStatus::Set };
        c.reset_node_state_if_update(&id, pairs.map(|(key, value)| (key.to_owned(), versioned(value))), 1, 0);
        (1..=3).for_each(|counter| heartbeats.record_counter(&id, counter, 0));
        let mut state_at = |c: &Chitchat, second: u64| {
            listen(c, &mut heard, &mut heartbeats, interval, second * 1_000_000_000, false);
            (heard[&id].live, heard[&id].record.is_some())
        };
        assert_eq!(state_at(&c, 0), (true, true));
        c.reset_node_state_if_update(&id, std::iter::empty(), 1 + EMPTIED_VERSION_STEP, 0);
        assert_eq!(
            [1, 20, 21].map(|second| state_at(&c, second)),
            [(true, true), (false, true), (false, false)]
        );
    }
}
