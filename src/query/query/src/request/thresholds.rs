//! The sizes at which a select changes its route or its thread. They change what it costs, never its result.

/// All of them. Nodes use the defaults, and tests set others.
#[derive(Clone, Debug)]
pub struct Thresholds {
    /// With fewer series in the whole cluster, fetching all copies costs less than a second request to each node.
    pub pushdown_series_min: usize,
    /// The same if blocks are read, in which a series has more samples.
    pub pushdown_series_min_with_blocks: usize,
    /// The same for each other holder.
    pub pushdown_series_min_per_holder: usize,
    /// The most series of a small select in one head or block. Reading them takes a few milliseconds.
    pub small_series_max: usize,
    /// Series that are only in blocks have no copies to compare, and the owners of a block have it open, while each other node
    /// would fetch the same parts from the bucket. So this many of them are always a small select.
    pub old_series_max: usize,
    /// So are up to `small_series_max` of them with about this many samples.
    pub old_samples_max: usize,
    /// With up to this many copies on all nodes, the coordinator evaluates those that it has itself: that costs less than asking.
    pub undivided_copies_max: usize,
    /// With this many holders, asking them is about as much work as the share of one. So the coordinator takes none.
    pub spared_holders_min: usize,
    /// Up to this much work is done on the thread of the caller, because a change of thread would take as long.
    pub quick_work_max: Work,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            pushdown_series_min: 200,
            pushdown_series_min_with_blocks: 100,
            pushdown_series_min_per_holder: 25,
            small_series_max: 1000,
            old_series_max: 100,
            old_samples_max: 500_000,
            undivided_copies_max: 30_000,
            spared_holders_min: 8,
            quick_work_max: Work::series(256),
        }
    }
}

/// An estimate of CPU time.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Work {
    nanos: f64,
}

impl Work {
    /// Nothing to speak of.
    pub const NONE: Self = Self { nanos: 0.0 };
    /// Work without a known bound, such as that of a pattern that needs an automaton.
    pub const UNBOUNDED: Self = Self { nanos: f64::INFINITY };

    fn of(count: usize, nanos_each: f64) -> Self {
        Self { nanos: count as f64 * nanos_each }
    }

    /// Series that are read, compared or evaluated.
    pub(crate) fn series(count: usize) -> Self {
        Self::of(count, 400.0)
    }

    /// Chunks that are merged into their series.
    pub(crate) fn chunks(count: usize) -> Self {
        Self::of(count, 200.0)
    }

    /// Series or label values that are looked up, or points that are computed.
    pub(crate) fn lookups(count: usize) -> Self {
        Self::of(count, 12.5)
    }

    /// Series that are counted in an index.
    pub(crate) fn counted(count: usize) -> Self {
        Self::of(count, 5.0)
    }

    /// Postings that are intersected, or bytes of a message that are decoded.
    pub(crate) fn scanned(count: usize) -> Self {
        Self::of(count, 1.5625)
    }

    /// The estimate of a job that has two measures.
    pub(crate) fn max(self, other: Self) -> Self {
        Self { nanos: self.nanos.max(other.nanos) }
    }

    /// The estimate of a job that can be done in two ways.
    pub(crate) fn min(self, other: Self) -> Self {
        Self { nanos: self.nanos.min(other.nanos) }
    }
}
