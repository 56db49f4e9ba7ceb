//! The new exemplars of a scrape.
//!
//! A target exposes an exemplar until another one replaces it, so most are known from the page before. Bound: a hash for
//! each exemplar of two pages.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashSet};
use koios_model::Exemplar;

use super::CacheIndex;
use super::labels::exemplar_labels;
use crate::parse::ParsedSample;

/// Most new exemplars of a scrape. The others are new in the next one.
const EXEMPLARS_MAX: usize = 10_000;

/// The exemplars of one target.
#[derive(Debug, Default)]
pub(super) struct ScrapedExemplars {
    /// Each with whether its timestamp was exposed.
    pub new: Vec<(CacheIndex, Exemplar, bool)>,
    hasher: DefaultHashBuilder,
    /// Hashes of those in the last page that the storage has got, and of those in this page that it has or gets.
    stored: HashSet<u64>,
    current: HashSet<u64>,
}

impl ScrapedExemplars {
    /// Forgets the current page.
    pub fn clear(&mut self) {
        self.new.clear();
        self.current.clear();
    }

    /// Notes that the storage has got `new`.
    pub fn set_stored(&mut self) {
        std::mem::swap(&mut self.stored, &mut self.current);
        self.clear();
    }

    /// Adds those of a sample at the time `t`. Without a storage `reference` the series may yet be refused.
    pub fn add(&mut self, series: CacheIndex, reference: Option<u64>, sample: &ParsedSample<'_>, t: i64) {
        let has_room = self.new.len() + sample.exemplars.len().min(EXEMPLARS_MAX) <= EXEMPLARS_MAX;
        // A native histogram has several, so only their times tell new ones from repeated ones.
        let usable =
            sample.exemplars.iter().filter(|e| e.timestamp_ms.is_some() || sample.histogram.is_none());
        for e in usable.take(EXEMPLARS_MAX) {
            let hash = self.hasher.hash_one((reference, &e.labels, e.value.to_bits(), e.timestamp_ms));
            if !self.stored.contains(&hash) {
                let Some(labels) = has_room.then(|| exemplar_labels(&e.labels)).flatten() else { continue };
                let exemplar = Exemplar { labels, t: e.timestamp_ms.unwrap_or(t), v: e.value };
                self.new.push((series, exemplar, e.timestamp_ms.is_some()));
            }
            if reference.is_some() {
                self.current.insert(hash);
            }
        }
    }
}
