//! Finds the sources whose series grow, while memory is short.
//!
//! A source may add series until it has lately added a share of the room that is left, as with the dynamic thresholds of
//! shared buffers (Choudhury and Hahne, 1998). So the fastest one is stopped first, and the rest of the room stays for
//! the others. A narrow source has a smaller share than the wider ones that contain it. Refused series count too, so a
//! source stays refused until it slows down.
//!
//! Bound: the counts are a count-min sketch of fixed size.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use koios_model::{Labels, METRIC_NAME};
use koios_tenant::STORED_LABEL;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// With 50 sources at their limit, one other in a million is mistaken for them.
const ROWS: usize = 3;
const COLUMNS: usize = 8192;
/// After this many ticks the counts lose a 32nd, which halves them in four minutes.
const DECAY_TICKS: u64 = 10;

/// What the series of a source have in common, from narrow to wide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceKind {
    /// Metric name, `job` and `instance`.
    MetricOfTarget,
    /// Metric name and `job`.
    MetricOfJob,
    /// `job` and `instance`.
    Target,
    /// `job`.
    Job,
    /// Only the tenant, which the others include.
    Tenant,
    /// Metric name. Only for the limits of metrics.
    Metric,
}

/// Each kind with its share of the room, in eighths.
const SHARES: [(SourceKind, u64); 5] = [
    (SourceKind::MetricOfTarget, 1),
    (SourceKind::MetricOfJob, 2),
    (SourceKind::Target, 4),
    (SourceKind::Job, 8),
    (SourceKind::Tenant, 16),
];

impl SourceKind {
    /// The labels that name such a source, beside the tenant.
    pub fn label_names(self) -> &'static [&'static str] {
        match self {
            Self::MetricOfTarget => &[METRIC_NAME, "job", "instance"],
            Self::MetricOfJob => &[METRIC_NAME, "job"],
            Self::Target => &["job", "instance"],
            Self::Job => &["job"],
            Self::Tenant => &[],
            Self::Metric => &[METRIC_NAME],
        }
    }

    /// Identifies the source of this kind that a series has.
    pub(super) fn key(self, labels: &Labels) -> u64 {
        let names = self.label_names().iter().chain([&STORED_LABEL]);
        names.fold(self as u64, |seed, name| xxh3_64_with_seed(labels.value(name).as_bytes(), seed))
    }
}

/// The sources of a series, and their shares. Results of rules do not belong to the target whose labels they have.
fn sources(labels: &Labels) -> &'static [(SourceKind, u64)] {
    let name = labels.metric_name();
    let is_of_rule = name.contains(':') || name.starts_with("ALERTS");
    let count = if is_of_rule { 2 } else { SHARES.len() - usize::from(labels.get(STORED_LABEL).is_none()) };
    &SHARES[..count]
}

pub(super) struct SourceGrowth {
    counts: Box<[AtomicU32]>,
    ticks: AtomicU64,
}

impl std::fmt::Debug for SourceGrowth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceGrowth").finish_non_exhaustive()
    }
}

impl Default for SourceGrowth {
    fn default() -> Self {
        Self { counts: (0..ROWS * COLUMNS).map(|_| AtomicU32::new(0)).collect(), ticks: AtomicU64::new(0) }
    }
}

impl SourceGrowth {
    fn cells(&self, kind: SourceKind, labels: &Labels) -> [&AtomicU32; ROWS] {
        let key = kind.key(labels);
        std::array::from_fn(|row| &self.counts[row * COLUMNS + (key >> (16 * row)) as usize % COLUMNS])
    }

    /// Counts a series that was taken.
    pub fn add(&self, labels: &Labels) {
        for cell in sources(labels).iter().flat_map(|(kind, _)| self.cells(*kind, labels)) {
            cell.fetch_add(1, Relaxed);
        }
    }

    /// The narrowest source of `count` new series that has used its share of `room`. They are counted for it, up to half
    /// its share more: that is gone two minutes after the last refusal.
    pub fn refuse(&self, labels: &Labels, count: u64, room: u64) -> Option<SourceKind> {
        sources(labels).iter().find_map(|(kind, eighths)| {
            let (cells, share) = (self.cells(*kind, labels), room.saturating_mul(*eighths).div_ceil(8));
            let grown =
                cells.iter().map(|cell| u64::from(cell.load(Relaxed))).min().filter(|n| *n >= share)?;
            let next = u32::try_from((grown + count).min(share + share / 2)).unwrap_or(u32::MAX);
            cells.iter().for_each(|cell| _ = cell.fetch_max(next, Relaxed));
            Some(*kind)
        })
    }

    pub fn tick(&self) {
        if self.ticks.fetch_add(1, Relaxed).is_multiple_of(DECAY_TICKS) {
            for cell in self.counts.iter().filter(|cell| cell.load(Relaxed) > 0) {
                cell.fetch_sub(cell.load(Relaxed).div_ceil(32), Relaxed);
            }
        }
    }
}
