//! Elects a sender for each HA pair that this node owns, and stores the samples of that sender.
//!
//! The rules are in `koios_remote::ha_pairs::election`; `ha_routing` brings all requests of a pair here. A loop checks
//! each second for failovers that no request causes. Bounds: `PAIRS_MAX` pairs, and `HELD_BYTES_MAX`
//! of held batches; beyond them the sender has to try again, and keeps the samples in its own WAL.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use koios_model::Clock;
use koios_remote::ha_pairs::Sender;
use koios_remote::ha_pairs::election::Election;
use koios_remote::{PushBatch, PushError, PushOutcome, PushRejectReason, WriteBackend};
use koios_runtime::{Tasks, next_tick};
use koios_telemetry::{MetricWriter, Registry};
use tokio::sync::Mutex;

use super::distributor::{push_part, unavailable};

const PAIRS_MAX: usize = 100_000;
/// For all pairs, and a quarter of it for one.
const HELD_BYTES_MAX: usize = 256 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A pair is forgotten after this many failover timeouts without a request of its elected sender.
const IDLE_TIMEOUTS: i64 = 60;

/// The elections of this node.
pub struct HaElections {
    backend: Arc<dyn WriteBackend>,
    clock: Arc<dyn Clock>,
    timeout_ms: i64,
    pairs: parking_lot::Mutex<HashMap<u64, Arc<Mutex<Election>>>>,
    held_bytes: AtomicUsize,
    /// Samples that came from a sender that was not elected.
    standby_samples: AtomicU64,
    /// How often another sender was elected.
    failovers: AtomicU64,
}

impl HaElections {
    /// Stores in `backend`. `timeout_ms` is the failover timeout.
    pub fn new(backend: Arc<dyn WriteBackend>, clock: Arc<dyn Clock>, timeout_ms: i64) -> Self {
        let (pairs, held_bytes, standby_samples, failovers) = Default::default();
        Self { backend, clock, timeout_ms, pairs, held_bytes, standby_samples, failovers }
    }

    /// Starts the checks for failovers, and registers the metrics.
    pub fn start(self, tasks: &Tasks, registry: &Registry) -> Arc<Self> {
        let elections = Arc::new(self);
        tasks.supervise("ha-tracker", elections.clone(), |elections| async move {
            loop {
                next_tick(CHECK_INTERVAL).await;
                elections.check().await;
            }
        });
        let exported = elections.clone();
        registry.collector(move |e| exported.export(e));
        elections
    }

    fn export(&self, e: &mut MetricWriter) {
        let help = "Number of HA pairs whose sender this node elects.";
        e.gauge("koios_ha_pairs", help, &[], self.pairs.lock().len() as f64);
        let help = "Total number of times that another sender of an HA pair was elected.";
        e.counter("koios_ha_failovers_total", help, &[], self.failovers.load(Relaxed) as f64);
        let help = "Total number of samples from senders of HA pairs that were not elected.";
        e.counter("koios_ha_standby_samples_total", help, &[], self.standby_samples.load(Relaxed) as f64);
    }

    fn now_ms(&self) -> i64 {
        (self.clock.mono_ns() / 1_000_000) as i64
    }

    /// Stores or holds the batch of a sender, whose series have no replica label.
    ///
    /// # Errors
    /// Those of the backend, and `Unavailable` beyond a bound.
    pub async fn push(&self, sender: &Sender, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let pair = self.election(sender)?;
        let mut election = pair.lock().await;
        if !election.record_request(&sender.replica, self.now_ms()) {
            let free = HELD_BYTES_MAX.saturating_sub(self.held_bytes.load(Relaxed));
            let room = free.min((HELD_BYTES_MAX / 4).saturating_sub(election.held_bytes()));
            let is_taken = self.change(&mut election, |e| e.hold(&sender.replica, batch.clone(), room));
            self.catch_up(&mut election).await?;
            if !is_taken {
                let elected = election.elected();
                return Err(unavailable(format!(
                    "this sender is far ahead of the elected one, {elected:?}. Try again"
                )));
            }
            self.standby_samples.fetch_add(batch.samples.len() as u64, Relaxed);
            return Ok(PushOutcome::default());
        }
        self.catch_up(&mut election).await?;
        let numbers = election.uncovered(&batch);
        let is_new = election.elected_for_ms(self.now_ms()) < self.timeout_ms;
        // The shards of the elected sender write side by side.
        drop(election);
        let mut outcome = self.store(&batch, &numbers).await?;
        // The samples of its predecessor may be later than its own.
        outcome.rejected.retain(|(_, why)| {
            !(is_new && matches!(why, PushRejectReason::OutOfOrder | PushRejectReason::Duplicate))
        });
        self.change(&mut *pair.lock().await, |e| e.stored(&batch, self.clock.now_ms()));
        Ok(outcome)
    }

    fn election(&self, sender: &Sender) -> Result<Arc<Mutex<Election>>, PushError> {
        let mut pairs = self.pairs.lock();
        if pairs.len() >= PAIRS_MAX && !pairs.contains_key(&sender.pair) {
            return Err(unavailable(format!(
                "more than {PAIRS_MAX} HA pairs on one node. Check ha_cluster_label"
            )));
        }
        let new = || Arc::new(Mutex::new(Election::new(&sender.replica, self.now_ms())));
        Ok(pairs.entry(sender.pair).or_insert_with(new).clone())
    }

    /// Changes an election, and accounts for the memory of its held batches.
    fn change<T>(&self, election: &mut Election, change: impl FnOnce(&mut Election) -> T) -> T {
        let before = election.held_bytes();
        let result = change(election);
        self.held_bytes.fetch_add(election.held_bytes().wrapping_sub(before), Relaxed);
        result
    }

    /// Fails over if that is due, and stores what is held of the elected sender.
    async fn catch_up(&self, election: &mut Election) -> Result<(), PushError> {
        if election.fail_over(self.now_ms(), self.timeout_ms) {
            self.failovers.fetch_add(1, Relaxed);
            tracing::info!(
                elected = election.elected(),
                "the elected sender of an HA pair is silent; another one is elected"
            );
        }
        while let Some(batch) = election.next_held() {
            self.store(&batch, &election.uncovered(&batch)).await?;
            self.change(election, |e| e.stored(&batch, self.clock.now_ms()));
        }
        Ok(())
    }

    /// Stores the samples with these numbers.
    async fn store(&self, batch: &Arc<PushBatch>, numbers: &[u32]) -> Result<PushOutcome, PushError> {
        if numbers.is_empty() && !batch.samples.is_empty() {
            return Ok(PushOutcome::default());
        }
        push_part(&*self.backend, batch, numbers, &[]).await
    }

    async fn check(&self) {
        let pairs = Vec::from_iter(self.pairs.lock().iter().map(|(key, pair)| (*key, pair.clone())));
        for (key, pair) in pairs {
            let Ok(mut election) = pair.try_lock() else { continue };
            // After a failure the batches stay held, and the next check tries again.
            if self.catch_up(&mut election).await.is_ok()
                && election.silent_ms(self.now_ms()) / IDLE_TIMEOUTS > self.timeout_ms
            {
                self.pairs.lock().remove(&key);
                self.change(&mut election, |e| *e = Election::new(e.elected(), self.now_ms()));
            }
        }
    }
}
