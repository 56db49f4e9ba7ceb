//! Finds the installation of this node in a shared bucket, and keeps the record of its cluster there.
//!
//! `claim` decides once, when the node has joined its cluster and knows its external labels. Until then nothing is
//! written to the bucket. A supervised loop then renews the record, which is the sign of life that a new cluster with the
//! same labels waits for, and reads those of the others (`koios_store::installations`). In a cluster only the lister
//! writes. A node that stores no samples is a guest: it is never refused, and starts no record.

mod claim;
mod earlier_versions;
mod records;

use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterId, Gossip};
use koios_objstore::BucketAccess;
use koios_runtime::Tasks;
use koios_store::installations::{BlockOwners, ClusterRecord, NODES_MAX, node_key};
use koios_store::{BucketIssue, BucketNotice};
use tokio::sync::Mutex;

pub use self::claim::ClaimError;
use self::records::Records;
use super::{NodeStorage, StorageError};

/// Time between two renewals of the record, in an object store and in a directory.
const RENEWAL: Duration = Duration::from_secs(10);
const LOCAL_RENEWAL: Duration = Duration::from_secs(1);
/// Renewals between two reads of the records, on the node that writes and on the others.
const READ_ROUNDS: u64 = 6;
const FOLLOWER_READ_ROUNDS: u64 = 60;
/// Time limits for the requests of one step, while the start waits for it and later.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Another cluster of this installation is gone when its record has not changed for this long, milliseconds.
const GONE_MS: i64 = 3_600_000;

/// What a node is for the installations of its bucket.
pub struct InstallationSetup {
    /// The bucket, its blocks and the external labels.
    pub storage: Arc<NodeStorage>,
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Identity of this node's cluster, if it has one.
    pub cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// Generation of the first process on this disk.
    pub born: u64,
    /// Whether the node stores no samples of its own.
    pub is_guest: bool,
    /// Whether it has the command line of a Thanos component.
    pub replaces_thanos: bool,
    /// Whether it is `koios compact`, which works with the records of the first installation.
    pub compacts_all_blocks: bool,
    /// Whether it used this bucket with a version that knew no installations.
    pub was_here_before: bool,
}

/// The installation of this node.
pub struct Installation {
    setup: InstallationSetup,
    /// `None` until the claim has succeeded.
    records: Mutex<Option<Records>>,
}

async fn within<T>(
    timeout: Duration,
    requests: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let late = |_| format!("the object store did not respond within {timeout:?}");
    tokio::time::timeout(timeout, requests).await.map_err(late)?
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
        for round in 1_u64.. {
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

impl InstallationSetup {
    fn renewal(&self) -> Duration {
        self.storage.bucket.local_root().map_or(RENEWAL, |_| LOCAL_RENEWAL)
    }

    /// Whether this node renews the record.
    fn renews(&self) -> bool {
        self.storage.catalogue.role.renews_cluster_record() || (self.cluster)().is_none()
    }

    /// The record of this cluster as it is now, without its installation and its past.
    fn describe(&self) -> ClusterRecord {
        let (node, view, id) = (&self.storage.node, self.gossip.view(), (self.cluster)());
        let peers = view.members.values().filter(|m| id.is_some() && m.is_ready() && m.name != *node);
        ClusterRecord {
            cluster: id.map_or_else(|| node_key(node, self.born), |id| id.to_string()),
            labels: self.storage.external.get().iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect(),
            nodes: std::iter::once(node).chain(peers.map(|m| &m.name)).take(NODES_MAX).cloned().collect(),
            replaces_thanos: self.replaces_thanos,
            written_ms: self.storage.clock.now_ms(),
            ..ClusterRecord::default()
        }
    }

    /// The installation of the static peers among `others`, which may have different labels, as the nodes of a hash ring
    /// do. If they have chosen different ones before they met, all go to the one with the smallest id.
    fn installation_of_peers<'a>(&self, others: &'a [ClusterRecord]) -> Option<&'a String> {
        let view = self.gossip.view();
        let keys = Vec::from_iter(view.members.values().map(|m| node_key(&m.name, m.record.born)));
        others.iter().filter(|other| keys.contains(&other.cluster)).map(|other| &other.installation).min()
    }

    /// Lets the node work by these records. The owners come first, because work begins when the installation is known.
    fn apply(&self, records: &Records) {
        let mut own = records.own.clone();
        let mut others = records.others.clone();
        // Only the lister writes a change of the labels.
        own.set_labels(self.describe().labels);
        if self.is_guest && !records.is_stored {
            let id = own.installation.clone();
            others.extract_if(.., |o| o.installation == id).for_each(|host| own.inherit(&host));
        }
        let view = self.storage.view();
        let owners = BlockOwners::new(&own, &others);
        self.storage.own_blocks().set_owners(owners, view.blocks().values().map(|meta| &**meta));
        self.storage.bucket.set_installation(&own.installation);
    }

    /// One round of the loop. It `reads` the records of the others, or only renews its own.
    async fn keep(&self, known: &mut Records, reads: bool) -> Result<(), StorageError> {
        let (bucket, now) = (&self.storage.bucket, self.describe());
        let mut gone = Vec::new();
        if reads || now.cluster != known.own.cluster {
            let before = known.refresh(bucket, &now.cluster).await?;
            if let Some(id) =
                self.installation_of_peers(&known.others).filter(|id| **id < known.own.installation)
            {
                known.own.installation.clone_from(id);
            }
            gone = self.compare(known, &before, now.written_ms);
        }
        if self.renews() && !self.is_guest {
            known.own.set_labels(now.labels);
        }
        self.apply(known);
        if if known.is_stored { self.renews() } else { !self.is_guest } {
            (known.own.nodes, known.own.written_ms) = (now.nodes, now.written_ms);
            known.write(bucket, &gone).await?;
        }
        Ok(())
    }

    /// Deals with other clusters in this installation or with these labels. `before` are their records at the last read.
    /// Returns those whose data this cluster has taken over.
    fn compare(&self, known: &mut Records, before: &[ClusterRecord], now_ms: i64) -> Vec<String> {
        let Records { own, others, is_stored } = known;
        let (mut gone, mut twin, decides) = (Vec::new(), None, *is_stored && self.renews());
        for other in others.iter().filter(|_| *is_stored) {
            let Some(earlier) = before.iter().find(|earlier| earlier.cluster == other.cluster) else {
                continue;
            };
            let (is_peer, has_labels) = (own.is_peer_of(other), other.labels == own.labels);
            let shares = decides && other.installation == own.installation;
            if earlier.written_ms == other.written_ms {
                if shares && (is_peer || has_labels) && now_ms.saturating_sub(other.written_ms) > GONE_MS {
                    own.inherit(other);
                    gone.push(other.cluster.clone());
                }
            } else if has_labels && !is_peer {
                twin = Some(other);
            } else if shares && !is_peer && own.cluster > other.cluster {
                // One of the two has got labels of its own. The younger one leaves.
                own.become_separate(others);
            }
        }
        let notice = twin.map(|twin| BucketNotice {
            cause: format!(
                "another running cluster (nodes {}) writes to the bucket with the same external labels {}",
                twin.nodes.join(", "),
                twin.labels_text()
            ),
            advice: "give one of them other global.external_labels, or join them. Until then they may share \
                     stored rules and deletions"
                .to_owned(),
        });
        self.storage.view().status().set(BucketIssue::Installation, notice);
        gone
    }

    fn report_unclaimed(&self, why: &ClaimError) {
        let status = self.storage.view().status().clone();
        let notice = (!status.notices().contains_key(&BucketIssue::Read)).then(|| BucketNotice {
            cause: format!("this node does not write to the bucket {}: {why}", self.storage.bucket.place()),
            advice: "correct that. Until then, its new samples stay in its memory and WAL".to_owned(),
        });
        status.set(BucketIssue::Installation, notice);
    }
}
