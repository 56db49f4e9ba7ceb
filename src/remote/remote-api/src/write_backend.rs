//! The interface to the storage for pushed samples: this node's shards, or a quorum of nodes.
//!
//! Owns the contract. The backend answers once for a whole batch, and its answer separates failures that a retry can
//! resolve from those that it cannot.

use std::sync::Arc;
use std::time::Duration;

use crate::batch::PushBatch;
use crate::ha_pairs::Sender;
use crate::rejections::{PushRejectReason, display_labels};
use crate::sample_account::{DropReason, SampleAccount};

/// Result of storing a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushOutcome {
    /// Samples that are permanently rejected, by their number in the batch, with the reason. All others are stored as
    /// durably as the node promises. A repeated sample that was already stored counts as stored.
    pub rejected: Vec<(u32, PushRejectReason)>,
    /// Number of rejected exemplars, without repeated ones.
    pub exemplars_rejected: u32,
    /// Number of samples that relabel rules have dropped. For the sender they are stored.
    pub relabelled: u32,
    /// Number of samples that are confirmed to the sender of an HA pair. The account of the pairs has their outcome.
    pub of_pairs: u32,
}

/// Counts the samples of a batch with these numbers as dropped.
pub(crate) fn count_dropped(
    account: &SampleAccount,
    reason: DropReason,
    batch: &PushBatch,
    numbers: impl Iterator<Item = u32> + Clone,
) {
    let times =
        numbers.clone().filter_map(|number| batch.samples.get(number as usize)).map(|sample| sample.t);
    let first = numbers.clone().next().and_then(|number| batch.series_index(number));
    account.count_dropped(reason, numbers.count() as u64, times.clone().min().zip(times.max()), || {
        first.map(|at| display_labels(batch.series[at].labels())).unwrap_or_default()
    });
}

impl PushOutcome {
    /// Counts the rejected samples as dropped.
    pub fn count_rejected(&self, batch: &PushBatch, account: &SampleAccount) {
        for same in self.rejected.chunk_by(|a, b| a.1 == b.1) {
            count_dropped(account, same[0].1.into(), batch, same.iter().map(|(number, _)| *number));
        }
    }

    /// Turns the outcome for a part of a batch into one for the whole. `numbers` has the number there of each sample of
    /// the part.
    #[must_use]
    pub fn renumbered(mut self, numbers: &[u32]) -> Self {
        self.rejected.iter_mut().for_each(|(number, _)| *number = numbers[*number as usize]);
        self
    }

    /// Adds the outcome for other samples of the batch. The rejected samples ascend afterwards.
    #[must_use]
    pub fn merged(mut self, other: Self) -> Self {
        self.exemplars_rejected += other.exemplars_rejected;
        self.relabelled += other.relabelled;
        self.of_pairs += other.of_pairs;
        self.rejected.extend(other.rejected);
        self.rejected.sort();
        self
    }
}

/// Why there is no result per sample.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError {
    /// Some or all samples are not stored, or not certainly, and a retry of the whole batch can help: overload, no
    /// quorum, a disk that accepts no writes, a draining node. The sender gets 503.
    #[error("{why}")]
    Unavailable {
        /// Message for the sender's log.
        why: String,
        /// How long the sender should wait.
        retry_after: Duration,
    },
    /// A configured rate limit of a tenant. The sender gets 429, after which Prometheus drops the batch by default; so
    /// never use this for overload.
    #[error("{why}")]
    RateLimited {
        /// Message for the sender's log.
        why: String,
        /// How long the sender should wait.
        retry_after: Duration,
    },
    /// The batch as a whole can never be stored. The sender gets 400.
    #[error("{0}")]
    Refused(String),
    /// The batch is larger than its tenant may send. The sender gets 413, as from Thanos.
    #[error("{0}")]
    TooLarge(String),
    /// An internal error. The sender gets 500 and retries.
    #[error("{0}")]
    Internal(String),
}

/// The series of one sender of an HA pair, or those of no pair.
#[derive(Debug)]
pub struct PreparedPart {
    /// Its replica label is removed.
    pub sender: Option<Sender>,
    /// The series with the labels that they are stored with.
    pub batch: Arc<PushBatch>,
    /// For each sample, its number in the whole batch; `None` if the numbers are the same.
    pub numbers: Option<Vec<u32>>,
}

impl PreparedPart {
    /// Turns an outcome for this part into one for the whole batch.
    pub(crate) fn renumber(&self, outcome: PushOutcome) -> PushOutcome {
        match &self.numbers {
            Some(numbers) => outcome.renumbered(numbers),
            None => outcome,
        }
    }

    /// Goes on with `rest`, whose samples had the numbers `kept` in this part. `of_others` is the outcome for the other ones,
    /// which is returned with their numbers in the whole batch.
    pub fn replace(&mut self, rest: PushBatch, mut kept: Vec<u32>, of_others: PushOutcome) -> PushOutcome {
        let of_others = self.renumber(of_others);
        if let Some(numbers) = &self.numbers {
            kept.iter_mut().for_each(|number| *number = numbers[*number as usize]);
        }
        (self.batch, self.numbers) = (Arc::new(rest), Some(kept));
        of_others
    }
}

/// What is to be stored of a batch.
#[derive(Debug)]
pub struct PreparedBatch {
    /// Each sample is in at most one.
    pub parts: Vec<PreparedPart>,
    /// The outcome for the samples that are in none.
    pub left_out: PushOutcome,
}

impl PreparedBatch {
    /// The batch as it is.
    pub fn whole(batch: Arc<PushBatch>) -> Self {
        Self {
            parts: vec![PreparedPart { sender: None, batch, numbers: None }],
            left_out: PushOutcome::default(),
        }
    }
}

/// Stores batches.
///
/// An implementation over several nodes counts the quorum per series. If too few nodes answered for some series, it
/// returns `Unavailable`, even if others are stored or permanently rejected. The sender then retries the whole batch:
/// stored samples count as repeated, and the rejected ones are reported that time. A sample is in `rejected` only if so
/// many nodes rejected it permanently that it cannot reach a quorum any more.
#[async_trait::async_trait]
pub trait WriteBackend: Send + Sync + 'static {
    /// Stores a batch. It is always safe to repeat a batch or a part of it.
    ///
    /// # Errors
    /// When there is no result for each sample.
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError>;

    /// Divides a batch from outside by its senders, and relabels it. Nothing is stored yet.
    ///
    /// # Errors
    /// When nothing can be stored now.
    async fn prepare(&self, batch: Arc<PushBatch>) -> Result<PreparedBatch, PushError> {
        Ok(PreparedBatch::whole(batch))
    }

    /// Like `push`, for a part that has a sender.
    ///
    /// # Errors
    /// When there is no result for each sample.
    async fn push_from(&self, _sender: &Sender, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        self.push(batch).await
    }
}
