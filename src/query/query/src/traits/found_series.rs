//! What a holder needs from its head to compare copies: series that are found once, and then described and read in parts.

use std::num::NonZeroU64;

use koios_chunk::{CopyDetail, InternedList, SeriesCopy, Times};
use koios_model::ReplicaSlot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::traits::HeadError;

/// Matching series of a head, with or without samples. Each has a position.
pub trait FoundSeries: Send + Sync {
    /// `Labels::hash64` of each series.
    fn hashes(&self) -> &[u64];

    /// Whether all series are of a slot whose copies have digests.
    fn has_digests(&self) -> bool;

    /// The result of `class_of` for each hash. A head may remember it for the next call with this `key`.
    fn classes(&self, _key: u64, class_of: &dyn Fn(u64) -> u16) -> Vec<u16> {
        self.hashes().iter().copied().map(class_of).collect()
    }

    /// For each series a number that is equal for those of one scrape target, on all nodes.
    fn targets(&self) -> Vec<u16> {
        vec![0; self.hashes().len()]
    }

    /// Calls `visit` with the position and the description of each wanted series that has samples. It must be quick: the
    /// series cannot be written meanwhile.
    fn describe(
        &self,
        wanted: &dyn Fn(usize) -> bool,
        detail: CopyDetail,
        visit: &mut dyn FnMut(usize, SeriesCopy),
    );

    /// Labels and chunks of the wanted series. Like `describe`, it sees the head as it was when they were found.
    ///
    /// # Errors
    /// When the head cannot answer.
    fn read(&self, wanted: &dyn Fn(usize) -> bool) -> Result<InternedList, HeadError>;
}

/// The result of a select, for a head that does not know the times of its samples.
#[derive(Default)]
pub(crate) struct SelectedSeries {
    list: InternedList,
    hashes: Vec<u64>,
}

impl SelectedSeries {
    pub(crate) fn new(list: InternedList) -> Self {
        Self { hashes: list.series.iter().map(|series| series.hash).collect(), list }
    }
}

impl FoundSeries for SelectedSeries {
    fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    fn has_digests(&self) -> bool {
        self.list.series.iter().all(|series| series.slot == ReplicaSlot::PUSHED)
    }

    fn describe(
        &self,
        wanted: &dyn Fn(usize) -> bool,
        _: CopyDetail,
        visit: &mut dyn FnMut(usize, SeriesCopy),
    ) {
        for (at, series) in self.list.series.iter().enumerate().filter(|(at, _)| wanted(*at)) {
            let digest =
                self.list.chunks_of(series).iter().fold(1, |digest, c| xxh3_64_with_seed(&c.data, digest));
            let digest = NonZeroU64::new(digest).filter(|_| series.slot == ReplicaSlot::PUSHED);
            visit(at, SeriesCopy { hash: series.hash, slot: series.slot, times: Times::Unknown, digest });
        }
    }

    fn read(&self, wanted: &dyn Fn(usize) -> bool) -> Result<InternedList, HeadError> {
        let series =
            self.list.series.iter().enumerate().filter(|(at, _)| wanted(*at)).map(|(_, s)| *s).collect();
        Ok(InternedList { series, ..self.list.clone() })
    }
}
