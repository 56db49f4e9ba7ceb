//! TargetKnowledge: reports to peers which targets this node knows, and learns which targets they know.
//!
//! `Discovery` sets the node's own targets and calls `update` every second; the reports to peers read them.
//! The pure functions in `koios_cluster::view::known_targets` decide which peers to request from and what follows.
//! The result is part of every version of the member list.
//!
//! Bound: `koios_cluster::view::known_targets::TARGETS_MAX` targets. A node with more publishes none and is treated
//! as if it knew every target.

use std::sync::Arc;

use koios_cluster::Gossip;
use koios_cluster::view::known_targets::{TARGETS_MAX, TargetKeys, TargetLearner};
use koios_model::Clock;
use koios_peer_calls::{CallRefusal, PeerCalls, PeerClients};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::peer_messages::{CALL_TIMEOUT, HexKey};

koios_peer_calls::peer_call! {
    /// The hashes of the targets that a node knows.
    KnownTargets = Read("known_targets", TargetsRequest) -> TargetsResponse;
}

#[derive(Serialize, Deserialize)]
struct TargetsRequest {
    /// The digest of the node's set that the caller has.
    base: HexKey,
}

/// Each field is the text of a `TargetKeys`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum TargetsResponse {
    Whole {
        keys: String,
    },
    /// For a caller that has an earlier set.
    Difference {
        added: String,
        gone: String,
    },
}

impl TargetsResponse {
    /// The set of a peer whose last known set was `base`.
    fn apply(&self, base: &TargetKeys) -> Result<TargetKeys, String> {
        let parse = |text: &str| TargetKeys::parse(text).map_err(|e| e.to_string());
        match self {
            Self::Whole { keys } => parse(keys),
            Self::Difference { added, gone } => {
                Ok(base.without(&parse(gone)?).iter().chain(parse(added)?.iter()).collect())
            }
        }
    }
}

/// The targets that this node and its peers know.
pub struct TargetKnowledge {
    gossip: Arc<Gossip>,
    peers: Arc<PeerClients>,
    net: Handle,
    clock: Arc<dyn Clock>,
    learner: Mutex<TargetLearner>,
}

impl TargetKnowledge {
    /// No targets are known yet.
    pub fn new(
        gossip: Arc<Gossip>,
        peers: Arc<PeerClients>,
        net: Handle,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self { gossip, peers, net, clock, learner: Mutex::default() })
    }

    /// Answers the peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let knowledge = self.clone();
        calls.register_blocking::<KnownTargets>(move |request| {
            knowledge.report(request.base.0).ok_or(CallRefusal::NoAnswer)
        });
    }

    /// Sets the targets that this node knows now.
    pub fn set_own(&self, keys: TargetKeys) {
        let digest = (keys.len() <= TARGETS_MAX).then(|| keys.digest());
        let excess = digest.is_none().then(|| format!("{} are more than {TARGETS_MAX}", keys.len()));
        koios_telemetry::log_state!(
            excess,
            "too many targets to publish a list; peers assume that this node knows all their targets"
        );
        self.learner.lock().set_own(keys);
        self.gossip.update_record(|r| r.targets = digest);
    }

    /// Reads the latest member list and requests reports from peers where necessary. Call it once a second.
    pub fn update(self: &Arc<Self>) {
        let view = self.gossip.view();
        let mut learner = self.learner.lock();
        let fetches = learner.update(self.clock.mono_ns(), &view);
        self.gossip.know(learner.known());
        drop(learner);
        for fetch in fetches {
            let me = self.clone();
            self.net.spawn(async move {
                let request = TargetsRequest { base: HexKey(fetch.base.digest()) };
                let response = me.peers.call::<KnownTargets>(&fetch.from, &request, CALL_TIMEOUT).await;
                let read =
                    response.map_err(|e| e.to_string()).and_then(|response| response.apply(&fetch.base));
                let node = &fetch.from.name;
                match read {
                    Ok(keys) => me.learner.lock().record_targets(node, keys),
                    Err(why) => {
                        tracing::debug!(
                            node,
                            err = why,
                            "could not read the list of targets of a peer, will retry"
                        )
                    }
                }
            });
        }
    }

    fn report(&self, base: u64) -> Option<TargetsResponse> {
        let learner = self.learner.lock();
        let own = learner.own();
        let base = learner.own_before(base);
        drop(learner);
        if own.len() > TARGETS_MAX {
            return None;
        }
        Some(match base {
            Some(base) => TargetsResponse::Difference {
                added: own.without(&base).to_text(),
                gone: base.without(&own).to_text(),
            },
            None => TargetsResponse::Whole { keys: own.to_text() },
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(body: &[u8], base: &TargetKeys) -> Result<TargetKeys, String> {
        serde_json::from_slice::<TargetsResponse>(body).map_err(|e| e.to_string())?.apply(base)
    }

    #[test]
    fn whole_sets_and_differences_are_read() {
        let keys = |list: &[u64]| -> TargetKeys { list.iter().copied().collect() };
        let whole = json!({ "keys": keys(&[1, u64::MAX]).to_text() }).to_string();
        assert_eq!(read(whole.as_bytes(), &keys(&[5])), Ok(keys(&[1, u64::MAX])));
        let part = json!({ "added": keys(&[7]).to_text(), "gone": keys(&[5]).to_text() }).to_string();
        assert_eq!(read(part.as_bytes(), &keys(&[5, 6])), Ok(keys(&[6, 7])));
        for bad in ["", "{}", r#"{"keys":"abc"}"#, r#"{"added":""}"#] {
            assert!(read(bad.as_bytes(), &keys(&[])).is_err(), "{bad}");
        }
    }
}
