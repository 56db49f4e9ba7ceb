//! The ledger on disk: a line with the blocks, and after it lines with the times, of which the last one counts.
//!
//! So the frequent saves, on some of which pushed samples wait, append one short line however many blocks there are.

use std::path::Path;
use std::sync::Arc;

use koios_cluster::state_writer::{PendingWrite, StateWriter, base_and_last_line};
use koios_cluster::{TimeRange, state_file};
use serde::{Deserialize, Serialize};

use crate::blocks::BlockEntries;
use crate::ledger::{Ledger, Ranges, Scope};
use crate::ranges::RangeSet;

const FILE: &str = "ledger.jsonl";
/// The time of the compared scrapes is saved when it has moved this far, milliseconds. With an older one, the next process only
/// compares more.
const SCRAPES_STEP_MS: i64 = 30_000;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Times {
    #[serde(flatten)]
    ranges: Ranges,
    scrapes_compared: Option<i64>,
}

impl Times {
    /// What a damaged line may have said.
    fn worst(now_ms: i64) -> Self {
        let until = |until| RangeSet::from_iter([TimeRange { from: 0, until }]);
        let (node, lost) = (until(i64::MAX), until(now_ms));
        let ranges = Ranges { zone: node.clone(), node, lost_unreplicated: lost.clone(), lost };
        Self { ranges, scrapes_compared: Some(i64::MIN) }
    }
}

/// Knows what is on disk, or on its way there.
#[derive(Debug)]
pub(crate) struct LedgerFile {
    writer: StateWriter,
    /// The line of the blocks. It is empty until the first save.
    saved_blocks: Arc<str>,
    saved: Ranges,
    /// What the file has for the node and the zone, however far the running writes have come.
    certain: Ranges,
    saved_scrapes: i64,
    /// The last write of ranges, until it is known to have succeeded.
    ranges_write: Option<PendingWrite>,
}

fn line(content: &impl Serialize) -> String {
    serde_json::to_string(content).unwrap_or_default() + "\n"
}

impl LedgerFile {
    /// Reads the ledger in `dir`. Damage to one line does not cost the other.
    pub fn open(dir: &Path, now_ms: i64) -> (Self, Ledger) {
        let path = dir.join(FILE);
        let mut times = if path.exists() { Times::worst(now_ms) } else { Times::default() };
        let mut blocks = None;
        state_file::read_with(&path, |file| {
            let (base, line) = base_and_last_line(file);
            let of_blocks = serde_json::from_slice(base).map(|content| blocks = Some(content));
            times = serde_json::from_slice(line)?;
            of_blocks
        });
        let saved = times.ranges;
        let saved_scrapes = times.scrapes_compared.unwrap_or(now_ms - SCRAPES_STEP_MS);
        let mut ledger = Ledger::default();
        ledger.ranges = saved.clone();
        ledger.blocks = BlockEntries::new(blocks);
        ledger.scrapes_compared = Some(saved_scrapes);
        let (writer, saved_blocks, certain) = (StateWriter::new(path), Arc::default(), saved.clone());
        (Self { writer, saved_blocks, saved, certain, saved_scrapes, ranges_write: None }, ledger)
    }

    /// Begins to write what has changed, and what a failure has left. Returns the last write, unless it has ended.
    pub fn save(&mut self, ledger: &mut Ledger) -> Option<PendingWrite> {
        self.follow_write();
        let has_other_ranges = ledger.ranges != self.saved;
        let blocks = ledger.blocks.take_unsaved().map(line);
        let scrapes = ledger.scrapes_compared.unwrap_or(self.saved_scrapes);
        let has_other_scrapes = scrapes.abs_diff(self.saved_scrapes) >= SCRAPES_STEP_MS.unsigned_abs();
        if !has_other_ranges && blocks.is_none() && !has_other_scrapes && !self.writer.has_failed() {
            return self.writer.pending();
        }
        if let Some(blocks) = blocks {
            self.saved_blocks = blocks.into();
        }
        self.saved.clone_from(&ledger.ranges);
        self.saved_scrapes = scrapes;
        self.certain.node = self.certain.node.within(&self.saved.node);
        self.certain.zone = self.certain.zone.within(&self.saved.zone);
        let times = Times { ranges: self.saved.clone(), scrapes_compared: Some(scrapes) };
        let write = self.writer.write_line(self.saved_blocks.clone(), line(&times));
        if has_other_ranges || self.ranges_write.is_some() {
            self.ranges_write = Some(write.clone());
        }
        Some(write)
    }

    fn follow_write(&mut self) {
        if self.ranges_write.take_if(|write| write.has_succeeded()).is_some() {
            self.certain.clone_from(&self.saved);
        }
    }

    /// Whether a range is on disk and stays there. Its samples then wait for no write of something else, which may hang.
    pub fn is_certain(&self, scope: Scope, range: TimeRange) -> bool {
        if scope == Scope::Node { &self.certain.node } else { &self.certain.zone }.covers(range)
    }

    /// The write that has the present ranges, unless they are on disk. This is on the path of pushed samples.
    pub fn save_ranges(&mut self, ledger: &mut Ledger) -> Option<PendingWrite> {
        self.follow_write();
        if ledger.ranges != self.saved || self.ranges_write.is_some() && self.writer.has_failed() {
            self.save(ledger);
        }
        self.ranges_write.clone()
    }
}

#[cfg(test)]
mod tests {
    use koios_block::{BlockMeta, BlockMetaExtras};
    use koios_model::BlockId;

    use super::*;
    use crate::Event;

    fn set(from: i64, until: i64) -> RangeSet {
        RangeSet::from_iter([TimeRange { from, until }])
    }

    fn read(dir: &Path) -> Ranges {
        LedgerFile::open(dir, 7).1.ranges
    }

    /// A saved ledger with a loss, and a block that is announced with so many sources.
    fn saved(dir: &Path, sources: u64) -> (LedgerFile, Ledger) {
        let (mut file, mut ledger) = LedgerFile::open(dir, 7);
        assert_eq!(ledger.ranges, Ranges::default());
        let sources = (0..sources).map(|n| BlockId::from_parts(n, 7)).collect();
        let extras = BlockMetaExtras { sources, ..Default::default() };
        ledger.apply(Event::BlockExpected(&BlockMeta::new(BlockId::from_parts(1, 1), 0, 10, extras)));
        ledger.apply(Event::Lost { all: &set(0, 100), unreplicated: &set(5, 6) });
        file.save(&mut ledger).unwrap().wait().unwrap();
        (file, ledger)
    }

    #[test]
    fn a_declared_range_appends_one_line() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, mut ledger) = saved(dir.path(), 1000);
        let before = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        ledger.apply(Event::Declared(Scope::Node, set(90, 200)[0]));
        file.save_ranges(&mut ledger).unwrap().wait().unwrap();
        let after = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        assert_eq!(after.strip_prefix(&before).map(|added| added.lines().count()), Some(1));
        assert_eq!(read(dir.path()), ledger.ranges);
    }

    #[test]
    fn what_is_not_known_counts_as_unreplicated_and_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (path, (_, ledger)) = (dir.path().join(FILE), saved(dir.path(), 1));
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("entries", "damaged")).unwrap();
        assert_eq!(read(dir.path()), ledger.ranges);
        assert!(state_file::problem("a", dir.path()).is_some());
        let (node, zone) = (set(0, i64::MAX), set(0, i64::MAX));
        let worst = Ranges { node, zone, lost: set(0, 7), lost_unreplicated: set(0, 7) };
        for damaged in [&*text.replace("zone", "damaged"), &text[..text.len() - 9], ""] {
            std::fs::write(&path, damaged).unwrap();
            assert_eq!(read(dir.path()), worst);
        }
    }

    #[test]
    fn a_range_moves_from_the_node_to_the_zone_in_one_write_which_is_repeated_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let range = set(1, 2)[0];
        let (mut file, mut ledger) = LedgerFile::open(dir.path(), 0);
        ledger.apply(Event::Declared(Scope::Node, range));
        file.save_ranges(&mut ledger).unwrap().wait().unwrap();
        assert!(file.save_ranges(&mut ledger).is_none());
        let in_the_way = dir.path().join("ledger.tmp");
        std::fs::create_dir(&in_the_way).unwrap();
        ledger.apply(Event::RangeCompared { range, revision: 0, is_zone_safe: false });
        assert!(file.save(&mut ledger).unwrap().wait().is_err());
        assert_eq!(read(dir.path()).node, set(1, 2));
        std::fs::remove_dir(in_the_way).unwrap();
        file.save_ranges(&mut ledger).unwrap().wait().unwrap();
        assert_eq!(read(dir.path()), Ranges { zone: set(1, 2), ..Ranges::default() });
    }
}
