//! Rejected samples: reasons, counts and messages.
//!
//! Owns the fixed set of reasons, the messages that senders search for (those of Prometheus: Grafana treats a 400 with
//! "duplicate sample for timestamp" as success), and a collection that counts all rejections and quotes the first few.
//! Senders keep the first 1 KiB of a response, so the counts come first.

use std::fmt::Write;

use koios_model::Labels;

use crate::sample_account::SampleAccount;

/// Maximum number of rejections quoted in a response; all are counted.
pub const QUOTED_MAX: usize = 10;
/// Maximum number of characters of a label set in a response or a log line.
pub const SHOWN_CHARS_MAX: usize = 300;

/// Why a sample, or a series with its samples, is not stored. A retry cannot help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum PushRejectReason {
    /// Older than the newest sample of its series, and no out-of-order window is configured.
    OutOfOrder = 0,
    /// The series already has another value at this time.
    Duplicate = 1,
    /// Older than the out-of-order window.
    TooOld = 2,
    /// Further in the future than allowed.
    TooFarInFuture = 3,
    /// Outside the accepted range, for a reason that is none of the others.
    OutOfBounds = 4,
    /// Spans, buckets, bounds or counts of a native histogram contradict each other.
    BadHistogram = 5,
    /// The limit for the number of series is reached.
    SeriesLimit = 6,
    /// Invalid labels: no metric name, an empty or repeated name, or a reference to an unknown symbol.
    InvalidLabels = 7,
    /// Too many labels, or labels that are too long.
    LabelLimit = 8,
    /// A version 2 series without samples and histograms.
    EmptySeries = 9,
    /// The tenant has as many series as it may. Unlike a full node, this is no reason to retry.
    TenantSeriesLimit = 10,
    /// The node has no memory for more series of this source. A retry would hold up the other series of the sender.
    NoMemory = 11,
    /// The metric has as many series as it may.
    MetricSeriesLimit = 12,
    /// A label names a tenant that is invalid, or for which the sender may not write.
    TenantDenied = 13,
    /// A label names a tenant that cannot take its part of the request.
    TenantLimit = 14,
}

impl PushRejectReason {
    /// All reasons, by number.
    pub const ALL: [Self; 15] = [
        Self::OutOfOrder,
        Self::Duplicate,
        Self::TooOld,
        Self::TooFarInFuture,
        Self::OutOfBounds,
        Self::BadHistogram,
        Self::SeriesLimit,
        Self::InvalidLabels,
        Self::LabelLimit,
        Self::EmptySeries,
        Self::TenantSeriesLimit,
        Self::NoMemory,
        Self::MetricSeriesLimit,
        Self::TenantDenied,
        Self::TenantLimit,
    ];

    /// Value of the `reason` label of metrics, also used between nodes.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::OutOfOrder => "out_of_order",
            Self::Duplicate => "duplicate",
            Self::TooOld => "too_old",
            Self::TooFarInFuture => "too_far_in_future",
            Self::OutOfBounds => "out_of_bounds",
            Self::BadHistogram => "bad_histogram",
            Self::SeriesLimit => "series_limit",
            Self::InvalidLabels => "invalid_labels",
            Self::LabelLimit => "label_limit",
            Self::EmptySeries => "empty_series",
            Self::TenantSeriesLimit => "tenant_series_limit",
            Self::NoMemory => "no_memory",
            Self::MetricSeriesLimit => "metric_series_limit",
            Self::TenantDenied => "tenant_denied",
            Self::TenantLimit => "tenant_limit",
        }
    }

    /// The reason with number `n`.
    pub fn from_u8(n: u8) -> Option<Self> {
        Self::ALL.get(usize::from(n)).copied()
    }

    /// Message for users and senders.
    pub fn text(self) -> &'static str {
        match self {
            Self::OutOfOrder => "out of order sample",
            Self::Duplicate => "duplicate sample for timestamp",
            Self::TooOld => "too old sample",
            Self::TooFarInFuture => "out of bounds: too far in the future",
            Self::OutOfBounds => "out of bounds",
            Self::BadHistogram => "invalid native histogram",
            Self::SeriesLimit => "limit of series reached",
            Self::InvalidLabels => "invalid labels",
            Self::LabelLimit => "label limit exceeded",
            Self::EmptySeries => "series without samples and histograms",
            Self::TenantSeriesLimit => "limit of series of the tenant reached",
            Self::NoMemory => "no memory for more series of this source, see /cluster",
            Self::MetricSeriesLimit => {
                "limit of series of the metric, or budget of series, reached, see /cluster"
            }
            Self::TenantDenied => "tenant in the label is invalid or not allowed for these credentials",
            Self::TenantLimit => "tenant in the label is over ingestion_burst_size or --tenants.max",
        }
    }
}

/// All rejections of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections {
    counts: [u64; PushRejectReason::ALL.len()],
    quoted: Vec<String>,
}

impl Rejections {
    /// Records that `samples` samples are rejected. `what` describes them and is called only while quotes are still
    /// collected.
    pub fn add(&mut self, reason: PushRejectReason, samples: u64, what: impl FnOnce() -> String) {
        self.counts[reason as usize] += samples.max(1);
        if self.quoted.len() < QUOTED_MAX {
            self.quoted.push(format!("{}: {}", reason.text(), what()));
        }
    }

    /// Counts all of them as received and dropped.
    pub(crate) fn count_in(&self, account: &SampleAccount) {
        for reason in PushRejectReason::ALL.into_iter().filter(|reason| self.count(*reason) > 0) {
            let example =
                self.quoted.iter().find_map(|quote| quote.strip_prefix(reason.text())?.strip_prefix(": "));
            account.count(self.count(reason), 0, 0);
            account
                .count_dropped(reason, self.count(reason), None, || example.unwrap_or_default().to_owned());
        }
    }

    /// Whether nothing was refused.
    pub fn is_empty(&self) -> bool {
        self.counts.iter().all(|n| *n == 0)
    }

    /// Number of samples rejected for this reason. A series without samples counts as one.
    pub fn count(&self, reason: PushRejectReason) -> u64 {
        self.counts[reason as usize]
    }

    /// Number of all rejections.
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Body of a response: the number of stored samples, counts by reason, then the first few rejections.
    pub fn text(&self, stored: u64) -> String {
        let mut text = format!("{} refused, {stored} stored: ", self.total());
        let some = PushRejectReason::ALL.into_iter().filter(|r| self.count(*r) > 0);
        for (i, reason) in some.enumerate() {
            let comma = if i > 0 { ", " } else { "" };
            let _ = write!(text, "{comma}{} {}", self.count(reason), reason.text());
        }
        text.push_str(". Sending them again does not help.\n");
        for quote in &self.quoted {
            text.push_str(quote);
            text.push('\n');
        }
        text
    }
}

/// A label set as text, shortened when it is long.
pub fn display_labels(labels: &Labels) -> String {
    truncate_text(labels.to_string())
}

/// Shortens a text when it is long.
pub fn truncate_text(text: String) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_words_are_distinct() {
        for (n, reason) in PushRejectReason::ALL.into_iter().enumerate() {
            assert_eq!((reason as usize, PushRejectReason::from_u8(n as u8)), (n, Some(reason)));
        }
        let words: std::collections::BTreeSet<_> = PushRejectReason::ALL.map(PushRejectReason::as_str).into();
        let texts: std::collections::BTreeSet<_> = PushRejectReason::ALL.map(PushRejectReason::text).into();
        assert_eq!((words.len(), texts.len()), (PushRejectReason::ALL.len(), PushRejectReason::ALL.len()));
    }

    #[test]
    fn counts_all_and_quotes_some() {
        let mut f = Rejections::default();
        assert!(f.is_empty());
        for i in 0..30 {
            f.add(PushRejectReason::TooOld, 2, || format!("n{i}"));
        }
        f.add(PushRejectReason::EmptySeries, 0, || "never quoted".to_owned());
        let text = f.text(5);
        assert!(text.starts_with("61 refused, 5 stored: 60 too old sample, 1 series without"), "{text}");
        assert_eq!(text.lines().count(), 1 + QUOTED_MAX);
        assert!(text.ends_with("too old sample: n9\n"));
    }

    #[test]
    fn long_labels_are_cut_at_a_character() {
        let long = Labels::from_pairs([("__name__", "a"), ("b", "é".repeat(500).as_str())]);
        let text = display_labels(&long);
        assert_eq!(text.chars().count(), SHOWN_CHARS_MAX + 1);
    }
}
