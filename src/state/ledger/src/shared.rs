//! The ledger as the parts of a node share it: behind one lock, with its file.

use std::path::Path;
use std::sync::Arc;

use koios_cluster::state_writer::PendingWrite;
use koios_cluster::{ClusterError, Gossip, TimeRange};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::file::LedgerFile;
use crate::ledger::{Event, Ledger, Scope};
use crate::open_scrapes::OpenScrapes;

/// Clones share the ledger. The publisher of the node's state saves and publishes it twice a second.
#[derive(Clone, Debug)]
pub struct SharedLedger(Arc<Mutex<(LedgerFile, Ledger)>>, Arc<Mutex<OpenScrapes>>);

impl SharedLedger {
    /// Reads the file in `dir`.
    pub fn open(dir: &Path, now_ms: i64) -> Self {
        Self(Arc::new(LedgerFile::open(dir, now_ms).into()), Arc::default())
    }

    /// The ledger. Do not read or change the own record in gossip meanwhile: `publish` locks that first.
    pub fn lock(&self) -> MappedMutexGuard<'_, Ledger> {
        MutexGuard::map(self.0.lock(), |(_, ledger)| ledger)
    }

    /// The scrapes that are not confirmed yet. They have a lock of their own, because each scrape takes it. Take it after that of the ledger.
    pub fn open_scrapes(&self) -> MutexGuard<'_, OpenScrapes> {
        self.1.lock()
    }

    /// Applies an event, and leaves the rest to the publisher.
    pub fn apply(&self, event: Event<'_>) {
        self.lock().apply(event);
    }

    /// Begins to write what has changed. Returns the write that has it, unless it is on disk.
    pub fn save(&self) -> Option<PendingWrite> {
        let (file, ledger) = &mut *self.0.lock();
        file.save(ledger)
    }

    /// Applies an event, and blocks until it is on disk.
    ///
    /// # Errors
    /// When the file cannot be written. This process still knows the event.
    pub fn record(&self, event: Event<'_>) -> Result<(), ClusterError> {
        self.apply(event);
        self.save().map_or(Ok(()), PendingWrite::wait)
    }

    /// Declares the time of samples. Returns the write that has it, unless it is on disk.
    pub fn declare(&self, scopes: &[Scope], range: TimeRange) -> Option<PendingWrite> {
        let (file, ledger) = &mut *self.0.lock();
        if scopes.iter().all(|scope| ledger.is_declared(*scope, range) && file.is_certain(*scope, range)) {
            return None;
        }
        scopes.iter().for_each(|scope| ledger.apply(Event::Declared(*scope, range)));
        file.save_ranges(ledger)
    }

    /// Publishes the ledger at once. Otherwise peers would not know what is missing if the node failed now.
    pub fn publish(&self, gossip: &Gossip) {
        gossip.update_record(|record| self.lock().describe(&mut record.head));
    }
}
