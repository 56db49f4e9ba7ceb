//! Sends the samples of one step, and returns when the receiver has answered for all of them.
//!
//! The samples are divided into parts of whole series, and a shard sends one part after the other. So the samples of a series
//! stay in order while the number of shards changes. That number follows the time that the requests of a step take, and
//! is halved when the receiver fails.
//!
//! Prometheus stores nothing of a request of version 1.0 if it objects to one sample. Such a request is sent again in halves.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use koios_model::metadata::MetricMetadata;
use koios_runtime::Backoff;

use super::encode::{self, StepData};
use super::outcome::{self, Outcome, Refusal};
use crate::drops::{OMISSIONS, Omission, PROBABLY_REPEATED, REFUSED};
use crate::queue::Queue;
use crate::queue::selection::Selection;
use crate::queue::series_table::SeriesTable;
use crate::records::Sample;
use crate::status::Kind;

/// The requests of a step should be answered within this time, seconds.
const STEP_SECONDS: f64 = 0.5;
/// How often one step may halve a request, unless it repeats samples. Each costs two more requests.
const HALVINGS_MAX: i64 = 128;
/// After this time a new sender no longer assumes that it repeats samples, nanoseconds.
const REPEATS_NS: u64 = 600_000_000_000;
/// The least pause before a retry, milliseconds.
const BACKOFF_MIN_MS: i64 = 1;

pub(crate) struct Delivery {
    queue: Arc<Queue>,
    shards: AtomicU64,
    /// How long the answered requests of a part usually take together, nanoseconds.
    part_ns: AtomicU64,
    halvings_left: AtomicI64,
    /// Time of the newest sample that the receiver has stored, milliseconds.
    newest_ms: AtomicI64,
    /// The oldest sample time that an earlier sender may have sent without saying so, and until when that is assumed.
    repeats: Option<(i64, u64)>,
}

/// Numbers of floats, histograms and exemplars.
fn counts(samples: &[Sample], step: StepData<'_>) -> [u64; 3] {
    let mut counts = [0; 3];
    for sample in samples {
        counts[Kind::of(sample) as usize] += 1;
        counts[Kind::Exemplar as usize] += step.exemplars(std::slice::from_ref(sample)).len() as u64;
    }
    counts
}

/// The oldest and the newest time.
fn times(samples: &[Sample]) -> Option<(i64, i64)> {
    samples.iter().map(|sample| (sample.t, sample.t)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// Parts of whole series with at most `size` samples. A series with more is a part of its own.
fn parts(mut samples: &[Sample], size: usize) -> Vec<&[Sample]> {
    let mut parts = Vec::new();
    while let Some(first) = samples.first() {
        let end = match samples.get(size) {
            None => samples.len(),
            Some(next) if next.series == first.series => {
                samples.partition_point(|s| s.series == first.series)
            }
            Some(next) => samples.partition_point(|s| s.series < next.series),
        };
        parts.extend(samples.split_off(..end));
    }
    parts
}

impl Delivery {
    /// `repeated_from` is the oldest sample time that an earlier sender may have sent beyond its progress.
    pub fn new(queue: Arc<Queue>, repeated_from: Option<i64>) -> Self {
        Self {
            shards: queue.config.queue.min_shards.into(),
            part_ns: 0.into(),
            halvings_left: 0.into(),
            newest_ms: 0.into(),
            repeats: repeated_from.map(|from| (from, queue.clock.mono_ns() + REPEATS_NS)),
            queue,
        }
    }

    /// Everything that an earlier sender may have sent is behind.
    pub fn end_repeats(&mut self) {
        self.repeats = None;
    }

    /// Returns the time of the newest sample that the receiver has stored so far.
    pub async fn send(&self, selection: &Selection, table: &SeriesTable, is_backlog: bool) -> i64 {
        let (step, status) = (StepData { selection, table, is_backlog }, &self.queue.status);
        self.halvings_left.store(HALVINGS_MAX, Relaxed);
        status.late.inc_by(selection.late.len() as u64);
        status.add_pending(counts(&selection.in_order, step), 1.0);
        status.add_pending(counts(&selection.late, step), 1.0);
        let size = self.queue.config.queue.max_samples_per_send as usize;
        for (samples, is_late) in [(&selection.in_order, false), (&selection.late, true)] {
            let (parts, mut running) = (parts(samples, size), FuturesUnordered::new());
            let (count, mut waiting) = (parts.len(), parts.into_iter());
            loop {
                let free = (self.shards.load(Relaxed) as usize).saturating_sub(running.len());
                for part in waiting.by_ref().take(free) {
                    running.push(self.send_part(part, is_late, step));
                }
                if running.next().await.is_none() {
                    break;
                }
                if !is_late {
                    self.follow_load(count);
                }
            }
        }
        self.newest_ms.load(Relaxed)
    }

    /// Moves the number of shards by one towards that which sends this many parts in time.
    fn follow_load(&self, parts: usize) {
        let (config, status) = (&self.queue.config.queue, &self.queue.status);
        let seconds = self.part_ns.load(Relaxed) as f64 / 1e9;
        let desired = (parts as f64 * seconds / STEP_SECONDS).min(parts as f64);
        let (wanted, now) =
            ((desired.ceil() as u64).clamp(config.min_shards, config.max_shards), self.shards.load(Relaxed));
        self.set_shards(wanted.clamp(now - 1, now + 1));
        status.desired_shards.set(desired);
    }

    fn set_shards(&self, shards: u64) {
        let shards = shards.max(self.queue.config.queue.min_shards);
        self.shards.store(shards, Relaxed);
        self.queue.status.shards.set(shards as f64);
    }

    async fn send_part(&self, part: &[Sample], is_late: bool, step: StepData<'_>) {
        let (status, size) = (&self.queue.status, self.queue.config.queue.max_samples_per_send as usize);
        // The last one is next.
        let mut requests = Vec::from_iter(part.chunks(size).rev());
        let mut busy_ns = 0;
        while let Some(samples) = requests.pop() {
            let all = counts(samples, step);
            let (sent, refusal) = self.send_request(samples, step, &mut busy_ns).await;
            let newest = samples.iter().map(|sample| sample.t).max().unwrap_or(0);
            let may_repeat =
                |(from, until_ns)| !is_late && newest >= from && self.queue.clock.mono_ns() < until_ns;
            let may_repeat = self.repeats.is_some_and(may_repeat);
            let mut stored = sent[0] + sent[1];
            match refusal {
                None => {}
                Some(Refusal { is_for_one_sample: true, .. })
                    if samples.len() > 1 && (may_repeat || self.halvings_left.fetch_sub(1, Relaxed) > 0) =>
                {
                    let (first, second) = samples.split_at(samples.len() / 2);
                    requests.extend([second, first]);
                    status.count_retried(sent);
                    continue;
                }
                Some(Refusal { trouble, written, is_of_order, .. }) => {
                    status.count_failed([0, 1, 2].map(|kind| sent[kind].saturating_sub(written[kind])));
                    let (is_repeat, refused) = (
                        may_repeat && is_of_order,
                        stored.saturating_sub(written[0]).saturating_sub(written[1]),
                    );
                    stored -= refused;
                    // Which samples of a larger request it was, only the receiver can say.
                    let example = || match samples {
                        [_] => step.describe(samples),
                        _ => format!("when it {}", trouble.cause),
                    };
                    let reason = if is_repeat { PROBABLY_REPEATED } else { REFUSED };
                    status.account.count_dropped(reason, refused, times(samples), example);
                    if !is_repeat {
                        status.set_refused(trouble, self.queue.clock.mono_ns());
                    }
                }
            }
            if stored > 0 {
                self.newest_ms.fetch_max(newest, Relaxed);
            }
            status.account.count(samples.len() as u64, stored, 0);
            if sent != all {
                self.count_too_old(samples, sent, step);
            }
            status.add_pending(all, -1.0);
        }
        self.part_ns.store((3 * self.part_ns.load(Relaxed) + busy_ns) / 4, Relaxed);
    }

    /// Counts what `sample_age_limit` has taken out of a request, of which `sent` was left.
    fn count_too_old(&self, samples: &[Sample], sent: [u64; 3], step: StepData<'_>) {
        let (status, all, mut old) = (&self.queue.status, counts(samples, step), samples.to_vec());
        for kind in Kind::ALL {
            status.count_dropped(kind, Omission::TooOld, all[kind as usize] - sent[kind as usize]);
        }
        old.sort_by_key(|sample| sample.t);
        old.truncate(samples.len() - (sent[0] + sent[1]) as usize);
        let reason = OMISSIONS[Omission::TooOld as usize];
        status.account.count_dropped(reason, old.len() as u64, times(&old), || step.describe(&old));
    }

    /// Repeats a request until the answer is final. Returns the counts of its last attempt, which leave out the samples that
    /// have passed `sample_age_limit`. Adds the duration of that attempt to `busy_ns`.
    async fn send_request(
        &self,
        samples: &[Sample],
        step: StepData<'_>,
        busy_ns: &mut u64,
    ) -> ([u64; 3], Option<Refusal>) {
        let Queue { config, status, receiver, clock, .. } = &*self.queue;
        let pause = |ms: i64| Duration::from_millis(ms.max(BACKOFF_MIN_MS).unsigned_abs());
        let mut backoff =
            Backoff::new(pause(config.queue.min_backoff_ms), pause(config.queue.max_backoff_ms));
        let (mut samples, mut body, mut attempt) = (Cow::Borrowed(samples), None, 0u32);
        // Receivers are used to requests in the order of the scrapes.
        if !step.is_backlog && !samples.is_sorted_by_key(|sample| sample.t) {
            samples.to_mut().sort_by_key(|sample| sample.t);
        }
        loop {
            let oldest = clock.now_ms().saturating_sub(config.queue.sample_age_limit_ms);
            if config.queue.sample_age_limit_ms > 0 && samples.iter().any(|sample| sample.t < oldest) {
                samples.to_mut().retain(|sample| sample.t >= oldest);
                body = None;
            }
            let sent = counts(&samples, step);
            if samples.is_empty() {
                status.set_retrying(None, clock.mono_ns());
                return (sent, None);
            }
            let encode = if self.queue.is_v2() { encode::v2 } else { encode::v1 };
            let bytes = body.get_or_insert_with(|| encode(&samples, step)).clone();
            let (size, begun_ns) = (bytes.len(), clock.mono_ns());
            let outcome = outcome::of(receiver.post(bytes, attempt).await, sent, &self.queue);
            let took_ns = clock.mono_ns().saturating_sub(begun_ns);
            status.count_request(sent, took_ns);
            let refusal = match outcome {
                Outcome::Stored => None,
                Outcome::Refused(refusal) => Some(refusal),
                Outcome::Retry(trouble, asked) => {
                    status.set_retrying(Some(trouble), clock.mono_ns());
                    status.count_retried(sent);
                    self.set_shards(self.shards.load(Relaxed) / 2);
                    receiver
                        .wait(asked.filter(|pause| !pause.is_zero()).unwrap_or_else(|| backoff.next_pause()))
                        .await;
                    attempt = attempt.saturating_add(1);
                    continue;
                }
            };
            status.set_retrying(None, clock.mono_ns());
            status.bytes.inc_by(size as u64);
            *busy_ns += took_ns;
            return (sent, refusal);
        }
    }

    /// Sends metadata by version 1.0. What fails is not repeated before the next interval, so that samples do not wait.
    pub async fn send_metadata(&self, families: &[(String, MetricMetadata)]) {
        let status = &self.queue.status;
        for part in families.chunks(self.queue.config.metadata.max_samples_per_send as usize) {
            let (body, count) = (encode::v1_metadata(part), part.len() as u64);
            status.metadata_sent.inc_by(count);
            status.metadata_bytes.inc_by(body.len() as u64);
            match outcome::of(self.queue.receiver.post(body, 0).await, [0; 3], &self.queue) {
                Outcome::Stored => {}
                Outcome::Refused(_) => status.metadata_failed.inc_by(count),
                Outcome::Retry(..) => return status.metadata_retried.inc_by(count),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_never_in_two_parts() {
        let samples =
            [1, 1, 2, 2, 3, 3, 3, 3, 3, 4, 5, 6, 7].map(|series| Sample { series, ..Sample::default() });
        assert_eq!(Vec::from_iter(parts(&samples, 3).iter().map(|part| part.len())), [2, 2, 5, 3, 1]);
    }
}
