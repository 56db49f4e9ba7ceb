//! Passes scrapes between the holders of a target, so that one node asks the target and several store its samples.
//!
//! `koios_placement::scrape_turns` decides. This module has its state for each target (`shared_turns`), makes its calls
//! (`sending`, `outbox`) and answers those of peers (`receiving`).
//! Bound: one entry for each target that this node stores.

pub(crate) mod messages;
mod outbox;
mod receiving;
mod sending;
mod shared_turns;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use koios_ledger::SharedLedger;
use koios_model::{Clock, RequestMemory};
use koios_scrape::Target;
use parking_lot::Mutex;

use crate::scrape_writer::WriterSetup;
use crate::{PeerNotifier, TargetRegistry};
pub use shared_turns::SharedTurns;

/// Dependencies of the exchange.
pub struct ExchangeSetup {
    /// The other nodes.
    pub peers: PeerNotifier,
    /// The targets that this node knows.
    pub registry: Arc<TargetRegistry>,
    /// The head.
    pub writer: Arc<WriterSetup>,
    /// Learns which scrapes have a second copy.
    pub ledger: SharedLedger,
    /// The scrapes of peers are charged to it.
    pub memory: Arc<RequestMemory>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// A target whose scrapes this node has got in the place of a holder.
pub struct Substitution {
    /// The target as this node knows it.
    pub target: Target,
    /// Keeps the scrapes until there is a scraper.
    _turns: Arc<SharedTurns>,
}

/// Sends and receives the scrapes of all targets of a node.
pub struct ScrapeExchange {
    setup: ExchangeSetup,
    /// An earlier process of this node may have taken scrapes that were due before this time. It is that of the monotonic clock, because
    /// the wall clock may have been corrected since.
    started_ns: u64,
    /// By the key of the target. A scraper that has been stopped is found until it has finished.
    targets: Mutex<HashMap<u64, Weak<SharedTurns>>>,
    /// By job: those that have no scraper yet.
    substitutions: Mutex<BTreeMap<String, Vec<Substitution>>>,
    outbox: Mutex<outbox::Outbox>,
}

impl ScrapeExchange {
    /// Without targets.
    pub fn new(setup: ExchangeSetup) -> Arc<Self> {
        Arc::new(Self {
            started_ns: setup.clock.mono_ns(),
            setup,
            targets: Mutex::default(),
            substitutions: Mutex::default(),
            outbox: Mutex::default(),
        })
    }

    /// The state for a new scraper, with the scrapes that peers have passed on already.
    pub fn open(&self, target: &Target) -> Arc<SharedTurns> {
        let mut targets = self.targets.lock();
        let known = targets.get(&target.key).and_then(Weak::upgrade);
        if let Some(shared) = known.filter(|shared| !shared.turns.lock().is_stopped()) {
            return shared;
        }
        if targets.len() == targets.capacity() {
            targets.retain(|_, shared| shared.strong_count() > 0);
        }
        let shared = Arc::new(SharedTurns::new(target));
        targets.insert(target.key, Arc::downgrade(&shared));
        shared
    }

    /// Removes and returns the targets of a job that need a scraper to store what peers have passed on.
    pub fn take_substitutions(&self, job: &str) -> Vec<Substitution> {
        self.substitutions.lock().remove(job).unwrap_or_default()
    }

    fn find(&self, key: u64) -> Option<Arc<SharedTurns>> {
        self.targets.lock().get(&key)?.upgrade()
    }
}
