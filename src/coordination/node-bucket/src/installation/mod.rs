//! Finds the installation of this node in a shared bucket, and keeps the record of its cluster there.
//!
//! `claim` decides once, when the node has joined its cluster and knows its external labels. Until then nothing is
//! written to the bucket. A supervised loop then renews the record, which is the sign of life that a new cluster with the
//! same labels waits for, and reads those of the others (`koios_store::installations`). In a cluster only the lister
//! writes. A node that stores no samples is a guest: it is never refused, and starts no record.

pub mod claim;
pub mod own_record;
mod records;
mod unrecorded_clusters;

use std::sync::Arc;
use std::time::Duration;

use koios_objstore::BucketAccess;
use koios_runtime::Tasks;
use tokio::sync::Mutex;

use self::claim::ClaimError;
use self::own_record::{InstallationSetup, LOCAL_RENEWAL, within};
use self::records::Records;

/// Renewals between two reads of the records, on the node that writes and on the others.
const READ_ROUNDS: u64 = 6;
const FOLLOWER_READ_ROUNDS: u64 = 60;
/// Time limits for the requests of one step, while the start waits for it and later.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The installation of this node.
pub struct Installation {
    setup: InstallationSetup,
    /// `None` until the claim has succeeded.
    records: Mutex<Option<Records>>,
}

impl Installation {
    /// Reads nothing yet.
    pub fn new(setup: InstallationSetup) -> Arc<Self> {
        Arc::new(Self { setup, records: Mutex::default() })
    }

    /// Uses the installation that the bucket has on record for this cluster, so that a node that returns can read its
    /// objects while it joins.
    pub async fn recall(&self) {
        let setup = &self.setup;
        if !setup.storage.own_bucket
            && let Ok(records) =
                within(START_TIMEOUT, Records::read(&setup.storage.bucket, setup.describe())).await
            && records.is_stored
            && records.own.labels == setup.describe().labels
        {
            setup.apply(&records);
        }
    }

    /// Finds the installation and starts the loop. If the bucket is away, the loop finds it later.
    ///
    /// # Errors
    /// When this cluster cannot be told from another one.
    pub async fn start(self: Arc<Self>, tasks: &Tasks) -> Result<(), ClaimError> {
        if self.setup.storage.own_bucket {
            return Ok(());
        }
        match self.setup.claim(START_TIMEOUT).await {
            Ok(records) => *self.records.lock().await = Some(records),
            // The catalogue reports a bucket that is away.
            Err(ClaimError::Storage(_)) => {}
            Err(refused) => return Err(refused),
        }
        tasks.supervise("installation", self, Self::run);
        Ok(())
    }

    async fn run(self: Arc<Self>) {
        let (setup, mut records) = (&self.setup, self.records.lock().await);
        setup.storage.bucket.wait_for_access(BucketAccess::Readable).await;
        for round in 1..u64::MAX {
            let interval = if setup.renews() { READ_ROUNDS } else { FOLLOWER_READ_ROUNDS };
            let reads = round.is_multiple_of(interval);
            let outcome = match &mut *records {
                // The cluster of a guest may have made its record since.
                Some(known) if known.is_stored || !setup.is_guest || !reads => {
                    within(TIMEOUT, setup.keep(known, reads)).await.map_err(ClaimError::Storage)
                }
                _ => setup.claim(TIMEOUT).await.map(|claimed| *records = Some(claimed)),
            };
            match outcome {
                Ok(()) => {}
                Err(ClaimError::Storage(why)) if records.is_some() => {
                    tracing::debug!(err = %why, "could not renew the record of this cluster in the bucket");
                }
                Err(why) => setup.report_unclaimed(&why),
            }
            tokio::time::sleep(if records.is_some() { setup.renewal() } else { LOCAL_RENEWAL * 2 }).await;
        }
    }
}
