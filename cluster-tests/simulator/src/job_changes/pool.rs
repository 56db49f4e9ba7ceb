//! The scrapers of a node, which holds every target that it does not leave out. The real `EndingScrapers` end their series.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use koios_scrape::next_due;
use koios_versions::{Activity, EndingScrapers, FoundJob, NodeVersions, Scraper, TargetEnd, TargetMark};

/// By labels and form of a series, and by time: whether it has a value or a staleness marker.
pub type Samples = BTreeMap<(u64, u64), BTreeMap<i64, bool>>;
pub type Head = Rc<RefCell<Samples>>;

/// A head keeps the first sample that it gets for a time.
fn append(head: &Head, mark: &TargetMark, t: i64, is_value: bool) {
    head.borrow_mut().entry((mark.labels, mark.form)).or_default().entry(t).or_insert(is_value);
}

/// What `stored_ends` of a real node does.
pub fn end_stored(head: &Head, mark: &TargetMark, end: TargetEnd) {
    let last = head
        .borrow()
        .get(&(mark.labels, mark.form))
        .and_then(|all| all.last_key_value().map(|(t, v)| (*t, *v)));
    if let Some((last_ms, true)) =
        last.filter(|(last_ms, _)| !end.continues_series() || *last_ms < end.time(i64::MIN))
    {
        append(head, mark, end.time(last_ms), false);
    }
}

struct SimScraper {
    mark: TargetMark,
    /// Its later settings, each with the time after which they hold.
    planned: Vec<(i64, TargetMark)>,
    head: Head,
    begins_ms: i64,
    is_contested: bool,
    is_scheduled: Cell<bool>,
    last_ms: Cell<i64>,
    /// The time of the last scrape, and the settings that it had.
    stored: Cell<Option<(i64, TargetMark)>>,
}

impl SimScraper {
    fn scrape(&self, (after_ms, until_ms): (i64, i64), may_contest: bool) {
        let due = next_due(self.mark.key, self.mark.interval_ms, after_ms);
        let has_begun = due > self.begins_ms || self.stored.get().is_some();
        if due <= until_ms.min(self.last_ms.get())
            && has_begun
            && self.is_scheduled.get()
            && (may_contest || !self.is_contested)
        {
            if let Some((_, old)) =
                self.stored.replace(Some((due, self.mark))).filter(|(_, old)| old.form != self.mark.form)
            {
                append(&self.head, &old, due, false);
            }
            append(&self.head, &self.mark, due, true);
        }
    }
}

impl Scraper for SimScraper {
    fn schedule(&self) -> (u64, i64) {
        (self.mark.key, self.mark.interval_ms)
    }

    fn last_stored(&self) -> i64 {
        self.stored.get().map_or(i64::MIN, |(t, _)| t)
    }

    fn limit_times(&self, last_ms: i64) {
        self.last_ms.set(last_ms);
    }

    fn unschedule(&self) {
        self.is_scheduled.set(false);
    }

    fn end_series(self, end: TargetEnd) {
        if let Some((last_ms, mark)) = self.stored.get() {
            append(&self.head, &mark, end.time(last_ms), false);
        }
    }
}

/// All pools of a process in one.
#[derive(Default)]
pub struct Pool {
    running: BTreeMap<u64, SimScraper>,
    ending: EndingScrapers<SimScraper>,
    /// The keys of the targets that are not left out.
    pub targets: BTreeSet<u64>,
}

impl Pool {
    /// Takes a decision. `registers` are those of all jobs that there may be.
    pub fn follow(
        &mut self,
        versions: &NodeVersions,
        jobs: &[std::sync::Arc<FoundJob>],
        head: &Head,
        now_ms: i64,
    ) {
        let is_idle = versions.list().0.activity == Activity::Idle;
        let all_times = Vec::from_iter((0..=10).filter_map(|register| versions.job(register)));
        self.targets.clear();
        for mark in jobs.iter().flat_map(|job| &job.marks) {
            let times = versions.job(mark.job.register).cloned().unwrap_or_default();
            if times.left_out.contains(&mark.key) {
                continue;
            }
            let begin_ms = times.begins.get(&mark.key).copied();
            self.running
                .extend(self.ending.resume(mark.key, begin_ms, now_ms).map(|scraper| (mark.key, scraper)));
            let scraper = self.running.entry(mark.key).or_insert_with(|| SimScraper {
                mark: *mark,
                planned: Vec::new(),
                head: head.clone(),
                begins_ms: i64::MAX,
                is_contested: false,
                is_scheduled: true.into(),
                last_ms: 0.into(),
                stored: None.into(),
            });
            let begin_ms = if is_idle { i64::MAX } else { begin_ms.unwrap_or(i64::MIN) };
            (scraper.begins_ms, scraper.is_contested) =
                (scraper.begins_ms.min(begin_ms), times.contested.contains(&mark.key));
            (scraper.is_scheduled, scraper.last_ms) = (true.into(), i64::MAX.into());
            if !is_idle {
                scraper.planned.retain(|(from_ms, _)| *from_ms < begin_ms);
                scraper.planned.push((begin_ms, *mark));
            }
            self.targets.insert(mark.key);
        }
        self.ending.update(
            &all_times.iter().flat_map(|times| times.ends.clone()).collect(),
            &mut self.running,
            now_ms,
        );
        for (_, scraper) in self.running.extract_if(.., |key, _| !self.targets.contains(key)) {
            self.ending.add_vanished(scraper, now_ms);
        }
    }

    /// Makes the scrapes of a step, and writes the markers that are due at its end.
    pub fn advance(&mut self, step: (i64, i64), may_contest: bool) {
        for scraper in self.running.values_mut().chain(self.ending.scrapers_mut()) {
            let next_ms = scraper.last_stored().saturating_add(scraper.mark.interval_ms);
            let due = scraper
                .planned
                .extract_if(.., |(begin_ms, _)| *begin_ms <= step.0 || *begin_ms < next_ms)
                .last();
            scraper.mark = due.map_or(scraper.mark, |(_, mark)| mark);
            scraper.scrape(step, may_contest);
        }
        self.ending.end_due(step.1);
    }

    pub fn stop(&mut self) {
        self.ending.end_due(i64::MAX);
    }
}
