//! The state of one target that its scraper shares with the handlers of calls, so that these never wait for the scraper.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use koios_placement::scrape_turns::{ScrapeTiming, ScrapeTurns, TargetNodes};
use koios_scrape::{Contact, FetchResult, Target, next_due, start_time};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The result of one request to a target, from this node or from a peer.
pub struct Scrape {
    /// The page or the failure.
    pub fetched: FetchResult,
    pub(crate) origin: ScrapeOrigin,
}

/// Staleness markers and `scrape_series_added` are the **changes** of a scrape: they depend on the one before. Unless both
/// nodes have that, the scraper sends its changes and the receiver its markers, so that the copies are equal.
pub(crate) enum ScrapeOrigin {
    Own { is_continued: bool, in_need_of_changes: Mutex<Vec<String>> },
    Peer { scraper: String, needs_changes: bool },
}

impl Scrape {
    /// Whether this node has asked the target.
    pub fn is_own(&self) -> bool {
        matches!(self.origin, ScrapeOrigin::Own { .. })
    }

    /// The peers that wait for its changes.
    pub fn in_need_of_changes(&self) -> Vec<String> {
        match &self.origin {
            ScrapeOrigin::Own { in_need_of_changes, .. } => in_need_of_changes.lock().clone(),
            ScrapeOrigin::Peer { scraper, needs_changes: true } => vec![scraper.clone()],
            ScrapeOrigin::Peer { needs_changes: false, .. } => Vec::new(),
        }
    }
}

/// The newest scrape that has gone to the writer.
#[derive(Clone, Copy)]
struct WrittenScrape {
    next_due: i64,
    has_page: bool,
}

/// The scrapes of one target on this node.
pub struct SharedTurns {
    /// Decides what happens next.
    pub turns: Mutex<ScrapeTurns<Arc<Scrape>>>,
    /// Wakes the scraper after others have changed `turns`.
    pub changed: Notify,
    /// That of the running request.
    pub contact: Mutex<Contact>,
    /// Size of the last page of which no series was refused, bytes. So much is taken even when memory is short.
    pub usual_bytes: AtomicU64,
    written: Mutex<Option<WrittenScrape>>,
}

pub(super) fn timing(target: &Target) -> ScrapeTiming {
    let interval_ms = target.interval_ms.max(1);
    let due = next_due(target.key, interval_ms, 0);
    ScrapeTiming { interval_ms, delay_ms: start_time(interval_ms, due) - due, timeout_ms: target.timeout_ms }
}

impl SharedTurns {
    pub(super) fn new(target: &Target) -> Self {
        Self {
            turns: Mutex::new(ScrapeTurns::new(timing(target))),
            changed: Notify::new(),
            contact: Mutex::default(),
            usual_bytes: AtomicU64::new(0),
            written: Mutex::default(),
        }
    }

    /// Makes this node a holder of the target, or tells it of a change.
    pub fn schedule(&self, target: &Target, nodes: TargetNodes, now_ms: i64) {
        self.turns.lock().schedule(nodes, timing(target), next_due(target.key, target.interval_ms, now_ms));
        self.changed.notify_one();
    }

    /// Has the scraper end when it has finished the scrapes that have begun.
    pub fn stop(&self) {
        self.turns.lock().stop();
        self.changed.notify_one();
    }

    /// The scrape for a result of this node's own request.
    pub fn own_scrape(&self, due: i64, fetched: FetchResult) -> Arc<Scrape> {
        let is_continued = self.is_continued(due, &fetched);
        Arc::new(Scrape {
            fetched,
            origin: ScrapeOrigin::Own { is_continued, in_need_of_changes: Mutex::default() },
        })
    }

    /// Notes that a scrape goes to the writer.
    pub fn set_written(&self, target: &Target, due: i64, scrape: &Scrape) {
        let has_page = scrape.fetched.body.is_ok();
        *self.written.lock() = Some(WrittenScrape { next_due: due + target.interval_ms, has_page });
    }

    /// Whether the writer has all on which the changes of a scrape depend. A page is compared with the last page.
    pub(super) fn is_continued(&self, due: i64, fetched: &FetchResult) -> bool {
        self.written
            .lock()
            .is_some_and(|last| last.next_due == due && (last.has_page || fetched.body.is_err()))
    }
}
