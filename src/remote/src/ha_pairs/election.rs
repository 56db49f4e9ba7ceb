//! The elected sender of one HA pair, and the samples of the others that it has not covered yet.
//!
//! The first sender that is heard is elected. Batches of others are held until the elected one has stored later samples.
//! If it falls silent instead, the held batches are stored, so a failover leaves no gap. Times without `sample` in their
//! name are monotonic milliseconds.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::batch::PushBatch;

/// The shards of a sender are not equally far: Prometheus sends a batch that is not full after 5 s. Samples this much
/// older than the newest stored one may still be missing. Milliseconds.
const SHARD_LAG_MS: i64 = 5000;
/// After this many timeouts any other sender is elected, however little it has sent.
const TIMEOUTS_MAX: i64 = 4;

/// A batch that is not stored.
#[derive(Debug)]
struct HeldBatch {
    replica: String,
    batch: Arc<PushBatch>,
    newest_sample: i64,
    bytes: usize,
}

/// The state of one pair.
#[derive(Debug)]
pub struct Election {
    elected: String,
    elected_ms: i64,
    heard_ms: i64,
    /// Time of the newest stored sample.
    stored_sample: i64,
    /// Samples up to this time were stored by the sender that was elected before.
    covered_sample: i64,
    held: VecDeque<HeldBatch>,
    held_bytes: usize,
}

fn newest_sample(batch: &PushBatch) -> i64 {
    batch.samples.iter().map(|sample| sample.t).max().unwrap_or(i64::MIN)
}

impl Election {
    /// Elects the first sender.
    pub fn new(replica: &str, now_ms: i64) -> Self {
        Self {
            elected: replica.to_owned(),
            elected_ms: now_ms,
            heard_ms: now_ms,
            stored_sample: i64::MIN,
            covered_sample: i64::MIN,
            held: VecDeque::new(),
            held_bytes: 0,
        }
    }

    /// The sender whose samples are stored.
    pub fn elected(&self) -> &str {
        &self.elected
    }

    /// Memory of the held batches, bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// For how long the elected sender has been silent.
    pub fn silent_ms(&self, now_ms: i64) -> i64 {
        now_ms - self.heard_ms
    }

    /// For how long it has been elected.
    pub fn elected_for_ms(&self, now_ms: i64) -> i64 {
        now_ms - self.elected_ms
    }

    /// Notes a request. Returns whether its sender is the elected one.
    pub fn record_request(&mut self, replica: &str, now_ms: i64) -> bool {
        if replica == self.elected {
            self.heard_ms = now_ms;
        }
        replica == self.elected
    }

    /// Holds the batch of another sender unless it is covered. Returns false if that would take more than `room` bytes.
    pub fn hold(&mut self, replica: &str, batch: Arc<PushBatch>, room: usize) -> bool {
        let (newest_sample, bytes) = (newest_sample(&batch), batch.memory_bytes());
        if newest_sample <= self.stored_sample.saturating_sub(SHARD_LAG_MS) {
            return true;
        }
        if bytes > room {
            return false;
        }
        self.held_bytes += bytes;
        self.held.push_back(HeldBatch { replica: replica.to_owned(), batch, newest_sample, bytes });
        true
    }

    /// Elects another sender if that is due, and returns whether it was. Silence alone is not enough: with a scrape
    /// interval above the timeout, both senders are silent most of the time.
    pub fn fail_over(&mut self, now_ms: i64, timeout_ms: i64) -> bool {
        let silent_ms = self.silent_ms(now_ms);
        let is_ahead =
            |held: &&HeldBatch| held.newest_sample > self.stored_sample && held.replica != self.elected;
        let ahead = || self.held.iter().filter(is_ahead);
        let Some(next) = ahead().next_back().filter(|_| silent_ms >= timeout_ms) else { return false };
        let samples =
            ahead().filter(|held| held.replica == next.replica).flat_map(|held| &held.batch.samples);
        let first =
            samples.map(|sample| sample.t).filter(|t| *t > self.stored_sample).min().unwrap_or(i64::MAX);
        if next.newest_sample.saturating_sub(first) < timeout_ms / 2 && silent_ms / TIMEOUTS_MAX < timeout_ms
        {
            return false;
        }
        self.elected = next.replica.clone();
        (self.elected_ms, self.heard_ms) = (now_ms, now_ms);
        self.covered_sample = self.stored_sample.saturating_sub(SHARD_LAG_MS);
        true
    }

    /// The oldest held batch of the elected sender. It must be stored before any later one.
    pub fn next_held(&self) -> Option<Arc<PushBatch>> {
        self.held.iter().find(|held| held.replica == self.elected).map(|held| held.batch.clone())
    }

    /// The numbers of the samples of a batch of the elected sender that its predecessor has not covered.
    pub fn uncovered(&self, batch: &PushBatch) -> Vec<u32> {
        (0..)
            .zip(&batch.samples)
            .filter(|(_, sample)| sample.t > self.covered_sample)
            .map(|(n, _)| n)
            .collect()
    }

    /// Notes that a batch of the elected sender is stored. Samples after `wall_ms` cover nothing.
    pub fn stored(&mut self, batch: &Arc<PushBatch>, wall_ms: i64) {
        self.stored_sample = self.stored_sample.max(newest_sample(batch).min(wall_ms));
        let covered = self.stored_sample.saturating_sub(SHARD_LAG_MS);
        self.held.retain(|held| {
            !Arc::ptr_eq(&held.batch, batch) && (held.newest_sample > covered || held.replica == self.elected)
        });
        self.held_bytes = self.held.iter().map(|held| held.bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PushSample, PushValue};

    const TIMEOUT_MS: i64 = 30_000;

    /// The stored sample times if both senders send each sample at once, `b` a third of an interval after `a`.
    fn stored_times(interval: i64, is_up: impl Fn(&str, i64) -> bool) -> Vec<i64> {
        let (mut election, mut times) = (Election::new("a", 0), Vec::new());
        let rounds = (0..1_200_000 / interval).map(|round| round * interval);
        for (replica, t) in
            rounds.flat_map(|t| [("a", t), ("b", t + interval / 3)]).filter(|(r, t)| is_up(r, *t))
        {
            let samples = vec![PushSample { t, v: PushValue::Float(1.0), start: 0 }];
            let batch = Arc::new(PushBatch { samples, ..PushBatch::default() });
            let mut own = election.record_request(replica, t).then(|| batch.clone());
            assert!(own.is_some() || election.hold(replica, batch, usize::MAX));
            election.fail_over(t, TIMEOUT_MS);
            while let Some(batch) = election.next_held().or_else(|| own.take()) {
                let new = election.uncovered(&batch).into_iter().map(|n| batch.samples[n as usize].t);
                // The head refuses what is out of order.
                times.extend(Vec::from_iter(new.filter(|t| times.last().is_none_or(|last| t > last))));
                election.stored(&batch, t);
            }
        }
        times
    }

    #[test]
    fn one_sender_is_stored_and_a_failover_leaves_no_gap() {
        for interval in [1000, 15_000, 60_000] {
            let all = Vec::from_iter((0..1_200_000).step_by(interval as usize));
            assert_eq!(stored_times(interval, |_, _| true), all, "every {interval} ms");
            let away = |replica: &str| if replica == "a" { 200_000..500_000 } else { 700_000..1_000_000 };
            let times = stored_times(interval, |replica, t| !away(replica).contains(&t));
            assert!(
                times.windows(2).all(|pair| pair[1] - pair[0] <= interval),
                "every {interval} ms: {times:?}"
            );
            assert!((all.len()..=all.len() + 2).contains(&times.len()), "every {interval} ms: {times:?}");
        }
    }

    #[test]
    fn held_batches_are_bounded() {
        let samples = vec![PushSample { t: 1, v: PushValue::Float(1.0), start: 0 }];
        let (batch, mut election) =
            (Arc::new(PushBatch { samples, ..PushBatch::default() }), Election::new("a", 0));
        assert!(!election.hold("b", batch.clone(), 1) && election.held_bytes() == 0);
        assert!(election.hold("b", batch, 1000) && election.held_bytes() > 0);
        assert!(!election.fail_over(TIMEOUT_MS, TIMEOUT_MS), "one round of samples");
        assert!(election.fail_over(TIMEOUTS_MAX * TIMEOUT_MS, TIMEOUT_MS) && election.elected() == "b");
    }
}
