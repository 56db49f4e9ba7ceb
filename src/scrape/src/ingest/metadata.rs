//! Metadata of a target's metric families: type, help, unit. Kept for ten scrapes after it was last exposed; at most
//! `FAMILIES_MAX` families, with help texts shortened to `HELP_MAX` bytes.
//!
//! Targets expose the same metadata in the same order every time. So each line is first compared, by its hash, with the
//! line at the same position in the previous scrape.

use std::sync::Arc;

use hashbrown::HashMap;
use koios_model::metadata::MetricMetadata;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::slab::Slab;
use crate::parse::MetadataLine;

/// Maximum number of families per target.
const FAMILIES_MAX: usize = 100_000;
/// Maximum length of a help text, in bytes.
const HELP_MAX: usize = 4096;
/// Number of scrapes after which a family is removed that is no longer exposed.
const KEEP_SCRAPES: u32 = 10;

/// The families of a target, shared by its scrape loop and the API.
pub type SharedFamilies = Arc<Mutex<FamilyTable>>;

/// Metadata of families by name.
#[derive(Debug, Default)]
pub struct FamilyTable {
    /// Each with the number of the last scrape that exposed it.
    families: Slab<(MetricMetadata, u32)>,
    by_name: HashMap<String, u32>,
    scrape: u32,
    /// Hash and family of each metadata line, for the previous scrape and the current one.
    lines: Vec<(u64, u32)>,
    next: Vec<(u64, u32)>,
}

impl FamilyTable {
    /// Starts a scrape.
    pub(super) fn begin(&mut self) {
        self.scrape = self.scrape.wrapping_add(1);
        std::mem::swap(&mut self.lines, &mut self.next);
        self.next.clear();
        if self.scrape.is_multiple_of(KEEP_SCRAPES) {
            self.sweep();
        }
    }

    fn sweep(&mut self) {
        self.families.retain(|_, (_, seen)| self.scrape.wrapping_sub(*seen) <= KEEP_SCRAPES);
        self.by_name.retain(|_, index| self.families.get(*index).is_some());
        // The lines may refer to removed families.
        self.lines.clear();
    }

    pub(super) fn record(&mut self, metadata: MetadataLine<'_>) {
        let hash = hash(metadata);
        if let Some((_, index)) = self.lines.get(self.next.len()).filter(|(h, _)| *h == hash) {
            self.families[*index].1 = self.scrape;
            self.next.push((hash, *index));
            return;
        }
        let (MetadataLine::Kind(name, _) | MetadataLine::Help(name, _) | MetadataLine::Unit(name, _)) =
            metadata;
        let index = match self.by_name.get(name) {
            Some(index) => *index,
            None if self.families.len() >= FAMILIES_MAX => return,
            None => {
                let index = self.families.insert(Default::default());
                self.by_name.insert(name.to_owned(), index);
                index
            }
        };
        let (family, seen) = &mut self.families[index];
        *seen = self.scrape;
        match metadata {
            MetadataLine::Kind(_, kind) => family.kind = kind,
            MetadataLine::Help(_, text) => assign(&mut family.help, text),
            MetadataLine::Unit(_, text) => assign(&mut family.unit, text),
        }
        if self.next.len() < 4 * FAMILIES_MAX {
            self.next.push((hash, index));
        }
    }

    /// The family with this name, or else all families in arbitrary order.
    pub fn select(&self, name: Option<&str>) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        let one = name.and_then(|name| self.by_name.get_key_value(name));
        let all = name.is_none().then_some(&self.by_name).into_iter().flatten();
        one.into_iter().chain(all).map(|(name, i)| (name.as_str(), &self.families[*i].0))
    }

    /// Number of families.
    pub fn len(&self) -> usize {
        self.families.len()
    }

    /// Whether there are no families.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }
}

fn hash(metadata: MetadataLine<'_>) -> u64 {
    match metadata {
        MetadataLine::Kind(name, kind) => xxh3_64(name.as_bytes()) ^ (kind as u64 + 1),
        MetadataLine::Help(name, text) => xxh3_64_with_seed(text.as_bytes(), xxh3_64(name.as_bytes())),
        MetadataLine::Unit(name, text) => xxh3_64_with_seed(text.as_bytes(), !xxh3_64(name.as_bytes())),
    }
}

fn assign(to: &mut String, text: &str) {
    let mut end = text.len().min(HELP_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].clone_into(to);
}
