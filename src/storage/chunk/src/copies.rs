//! Describes a copy of a series by digests.
//!
//! Usually several nodes hold a series. With this information a querier can find a copy that has every needed
//! sample, and need not fetch the others. Heads and blocks describe their copies; `koios_query` decides which are read.

use koios_model::labels::hash_labels;
use koios_model::{ReplicaSlot, SampleColumns, is_stale, stale_nan};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Chunk, ChunkError, TimeGrid};

/// The labels that are the same for the series of a scrape target.
pub const TARGET_LABELS: [&str; 2] = ["instance", "job"];

/// The hash of labels without the replica labels, which all replicas of a series have in common.
pub fn key_of<'a>(
    labels: impl Iterator<Item = (&'a str, &'a str)> + Clone,
    replica_labels: &[String],
) -> u64 {
    hash_labels(labels.filter(|(name, _)| replica_labels.iter().all(|other| other != name)))
}

/// A hash of the `TARGET_LABELS` among these.
pub fn target_of<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> u16 {
    let of_target = labels.filter(|(name, _)| TARGET_LABELS.contains(name));
    of_target.fold(0, |hash, (_, value)| xxh3_64_with_seed(value.as_bytes(), hash)) as u16
}

/// The samples of a series that a query uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// First sample time, inclusive, milliseconds.
    pub mint: i64,
    /// Last sample time, inclusive, milliseconds.
    pub maxt: i64,
    /// Set when only the newest sample at each evaluation is used: time of the first evaluation, milliseconds.
    pub newest_at: Option<i64>,
}

/// What a query uses of a copy of a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyContent {
    /// Of copies with the same, one is enough. It covers labels and slot too, and is 0 where it is not known. A slot has one
    /// scrape of each interval, so for a scraped series in a head it need only cover the times and staleness markers.
    pub digest: u64,
    /// Only for such a digest, and not for a series with replica labels, since it does not tell the replicas apart.
    pub grid: Option<TimeGrid>,
}

/// A copy of a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeriesCopy {
    /// Copies in different slots may have different values for one time.
    pub slot: ReplicaSlot,
    /// Its samples.
    pub content: CopyContent,
}

impl SeriesCopy {
    /// Whether the times show that this copy has more than the `other` one, and the query needs nothing of that.
    pub fn covers(&self, other: &Self) -> bool {
        let grids = self.content.grid.zip(other.content.grid);
        self.slot == other.slot && grids.is_some_and(|(own, other)| own != other && own.covers(&other))
    }
}

/// Hashes only the times at which the interval changes, so regular samples take a constant time.
struct TimesDigest {
    digest: u64,
    first: i64,
    last: i64,
    step: i64,
    /// The greatest common divisor of all steps.
    divisor: u64,
    is_full: bool,
}

impl TimesDigest {
    fn new(series: u64, first: i64) -> Self {
        Self { digest: series, first, last: first, step: 0, divisor: 0, is_full: true }
    }

    #[inline]
    fn add_time(&mut self, t: i64) {
        let step = t.wrapping_sub(std::mem::replace(&mut self.last, t));
        if step != std::mem::replace(&mut self.step, step) {
            self.add(step as u64);
            self.is_full &= self.divisor == 0;
            let mut rest = std::mem::replace(&mut self.divisor, step as u64);
            while rest > 1 {
                (self.divisor, rest) = (rest, self.divisor % rest);
            }
            // Irregular times come to this at once, and then need no division.
            self.divisor = if rest == 1 { 1 } else { self.divisor };
        }
    }

    /// Adds a value in which copies may differ.
    #[inline]
    fn add_value(&mut self, v: f64) {
        self.is_full = false;
        self.add(v.to_bits());
    }

    #[inline]
    fn finish(mut self, window: &Window, has_grid: bool) -> CopyContent {
        let Self { first, last, is_full, .. } = self;
        let hides_earlier = window.newest_at.is_some_and(|at| first <= at);
        let step = u32::try_from(self.divisor).ok().filter(|_| has_grid);
        CopyContent {
            digest: self.add(0),
            grid: step.map(|step| TimeGrid { first, last, step, is_full, hides_earlier }),
        }
    }

    /// Adds something about the last sample. Returns the digest.
    #[inline]
    fn add(&mut self, word: u64) -> u64 {
        self.digest = xxh3_64([self.digest, self.last as u64, word].map(u64::to_le_bytes).as_flattened());
        self.digest
    }
}

impl Window {
    /// All samples.
    pub const ALL: Self = Self { mint: i64::MIN, maxt: i64::MAX, newest_at: None };

    /// Describes the chunks of the scraped series with this hash by their times, or `with_values`. They are decoded into
    /// `samples`.
    ///
    /// # Errors
    /// When a chunk is damaged or downsampled.
    pub fn times_of_chunks(
        &self,
        series: u64,
        with_values: bool,
        chunks: &[Chunk],
        samples: &mut SampleColumns,
    ) -> Result<CopyContent, ChunkError> {
        samples.clear();
        chunks.iter().try_for_each(|chunk| chunk.read(self.mint, self.maxt, samples))?;
        let from =
            self.newest_at.map_or(0, |at| samples.times.partition_point(|t| *t <= at).saturating_sub(1));
        let mut digest = TimesDigest::new(series, samples.times.get(from).copied().unwrap_or(i64::MIN));
        for (t, v) in samples.times[from..].iter().zip(&samples.values[from..]) {
            digest.add_time(*t);
            if with_values || is_stale(*v) {
                digest.add_value(*v);
            }
        }
        Ok(digest.finish(self, !with_values && !samples.is_empty()))
    }

    /// The same for samples at `from`, `from + step` and so on until `last`, which may be a staleness marker. `None` if that
    /// does not tell it. `has_earlier` returns whether the window may have samples before `from`.
    #[inline]
    pub fn times_of_run(
        &self,
        series: u64,
        (from, last, step): (i64, i64, u32),
        ends_with_marker: bool,
        has_earlier: impl Fn() -> bool,
    ) -> Option<CopyContent> {
        let step = i64::from(step.max(1));
        let at_or_before = |t: i64| if last <= t { last } else { last - (last - t + step - 1) / step * step };
        let start = from.max(self.mint);
        let end = Some(at_or_before(self.maxt)).filter(|end| *end >= start)?;
        let first = match self.newest_at.map(at_or_before) {
            Some(newest) if newest >= start => newest.min(end),
            _ if from <= self.mint => at_or_before(self.mint + step - 1),
            _ if has_earlier() => return None,
            _ => from,
        };
        let mut digest = TimesDigest::new(series, first);
        digest.add_time(end.min(first + step));
        digest.last = end;
        if ends_with_marker && end == last {
            digest.add_value(stale_nan());
        }
        Some(digest.finish(self, true))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn digest(window: &Window, samples: &[(i64, bool)]) -> CopyContent {
        let mut columns = SampleColumns::default();
        samples
            .iter()
            .for_each(|(t, is_marker)| columns.push(*t, if *is_marker { stale_nan() } else { 1.0 }));
        window
            .times_of_chunks(7, false, &crate::encode_xor(&columns, 3), &mut SampleColumns::default())
            .unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn a_run_has_the_digest_of_its_samples(
            (from, count, step, has_marker) in (10i64..30, 0i64..8, 1u32..5, any::<bool>()),
            earlier in proptest::option::of(0i64..10),
            (mint, width, more, newest) in (0i64..50, 0i64..20, 0i64..20, any::<bool>()),
        ) {
            let window = Window { mint, maxt: mint + width + more, newest_at: newest.then_some(mint + width) };
            let run = (0..=count).map(|n| (from + n * i64::from(step), has_marker && n == count));
            let samples = Vec::from_iter(earlier.map(|t| (t, false)).into_iter().chain(run));
            let run = (from, from + count * i64::from(step), step);
            match window.times_of_run(7, run, has_marker, || earlier >= Some(mint)) {
                Some(quick) => prop_assert_eq!(quick, digest(&window, &samples)),
                None => prop_assert!(earlier.is_some() || samples.iter().all(|s| s.0 < mint || s.0 > window.maxt)),
            }
        }
    }

    /// Each of eight times has nothing, a value or a marker.
    fn samples(n: u32) -> Vec<(i64, bool)> {
        let kinds = (0..8).map(|t| (i64::from(t), n / 3u32.pow(t) % 3));
        Vec::from_iter(kinds.filter(|(_, kind)| *kind > 0).map(|(t, kind)| (t, kind == 2)))
    }

    #[test]
    fn a_full_grid_covers_exactly_the_copies_without_a_time_of_their_own() {
        let all = Vec::from_iter((1..6561).map(samples).map(|s| (digest(&Window::ALL, &s).grid.unwrap(), s)));
        for (grid, own) in all.iter().filter(|(grid, _)| grid.is_full) {
            for (other, theirs) in &all {
                let has_all = theirs.iter().all(|(t, _)| own.contains(&(*t, false)));
                assert_eq!(grid.covers(other), has_all, "{own:?} {theirs:?}");
            }
        }
    }

    #[test]
    fn other_times_and_markers_have_other_digests() {
        let all = (0..6561).map(|n| digest(&Window::ALL, &samples(n)).digest);
        assert_eq!(std::collections::BTreeSet::from_iter(all).len(), 6561);
    }
}
