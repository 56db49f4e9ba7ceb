//! A cached result, and which of its steps and annotations another query may take. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_promql::{MatrixSeries, QueryOutput, QueryStats};

use crate::splitting::drop_short_runs;
use crate::steps::{Steps, memory_bytes};
use crate::version::DataVersion;

/// The last steps of a result often change by late samples, which would cost a second round trip to the sites. Milliseconds.
const UNSETTLED_MS: i64 = 90_000;

/// The result of a query for one range.
#[derive(Debug)]
pub(crate) struct Extent {
    pub steps: Steps,
    /// Version of the data below each step; 0 if it is not known. Empty if the result holds for this range only.
    pub versions: Vec<u64>,
    /// Version of all data below it; 0 if it is not known.
    pub whole_version: u64,
    /// Hash of the text of the query.
    pub text: u64,
    pub series: Vec<MatrixSeries>,
    pub notes: Annotations,
    /// Known if the result came from one evaluation.
    pub stats: Option<QueryStats>,
    /// Steps that were evaluated since it was last written to the other tiers.
    pub unsaved_steps: usize,
}

impl Extent {
    pub fn empty(steps: Steps) -> Self {
        let (versions, series, notes) = Default::default();
        Self { steps, versions, whole_version: 0, text: 0, series, notes, stats: None, unsaved_steps: 0 }
    }

    /// How many of these steps are in its range.
    pub fn overlap(&self, steps: Steps) -> usize {
        steps.within((self.steps.start, self.steps.end)).len()
    }

    pub fn memory_bytes(&self) -> u64 {
        let notes: usize =
            self.notes.warnings.keys().chain(self.notes.infos.keys()).map(|note| note.len() + 64).sum();
        memory_bytes(&self.series) + (2 * size_of::<Self>() + 8 * self.versions.len() + notes) as u64
    }
}

/// The annotations of a result. The engine does not say which step caused one, so each has the times of an evaluation
/// that gave it: some step between them has it, and any other may.
#[derive(Debug, Default)]
pub(crate) struct Annotations {
    pub warnings: BTreeMap<String, (i64, i64)>,
    pub infos: BTreeMap<String, (i64, i64)>,
}

impl Annotations {
    pub fn add(&mut self, output: &QueryOutput, times: (i64, i64)) {
        self.warnings.extend(output.warnings.iter().map(|note| (note.clone(), times)));
        self.infos.extend(output.infos.iter().map(|note| (note.clone(), times)));
    }

    /// Adds those of cached steps. Returns false if one may belong only to steps that are not taken.
    pub fn add_cached(&mut self, cached: &CachedSteps, steps: Steps) -> bool {
        let old = &cached.extent.notes;
        let is_taken = |(from, until): (i64, i64)| {
            let taken = cached.is_cached.get(steps.within((from, until)));
            steps.start <= from && until <= steps.end && taken.is_some_and(|taken| !taken.contains(&false))
        };
        for (new, old) in [(&mut self.warnings, &old.warnings), (&mut self.infos, &old.infos)] {
            for (note, times) in old {
                if !new.contains_key(note) && !is_taken(*times) {
                    return false;
                }
                new.entry(note.clone()).or_insert(*times);
            }
        }
        true
    }
}

/// What a query needs of an extent with its key.
pub(crate) struct ExtentQuestion<'a> {
    pub steps: Steps,
    pub version: &'a DataVersion,
    pub text: u64,
    pub wants_stats: bool,
}

/// The steps of a query that an extent has.
pub(crate) struct CachedSteps {
    pub extent: Arc<Extent>,
    /// For each step of the query.
    pub is_cached: Vec<bool>,
    pub count: usize,
    /// The peer or server that had it.
    pub source: Option<String>,
    /// How long it took to get it.
    pub micros: u64,
}

impl ExtentQuestion<'_> {
    /// `None` if no step can be taken.
    pub fn check(&self, extent: Arc<Extent>) -> Option<CachedSteps> {
        let is_valid = |old: u64, new: u64| old != 0 && (old == new || self.version.lacks_sites);
        let is_same = extent.steps == self.steps && is_valid(extent.whole_version, self.version.whole);
        let has_notes = !extent.notes.warnings.is_empty() || !extent.notes.infos.is_empty();
        if (has_notes && extent.text != self.text)
            || (self.wants_stats && !(is_same && extent.stats.is_some()))
        {
            return None;
        }
        let mut is_cached = vec![is_same; self.steps.count()];
        if !is_same {
            let end =
                extent.steps.end.saturating_sub(if self.version.lacks_sites { UNSETTLED_MS } else { 0 });
            let new = self.steps.within((extent.steps.start, end));
            for (new, old) in new.zip(extent.steps.within((self.steps.start, self.steps.end))) {
                is_cached[new] = is_valid(*extent.versions.get(old)?, *self.version.steps.get(new)?);
            }
            drop_short_runs(&mut is_cached);
        }
        let count = is_cached.iter().filter(|is| **is).count();
        (count > 0).then_some(CachedSteps { extent, is_cached, count, source: None, micros: 0 })
    }
}
