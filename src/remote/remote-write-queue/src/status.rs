//! What a queue shows of itself: Prometheus' metrics, and what goes wrong with its fix.
//!
//! Counters count what this node has sent. The times come from the progress, so that every node shows those of the cluster.

use koios_model::timestamp::rfc3339;
use koios_remote_api::{DropReason, SampleAccount, SampleAccounts};
use koios_telemetry::{Counter, DURATION_BUCKETS, Gauge, Histogram, MetricWriter};
use parking_lot::Mutex;

use crate::drops::{GAPS, GapReason, OMISSION_LABELS, Omission};
use crate::records::Sample;
use crate::{ArrivalLog, Progress, Queue, TimeRange};

const SECOND_NS: u64 = 1_000_000_000;
/// A failure that goes on is shown after this time.
const SHOWN_AFTER_NS: u64 = 3 * SECOND_NS;
/// A refusal is shown for this time, and logged once in it.
const REFUSAL_SHOWN_NS: u64 = 60 * SECOND_NS;
/// A gap is shown for this time.
const GAP_SHOWN_NS: u64 = 600 * SECOND_NS;
/// A queue counts as behind when it has not reached this much before the present, milliseconds.
const BEHIND_MS: i64 = 15_000;
/// It is shown as behind from this delay on, milliseconds.
const FAR_BEHIND_MS: i64 = 300_000;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Float,
    Histogram,
    Exemplar,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::Float, Self::Histogram, Self::Exemplar];

    pub fn of(sample: &Sample) -> Self {
        if sample.histogram.is_some() { Self::Histogram } else { Self::Float }
    }
}

/// What goes wrong, and the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// What the queue does, as the rest of a sentence that begins with its name.
    pub cause: String,
    /// The fix.
    pub advice: String,
}

/// A trouble with its time, monotonic nanoseconds.
type TroubleSince = Mutex<Option<(Trouble, u64)>>;

#[derive(Default)]
struct KindCounters {
    sent: Counter,
    failed: Counter,
    retried: Counter,
    dropped: [Counter; OMISSION_LABELS.len()],
    pending: Gauge,
}

/// The gaps for one reason.
#[derive(Default)]
struct Gaps {
    total_ms: Counter,
    /// From the first to the last time of the recent ones, and when the last one was found.
    recent: Mutex<Option<(TimeRange, u64)>>,
}

impl Gaps {
    fn recent(&self, now_ns: u64) -> Option<TimeRange> {
        self.recent.lock().filter(|(_, found_ns)| now_ns < found_ns + GAP_SHOWN_NS).map(|(range, _)| range)
    }
}

fn gap_trouble(reason: DropReason, (from, until): TimeRange) -> Trouble {
    Trouble {
        cause: format!(
            "has lost the unsent samples from {} to {}, because {}",
            rfc3339(from),
            rfc3339(until),
            reason.text
        ),
        advice: reason.advice.to_owned(),
    }
}

/// The counters and troubles of one queue on this node. They outlast a reload.
pub struct QueueStatus {
    /// The label `remote_name`.
    pub name: String,
    /// What became of the samples that this node has read for the queue, copies included.
    pub account: SampleAccount,
    gaps: [Gaps; GAPS.len()],
    kinds: [KindCounters; 3],
    durations: Histogram,
    is_sender: Gauge,
    pub(crate) shards: Gauge,
    pub(crate) desired_shards: Gauge,
    pub(crate) bytes: Counter,
    pub(crate) late: Counter,
    pub(crate) incomplete_reads: Counter,
    pub(crate) metadata_sent: Counter,
    pub(crate) metadata_failed: Counter,
    pub(crate) metadata_retried: Counter,
    pub(crate) metadata_bytes: Counter,
    retrying: TroubleSince,
    unreadable: TroubleSince,
    refused: TroubleSince,
}

impl QueueStatus {
    /// Nothing is counted yet. An entry without a name gets six digits of its id, as in Prometheus.
    pub fn new(id: u64, name: Option<&str>, accounts: &SampleAccounts) -> Self {
        let name = name.map_or_else(|| format!("{:06x}", id >> 40), str::to_owned);
        Self {
            account: accounts.open("remote_write_queue", &name),
            name,
            gaps: Default::default(),
            kinds: Default::default(),
            durations: Histogram::new([DURATION_BUCKETS, &[25.0, 60.0, 120.0, 300.0]].concat().into()),
            is_sender: Gauge::default(),
            shards: Gauge::default(),
            desired_shards: Gauge::default(),
            bytes: Counter::default(),
            late: Counter::default(),
            incomplete_reads: Counter::default(),
            metadata_sent: Counter::default(),
            metadata_failed: Counter::default(),
            metadata_retried: Counter::default(),
            metadata_bytes: Counter::default(),
            retrying: Mutex::default(),
            unreadable: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// Notes that this node begins or ends to send, and clears what belongs to an earlier session.
    pub fn set_sender(&self, is_sender: bool) {
        self.is_sender.set(f64::from(u8::from(is_sender)));
        let gauges = self.kinds.iter().map(|kind| &kind.pending).chain([&self.shards, &self.desired_shards]);
        gauges.for_each(|gauge| gauge.set(0.0));
        [&self.retrying, &self.unreadable, &self.refused].iter().for_each(|trouble| *trouble.lock() = None);
    }

    /// Whether requests of this node are being repeated.
    pub fn is_retrying(&self) -> bool {
        self.retrying.lock().is_some()
    }

    fn count(&self, counts: [u64; 3], counter: fn(&KindCounters) -> &Counter) {
        self.kinds.iter().zip(counts).for_each(|(kind, count)| counter(kind).inc_by(count));
    }

    pub(crate) fn count_request(&self, counts: [u64; 3], took_ns: u64) {
        self.count(counts, |kind| &kind.sent);
        self.durations.observe(took_ns as f64 / 1e9);
    }

    pub(crate) fn count_retried(&self, counts: [u64; 3]) {
        self.count(counts, |kind| &kind.retried);
    }

    pub(crate) fn count_failed(&self, counts: [u64; 3]) {
        self.count(counts, |kind| &kind.failed);
    }

    pub(crate) fn count_dropped(&self, kind: Kind, reason: Omission, count: u64) {
        if let Some(counter) = self.kinds[kind as usize].dropped.get(reason as usize) {
            counter.inc_by(count);
        }
    }

    pub(crate) fn add_pending(&self, counts: [u64; 3], sign: f64) {
        self.kinds.iter().zip(counts).for_each(|(kind, count)| kind.pending.add(sign * count as f64));
    }

    pub(crate) fn set_retrying(&self, trouble: Option<Trouble>, now_ns: u64) {
        self.set_lasting("send", &self.retrying, trouble, now_ns);
    }

    pub(crate) fn set_unreadable(&self, trouble: Option<Trouble>, now_ns: u64) {
        self.set_lasting("read", &self.unreadable, trouble, now_ns);
    }

    /// A trouble is logged when it is first shown, because a single failed request is normal.
    fn set_lasting(&self, step: &str, cell: &TroubleSince, trouble: Option<Trouble>, now_ns: u64) {
        let mut cell = cell.lock();
        *cell = trouble.map(|trouble| match cell.take() {
            Some((_, since_ns)) if since_ns > 0 && now_ns >= since_ns + SHOWN_AFTER_NS => (trouble, 0),
            earlier => (trouble, earlier.map_or(now_ns.max(1), |(_, since_ns)| since_ns)),
        });
        let shown = cell.as_ref().filter(|(_, since_ns)| *since_ns == 0);
        let error = shown.map(|(Trouble { cause, advice }, _)| format!("{cause}. To fix it: {advice}"));
        koios_telemetry::log_state!(error, "remote write fails", queue = self.name, step = step);
    }

    pub(crate) fn set_refused(&self, trouble: Trouble, now_ns: u64) {
        let mut refused = self.refused.lock();
        if refused.as_ref().is_none_or(|(_, at_ns)| at_ns / REFUSAL_SHOWN_NS != now_ns / REFUSAL_SHOWN_NS) {
            self.log(&trouble);
        }
        *refused = Some((trouble, now_ns));
    }

    fn log(&self, Trouble { cause, advice }: &Trouble) {
        tracing::warn!(queue = self.name, problem = cause, fix = advice, "remote write fails");
    }
}

impl Queue {
    /// Counts, logs and shows that samples of these times will never be sent.
    pub(crate) fn report_gap(&self, reason: GapReason, (from, until): TimeRange) {
        let (gaps, now_ns) = (&self.status.gaps[reason as usize], self.clock.mono_ns());
        gaps.total_ms.inc_by(until.abs_diff(from).saturating_add(1));
        let all = gaps.recent(now_ns).map_or((from, until), |known| (known.0.min(from), known.1.max(until)));
        *gaps.recent.lock() = Some((all, now_ns));
        self.status.log(&gap_trouble(GAPS[reason as usize], (from, until)));
    }

    /// Logs the backlog of a queue that leaves the configuration, if this node sends it.
    pub fn report_removal(&self, log: &ArrivalLog) {
        let is_behind = |p: &Progress| self.status.is_retrying() || p.stored_ranges().next().is_some();
        if let Some(progress) = log.progress(self.id).filter(|p| p.sender == *log.process() && is_behind(p)) {
            let (queue, since) = (&self.status.name, rfc3339(progress.reached_ms()));
            tracing::warn!(
                queue,
                since,
                "a removed remote write queue has unsent samples. To send them, put its entry back within ten minutes"
            );
        }
    }

    /// The gaps that this node has found, and what goes wrong if it sends the queue. A loss comes first.
    pub fn troubles(&self, log: &ArrivalLog) -> Vec<Trouble> {
        let (status, now_ns) = (&self.status, self.clock.mono_ns());
        let progress = log.progress(self.id).filter(|_| status.is_sender.get() > 0.0);
        let gaps = GAPS.into_iter().zip(&status.gaps);
        let gaps = gaps.filter_map(|(reason, gaps)| Some(gap_trouble(reason, gaps.recent(now_ns)?)));
        let lasting =
            |cell: &TroubleSince| cell.lock().clone().filter(|(_, ns)| now_ns >= ns + SHOWN_AFTER_NS);
        let refused = status.refused.lock().clone().filter(|(_, at_ns)| now_ns < at_ns + REFUSAL_SHOWN_NS);
        let waiting = lasting(&status.retrying).or_else(|| lasting(&status.unreadable));
        let waiting = waiting.map(|(trouble, _)| trouble).or_else(|| self.lag(&progress?));
        // The query of a URL may have a key.
        let url = self.config.url.to_string();
        let url = url.split('?').next().unwrap_or_default();
        let named = |Trouble { cause, advice }| Trouble {
            cause: format!("remote write queue {:?} to {url} {cause}", status.name),
            advice,
        };
        gaps.chain(refused.map(|(trouble, _)| trouble)).chain(waiting).map(named).collect()
    }

    fn lag(&self, progress: &Progress) -> Option<Trouble> {
        if let Some((from, until)) = progress.incomplete.iter().next() {
            return Some(Trouble {
                cause: format!("could not read all samples from {} to {}", rfc3339(from), rfc3339(until)),
                advice: "start the nodes or the bucket that are away. These times are then sent again"
                    .to_owned(),
            });
        }
        (progress.reached_ms() < self.clock.now_ms() - FAR_BEHIND_MS).then(|| Trouble {
            cause: "is more than five minutes behind".to_owned(),
            advice: "wait while it sends its backlog. If it does not catch up, raise queue_config.max_shards"
                .to_owned(),
        })
    }

    /// Reports the metrics of the queue.
    pub fn export(&self, log: &ArrivalLog, out: &mut MetricWriter) {
        let (status, url) = (&self.status, self.config.url.to_string());
        let labels = &[("remote_name", &*status.name), ("url", &*url)];
        let kinds =
            [("samples", "float samples"), ("histograms", "native histograms"), ("exemplars", "exemplars")];
        for ((kind, what), counters) in kinds.into_iter().zip(&status.kinds) {
            let name = |end: &str| format!("prometheus_remote_storage_{kind}_{end}");
            for (end, which, counter) in [
                ("total", "in all requests, repeated ones included", &counters.sent),
                (
                    "failed_total",
                    "that the receiver has refused for good or has not confirmed",
                    &counters.failed,
                ),
                ("retried_total", "in requests that had to be repeated", &counters.retried),
            ] {
                out.counter(&name(end), &format!("Total number of {what} {which}."), labels, counter.get());
            }
            for (reason, counter) in OMISSION_LABELS.into_iter().zip(&counters.dropped) {
                let help = format!("Total number of {what} that were not sent, by reason.");
                out.counter(
                    &name("dropped_total"),
                    &help,
                    &[labels[0], labels[1], ("reason", reason)],
                    counter.get(),
                );
            }
            let help =
                format!("Number of {what} in memory that wait for a response. The backlog does not count.");
            out.gauge(&name("pending"), &help, labels, counters.pending.get());
        }
        for (reason, gaps) in GAPS.iter().zip(&status.gaps) {
            out.counter(
                "koios_remote_write_queue_lost_seconds_total",
                "Total length of the times whose samples were deleted or unreadable before they were sent.",
                &[labels[0], labels[1], ("reason", reason.name)],
                (gaps.total_ms.get() / 1000.0).ceil(),
            );
        }
        self.export_requests(labels, out);
        self.export_gauges(log, labels, out);
    }

    fn export_requests(&self, labels: &[(&str, &str)], out: &mut MetricWriter) {
        let status = &self.status;
        for (name, what, counter) in [
            (
                "prometheus_remote_storage_bytes_total",
                "compressed bytes of answered requests with samples",
                &status.bytes,
            ),
            (
                "prometheus_remote_storage_metadata_total",
                "entries in requests with metadata",
                &status.metadata_sent,
            ),
            (
                "prometheus_remote_storage_metadata_bytes_total",
                "compressed bytes of requests with metadata",
                &status.metadata_bytes,
            ),
            (
                "prometheus_remote_storage_metadata_failed_total",
                "metadata entries that the receiver has refused",
                &status.metadata_failed,
            ),
            (
                "prometheus_remote_storage_metadata_retried_total",
                "metadata entries that were left for the next interval",
                &status.metadata_retried,
            ),
            (
                "prometheus_remote_storage_enqueue_retries_total",
                "waits for a full shard. It stays 0",
                &Counter::default(),
            ),
            (
                "koios_remote_write_queue_late_samples_total",
                "samples that were sent after a newer one of their series",
                &status.late,
            ),
            (
                "koios_remote_write_queue_incomplete_reads_total",
                "parts of the backlog that were sent without all their data",
                &status.incomplete_reads,
            ),
        ] {
            out.counter(name, &format!("Total number of {what}."), labels, counter.get());
        }
        out.histogram(
            "prometheus_remote_storage_sent_batch_duration_seconds",
            "Duration of requests with samples.",
            labels,
            &status.durations,
        );
    }

    fn export_gauges(&self, log: &ArrivalLog, labels: &[(&str, &str)], out: &mut MetricWriter) {
        let (status, queue, progress) = (&self.status, &self.config.queue, log.progress(self.id));
        let delay_ms =
            progress.as_ref().map_or(0, |p| self.clock.now_ms().saturating_sub(p.reached_ms()).max(0));
        let sent = progress.map_or(0.0, |progress| (progress.newest_sent_ms / 1000) as f64);
        let newest = if delay_ms > BEHIND_MS { log.newest_seconds().max(sent) } else { sent };
        for (name, help, value) in [
            (
                "prometheus_remote_storage_queue_highest_sent_timestamp_seconds",
                "Time of the newest sample that the receiver has stored, whichever node has sent it.",
                sent,
            ),
            (
                "prometheus_remote_storage_queue_highest_timestamp_seconds",
                "Time of the newest sample that was sent or waits.",
                newest,
            ),
            (
                "prometheus_remote_storage_shards",
                "Number of requests that this node may send at a time now.",
                status.shards.get(),
            ),
            (
                "prometheus_remote_storage_shards_desired",
                "Number of shards that the load asks for.",
                status.desired_shards.get(),
            ),
            ("prometheus_remote_storage_shards_min", "`min_shards` of the queue.", queue.min_shards as f64),
            ("prometheus_remote_storage_shards_max", "`max_shards` of the queue.", queue.max_shards as f64),
            ("prometheus_remote_storage_shard_capacity", "`capacity` of the queue.", queue.capacity as f64),
            (
                "prometheus_remote_storage_max_samples_per_send",
                "`max_samples_per_send` of the queue.",
                queue.max_samples_per_send as f64,
            ),
            (
                "koios_remote_write_queue_is_sender",
                "1 if this node sends the queue, else 0.",
                status.is_sender.get(),
            ),
            (
                "koios_remote_write_queue_delay_seconds",
                "How far the queue is behind the present.",
                delay_ms as f64 / 1000.0,
            ),
        ] {
            out.gauge(name, help, labels, value);
        }
    }
}
