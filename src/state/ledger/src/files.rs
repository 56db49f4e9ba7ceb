//! The ledger on disk. Its files have the names and forms of version 0.3.0, so that a node can go back to that.
//!
//! One writer replaces those that have changed, in the order of `NAMES`, and stops at a failure. A time that moves from one
//! file to another is in the next one before it leaves the first.

use std::io::ErrorKind;
use std::path::Path;

use koios_cluster::state_writer::{PendingWrite, StateWriter};
use koios_cluster::{TimeRange, state_file};
use serde::Serialize;

use crate::blocks::BlockEntries;
use crate::ledger::{Ledger, Ranges, Scope};
use crate::ranges::RangeSet;

#[derive(Clone, Copy)]
enum File {
    Zone,
    Blocks,
    Node,
    LostUnreplicated,
    Lost,
    ScrapesCompared,
}

const NAMES: [&str; 6] =
    ["zone-sole.json", "block-copies.json", "sole.json", "lost-alone.json", "holes.json", "scrapes-compared"];
/// The time of the compared scrapes is saved when it has moved this far, milliseconds. With an older one, the next process only
/// compares more.
const SCRAPES_STEP_MS: i64 = 30_000;

/// Knows what is on disk, or on its way there.
#[derive(Debug)]
pub(crate) struct LedgerFiles {
    writer: StateWriter,
    saved: Ranges,
    /// What the files of the node and the zone have, however far the running writes have come.
    certain: Ranges,
    saved_scrapes: i64,
    /// The last write of ranges, until it is known to have succeeded.
    ranges_write: Option<PendingWrite>,
}

/// `None` without the file. A damaged one counts as everything until `until`.
fn read_ranges(path: &Path, until: i64) -> Option<RangeSet> {
    let everything = || RangeSet::from_iter([TimeRange { from: 0, until }]);
    match std::fs::read(path) {
        Ok(json) => Some(serde_json::from_slice(&json).unwrap_or_else(|_| everything())),
        Err(e) if e.kind() == ErrorKind::NotFound => None,
        Err(_) => Some(everything()),
    }
}

fn text(file: File, content: &impl Serialize) -> (usize, String) {
    (file as usize, serde_json::to_string(content).unwrap_or_default())
}

impl LedgerFiles {
    /// Reads the ledger in `dir`. `has_data`: whether an earlier process has stored samples. Missing files then show an older
    /// version, of which the worst is assumed.
    pub fn open(dir: &Path, has_data: bool, now_ms: i64) -> (Self, Ledger) {
        let path = |file: File| dir.join(NAMES[file as usize]);
        let node = read_ranges(&path(File::Node), i64::MAX).unwrap_or_default();
        let zone = read_ranges(&path(File::Zone), i64::MAX);
        let lost = read_ranges(&path(File::Lost), now_ms).unwrap_or_default();
        let lost_unreplicated =
            read_ranges(&path(File::LostUnreplicated), now_ms).unwrap_or_else(|| node.clone());
        let mut saved = Ranges { node, zone: zone.clone().unwrap_or_default(), ..Ranges::default() };
        saved.add_losses(&lost, &lost_unreplicated);

        let mut ledger = Ledger::default();
        ledger.ranges = saved.clone();
        if zone.is_none() && has_data {
            ledger.ranges.zone.add(TimeRange { from: i64::MIN, until: now_ms });
        }
        let is_upgrade = has_data && !path(File::Blocks).exists();
        ledger.blocks = BlockEntries::new(state_file::read(&path(File::Blocks)), is_upgrade);
        // Of a file that cannot be read, nothing is known: the whole head is compared.
        let unknown = if path(File::ScrapesCompared).exists() { i64::MIN } else { now_ms - SCRAPES_STEP_MS };
        let saved_scrapes = state_file::read(&path(File::ScrapesCompared)).unwrap_or(unknown);
        ledger.scrapes_compared = Some(saved_scrapes);
        let writer = StateWriter::of_files(NAMES.map(|name| dir.join(name)).into());
        (Self { writer, certain: saved.clone(), saved, saved_scrapes, ranges_write: None }, ledger)
    }

    /// Begins to write what has changed, and what a failure has left. Returns the last write, unless it has ended.
    pub fn save(&mut self, ledger: &mut Ledger) -> Option<PendingWrite> {
        self.follow_write();
        let next = &ledger.ranges;
        let saved = &self.saved;
        self.certain.node = self.certain.node.within(&next.node);
        self.certain.zone = self.certain.zone.within(&next.zone);
        let has_other_losses = next.lost != saved.lost || next.lost_unreplicated != saved.lost_unreplicated;
        let ranges = [
            (File::Zone, &next.zone, next.zone != saved.zone),
            (File::Node, &next.node, next.node != saved.node),
            (File::LostUnreplicated, &next.lost_unreplicated, has_other_losses),
            (File::Lost, &next.lost, has_other_losses),
        ];
        let outdated = ranges.into_iter().filter(|(_, _, has_changed)| *has_changed);
        let mut texts = Vec::from_iter(outdated.map(|(file, ranges, _)| text(file, ranges)));
        let has_ranges =
            !texts.is_empty() || self.ranges_write.as_ref().is_some_and(|write| !write.has_succeeded());
        self.saved.clone_from(next);
        texts.extend(ledger.blocks.take_unsaved().map(|content| text(File::Blocks, content)));
        if let Some(until) = ledger.scrapes_compared
            && until.abs_diff(self.saved_scrapes) >= SCRAPES_STEP_MS.unsigned_abs()
        {
            self.saved_scrapes = until;
            texts.push(text(File::ScrapesCompared, &until));
        }
        if texts.is_empty() && !self.writer.has_failed() {
            return self.writer.pending();
        }
        let write = self.writer.write_files(texts);
        self.ranges_write = has_ranges.then(|| write.clone());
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
    use super::*;
    use crate::Event;

    fn set(from: i64, until: i64) -> RangeSet {
        RangeSet::from_iter([TimeRange { from, until }])
    }

    fn read(dir: &Path) -> Ranges {
        LedgerFiles::open(dir, true, 7).1.ranges
    }

    #[test]
    fn a_node_with_data_and_no_files_has_it_all_in_one_zone() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(LedgerFiles::open(dir.path(), false, 9).1.ranges, Ranges::default());
        let (mut files, mut ledger) = LedgerFiles::open(dir.path(), true, 9);
        files.save(&mut ledger).unwrap().wait().unwrap();
        assert_eq!(read(dir.path()), Ranges { zone: set(i64::MIN, 9), ..Ranges::default() });
    }

    #[test]
    fn what_is_not_known_counts_as_unreplicated_and_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (mut files, mut ledger) = LedgerFiles::open(dir.path(), false, 7);
        ledger.apply(Event::Lost { all: &set(0, 100), unreplicated: &[] });
        ledger.apply(Event::Declared(Scope::Node, set(90, 200)[0]));
        ledger.apply(Event::Declared(Scope::Zone, set(1, 2)[0]));
        files.save(&mut ledger).unwrap().wait().unwrap();
        assert_eq!(read(dir.path()), ledger.ranges);
        assert_eq!(
            std::fs::read_to_string(dir.path().join("sole.json")).unwrap(),
            r#"[{"from":90,"until":200}]"#
        );
        std::fs::remove_file(dir.path().join("lost-alone.json")).unwrap();
        assert_eq!(read(dir.path()).lost_unreplicated, set(90, 100));
        NAMES.iter().for_each(|name| std::fs::write(dir.path().join(name), "{").unwrap());
        let node = set(0, i64::MAX);
        let zone = set(0, i64::MAX);
        assert_eq!(read(dir.path()), Ranges { node, zone, lost: set(0, 7), lost_unreplicated: set(0, 7) });
    }

    #[test]
    fn a_range_leaves_the_file_of_the_node_only_after_that_of_the_zone_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let range = set(1, 2)[0];
        let (mut files, mut ledger) = LedgerFiles::open(dir.path(), false, 0);
        ledger.apply(Event::Declared(Scope::Node, range));
        files.save_ranges(&mut ledger).unwrap().wait().unwrap();
        assert!(files.save_ranges(&mut ledger).is_none());
        let in_the_way = dir.path().join("zone-sole.tmp");
        std::fs::create_dir(&in_the_way).unwrap();
        ledger.apply(Event::RangeCompared { range, revision: 0, is_zone_safe: false });
        assert!(files.save(&mut ledger).unwrap().wait().is_err());
        assert_eq!(read(dir.path()).node, set(1, 2));
        std::fs::remove_dir(in_the_way).unwrap();
        files.save_ranges(&mut ledger).unwrap().wait().unwrap();
        assert_eq!(read(dir.path()), Ranges { zone: set(1, 2), ..Ranges::default() });
    }
}
