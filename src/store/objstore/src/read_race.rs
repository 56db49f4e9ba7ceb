//! Repeats a read that is late, and ends one that stays silent.
//!
//! A second request is sent when a read has waited longer than most recent reads did (Dean and Barroso, "The Tail at
//! Scale", 2013); at most one per ten reads, so that a store that is generally slow does not get every request twice. A
//! read that is silent for much longer than usual is repeated in any case. The first response counts, and the other
//! requests are cancelled. If no request brings a byte for `silence_max`, the read fails with `NoAnswer`. Only silence
//! is limited: a large or slow body may take as long as it needs. Owns the times of the last `REMEMBERED` reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use koios_model::Clock;
use object_store::{Error, Result};

const REMEMBERED: usize = 256;
/// Number of reads before the first early request, to learn how fast the store is.
const LEARNED: usize = 20;
/// Number of reads per early request.
const PER_EXTRA: u32 = 10;
/// Maximum credit for early requests, counted in reads.
const SAVED_MAX: u32 = 200;
/// No early request is sent sooner than this.
const EARLY_MIN: Duration = Duration::from_millis(100);
/// After this time of silence a read is repeated in any case; longer if the store is usually slow.
const AGAIN: Duration = Duration::from_secs(2);
/// There is time for this many repetitions.
const REPETITIONS: u32 = 4;
/// Silence is only unusual if it lasts this many times as long as most reads.
const UNUSUAL: u32 = 4;

/// How long recent reads waited for their first byte, and the credit for early requests.
#[derive(Default)]
pub(crate) struct ReadLatencies {
    times: VecDeque<Duration>,
    saved: u32,
}

impl ReadLatencies {
    /// Records a read that was answered.
    pub fn record(&mut self, time: Duration) {
        if self.times.len() == REMEMBERED {
            self.times.pop_front();
        }
        self.times.push_back(time);
        self.saved = (self.saved + 1).min(SAVED_MAX);
    }

    /// The time that this share of recent reads did not exceed; `None` until enough are known.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        if self.times.len() < LEARNED {
            return None;
        }
        let mut sorted: Vec<Duration> = self.times.iter().copied().collect();
        sorted.sort_unstable();
        Some(sorted[((sorted.len() - 1) as f64 * quantile) as usize])
    }

    /// Takes the credit for one early request, if there is enough.
    pub fn try_spend(&mut self) -> bool {
        let rich = self.saved >= PER_EXTRA;
        if rich {
            self.saved -= PER_EXTRA;
        }
        rich
    }
}

/// When the requests of one read are sent, and when it fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPace {
    /// Time until an early request, if there may be one.
    pub early: Option<Duration>,
    /// Silence after which the read is repeated in any case. Doubles with each repetition.
    pub again: Duration,
    /// Silence after which the read fails.
    pub silence_max: Duration,
    /// Maximum number of requests that run at the same time.
    pub requests_max: usize,
}

impl ReadPace {
    /// The pace for a store that `usually` answers within this time.
    pub fn new(usually: Option<Duration>, silence_max: Duration, requests_max: usize) -> Self {
        let unusual = usually.unwrap_or_default().saturating_mul(UNUSUAL);
        Self {
            early: usually.map(|time| time.max(EARLY_MIN)),
            again: AGAIN.min(silence_max / REPETITIONS).max(unusual),
            silence_max: silence_max.max(unusual),
            requests_max: requests_max.max(1),
        }
    }
}

/// When the requests of one read last brought data.
#[derive(Clone)]
pub(crate) struct LastHeard {
    ns: Arc<AtomicU64>,
    clock: Arc<dyn Clock>,
}

impl LastHeard {
    /// Starts now.
    fn new(clock: &Arc<dyn Clock>) -> Self {
        Self { ns: Arc::new(AtomicU64::new(clock.mono_ns())), clock: clock.clone() }
    }

    /// Records that data came.
    pub fn update(&self) {
        self.ns.store(self.clock.mono_ns(), Ordering::Relaxed);
    }

    fn ns(&self) -> u64 {
        self.ns.load(Ordering::Relaxed)
    }
}

/// Whether no other request would have another result.
fn is_final(e: &Error) -> bool {
    !matches!(e, Error::Generic { .. } | Error::JoinError { .. })
}

/// Returns the first response. `send` sends the request with this number, from 0; `may_hedge` says whether there is
/// credit for an early one.
///
/// # Errors
/// That of the last request, or `None` when the store stayed silent.
pub(crate) async fn race<T, F: Future<Output = Result<T>>>(
    clock: &Arc<dyn Clock>,
    pace: ReadPace,
    may_hedge: impl Fn() -> bool,
    send: impl Fn(usize, LastHeard) -> F,
) -> Result<T, Option<Error>> {
    let nanos = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
    let heard = LastHeard::new(clock);
    let begun = heard.ns();
    let mut running = FuturesUnordered::from_iter([send(0, heard.clone())]);
    let (mut sent, mut again, mut is_early) = (1, nanos(pace.again), pace.early.is_some());
    let mut next = begun.saturating_add(pace.early.map_or(again, nanos));
    loop {
        let fails = heard.ns().saturating_add(nanos(pace.silence_max));
        let may_send = running.len() < pace.requests_max;
        let wake = if may_send { next.min(fails) } else { fails };
        let wait = Duration::from_nanos(wake.saturating_sub(clock.mono_ns()));
        match tokio::time::timeout(wait, running.next()).await {
            Ok(Some(Ok(response))) => return Ok(response),
            Ok(Some(Err(e))) if running.is_empty() || is_final(&e) => return Err(Some(e)),
            Ok(_) => continue,
            Err(_) => {}
        }
        let (now, last) = (clock.mono_ns(), heard.ns());
        if now >= last.saturating_add(nanos(pace.silence_max)) {
            return Err(None);
        }
        if !may_send || now < next {
            continue;
        }
        if last > begun && now < last.saturating_add(again) {
            // A body is arriving.
            (next, is_early) = (last.saturating_add(again), false);
            continue;
        }
        if std::mem::take(&mut is_early) && !may_hedge() {
            next = begun.saturating_add(again);
            continue;
        }
        running.push(send(sent, heard.clone()));
        sent += 1;
        next = now.max(begun.saturating_add(again)).saturating_add(again);
        again = again.saturating_mul(2);
    }
}
