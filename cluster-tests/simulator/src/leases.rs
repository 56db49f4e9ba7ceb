//! Leases in the simulation: the real state of both sides, with requests and revocations on the simulated network.

use koios_cluster::Member;
use koios_model::{BlockId, METRIC_NAME, Matcher, ReplicaSlot};
use koios_query::FragmentRequest;
use koios_query::leases::{Lease, LeaseTime, Promise, are_used, can_be_leased};

use super::node::{Bug, Process, ns};
use super::types::{Effect, Ms, Msg, Timer};

impl Process {
    fn label(&self, series: u16) -> Matcher {
        Matcher::equal(METRIC_NAME, self.common.labels[&series].metric_name())
    }

    fn promise(&self, series: u16) -> Promise {
        Promise(METRIC_NAME.to_owned(), self.label(series).value)
    }

    fn has_series(&self, series: u16) -> bool {
        self.head.range((series, ReplicaSlot(0))..=(series, ReplicaSlot(ReplicaSlot::MAX))).next().is_some()
    }

    pub(super) fn lease_time(&self) -> LeaseTime {
        LeaseTime::now(&*self.clock)
    }

    /// Grants a lease for each of the series that the head lacks. Returns these series with the numbers.
    pub(super) fn grant(
        &mut self,
        to: usize,
        generation: u64,
        scope: &FragmentRequest,
        series: &[u16],
    ) -> Vec<(u16, u64)> {
        let (holder, mut leases) = ((self.common.names[to].clone(), generation), Vec::new());
        for &s in series.iter().filter(|_| to != self.me && can_be_leased(scope)) {
            if !self.has_series(s) {
                let promise = self.promise(s);
                leases
                    .extend(self.granted.grant(&self.view, &holder, promise, ns(self.mono)).map(|n| (s, n)));
            }
        }
        leases
    }

    /// Keeps the leases of a response to a request that was sent after `asked`.
    pub(super) fn hold(&mut self, node: &Member, leases: &[(u16, u64)], moved: &[BlockId], asked: LeaseTime) {
        if moved.iter().all(|id| self.catalogue.contains_samples_of(*id)) {
            for &(series, number) in leases {
                let (label, now) = (self.label(series), self.lease_time());
                self.held.add(node, &label, Lease { number, asked }, now);
            }
        }
    }

    /// Whether a node has promised that it has none of the series.
    pub(super) fn is_excluded(&self, node: &Member, scope: &FragmentRequest, series: &[u16]) -> bool {
        are_used(&self.view)
            && series.iter().all(|s| self.held.excludes(node, scope, &[self.label(*s)], self.lease_time()))
    }

    /// Revokes the leases that the head breaks by now, and has `effect` happen when no peer uses them any more.
    pub(super) fn after_revocations(&mut self, effect: Effect) {
        if self.common.bug == Bug::StaleSummary {
            return self.out.push(effect);
        }
        let is_in_head =
            |name: &str| self.head.keys().any(|key| self.common.labels[&key.0].metric_name() == name);
        let is_broken = |promise: &Promise| is_in_head(&promise.1);
        for revocation in self.granted.revoke(ns(self.mono), &is_broken) {
            let ((name, holder), number) = (revocation.holder, revocation.number);
            self.send(self.index_of(&name), Msg::Revoke { generation: self.generation, holder, number });
        }
        let number = if self.common.bug == Bug::AckBeforeRevocation { 0 } else { self.granted.number() };
        self.revoking.push((number, effect));
        self.release();
    }

    /// Lets those effects happen whose revocations are done.
    pub(super) fn release(&mut self) {
        let mut next_ns = u64::MAX;
        for (number, effect) in std::mem::take(&mut self.revoking) {
            match self.granted.blocked_until(&self.view, number, ns(self.mono)) {
                Some(until_ns) => {
                    next_ns = next_ns.min(until_ns);
                    self.revoking.push((number, effect));
                }
                None => self.out.push(effect),
            }
        }
        if !self.revoking.is_empty() {
            self.out.push(Effect::Timer(next_ns.div_ceil(1_000_000) as Ms - self.mono, Timer::Leases));
        }
    }

    /// Applies a revocation that was meant for the process `holder`.
    pub(super) fn revoked(&mut self, from: usize, generation: u64, holder: u64, number: u64) {
        if holder == self.generation {
            let now = self.lease_time();
            self.held.revoke(&self.common.names[from], generation, number, now);
            self.send(from, Msg::Revoked { generation, number });
        }
    }
}
