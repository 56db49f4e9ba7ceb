//! Steps that read the backlog from heads and blocks, oldest first.
//!
//! A step reads one shard of the series for one window of time. Both sizes follow the data, so that memory does not depend on
//! the length of the backlog. While data cannot be read the queue waits, but not for long: then it sends what there is,
//! and sends these times again when they are complete. Times that it gives up, or that the retention has deleted, are reported.

use std::sync::Arc;
use std::time::Duration;

use koios_chunk::{ChunkError, SeriesChunks, StoredSample, StoredValue};
use koios_model::timestamp::rfc3339;

use super::series_table::NO_SERIES;
use super::session::{NodeReply, Replaced};
use super::{SelectError, Session, StoredSelect, StoredSeries, compute};
use crate::drops::GapReason;
use crate::messages::LogContent;
use crate::progress::Window;
use crate::records::{self, EncodedHistogram, Record, Sample};
use crate::{TimeRange, Trouble};

const MINUTE_MS: i64 = 60_000;
/// Limits of the length of a window with samples. Prometheus refuses samples that are an hour older than its newest one, and
/// the last shard of a window is that far behind the first.
const WINDOW_MS: (i64, i64) = (1_000, 30 * MINUTE_MS);
/// The most shards that a node accepts.
const SHARDS_MAX: u32 = 64;
/// With more series in a shard, their number is doubled.
const SHARD_SERIES_MAX: u64 = 200_000;
/// A window has at least this many samples of each series, because its labels and chunks are fetched again for the next.
const SERIES_SAMPLES_MIN: usize = 20;
/// How long missing data is waited for, nanoseconds.
const PATIENCE_NS: u64 = 120_000_000_000;
/// Time between two checks whether incomplete times can be read, nanoseconds.
const CHECK_INTERVAL_NS: u64 = 60_000_000_000;
/// Incomplete times are given up at this age, milliseconds.
const INCOMPLETE_AGE_MAX_MS: i64 = 48 * 60 * MINUTE_MS;
/// How far before a window a sample is looked for, to show that the retention has not come so far, milliseconds.
const EARLIER_SAMPLES_MS: i64 = 24 * 60 * MINUTE_MS;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The sizes of the next window, and the waiting for data.
pub(super) struct BacklogReader {
    length_ms: i64,
    shards: u32,
    /// Since when data is missing.
    missing_ns: Option<u64>,
    checked_ns: u64,
    /// Incomplete times that are being sent again. They get no third attempt.
    retried: Option<TimeRange>,
}

impl Default for BacklogReader {
    fn default() -> Self {
        Self { length_ms: MINUTE_MS, shards: 1, missing_ns: None, checked_ns: 0, retried: None }
    }
}

fn length_ms((from, until): TimeRange) -> i64 {
    until.saturating_sub(from).saturating_add(1)
}

impl Session {
    pub(super) async fn send_backlog(&mut self) -> Result<Duration, Replaced> {
        let Some(window) = self.progress.window.or_else(|| self.next_window()) else {
            return Ok(Duration::ZERO);
        };
        let logs = self.ask_all(LogContent::Unsent { bytes: 0 }).await?;
        let times = (Self::first_unread(window, &logs), window.range.1);
        let Some(stored) = self.read_window(window, times).await else { return Ok(Duration::ZERO) };
        let is_retry =
            self.backlog.retried.is_some_and(|(from, until)| (from..=until).contains(&window.range.0));
        if self.waits_for(stored.missing.as_ref().filter(|_| !is_retry && !stored.is_lost)) {
            return Ok(RETRY_PAUSE);
        }
        self.progress.backlog.remove_until(window.range.1);
        if window.next == 0 {
            self.report_expired(window, &stored, &logs).await;
            self.read_exemplars(window.range).await;
        }
        let (samples, is_whole) = self.send_stored(&stored.series, times).await;
        if let Some((why, _)) = &stored.missing {
            let (queue, from, until) = (&self.queue.status.name, rfc3339(times.0), rfc3339(times.1));
            tracing::warn!(
                queue,
                from,
                until,
                err = why,
                "remote write has sent a part of its backlog without all data"
            );
            self.progress.incomplete.extend((!is_retry).then_some(window.range));
        }
        if !is_whole || is_retry && stored.missing.is_some() {
            self.queue.report_gap(GapReason::Unreadable, window.range);
        }
        self.queue.status.incomplete_reads.inc_by((stored.missing.is_some() || !is_whole).into());
        self.progress.window = Some(Window { next: window.next + 1, ..window }).filter(|w| w.next < w.shards);
        if self.progress.window.is_none() {
            self.table.age(length_ms(window.range).min(WINDOW_MS.1).unsigned_abs());
            self.resize(window, stored.series.len(), samples);
        }
        if self.progress.stored_ranges().next().is_some() {
            return Ok(Duration::ZERO);
        }
        self.backlog.length_ms = self.backlog.length_ms.min(MINUTE_MS);
        (self.backlog.missing_ns, self.backlog.retried) = (None, None);
        Ok(self.pause_after(samples))
    }

    /// Where the select for a window begins. Samples that have arrived since the backlog was made may be older than the
    /// window, and the window may have the next samples of their series.
    fn first_unread(window: Window, logs: &[NodeReply]) -> i64 {
        let unread = logs.iter().flat_map(|(_, reply, _)| reply.times.iter().chain(reply.lost.iter()));
        let oldest = window.range.0.saturating_sub(if window.shards < SHARDS_MAX { WINDOW_MS.1 } else { 0 });
        unread
            .filter(|range| range.1 >= oldest)
            .map(|range| range.0.max(oldest))
            .fold(window.range.0, i64::min)
    }

    /// Reports the beginning of a window if the retention has deleted it: the retention reaches so far, and neither that time
    /// nor the time before it has a sample. Under a retention by series, the samples of other series show nothing.
    async fn report_expired(&self, window: Window, stored: &StoredSeries, logs: &[NodeReply]) {
        let from = window.range.0;
        if let Some(kept_ms) = self.cluster.shortest_series_retention_ms(self.queue.tenant.as_deref())
            && let until = window.range.1.min(self.queue.clock.now_ms().saturating_sub(kept_ms))
            && from <= until
        {
            return self.queue.report_gap(GapReason::Retention, (from, until));
        }
        let first = stored.series.iter().flat_map(|series| &series.chunks).map(|chunk| chunk.min_time).min();
        let mut until = window.range.1.min(first.map_or(i64::MAX, |first| first.saturating_sub(1)));
        let age_ms = self.queue.clock.now_ms().saturating_sub(from);
        if !self.cluster.is_past_retention(self.queue.tenant.as_deref(), age_ms) {
            let expired = logs.iter().filter_map(|(_, reply, _)| reply.expired_until_ms).max();
            until = until.min(expired.unwrap_or(i64::MIN));
        }
        if until < from {
            return;
        }
        let earlier = Window { range: (from.saturating_sub(EARLIER_SAMPLES_MS), from), ..window };
        match self.cluster.select(StoredSelect { series_max: 100, ..self.select_of(earlier) }).await {
            Ok(found) if !found.series.is_empty() => {}
            Err(SelectError::TooLarge(_)) => {}
            _ => self.queue.report_gap(GapReason::Retention, (from, until)),
        }
    }

    /// `None` if the sizes were changed for another attempt.
    async fn read_window(&mut self, window: Window, times: TimeRange) -> Option<StoredSeries> {
        // Only a time without samples is passed in such long windows.
        let is_search = self.progress.window.is_none() && self.backlog.length_ms > WINDOW_MS.1;
        match self.cluster.select(StoredSelect { times, ..self.select_of(window) }).await {
            Ok(stored) if !is_search || stored.series.is_empty() && stored.missing.is_none() => Some(stored),
            Err(SelectError::TooLarge(_)) if !is_search && self.shrink(window) => None,
            Err(error) if !is_search => {
                let advice = "see the log of this node, and the limits in koios.query".to_owned();
                Some(StoredSeries { missing: Some((error.to_string(), advice)), ..StoredSeries::default() })
            }
            _ => {
                self.backlog.length_ms = (length_ms(window.range) / 8).max(MINUTE_MS);
                None
            }
        }
    }

    fn next_window(&self) -> Option<Window> {
        let (first, last) = (self.progress.backlog.iter().next()?, self.progress.backlog.iter().last()?);
        let until = first.1.min(first.0.saturating_add(self.backlog.length_ms - 1));
        // Samples of recent times still arrive. One that came between two windows would be overtaken by the next one.
        let is_recent = until > self.progress.read_ms - MINUTE_MS && self.backlog.shards < SHARDS_MAX;
        Some(Window {
            range: (first.0, if is_recent { last.1 } else { until }),
            shards: self.backlog.shards,
            next: 0,
        })
    }

    fn select_of(&self, window: Window) -> StoredSelect<'_> {
        StoredSelect {
            tenant: self.queue.tenant.as_deref(),
            times: window.range,
            shard: window.next,
            shards: window.shards,
            series_max: if window.shards < SHARDS_MAX { SHARD_SERIES_MAX } else { u64::MAX },
        }
    }

    /// Begins a window again with smaller steps. False if there are none.
    fn shrink(&mut self, window: Window) -> bool {
        if window.shards < SHARDS_MAX {
            self.backlog.shards = (window.shards * 2).min(SHARDS_MAX);
        } else if length_ms(window.range) > WINDOW_MS.0 {
            self.backlog.shards = SHARDS_MAX;
            self.backlog.length_ms = (length_ms(window.range) / 2).clamp(WINDOW_MS.0, WINDOW_MS.1);
        } else {
            return false;
        }
        self.progress.backlog.extend(self.progress.window.take().map(|window| window.range));
        true
    }

    /// Chooses the sizes of the next window by what the last step of this one had.
    fn resize(&mut self, window: Window, series: usize, samples: usize) {
        let wanted = self.queue.step_samples().max(series * SERIES_SAMPLES_MIN);
        let fitting = (length_ms(window.range) as f64 * wanted as f64 / samples.max(1) as f64) as i64;
        let longer = self.backlog.length_ms.saturating_mul(4);
        let is_empty = series == 0 && window.shards == 1 && self.backlog.missing_ns.is_none();
        self.backlog.length_ms =
            if is_empty { longer } else { fitting.min(longer).clamp(WINDOW_MS.0, WINDOW_MS.1) };
        let is_small = (series as u64) < SHARD_SERIES_MAX / 8;
        self.backlog.shards = if is_small { window.shards.div_ceil(2) } else { window.shards };
    }

    /// Reports missing data. Returns whether it is still waited for.
    fn waits_for(&mut self, missing: Option<&(String, String)>) -> bool {
        let now_ns = self.queue.clock.mono_ns();
        self.backlog.missing_ns = missing.map(|_| self.backlog.missing_ns.unwrap_or(now_ns));
        let waits = self.backlog.missing_ns.is_some_and(|since_ns| now_ns < since_ns + PATIENCE_NS);
        let trouble = missing.filter(|_| waits).map(|(cause, advice)| Trouble {
            cause: format!("waits for its backlog, because {cause}"),
            advice: advice.clone(),
        });
        self.queue.status.set_unreadable(trouble, now_ns);
        waits
    }

    /// Has the oldest incomplete times sent again if they can be read now.
    pub(super) async fn check_incomplete(&mut self) {
        let (now_ns, now_ms) = (self.queue.clock.mono_ns(), self.queue.clock.now_ms());
        let Some(range) = self.progress.incomplete.iter().next() else { return };
        if now_ns < self.backlog.checked_ns + CHECK_INTERVAL_NS {
            return;
        }
        self.backlog.checked_ns = now_ns;
        let probe = StoredSelect {
            series_max: 1_000,
            ..self.select_of(Window { range, shards: SHARDS_MAX, next: 0 })
        };
        match self.cluster.select(probe).await {
            Ok(StoredSeries { missing: None, .. }) | Err(SelectError::TooLarge(_)) => {
                self.lost.add(range);
                self.backlog.retried = Some(range);
            }
            _ if range.1 < now_ms - INCOMPLETE_AGE_MAX_MS => {
                self.queue.report_gap(GapReason::Unreadable, range)
            }
            _ => return,
        }
        self.progress.incomplete.remove_until(range.1);
    }

    async fn read_exemplars(&mut self, times: TimeRange) {
        if !self.queue.config.send_exemplars {
            return;
        }
        for (_, _, batch) in self.collect(LogContent::Exemplars(times)).await {
            compute(batch.len() / 100, || {
                records::decode_batch(&batch, |record| {
                    if let Record::Exemplar(series, exemplar) = record {
                        self.table.add_exemplar(&series, exemplar);
                    }
                })
            });
        }
    }

    /// Sends the samples of these times in portions. Returns their number with copies, and whether all chunks could be
    /// decoded.
    async fn send_stored(&mut self, mut rest: &[SeriesChunks], times: TimeRange) -> (usize, bool) {
        let (mut count, mut is_whole) = (0, true);
        while !rest.is_empty() {
            let mut samples = Vec::new();
            compute(rest.len() * SERIES_SAMPLES_MIN, || {
                while samples.len() < self.queue.step_samples()
                    && let Some(copies) = rest.chunk_by(|a, b| a.labels == b.labels).next()
                {
                    rest = &rest[copies.len()..];
                    let series = self.table.number(&copies[0].labels);
                    for copy in copies.iter().filter(|_| series != NO_SERIES) {
                        if let Err(error) = decode(copy, series, times, &mut samples) {
                            tracing::error!(series = %copy.labels, err = %error, "remote write leaves out a damaged chunk");
                            is_whole = false;
                        }
                    }
                }
            });
            count += samples.len();
            self.send(samples, true).await;
        }
        (count, is_whole)
    }
}

/// Appends the samples of all chunks that can be decoded.
fn decode(
    copy: &SeriesChunks,
    series: u32,
    times: TimeRange,
    out: &mut Vec<Sample>,
) -> Result<(), ChunkError> {
    let mut result = Ok(());
    for chunk in copy.chunks.iter().filter(|chunk| chunk.overlaps(times.0, times.1)) {
        let samples = StoredSample::decode(chunk.encoding, &chunk.data).unwrap_or_else(|error| {
            result = Err(error);
            Vec::new()
        });
        for StoredSample { t, v, start } in samples.into_iter().filter(|s| (times.0..=times.1).contains(&s.t))
        {
            let histogram = match &v {
                StoredValue::Float(_) => None,
                StoredValue::Histogram(h) => Some(Arc::new(EncodedHistogram::of_integers(h))),
                StoredValue::FloatHistogram(h) => Some(Arc::new(EncodedHistogram::of_floats(h))),
            };
            out.push(Sample {
                series,
                slot: copy.slot,
                has_exemplars: false,
                t,
                start,
                v: v.value(),
                histogram,
            });
        }
    }
    result
}
