//! The state of one target that its scraper shares with the handlers of calls, so that these never wait for the scraper.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use koios_placement::scrape_turns::{ScrapeTiming, ScrapeTurns, TargetNodes};
use koios_scrape::{Contact, FetchResult, Target, next_due, start_time};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::changes::{Changes, KeptChanges};

/// The result of one request to a target, from this node or from a peer.
pub struct Scrape {
    /// The page or the failure.
    pub fetched: FetchResult,
    is_own: bool,
    /// Whether this node has the scrape before.
    pub(super) is_continued: bool,
    partners: Mutex<Vec<Partner>>,
    /// Whether a peer may fetch its changes.
    keeps_changes: AtomicBool,
}

/// The node from which a scrape has come, or one that has taken it.
#[derive(Clone)]
pub(super) struct Partner {
    pub node: String,
    /// Whether it has the scrape before.
    pub is_continued: bool,
}

impl Scrape {
    fn new(fetched: FetchResult, is_own: bool, is_continued: bool) -> Self {
        Self {
            fetched,
            is_own,
            is_continued,
            partners: Mutex::default(),
            keeps_changes: AtomicBool::new(false),
        }
    }

    pub(super) fn of_peer(fetched: FetchResult, is_continued: bool, scraper: Partner) -> Self {
        let scrape = Self::new(fetched, false, is_continued);
        scrape.add_partner(scraper);
        scrape
    }

    /// Whether this node has asked the target.
    pub fn is_own(&self) -> bool {
        self.is_own
    }

    /// Whether this node has to fetch the changes of the scrape.
    pub fn lacks_changes(&self) -> bool {
        !self.is_continued && !self.partners.lock().is_empty()
    }

    /// Whether this node or a peer needs the changes of the scrape with their labels.
    pub(crate) fn shares_changes(&self) -> bool {
        self.lacks_changes() || self.keeps_changes.load(Ordering::Relaxed)
    }

    pub(super) fn keep_changes(&self) {
        self.keeps_changes.store(true, Ordering::Relaxed);
    }

    pub(super) fn add_partner(&self, partner: Partner) {
        if !partner.is_continued {
            self.keep_changes();
        }
        self.partners.lock().push(partner);
    }

    pub(super) fn partners(&self) -> Vec<Partner> {
        self.partners.lock().clone()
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
    pub(super) changes: watch::Sender<KeptChanges>,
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
            changes: watch::Sender::default(),
        }
    }

    /// Makes this node a holder of the target, or tells it of a change.
    pub fn schedule(&self, target: &Target, nodes: TargetNodes, now_ms: i64) {
        self.turns.lock().schedule(nodes, timing(target), next_due(target.key, target.interval_ms, now_ms));
        self.changed.notify_one();
    }

    /// Makes this node a substitute, which only takes scrapes.
    pub fn unschedule(&self) {
        self.turns.lock().unschedule();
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
        Arc::new(Scrape::new(fetched, true, is_continued))
    }

    /// Notes that a scrape is parsed, with its changes if they are shared.
    pub fn set_parsed(&self, due: i64, changes: Option<Arc<Changes>>) {
        self.changes.send_modify(|kept| kept.add(due, changes));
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
