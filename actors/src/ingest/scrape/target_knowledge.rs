//! TargetKnowledge: tells peers which targets this node knows, and learns which targets they know.
//!
//! `Discovery` sets the node's own targets and calls `update` every second; the reports to peers read them.
//! The pure functions in `koios_cluster::view::known_targets` decide which peers to request from and what follows.
//! The result is part of every version of the member list. The report is JSON: `{"keys": "…"}` with all
//! target hashes in hexadecimal, or, for a peer that has an earlier set, `{"added": "…", "gone": "…"}`.
//!
//! Bound: `koios_cluster::view::known_targets::TARGETS_MAX` targets. A node with more publishes none and is treated
//! as if it knew every target.

use std::sync::Arc;

use koios_cluster::Gossip;
use koios_cluster::view::known_targets::{TARGETS_MAX, TargetKeys, TargetLearner};
use koios_model::Clock;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::polled_sources::RequestReport;

/// Name of the report that peers request.
pub const REPORT: &str = "known_targets";

/// See the module documentation.
pub struct TargetKnowledge {
    gossip: Arc<Gossip>,
    ask: RequestReport,
    net: Handle,
    clock: Arc<dyn Clock>,
    learner: Mutex<TargetLearner>,
}

impl TargetKnowledge {
    /// No targets are known yet.
    pub fn new(gossip: Arc<Gossip>, ask: RequestReport, net: Handle, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { gossip, ask, net, clock, learner: Mutex::default() })
    }

    /// Sets the targets that this node knows now.
    pub fn set_own(&self, keys: TargetKeys) {
        let digest = (keys.len() <= TARGETS_MAX).then(|| keys.digest());
        if digest.is_none() {
            let (targets, most) = (keys.len(), TARGETS_MAX);
            tracing::warn!(
                targets,
                most,
                "too many targets to publish a list; peers assume that this node knows all their targets"
            );
        }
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
            let kind = json!({ "base": format!("{:016x}", fetch.base.digest()) });
            let answer = (self.ask)(fetch.from.clone(), format!("{REPORT} {kind}"));
            let me = self.clone();
            self.net.spawn(async move {
                let read = answer.await.and_then(|body| read(&body, &fetch.base));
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

    /// The report for a peer.
    pub fn report(&self, ask: &Value) -> Option<Value> {
        let base = u64::from_str_radix(ask["base"].as_str()?, 16).ok()?;
        let learner = self.learner.lock();
        let (own, base) = (learner.own(), learner.own_before(base));
        drop(learner);
        if own.len() > TARGETS_MAX {
            return None;
        }
        Some(match base {
            Some(base) => {
                json!({ "added": own.without(&base).to_text(), "gone": base.without(&own).to_text() })
            }
            None => json!({ "keys": own.to_text() }),
        })
    }
}

/// Parses the report of a peer whose last known set was `base`.
fn read(body: &[u8], base: &TargetKeys) -> Result<TargetKeys, String> {
    let told: Value = serde_json::from_slice(body).map_err(|e| e.to_string())?;
    let list = |field: &str| {
        TargetKeys::parse(told[field].as_str().ok_or(format!("{field} is missing"))?)
            .map_err(|e| e.to_string())
    };
    if told["keys"].is_string() {
        return list("keys");
    }
    let (added, gone) = (list("added")?, list("gone")?);
    Ok(base.without(&gone).iter().chain(added.iter()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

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
