//! The metric families of one page, which all targets with the same metadata share.
//!
//! A scrape only hashes its metadata lines. Its page is parsed once more if no target of the process has that hash.
//! Bounds: `FAMILIES_MAX` families, with help texts shortened to `HELP_MAX` bytes. They are freed with their last target.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock, Weak};

use hashbrown::{DefaultHashBuilder, HashMap};
use koios_model::cooperative;
use koios_model::metadata::MetricMetadata;
use parking_lot::Mutex;

use super::{SAMPLES_UNYIELDING, ScrapeBody};
use crate::parse::{self, MetadataLine, ParseOptions, ParsedSample, SampleSink};

/// Maximum number of families per target.
pub(super) const FAMILIES_MAX: usize = 100_000;
/// Maximum length of a help text, in bytes.
const HELP_MAX: usize = 4096;

/// Has a random seed, so that a target cannot choose the hash of another one.
static HASHER: LazyLock<DefaultHashBuilder> = LazyLock::new(DefaultHashBuilder::default);
static IN_USE: Mutex<BTreeMap<u64, Weak<PageFamilies>>> = Mutex::new(BTreeMap::new());

/// A hash of metadata lines. The order of the families does not count, because some targets change it each time.
#[derive(Default)]
pub(super) struct MetadataHash {
    sum: u64,
    /// Hashes of the last name and of its consecutive lines, and the number of samples before the last one.
    name: u64,
    lines: u64,
    samples: u64,
}

impl MetadataHash {
    /// Adds a line that follows this many samples.
    #[inline]
    pub fn add(&mut self, line: MetadataLine<'_>, samples: u64) {
        let (name, form, text) = match line {
            MetadataLine::Help(name, text) => (name, 0, text),
            MetadataLine::Unit(name, text) => (name, 1, text),
            MetadataLine::Kind(name, kind) => (name, 2 + kind as u8, ""),
        };
        let name = HASHER.hash_one(name);
        let before = if name == self.name { (self.lines, samples > self.samples) } else { (name, false) };
        let lines = HASHER.hash_one((before, form, text));
        *self = Self { sum: self.sum.wrapping_add(lines), name, lines, samples };
    }
}

/// The families with one name. In OpenMetrics, the gauge `x` and the counter `x_total` are both called `x`.
#[derive(Clone, Debug, Default)]
pub(super) struct NamedFamilies {
    pub last: MetricMetadata,
    /// If there are several.
    pub first: Option<Box<MetricMetadata>>,
    /// Samples of the page before the last line.
    samples: u64,
}

impl NamedFamilies {
    pub fn count(&self) -> usize {
        1 + usize::from(self.first.is_some())
    }

    pub fn digest(&self, name: &str) -> u64 {
        HASHER.hash_one((name, &self.last))
    }
}

/// The metric families of a page. By default, those of a page without metadata.
#[derive(Debug, Default)]
pub struct PageFamilies {
    hash: u64,
    pub(super) by_name: HashMap<String, NamedFamilies>,
    /// Sums over `by_name`.
    pub(super) count: usize,
    pub(super) digest: u64,
}

impl PageFamilies {
    /// Those of a body with this hash.
    pub(super) fn of(hash: &MetadataHash, body: ScrapeBody<'_>, options: ParseOptions) -> Arc<Self> {
        Self::shared(hash.sum, || {
            let mut reader = FamilyReader::default();
            // The scrape reports this error. The lines before it count.
            parse::parse(body.format, body.bytes, options, &mut reader).ok();
            reader.by_name
        })
    }

    /// The reverse of `list`.
    pub fn from_list(mut list: Vec<(String, MetricMetadata)>) -> Arc<Self> {
        list.truncate(FAMILIES_MAX);
        list.sort_by(|a, b| a.0.cmp(&b.0));
        Self::shared(HASHER.hash_one(&list), || {
            let named = list.chunk_by(|a, b| a.0 == b.0).map(|same| {
                let first = (same.len() > 1).then(|| same[0].1.clone().into());
                (same[0].0.clone(), NamedFamilies { last: same[same.len() - 1].1.clone(), first, samples: 0 })
            });
            named.collect()
        })
    }

    fn shared(hash: u64, read: impl FnOnce() -> HashMap<String, NamedFamilies>) -> Arc<Self> {
        if let Some(known) = IN_USE.lock().get(&hash).and_then(Weak::upgrade) {
            return known;
        }
        let by_name = read();
        let count = by_name.values().map(NamedFamilies::count).sum();
        let digest = by_name.iter().map(|(name, named)| named.digest(name)).fold(0, u64::wrapping_add);
        let new = Arc::new(Self { hash, by_name, count, digest });
        IN_USE.lock().insert(hash, Arc::downgrade(&new));
        new
    }

    /// Stands for these families in this process.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// All families. Two with one name are in the order of the page.
    pub fn list(&self) -> impl Iterator<Item = (&str, &MetricMetadata)> {
        self.by_name.iter().flat_map(|(name, named)| {
            named.first.as_deref().into_iter().chain([&named.last]).map(|family| (name.as_str(), family))
        })
    }
}

impl Drop for PageFamilies {
    fn drop(&mut self) {
        let mut in_use = IN_USE.lock();
        // Another target may have read the same lines at the same time.
        if in_use.get(&self.hash).is_some_and(|known| known.strong_count() == 0) {
            in_use.remove(&self.hash);
        }
    }
}

#[derive(Default)]
struct FamilyReader {
    by_name: HashMap<String, NamedFamilies>,
    count: usize,
    samples: u64,
}

impl SampleSink for FamilyReader {
    fn sample(&mut self, _: ParsedSample<'_>) {
        self.samples += 1;
        if self.samples.is_multiple_of(SAMPLES_UNYIELDING) {
            cooperative::yield_now();
        }
    }

    fn metadata(&mut self, line: MetadataLine<'_>) {
        let (MetadataLine::Kind(name, _) | MetadataLine::Help(name, _) | MetadataLine::Unit(name, _)) = line;
        let (has_room, samples) = (self.count < FAMILIES_MAX, self.samples);
        if has_room && !self.by_name.contains_key(name) {
            self.by_name.insert(name.to_owned(), NamedFamilies { samples, ..Default::default() });
            self.count += 1;
        }
        let Some(named) = self.by_name.get_mut(name) else { return };
        if std::mem::replace(&mut named.samples, samples) < samples && named.first.is_none() && has_room {
            // The next one begins as a copy, because some targets write the lines of one family between its samples.
            named.first = Some(named.last.clone().into());
            self.count += 1;
        }
        let shortened = |text: &str| text[..text.floor_char_boundary(HELP_MAX)].to_owned();
        match line {
            MetadataLine::Kind(_, kind) => named.last.kind = kind,
            MetadataLine::Help(_, text) => named.last.help = shortened(text),
            MetadataLine::Unit(_, text) => named.last.unit = shortened(text),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::parse::ExpositionFormat;

    /// The families of OpenMetrics lines.
    pub fn families_of(lines: &str) -> Arc<PageFamilies> {
        struct Hashing(MetadataHash, u64);
        impl SampleSink for Hashing {
            fn sample(&mut self, _: ParsedSample<'_>) {
                self.1 += 1;
            }
            fn metadata(&mut self, line: MetadataLine<'_>) {
                self.0.add(line, self.1);
            }
        }
        let (page, mut sink) = (format!("{lines}# EOF\n"), Hashing(MetadataHash::default(), 0));
        let body = ScrapeBody { bytes: page.as_bytes(), format: ExpositionFormat::OpenMetrics };
        parse::parse(body.format, body.bytes, ParseOptions::default(), &mut sink).unwrap();
        PageFamilies::of(&sink.0, body, ParseOptions::default())
    }

    #[test]
    fn pages_with_the_same_families_share_them_until_the_last_one_is_gone() {
        let first = families_of("# HELP p one\n# TYPE p gauge\np 1\n# HELP q two\n");
        let is_shared = |lines| Arc::ptr_eq(&first, &families_of(lines));
        assert!(is_shared("# HELP q two\nq 1\n# HELP p one\n# TYPE p gauge\n"));
        assert!(!is_shared("# HELP p two\n# TYPE p gauge\np 1\n# HELP q one\n"));
        assert!(!is_shared("# HELP p one\n# TYPE p info\np 1\n# HELP q two\n"));
        assert!(!is_shared("# HELP p one\np 1\n# TYPE p gauge\n# HELP q two\n"));
        let hash = first.hash;
        drop(first);
        assert!(!IN_USE.lock().contains_key(&hash));
    }
}
