//! Recent handshakes that this node received, with the local address that each caller used.
//!
//! Owns the callers' cluster membership, whether their seeds contain this node, and the address at which they reached
//! it. Holds only callers that proved the cluster's secret. Bounds: `CALLERS_MAX` names, each for `REMEMBERED_NS`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use koios_model::Clock;
use parking_lot::Mutex;

use crate::join::cluster_id::Membership;

/// Maximum number of remembered callers.
pub const CALLERS_MAX: usize = 64;
/// How long a call is remembered, nanoseconds.
const REMEMBERED_NS: u64 = 30_000_000_000;
/// Refusals are reported once in this time for each machine, nanoseconds, and for at most `REFUSED_MAX` machines.
const REFUSED_NS: u64 = 60_000_000_000;
const REFUSED_MAX: usize = 16;

/// A handshake received from another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedCall {
    /// Address of this machine that the caller connected to.
    pub here: IpAddr,
    /// Generation of the caller's process.
    pub generation: u64,
    /// Its cluster membership.
    pub membership: Membership,
    /// Whether its seeds contain this node.
    pub by_seed: bool,
}

/// The recent callers.
pub struct Callers {
    pub(super) clock: Arc<dyn Clock>,
    calls: Mutex<BTreeMap<String, (ReceivedCall, u64)>>,
    /// When a refusal of each machine was reported.
    refused: Mutex<BTreeMap<IpAddr, u64>>,
}

impl Callers {
    /// A list without callers.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, calls: Mutex::default(), refused: Mutex::default() }
    }

    /// Records that a machine was refused. Returns whether that is to be reported.
    pub(super) fn note_refusal(&self, ip: IpAddr) -> bool {
        let (now, mut refused) = (self.clock.mono_ns(), self.refused.lock());
        refused.retain(|_, at| now.saturating_sub(*at) < REFUSED_NS);
        !refused.contains_key(&ip) && refused.len() < REFUSED_MAX && refused.insert(ip, now).is_none()
    }

    /// Records a handshake of `node`. If its seeds contain this node, that is remembered when it calls again for
    /// another reason.
    pub fn note(&self, node: &str, call: ReceivedCall) {
        let now = self.clock.mono_ns();
        let mut calls = self.calls.lock();
        calls.retain(|_, (_, at)| now.saturating_sub(*at) < REMEMBERED_NS);
        let before = calls.get(node).is_some_and(|(c, _)| c.by_seed && c.generation == call.generation);
        if calls.len() < CALLERS_MAX || calls.contains_key(node) {
            let by_seed = call.by_seed || before;
            calls.insert(node.to_owned(), (ReceivedCall { by_seed, ..call }, now));
        }
    }

    /// The remembered callers by name.
    pub fn lately(&self) -> BTreeMap<String, ReceivedCall> {
        let now = self.clock.mono_ns();
        let calls = self.calls.lock();
        let fresh = calls.iter().filter(|(_, (_, at))| now.saturating_sub(*at) < REMEMBERED_NS);
        fresh.map(|(node, (call, _))| (node.clone(), call.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::ManualClock;

    #[test]
    fn callers_are_remembered_for_a_while() {
        let clock = ManualClock::at(0);
        let callers = Callers::new(clock.clone());
        let call = |by_seed| ReceivedCall {
            here: [10, 0, 0, 1].into(),
            generation: 1,
            membership: Membership::Waiting,
            by_seed,
        };
        callers.note("a", call(true));
        callers.note("a", call(false));
        assert!(callers.lately()["a"].by_seed);
        (0..2 * CALLERS_MAX).for_each(|i| callers.note(&format!("n{i}"), call(false)));
        assert_eq!(callers.lately().len(), CALLERS_MAX);
        clock.advance_ms(REMEMBERED_NS / 1_000_000);
        assert!(callers.lately().is_empty());
    }
}
