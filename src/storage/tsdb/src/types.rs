//! Input and results of a shard's operations.

use std::sync::Arc;

use koios_chunk::IntHistogram;
use koios_model::histogram::FloatHistogram;
use koios_model::{Exemplar, Labels, ReplicaSlot};

/// Reference of a series within one shard. It is valid until the series is removed. Then appends to it are
/// refused with `RejectReason::UnknownRef`, and the caller sends the labels again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeriesRef(pub u64);

impl SeriesRef {
    /// No series: returned for a refused entry with labels.
    pub const NONE: Self = Self(0);
}

/// A position in the WAL (log sequence number). Everything up to it was written. Positions of one shard only
/// grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    pub(crate) fn new(segment: u64, offset: u64) -> Self {
        Self((segment << 32) | offset)
    }
}

/// How an entry identifies its series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeriesKey {
    /// By the reference that an earlier append returned.
    Ref(SeriesRef),
    /// By replica slot and labels. The series is created if it does not exist.
    New(ReplicaSlot, Labels),
}

/// Value of a sample.
#[derive(Clone, Debug, PartialEq)]
pub enum HeadValue {
    /// A float or a staleness marker. After a histogram, the marker is stored as a histogram.
    Float(f64),
    /// A native histogram with integer counts.
    Histogram(Arc<IntHistogram>),
    /// A native histogram with float counts.
    FloatHistogram(Arc<FloatHistogram>),
    /// One of the others and its start timestamp, made by `with_start`. A variant and not a field, so that samples
    /// without one take no more memory.
    WithStart(Arc<(Self, i64)>),
}

impl From<f64> for HeadValue {
    fn from(v: f64) -> Self {
        Self::Float(v)
    }
}

impl HeadValue {
    /// The value with a start timestamp in milliseconds. The unknown one, 0, changes nothing.
    #[inline]
    #[must_use]
    pub fn with_start(self, start: i64) -> Self {
        if start == 0 { self } else { Self::WithStart(Arc::new((self.split_start().0.clone(), start))) }
    }

    /// The float or histogram, and its start timestamp, 0 if unknown.
    #[inline]
    pub fn split_start(&self) -> (&Self, i64) {
        match self {
            Self::WithStart(both) => (&both.0, both.1),
            plain => (plain, 0),
        }
    }

    /// Bytes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Float(_) => 0,
            Self::Histogram(h) => size_of_val(&**h) + h.heap_bytes(),
            Self::FloatHistogram(h) => h.memory_bytes(),
            Self::WithStart(both) => size_of_val(&**both) + both.0.heap_bytes(),
        }
    }

    /// Whether two samples are equal: floats by their bits, histograms by content.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => a.to_bits() == b.to_bits(),
            (Self::Histogram(a), Self::Histogram(b)) => a == b,
            (Self::FloatHistogram(a), Self::FloatHistogram(b)) => {
                a == b && koios_model::is_stale(a.sum) == koios_model::is_stale(b.sum)
            }
            _ => false,
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        match self {
            Self::Float(v) => koios_model::is_stale(*v),
            Self::Histogram(h) => koios_model::is_stale(h.sum),
            Self::FloatHistogram(h) => h.is_stale(),
            Self::WithStart(both) => both.0.is_stale(),
        }
    }

    /// The staleness marker in this kind of value.
    pub(crate) fn stale_of_kind(&self) -> Self {
        match self {
            Self::WithStart(both) => both.0.stale_of_kind(),
            Self::Float(_) => Self::Float(koios_model::stale_nan()),
            Self::Histogram(_) => Self::Histogram(Arc::new(IntHistogram::stale())),
            Self::FloatHistogram(_) => {
                let stale = FloatHistogram { sum: koios_model::stale_nan(), ..FloatHistogram::default() };
                Self::FloatHistogram(Arc::new(stale))
            }
        }
    }

    /// Zero in this kind of value. A histogram keeps the layout of its buckets.
    pub(crate) fn zero_of_kind(&self) -> Self {
        match self {
            Self::WithStart(both) => both.0.zero_of_kind(),
            Self::Float(_) => Self::Float(0.0),
            Self::Histogram(h) => Self::Histogram(Arc::new(IntHistogram {
                schema: h.schema,
                zero_threshold: h.zero_threshold,
                custom_values: h.custom_values.clone(),
                ..IntHistogram::default()
            })),
            Self::FloatHistogram(h) => Self::FloatHistogram(Arc::new(FloatHistogram {
                schema: h.schema,
                zero_threshold: h.zero_threshold,
                custom_values: h.custom_values.clone(),
                ..FloatHistogram::default()
            })),
        }
    }

    /// Whether the spans match the number of buckets.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Float(_) => true,
            // Shards check values after `split_start`, so this one would have two start timestamps.
            Self::WithStart(_) => false,
            Self::Histogram(h) => h.validate().is_ok(),
            Self::FloatHistogram(h) => h.is_stale() || h.validate().is_ok(),
        }
    }
}

/// One sample of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct SampleEntry {
    /// A known reference, or the labels of a series that may be new.
    pub series: SeriesKey,
    /// Milliseconds since the epoch.
    pub t: i64,
    /// A float or a native histogram.
    pub v: HeadValue,
}

/// Samples that become readable together.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppendBatch {
    /// In the order in which they are appended.
    pub entries: Vec<SampleEntry>,
    /// Whether it is a scrape in which some entries have labels. See `Shard::mark_scraped`.
    pub names_scraped_series: bool,
    /// Whether it may be the backlog of a sender. See `ShardOptions::backlog_ms`.
    pub is_pushed: bool,
    /// Set if it is a scrape in a reserve slot.
    pub reserve: Option<ReserveScrape>,
}

/// A scrape that loses against any other of its interval in a lower slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReserveScrape {
    /// The key of its target.
    pub target: u64,
    /// The slot in which readers find its samples.
    pub slot: ReplicaSlot,
    /// Its scheduled time.
    pub t: i64,
    /// That of the target's last scrape before it on this node.
    pub previous: i64,
}

/// One exemplar of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct ExemplarEntry {
    /// The series. It must exist.
    pub series: SeriesKey,
    /// Its own labels, value and timestamp.
    pub exemplar: Exemplar,
    /// False if its source gave it no time, so that it has that of its sample. Then it is a repetition if the last
    /// exemplar of the series has the same labels and value.
    pub has_own_time: bool,
}

/// Result of appending exemplars.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExemplarAppendResult {
    /// The exemplars are durable once the syncer reports at least this position.
    pub lsn: Lsn,
    /// Number of new exemplars.
    pub stored: u64,
    /// Refused exemplars, by position in the batch. Repetitions are neither stored nor rejected.
    pub rejected: Vec<(usize, ExemplarRejectReason)>,
}

/// Why an exemplar was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ExemplarRejectReason {
    /// The maximum number of exemplars is 0.
    #[error("exemplar storage is disabled")]
    Disabled,
    /// Label names and values have more than 128 characters in total.
    #[error("label length for exemplar exceeds maximum of 128 UTF-8 characters")]
    LabelsTooLong,
    /// Too far before the newest exemplar of the series.
    #[error("out of order exemplar")]
    OutOfOrder,
    /// The series does not exist.
    #[error("unknown series of an exemplar")]
    UnknownSeries,
}

/// Exemplars of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct SeriesExemplars {
    /// The replica slot that they come from.
    pub slot: ReplicaSlot,
    /// Labels of the series, without the replica label.
    pub labels: Labels,
    /// The exemplars, ordered by time.
    pub exemplars: Vec<Exemplar>,
}

/// Counters of the exemplars of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExemplarStats {
    /// Exemplars in memory.
    pub stored: u64,
    /// Series with exemplars.
    pub series: u64,
    /// Maximum number of exemplars.
    pub max: u64,
    /// Exemplars accepted since the shard was opened, with those from the replay.
    pub appended: u64,
    /// Exemplars refused because the series already has a newer one.
    pub out_of_order: u64,
    /// Time of the newest; `i64::MIN` when there is none.
    pub newest: i64,
}

/// Result of appending a batch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppendResult {
    /// The samples that `HeadEncodings::start_zeros` has added, with their series.
    pub zeros: Vec<(SeriesRef, SampleEntry)>,
    /// The batch is durable once the syncer reports at least this position.
    pub lsn: Lsn,
    /// For each entry, the reference to use next time. `SeriesRef::NONE` for a refused entry without a known
    /// series.
    pub refs: Vec<SeriesRef>,
    /// Refused samples, by position in the batch. All others were accepted.
    pub rejected: Vec<(usize, RejectReason)>,
}

/// Why a sample was refused. The other samples of its batch are not affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RejectReason {
    /// Older than the newest sample of its series.
    #[error("out of order sample")]
    OutOfOrder,
    /// The series has another value at this time.
    #[error("duplicate sample for timestamp")]
    Duplicate,
    /// Older than the oldest time that the head accepts.
    #[error("too old sample")]
    TooOld,
    /// Further ahead of the clock than allowed.
    #[error("sample is too far in the future")]
    TooFarInFuture,
    /// The histogram's spans do not match its buckets, or its schema is not supported.
    #[error("histogram is inconsistent")]
    BadHistogram,
    /// The reference is unknown, or its series was removed: send the labels.
    #[error("unknown series reference")]
    UnknownRef,
    /// The node has its maximum number of series.
    #[error("the node has its maximum number of series")]
    SeriesLimit,
    /// Memory is short, and the source of the series has added too many lately.
    #[error("no memory for more series of this source, see /cluster")]
    NoMemory,
    /// The metric has its maximum number of series.
    #[error("the metric has its maximum number of series, or their budget is used up")]
    MetricLimit,
}

impl RejectReason {
    /// Whether the series of the sample is new, and was not created.
    pub fn refuses_series(self) -> bool {
        matches!(self, Self::SeriesLimit | Self::NoMemory | Self::MetricLimit)
    }
}
