//! The scrapers of a pool whose targets give way to another version of them.

use std::collections::BTreeMap;

use koios_targets::job_versions::TargetEnd;

use super::scrape_loop::ScrapeLoop;

/// They keep their holders and settings until the first scrape of the successor.
#[derive(Default)]
pub(super) struct EndingLoops(BTreeMap<u64, (ScrapeLoop, TargetEnd)>);

impl EndingLoops {
    /// Takes the loops that have an end out of `running`, and returns their keys. Stops those that no longer have one.
    pub fn update(
        &mut self,
        ends: &BTreeMap<u64, TargetEnd>,
        running: &mut BTreeMap<u64, ScrapeLoop>,
    ) -> Vec<u64> {
        let mut loops = Vec::from_iter(running.extract_if(.., |key, _| ends.contains_key(key)));
        let keys = loops.iter().map(|(key, _)| *key).collect();
        loops.extend(std::mem::take(&mut self.0).into_iter().map(|(key, (l, _))| (key, l)));
        for (key, l) in loops {
            if let Some(end) = ends.get(&key) {
                l.shared.turns.lock().limit_times(i64::MIN..=end.last_scrape_ms());
                self.0.insert(key, (l, *end));
            }
        }
        keys
    }

    /// Ends the series whose time has come. Returns whether there were any.
    pub fn end_due(&mut self, now_ms: i64) -> bool {
        let count = self.0.len();
        let is_due = |l: &ScrapeLoop, end: &TargetEnd| {
            l.last_stored() == i64::MIN || end.write_ms(l.last_stored()) <= now_ms
        };
        for (_, (l, end)) in self.0.extract_if(.., |_, (l, end)| is_due(l, end)) {
            if end.marks_stale {
                l.end_series(Some(end));
            }
        }
        self.0.len() < count
    }

    pub fn loops(&self) -> impl Iterator<Item = &ScrapeLoop> {
        self.0.values().map(|(l, _)| l)
    }
}
