//! The scrapers of a pool whose targets have vanished or give way to others, until their series have ended.

use std::collections::BTreeMap;

use crate::TargetEnd;

/// The markers wait this long for a last scrape that is on its way to its holders, milliseconds.
const STORING_MS: i64 = 1_000;

/// The scraper of one target.
pub trait Scraper {
    /// Key and interval of the target.
    fn schedule(&self) -> (u64, i64);

    /// The scheduled time of the last scrape that was stored; `i64::MIN` before the first.
    fn last_stored(&self) -> i64;

    /// Has it ask the target only until this scheduled time.
    fn limit_times(&self, last_ms: i64);

    /// Has it begin no further scrape, and keep what it knows of the series.
    fn unschedule(&self);

    /// Stops it with staleness markers.
    fn end_series(self, end: TargetEnd);
}

struct EndingScraper<S> {
    scraper: S,
    /// `None` for a target that has vanished.
    end: Option<TargetEnd>,
    /// When it came here, Unix milliseconds.
    since_ms: i64,
}

impl<S: Scraper> EndingScraper<S> {
    fn end(&self) -> TargetEnd {
        let (key, interval_ms) = self.scraper.schedule();
        let vanished = || TargetEnd::vanished(key, interval_ms, self.since_ms);
        self.end.filter(|end| !end.is_pending()).unwrap_or_else(vanished)
    }

    fn write_markers(self) {
        let end = self.end();
        self.scraper.end_series(end);
    }
}

/// One that gives way keeps its holders until the first scrape of the next target.
pub struct EndingScrapers<S>(BTreeMap<u64, EndingScraper<S>>);

impl<S> Default for EndingScrapers<S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<S: Scraper> EndingScrapers<S> {
    /// Takes the scraper of a target that no node has any more.
    pub fn add_vanished(&mut self, scraper: S, now_ms: i64) {
        scraper.unschedule();
        self.0.insert(scraper.schedule().0, EndingScraper { scraper, end: None, since_ms: now_ms });
    }

    /// Takes the scrapers that have an end out of `running`, and returns their keys.
    pub fn update(
        &mut self,
        ends: &BTreeMap<u64, TargetEnd>,
        running: &mut BTreeMap<u64, S>,
        now_ms: i64,
    ) -> Vec<u64> {
        let mut keys = Vec::new();
        for (key, scraper) in running.extract_if(.., |key, _| ends.contains_key(key)) {
            keys.push(key);
            self.0.insert(key, EndingScraper { scraper, end: None, since_ms: now_ms });
        }
        for (key, l) in &mut self.0 {
            if let Some(end) = ends.get(key) {
                l.end = Some(*end);
                l.scraper.limit_times(end.last_scrape_ms);
            } else if l.end.take_if(|end| end.time(i64::MIN) > now_ms).is_some() {
                // No other target begins in its place after all.
                l.since_ms = now_ms;
                l.scraper.unschedule();
            }
        }
        keys
    }

    /// The scraper of a target that is back from `begin_ms` on, if no other has been scraped in its place. Otherwise its series end.
    pub fn resume(&mut self, key: u64, begin_ms: Option<i64>, now_ms: i64) -> Option<S> {
        let l = self.0.remove(&key)?;
        if l.end.is_none_or(|end| end.time(l.scraper.last_stored()) >= begin_ms.unwrap_or(now_ms).max(now_ms))
        {
            return Some(l.scraper);
        }
        l.write_markers();
        None
    }

    /// Ends the series whose time has come. Returns whether there were any.
    pub fn end_due(&mut self, now_ms: i64) -> bool {
        let count = self.0.len();
        let is_due = |l: &EndingScraper<S>| match (l.end, l.scraper.last_stored()) {
            (Some(end), last_ms) => {
                let awaits_scrape = last_ms.saturating_add(l.scraper.schedule().1) <= end.last_scrape_ms;
                end.write_ms(last_ms)
                    <= now_ms - if awaits_scrape && last_ms > i64::MIN { STORING_MS } else { 0 }
            }
            (None, last_ms) => last_ms == i64::MIN || l.end().write_ms(last_ms) <= now_ms,
        };
        self.0.extract_if(.., |_, l| is_due(l)).for_each(|(_, l)| l.write_markers());
        self.0.len() < count
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All of them, to change.
    pub fn scrapers_mut(&mut self) -> impl Iterator<Item = &mut S> {
        self.0.values_mut().map(|l| &mut l.scraper)
    }

    /// All of them.
    pub fn scrapers(&self) -> impl Iterator<Item = &S> {
        self.0.values().map(|l| &l.scraper)
    }
}
