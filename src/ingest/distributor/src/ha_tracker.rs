//! Stores, holds or drops the samples of HA pairs. The rules are in `koios_remote_api::ha_pairs`.
//!
//! Any node may do so for any pair: it asks the holders of the pair before it decides, and tells them what it has stored
//! before it confirms (`holders`). A loop stores the held samples that nobody has covered. Bounds: `PAIRS_MAX` pairs, and
//! `HELD_BYTES_MAX` of held batches; beyond them the sender has to try again, and keeps the samples in its own WAL.

pub mod holders;
mod shard_check;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::{StreamExt, stream};
use koios_cluster::NodeProblems;
use koios_model::Clock;
use koios_peer_calls::{CallRefusal, PeerCalls, WithData};
use koios_remote_api::ha_pairs::Sender;
use koios_remote_api::ha_pairs::election::{Decision, Election, SampleKey};
use koios_remote_api::ha_pairs::held::HeldSamples;
use koios_remote_api::{PushBatch, PushError, PushOutcome, SampleAccount, WriteBackend};
use koios_runtime::{Tasks, next_tick};
use koios_telemetry::{MetricWriter, Registry};
use parking_lot::Mutex;

use self::holders::{MergePair, PairHolders, PairMessage};
use self::shard_check::ShardCheck;
use crate::replica_client::{push_part, unavailable};

const PAIRS_MAX: usize = 100_000;
/// For all pairs, and a quarter of it for one. The last batch may exceed it.
const HELD_BYTES_MAX: usize = 256 << 20;
/// With more series, a message could exceed the size that nodes take.
const MESSAGE_SERIES_MAX: usize = 50_000;
/// Pairs that the loop works on at the same time.
const CHECKS_IN_FLIGHT: usize = 16;
/// Most pairs that `/cluster` names.
const SHOWN_PAIRS_MAX: usize = 3;

struct Pair {
    key: u64,
    election: Mutex<Election>,
    /// Locked while held samples are stored, so that later ones do not overtake them.
    held: tokio::sync::Mutex<HeldSamples>,
    shards: Mutex<ShardCheck>,
}

/// The HA pairs that this node knows.
pub struct HaElections {
    backend: Arc<dyn WriteBackend>,
    holders: Arc<dyn PairHolders>,
    /// Has the samples that their sender was told are stored. Covered ones are repeats.
    account: SampleAccount,
    clock: Arc<dyn Clock>,
    timeout_ms: i64,
    pairs: Mutex<HashMap<u64, Arc<Pair>>>,
    held_bytes: AtomicUsize,
    held_samples: AtomicUsize,
    /// Samples that came from a sender that was not elected.
    standby_samples: AtomicU64,
    /// How often another sender was elected.
    failovers: AtomicU64,
}

impl HaElections {
    /// Stores in `backend`. `timeout_ms` is the failover timeout.
    pub fn new(
        backend: Arc<dyn WriteBackend>,
        holders: Arc<dyn PairHolders>,
        account: SampleAccount,
        clock: Arc<dyn Clock>,
        timeout_ms: i64,
    ) -> Self {
        let (pairs, held_bytes, held_samples, standby_samples, failovers) = Default::default();
        Self {
            backend,
            holders,
            account,
            clock,
            timeout_ms,
            pairs,
            held_bytes,
            held_samples,
            standby_samples,
            failovers,
        }
    }

    /// Starts the loop, answers other nodes, and registers the metrics.
    pub fn start(
        self,
        tasks: &Tasks,
        calls: &PeerCalls,
        problems: Arc<NodeProblems>,
        registry: &Registry,
    ) -> Arc<Self> {
        let elections = Arc::new(self);
        tasks.supervise("ha-tracker", (elections.clone(), problems), |(elections, problems)| async move {
            loop {
                next_tick(Duration::from_millis((elections.timeout_ms / 10).clamp(250, 3000) as u64)).await;
                elections.check(&problems).await;
            }
        });
        let (exported, own) = (elections.clone(), elections.clone());
        calls.register_blocking::<MergePair>(move |message| own.merge(message).map_err(CallRefusal::failed));
        registry.collector(move |e| exported.export(e));
        elections
    }

    fn export(&self, e: &mut MetricWriter) {
        let help = "Number of HA pairs whose sender this node elects.";
        let (pairs, now_ms) = (Vec::from_iter(self.pairs.lock().values().cloned()), self.now_ms());
        let own = pairs.iter().filter(|pair| pair.shards.lock().has_requests(now_ms)).count();
        e.gauge("koios_ha_pairs", help, &[], own as f64);
        let help = "Number of samples of HA pairs that wait whether another sender covers them.";
        e.gauge("koios_ha_held_samples", help, &[], self.held_samples.load(Relaxed) as f64);
        let help = "Total number of times that another sender of an HA pair was elected.";
        e.counter("koios_ha_failovers_total", help, &[], self.failovers.load(Relaxed) as f64);
        let help = "Total number of samples from senders of HA pairs that were not elected.";
        e.counter("koios_ha_standby_samples_total", help, &[], self.standby_samples.load(Relaxed) as f64);
    }

    fn now_ms(&self) -> i64 {
        (self.clock.mono_ns() / 1_000_000) as i64
    }

    fn pair(&self, key: u64) -> Result<Arc<Pair>, PushError> {
        let mut pairs = self.pairs.lock();
        if pairs.len() >= PAIRS_MAX && !pairs.contains_key(&key) {
            return Err(unavailable(format!(
                "more than {PAIRS_MAX} HA pairs on one node. Check ha_cluster_label"
            )));
        }
        let new = || {
            let election = Mutex::new(Election::new(self.timeout_ms, self.now_ms()));
            Arc::new(Pair { key, election, held: Default::default(), shards: Mutex::default() })
        };
        Ok(pairs.entry(key).or_insert_with(new).clone())
    }

    fn merge(&self, message: PairMessage) -> Result<PairMessage, PushError> {
        let (key, ballot) = message.header;
        let reply = self.pair(key)?.election.lock().merge(ballot, &message.data, self.now_ms());
        let (ballot, data) =
            reply.map_err(|why| unavailable(format!("damaged message about an HA pair: {why}")))?;
        Ok(WithData { header: (key, ballot), data })
    }

    /// Tells and asks a quorum about the election, and about the series of these samples.
    async fn exchange(&self, pair: &Pair, keys: &[SampleKey]) -> Result<(), PushError> {
        for keys in keys.chunks(MESSAGE_SERIES_MAX).chain(keys.is_empty().then_some(keys)) {
            let message = || {
                let (ballot, data) = pair.election.lock().message(keys);
                WithData { header: (pair.key, ballot), data }
            };
            for reply in self.holders.exchange(pair.key, &message).await? {
                self.merge(reply)?;
            }
        }
        Ok(())
    }

    /// Stores or holds the batch of a sender, whose series have no replica label.
    ///
    /// # Errors
    /// Those of the backend, and `Unavailable` without a quorum or beyond a bound.
    pub async fn push(&self, sender: &Sender, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let (pair, replica, keys) = (self.pair(sender.pair)?, &*sender.replica, SampleKey::all(&batch));
        self.exchange(&pair, &[]).await?;
        pair.election.lock().record_request(replica, self.now_ms());
        let Decision { store, hold, .. } = self.decide(&pair, replica, &keys).await?;
        let is_elected = pair.election.lock().elected() == replica;
        let mut outcome = PushOutcome::default();
        if is_elected || !store.is_empty() {
            self.fail_over(&pair, replica);
            outcome = self.store(&pair, replica, &batch, &store).await?;
        }
        let (stored, covered) = (store.len() - outcome.rejected.len(), keys.len() - store.len() - hold.len());
        if !hold.is_empty() {
            self.hold(&pair, replica, batch, hold).await?;
        }
        self.account.count((stored + covered) as u64, stored as u64, covered as u64);
        let standby = if is_elected { 0 } else { keys.len() };
        self.standby_samples.fetch_add(standby as u64, Relaxed);
        pair.shards.lock().count_request(standby, self.now_ms());
        Ok(outcome)
    }

    async fn decide(&self, pair: &Pair, replica: &str, keys: &[SampleKey]) -> Result<Decision, PushError> {
        drop(pair.held.lock().await);
        let decision = pair.election.lock().decide(replica, keys, self.now_ms());
        if !decision.is_doubtful {
            return Ok(decision);
        }
        self.exchange(pair, &decision.store).await?;
        Ok(pair.election.lock().decide(replica, keys, self.now_ms()))
    }

    async fn hold(
        &self,
        pair: &Pair,
        replica: &str,
        batch: Arc<PushBatch>,
        keys: Vec<SampleKey>,
    ) -> Result<(), PushError> {
        let mut held = pair.held.lock().await;
        if held.bytes() >= HELD_BYTES_MAX / 4 || self.held_bytes.load(Relaxed) >= HELD_BYTES_MAX {
            let elected = pair.election.lock().elected().to_owned();
            return Err(unavailable(format!(
                "this sender is far ahead of the elected one, {elected:?}. Try again"
            )));
        }
        self.change(&mut held, |held| held.hold(replica, batch, keys, self.now_ms()));
        let is_urgent = {
            let election = pair.election.lock();
            election.is_silent(self.now_ms()) || election.elected() == replica
        };
        if is_urgent {
            self.catch_up(pair, &mut held).await;
        }
        Ok(())
    }

    /// Changes held samples, and keeps the figures of all pairs.
    fn change<T>(&self, held: &mut HeldSamples, change: impl FnOnce(&mut HeldSamples) -> T) -> T {
        let (bytes, count) = (held.bytes(), held.count());
        let result = change(held);
        self.held_bytes.fetch_add(held.bytes().wrapping_sub(bytes), Relaxed);
        self.held_samples.fetch_add(held.count().wrapping_sub(count), Relaxed);
        result
    }

    fn fail_over(&self, pair: &Pair, elected: &str) -> bool {
        let is_new = pair.election.lock().fail_over(elected, self.now_ms());
        if is_new {
            self.failovers.fetch_add(1, Relaxed);
            tracing::info!(elected, "the elected sender of an HA pair is silent; another one is elected");
        }
        is_new
    }

    /// Stores the held samples that are due. After a failure they stay held, and the loop tries again.
    async fn catch_up(&self, pair: &Pair, held: &mut HeldSamples) {
        for replica in held.replicas() {
            if let Err(error) = self.store_due(pair, held, &replica).await {
                tracing::debug!(err = %error, "held samples of an HA pair are not stored yet");
            }
        }
    }

    async fn store_due(&self, pair: &Pair, held: &mut HeldSamples, replica: &str) -> Result<(), PushError> {
        let review = |held: &mut HeldSamples| {
            let before = held.count();
            let due = held.review(replica, &pair.election.lock(), self.now_ms());
            let covered = (before - held.count()) as u64;
            self.account.count(covered, 0, covered);
            due
        };
        let mut due = self.change(held, review);
        while !due.is_empty() {
            // All of them, because more may become due meanwhile.
            self.exchange(pair, &held.keys()).await?;
            due = self.change(held, review);
            if due.is_empty() || !self.fail_over(pair, replica) {
                break;
            }
        }
        for (batch, keys) in due {
            let outcome = self.store(pair, replica, &batch, &keys).await?;
            self.account.count(keys.len() as u64, (keys.len() - outcome.rejected.len()) as u64, 0);
            outcome.count_rejected(&batch, &self.account);
            self.change(held, |held| held.release(&batch, &keys));
        }
        Ok(())
    }

    /// Stores these samples, with the exemplars that have none, and tells the holders.
    async fn store(
        &self,
        pair: &Pair,
        replica: &str,
        batch: &Arc<PushBatch>,
        keys: &[SampleKey],
    ) -> Result<PushOutcome, PushError> {
        let (numbers, bare) = (Vec::from_iter(keys.iter().map(|key| key.number)), batch.bare_series());
        let mut outcome = PushOutcome::default();
        if numbers.len() + bare.len() > 0 {
            outcome = push_part(&*self.backend, batch, &numbers, &bare).await?;
        }
        outcome.rejected.sort_unstable();
        let mut stored = keys.to_vec();
        stored
            .retain(|key| outcome.rejected.binary_search_by_key(&key.number, |(number, _)| *number).is_err());
        let unshared = pair.election.lock().record_stored(replica, &stored, self.now_ms());
        pair.shards.lock().count_unshared(replica, batch, &unshared);
        self.exchange(pair, &stored).await?;
        Ok(outcome)
    }

    async fn check_pair(&self, pair: Arc<Pair>) {
        let Ok(mut held) = pair.held.try_lock() else { return };
        self.catch_up(&pair, &mut held).await;
        if pair.election.lock().forget_idle(self.now_ms()) && held.count() == 0 {
            self.pairs.lock().remove(&pair.key);
        }
    }

    async fn check(&self, problems: &NodeProblems) {
        let pairs = Vec::from_iter(self.pairs.lock().values().cloned());
        stream::iter(pairs.clone()).for_each_concurrent(CHECKS_IN_FLIGHT, |pair| self.check_pair(pair)).await;
        let problem = |pair: Arc<Pair>| {
            let election = pair.election.lock();
            pair.shards.lock().problem(election.elected(), self.timeout_ms, self.now_ms())
        };
        let found = Vec::from_iter(pairs.into_iter().filter_map(problem));
        problems.set("HA pairs", found.into_iter().take(SHOWN_PAIRS_MAX));
    }
}
