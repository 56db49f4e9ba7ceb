//! What a node knows of one HA pair: its elected sender, and for each series which times are stored. Pure.
//!
//! A sample is dropped only if the same series has stored samples of another sender around it. The election decides who
//! need not wait: all else of the elected sender is stored at once. Times with `_ms` are monotonic.

use hashbrown::HashMap;
use koios_model::Labels;
use koios_model::protobuf::{ProtobufError, fixed64};

use super::coverage::{Coverage, Position};
use crate::batch::PushBatch;

/// A series or a pair is forgotten after this time without samples, and no sooner than after `SETTLED_TIMEOUTS`.
const IDLE_MS: i64 = 3_600_000;
const SWEEP_INTERVAL_MS: i64 = 60_000;
/// After this many timeouts, the first known sample of a series is its beginning, and not that of this process.
const SETTLED_TIMEOUTS: i64 = 4;
/// Of further series of a pair, the samples of all senders are stored.
const SERIES_MAX: usize = 20_000_000;

/// The term, the elected replica, and the number of its requests. Of two ballots the greater one counts.
pub type Ballot = (u64, String, u64);

/// What is needed to decide about a sample.
#[derive(Clone, Copy, Debug)]
pub struct SampleKey {
    /// Its number in its batch.
    pub number: u32,
    /// Hash of the stored labels.
    pub series: u64,
    /// Its timestamp.
    pub t: i64,
}

impl SampleKey {
    /// The keys of all samples.
    pub fn all(batch: &PushBatch) -> Vec<Self> {
        let mut keys = Vec::with_capacity(batch.samples.len());
        for (series, numbers) in batch.series.iter().map(|s| (s.hash64(), s.samples.clone())) {
            keys.extend(numbers.map(|number| Self { number, series, t: batch.samples[number as usize].t }));
        }
        keys
    }
}

/// What happens to the samples of a sender. Those in neither list are covered by another sender.
#[derive(Debug, Default)]
pub struct Decision {
    /// To be stored now.
    pub store: Vec<SampleKey>,
    /// To be held, because another sender may still cover them.
    pub hold: Vec<SampleKey>,
    /// Whether something in `store` is not simply the next sample of its sender, so that other nodes may know better.
    pub is_doubtful: bool,
}

/// The state of one pair.
#[derive(Debug)]
pub struct Election {
    pub(super) timeout_ms: i64,
    ballot: Ballot,
    created_ms: i64,
    heard_ms: i64,
    swept_ms: i64,
    /// Each with the time of its last use.
    series: HashMap<u64, (Coverage, i64)>,
}

/// Never 0.
pub(super) fn sender_id(replica: &str) -> u32 {
    (Labels::from_sorted([("replica", replica)]).hash64() as u32).max(1)
}

impl Election {
    /// Nobody is elected yet. `timeout_ms` is the failover timeout.
    pub fn new(timeout_ms: i64, now_ms: i64) -> Self {
        let (ballot, series) = Default::default();
        Self { timeout_ms, ballot, created_ms: now_ms, heard_ms: now_ms, swept_ms: now_ms, series }
    }

    /// The elected replica; empty if there is none.
    pub fn elected(&self) -> &str {
        &self.ballot.1
    }

    pub(super) fn silent_ms(&self, now_ms: i64) -> i64 {
        now_ms - self.heard_ms
    }

    /// Whether the elected sender has sent nothing for the timeout.
    pub fn is_silent(&self, now_ms: i64) -> bool {
        self.silent_ms(now_ms) >= self.timeout_ms
    }

    /// Notes a request. The first sender is elected.
    pub fn record_request(&mut self, replica: &str, now_ms: i64) {
        if self.elected().is_empty() {
            self.ballot.1 = replica.to_owned();
        }
        if self.elected() == replica {
            (self.ballot.2, self.heard_ms) = (self.ballot.2.saturating_add(1), now_ms);
        }
    }

    /// Elects a sender that has samples to store if the elected one is silent. Returns whether it did.
    pub fn fail_over(&mut self, replica: &str, now_ms: i64) -> bool {
        let is_due = self.elected() != replica && self.is_silent(now_ms);
        if is_due {
            (self.ballot, self.heard_ms) = ((self.ballot.0.saturating_add(1), replica.to_owned(), 0), now_ms);
        }
        is_due
    }

    pub(super) fn coverage(&self, series: u64) -> Option<&Coverage> {
        self.series.get(&series).map(|(coverage, _)| coverage)
    }

    /// Divides samples of a sender.
    pub fn decide(&self, replica: &str, keys: &[SampleKey], now_ms: i64) -> Decision {
        let (sender, is_elected) = (sender_id(replica), self.elected() == replica);
        let is_settled = (now_ms - self.created_ms) / SETTLED_TIMEOUTS > self.timeout_ms;
        let mut decision = Decision::default();
        for key in keys {
            match self.coverage(key.series).map_or(Position::Gap, |c| c.position(sender, key.t)) {
                Position::Continues => decision.store.push(*key),
                Position::Covered => {}
                position if is_elected || position == Position::Resumes => {
                    decision.store.push(*key);
                    decision.is_doubtful = true;
                }
                Position::JustBefore if is_settled => {}
                _ => decision.hold.push(*key),
            }
        }
        decision
    }

    fn entry(&mut self, series: u64, now_ms: i64) -> Option<&mut Coverage> {
        let entry = match self.series.len() < SERIES_MAX {
            true => self.series.entry(series).or_default(),
            false => self.series.get_mut(&series)?,
        };
        entry.1 = now_ms;
        Some(&mut entry.0)
    }

    /// Notes stored samples. Returns those of series that the elected sender has never had.
    pub fn record_stored(&mut self, replica: &str, keys: &[SampleKey], now_ms: i64) -> Vec<SampleKey> {
        let (sender, elected, pause_ms) = (sender_id(replica), sender_id(self.elected()), self.timeout_ms);
        let mut unshared = Vec::new();
        for key in keys {
            if let Some(coverage) = self.entry(key.series, now_ms) {
                coverage.record(sender, key.t, pause_ms);
                unshared.extend((!coverage.has_sender(elected)).then_some(*key));
            }
        }
        unshared
    }

    /// What this node knows of the election, and of the series of these samples.
    pub fn message(&self, keys: &[SampleKey]) -> (Ballot, Vec<u8>) {
        let (mut bytes, unknown) = (Vec::with_capacity(32 * keys.len()), Coverage::default());
        for same in keys.chunk_by(|a, b| a.series == b.series) {
            bytes.extend(same[0].series.to_le_bytes());
            self.coverage(same[0].series).unwrap_or(&unknown).write(&mut bytes);
        }
        (self.ballot.clone(), bytes)
    }

    /// Takes in the message of another node. Returns one with the series of which this node knows more.
    ///
    /// # Errors
    /// If the message is damaged.
    pub fn merge(
        &mut self,
        ballot: Ballot,
        mut bytes: &[u8],
        now_ms: i64,
    ) -> Result<(Ballot, Vec<u8>), ProtobufError> {
        if ballot > self.ballot {
            (self.ballot, self.heard_ms) = (ballot, now_ms);
        }
        let (mut reply, mut sent, unknown) = (Vec::new(), Coverage::default(), Coverage::default());
        while !bytes.is_empty() {
            let series = fixed64(&mut bytes)?;
            sent.read(&mut bytes)?;
            // A series that limits refuse must take no memory.
            if (sent != unknown || self.series.contains_key(&series))
                && let Some(own) = self.entry(series, now_ms)
            {
                own.merge(&sent);
                if *own != sent {
                    reply.extend(series.to_le_bytes());
                    own.write(&mut reply);
                }
            }
        }
        Ok((self.ballot.clone(), reply))
    }

    /// Forgets the series that have ended. Returns whether the pair has.
    pub fn forget_idle(&mut self, now_ms: i64) -> bool {
        let idle_ms = IDLE_MS.max(self.timeout_ms.saturating_mul(SETTLED_TIMEOUTS));
        if now_ms - self.swept_ms >= SWEEP_INTERVAL_MS {
            self.series.retain(|_, (_, used_ms)| now_ms - *used_ms < idle_ms);
            self.swept_ms = now_ms;
        }
        self.series.is_empty() && self.silent_ms(now_ms) >= idle_ms
    }
}
