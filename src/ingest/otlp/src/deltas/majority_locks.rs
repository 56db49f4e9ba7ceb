//! Locks the series of one request at the nodes that hold their totals, so that one request at a time adds to a series.
//!
//! A lock that is not renewed runs out, and its holder then forgets the totals: the request may have stored newer ones.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_cluster::ownership::state_ring::StateRing;
use koios_peer_calls::CallError;

use super::DeltaTotals;
use super::totals::{LOCK_NS, Total, Unlock};
use crate::response::OtlpError;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for series that are locked: enough for a lock to run out, and less than senders wait.
const WAIT_NS: u64 = LOCK_NS * 3 / 2;
/// Most keys in one call. Their totals stay below the size of a response.
const CALL_KEYS_MAX: usize = 10_000;
/// Most bytes of totals in one call, by `Total::bytes`. Their JSON stays below the size of a message.
const CALL_BYTES_MAX: usize = 4 << 20;

koios_peer_calls::peer_call! {
    /// `TotalTable::lock`, with the mark of a tenant, a token and keys.
    pub(super) LockTotals = Read("otlp_lock", (String, u64, Vec<u64>)) -> Option<Vec<Option<Total>>>;
    /// `TotalTable::unlock`.
    pub(super) UnlockTotals = Read("otlp_unlock", Unlock) -> ();
}

/// What the holders say of one series.
#[derive(Clone, Default)]
pub(super) struct CachedTotals {
    /// The newest total.
    pub newest: Option<Total>,
    /// Number of holders that have it.
    pub agreeing: usize,
    /// Number of holders that have locked the series.
    pub locked: usize,
    /// Whether one has locked it for another request.
    is_busy: bool,
}

impl CachedTotals {
    fn add(&mut self, total: Option<Total>) {
        self.locked += 1;
        let Some(total) = total else { return };
        match &self.newest {
            Some(newest) if newest.t_ns >= total.t_ns => {
                self.agreeing += usize::from(newest.t_ns == total.t_ns && newest.amount == total.amount);
            }
            _ => (self.newest, self.agreeing) = (Some(total), 1),
        }
    }
}

/// The locks of one request.
pub(super) struct Locks<'a> {
    totals: &'a DeltaTotals,
    me: String,
    tenant: &'a str,
    token: u64,
    keys: &'a [u64],
    /// The nodes that were asked, each with the positions of its keys.
    holders: Vec<(Arc<Member>, Vec<usize>)>,
    pub ring: StateRing,
}

impl<'a> Locks<'a> {
    /// Locks all keys or none.
    pub async fn acquire(
        totals: &'a DeltaTotals,
        tenant: &'a str,
        keys: &'a [u64],
    ) -> Result<(Self, Vec<CachedTotals>), OtlpError> {
        let (deadline_ns, mut pause_max_ms) = (totals.clock.mono_ns() + WAIT_NS, 8);
        loop {
            let locks = Self::with_holders(totals, tenant, keys);
            let (copies, ring) = (locks.lock_all().await, &locks.ring);
            if copies.iter().all(|c| ring.is_majority(c.locked) || (ring.is_quorum(c.locked) && !c.is_busy)) {
                return Ok((locks, copies));
            }
            locks.release(&[]).await;
            if !copies.iter().any(|copies| copies.is_busy) {
                return Err(OtlpError::retry(
                    "no quorum: too few nodes answer to add deltas. /cluster shows which are missing",
                ));
            } else if totals.clock.mono_ns() > deadline_ns {
                return Err(OtlpError::retry(
                    "another request is adding deltas to the same series. Retry later",
                ));
            }
            tokio::time::sleep(Duration::from_millis(1 + locks.token % pause_max_ms)).await;
            pause_max_ms = (2 * pause_max_ms).min(500);
        }
    }

    fn with_holders(totals: &'a DeltaTotals, tenant: &'a str, keys: &'a [u64]) -> Self {
        let view = totals.views.borrow().clone();
        let ring = StateRing::of(&view, totals.clock.now_ms());
        let mut holders = Vec::from_iter(ring.nodes.iter().map(|node| (node.clone(), Vec::new())));
        for (at, key) in keys.iter().enumerate() {
            let own = ring.holders(*key);
            for (node, positions) in &mut holders {
                positions.extend(own.iter().any(|holder| Arc::ptr_eq(holder, node)).then_some(at));
            }
        }
        holders.retain(|(_, positions)| !positions.is_empty());
        Self {
            totals,
            me: view.me.clone(),
            tenant,
            token: RandomState::new().hash_one(0),
            keys,
            holders,
            ring,
        }
    }

    async fn lock_all(&self) -> Vec<CachedTotals> {
        let calls =
            Vec::from_iter(self.holders.iter().map(|(node, positions)| self.lock_at(node, positions)));
        let (answers, mut copies) =
            (self.renewing(join_all(calls)).await, vec![CachedTotals::default(); self.keys.len()]);
        for ((_, positions), answer) in self.holders.iter().zip(answers) {
            match answer {
                Ok(Some(totals)) => {
                    positions.iter().zip(totals).for_each(|(at, total)| copies[*at].add(total))
                }
                Ok(None) => positions.iter().for_each(|at| copies[*at].is_busy = true),
                Err(e) => tracing::debug!(err = %e, "a holder of the totals of deltas does not answer"),
            }
        }
        copies
    }

    async fn lock_at(
        &self,
        node: &Member,
        positions: &[usize],
    ) -> Result<Option<Vec<Option<Total>>>, CallError> {
        let mut totals = Vec::new();
        for part in positions.chunks(CALL_KEYS_MAX) {
            let keys = part.iter().map(|at| self.keys[*at]).collect();
            let Some(more) = self.send_lock(node, keys).await? else { return Ok(None) };
            totals.extend(more);
        }
        Ok(Some(totals))
    }

    async fn send_lock(
        &self,
        node: &Member,
        keys: Vec<u64>,
    ) -> Result<Option<Vec<Option<Total>>>, CallError> {
        let request = (self.tenant.to_owned(), self.token, keys);
        if node.name == self.me {
            return Ok(self.totals.lock(request));
        }
        self.totals.peers.call::<LockTotals>(node, &request, CALL_TIMEOUT).await
    }

    /// Keeps the locks while `work` runs.
    pub async fn renewing<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            let renew = async {
                tokio::time::sleep(RENEW_INTERVAL).await;
                let calls =
                    Vec::from_iter(self.holders.iter().map(|(node, _)| self.send_lock(node, Vec::new())));
                join_all(calls).await
            };
            tokio::select! {
                result = &mut work => return result,
                _ = renew => {}
            }
        }
    }

    /// Ends the locks. `totals` has the total of each key, `None` if it is in doubt. It is empty if nothing was stored.
    pub async fn release(&self, totals: &[Option<Total>]) {
        let calls = Vec::from_iter(
            self.holders.iter().map(|(node, positions)| self.release_at(node, positions, totals)),
        );
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::debug!(err = %error, "a lock on totals of deltas is left to run out");
        }
    }

    async fn release_at(
        &self,
        node: &Member,
        mut positions: &[usize],
        totals: &[Option<Total>],
    ) -> Result<(), CallError> {
        while !positions.is_empty() {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while bytes < CALL_BYTES_MAX
                && let Some(&at) = positions.split_off_first()
            {
                if let Some(total) = totals.get(at) {
                    bytes += total.as_ref().map_or(size_of::<Total>(), Total::bytes);
                    part.push((self.keys[at], total.clone()));
                }
            }
            let unlock = Unlock { token: self.token, totals: part, is_last: positions.is_empty() };
            if node.name == self.me {
                self.totals.unlock(unlock);
                continue;
            }
            self.totals.peers.call::<UnlockTotals>(node, &unlock, CALL_TIMEOUT).await?;
        }
        Ok(())
    }
}
