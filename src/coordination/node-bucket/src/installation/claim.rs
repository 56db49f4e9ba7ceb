//! Decides to which installation of a bucket a cluster belongs.
//!
//! A cluster with a record stays where it is. One without, or one that starts with new labels, looks for a record with
//! its labels and watches it. If that changes, its cluster lives, and this one is refused. If not, this one replaces it,
//! unless it lacks its secret. With labels that nobody has, it becomes the first installation, or a further one.

use std::path::PathBuf;
use std::time::Duration;

use koios_cluster::gossip::gossip_keys::SKEW_MS;
use koios_cluster::join::identity::replace_file;
use koios_node_storage::StorageError;
use koios_objstore::installation::FIRST_INSTALLATION;
use koios_objstore::{BucketAccess, ObjstoreError};
use koios_store::installations::{ClusterRecord, Succession};
use koios_store::{BucketIssue, BucketNotice};

use super::own_record::{InstallationSetup, within};
use super::records::Records;
use super::unrecorded_clusters::{self, ARCHIVE_SILENCE};

/// A cluster is gone when it has missed this many renewals of its record.
const SILENT_RENEWALS: u32 = 2;
/// File below the storage path that names the cluster because of which this node was refused.
const REFUSED_BY: &str = "cluster/refused-by";
/// Reads of the records within the time for which they are watched.
const WATCH_READS: u32 = 8;

/// Why a node has no installation.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// A living cluster has the same external labels.
    #[error(
        "another running cluster (nodes {nodes}) uses this bucket with the same external labels {labels}, so their \
         data cannot be told apart. If this is a separate installation, give it its own global.external_labels, or \
         another prefix in --objstore.config-file. If this node belongs to that cluster, start it with --join. If it \
         should only read, start it with --roles=query,store"
    )]
    SameLabels {
        /// Names of some of its nodes.
        nodes: String,
        /// The labels of both.
        labels: String,
    },
    /// It was refused before. A node that is restarted in a loop must not replace that cluster while it is restarted too.
    #[error(
        "a cluster that was running at an earlier start of this node has the same external labels {labels} in this \
         bucket. Give this one its own global.external_labels, or start it with --join. To replace that cluster, \
         delete {}",
        file.display()
    )]
    RefusedBefore {
        /// The labels of both.
        labels: String,
        /// The note about the refusal.
        file: PathBuf,
    },
    /// A cluster that is gone had the same external labels, and a secret that this one lacks.
    #[error(
        "the data with the external labels {labels} in this bucket belongs to a cluster whose secret this node lacks. To \
         replace that cluster, start with its --cluster.secret-file, or with --objstore.take-over if that is lost. For a \
         trial, use other global.external_labels or another prefix in --objstore.config-file"
    )]
    OtherSecret {
        /// The labels of both.
        labels: String,
    },
    /// The first installation has the same labels and another cluster name.
    #[error(transparent)]
    OtherName(ObjstoreError),
    /// The bucket cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl InstallationSetup {
    /// Decides, writes the record and lets the node work by it. `timeout` is for the requests of each step.
    pub(super) async fn claim(&self, timeout: Duration) -> Result<Records, ClaimError> {
        let (bucket, now) = (&self.storage.bucket, self.describe());
        let read = || within(timeout, Records::read(bucket, self.describe()));
        let mut records = read().await?;
        // A node that joins running ones changes nothing: it may not have their configuration yet.
        let is_joining = now.nodes.len() > 1 || self.is_guest;
        if !(records.is_stored && (is_joining || records.own.labels == now.labels)) {
            records.own.set_labels(now.labels);
            let replaced = self.choose(&mut records, timeout).await?;
            if !self.is_guest && bucket.access() == BucketAccess::Writable {
                records.own.written_ms = self.storage.clock.now_ms();
                within(timeout, records.write(bucket, &replaced)).await?;
                // Of two clusters that found the same installation free, at least one sees the other.
                let (again, own) = (read().await?.others, &mut records.own);
                let is_new =
                    |other: &&ClusterRecord| records.others.iter().all(|o| o.cluster != other.cluster);
                if again
                    .iter()
                    .filter(is_new)
                    .any(|o| o.installation == own.installation && o.labels != own.labels)
                    && self.installation_of_peers(&again).is_none()
                {
                    own.become_separate(&again);
                    within(timeout, records.write(bucket, &[])).await?;
                }
                records.others = again;
            }
        }
        self.apply(&records);
        self.storage.view().status().set(BucketIssue::Installation, None);
        Ok(records)
    }

    pub(super) fn report_unclaimed(&self, why: &ClaimError) {
        let status = self.storage.view().status().clone();
        let notice = (!status.notices().contains_key(&BucketIssue::Read)).then(|| BucketNotice {
            cause: format!(
                "this node does not write to the bucket {}: {why}",
                self.storage.bucket.location()
            ),
            advice: "correct that. Until then, its new samples stay in its memory and WAL".to_owned(),
        });
        status.set(BucketIssue::Installation, notice);
    }

    /// Sets the installation in the own record. Returns the clusters that this one replaces.
    async fn choose(&self, records: &mut Records, timeout: Duration) -> Result<Vec<String>, ClaimError> {
        let (bucket, Records { own, others, is_stored }) = (&self.storage.bucket, records);
        if let Some(id) = self.installation_of_peers(others).filter(|_| !*is_stored) {
            own.installation.clone_from(id);
            return Ok(Vec::new());
        }
        let same = own.with_same_labels(others);
        let Some(newest) = same.first() else {
            let is_first_free = others.iter().all(|other| other.installation != FIRST_INSTALLATION);
            if !(*is_stored
                || self.compacts_all_blocks
                || is_first_free && self.is_first(own, timeout).await?)
            {
                own.become_separate(others);
            }
            return Ok(Vec::new());
        };
        own.installation.clone_from(&newest.installation);
        if own.installation == FIRST_INSTALLATION {
            self.check_name(timeout).await?;
        }
        let read = || async { Ok(within(timeout, Records::read(bucket, self.describe())).await?.others) };
        let silence = self.renewal() * SILENT_RENEWALS + Duration::from_secs(2);
        let mut gone = self.watch(own, same, silence, read).await?;
        gone.retain(|other| other.installation == own.installation);
        match gone.iter().map(|other| self.succession(own, other)).max() {
            Some(Succession::Refused) => return Err(ClaimError::OtherSecret { labels: own.labels_text() }),
            succession => own.is_unconfirmed |= succession == Some(Succession::Unconfirmed),
        }
        gone.iter().for_each(|other| own.inherit(other));
        Ok(gone.iter().map(|other| other.cluster.clone()).collect())
    }

    /// Whether this cluster is the first installation of a bucket in which no record says so.
    async fn is_first(&self, own: &ClusterRecord, timeout: Duration) -> Result<bool, ClaimError> {
        if self.was_here_before {
            return Ok(true);
        }
        let read = || within(timeout, unrecorded_clusters::archiving_clusters(&self.storage));
        let archiving = read().await?;
        let has_labels = if archiving.iter().any(|other| other.cluster == own.cluster) {
            return Ok(true);
        } else if archiving.is_empty() {
            within(timeout, unrecorded_clusters::blocks_have_labels(&self.storage, own)).await?
        } else {
            Some(archiving.iter().any(|other| other.labels == own.labels))
        };
        if has_labels == Some(false) {
            return Ok(false);
        }
        match self.check_name(timeout).await {
            // Only the name tells of the other one.
            Err(ClaimError::OtherName(_)) if has_labels.is_none() && !own.labels.is_empty() => {
                return Ok(false);
            }
            checked => checked?,
        }
        let same = archiving
            .iter()
            .filter(|other| other.labels == own.labels && own.is_apart_from(other, &self.storage.node));
        self.watch(own, same.collect(), ARCHIVE_SILENCE, read).await.map(|_| true)
    }

    async fn check_name(&self, timeout: Duration) -> Result<(), ClaimError> {
        if self.is_guest {
            return Ok(());
        }
        let name = self.gossip.view().cluster.clone();
        match within(timeout, async { Ok(self.storage.bucket.claim_for_cluster(&name).await) }).await? {
            Err(e @ ObjstoreError::OtherCluster { .. }) => Err(ClaimError::OtherName(e)),
            // Perhaps the bucket can only be read, which is reported elsewhere.
            _ => Ok(()),
        }
    }

    /// Watches the clusters `same` for the time `silence`, and returns those that are gone.
    async fn watch<'a, F: Future<Output = Result<Vec<ClusterRecord>, StorageError>>>(
        &self,
        own: &ClusterRecord,
        mut same: Vec<&'a ClusterRecord>,
        silence: Duration,
        read: impl Fn() -> F,
    ) -> Result<Vec<&'a ClusterRecord>, ClaimError> {
        // Two clusters that shared the bucket before they had records go on, and `/cluster` reports them.
        if self.is_guest || self.was_here_before && own.former_labels.is_empty() {
            return Ok(Vec::new());
        }
        let file = self.storage.dir.join(REFUSED_BY);
        let refused_by = std::fs::read_to_string(&file).ok();
        if same.iter().any(|other| Some(&other.cluster) == refused_by.as_ref()) {
            return Err(ClaimError::RefusedBefore { labels: own.labels_text(), file });
        }
        let oldest_ms = self.storage.clock.now_ms() - silence.as_millis() as i64 - SKEW_MS;
        let may_live = |same: &[&ClusterRecord]| same.iter().any(|other| other.written_ms > oldest_ms);
        if may_live(&same) {
            tracing::info!(
                labels = own.labels_text(),
                seconds = silence.as_secs(),
                "checking whether the cluster that had these external labels in the bucket still runs"
            );
        }
        for _ in 0..WATCH_READS {
            if !may_live(&same) {
                break;
            }
            tokio::time::sleep(silence / WATCH_READS).await;
            let now = read().await?;
            let has_written = |other: &mut &ClusterRecord| {
                now.iter().any(|o| o.cluster == other.cluster && o.written_ms != other.written_ms)
            };
            let living = Vec::from_iter(same.extract_if(.., has_written));
            let mut living = now.iter().filter(|o| living.iter().any(|l| l.cluster == o.cluster));
            if let Some(other) = living.find(|other| own.is_apart_from(other, &self.storage.node)) {
                if let Err(e) = replace_file(&file, &other.cluster) {
                    tracing::warn!(err = %e, "could not note why this node is refused");
                }
                return Err(ClaimError::SameLabels {
                    nodes: other.nodes.join(", "),
                    labels: own.labels_text(),
                });
            }
        }
        Ok(same)
    }
}
