//! The leases that this node has granted, and when a write may be acknowledged. Pure; `exchange` carries it out.
//!
//! Invariant: when `blocked_until` gives `None` for the number after a call of `revoke`, no holder uses a lease whose
//! promise was broken at that call. It has confirmed the revocation, or the lease has run out.

use std::collections::BTreeMap;

use koios_cluster::ClusterView;

use super::{NODES_MIN, TERM_NS, are_used};

/// Different promises at a time. A write that creates series checks each of them.
const PROMISES_MAX: usize = 256;
/// A holder that did not confirm a revocation gets no lease for this long, so that it delays writes once. Nanoseconds.
const DISTRUST_NS: u64 = 60_000_000_000;

/// What a lease says about the node that grants it: no series of its head has this label name and value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Promise(pub String, pub String);

/// Name and generation of the process that holds a lease.
pub type Holder = (String, u64);

/// Tells a holder that its leases with lower numbers are void.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// Who has to be told.
    pub holder: Holder,
    /// Unique in this process.
    pub number: u64,
    /// When the broken leases run out, monotonic nanoseconds.
    until_ns: u64,
}

/// The leases of one process. All times are monotonic nanoseconds.
#[derive(Debug)]
pub struct GrantedLeases {
    started_ns: u64,
    number: u64,
    /// The holders of each promise, with the end of their lease.
    promises: BTreeMap<Promise, BTreeMap<Holder, u64>>,
    unconfirmed: Vec<Revocation>,
    distrusted_until: BTreeMap<Holder, u64>,
}

impl GrantedLeases {
    /// The state of a process that starts now.
    pub fn new(started_ns: u64) -> Self {
        let (promises, unconfirmed, distrusted_until) = Default::default();
        Self { started_ns, number: 0, promises, unconfirmed, distrusted_until }
    }

    /// Grants a lease and returns its number. The promise must hold, and every later write must call `revoke`.
    pub fn grant(
        &mut self,
        view: &ClusterView,
        holder: &Holder,
        promise: Promise,
        now_ns: u64,
    ) -> Option<u64> {
        self.expire(now_ns);
        let is_known = view.members.get(&holder.0).is_some_and(|m| m.is_alive() && m.generation == holder.1);
        let has_room = self.promises.len() < PROMISES_MAX || self.promises.contains_key(&promise);
        // Dead nodes do not count here. They do in `blocked_until`, which a process after this one must still apply.
        let is_large = view.living_peers().count() + 1 >= NODES_MIN;
        if !is_known || !has_room || !is_large || self.distrusted_until.contains_key(holder) {
            return None;
        }
        self.promises.entry(promise).or_default().insert(holder.clone(), now_ns + TERM_NS);
        Some(self.number)
    }

    /// Ends the leases whose promise is broken. Returns the revocations to send.
    pub fn revoke(&mut self, now_ns: u64, is_broken: &dyn Fn(&Promise) -> bool) -> Vec<Revocation> {
        self.expire(now_ns);
        let mut ends: BTreeMap<Holder, u64> = BTreeMap::new();
        let broken = self.promises.extract_if(.., |promise, _| is_broken(promise));
        for (holder, until_ns) in broken.flat_map(|(_, holders)| holders) {
            let end = ends.entry(holder).or_default();
            *end = until_ns.max(*end);
        }
        let numbered = |(holder, until_ns)| {
            self.number += 1;
            Revocation { holder, number: self.number, until_ns }
        };
        let revocations = Vec::from_iter(ends.into_iter().map(numbered));
        self.unconfirmed.extend(revocations.iter().cloned());
        revocations
    }

    /// Records that a holder has applied the revocation with this number.
    pub fn confirm(&mut self, number: u64) {
        self.unconfirmed.retain(|revocation| revocation.number != number);
    }

    /// The number of the newest revocation.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Until when a write has to wait for the revocations up to `number`, unless they are confirmed earlier. A new process
    /// also waits until the leases of the one before it have run out.
    pub fn blocked_until(&self, view: &ClusterView, number: u64, now_ns: u64) -> Option<u64> {
        let revoked = self.unconfirmed.iter().filter(|r| r.number <= number).map(|r| r.until_ns);
        revoked
            .chain(are_used(view).then_some(self.started_ns + TERM_NS))
            .max()
            .filter(|until| *until > now_ns)
    }

    fn expire(&mut self, now_ns: u64) {
        self.promises.retain(|_, holders| {
            holders.retain(|_, until_ns| *until_ns > now_ns);
            !holders.is_empty()
        });
        for revocation in self.unconfirmed.extract_if(.., |r| r.until_ns <= now_ns) {
            self.distrusted_until.insert(revocation.holder, revocation.until_ns + DISTRUST_NS);
        }
        self.distrusted_until.retain(|_, until_ns| *until_ns > now_ns);
    }
}
