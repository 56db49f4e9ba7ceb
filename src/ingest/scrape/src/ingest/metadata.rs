//! Metadata of a target's metric families: type, help, unit. Kept for ten scrapes after it was last exposed; at most
//! `FAMILIES_MAX` families, with help texts shortened to `HELP_MAX` bytes.
//!
//! Targets expose the same metadata in the same order every time. So each line is first compared, by its hash, with the
//! line at the same position in the previous scrape.
//!
//! Two families may have one name: in OpenMetrics, the gauge `x` and the counter `x_total` are both called `x`.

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

#[derive(Clone, Debug, Default)]
struct Family {
    metadata: MetricMetadata,
    /// Number of the last scrape that exposed it, and of the samples before it in that scrape.
    seen: (u32, u64),
}

/// Metadata of families by name.
#[derive(Debug, Default)]
pub struct FamilyTable {
    families: Slab<Family>,
    /// The first family with the name, and the last. They are usually the same.
    by_name: HashMap<String, [u32; 2]>,
    scrape: u32,
    /// Hash and family of each metadata line, for the previous scrape and the current one.
    lines: Vec<(u64, u32)>,
    next: Vec<(u64, u32)>,
    /// `digest`, until a family changes.
    digest: Option<u64>,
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
        let count = self.len();
        self.families.retain(|_, family| self.scrape.wrapping_sub(family.seen.0) <= KEEP_SCRAPES);
        self.by_name.retain(|_, [first, last]| {
            if self.families.get(*last).is_none() {
                *last = *first;
            }
            self.families.get(*first).is_some()
        });
        // The lines may refer to removed families.
        self.lines.clear();
        self.digest = self.digest.filter(|_| self.len() == count);
    }

    /// Records a line that follows this many samples.
    pub(super) fn record(&mut self, metadata: MetadataLine<'_>, samples: u64) {
        let hash = hash(metadata);
        if let Some((_, index)) = self.lines.get(self.next.len()).filter(|(h, _)| *h == hash) {
            self.families[*index].seen = (self.scrape, samples);
            self.next.push((hash, *index));
            return;
        }
        let (MetadataLine::Kind(name, _) | MetadataLine::Help(name, _) | MetadataLine::Unit(name, _)) =
            metadata;
        let (count, is_full) = (self.len(), self.len() >= FAMILIES_MAX);
        let has_ended = |family: &Family| family.seen.0 == self.scrape && family.seen.1 < samples;
        let index = match self.by_name.get_mut(name) {
            Some([first, last]) if has_ended(&self.families[*first]) => {
                if first == last && !is_full {
                    // A copy, because some targets write the lines of one family between its samples.
                    *last = self.families.insert(self.families[*first].clone());
                }
                *last
            }
            Some([first, _]) => *first,
            None if is_full => return,
            None => {
                let index = self.families.insert(Family::default());
                self.by_name.insert(name.to_owned(), [index; 2]);
                index
            }
        };
        let Family { metadata: family, seen } = &mut self.families[index];
        *seen = (self.scrape, samples);
        let is_changed = match metadata {
            MetadataLine::Kind(_, kind) => std::mem::replace(&mut family.kind, kind) != kind,
            MetadataLine::Help(_, text) => assign(&mut family.help, text),
            MetadataLine::Unit(_, text) => assign(&mut family.unit, text),
        };
        self.digest = self.digest.filter(|_| !is_changed && self.len() == count);
        if self.next.len() < 4 * FAMILIES_MAX {
            self.next.push((hash, index));
        }
    }

    /// The family with this name, or else all families in arbitrary order. Of two with one name, it is the last.
    pub fn select(&self, name: Option<&str>) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        let one = name.and_then(|name| self.by_name.get_key_value(name));
        let all = name.is_none().then_some(&self.by_name).into_iter().flatten();
        one.into_iter().chain(all).map(|(name, [_, last])| (name.as_str(), &self.families[*last].metadata))
    }

    /// A hash of all families that `select` returns.
    pub fn digest(&mut self) -> u64 {
        use MetadataLine::{Help, Kind, Unit};
        let hashes = self.select(None).map(|(name, family)| {
            let lines = [Kind(name, family.kind), Help(name, &family.help), Unit(name, &family.unit)];
            xxh3_64(lines.map(|line| hash(line).to_le_bytes()).as_flattened())
        });
        let digest = self.digest.unwrap_or_else(|| hashes.fold(0, u64::wrapping_add));
        *self.digest.insert(digest)
    }

    /// All families, also two with one name.
    pub fn all(&self) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        let hidden = self.by_name.iter().filter(|(_, [first, last])| first != last);
        self.select(None)
            .chain(hidden.map(|(name, [first, _])| (name.as_str(), &self.families[*first].metadata)))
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

/// Returns whether `to` was different.
fn assign(to: &mut String, text: &str) -> bool {
    let text = &text[..text.floor_char_boundary(HELP_MAX)];
    let is_changed = to != text;
    text.clone_into(to);
    is_changed
}

#[cfg(test)]
mod tests {
    use koios_model::metadata::MetricKind::{Counter, Gauge};

    use super::*;

    proptest::proptest! {
        #[test]
        fn the_digest_changes_exactly_when_the_families_do(
            pages in proptest::collection::vec((proptest::collection::vec((0..4, "[xy]", "a?"), 0..4), 1..25), 1..6),
        ) {
            let (mut table, mut before) = (FamilyTable::default(), (Default::default(), 0));
            for lines in pages.iter().flat_map(|(lines, scrapes)| (0..*scrapes).map(move |_| lines)) {
                table.begin();
                for ((form, name, text), samples) in lines.iter().zip(0..) {
                    use MetadataLine::{Help, Kind, Unit};
                    let forms = [Help(name, text), Unit(name, text), Kind(name, Gauge), Kind(name, Counter)];
                    table.record(forms[*form as usize], samples / 2);
                }
                let all = table.select(None).map(|(name, family)| (name.to_owned(), family.clone()));
                let now = (std::collections::BTreeMap::from_iter(all), table.digest());
                assert_eq!(now.0 == before.0, now.1 == before.1);
                before = now;
            }
        }
    }

    #[test]
    fn two_families_with_one_name_are_kept_while_both_are_exposed() {
        let mut table = FamilyTable::default();
        for kinds in [&[Counter][..], &[Gauge, Counter], &[Counter, Gauge], &[Gauge], &[]] {
            for _ in 0..=2 * KEEP_SCRAPES {
                table.begin();
                for (kind, samples) in kinds.iter().zip(0..) {
                    table.record(MetadataLine::Help("x", kind.as_str()), samples);
                    table.record(MetadataLine::Kind("x", *kind), samples);
                }
            }
            let found = Vec::from_iter(table.all().map(|(_, family)| (family.kind, &*family.help)));
            assert_eq!(found, Vec::from_iter(kinds.iter().rev().map(|kind| (*kind, kind.as_str()))));
        }
    }
}
